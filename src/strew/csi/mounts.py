"""Mounts a folder so that all users can read it, none can change it, and its files are plain.

The files of a volume are hard links, which some programs refuse, and their published mode may shut
out other users. So an overlay shows them with one link and an open mode. Its upper layer has no
data, only a "metacopy" of each file (Documentation/filesystems/overlayfs.rst in Linux). That lies
in memory, so all mounts of the same files share one overlay, which is found by its name.

All functions block, and raise OSError if the system refuses.
"""

import contextlib
import ctypes
import errno
import functools
import os
import stat
import struct
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

from strew.regexes import regex
from strew.store.system.folders import OPEN_SAFELY, open_folder, walk
from strew.store.system.mounts import Mount, mounts
from strew.store.system.posix import libc
from strew.store.target.link_tree import fingerprint_in

_RDONLY, _NOSUID, _NODEV, _REMOUNT, _BIND, _PRIVATE = 1, 2, 4, 32, 1 << 12, 1 << 18
_CONFINED = _RDONLY | _NOSUID | _NODEV
_DETACH, _NOFOLLOW = 2, 8

_OPEN_TREE, _MOUNT_SETATTR = 428, 442
"""These system calls have the same numbers on all architectures that Kubernetes supports."""
_AT_FDCWD, _AT_EMPTY_PATH, _OPEN_TREE_CLONE, _MOUNT_ATTR_IDMAP = -100, 0x1000, 1, 1 << 20

_OPEN_FOLDER = 0o755

_COMPARED_BYTES = 4096

_OVERLAY_NAME = regex(r"strew-([0-9a-f]+)-[0-9a-f]+-[0-9a-f]+")
"""The name of the folder above the files, their device, and their fingerprint."""


def is_mounted(target: str) -> bool:
    """Whether something is mounted at a path. A bind mount has the device of its source, so only
    the list of mounts tells."""
    point = os.path.realpath(target)
    return any(mount.point == point for mount in mounts())


def overlays() -> dict[str, str]:
    """The paths that show an overlay of `mount_readable`, each with the name of the folder above
    its source."""
    found = ((mount.point, _OVERLAY_NAME.fullmatch(mount.source)) for mount in _uppermost())
    return {point: name[1] for point, name in found if name}


def mount_readable(source: str, target: str) -> str:
    """Mount the folder `source`, whose path has no links, at `target`. If the system refuses an
    overlay and no file is private, it is mounted as it is, and the reason is returned."""
    with _staging(source, target) as (source_fd, staged):
        device = os.fstat(source_fd).st_dev
        name = f"strew-{Path(source).parent.name}-{device:x}-{fingerprint_in(source_fd)}"
        if _bind_overlay(name, staged):
            return ""
        try:
            _mount_overlay(name, source_fd, staged)
        except OSError as error:
            reason = f"overlayfs with metacopy is not available: {error.strerror}"
            _bind(source_fd, staged, reason)
            return reason
    return ""


def mount_as_it_is(source: str, target: str, reason: str) -> None:
    """Mount the folder `source` without an overlay, over what is mounted at `target`. If files are
    private, the error has the `reason` why there can be no overlay."""
    with _staging(source, target) as (source_fd, staged):
        _bind(source_fd, staged, reason)


def unmount(target: str) -> None:
    """Unmount and delete the folder `target`, if it is there."""
    while is_mounted(target):  # detached: the mount of another pod may be copying it just now
        _check(libc.umount2(os.fsencode(target), _NOFOLLOW | _DETACH))
    with contextlib.suppress(FileNotFoundError):
        os.rmdir(target)


def try_mounting() -> None:
    """Mount a small volume where nobody else sees it, read it, and take it away again."""
    with _sample() as target:
        Path(target, "file").read_bytes()


@functools.cache
def can_map_ids() -> bool:
    """Whether an overlay can get the ids of a user namespace (mount_setattr(2)), as the container
    runtime demands of each volume of a pod with `hostUsers: false`. Most kernels refuse that."""
    words = ("unshare", "--map-root-user", "sh", "-c", "echo; exec cat")
    with contextlib.suppress(OSError), contextlib.ExitStack() as stack:
        target = stack.enter_context(_sample())
        pipe = subprocess.PIPE
        child = stack.enter_context(subprocess.Popen(words, stdin=pipe, stdout=pipe))
        assert child.stdout is not None
        child.stdout.readline()
        users = os.open(f"/proc/{child.pid}/ns/user", os.O_RDONLY)
        stack.callback(os.close, users)
        flags = _OPEN_TREE_CLONE | os.O_CLOEXEC
        _check(tree := libc.syscall(_OPEN_TREE, _AT_FDCWD, os.fsencode(target), flags))
        stack.callback(os.close, tree)
        wish = struct.pack("4Q", _MOUNT_ATTR_IDMAP, 0, 0, users)
        size = ctypes.c_size_t(len(wish))
        _check(libc.syscall(_MOUNT_SETATTR, tree, b"", _AT_EMPTY_PATH, wish, size))
        return True
    return False


