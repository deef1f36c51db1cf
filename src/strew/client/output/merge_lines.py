"""The lines that tell what a merge has done at a target, or would do."""

from strew.client.output.text import clean, counted
from strew.store.merge.rules import Merged


def deletion_note(merged: Merged) -> str:
    """Says how many files were deleted; empty if none was."""
    if not merged.deleted_files:
        return ""
    has = "is" if merged.deleted_files == 1 else "are"
    return f"deleted {counted(merged.deleted_files, 'file')} that {has} not in the source"


def dry_run_lines(path: str, merged: Merged) -> list[str]:
    """The result of a dry run: a line with the numbers, then one for each path."""
    counts = {
        "add": merged.added_files,
        "replace": merged.replaced_files,
        "adjust": merged.adjusted_files,
        "delete": merged.deleted_files,
        "keep aside": merged.kept_files,
    }
    changes = [f"{action} {counted(count, 'file')}" for action, count in counts.items() if count]
    if not changes:
        return [f"{clean(path)}: no file would change"]
    how = "in one step" if merged.in_one_step else "one file at a time"
    lines = [f"{clean(path)}: would {', '.join(changes)}, {how}"]
    lines += (f"  {action:<16} {clean(file)}" for action, file in merged.plan)
    if merged.unlisted_files:
        lines.append(f"  and {merged.unlisted_files} more")
    return lines
