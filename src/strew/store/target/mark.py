"""The mark: a record of the files that strew installed, stored with them, independent of the data
folder.

A mark has hashes of 8 bytes. For a file they cover its path with its length and modification time,
the same with its inode, and its published permissions. So a mark tells whether a file was changed,
added or replaced, and whether the user or the publisher has changed its permissions. A program can
set the time back, so a mark also has a ctime: a file with a later one is judged by its content.

It is an extended attribute of the installed file or folder, set before the swap, so that both
appear in one step. If the file system has no attributes (FAT, SMB) or the mark is too large (4 KiB
on ext4, about 160 files), it is a hidden file beside the target, with the inode in its name.

A mark also has hashes of the artifact's id and of the name with which it was published.

The mark of a command (strew.store.merge) also has hashes of the files and folders that were there
already, and ends with a `MarkedArtifact`. If that record has a name, all of strew's files came by
`get` of this name, except those whose paths the mark has as foreign.

Copying a file with its times and attributes copies the mark as well, which is correct: the content
is the same. The inodes are others then, also that of the target, so they are not compared.

No migration reaches a mark, so all formats are read. Format 1 has BLAKE2 hashes, and format 2 those
of SHA-256. A mark of either may lack the id, the name, the inodes, the ctime and the permissions.
The short form of the record has three fields, and the name in the first. The long form, which is
written, has the name in the fourth."""

from __future__ import annotations

import contextlib
import errno
import hashlib
import itertools
import os
import stat
import sys
import time
from array import array
from bisect import bisect_left
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

from strew.store.system.folders import (
    NO_ATTRIBUTE,
    NOT_THERE,
    OPEN_SAFELY,
    chmod_in,
    folder_of,
    is_kept,
    kind_at,
    remove_in,
)
from strew.store.system.linux import O_PATH
from strew.store.system.signatures import SIGNATURE_WORDS, WORD, signature_of
from strew.store.target import hidden

if TYPE_CHECKING:
    from strew.content.bitfield import Bitfield
    from strew.content.manifest import Manifest

ATTRIBUTE = "user.strew"

_HEADER = b"strew\x02"
_HASHES: dict[bytes, Callable[[bytes], Any]] = {_HEADER: hashlib.sha256}
"""The hash function of each format, by its header. An update writes the current format."""
with contextlib.suppress(TypeError, ValueError):  # FIPS mode has no BLAKE2, and so no such marks
    hashlib.blake2b(digest_size=8)
    _HASHES[b"strew\x01"] = partial(hashlib.blake2b, digest_size=8)

_MARK_BYTES_MAX = 128 << 20
"""The size limit of a mark. Two million entries take 48 MB, and a manifest may follow."""

_PERMISSIONS = 0o777

_AHEAD_NS = (2_000_000, 8_000_000, 32_000_000, 128_000_000)
"""Writing the attribute of a single file changes its ctime, so the ctime in that mark lies ahead.
A write that takes longer is repeated with the next of these times. If the last one is late too, the
file is later judged by its content."""

UNFINISHED = "unfinished"
"""The artifact in the mark of a folder that has files of two versions."""

_UNFINISHED_NAME = ".."
"""Stands for the target in the name of a mark that is being written. No target has this name."""

_RECORD_END = b"\x00strew\x00r"
"""The last word of a mark with a record. The word before it has the length of the record."""

MANIFEST_BYTES_MAX = 16 << 20
"""A larger manifest is left out of a mark."""

_ARRAY, _SHORT_TEXT, _TEXT_8, _BYTES_32 = 0x90, 0xA0, 0xD9, 0xC6
_LENGTH_BYTES = {_TEXT_8: 1, 0xC4: 1, 0xC5: 2, _BYTES_32: 4}
"""The types of MessagePack in a record. A host of a copy may have no library for that format."""


