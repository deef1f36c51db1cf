"""File operations in folders that other users may write to, without following symbolic links.

Each call that takes a path resolves it again. Someone with write access to a parent folder could
replace that folder by a link in between, so that the path leads to another file. Therefore folders
are opened once, component by component and without following links. All further operations use the
descriptor (openat(2) etc.) and a plain name, which is not followed either. Links in paths given by
the user are resolved when a download or process starts."""

import contextlib
import ctypes
import errno
import os
import stat
from collections.abc import Callable, Iterable, Iterator

from strew.store.system.linux import O_PATH, system_call
from strew.store.system.posix import sync_folder

OPEN_SAFELY = os.O_CLOEXEC | os.O_NOFOLLOW | os.O_NONBLOCK
"""Flags for all files below a root: do not follow links, and do not block on a FIFO."""

OPEN_FOLDER = os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC | os.O_NOFOLLOW

_STEP = O_PATH | os.O_DIRECTORY | os.O_CLOEXEC | os.O_NOFOLLOW
"""Flags for parent folders, which may be searchable but not readable."""

_RENAME_EXCHANGE = 2

_NO_EXCHANGE = (errno.EINVAL, errno.ENOSYS, errno.EOPNOTSUPP, errno.EPERM, errno.EXDEV)
NO_METADATA = (errno.EPERM, errno.EOPNOTSUPP, errno.ENOSYS)
"""Errors of chmod(2), chown(2), utimensat(2) and setxattr(2) on file systems that do not keep what
they set."""

NOT_THERE = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP)
"""The errors which say that nothing is at a path, or that a file or a link is on the way to it."""

NO_ATTRIBUTE = (errno.ENODATA, errno.EOPNOTSUPP, errno.ENOSYS, errno.EINVAL)
"""The errors of getxattr(2) which say that a file or its file system has no such attribute."""

_OCCUPIED = (errno.ENOTEMPTY, errno.EEXIST)
OWNER_FOLDER = 0o700
"""The permissions that strew needs to change a folder."""

_CHANGED_KIND = (errno.ENOTDIR, errno.EISDIR, errno.ELOOP, errno.ENOENT, errno.ENOTEMPTY)
"""Errors after something else was put in place between two calls."""

REMOVE_TRIES = 16
"""Limit for retries if another process keeps replacing a file."""


def open_folder(path: str, *, is_listed: bool = True) -> int:
    """Open a folder by an absolute path without links. Raises OSError if it cannot be opened, with
    ENOTDIR for a link. Unless it `is_listed`, the right to search it suffices."""
    steps = [step for step in path.split("/") if step]
    fd = os.open("/", _STEP if steps else OPEN_FOLDER)
    for number, step in enumerate(steps, 1):
        try:
            if number < len(steps):
                below = os.open(step, _STEP, dir_fd=fd)
            else:
                below = (
                    os.open(step, OPEN_FOLDER, dir_fd=fd) if is_listed else enter_folder(fd, step)
                )
        finally:
            os.close(fd)
        fd = below
    return fd


def enter_folder(folder_fd: int, name: str) -> int:
    """Open a folder. One that may only be searched is open for the calls that take a name."""
    try:
        return os.open(name, OPEN_FOLDER, dir_fd=folder_fd)
    except PermissionError:
        fd = os.open(name, _STEP, dir_fd=folder_fd)
        if os.access(".", os.X_OK, dir_fd=fd, effective_ids=True):
            return fd
        os.close(fd)
        raise


def open_below(folder_fd: int, path: str) -> int:
    """Open a folder relative to an open one; '' opens the same folder again."""
    fd = os.open(".", OPEN_FOLDER, dir_fd=folder_fd)
    for step in path.split("/") if path else ():
        try:
            below = os.open(step, OPEN_FOLDER, dir_fd=fd)
        finally:
            os.close(fd)
        fd = below
    return fd


@contextlib.contextmanager
def opened_folder(folder_fd: int, path: str) -> Iterator[int]:
    """`open_below` as a context."""
    is_name = path and "/" not in path
    fd = os.open(path, OPEN_FOLDER, dir_fd=folder_fd) if is_name else open_below(folder_fd, path)
    try:
        yield fd
    finally:
        os.close(fd)


