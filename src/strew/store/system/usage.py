"""Whether a program or a container uses a version, so that it must not be deleted.

    used by                                        known from                      processes of
    mounts (containers, `mount --bind`)            /proc/PID/mountinfo             all users
    working directory, root, program, open files   links in /proc/PID              this user
    mapped files                                   /proc/PID/maps                  this user
    programs, open and mapped files                a write lease that is refused   all users

For root, "this user" is all of them. A lease (fcntl(2), F_SETLEASE) is granted to the owner of a
file if nobody else has it open. That also finds processes in other PID namespaces, and those that
`hidepid` (proc(5)) hides. It says nothing of a file with several hard links: another version may
use it.

What cannot be known: that another user's process has the version as its working directory but none
of its files open, and what is mounted in another PID namespace. If `hidepid` hides the mounts too,
a version counts as used for UNSEEN_S.
"""

import contextlib
import errno
import fcntl
import os
import signal
import stat
from collections.abc import Container, Iterable, Iterator
from typing import Final

from strew import clocks
from strew.store.system.folders import OPEN_SAFELY
from strew.store.system.mounts import Mount, is_below, mount_of, mounts_in

UNSEEN_S: Final = 24 * 3600.0
"""How long an old version is kept where /proc does not show the mounts of others. Lower: a
container that runs for longer loses its files; higher: old versions fill the disk."""

_ENDED: Final = (errno.ENOENT, errno.ESRCH, errno.EINVAL)
"""The errors of reading the mounts of a process that has ended; the last is that of a zombie."""


def is_used(path: str, idle_s: float | None = None, shared: Container[int] = ()) -> bool:
    """Whether a process has this file or folder, or anything below it, mounted or open. This
    process does not count. For the other arguments see Uses.has."""
    return Uses(path).has(path, idle_s, shared)


def common_folder(path: str, others: Iterable[str]) -> str:
    """The folder for one `Uses` that knows a path, and as many others as are on its mount."""
    mount = mount_of(path)
    point = mount.point if mount is not None else "/"
    return os.path.commonpath([path, *(other for other in others if is_below(other, point))])


class Uses:
    """What processes had mounted and open below a folder when this was created. It reads all of
    /proc, so ask one for many versions."""

    def __init__(self, folder: str) -> None:
        self._folder = os.path.realpath(folder)
        self._paths: set[str] = set()
        """What is used, and all folders above that."""
        self._is_all_seen = os.path.exists("/proc/1")
        self._mount = within = mount_of(self._folder)
        if within is None:
            return
        root = _moved(self._folder, within.point, within.root)
        views: dict[bytes, tuple[str, ...]] = {}
        for process in filter(_runs_program, _processes()):
            try:
                with open(f"/proc/{process}/mountinfo", "rb") as file:
                    mountinfo = file.read()
            except OSError as error:
                self._is_all_seen &= error.errno in _ENDED
                continue
            if mountinfo not in views:
                views[mountinfo] = self._view(mounts_in(mountinfo), within.device, root)
            for seen in views[mountinfo]:
                for path in _opened(process, seen):
                    self._add(_moved(path, seen, self._folder))

    def knows(self, path: str) -> bool:
        """Whether `has` can answer for a path: it is below the folder, and on the same mount."""
        return is_below(path, self._folder) and mount_of(path) == self._mount

    def has(self, path: str, idle_s: float | None = None, shared: Container[int] = ()) -> bool:
        """Whether a version is in use. `idle_s`: how long strew has not needed it, to compare with
        UNSEEN_S; by default the time since it was renamed. `shared` are inodes that are known to
        have several links."""
        path = os.path.realpath(path)
        if path in self._paths:
            return True
        if not self._is_all_seen:
            idle_s = abs(clocks.unix_s() - _renamed_s(path)) if idle_s is None else idle_s
            if idle_s < UNSEEN_S:
                return True
        return _is_open_anywhere(path, shared)

    def _view(self, found: list[Mount], device: str, root: str) -> tuple[str, ...]:
        """Add what a process with these mounts has mounted of the folder, which is `root` on its
        file system. Returns where such a process finds the folder."""
        paths = []
        for mount in found:
            if mount.device == device and is_below(mount.root, root):
                self._add(_moved(mount.root, root, self._folder))
            if mount.device == device and is_below(root, mount.root):
                paths.append(_moved(root, mount.root, mount.point))
        return tuple(paths)

    def _add(self, path: str) -> None:
        while path not in self._paths and is_below(path, self._folder):
            self._paths.add(path)
            path = os.path.dirname(path)


