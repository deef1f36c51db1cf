"""Recognises the source of a copy on a host, so that the copy does not change it."""

import os
from contextlib import suppress
from hashlib import blake2b
from pathlib import Path
from typing import Self

import msgspec

from strew.content.manifest import Manifest
from strew.errors import UsageError
from strew.store.system.identity import Identity
from strew.store.system.posix import as_disk_errors


class Source(msgspec.Struct, frozen=True):
    """What hosts are told about a source that is a path. `name` is the one that its copies get."""

    name: bytes
    identity: Identity
    stamp: bytes

    @classmethod
    def of(cls, path: Path, manifest: Manifest) -> Self:
        """Describe the source at a path. Raises DiskError if the path has gone."""
        with as_disk_errors("read", path):
            return cls(os.fsencode(manifest.root.path), Identity.of(path), _stamp(path, manifest))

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

    def require_files(self, target: Path, manifest: Manifest) -> None:
        """Raises UsageError unless the files at a target have the source's lengths and times."""
        if _stamp(target, manifest) != self.stamp:
            raise UsageError(
                f"{str(target)!r} seems to be the source of this copy, but its files differ",
                hint="if the machines share it, leave this host out; else choose another folder",
            )


def _stamp(root: Path, manifest: Manifest) -> bytes:
    """A hash of the lengths and times of the files. Some mounts show only whole seconds."""
    stamp = blake2b(digest_size=16)
    for entry in manifest.entries:
        if entry.kind == "file":
            with suppress(OSError):
                status = os.stat(os.path.join(root, entry.path) if manifest.is_tree else root)
                stamp.update(b"%d %d" % (status.st_size, int(status.st_mtime)))
            stamp.update(b"\n")
    return stamp.digest()
