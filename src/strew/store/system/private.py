"""Owner and permissions of files in a data folder: they belong to the user whose process runs
there, and nobody else can read them.

Commands write to the folder beside a running process, often as root. The process must be able to
read and write these files, whatever the umask and the user who ran the command."""

import contextlib
import errno
import os
import pwd
import stat
from pathlib import Path
from typing import Final

from strew.errors import DiskError

LOCK_FILE: Final = "lock"

OTHERS: Final = stat.S_IRWXG | stat.S_IRWXO

_NO_MODES = (errno.EPERM, errno.EOPNOTSUPP, errno.ENOSYS, errno.EROFS)
"""Errors of chmod(2) and chown(2) on file systems without permissions (FAT, SMB)."""


def keeper_of(folder: Path) -> tuple[int, int]:
    """User and group whose process uses a data folder: the owner of its lock file, or of the
    folder. A lock that belongs to root is ignored, because commands may have created it. Raises
    OSError if the folder cannot be read."""
    with contextlib.suppress(FileNotFoundError, PermissionError):
        lock = os.lstat(folder / LOCK_FILE)
        if lock.st_uid != 0:
            return lock.st_uid, lock.st_gid
    found = os.stat(folder)
    return found.st_uid, found.st_gid


def keep_private(fd: int, folder: Path) -> None:
    """Give an open file to the user whose process uses the folder, with mode 0600.

    Raises PermissionError if that is not possible, because the process could not read the file. If
    root may not change owners, it runs in a container, and so does the process."""
    found = os.fstat(fd)
    if stat.S_IMODE(found.st_mode) != 0o600:
        _set_mode(fd, 0o600)
    user, group = keeper_of(folder)
    if found.st_uid == user or (user == 0 and os.geteuid() != 0):
        return  # root can read it; in a shared folder of root's, any owner is fine
    if os.geteuid() != 0 or found.st_nlink > 1:  # a hard link may be an attack on root
        raise PermissionError(errno.EACCES, f"{name_of(user)}, who runs strew there, cannot use it")
    with contextlib.suppress(PermissionError):
        os.fchown(fd, user, group)


def keep_database_private(path: Path) -> None:
    """Create a database file, or make it private. Call this before SQLite opens the file, because
    SQLite would create it with the default umask. The files beside it get the same mode. Raises
    DiskError if the file cannot be created or made private."""
    try:
        is_new = not path.exists()
        fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC | os.O_NOFOLLOW, 0o600)
        try:
            keep_private(fd, path.parent)
        except PermissionError:
            if is_new:  # an existing file could be opened, so its owner does not matter
                path.unlink()
                raise
        finally:
            os.close(fd)
    except OSError as error:
        raise DiskError(
            f"cannot use {str(path)!r}: {error.strerror}", hint=remedy_for(path.parent)
        ) from None


def make_private_folder(path: Path) -> None:
    """Create a folder and its missing parents, each with the owner of its parent. Raises OSError if
    one cannot be created."""
    if path.is_dir():
        return
    above = path.parent
    if above != path:
        make_private_folder(above)
    with contextlib.suppress(FileExistsError):
        path.mkdir(mode=0o700)
        owner = os.stat(above)
        if os.geteuid() == 0 and owner.st_uid != 0:
            _give(path, owner.st_uid, owner.st_gid)


def make_private(path: Path) -> bool:
    """Remove the permissions that other users have for a file. Returns whether it had any and lost
    them. Links are not followed, and errors are ignored."""
    with contextlib.suppress(OSError):
        fd = os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC | os.O_NOFOLLOW)
        try:
            mode = stat.S_IMODE(os.fstat(fd).st_mode)
            if mode & OTHERS:
                os.fchmod(fd, mode & ~OTHERS)
                return True
        finally:
            os.close(fd)
    return False


def hand_back(folder: Path) -> None:
    """After root has worked in a data folder, give its files to the user whose process uses the
    folder. Raises OSError if an owner cannot be changed."""
    user, group = keeper_of(folder)
    if os.geteuid() != 0 or user == 0:
        return
    for _, folders, files, fd in os.fwalk(folder):
        for name in (*folders, *files):
            with contextlib.suppress(FileNotFoundError):
                found = os.stat(name, dir_fd=fd, follow_symlinks=False)
                if found.st_uid == 0 and (stat.S_ISDIR(found.st_mode) or found.st_nlink == 1):
                    _give(name, user, group, fd)


def remedy_for(folder: Path) -> str:
    """A hint for a user who cannot access a data folder."""
    try:
        user = name_of(keeper_of(folder)[0])
    except OSError:
        return "choose a usable folder with --data"
    if os.geteuid() == 0:
        return "check whether the file system is read-only or a network share"
    if name_of(os.geteuid()) == user:
        return f"give its files back to their owner: sudo chown -R {user} {folder}"
    others = "" if user == "root" else f"{user} or as "
    return f"run this as {others}root: sudo strew ..."


def name_of(user: int) -> str:
    """A user's name, or the number if it has none."""
    try:
        return pwd.getpwuid(user).pw_name
    except KeyError:
        return str(user)


def _give(path: Path | str, user: int, group: int, folder_fd: int | None = None) -> None:
    try:
        os.chown(path, user, group, dir_fd=folder_fd, follow_symlinks=False)
    except OSError as error:
        if error.errno not in _NO_MODES:
            raise


def _set_mode(fd: int, mode: int) -> None:
    try:
        os.fchmod(fd, mode)
    except OSError as error:
        if error.errno not in _NO_MODES:
            raise
