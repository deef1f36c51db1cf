"""Changes to the configuration files of another program.

They are collected in memory, so that an error in one file changes none. Each file is then replaced
atomically, with its mode, owner and extended attributes. New contents are written in the order in
which they were given, and deletions come last."""

from __future__ import annotations

import codecs
import contextlib
import errno
import fcntl
import fnmatch
import os
import shutil
import stat
import time
from collections.abc import Iterator
from pathlib import Path

from strew import clocks
from strew.errors import ConfigurationError, DiskError, InputChangedError, InUseError
from strew.store.system.posix import disk_error, sync_folder
from strew.store.system.textfile import decode_text

FILE_BYTES_MAX = 1 << 20
"""The size limit of a configuration file, which usually has a few kilobytes."""

LINKS_MAX = 40
"""The most links in one path. As in Linux, more count as a loop."""

LOCK_WITHIN_S = 10.0

FILE_MODE, FOLDER_MODE = 0o644, 0o755
"""The modes of new files and folders, whatever the umask: podman fails for a user who cannot read
one of its files."""

_TEMPORARY = ".strew-new"
"""The name of a file or folder while it is written. No runtime reads this name."""

_TOP = Path("/")


class RuntimeFiles:
    """The files below a root folder, with the changes that were made so far. Paths are absolute, as
    a program sees them that has this folder as its root; so are the targets of links."""

    def __init__(self, root: Path = _TOP) -> None:
        self.root = root
        self._read: dict[Path, bytes | None] = {}
        self._new: dict[Path, bytes | Path | None] = {}
        """Content, the target of a link, or None for a deletion."""
        self._created: dict[Path, int] = {}
        """Deleted files, and how many folders above each were created for it."""

    @property
    def is_this_machine(self) -> bool:
        return self.root == _TOP

    # --- reading ---------------------------------------------------------------------------------

    def real(self, path: Path) -> Path:
        """Where a path is on this machine. Links do not lead out of the root folder."""
        if "\0" in str(path):
            raise ConfigurationError(
                f"the runtime's settings name the path {str(path)[:200]!a}, which has a NUL",
                hint="correct it; nothing was changed",
            )
        done, rest, links = _TOP, list(path.parts), 0
        while rest:
            part = rest.pop(0)
            done = done.parent if part == ".." else done / part
            with contextlib.suppress(OSError):  # no link
                rest[:0] = (self.root / done.relative_to(done.anchor)).readlink().parts
                done, links = done.parent, links + 1
            if links > LINKS_MAX:
                raise disk_error(OSError(errno.ELOOP, ""), "read", path)
        return self.root / done.relative_to(done.anchor)

    def text(self, path: Path) -> str | None:
        """The content without a byte order mark; None if there is no such file."""
        real = self.real(path)
        raw = self._new[real] if real in self._new else self._on_disk(real)
        return decode_text(raw, real, newline="") if isinstance(raw, bytes) else None

    def has(self, path: Path, part: str) -> bool:
        """Whether a file on the disk contains this, whatever else is in it."""
        return part.encode() in (self._on_disk(self.real(path)) or b"")

    def matching(self, pattern: Path) -> list[Path]:
        """The paths on the disk that a pattern with * matches, in the order of their names."""
        found = [_TOP]
        for part in pattern.parts[1:]:
            if "*" in part:
                names = ((path, _names_in(self.real(path))) for path in found)
                found = [path / name for path, some in names for name in fnmatch.filter(some, part)]
            else:
                found = [path / part for path in found]
        found = [path for path in found if _TEMPORARY not in path.parts]
        return [path for path in found if os.path.lexists(self.real(path.parent) / path.name)]

    def is_folder(self, path: Path) -> bool:
        """Whether a folder is on the disk, and stays there after the deletions."""
        real = self.real(path)
        return os.path.isdir(real) and not self._is_emptied(real)

    def new_folders(self, path: Path) -> int:
        """How many folders above a new file exist only for it, and for others of strew."""
        real = self.real(path)
        return self._created.get(real, sum(not self.is_folder(above) for above in path.parents))

    def _on_disk(self, real: Path) -> bytes | None:
        if real not in self._read:
            self._read[real] = _content_of(real)
        return self._read[real]

    def _is_emptied(self, real: Path) -> bool:
        return real in self._own_folders() and all(
            name == _TEMPORARY or real / name in self._created or self._is_emptied(real / name)
            for name in _names_in(real)
        )

    def _own_folders(self) -> set[Path]:
        return {above for real, count in self._created.items() for above in real.parents[:count]}

    # --- changing --------------------------------------------------------------------------------

    def put(self, path: Path, text: str) -> None:
        """Give a file a new content. It keeps its byte order mark."""
        real = self.real(path)
        is_marked = (self._on_disk(real) or b"").startswith(codecs.BOM_UTF8)
        try:
            self._set(real, text.encode("utf-8-sig" if is_marked else "utf-8"))
        except UnicodeEncodeError:
            raise ConfigurationError(
                f"{real} would have to name a file whose name is not UTF-8",
                hint="rename that file; nothing was changed",
            ) from None

    def delete(self, path: Path, folders: int = 0) -> None:
        """Delete a file, and this many folders above it if they are empty then."""
        real = self.real(path)
        self._on_disk(real)
        self._created[real] = folders
        self._set(real, None)

    def link(self, path: Path, target: Path) -> None:
        """Create a symbolic link."""
        self._set(self.real(path.parent) / path.name, target)

    def unlink(self, path: Path) -> None:
        """Delete a symbolic link, and its folder if that is empty then."""
        real = self.real(path.parent) / path.name
        if real.is_symlink():
            self._created[real] = 1
            self._set(real, None)

    def _set(self, real: Path, content: bytes | Path | None) -> None:
        self._new.pop(real, None)
        self._new[real] = content

    def changes(self) -> dict[Path, bool]:
        """The files on this machine that `write` changes, and whether each exists afterwards."""
        order = sorted(self._new, key=lambda real: self._new[real] is None)
        return {real: self._new[real] is not None for real in order if self._differs(real)}

    def is_changed(self, path: Path) -> bool:
        """Whether `write` changes this file, or has changed it."""
        real = self.real(path)
        return real in self._new and self._differs(real)

    def _differs(self, real: Path) -> bool:
        if real in self._read:
            return self._new[real] != self._read[real]
        return self._new[real] != (real.readlink() if real.is_symlink() else None)

    # --- writing ---------------------------------------------------------------------------------

    def write(self) -> dict[Path, bool]:
        """Make the changes on the disk, and return them. Raises DiskError if that fails, or
        InputChangedError if another program has changed a file since it was read."""
        changes = self.changes()
        for real in changes:
            if real in self._read and _content_of(real) != self._read[real]:
                raise InputChangedError(f"{real} was changed meanwhile", hint="try again")
        for number, real in enumerate(changes):
            content = self._new[real]
            with _errors("delete" if content is None else "write", real, changed=number):
                if content is None:
                    _delete(real, with_folder=self._created[real] > 0)
                else:
                    _replace(real, content)
        for folder in sorted(self._own_folders(), reverse=True):
            with contextlib.suppress(OSError):  # not empty
                _discard(folder / _TEMPORARY)
                folder.rmdir()
        return changes