def _processes() -> Iterator[str]:
    own = str(os.getpid())
    return (name for name in os.listdir("/proc") if name.isdigit() and name != own)


def _runs_program(process: str) -> bool:
    """False for the kernel's threads, of which there are several for each core, and for a process
    that has ended. True if this user may not know."""
    try:
        os.readlink(f"/proc/{process}/exe")
    except OSError as error:
        return error.errno != errno.ENOENT
    return True


def _moved(path: str, folder: str, to: str) -> str:
    """A path below `folder`, as if that were the folder `to`."""
    return os.path.normpath(os.path.join(to, os.path.relpath(path, folder)))


def _opened(process: str, folder: str) -> Iterator[str]:
    """What a process has open below a folder, as far as this one may see."""
    about = f"/proc/{process}"
    with contextlib.suppress(OSError):  # another user's process, or it has ended
        links = [f"{about}/{name}" for name in ("cwd", "root", "exe")]
        links += [f"{about}/fd/{name}" for name in os.listdir(f"{about}/fd")]
        for link in links:
            with contextlib.suppress(FileNotFoundError):  # closed meanwhile
                path = os.readlink(link)
                if is_below(path, folder):
                    yield path
        mapped = os.fsencode(folder).replace(b"\n", b"\\012")  # proc(5)
        with open(f"{about}/maps", "rb") as file:
            maps = file.read()
        if mapped in maps:
            for line in set(maps.split(b"\n")):
                path = os.fsdecode(line[line.find(b"/") :].replace(b"\\012", b"\n"))
                if is_below(path, folder):
                    yield path


def _renamed_s(path: str) -> float:
    """When a file or folder was renamed or changed last."""
    try:
        return os.lstat(path).st_ctime
    except OSError:
        return 0.0


# --- leases --------------------------------------------------------------------------------------


def _is_open_anywhere(path: str, shared: Container[int]) -> bool:
    """Whether a process has a file of this version open, mapped, or runs it."""
    own = _own_files()
    return any(_is_open(file, own) for file in _files(path, shared))


def _files(path: str, shared: Container[int]) -> Iterator[str]:
    try:
        with os.scandir(path) as listing:
            entries = [entry for entry in listing if entry.inode() not in shared]
    except OSError:  # it may be a file
        yield path
        return
    for entry in entries:
        yield from (
            _files(entry.path, shared) if entry.is_dir(follow_symlinks=False) else [entry.path]
        )


def _own_files() -> set[tuple[int, int]]:
    """What this process has open itself, to send chunks of it."""
    found = set()
    for name in os.listdir("/proc/self/fd"):
        with contextlib.suppress(OSError):
            status = os.fstat(int(name))
            found.add((status.st_dev, status.st_ino))
    return found


def _is_open(path: str, own: set[tuple[int, int]]) -> bool:
    """Whether another process has a file open. False if that cannot be known."""
    try:
        fd = os.open(path, os.O_RDONLY | OPEN_SAFELY)
    except OSError:
        return False
    try:
        status = os.fstat(fd)
        is_alone = status.st_nlink == 1 and (status.st_dev, status.st_ino) not in own
        if not stat.S_ISREG(status.st_mode) or not is_alone:
            return False
        # who opens the file just now waits until the lease is given back. The kernel tells its
        # holder by SIGIO, which would end this process; SIGURG is ignored
        fcntl.fcntl(fd, fcntl.F_SETSIG, signal.SIGURG)
        fcntl.fcntl(fd, fcntl.F_SETLEASE, fcntl.F_WRLCK)
        fcntl.fcntl(fd, fcntl.F_SETLEASE, fcntl.F_UNLCK)
    except BlockingIOError:
        return True
    except OSError:  # another user's file, or a file system without leases
        return False
    finally:
        os.close(fd)
    return False
