"""What a user asks of a merge, and what the user is told about it."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Final, Literal

from strew.content.selection import EVERYTHING, Selection
from strew.errors import DiskError, InputChangedError

Deletes = Literal["own", "all", "none"]
"""Which files leave the target if the artifact lacks them: those that strew installed, all, or
none. `own` deletes only those that came by the same name, and keeps the others aside."""

Action = Literal["add", "replace", "replace and keep", "adjust", "delete", "keep aside", "unknown"]
"""What happens to one path. `adjust` changes permissions or times. Only a dry run has `unknown`,
for a file whose content could not be compared."""


Owners = Literal["none", "permitted", "all"]
"""Whether files get their published owners, groups and set-uid bits. `permitted` gives what this
user may give, as `rsync -a` does. `all` needs root, and adds the extended attributes."""


@dataclass(frozen=True)
class MergeRules:
    """The flags of one merge."""

    deletes: Deletes = "own"
    name_digest: str = ""
    """A digest of the name, without its tag, by which `get` has found the artifact. It is empty for
    an id, a ticket and `cp`, whose files may have no other copy."""
    reads_all: bool = False
    """Whether files are compared by their content even if their lengths and times are known."""
    is_dry_run: bool = False
    listed_max: int | None = None
    """The most paths that a dry run lists."""
    keeps_manifest: bool = False
    """Whether a folder's mark gets its manifest, with which an update reads only changed files."""
    replaces: bool = False
    """Whether a folder that is in the way of a file is kept aside, instead of being refused. The
    same holds for a file that an `unfinished` one does not continue."""
    selection: Selection = EVERYTHING
    """The selected paths. Other files at the target stay there."""
    spared: tuple[bytes, ...] = ()
    """Paths that the source has, but that could not be read. What is there at the target stays.
    With the empty path, --delete removes nothing."""
    unfinished: tuple[bytes, ...] = ()
    """Paths of the files that a program is still writing at the source; see `hold_back`."""
    owners: Owners = "none"
    is_private: bool = False
    """Whether the target is in strew's data folder, where its own links change the ctimes."""
    is_archive: bool = False
    """Whether `rsync -a` is the judge: only what that leaves on the host is kept aside."""
    only_over: str | None = None
    """`TargetPaths.occupant` as a repair has checked it. The repair must not undo a version that
    was installed since."""

    def archived(self) -> MergeRules:
        """The same as with `rsync -a`: nothing is removed without --delete, and owners are kept."""
        deletes: Deletes = "all" if self.deletes == "all" else "none"
        return replace(self, deletes=deletes, owners="permitted", is_archive=True)

    @property
    def imposes_modes(self) -> bool:
        """Whether the published permissions replace those that a user has given."""
        return self.owners != "none" or self.only_over is not None

    @property
    def flag(self) -> str:
        """The flag that asks for a dry run or says what to delete; empty if none was given."""
        if self.is_dry_run:
            return "--dry-run"
        return {"own": "", "all": "--delete", "none": "--no-delete"}[self.deletes]


MERGING: Final = MergeRules()


@dataclass(frozen=True)
class Merged:
    """What a merge has done to files and links, or would do. `kept_files` are those of the replaced
    ones, and of those that have left the source, that are kept aside."""

    added_files: int = 0
    replaced_files: int = 0
    adjusted_files: int = 0
    deleted_files: int = 0
    kept_files: int = 0
    in_one_step: bool = False
    plan: tuple[tuple[Action, str], ...] = ()
    """In a dry run, each action with its path. Actions that take something away come first."""
    unlisted_files: int = 0
    failure: str = ""
    """What could not be changed, while all else was. The command then fails."""


STILL_WRITTEN: Final = "it is still being written at the source"
"""The reason in a `Merged.failure` for which the target is not at fault."""


def still_written_error(message: str) -> InputChangedError:
    """The error for an unfinished file that has not replaced the target's."""
    return InputChangedError(
        message,
        hint="copy again when the file is complete, or --exclude it; for a rotated log give "
        "--replace, which keeps the host's file aside",
    )


def failure_of(failure: str) -> DiskError | InputChangedError:
    """The error for `Merged.failure`."""
    message = f"{failure} (all else is up to date)"
    if STILL_WRITTEN in failure:
        return still_written_error(message)
    return DiskError(
        message,
        hint="check its owner, permissions and file system, or leave it out with --exclude",
    )
