"""Mounts a folder so that all users can read it and none can change it.

Hard links have the mode of the store's files, which is the published one. If that shuts out other
users, an overlay gives the files another mode. Its upper layer has no data, only a "metacopy" of
each such file (Documentation/filesystems/overlayfs.rst in Linux), and lies in memory.

All functions block, and raise OSError if the system refuses.
"""

import contextlib
import ctypes
import os
import stat
import tempfile
from collections.abc import Iterator

from strew.store.system.folders import open_folder, walk
from strew.store.system.mounts import mounts
from strew.store.system.posix import libc

_RDONLY, _NOSUID, _NODEV, _REMOUNT, _BIND, _PRIVATE = 1, 2, 4, 32, 1 << 12, 1 << 18
_CONFINED = _RDONLY | _NOSUID | _NODEV
_DETACH, _NOFOLLOW = 2, 8

_OPEN_FOLDER = 0o755


def is_mounted(target: str) -> bool:
    """Whether something is mounted at a path. A bind mount has the device of its source, so only
    the list of mounts tells."""
    point = os.path.realpath(target)
    return any(mount.point == point for mount in mounts())


def mount_readable(source: str, target: str) -> None:
    """Mount the folder `source`, whose path has no links, at `target`.

    The mount gets its flags at another place first. Flags that are changed later do not reach the
    kubelet's mount namespace, and a kill must not leave a mount without them."""
    with contextlib.ExitStack() as stack:
        source_fd = open_folder(source)  # its owner is not root, and could put a link there
        stack.callback(os.close, source_fd)
        files = f"/proc/self/fd/{source_fd}"
        scratch = stack.enter_context(_scratch())
        layer, staged = f"{scratch}/layer", f"{scratch}/staged"
        os.mkdir(staged)
        if _write_layer(source_fd, layer):
            options = f"lowerdir={layer}:{files},metacopy=on"
            try:
                _mount("strew", staged, "overlay", _CONFINED, options)
            except OSError as error:
                reason = "some files are private, and overlayfs with metacopy is not available"
                raise OSError(error.errno, f"{reason}: {error.strerror}") from None
        else:
            _mount(files, staged, "", _BIND)
            _mount("", staged, "", _REMOUNT | _BIND | _CONFINED)
        with contextlib.suppress(FileExistsError):
            os.mkdir(target)
        _mount(staged, target, "", _BIND)


def unmount(target: str) -> None:
    """Unmount and delete the folder `target`, if it is there."""
    while is_mounted(target):
        _check(libc.umount2(os.fsencode(target), _NOFOLLOW))
    with contextlib.suppress(FileNotFoundError):
        os.rmdir(target)


def require_right_to_mount() -> None:
    """Make a mount, and take it away again."""
    with _scratch():
        pass


@contextlib.contextmanager
def _scratch() -> Iterator[str]:
    """A file system in memory. It lasts until the last overlay that has a layer in it is gone."""
    folder = tempfile.mkdtemp(prefix="strew-mount-")
    try:
        _mount("strew", folder, "tmpfs", _NOSUID | _NODEV, "mode=700")
        try:
            _mount("", folder, "", _PRIVATE)  # else its copies would stay in other namespaces
            yield folder
        finally:
            _check(libc.umount2(os.fsencode(folder), _DETACH))
    finally:
        os.rmdir(folder)


def _write_layer(source_fd: int, layer: str) -> bool:
    """Make the layer that opens a folder to all users. Returns False if it needs none."""
    made: set[str] = set()

    def make_folder(path: str) -> None:
        if path not in made:
            if path:
                make_folder(os.path.dirname(path))
            os.mkdir(f"{layer}/{path}")
            os.chmod(f"{layer}/{path}", _OPEN_FOLDER)
            made.add(path)

    if _is_private(os.fstat(source_fd)):
        make_folder("")
    for _, entry, path in walk(source_fd):
        status = entry.stat(follow_symlinks=False)
        if stat.S_ISDIR(status.st_mode) and _is_private(status):
            make_folder(path)
        elif stat.S_ISREG(status.st_mode) and _is_private(status):
            make_folder(os.path.dirname(path))
            _write_metacopy(f"{layer}/{path}", status)
    return bool(made)


def _write_metacopy(path: str, status: os.stat_result) -> None:
    fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL)
    try:
        os.ftruncate(fd, status.st_size)
        os.setxattr(fd, "trusted.overlay.metacopy", b"")
        os.fchmod(fd, _opened(status))
        os.utime(fd, ns=(status.st_atime_ns, status.st_mtime_ns))
    finally:
        os.close(fd)


def _opened(status: os.stat_result) -> int:
    """The mode with which all users may read a file, and run it if its owner may."""
    return status.st_mode & 0o777 | (0o555 if status.st_mode & stat.S_IXUSR else 0o444)


def _is_private(status: os.stat_result) -> bool:
    return _opened(status) != status.st_mode & 0o777


def _mount(source: str, target: str, kind: str, flags: int, options: str = "") -> None:
    words = map(os.fsencode, (source, target, kind))
    _check(libc.mount(*words, ctypes.c_ulong(flags), os.fsencode(options)))


def _check(result: int) -> None:
    if result < 0:
        code = ctypes.get_errno()
        raise OSError(code, os.strerror(code))