class MarkedArtifact(NamedTuple):
    """The artifact that a target has. Each field is empty if it is not known."""

    artifact: str = ""
    manifest: bytes = b""
    name_digest: str = ""
    """The digest of the name by which the files came."""
    changed_ns: str = ""
    """The ctime up to which files are as the mark has them."""
    runs: bytes = b""
    """The digests of strew.store.merge.runs."""

    @classmethod
    def of(cls, artifact: str, name_digest: str, manifest: bytes = b"") -> MarkedArtifact:
        """A record with the manifest, unless that is too large."""
        return cls(artifact, manifest if len(manifest) <= MANIFEST_BYTES_MAX else b"", name_digest)


class Mark:
    """The entries that strew installed. An empty mark means: found at its path, not installed by
    strew, so nothing may be deleted."""

    __slots__ = ("_accepted", "_is_sorted", "_stamps", "has_inodes", "header", "record")

    def __init__(self, stamps: Iterable[int] = ()) -> None:
        self.header = _HEADER
        self.has_inodes = True
        """False for a mark that was copied, or that has none."""
        # A set would take eight times as much memory: trees have millions of files.
        self._stamps, self._is_sorted = array("Q", stamps), False
        self._accepted: set[int] = set()
        self.record = MarkedArtifact()

    @classmethod
    def from_signatures(
        cls, manifest: Manifest, signatures: array[int], have: Bitfield | None = None
    ) -> Mark:
        """The mark of an artifact with these file signatures. With `have`, without files that lack
        chunks of it or have another length."""
        mark = cls()
        stamps = mark._stamps
        stamps.append(mark._mode_stamp("", manifest.root.mode))
        stamps.extend((mark._stamp("root", ""), mark._stamp("name", manifest.name)))
        stamps.extend((mark._stamp("artifact", ""), mark._stamp("artifact", manifest.id)))
        columns = (signatures[word::SIGNATURE_WORDS] for word in range(SIGNATURE_WORDS))
        rows = zip(itertools.count(), manifest.entries, *columns)
        for index, entry, time_ns, inode, size_bytes in rows:
            if entry.kind in ("file", "hard"):
                if (
                    entry.kind == "file"
                    and have is not None
                    and not (size_bytes == entry.size_bytes and _is_whole(manifest, index, have))
                ):
                    continue
                path = entry.path if manifest.is_tree else ""
                stamps.append(mark._file_stamp(path, size_bytes, time_ns))
                stamps.append(mark._file_stamp(path, size_bytes, time_ns, inode))
            else:
                stamps.append(mark._stamp(entry.kind, entry.path, entry.target))
            if entry.kind in ("file", "dir") and manifest.is_tree:
                stamps.append(mark._mode_stamp(entry.path, entry.mode))
        return mark

    @property
    def changed_ns(self) -> int:
        """The ctime up to which files are as the mark has them; 0 if it does not tell."""
        return int(self.record.changed_ns) if self.record.changed_ns.isdecimal() else 0

    @property
    def has_modes(self) -> bool:
        """Whether the mark is of a format that has permissions."""
        return self.header == _HEADER

    def __bool__(self) -> bool:
        return bool(self._stamps or self._accepted)

    def __len__(self) -> int:
        return len(self._stamps) + len(self._accepted)

    def unpack(self) -> None:
        """Make questions about all entries quicker, for more memory."""
        self._accepted.update(self._stamps)
        self._stamps = array("Q")

    def amended(self, removed: Mark, added: Mark) -> Mark:
        """This mark without the entries of one, and with those of another. All are unpacked."""
        mark = self.copy()
        mark._accepted -= removed._accepted
        mark._accepted |= added._accepted
        return mark

    def copy(self) -> Mark:
        """A mark with the same entries, and without a record."""
        mark = Mark()
        mark.header, mark.has_inodes = self.header, self.has_inodes
        mark._stamps, mark._accepted = self._stamps, self._accepted.copy()
        return mark

    def has(self, path: str, status: os.stat_result, link_target: str) -> bool:
        """Whether strew put this file, folder or link there, and nobody changed it since."""
        if stat.S_ISREG(status.st_mode):
            return self.has_file(path, status)
        if stat.S_ISDIR(status.st_mode):
            return self.has_folder(path)
        return stat.S_ISLNK(status.st_mode) and self.has_link(path, link_target)

    def has_file(self, path: str, status: os.stat_result) -> bool:
        """Whether strew put this regular file there, and nobody wrote to it since."""
        return self.has_time(path, status.st_size, status)

    def has_time(self, path: str, size_bytes: int, status: os.stat_result) -> bool:
        """Whether a file that had this many bytes was not written to since, whatever its length is
        now: disks cut files off, and set no time."""
        inode = status.st_ino if self.has_inodes else 0
        return self._has(self._file_stamp(path, size_bytes, status.st_mtime_ns & WORD, inode))

    def resembles(self, path: str, size_bytes: int, time_ns: int) -> bool:
        """Whether strew put a file of this length and time there, whatever its inode."""
        return self._has(self._file_stamp(path, size_bytes, time_ns & WORD))

    def has_mode(self, path: str, mode: int) -> bool:
        """Whether a file or folder was published with these permissions."""
        return self._has(self._mode_stamp(path, mode))

    def mode_for(self, path: str, published: int, found: int) -> int:
        """The permissions for a path that is `published` with one mode, and `found` with this
        st_mode. Those of the user stay, as with `rsync -r`, unless the published ones have changed.
        Then the group and others get nothing that the user may have taken from them."""
        wanted, is_folder = published & _PERMISSIONS, stat.S_ISDIR(found)
        if (found := found & _PERMISSIONS) == wanted or self.has_mode(path, found):
            return wanted
        if self.has_mode(path, wanted):
            return found & (wanted | 0o077) if is_folder else found  # a kill leaves it writable
        return no_wider(wanted, found, is_folder=is_folder)

    def has_link(self, path: str, target: str) -> bool:
        """Whether strew put a link there that leads to `target`."""
        return self._has(self._stamp("link", path, target))

    def has_folder(self, path: str) -> bool:
        """Whether strew put a folder there."""
        return self._has(self._stamp("dir", path))

    def has_root(self) -> bool:
        """Whether strew created the file or folder itself."""
        return self._has(self._stamp("root", ""))

    def is_of(self, artifact: str) -> bool | None:
        """Whether this is the artifact that strew installed. None if the mark does not tell."""
        return (
            self._has(self._stamp("artifact", artifact))
            if self._has(self._stamp("artifact", ""))
            else None
        )

    def came_by(self, name_digest: str, path: str) -> bool:
        """Whether a file or link of strew's was installed for a version of this name."""
        is_same_name = bool(name_digest) and name_digest == self.record.name_digest
        return is_same_name and not self._has(self._stamp("foreign", path))

    def knows_file(self, path: str, status: os.stat_result) -> bool:
        """Whether a regular file is as strew left it, whoever put it there."""
        found = status.st_mtime_ns, status.st_ino, status.st_size
        return self.is_own(path, *found) is not None

    def is_own(self, path: str, time_ns: int, inode: int, size_bytes: int) -> bool | None:
        """Whether strew put a regular file there, or found it; None if it is unknown or changed."""
        stamp = self._file_stamp(path, size_bytes, time_ns & WORD, self.has_inodes and inode)
        if stamp in self._accepted or self._is_written(stamp):
            return True
        return False if self._has(self._found_stamp(path, time_ns, inode, size_bytes)) else None

    def knows_folder(self, path: str) -> bool:
        """Whether an artifact had this folder, whoever created it."""
        return self.has_folder(path) or self._has(self._stamp("found", path))

    def add_link(self, path: str, target: str) -> None:
        """Add a link of strew's."""
        self._accepted.add(self._stamp("link", path, target))

    def add_file(self, path: str, signature: Sequence[int], *, is_own: bool = True) -> None:
        """Add a file of strew's, or a user's file that has the content of the artifact."""
        time_ns, inode, size_bytes = signature
        if not is_own:
            self._accepted.add(self._found_stamp(path, time_ns, inode, size_bytes))
            return
        self._accepted.add(self._file_stamp(path, size_bytes, time_ns))
        self._accepted.add(self._file_stamp(path, size_bytes, time_ns, inode))

    def add_mode(self, path: str, mode: int) -> None:
        """Add the published permissions of a file or folder."""
        self._accepted.add(self._mode_stamp(path, mode))

    def add_foreign(self, path: str) -> None:
        """Note that a file or link of strew's did not come by the name in the record."""
        self._accepted.add(self._stamp("foreign", path))

    def add_folder(self, path: str, *, is_own: bool) -> None:
        """Add a folder that strew has created, or found."""
        self._accepted.add(self._stamp("dir" if is_own else "found", path))

    def add_root(self, name: str) -> None:
        """Add the file or folder itself, which was published with this name."""
        self._accepted |= {self._stamp("root", ""), self._stamp("name", name)}

    def accept(self, path: str, status: os.stat_result) -> None:
        """Take a file for ours although its time changed: its content did not."""
        self.add_file(path, signature_of(status))

    def disown(self, path: str, status: os.stat_result) -> None:
        """Take a file for a user's although it fits the mark: its content has changed."""
        self.unpack()
        for inode in (0, status.st_ino):
            time_ns = status.st_mtime_ns & WORD
            self._accepted.discard(self._file_stamp(path, status.st_size, time_ns, inode))

    def _mode_stamp(self, path: str, mode: int) -> int:
        return self._stamp("mode", path, str(mode & _PERMISSIONS))

    def _root_stamp(self, status: os.stat_result) -> int:
        """The stamp of the root, which only marks with inodes have. A copy of the root has the
        mark, but another inode."""
        return self._stamp("root", "", str(status.st_ino))

    def _file_stamp(self, path: str, size_bytes: int, mtime_ns: int, inode: int = 0) -> int:
        """The stamp of a file. `inode` is 0 if the mark has no inodes."""
        more = f"{size_bytes}/{mtime_ns}/{inode}" if inode else f"{size_bytes}/{mtime_ns}"
        return self._stamp("file", path, more)

    def _found_stamp(self, path: str, time_ns: int, inode: int, size_bytes: int) -> int:
        return self._stamp("found", path, f"{size_bytes}/{time_ns & WORD}/{inode}")

    def _stamp(self, kind: str, path: str, more: str = "") -> int:
        text = f"{kind}\0{path}\0{more}".encode("utf-8", "surrogateescape")
        return int.from_bytes(_HASHES[self.header](text).digest()[:8], "little")

    def _has(self, stamp: int) -> bool:
        return stamp in self._accepted or self._is_written(stamp)

    def _is_written(self, stamp: int) -> bool:
        if not self._is_sorted:
            self._stamps, self._is_sorted = array("Q", sorted(self._stamps)), True
        position = bisect_left(self._stamps, stamp)
        return position < len(self._stamps) and self._stamps[position] == stamp

    def write_checked(self, folder_fd: int, name: str, target_name: str) -> None:
        """`write`, for files that are as the mark has them at this moment. The ctime is taken from
        their disk, whose clock may be another machine's."""
        status = os.lstat(name, dir_fd=folder_fd)
        times = status.st_atime_ns, status.st_mtime_ns
        is_kept(lambda: os.utime(name, ns=times, dir_fd=folder_fd, follow_symlinks=False))
        for ahead_ns in (0,) if stat.S_ISDIR(status.st_mode) else _AHEAD_NS:
            changed_ns = os.lstat(name, dir_fd=folder_fd).st_ctime_ns + ahead_ns
            self.record = self.record._replace(changed_ns=str(changed_ns))
            self.write(folder_fd, name, target_name)
            if os.lstat(name, dir_fd=folder_fd).st_ctime_ns <= changed_ns:
                break
        if ahead_ns:
            time.sleep(ahead_ns / 1e9)  # so that a later edit has a later ctime

    def write(self, folder_fd: int, name: str, target_name: str) -> None:
        """Mark the file or folder `name`, which has or will have the name `target_name`. Raises
        OSError if the mark cannot be written."""
        status = os.stat(name, dir_fd=folder_fd, follow_symlinks=False)
        words, added = self._stamps[:], list(self._accepted)
        if self and self.has_inodes and self._root_stamp(status) not in self._accepted:
            added.append(self._root_stamp(status))
        words.fromlist(list(itertools.filterfalse(self._is_written, added)) if words else added)
        if sys.byteorder == "big":
            words.byteswap()
        record = self.record
        short = record._replace(manifest=b"", runs=b"")
        content = self.header + words.tobytes() + _encoded(record)
        beside = hidden.of_inode(target_name, status.st_ino, hidden.MARK)
        if _set_attribute(folder_fd, name, status, content):
            with contextlib.suppress(FileNotFoundError):
                os.unlink(beside, dir_fd=folder_fd)
            return
        if record != short:  # the attribute goes with a folder that is moved
            without_manifest = self.header + words.tobytes() + _encoded(short)
            _set_attribute(folder_fd, name, status, without_manifest)
        flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | OPEN_SAFELY
        new = hidden.of_inode(_UNFINISHED_NAME, status.st_ino, hidden.MARK)
        remove_in(folder_fd, new)
        try:
            with open(os.open(new, flags, 0o600, dir_fd=folder_fd), "wb") as file:
                file.write(content)
                file.flush()
                os.fsync(file.fileno())
            os.rename(new, beside, src_dir_fd=folder_fd, dst_dir_fd=folder_fd)
        except OSError:
            remove_in(folder_fd, new)
            raise

    @classmethod
    def read(cls, folder_fd: int, name: str, target_name: str) -> Mark | None:
        """The mark of the file or folder `name`, which is or was installed as `target_name`; None
        if there is none. Raises OSError if it cannot be read."""
        try:
            fd = os.open(name, O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC, dir_fd=folder_fd)
        except FileNotFoundError:
            return None
        try:
            status = os.fstat(fd)
            # FAT gives other inodes after each mount
            inode = hidden.inode_in(name) if hidden.is_old(name) else status.st_ino
            beside = hidden.of_inode(target_name, inode, hidden.MARK)
            # the file first: it is newer than an attribute that became too small
            content = _read_file(folder_fd, beside) or _get_attribute(fd)
        finally:
            os.close(fd)
        header = content[: len(_HEADER)]
        if header not in _HASHES or (len(content) - len(_HEADER)) % 8:
            return None
        content, record = _split(content)
        words = array("Q")
        words.frombytes(content[len(_HEADER) :])
        if sys.byteorder == "big":
            words.byteswap()
        mark = cls(words)
        mark.header, mark.record = header, record
        mark.has_inodes = mark._root_stamp(status) in words
        return mark