def walk(
    folder_fd: int,
    path: str = "",
    *,
    unlocks: bool = False,
    on_error: Callable[[str], None] | None = None,
) -> "Iterator[tuple[int, os.DirEntry[str], str]]":
    """Yield the open parent, entry and path of all that is below an open folder. The files of a
    folder come in a row, and a folder after all that is in it. The caller may delete them.

    With `unlocks`, folders are made writable. `on_error` gets the path of a folder that cannot be
    read; without it the OSError is raised."""
    with os.scandir(folder_fd) as listing:
        entries = list(listing)
    folders, prefix = [], join(path, "")
    for entry in entries:
        if entry.is_dir(follow_symlinks=False):
            folders.append(entry)
        else:
            yield folder_fd, entry, prefix + entry.name
    for entry in folders:
        below = join(path, entry.name)
        try:
            if unlocks and entry.stat(follow_symlinks=False).st_mode & OWNER_FOLDER != OWNER_FOLDER:
                chmod_in(folder_fd, entry.name, OWNER_FOLDER)
            with opened_folder(folder_fd, entry.name) as below_fd:
                yield from walk(below_fd, below, unlocks=unlocks, on_error=on_error)
        except OSError:
            if on_error is None:
                raise
            on_error(below)
        else:
            yield folder_fd, entry, below


def join(folder: str, name: str) -> str:
    """A relative path; the folder may be ''."""
    return f"{folder}/{name}" if folder else name


class OpenFolders:
    """Opens folders below an open one, and keeps those on the way to the last, so that entries in
    order need few calls. Its methods raise OSError if a folder cannot be opened."""

    def __init__(self, root_fd: int) -> None:
        """The caller keeps `root_fd`."""
        self._path = ""
        self._steps: list[str] = []
        self._fds = [root_fd]

    def open(self, path: str) -> int:
        """The folder's descriptor, good until the next call; '' is the root."""
        if path == self._path:
            return self._fds[-1]
        steps = path.split("/") if path else []
        same = 0
        while same < len(steps) and self._steps[same : same + 1] == steps[same : same + 1]:
            same += 1
        self._close(same)
        for step in steps[same:]:
            self._fds.append(enter_folder(self._fds[-1], step))
            self._steps.append(step)
        self._path = path
        return self._fds[-1]

    def statuses(self, path: str, names: Iterable[str]) -> list[os.stat_result]:
        """lstat(2) of names in a folder. Raises OSError if one cannot be looked at."""
        folder_fd = self.open(path)
        return [os.stat(name, dir_fd=folder_fd, follow_symlinks=False) for name in names]

    def close(self) -> None:
        """Close all but the root."""
        self._close(0)

    def _close(self, kept: int) -> None:
        while len(self._steps) > kept:
            self._steps.pop()
            os.close(self._fds.pop())
        self._path = "/".join(self._steps)


@contextlib.contextmanager
def folder_of(path: str) -> Iterator[tuple[int, str]]:
    """The open parent folder of a path, and the name in it. Raises OSError if the folder cannot be
    opened."""
    parent, name = os.path.split(path)
    fd = open_folder(parent, is_listed=False)
    try:
        yield fd, name
    finally:
        os.close(fd)


def flush_folder(folder_fd: int) -> bool:
    """`sync_folder`, also for a folder that may only be searched, which fsync(2) does not take."""
    try:
        fd = os.open(".", OPEN_FOLDER, dir_fd=folder_fd)
    except PermissionError:
        os.sync()
        return True
    try:
        return sync_folder(fd)
    finally:
        os.close(fd)


def inherited(folder_fd: int) -> tuple[int | None, bytes]:
    """The group and the access control list that new files get from a folder."""
    status = os.fstat(folder_fd)
    try:
        access = os.getxattr(f"/proc/self/fd/{folder_fd}", "system.posix_acl_default")
    except OSError as error:
        if error.errno not in (*NO_ATTRIBUTE, errno.EACCES, errno.EPERM):  # some mounts hide all
            raise
        access = b""
    return status.st_gid if status.st_mode & stat.S_ISGID else None, access


def kind_in(folder_fd: int, name: str) -> str:
    """'file', 'dir', 'other', or '' if nothing exists."""
    try:
        return _kind(os.stat(name, dir_fd=folder_fd, follow_symlinks=False).st_mode)
    except FileNotFoundError:
        return ""


def kind_at(path: str) -> str:
    """`kind_in` for a path whose parent folders may be links. Only for display and checks."""
    try:
        return _kind(os.lstat(path).st_mode)
    except (FileNotFoundError, NotADirectoryError):
        return ""


