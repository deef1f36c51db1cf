"""The folder of a seeded run.

Paths are in messages and in hashed sets, so a seed needs the same path in every run. A mount
namespace gives each run its own disk at that path, so that runs share nothing. Where namespaces
are forbidden, as in most containers, each user has another path, and a user's runs of one seed
wait for each other."""

import contextlib
import ctypes
import fcntl
import os
import struct
import sys
import tempfile
from collections.abc import Callable, Iterator
from functools import cache
from pathlib import Path

from strew.store.system.folders import remove_resolved

MEMORY = Path("/dev/shm")

_CLONE_NEWNS, _CLONE_NEWUSER = 0x2_0000, 0x1000_0000
_MS_REC, _MS_PRIVATE = 0x4000, 0x4_0000
_CAPABILITY_VERSION_3 = 0x2008_0522


def _call(name: str, *arguments: object) -> None:
    if getattr(ctypes.CDLL(None, use_errno=True), name)(*arguments):
        raise OSError(ctypes.get_errno(), f"{name} has failed")


def _mount_own_disk() -> None:
    """Give this process an empty MEMORY. It must have only one thread, and keeps its user."""
    user, group = os.geteuid(), os.getegid()
    _call("unshare", _CLONE_NEWNS | (_CLONE_NEWUSER if user else 0))
    if user:
        Path("/proc/self/setgroups").write_text("deny")
        Path("/proc/self/uid_map").write_text(f"{user} {user} 1")
        Path("/proc/self/gid_map").write_text(f"{group} {group} 1")
    _call("mount", None, b"/", None, ctypes.c_ulong(_MS_REC | _MS_PRIVATE), None)
    _call("mount", b"none", bytes(MEMORY), b"tmpfs", ctypes.c_ulong(0), None)
    if user:  # the capabilities that came with the namespace would override the modes of files
        _call("capset", struct.pack("Ii", _CAPABILITY_VERSION_3, 0), bytes(24))


@cache
def has_own_disks() -> bool:
    """Whether a fork can mount a disk of its own, without hiding the code that it runs."""
    if any(Path(path).resolve().is_relative_to(MEMORY) for path in (__file__, sys.prefix)):
        return False
    if (pid := os.fork()) == 0:
        try:
            _mount_own_disk()
            os._exit(0)
        finally:
            os._exit(1)
    return os.waitpid(pid, 0)[1] == 0


@contextlib.contextmanager
def folder_for(name: str, seed: int) -> Iterator[Callable[[], Path]]:
    """Yield a function that a fork calls to get its empty folder."""
    is_own = has_own_disks()
    parent = MEMORY if is_own or os.access(MEMORY, os.W_OK) else Path(tempfile.gettempdir())
    folder = parent / f"{name}-{0 if is_own else os.getuid()}-{seed}"

    def make() -> Path:
        if is_own:
            _mount_own_disk()
        remove_resolved(folder / "world")  # of a run that was killed
        (folder / "world").mkdir(parents=True)
        return folder / "world"

    with contextlib.nullcontext() if is_own else _locked(folder):
        yield make


@contextlib.contextmanager
def _locked(folder: Path) -> Iterator[None]:
    """Create and lock a folder, and delete it at the end."""
    while True:
        with contextlib.suppress(FileExistsError):
            folder.mkdir()
        with contextlib.suppress(FileNotFoundError):  # another run has just deleted it
            lock = os.open(folder, os.O_RDONLY)
            fcntl.flock(lock, fcntl.LOCK_EX)
            if os.fstat(lock).st_nlink:
                break
            os.close(lock)
    try:
        yield
    finally:
        remove_resolved(folder)
        os.close(lock)