@contextlib.contextmanager
def locked(root: Path) -> Iterator[None]:
    """Keep other processes of strew from changing files below this folder. Raises InUseError if
    another one does not finish in time."""
    with _errors("open", root):
        fd = os.open(root, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        until_s = clocks.monotonic_s() + LOCK_WITHIN_S
        while not _try_lock(fd):
            if clocks.monotonic_s() > until_s:
                raise InUseError(f"another 'strew mirror' works below {root}", hint="try again")
            time.sleep(0.05)
        yield
    finally:
        os.close(fd)


def _try_lock(fd: int) -> bool:
    try:
        fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    except OSError:
        pass  # a file system without locks
    return True


@contextlib.contextmanager
def _errors(doing: str, real: Path, changed: int = 0) -> Iterator[None]:
    """Convert OSErrors to DiskErrors. `changed` counts the files that were written or deleted
    before this one."""
    try:
        yield
    except OSError as error:
        found = disk_error(error, doing, real)
        if isinstance(error, PermissionError) and os.geteuid() != 0:
            raise DiskError(found.message, hint="run this as root: sudo strew ...") from None
        if changed:
            hint = "other files are changed already: correct this and repeat, or remove the mirror"
            raise DiskError(found.message, hint=hint) from None
        raise found from None


def _content_of(real: Path) -> bytes | None:
    with _errors("read", real):
        try:
            found = real.stat()
        except (FileNotFoundError, NotADirectoryError):
            return None
        if not stat.S_ISREG(found.st_mode) or found.st_size > FILE_BYTES_MAX:
            raise ConfigurationError(f"{real}: not a file of at most 1 MiB", hint="move it away")
        return real.read_bytes()


def _names_in(real: Path) -> list[str]:
    with _errors("read", real):
        try:
            return sorted(os.listdir(real))
        except (FileNotFoundError, NotADirectoryError):
            return []


def _replace(real: Path, content: bytes | Path) -> None:
    """Replace a file or a link atomically. New folders appear together with their file: for
    containerd, even an empty folder of a registry hides the settings in `_default`."""
    top = next(path for path in (real, *real.parents) if path.parent.exists())
    temporary = top.with_name(_TEMPORARY)
    _discard(temporary)  # of a process that was killed
    file = temporary / real.relative_to(top)
    try:
        for folder in reversed(file.parents[: len(real.parts) - len(top.parts)]):
            folder.mkdir()
            folder.chmod(FOLDER_MODE)
        if isinstance(content, Path):
            file.symlink_to(content)
        else:
            _create(file, content, like=real)
        _sync(file.parent)
        temporary.replace(top)
    finally:
        _discard(temporary)
    _sync(top.parent)


def _create(path: Path, content: bytes, like: Path) -> None:
    flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC
    with open(os.open(path, flags, 0o600), "wb") as file:
        fd, mode = file.fileno(), FILE_MODE
        file.write(content)
        file.flush()
        if like.exists():
            old, new = like.stat(), os.fstat(fd)
            mode = stat.S_IMODE(old.st_mode)
            if (old.st_uid, old.st_gid) != (new.st_uid, new.st_gid):
                os.fchown(fd, old.st_uid, old.st_gid)
            with contextlib.suppress(OSError):  # not all file systems have them
                for name in os.listxattr(like):  # such as the SELinux label and ACLs
                    os.setxattr(fd, name, os.getxattr(like, name))
        os.fchmod(fd, mode)
        os.fsync(fd)


def _delete(real: Path, *, with_folder: bool) -> None:
    _discard(real.with_name(_TEMPORARY))
    if with_folder and _names_in(real.parent) == [real.name]:  # at once, as in `_replace`
        temporary = real.parent.with_name(_TEMPORARY)
        with contextlib.suppress(OSError):  # such as a mount point
            _discard(temporary)
            real.parent.rename(temporary)
            _discard(temporary)
    real.unlink(missing_ok=True)


def _discard(real: Path) -> None:
    if real.is_dir() and not real.is_symlink():
        shutil.rmtree(real)
    elif os.path.lexists(real):
        real.unlink()


def _sync(folder: Path) -> None:
    fd = os.open(folder, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        sync_folder(fd)
    finally:
        os.close(fd)
