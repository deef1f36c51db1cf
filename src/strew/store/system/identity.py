"""Recognises a source on the hosts that download it.

A host may be the machine with the source, or share a file system with it. On disks that machines
cannot share, the machine, the device and the inode decide. Elsewhere each machine has its own
device number, and may have its own mount point or inodes, or an outdated time. So two of path,
inode and time of the last change must be the same.

Machines that are restored from one snapshot share all of these. So a match counts only together
with the stamp of the files.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Container, Iterable
from contextlib import suppress
from dataclasses import dataclass, replace
from hashlib import sha256
from pathlib import Path
from typing import TYPE_CHECKING, Final

from strew.store.system.posix import disk_error, is_local_disk

if TYPE_CHECKING:
    from strew.content.listing import Entry

_STAMP_BYTES: Final = 16

_NOT_THERE: Final = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP, errno.ENAMETOOLONG, errno.EACCES)
"""The errors that mean that the source is not at a path. A copy cannot change what this user cannot
reach."""


@dataclass(frozen=True)
class Identity:
    """Tells a file or folder from its copies. `machine` is empty if machines may share its disk."""

    path: bytes
    machine: str
    device: int
    inode: int
    changed_ns: int

    @classmethod
    def of(cls, path: Path) -> Identity:
        """Read the identity of a file or folder. Raises OSError if nothing is at the path."""
        status, real = path.stat(), os.fsencode(os.path.realpath(path))
        machine = boot_id() if is_local_disk(path) else ""
        return cls(real, machine, status.st_dev, status.st_ino, status.st_ctime_ns)

    def with_hashed_path(self) -> Identity:
        """The same identity, for those who need not learn the path."""
        return replace(self, path=sha256(self.path).digest()[:16])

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
        is_same_path = self.path in (here.path, here.with_hashed_path().path)
        signs = is_same_path, here.inode == self.inode, here.changed_ns == self.changed_ns
        return sum(signs) >= 2


def stamp_of(
    root: Path,
    entries: Iterable[Entry],
    skipped: Container[bytes] = (),
    *,
    with_names: bool = False,
) -> bytes:
    """A hash of the lengths and times of the files, in the whole seconds that some mounts show. On
    a local disk a hash of the exact times of all changes follows. `with_names`, that also covers
    the folders, and so the files that are no entries."""
    coarse, exact, is_tree = sha256(), sha256(), os.path.isdir(root)
    with suppress(OSError):
        exact.update(b"%d" % (os.stat(root).st_ctime_ns * with_names))
    for entry in entries:
        with suppress(OSError):
            if entry.path.encode("utf-8", "surrogateescape") not in skipped:
                look = os.lstat if entry.kind == "link" else os.stat
                status = look(os.path.join(root, entry.path) if is_tree else root)
                is_timed = with_names or entry.kind != "dir"
                exact.update(b"%d %d" % (status.st_mode, status.st_ctime_ns * is_timed))
                if entry.kind == "file":
                    coarse.update(b"%d %d" % (status.st_size, int(status.st_mtime)))
        coarse.update(b"\n")
        exact.update(b"\n")
    return coarse.digest()[:_STAMP_BYTES] + exact.digest()[:_STAMP_BYTES] * is_local_disk(root)


def is_same_stamp(one: bytes, other: bytes) -> bool:
    """Compare what both stamps have: one machine may export its local disk to the other."""
    length = max(_STAMP_BYTES, min(len(one), len(other)))
    return one[:length] == other[:length]


def boot_id() -> str:
    """A text that only this machine has, until it restarts. Raises OSError without /proc."""
    return Path("/proc/sys/kernel/random/boot_id").read_text().strip()