def give_open_mode(fd: int, mode: int) -> bool:
    """fchmod(2); False if the file system has no permissions (FAT, SMB)."""
    return is_kept(lambda: os.fchmod(fd, mode))


def give_mode(folder_fd: int, name: str, mode: int) -> bool:
    """`give_open_mode` by name; see `chmod_in`."""
    return is_kept(lambda: chmod_in(folder_fd, name, mode))


def give_time(fd: int, time_ns: int) -> bool:
    """Set the times of an open file; False if the file system refuses it."""
    return is_kept(lambda: os.utime(fd, ns=(time_ns, time_ns)))


def is_kept(set_metadata: Callable[[], None]) -> bool:
    """Set a mode, times, an owner or attributes; False if the file system keeps none. Raises
    OSError if the call fails for another reason."""
    try:
        set_metadata()
    except OSError as error:
        if error.errno not in NO_METADATA:
            raise
        return False
    return True


def chmod_in(folder_fd: int, name: str, mode: int) -> None:
    """Set the mode of a file or folder. Raises OSError (ELOOP) if it is a link, which chmod(2)
    would follow."""
    fd = os.open(name, O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC, dir_fd=folder_fd)
    try:
        if stat.S_ISLNK(os.fstat(fd).st_mode):
            raise OSError(errno.ELOOP, os.strerror(errno.ELOOP))
        # fchmod does not accept O_PATH, and reading may be denied
        os.chmod(f"/proc/self/fd/{fd}", mode)
    finally:
        os.close(fd)


@contextlib.contextmanager
def unlocked(folder_fd: int, name: str = ".") -> Iterator[None]:
    """Make a read-only folder of this user writable, and restore its mode afterwards, even if it
    was renamed. Anything else with that name is left as it is."""
    status = os.stat(name, dir_fd=folder_fd, follow_symlinks=False)
    is_locked = stat.S_ISDIR(status.st_mode) and not status.st_mode & stat.S_IWUSR
    if not is_locked or status.st_uid != os.geteuid():
        yield
        return
    with opened_folder(folder_fd, name) as fd:
        mode = stat.S_IMODE(os.fstat(fd).st_mode)
        give_open_mode(fd, mode | stat.S_IWUSR)
        try:
            yield
        finally:
            give_open_mode(fd, mode)


def rename_between(from_fd: int, old: str, to_fd: int, new: str) -> None:
    """Rename a file or folder, even a read-only one. To give a folder another parent, rename(2)
    needs the permission to write its entry `..`."""
    try:
        os.rename(old, new, src_dir_fd=from_fd, dst_dir_fd=to_fd)
    except PermissionError:
        with unlocked(from_fd, old):
            os.rename(old, new, src_dir_fd=from_fd, dst_dir_fd=to_fd)


def remove_in(folder_fd: int, name: str) -> None:
    """Delete a file, link or folder, even if read-only. Ignores missing files, and retries if the
    type changed in the meantime."""
    for _ in range(REMOVE_TRIES - 1):
        try:
            _remove_once(folder_fd, name)
            return
        except OSError as error:
            if error.errno not in _CHANGED_KIND:
                raise
    _remove_once(folder_fd, name)


def _remove_once(folder_fd: int, name: str) -> None:
    try:
        status = os.stat(name, dir_fd=folder_fd, follow_symlinks=False)
    except FileNotFoundError:
        return
    if not stat.S_ISDIR(status.st_mode):
        os.unlink(name, dir_fd=folder_fd)
        return
    if status.st_mode & OWNER_FOLDER != OWNER_FOLDER:
        chmod_in(folder_fd, name, OWNER_FOLDER)
    with opened_folder(folder_fd, name) as below_fd:
        for below in os.listdir(below_fd):
            remove_in(below_fd, below)
    os.rmdir(name, dir_fd=folder_fd)


def remove(path: str) -> None:
    """`remove_in` for an absolute path without links; ignores a missing parent folder."""
    try:
        with folder_of(path) as (folder_fd, name):
            remove_in(folder_fd, name)
    except FileNotFoundError:
        return


def remove_resolved(path: os.PathLike[str]) -> None:
    """`remove` for a path that may be relative, and whose parent folders may be links."""
    parent, name = os.path.split(path)
    remove(os.path.join(os.path.realpath(parent), name))


