"""Finds the disk of a path, and measures what is free on it."""

import os

from strew.store.system.footprints import Unit
from strew.store.system.posix import as_disk_errors, free_bytes_at


def unused_bytes(folder: str) -> int:
    """The free bytes on the disk of a folder. Raises DiskError if it cannot be asked."""
    with as_disk_errors("use", folder):
        return free_bytes_at(folder)


def inodes_at(folder: str) -> tuple[int, int]:
    """The free inodes on the disk of a folder, and all of them. Both are 0 on a file system without
    a limit. Raises DiskError if it cannot be asked."""
    with as_disk_errors("use", folder):
        disk = os.statvfs(folder)
    return disk.f_favail, disk.f_files


def unused_at(folder: str) -> dict[Unit, int]:
    """The free bytes and inodes on the disk of a folder. Raises DiskError if it cannot be asked."""
    return {"bytes": unused_bytes(folder), "inodes": inodes_at(folder)[0]}


def is_same_disk(one: str, other: str) -> bool:
    """Whether two paths are on one disk, or would be created there."""
    return disk_of(one) == disk_of(other)


def disk_of(path: str) -> int:
    """The device of a path, or of its closest parent that exists."""
    try:
        return os.stat(closest_existing(path)).st_dev
    except OSError:
        return -1


def closest_existing(path: str) -> str:
    """A path, or its closest parent that exists."""
    while not os.path.exists(path) and path != os.path.dirname(path):
        path = os.path.dirname(path)
    return path
