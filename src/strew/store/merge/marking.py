"""The marks that a merge writes (strew.store.target.mark)."""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING

from strew.store.merge.change_set import ChangeSet
from strew.store.merge.survey import indexes_of
from strew.store.system.signatures import SIGNATURE_WORDS, signature
from strew.store.target.mark import UNFINISHED, Mark, MarkedArtifact

if TYPE_CHECKING:
    from strew.content.listing import Entry


def unfinished_mark(changes: ChangeSet) -> Mark:
    """The mark while files are renamed. It has those of both versions."""
    old, entries = changes.survey.mark, changes.survey.version.entries
    mark = old.copy() if old else Mark()
    has_one_name = not old or old.record.name_digest == changes.name_digest
    mark.record = MarkedArtifact.of(UNFINISHED, changes.name_digest if has_one_name else "")
    _add(mark, changes, ((index, entries[index]) for index in changes.new))
    return mark


def final_mark(changes: ChangeSet, root: str) -> Mark:
    """The mark of the target after the merge. `root` was changed after all files in it."""
    version, mark = changes.survey.version, changes.staying.copy()
    if changes.is_one_step or changes.survey.mark.has_root():
        mark.add_root(version.name)
    mark.add_mode("", version.root.mode)
    if amended := _amended(mark, changes):
        mark = amended
    else:
        arrived = (each for each in enumerate(version.entries) if each[0] not in changes.missing)
        _add(mark, changes, arrived)
    for index, entry in enumerate(version.entries) if changes.name_digest else ():
        is_earlier = changes.is_own[index] and entry.kind != "dir" and not changes.is_new(index)
        if is_earlier and changes.is_foreign(entry.path):
            mark.add_foreign(entry.path)
    changed_ns = max(changes.survey.changed_ns, os.lstat(root).st_ctime_ns)
    mark.record = changes.record._replace(
        changed_ns=str(changed_ns), runs=b"".join(_run_digests(changes))
    )
    return mark


def _run_digests(changes: ChangeSet) -> Iterator[bytes]:
    for run in changes.survey.runs:
        has_arrived = not changes.missing or changes.missing.isdisjoint(range(run.start, run.end))
        if has_arrived and len(owned := set(changes.is_own[run.start : run.end])) == 1:
            words = slice(run.start * SIGNATURE_WORDS, run.end * SIGNATURE_WORDS)
            yield run.digest(changes.survey.signatures[words], *owned)


def _amended(staying: Mark, changes: ChangeSet) -> Mark | None:
    """Amend the old mark, which spares hashing the unchanged files. Returns None if the result has
    more than it should, as after a user's edit: a file must not pass for unchanged if its earlier
    version comes back."""
    survey, old = changes.survey, changes.survey.mark
    if changes.is_one_step or changes.missing or not (old and old.has_inodes and old.has_modes):
        return None
    others, entries = staying.copy(), survey.version.entries
    changed = {*indexes_of(0, survey.is_known), *changes.actions, *survey.unadjusted}
    _add(others, changes, ((index, entries[index]) for index in sorted(changed)))
    # a file has two hashes, one of strew's has three, and the inode of the root has one
    own = survey.is_own.count(1) - sum(survey.is_own[index] for index in changed)
    count = 2 * (len(entries) - len(changed)) + own + 1
    mark = old.amended(changes.outdated, others)
    return mark if len(mark) == len(others) + count else None


def _add(mark: Mark, changes: ChangeSet, entries: Iterable[tuple[int, Entry]]) -> None:
    survey, own = changes.survey, changes.is_own
    for index, entry in entries:
        if entry.kind in ("file", "dir"):
            mark.add_mode(survey.path_in_mark(entry), entry.mode)
        if entry.kind == "dir":
            mark.add_folder(entry.path, is_own=own[index] > 0)
        elif entry.kind != "link":
            path = survey.path_in_mark(entry)
            mark.add_file(path, signature(survey.signatures, index), is_own=own[index] > 0)
        elif own[index]:
            mark.add_link(entry.path, entry.target)