def exchange_at_once(folder_fd: int, left: str, right: str) -> bool:
    """Swap two names in a folder atomically (renameat2, RENAME_EXCHANGE). False if the file system
    does not support it for these."""
    try:
        names = (folder_fd, os.fsencode(left), folder_fd, os.fsencode(right))
        system_call("renameat2", *names, ctypes.c_uint(_RENAME_EXCHANGE))
    except OSError as error:
        if error.errno not in _NO_EXCHANGE:
            raise
        return False
    return True


def exchange(folder_fd: int, left: str, right: str) -> None:
    """Swap two names in a folder, if possible atomically.

    If the file system does not support that, `right` is renamed first, so it is missing for a
    moment, but never incomplete. A folder from a lower layer of overlayfs can only be moved entry
    by entry.
    """
    if not exchange_at_once(folder_fd, left, right):
        aside = left + "~"
        move(folder_fd, right, aside)
        try:
            move(folder_fd, left, right)
        except OSError:
            move(folder_fd, aside, right)
            raise
        move(folder_fd, aside, left)


def move(folder_fd: int, old: str, new: str) -> None:
    """Rename within a folder. What cannot be renamed as a whole is moved entry by entry: on
    overlayfs, a folder from a lower layer fails with EXDEV. If that fails, everything is moved
    back."""
    made: list[str] = []
    try:
        _move(folder_fd, old, folder_fd, new, made)
    except OSError:
        if made and kind_in(folder_fd, old) == "dir":  # otherwise `new` is somebody else's
            _move(folder_fd, new, folder_fd, old, made, back=True)
        raise


def _move(
    from_fd: int, old: str, to_fd: int, new: str, made: list[str], *, back: bool = False
) -> None:
    """Move a file or folder entry by entry. `made` gets the names of the folders that are created.
    With `back`, entries are merged into what is left of the original folder."""
    try:
        rename_between(from_fd, old, to_fd, new)
        return
    except OSError as error:
        splits = error.errno == errno.EXDEV or (back and error.errno in _OCCUPIED)
        if not splits or kind_in(from_fd, old) != "dir":
            raise
    status = os.stat(old, dir_fd=from_fd, follow_symlinks=False)
    is_left = back and kind_in(to_fd, new) == "dir"
    if not is_left:
        os.mkdir(new, OWNER_FOLDER, dir_fd=to_fd)
        made.append(new)
    with opened_folder(from_fd, old) as old_fd, opened_folder(to_fd, new) as new_fd:
        with unlocked(old_fd), unlocked(new_fd):
            for name in os.listdir(old_fd):
                _move(old_fd, name, new_fd, name, made, back=back)
        if not is_left:
            _copy_attributes(old_fd, new_fd)
    if not is_left:
        with contextlib.suppress(PermissionError):
            os.chown(new, status.st_uid, status.st_gid, dir_fd=to_fd, follow_symlinks=False)
        chmod_in(to_fd, new, stat.S_IMODE(status.st_mode))
    os.rmdir(old, dir_fd=from_fd)


def _copy_attributes(from_fd: int, to_fd: int) -> None:
    """Copy extended attributes, such as the mark, as far as this user may set them."""
    with contextlib.suppress(OSError):
        for name in os.listxattr(from_fd):
            with contextlib.suppress(OSError):
                os.setxattr(to_fd, name, os.getxattr(from_fd, name))


def _kind(mode: int) -> str:
    if stat.S_ISREG(mode):
        return "file"
    return "dir" if stat.S_ISDIR(mode) else "other"


def inode_at(path: str) -> int:
    """The inode at a path; 0 if nothing is there. Raises OSError if the path cannot be read."""
    try:
        return os.lstat(path).st_ino
    except (FileNotFoundError, NotADirectoryError):
        return 0


def remove_empty(folder_fd: int, name: str) -> bool:
    """Delete a folder if it is empty."""
    try:
        os.rmdir(name, dir_fd=folder_fd)
    except OSError as error:
        if error.errno in (errno.ENOTEMPTY, errno.EEXIST, errno.EBUSY):
            return False
        raise
    return True


def make_below(folder_fd: int, path: str) -> None:
    """Create what is missing of a private folder's path below an open folder."""
    with contextlib.closing(OpenFolders(folder_fd)) as folders:
        above = ""
        for step in filter(None, path.split("/")):
            with contextlib.suppress(FileExistsError):
                os.mkdir(step, OWNER_FOLDER, dir_fd=folders.open(above))
            above = join(above, step)
