"""The flags with which `strew get` and `strew cp` treat the files that are at their target."""

from dataclasses import dataclass
from typing import Annotated

from strew.cli.inputs.flags import flag
from strew.cli.inputs.parameters import Parameter
from strew.errors import UsageError
from strew.store.merge.rules import MergeRules


def switch(name: str, about: str) -> Parameter:
    """A flag that no variable can set unnoticed, unlike one of `flag`."""
    return Parameter(name=name, help=about, negative="", show_default=False)


_DELETE = switch(
    "--delete",
    "Make the target equal to the source: delete all its other files, also yours, and keep nothing "
    "aside. Files that the patterns leave out stay.",
)
_NO_DELETE = switch("--no-delete", "Leave the files in place that have left the source.")
_DRY_RUN = switch("--dry-run", "Show what would be added, replaced and deleted; change nothing.")
_REPLACE = flag(
    "--replace",
    "Go on if a folder of yours is where a file should go, or the reverse, and keep it aside. "
    "With cp, the same for a host's file whose source is being written anew, as a rotated log is.",
)


@Parameter(name="*")
@dataclass(frozen=True, slots=True, kw_only=True)
class MergeFlags:
    """What may happen to the files at a target."""

    delete: Annotated[bool, _DELETE] = False
    no_delete: Annotated[bool, _NO_DELETE] = False
    dry_run: Annotated[bool, _DRY_RUN] = False
    replace: Annotated[bool, _REPLACE] = False

    def rules(self, *, reads_all: bool) -> MergeRules:
        """The rules that these flags ask for. Raises UsageError if the flags contradict each
        other."""
        if self.delete and self.no_delete:
            raise UsageError("--delete does not go with --no-delete", hint="give one of them")
        return MergeRules(
            deletes="all" if self.delete else "none" if self.no_delete else "own",
            reads_all=reads_all,
            is_dry_run=self.dry_run,
        )


CAREFULLY = MergeFlags()