@contextlib.contextmanager
def _sample() -> Iterator[str]:
    """A mounted volume with one file, in a file system that is private to this process."""
    with _scratch() as scratch:
        os.mkdir(source := f"{scratch}/files")
        os.chmod(source, _OPEN_FOLDER)
        (file := Path(source, "file")).write_bytes(b"sample")
        file.chmod(0o644)
        mount_readable(source, target := f"{scratch}/target")
        yield target


@contextlib.contextmanager
def _staging(source: str, target: str) -> Iterator[tuple[int, str]]:
    """Yield the open folder `source` and a path. What the caller mounts there is then mounted at
    `target`. Flags that are changed later would not reach the kubelet's mount namespace, and a kill
    must not leave a mount without them."""
    with contextlib.ExitStack() as stack:
        source_fd = open_folder(source)  # its owner is not root, and could put a link there
        stack.callback(os.close, source_fd)
        os.mkdir(staged := f"{stack.enter_context(_scratch())}/staged")
        yield source_fd, staged
        with contextlib.suppress(FileExistsError):
            os.mkdir(target)
        _mount(staged, target, "", _BIND)


def _uppermost() -> list[Mount]:
    """The mounts of whole file systems that no other mount hides."""
    uppermost = {mount.point: mount for mount in mounts()}
    return [mount for mount in uppermost.values() if mount.root == "/"]


def _bind_overlay(name: str, staged: str) -> bool:
    """Mount the overlay with this name once more. Returns False if there is none."""
    for mount in (it for it in _uppermost() if it.source == name):
        try:
            _mount(mount.point, staged, "", _BIND)
        except OSError:
            continue  # its pod has ended just now
        _mount("", staged, "", _PRIVATE)  # else a mount over one pod's volume would reach all
        device = os.stat(staged).st_dev
        if f"{os.major(device)}:{os.minor(device)}" == mount.device:
            _mount("", staged, "", _REMOUNT | _BIND | _CONFINED)
            return True
        _check(libc.umount2(os.fsencode(staged), _DETACH))
    return False


def _mount_overlay(name: str, source_fd: int, staged: str) -> None:
    """Make a new overlay, and read a file of it. A kernel that ignores metacopy shows zeros."""
    files, layer = f"/proc/self/fd/{source_fd}", f"{staged}-layer"
    path = _write_layer(source_fd, layer)
    _mount(name, staged, "overlay", _CONFINED, f"lowerdir={layer}:{files},metacopy=on")
    try:
        if path and _start_of(f"{staged}/{path}") != _start_of(f"{files}/{path}"):
            raise OSError(errno.EOPNOTSUPP, "the overlay does not show the content of files")
    except OSError:
        _check(libc.umount2(os.fsencode(staged), _DETACH))
        raise


def _start_of(path: str) -> bytes:
    fd = os.open(path, os.O_RDONLY | OPEN_SAFELY)
    try:
        return os.read(fd, _COMPARED_BYTES)
    finally:
        os.close(fd)


def _bind(source_fd: int, staged: str, reason: str) -> None:
    below = (entry.stat(follow_symlinks=False) for _, entry, _ in walk(source_fd))
    if _is_private(os.fstat(source_fd)) or any(map(_is_private, below)):
        raise OSError(f"some files are private, and {reason}")
    _mount(f"/proc/self/fd/{source_fd}", staged, "", _BIND)
    _mount("", staged, "", _PRIVATE)
    _mount("", staged, "", _REMOUNT | _BIND | _CONFINED)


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


def _write_layer(source_fd: int, layer: str) -> str:
    """Make the layer that gives each file of a folder one link, and opens all to all users. Returns
    the path of a file that is not empty, if there is one."""
    filled = ""
    made: set[str] = set()

    def make_folder(path: str) -> None:
        if path not in made:
            if path:
                make_folder(os.path.dirname(path))
            os.mkdir(f"{layer}/{path}")
            os.chmod(f"{layer}/{path}", _OPEN_FOLDER)
            made.add(path)

    make_folder("")
    for _, entry, path in walk(source_fd):
        status = entry.stat(follow_symlinks=False)
        if stat.S_ISDIR(status.st_mode) and _is_private(status):
            make_folder(path)
        elif stat.S_ISREG(status.st_mode):
            make_folder(os.path.dirname(path))
            _write_metacopy(f"{layer}/{path}", status)
            filled = path if status.st_size else filled
    return filled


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
