"""Recognises the source of a copy on a host, so that the copy does not change it.

A host may be the machine with the source, or share a file system with it. On disks that machines
cannot share, the machine, the device and the inode decide. Elsewhere each machine has its own
device number, and may have its own mount point or inodes, or an outdated time. So two of path,
inode and time of the last change must be the same.
"""

import errno
import os
from contextlib import suppress
from hashlib import blake2b
from pathlib import Path
from typing import Final, Self

import msgspec

from strew.client.get.download_folder import boot_id
from strew.content.manifest import Manifest
from strew.errors import UsageError
from strew.store.system.posix import as_disk_errors, disk_error, is_local_disk

_NOT_THERE: Final = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP, errno.ENAMETOOLONG, errno.EACCES)
"""The errors that mean that the source is not at a path. A copy cannot change what this user cannot
reach."""


class Identity(msgspec.Struct, frozen=True):
    """Tells a file or folder from its copies. `machine` is empty if machines may share its disk."""

    path: bytes
    machine: str
    device: int
    inode: int
    changed_ns: int

    @classmethod
    def of(cls, path: Path) -> Self:
        """Read the identity of a file or folder. Raises OSError if nothing is at the path."""
        status, real = path.stat(), os.fsencode(os.path.realpath(path))
        machine = boot_id() if is_local_disk(path) else ""
        return cls(real, machine, status.st_dev, status.st_ino, status.st_ctime_ns)

    def is_at(self, path: Path) -> bool:
        """Whether this machine has the same file or folder at a path. Raises DiskError if the disk
        does not tell."""
        try:
            here = self.of(path)
        except OSError as error:
            if error.errno in _NOT_THERE:
                return False
            raise disk_error(error, "read", path) from None
        if here.machine and self.machine:
            is_same_disk = (here.machine, here.device) == (self.machine, self.device)
            return is_same_disk and here.inode == self.inode
        signs = here.path == self.path, here.inode == self.inode, here.changed_ns == self.changed_ns
        return sum(signs) >= 2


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