def remove_mark(folder_fd: int, target_name: str, inode: int) -> None:
    """Delete the mark beside a target, and one that a killed process was writing for it."""
    for name in (target_name, _UNFINISHED_NAME):
        remove_in(folder_fd, hidden.of_inode(name, inode, hidden.MARK))


def no_wider(mode: int, found: int, *, is_folder: bool) -> int:
    """A mode without what the group and others lack in the one that was `found`. Those who may read
    a file may also execute it."""
    return mode & (found | ~0o077 | (0 if is_folder else (found & 0o044) >> 2))


def mark_at(root: str) -> Mark | None:
    """The mark of the file or folder at a target; None if it has none, or this user may not look.
    Raises OSError if the disk fails: the files must not pass for a user's then."""
    try:
        with folder_of(root) as (folder_fd, name):
            return Mark.read(folder_fd, name, name)
    except OSError as error:
        if error.errno not in (*NOT_THERE, errno.EACCES):
            raise
        return None


def followed(root: str, *, is_tree: bool) -> str:
    """The destination of a target that is a symbolic link, if that should be updated instead of the
    link.

    An administrator may have moved `app` to a larger disk and left a link. The link is followed if
    it belongs to root or this user, and leads to something that strew installed, to an empty
    folder, or to a free name. Otherwise the link itself is moved aside. Raises OSError if a disk
    fails."""
    try:
        status = os.lstat(root)
        if not stat.S_ISLNK(status.st_mode) or status.st_uid not in (0, os.geteuid()):
            return root
        real = os.path.realpath(root)
        kind = kind_at(real)
        if kind == "":
            return real if os.path.isdir(os.path.dirname(real)) else root
        if kind != ("dir" if is_tree else "file"):
            return root
        if kind == "dir" and not os.listdir(real):
            return real
    except OSError as error:
        if error.errno not in (*NOT_THERE, errno.EACCES, errno.ENAMETOOLONG):
            raise
        return root
    return real if mark_at(real) else root


