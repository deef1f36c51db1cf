"""The files of an artifact on disk: a single file, or a folder whose files are the content in
order.

The files below the root are opened without following links. Nothing here verifies content.
"""

import contextlib
import itertools
import os
import stat
import threading
from array import array
from collections.abc import Callable, Iterator
from functools import partial

from strew.content.listing import Entry, Span, siblings_in
from strew.content.manifest import MODE_MASK, Manifest
from strew.errors import NotFoundError
from strew.store.chunks import patches
from strew.store.chunks.loans import Loans
from strew.store.chunks.patches import Patch
from strew.store.system.folders import (
    OPEN_SAFELY,
    OpenFolders,
    enter_folder,
    folder_of,
    give_open_mode,
    make_below,
    remove_in,
)
from strew.store.system.linking import copy_range, have_same_content
from strew.store.system.own_writes import OwnWrites, restore_shape
from strew.store.system.page_cache import Trail, trail_for
from strew.store.system.pool import FilePool, OpenFile
from strew.store.system.posix import deallocate, write_all
from strew.store.system.room import UNLIMITED, Promise, Room, allocated_bytes, block_bytes_at
from strew.store.system.signatures import (
    SIGNATURE_WORDS,
    is_signed,
    signature_of,
    signatures_of,
    unsign,
    words_of,
)

_owners = itertools.count()

_READ = os.O_RDONLY | OPEN_SAFELY
_WRITE = os.O_RDWR | OPEN_SAFELY
_CREATE = os.O_WRONLY | os.O_CREAT | os.O_EXCL | OPEN_SAFELY


