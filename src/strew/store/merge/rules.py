"""What a user asks of a merge."""

from typing import Final, Literal

import msgspec

Deletes = Literal["own", "all", "none"]
"""Which files go if the artifact lacks them: those that strew installed, all, or none."""


class MergeRules(msgspec.Struct, frozen=True):
    """The flags of one merge."""

    source: str = ""
    """What the versions of one source have in common; empty if that is unknown."""
    deletes: Deletes = "own"
    reads_all: bool = False
    """Whether files are compared by their content even if their lengths and times are known."""
    is_dry_run: bool = False

    @property
    def flag(self) -> str:
        """A flag that was given, of those that released versions do not know; empty if none was."""
        if self.is_dry_run:
            return "--dry-run"
        return {"own": "", "all": "--delete", "none": "--no-delete"}[self.deletes]


MERGING: Final = MergeRules()