def _encoded(record: MarkedArtifact) -> bytes:
    """The end of a mark with this record, in whole words."""
    if record == MarkedArtifact():
        return b""
    fields = ("", *record)
    raw = bytes([_ARRAY + len(fields)])
    for field in fields:
        data, kind = (field.encode(), _TEXT_8) if isinstance(field, str) else (field, _BYTES_32)
        raw += bytes([kind]) + len(data).to_bytes(_LENGTH_BYTES[kind], "big") + data
    return bytes(-len(raw) % 8) + raw + len(raw).to_bytes(8, "little") + _RECORD_END


def _decoded(raw: bytes) -> MarkedArtifact:
    """Raises LookupError or ValueError if the record is damaged."""
    fields, start = [b""] * (1 + len(MarkedArtifact._fields)), 1
    for number in range(min(raw[0] - _ARRAY, len(fields))):
        kind, start = raw[start], start + 1
        if not 0 <= (length := kind - _SHORT_TEXT) < 32:
            length = int.from_bytes(raw[start : start + _LENGTH_BYTES[kind]], "big")
            start += _LENGTH_BYTES[kind]
        fields[number], start = raw[start : start + length], start + length
    if start > len(raw):
        raise ValueError("the record is cut off")
    first, artifact, manifest, name, time, runs = fields
    # an unfinished short record has the earlier name, whatever the new files came from
    if first not in (b"", b"-") and artifact != UNFINISHED.encode():
        name = first
    return MarkedArtifact(artifact.decode(), manifest, name.decode(), time.decode(), runs)