class Files:
    """Reads ranges of an artifact's content, and cannot change it. Its methods raise OSError if a
    file is missing or the disk fails.

    `root` is the absolute path of the file or folder, without links."""

    __slots__ = (
        "_follows_links",
        "_moving",
        "_owner",
        "_pool",
        "_trail",
        "is_tree",
        "loans",
        "patched",
        "root",
        "shared",
        "shared_at",
    )

    def __init__(
        self, pool: FilePool, root: str, is_tree: bool, follows_links: bool = False
    ) -> None:
        """`follows_links`: a published folder may have links where its manifest has files."""
        self._follows_links = follows_links
        self._pool = pool
        self._trail: Trail | None = None
        self._owner = next(_owners)
        self._moving = threading.RLock()
        self.root = root
        self.is_tree = is_tree
        self.shared: array[int] | None = None
        """Signatures of the files that it shares with another version, see `Linker`."""
        self.shared_at: Files | None = None
        """Where the shared files are read, if they have no link below `root`."""
        self.patched: dict[int, tuple[Patch, ...]] = {}
        """The shared files that differ from this version, with their differences."""
        self.loans: Loans | None = None
        """Chunks that are read from other files."""

    @property
    def folder(self) -> str:
        """The folder that the file or folder lies in."""
        return os.path.dirname(self.root)

    def is_shared(self, entry_index: int) -> bool:
        """Whether another version has the same file, so that nothing may be written to it."""
        return self.shared is not None and self.shared[entry_index * SIGNATURE_WORDS + 1] != 0

    def acquire(self, manifest: Manifest, entry_index: int) -> OpenFile:
        """Open a regular file of the manifest for reading. Must be followed by `release`."""
        if (shared_at := self.shared_at) is not None and self.is_shared(entry_index):
            return shared_at.acquire(manifest, entry_index)
        return self._pool.acquire(
            self._owner,
            (entry_index, False),
            lambda: self._open(manifest.entries[entry_index].path, _READ),
        )

    @contextlib.contextmanager
    def opened(self, manifest: Manifest, entry_index: int) -> Iterator[int]:
        """The descriptor of a regular file of the manifest, for reading."""
        file = self.acquire(manifest, entry_index)
        try:
            yield file.fd
        finally:
            self._pool.release(file)

    def note_use(self, manifest: Manifest, span: Span, *, writes: bool = False) -> None:
        """Note that a span goes through the page cache (strew.store.system.page_cache)."""
        self._trail = self._trail or trail_for(manifest.size_bytes)
        if self._trail is not None:
            self._trail.add(span, partial(self.opened, manifest), writes=writes)

    def acquire_lender(self, number: int) -> OpenFile:
        """Open a link of `loans`. Must be followed by `release`."""
        assert self.loans is not None
        path = self.loans.path(number)
        return self._pool.acquire(self._owner, ("loan", number), lambda: _open_file(path, _READ))

    def acquire_borrowed(self, index: int) -> tuple[OpenFile, int] | None:
        """The other file that has a chunk, and the offset there; None if it is not borrowed."""
        if self.loans is None:
            return None
        with self._moving:
            loan = self.loans.chunks.get(index) if self.loans is not None else None
            return (self.acquire_lender(loan[0]), loan[1]) if loan is not None else None

    def read_released(self, file: OpenFile, offset_bytes: int, buffer: memoryview) -> bool:
        """Fill the buffer from an open file, and release that; False if it is too short."""
        try:
            return _read_all(file.fd, buffer, offset_bytes)
        finally:
            self._pool.release(file)

    def release(self, file: OpenFile) -> None:
        """Give back a file from `acquire`."""
        self._pool.release(file)

    def close_files(self) -> None:
        """Close all files, or as soon as they are released."""
        self._pool.forget(self._owner)
        if (shared_at := self.shared_at) is not None:
            shared_at.close_files()

    def read_into(self, manifest: Manifest, index: int, buffer: memoryview) -> bool:
        """Read a chunk into the buffer; False if a file is too short."""
        if (borrowed := self.acquire_borrowed(index)) is not None:
            return self.read_released(*borrowed, buffer)
        return self._read_spans(manifest, manifest.spans(index), buffer)

    def read_range(self, manifest: Manifest, offset_bytes: int, length_bytes: int) -> bytearray:
        """What is in the place of a range of the content, unverified. Raises NotFoundError if some
        of it cannot be read."""
        data, end_bytes = bytearray(length_bytes), offset_bytes + length_bytes
        reason = "a file is too short"
        try:
            if self.loans is None:
                spans = manifest.spans_of(offset_bytes, length_bytes)
                if self._read_spans(manifest, spans, memoryview(data)):
                    return data
            else:  # borrowed chunks lie elsewhere
                for index in manifest.chunks_of(offset_bytes, length_bytes):
                    start = max(offset_bytes, manifest.offset(index))
                    end = min(end_bytes, manifest.offset(index + 1))
                    piece = memoryview(data)[start - offset_bytes : end - offset_bytes]
                    if not self._read_part(manifest, index, start, piece):
                        break
                else:
                    return data
        except OSError as error:
            reason = error.strerror or str(error)
        raise NotFoundError(f"cannot read {self.root!r}: {reason}")

    def _read_part(self, manifest: Manifest, index: int, start: int, buffer: memoryview) -> bool:
        """Read the part of a chunk that begins at this offset of the content."""
        if (borrowed := self.acquire_borrowed(index)) is not None:
            file, offset_bytes = borrowed
            return self.read_released(file, offset_bytes + start - manifest.offset(index), buffer)
        return self._read_spans(manifest, manifest.spans_of(start, len(buffer)), buffer)

    def _read_spans(self, manifest: Manifest, spans: list[Span], buffer: memoryview) -> bool:
        position = 0
        first, last = spans[0].entry_index, spans[-1].entry_index
        with contextlib.closing(_Parents(self)) as parents:
            for number, (entry_index, inside_bytes, length_bytes) in enumerate(spans):
                piece = buffer[position : position + length_bytes]
                position += length_bytes
                differences = self.patched.get(entry_index)  # first: a copy may end them meanwhile
                is_inside = 0 < number < len(spans) - 1 and entry_index not in (first, last)
                path = manifest.entries[entry_index].path if is_inside else ""
                if path and self._is_in_its_folder(path):  # no other chunk needs this file
                    folder, _, name = path.rpartition("/")
                    fd = os.open(name, _READ, dir_fd=parents.fd(folder))
                    try:
                        is_whole = _read_all(fd, piece, inside_bytes)
                    finally:
                        os.close(fd)
                else:
                    file = self.acquire(manifest, entry_index)
                    is_whole = self.read_released(file, inside_bytes, piece)
                    self.note_use(manifest, spans[number])
                if not is_whole:
                    return False
                if differences is not None:
                    patches.apply(differences, piece, inside_bytes)
        return True

    def _is_in_its_folder(self, path: str) -> bool:
        return not self._follows_links and self.shared_at is None

    def acquire_parent(self, path: str) -> OpenFile:
        """Open a folder below the root. Must be followed by `release`."""
        with self._moving:
            return self._acquire_folder(path)

    def stat(self, path: str) -> os.stat_result:
        """lstat(2) of an entry."""
        if not self.is_tree:
            return self.stat_root()
        if self._follows_links:
            return os.stat(f"{self.root}/{path}")
        folder, _, name = path.rpartition("/")
        parent = self._acquire_folder(folder)
        try:
            return os.stat(name, dir_fd=parent.fd, follow_symlinks=False)
        finally:
            self._pool.release(parent)

    @contextlib.contextmanager
    def folder_of(self, path: str) -> Iterator[tuple[int, str]]:
        """The open folder of an entry, and its name there."""
        if not self.is_tree:
            with folder_of(self.root) as found:
                yield found
            return
        folder, _, name = path.rpartition("/")
        parent = self._acquire_folder(folder)
        try:
            yield parent.fd, name
        finally:
            self._pool.release(parent)

    def link_target(self, path: str) -> str:
        """readlink(2) of an entry."""
        with self.folder_of(path) as (folder_fd, name):
            return os.readlink(name, dir_fd=folder_fd)

    def is_same_file(self, path: str, other: str) -> bool:
        """Whether two entries are one file, or as on a disk without hard links, equal copies.
        Raises OSError if one cannot be read."""
        if os.path.samestat(self.stat(path), self.stat(other)):
            return True
        one = self._open(path, _READ)
        try:
            two = self._open(other, _READ)
            try:
                return have_same_content(one, two)
            finally:
                os.close(two)
        finally:
            os.close(one)

    def stat_root(self) -> os.stat_result:
        """lstat(2) of the file or folder itself."""
        with folder_of(self.root) as (folder_fd, name):
            return os.stat(name, dir_fd=folder_fd, follow_symlinks=False)

    def signatures(self, manifest: Manifest) -> "array[int]":
        """The current signatures of all files, to detect later changes."""
        if not self.is_tree:
            return array("Q", signature_of(self.stat_root()))
        words = array("Q", bytes(8 * SIGNATURE_WORDS * len(manifest.entries)))
        root_fd = self.open_folder("")
        folders = OpenFolders(root_fd)
        try:
            for index, folder, names, entries in siblings_in(manifest.entries):
                if entries[0].kind in ("file", "hard"):
                    statuses = folders.statuses(folder, names)
                    words[words_of(index, len(names))] = signatures_of(statuses)
        finally:
            folders.close()
            os.close(root_fd)
        return words

    def open_folder(self, path: str) -> int:
        """Open a folder below the root ('' is the root). The caller must close the descriptor."""
        with folder_of(self.root) as (folder_fd, name):
            root_fd = enter_folder(folder_fd, name)
        try:
            with contextlib.closing(OpenFolders(root_fd)) as folders:
                return os.dup(folders.open(path))
        finally:
            os.close(root_fd)

    def _acquire_folder(self, path: str) -> OpenFile:
        return self._pool.acquire(self._owner, path, lambda: self.open_folder(path))

    def _open(self, path: str, flags: int) -> int:
        with self._moving:
            if not self.is_tree:
                return _open_file(self.root, flags)
            if self._follows_links:
                return _checked(os.open(f"{self.root}/{path}", flags & ~os.O_NOFOLLOW))
            folder, _, name = path.rpartition("/")
            parent = self._acquire_folder(folder)
            try:
                return _checked(os.open(name, flags, dir_fd=parent.fd))
            finally:
                self._pool.release(parent)


