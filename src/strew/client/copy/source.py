"""Recognises the source of a copy on a host, so that the copy does not change it."""

from __future__ import annotations

import os
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

from strew.errors import UsageError
from strew.store.system.identity import Identity, is_same_stamp, stamp_of
from strew.store.system.posix import as_disk_errors

if TYPE_CHECKING:
    from strew.store.merge.rules import MergeRules
    from strew.store.merge.survey import Version


@dataclass(frozen=True)
class Source:
    """What hosts are told about a source that is a path. `name` is the one that its copies get."""

    name: bytes
    identity: Identity
    stamp: bytes = b""

    @classmethod
    def of(cls, path: Path) -> Source:
        """Describe the source at a path. Raises DiskError if the path has gone."""
        with as_disk_errors("read", path):
            return cls(os.fsencode(os.path.basename(os.path.abspath(path))), Identity.of(path))

    def is_target(self, target: Path) -> bool:
        """Whether a target is the source. Raises UsageError if one of them is inside the other."""
        if self.identity.is_at(target):
            return True
        real = Path(os.path.realpath(target))
        above = Path(os.path.realpath(target.parent))
        names = Path(os.fsdecode(self.identity.path)).parts[1:]
        if any(map(self.identity.is_at, {above, *above.parents, *real.parents})):
            relation = "is inside"
        elif any(self.identity.is_at(real.joinpath(*names[at:])) for at in range(len(names))):
            relation = "contains"
        else:
            return False
        raise UsageError(
            f"{str(target)!r} {relation} the source of this copy",
            hint="choose another path, or leave this host out",
        )

    def require_files(self, target: Path, version: Version, rules: MergeRules) -> None:
        """Raises UsageError unless the files at a target have the source's lengths and times."""
        if not is_same_stamp(stamp_for(target, version, rules), self.stamp):
            raise UsageError(
                f"{str(target)!r} seems to be the source of this copy, but its files differ",
                hint="if the machines share it, leave this host out; else choose another folder",
            )


def stamp_for(root: Path, version: Version, rules: MergeRules) -> bytes:
    """The stamp of what a copy is to make equal, without the files that are being written."""
    return stamp_of(root, version.entries, rules.unfinished, with_names=rules.deletes == "all")