def _split(content: bytes) -> tuple[bytes, MarkedArtifact]:
    """The content of a mark without its record, and that."""
    if content.endswith(_RECORD_END):
        length_bytes = int.from_bytes(content[-16:-8], "little")
        with contextlib.suppress(LookupError, ValueError):
            record = _decoded(content[-16 - length_bytes : -16])
            return content[: -16 - length_bytes - -length_bytes % 8], record
    return content, MarkedArtifact()


def _set_attribute(folder_fd: int, name: str, status: os.stat_result, content: bytes) -> bool:
    """Set the attribute; False if that is not possible. Read-only files are made writable for
    it."""
    mode = stat.S_IMODE(status.st_mode)
    locked = not mode & stat.S_IWUSR
    fd = os.open(name, O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC, dir_fd=folder_fd)
    try:
        if locked:
            chmod_in(folder_fd, name, mode | stat.S_IWUSR)
        os.setxattr(f"/proc/self/fd/{fd}", ATTRIBUTE, content)
    except OSError:
        return False
    finally:
        os.close(fd)
        if locked:
            chmod_in(folder_fd, name, mode)
    return True


def _get_attribute(fd: int) -> bytes:
    try:
        return os.getxattr(f"/proc/self/fd/{fd}", ATTRIBUTE)
    except OSError as error:
        # the marks of what this user may not read are not its own
        if error.errno not in (*NO_ATTRIBUTE, errno.EACCES, errno.EPERM):
            raise
        return b""


def _read_file(folder_fd: int, name: str) -> bytes:
    try:
        fd = os.open(name, os.O_RDONLY | OPEN_SAFELY, dir_fd=folder_fd)
    except (FileNotFoundError, PermissionError):
        return b""
    with open(fd, "rb") as file:
        return file.read(_MARK_BYTES_MAX)


def _is_whole(manifest: Manifest, entry_index: int, have: Bitfield) -> bool:
    return have.complete or all(index in have for index in manifest.chunks_of_file(entry_index))