class Placement(Files):
    """Files that strew may also write to. Open descriptors stay valid when the root is renamed, see
    `moving`."""

    __slots__ = ("_patched_bytes", "_unsharing", "awaited", "promise", "room", "writes")

    def __init__(self, pool: FilePool, root: str, is_tree: bool) -> None:
        super().__init__(pool, root, is_tree)
        self.awaited: bytearray | None = None
        """1 for each file of a `.part` that is created when its content comes."""
        self.room: Room = UNLIMITED
        """Admits the writes to these files."""
        self.promise: Promise | None = None
        """The space that its files were admitted with, and have not allocated yet."""
        self.writes: OwnWrites | None = None
        """Notices foreign writes while the files are a `.part`."""
        self._unsharing = threading.RLock()
        self._patched_bytes = 0

    def watch(self, manifest: Manifest) -> None:
        """Notice from now on what other programs write to a `.part`. The caller must then verify
        the chunks that it has already."""
        writes = self.writes = OwnWrites(self.folder, manifest.entries)
        for index in range(len(manifest.entries)):
            if self.is_shared(index) or (self.awaited is not None and self.awaited[index]):
                continue
            if (entry := manifest.entries[index]).kind == "file":
                with contextlib.suppress(FileNotFoundError):  # its first use reports that
                    if entry.extents is not None:
                        self.restore_shape(entry)
                    writes.note(index, self.stat(entry.path))

    def restore_shape(self, entry: Entry) -> bool:
        """See strew.store.system.own_writes."""
        return restore_shape(entry, lambda path, flags: self._open(path, flags | OPEN_SAFELY))

    def is_touched(self, manifest: Manifest, index: int) -> bool:
        """Whether another program may have written to the files of a chunk in a `.part`."""
        writes = self.writes
        return writes is not None and any(
            writes.is_touched(span.entry_index, self.stat) for span in manifest.spans(index)
        )

    @contextlib.contextmanager
    def admitting(
        self, manifest: Manifest, is_written: Callable[[int], bool], *, is_new: bool = False
    ) -> Iterator[None]:
        """Admit the files that the caller creates inside the context. `is_written` selects them by
        their entries; if the placement `is_new`, none exists yet. Raises KeptFreeError if they do
        not fit."""
        if not self.room.is_limited:
            yield
            return
        self.release_space()
        size_bytes = self.unallocated_bytes(manifest, is_written, is_new=is_new)
        left_bytes = partial(self.unallocated_bytes, manifest, is_written)
        with self.room.admitting(self.folder, size_bytes, left_bytes) as self.promise:
            yield

    def unallocated_bytes(
        self, manifest: Manifest, is_written: Callable[[int], bool], *, is_new: bool = False
    ) -> int:
        """The space that the selected files will still take, in whole blocks of the disk."""
        block_bytes, total_bytes = block_bytes_at(self.folder), 0
        for index, entry in enumerate(manifest.entries):
            if entry.kind == "dir" and is_new:
                total_bytes += block_bytes
            elif entry.kind == "file" and is_written(index):
                size_bytes = -(-entry.data_bytes // block_bytes) * block_bytes
                if not is_new and not (self.awaited is not None and self.awaited[index]):
                    with contextlib.suppress(OSError):  # it is missing
                        taken_bytes = allocated_bytes(self.stat(entry.path))
                        is_whole = taken_bytes >= entry.data_bytes
                        size_bytes = 0 if is_whole else size_bytes - taken_bytes
                total_bytes += size_bytes
        self.close_files()  # the caller may replace the folders that were opened
        return total_bytes

    def release_space(self) -> None:
        """Give up the space that was promised to its files."""
        if self.promise is not None:
            self.promise.left_bytes = 0

    def free(self, manifest: Manifest, span: Span) -> None:
        """Give back the space of a range that has no verified content, unless its file is missing
        or has another name too."""
        entry_index, inside_bytes, length_bytes = span
        if self.is_shared(entry_index):
            return
        try:
            fd = self._open(manifest.entries[entry_index].path, _WRITE)
        except FileNotFoundError:
            return
        try:
            if os.fstat(fd).st_nlink == 1:
                deallocate(fd, inside_bytes, length_bytes)
        finally:
            os.close(fd)

    def _writing(
        self, manifest: Manifest, span: Span, fd: int | None
    ) -> contextlib.AbstractContextManager[None]:
        """Check a write to an open file, or to a new one, unless all its space is allocated."""
        if not self.room.is_limited:
            return contextlib.nullcontext()
        entry_index, _, size_bytes = span
        file_bytes = manifest.entries[entry_index].size_bytes
        if fd is not None and allocated_bytes(os.fstat(fd)) >= file_bytes:
            return contextlib.nullcontext()
        return self.room.writing(self.folder, size_bytes, self.promise)

    @contextlib.contextmanager
    def moving(self) -> Iterator[None]:
        """Prevent opening files, so that the caller can change `root`."""
        with self._moving:
            yield

    def write(
        self,
        manifest: Manifest,
        offset_bytes: int,
        data: memoryview,
        *,
        keeps_times: bool = False,
    ) -> None:
        """Write a range of the content. `keeps_times`: see `keeping_time`."""
        position, parents = 0, _Parents(self)
        try:
            for span in manifest.spans_of(offset_bytes, len(data)):
                piece = data[position : position + span.length_bytes]
                position += span.length_bytes
                self._write_span(manifest, span, piece, parents, keeps_times)
        finally:
            parents.close()

    def _write_span(
        self,
        manifest: Manifest,
        span: Span,
        piece: memoryview,
        parents: "_Parents",
        keeps_times: bool,
    ) -> None:
        entry_index, inside_bytes, length_bytes = span
        if self.is_shared(entry_index):
            if self._patch(manifest, entry_index, piece, inside_bytes):
                return
            self.copy_shared(manifest, entry_index)
        if self.awaited is not None and self.awaited[entry_index]:
            entry = manifest.entries[entry_index]
            with self._writing(manifest, span, None):
                if self._create(parents, entry, entry_index, piece, inside_bytes):
                    return
        file = self._pool.acquire(
            self._owner,
            (entry_index, True),
            lambda: self._open(manifest.entries[entry_index].path, _WRITE),
        )
        write = write_all if self.writes is None else partial(self.writes.write, entry_index)
        try:
            if self.room.is_limited or keeps_times:
                with (
                    self._writing(manifest, span, file.fd),
                    keeping_time(file.fd) if keeps_times else contextlib.nullcontext(),
                ):
                    write(file.fd, piece, inside_bytes)
            else:
                write(file.fd, piece, inside_bytes)
            self._pool.wrote(file, length_bytes)
            self.note_use(manifest, span, writes=True)
        finally:
            self._pool.release(file)

    def _create(
        self,
        parents: "_Parents",
        entry: Entry,
        entry_index: int,
        piece: memoryview,
        inside_bytes: int,
    ) -> bool:
        """Create an awaited file with a piece of its content; False if it is there by now."""
        folder, _, name = entry.path.rpartition("/")
        mode = entry.mode & MODE_MASK | 0o600
        assert self.awaited is not None and self.writes is not None
        folder_fd = parents.fd(folder)
        with self.writes.lock_for(entry_index):
            try:
                fd = os.open(name, _CREATE, mode, dir_fd=folder_fd)
            except FileExistsError:
                return False
            try:
                self.awaited[entry_index] = 0
                write_all(fd, piece, inside_bytes)
                if stat.S_IMODE((status := os.fstat(fd)).st_mode) != mode:  # because of the umask
                    give_open_mode(fd, mode)
                    status = os.fstat(fd)
                self.writes.note(entry_index, status)
            finally:
                os.close(fd)
        return True

    def shared_inodes(self) -> "array[int]":
        """Inodes of all shared files."""
        return array("Q", filter(None, (self.shared or ())[1::SIGNATURE_WORDS]))

    def _patch(
        self, manifest: Manifest, entry_index: int, piece: memoryview, inside_bytes: int
    ) -> bool:
        """Compare a piece with a shared file, and keep what differs in memory. Returns False if the
        piece must be written to a copy of the file instead."""
        with self._unsharing:
            if not self.is_shared(entry_index):
                return False
            with self.opened(manifest, entry_index) as fd:
                present = os.pread(fd, len(piece), inside_bytes)
            earlier = self.patched.get(entry_index, ())
            if not earlier and present == piece:
                return True
            is_large = manifest.entries[entry_index].data_bytes >= patches.FILE_BYTES_MIN
            if not is_large or len(present) < len(piece):
                return False
            patched = memoryview(bytearray(present))
            patches.apply(earlier, patched, inside_bytes)
            more = patches.differences(patched, piece, inside_bytes)
            self._patched_bytes += sum(len(block) for _, block in more)
            if self._patched_bytes > patches.BYTES_MAX:
                return False
            self.patched[entry_index] = earlier + tuple(more)
            return True

    def copy_shared(self, manifest: Manifest, entry_index: int) -> None:
        """Replace a shared file by a copy that has its patches. One that was edited still counts as
        shared, so that `installing.verify` finds it."""
        entry = manifest.entries[entry_index]
        if not self.is_shared(entry_index):
            return
        with self.folder_of(".") as (root_fd, _):
            make_below(root_fd, entry.path.rpartition("/")[0])
        with (
            self.room.taking(self.folder, entry.data_bytes),
            self._unsharing,
            self.folder_of(copy_name(manifest)) as (root_fd, new_name),
            self.folder_of(entry.path) as (folder_fd, name),
        ):
            if self.shared is None or not self.is_shared(entry_index):
                return
            old = (self.shared_at or self)._open(entry.path, _READ)
            try:
                _copy_file(old, entry, self.patched.get(entry_index, ()), root_fd, new_name)
                is_unedited = is_signed(self.shared, entry_index, os.fstat(old))
                os.rename(new_name, name, src_dir_fd=root_fd, dst_dir_fd=folder_fd)
                if self.writes is not None:
                    self.writes.note(entry_index, os.lstat(name, dir_fd=folder_fd))
            finally:
                os.close(old)
                remove_in(root_fd, new_name)
            for writing in (False, True):
                self._pool.forget(self._owner, (entry_index, writing))
            self.patched.pop(entry_index, None)
            if is_unedited:
                unsign(self.shared, entry_index)


class _Parents:
    """The open folder of a file. Consecutive files mostly lie in the same."""

    def __init__(self, placement: Files) -> None:
        self._placement = placement
        self._path = ""
        self._folder: OpenFile | None = None

    def fd(self, path: str) -> int:
        """A folder's descriptor, good until the next call."""
        if self._folder is None or path != self._path:
            self.close()
            self._folder = self._placement.acquire_parent(path)
            self._path = path
        return self._folder.fd

    def close(self) -> None:
        if self._folder is not None:
            self._placement.release(self._folder)
            self._folder = None


def copy_name(manifest: Manifest) -> str:
    """The name in a `.part` under which a shared file is copied. No entry can have it, because it
    contains a part of the manifest's digest."""
    return f".strew-{manifest.id[-32:]}"


def _copy_file(
    old: int, entry: Entry, differences: tuple[Patch, ...], folder_fd: int, name: str
) -> None:
    new = os.open(name, _CREATE, 0o600, dir_fd=folder_fd)
    try:
        give_open_mode(new, entry.mode & MODE_MASK | 0o600)
        os.ftruncate(new, entry.size_bytes)
        for offset, length in entry.extents or ((0, entry.size_bytes),):
            copy_range(old, new, offset, length)
        for offset, block in differences:
            write_all(new, memoryview(block), offset)
    finally:
        os.close(new)


@contextlib.contextmanager
def keeping_time(fd: int) -> Iterator[None]:
    """Keep the modification time of an installed file that is written to: if its repair is
    interrupted, it does not count as edited."""
    status = os.fstat(fd)
    try:
        yield
    finally:
        with contextlib.suppress(OSError):  # the file belongs to another user
            os.utime(fd, ns=(status.st_atime_ns, status.st_mtime_ns))


def _open_file(path: str, flags: int) -> int:
    with folder_of(path) as (folder_fd, name):
        return _checked(os.open(name, flags, dir_fd=folder_fd))


def _checked(fd: int) -> int:
    if not stat.S_ISREG(os.fstat(fd).st_mode):
        os.close(fd)
        raise FileNotFoundError(2, "not a regular file")
    return fd


def _read_all(fd: int, buffer: memoryview, offset_bytes: int) -> bool:
    done = 0
    while done < len(buffer):
        count = os.preadv(fd, [buffer[done:]], offset_bytes + done)
        if count == 0:
            return False
        done += count
    return True
