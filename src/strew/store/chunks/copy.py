"""The files of an artifact at one place: which chunks they have, and the only ways to add, read and
lose one. `have` only ever names chunks whose bytes were verified and written. See also `states`.

At most one writer streams a chunk into its place (`_writers`). Whole verified chunks may come at
any time: they mark the place (None), tell that writer to stop, write, and have it. So no unverified
byte can land on a verified one.

A complete copy lies where others may write to it. Its files are signed (mtime, inode, size), and a
file whose signature changed has its chunks hashed again before any of them is sent.
"""

import os
import tempfile
import threading
from array import array
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import NamedTuple

from blake3 import blake3

from strew import clocks
from strew.content.bitfield import Bitfield, bits_of_run
from strew.content.digest import ArtifactId, digest_of
from strew.content.listing import Span
from strew.content.manifest import Manifest
from strew.errors import DiskError, IntegrityError, NotFoundError, UsageError
from strew.store.chunks.claims import ClaimList
from strew.store.chunks.comparing import GONE, compare, require_answer
from strew.store.chunks.placement import Files, Placement
from strew.store.chunks.reader import FileReader
from strew.store.chunks.states import STATES, CopyEvent, CopyState
from strew.store.system.linux import memfd_create
from strew.store.system.posix import (
    KeptFreeError,
    can_send,
    disk_error,
    free_bytes_at,
    is_disk_full,
    no_room_error,
)
from strew.store.system.signatures import doubt, is_signed, sign, signature
from strew.store.values import ChunkWriter, Kind

SPANS_MAX = 8
"""A chunk in more files than this is sent from memory: one of 64 KiB may span hundreds of small
files, and each span costs a descriptor and a sendfile call."""

_READER_TRIES = 3
"""How often a chunk is checked and opened while its file goes on changing."""


class OldVersion(NamedTuple):
    """A replaced version beside its target. `name`: the hidden one; `shared`: the inodes of the
    files that the next version has too."""

    name: str
    entry_count: int = 0
    shared: "array[int] | None" = None


class ReadableCopy:
    """Reads and verifies the chunks of an artifact at one place, and cannot change its files.

    `root` is the place, and `kind` says whose it is. `files.root` is where the files are now."""

    def __init__(
        self,
        manifest: Manifest,
        files: Files,
        *,
        root: str,
        kind: Kind,
        state: CopyState,
        load_manifest: Callable[[ArtifactId], Manifest],
        on_loss: Callable[["ReadableCopy"], None],
    ) -> None:
        """`on_loss` is called after chunks were lost, or were found again."""
        self.artifact = manifest.id
        self.files = files
        self.root = root
        self.kind: Kind = kind
        self.is_cached = False
        """Whether the place is in the cache, where nothing is flushed."""
        self.state = state
        count = manifest.chunk_count
        self.have = Bitfield(count) if self.is_hidden else Bitfield.full(count)
        self.unsure = Bitfield(count)
        """Chunks of `have` that are hashed again before they are sent."""
        self.signatures: array[int] | None = None
        """How the files looked when they were last hashed; None until the copy is verified."""
        self.write_s = 0.0
        """The time that this process has spent writing its chunks."""
        self.lock = threading.Lock()
        self._signed_anew: set[int] = set()
        """Entries whose signature is that of a file which changed after the installation."""
        self._sends_files: bool | None = None
        """Whether sendfile(2) can read from the copy's disk; None if that was not tried."""
        self._load_manifest = load_manifest
        self._on_loss = on_loss
        self._manifest = manifest if self.is_hidden else None

    @property
    def manifest(self) -> Manifest:
        """The manifest. That of a complete copy is not kept in memory, because there may be
        hundreds."""
        manifest = self._manifest
        return manifest if manifest is not None else self._load_manifest(self.artifact)

    @property
    def is_hidden(self) -> bool:
        """Whether the copy's files are in a `.part`."""
        return STATES[self.state].is_hidden

    def reader(self, index: int) -> FileReader:
        """Open the files of a chunk for sending. Raises NotFoundError if the chunk is missing or
        damaged."""
        manifest = self.manifest
        for _ in range(_READER_TRIES):
            self._require(index)
            if index in self.unsure and not self.recheck(index):
                break
            spans = manifest.spans(index)
            is_sent = len(spans) <= SPANS_MAX and self.files.shared is None
            if not is_sent or self._sends_files is False:
                return FileReader.from_bytes(self.read(index))
            reader = FileReader(self.files)
            if self._open_borrowed(index, reader) or self._open_spans(manifest, spans, reader):
                if self._sends_files is None:
                    self._sends_files = can_send(reader.spans[0][0])
                if self._sends_files:
                    return reader
            reader.close()
        else:  # a log keeps growing
            return FileReader.from_bytes(self.read(index))
        raise lost_chunk(self.artifact, index)

    def run_reader(self, run: range) -> FileReader | None:
        """Open consecutive chunks at once; None if any of them needs the care of `reader`."""
        manifest, files, chunks = self.manifest, self.files, bits_of_run(run)
        is_plain = files.shared is None and files.loans is None
        is_sure = self.have.bits & chunks == chunks and not self.unsure.bits & chunks
        if not (is_plain and is_sure and self._sends_files):
            return None
        offset_bytes = manifest.offset(run.start)
        spans = manifest.spans_of(offset_bytes, manifest.offset(run.stop) - offset_bytes)
        reader = FileReader(files)
        if len(spans) <= SPANS_MAX and self._open_spans(manifest, spans, reader):
            return reader
        reader.close()
        return None

    def intact_file(self, entry_index: int) -> os.stat_result | None:
        """The status of a regular file, if all of it was verified and nobody has written to it
        since."""
        manifest = self.manifest
        try:
            status = self.files.stat(manifest.entries[entry_index].path)
        except OSError:
            return None
        chunks = manifest.chunks_of_file(entry_index)
        with self.lock:
            is_intact = (
                self.state is CopyState.COMPLETE
                and self.files.loans is None
                and self.signatures is not None
                and is_signed(self.signatures, entry_index, status)
                and entry_index not in self._signed_anew
                and all(index in self.have and index not in self.unsure for index in chunks)
            )
        return status if is_intact else None

    def _open_borrowed(self, index: int, reader: FileReader) -> bool:
        """Open the file that lends a chunk; False if it is not borrowed."""
        try:
            borrowed = self.files.acquire_borrowed(index)
        except OSError as error:
            if error.errno not in GONE:
                raise disk_error(error, "open", self.files.root) from None
            self.lose([index])
            raise lost_chunk(self.artifact, index) from None
        if borrowed is not None:
            reader.add(*borrowed, self.manifest.lengths[index])
        return borrowed is not None

    def _open_spans(self, manifest: Manifest, spans: list[Span], reader: FileReader) -> bool:
        """Open a chunk's files; False if one is gone or changed (its chunks are lost or unsure)."""
        for span in spans:
            entry_index, offset_bytes, length_bytes = span
            try:
                file = self.files.acquire(manifest, entry_index)
            except OSError as error:
                if error.errno not in GONE:
                    reader.close()
                    raise disk_error(error, "open", self.files.root) from None
                self._lose_file(manifest, entry_index)
                return False
            reader.add(file, offset_bytes, length_bytes)
            self.files.note_use(manifest, span)
            # a file with loans is still written to, which changes its signature
            if self.signatures is not None and self.files.loans is None:
                status = os.fstat(file.fd)
                if not is_signed(self.signatures, entry_index, status):
                    self._recheck_file_later(manifest, entry_index, status)
                    return False
        return True

    def read(self, index: int) -> bytes:
        """The data of a chunk, verified if it lies where others may write. Raises NotFoundError if
        the chunk is missing or damaged."""
        is_private = self.is_hidden and self.files.shared is None
        self._require(index)
        manifest = self.manifest
        buffer = bytearray(manifest.lengths[index])
        if not self.read_into(index, memoryview(buffer)) or (
            not is_private and not manifest.is_chunk(index, buffer)
        ):
            self.lose([index])
            raise lost_chunk(self.artifact, index)
        return bytes(buffer)

    def recheck(self, index: int) -> bool:
        """Hash a chunk again. If it is damaged, it counts as missing, and False is returned."""
        return not self.recheck_all([index]) and index in self.have

    def recheck_all(
        self, indexes: Iterable[int], on_progress: Callable[[int], None] | None = None
    ) -> list[int]:
        """Hash chunks anew; those that are wrong are lost and returned."""
        manifest = self.manifest
        wrong = []
        for index, good in self.check(manifest, indexes):
            if not good:
                wrong.append(index)
            elif index in self.unsure:
                with self.lock:
                    self.unsure.discard(index)
            if on_progress is not None:
                on_progress(manifest.lengths[index])
        if wrong:
            self.lose(wrong)
        return wrong

    def check(
        self, manifest: Manifest, indexes: Iterable[int]
    ) -> Iterator[tuple[int, bool | None]]:
        """Compare chunks on disk with their digests; see `compare`."""
        return compare(self.files, manifest, indexes)

    def lose(self, indexes: Iterable[int]) -> None:
        """Count these chunks as missing until they are written again."""
        with self.lock:
            for index in indexes:
                if self.have.discard(index):
                    self._withdraw(index)
                self.unsure.discard(index)
                if (loans := self.files.loans) is not None:
                    loans.chunks.pop(index, None)
        self._on_loss(self)

    def _withdraw(self, index: int) -> None:
        """Let a subclass react to the loss of a chunk. The caller has the lock."""

    def recheck_changed_files(self) -> list[int]:
        """Hash again all chunks of files that no longer look as signed; returns the lost ones."""
        if self.signatures is None:
            return []
        manifest = self.manifest
        self.files.close_files()  # users may have replaced those that are open
        for entry_index, entry in enumerate(manifest.entries):
            if entry.kind != "file":
                continue
            try:
                status = self.files.stat(entry.path)
            except OSError as error:
                require_answer(error, self.files)
                self._lose_file(manifest, entry_index)
                continue
            if not is_signed(self.signatures, entry_index, status):
                self._recheck_file_later(manifest, entry_index, status)
        return self.recheck_unsure()

    def lose_missing_files(self, paths: Iterable[str]) -> None:
        """Lose the chunks of those of these files that are not there."""
        for path in paths:
            try:
                self.files.stat(path)
            except OSError as error:
                require_answer(error, self.files)
                self._lose_file(self.manifest, self.manifest.find(path))

    def lacks(self, entry_index: int) -> bool:
        """Whether a chunk of a file is missing."""
        return any(index not in self.have for index in self.manifest.chunks_of_file(entry_index))

    def was_written(self, entry_index: int) -> bool:
        """Whether a check has found that somebody wrote to a file since it was installed."""
        return entry_index in self._signed_anew

    def set_signatures(self, signatures: "array[int]") -> None:
        """Take the signatures of files that were just verified."""
        self.signatures = signatures
        self._signed_anew.clear()

    def recheck_unsure(self) -> list[int]:
        """Hash all chunks that are unsure; returns the lost ones."""
        return self.recheck_all(list(self.unsure))

    def signatures_to_save(self) -> bytes:
        """The signatures, but none that fits a file with unsure chunks, or with lost ones since it
        changed, or with borrowed ones: they are to be hashed again."""
        if self.signatures is None:
            return b""
        has_loans = self.files.loans is not None
        if not self.unsure and not self._signed_anew and not has_loans:
            return self.signatures.tobytes()
        words = self.signatures[:]
        manifest = self.manifest
        for entry_index, entry in enumerate(manifest.entries):
            if entry.kind == "file" and any(
                has_loans
                or index in self.unsure
                or (entry_index in self._signed_anew and index not in self.have)
                for index in manifest.chunks_of_file(entry_index)
            ):
                doubt(words, entry_index)
        return words.tobytes()

    def _require(self, index: int) -> None:
        if index not in self.have:
            raise NotFoundError(f"chunk {index} of {self.artifact} is not here")

    def read_into(self, index: int, buffer: memoryview) -> bool:
        """Read what is in the place of a chunk, unverified; False if that is not possible."""
        try:
            return self.files.read_into(self.manifest, index, buffer)
        except OSError as error:
            require_answer(error, self.files)
            return False  # it has vanished or become a folder, or a sector is unreadable

    def _recheck_file_later(
        self, manifest: Manifest, entry_index: int, status: os.stat_result
    ) -> None:
        assert self.signatures is not None
        with self.lock:
            sign(self.signatures, entry_index, status)
            self._signed_anew.add(entry_index)
            chunks = manifest.chunks_of_file(entry_index)
            self.unsure.update(index for index in chunks if index in self.have)

    def _lose_file(self, manifest: Manifest, entry_index: int) -> None:
        self.lose(manifest.chunks_of_file(entry_index))

    def close(self) -> None:
        """Close the copy's files."""
        self.files.close_files()


class LocalCopy(ReadableCopy):
    """A copy at a place of the store or at a target, to which chunks can be added."""

    def __init__(
        self,
        manifest: Manifest,
        placement: Placement,
        *,
        root: str,
        kind: Kind,
        state: CopyState,
        load_manifest: Callable[[ArtifactId], Manifest],
        on_loss: Callable[[ReadableCopy], None],
    ) -> None:
        assert kind != "external", root  # that is a `Source`
        super().__init__(
            manifest,
            placement,
            root=root,
            kind=kind,
            state=state,
            load_manifest=load_manifest,
            on_loss=on_loss,
        )
        self.placement = placement
        """`files`, with the means to write."""
        self.notes: list[str] = []
        """Messages for the user about its installation."""
        self.claims: ClaimList | None = None
        """The list of chunks of its `.part`."""
        self.part_inode = 0
        self.shares_with: ArtifactId | None = None
        """The version to whose files the copy's `.part` has links."""
        self.replaced: OldVersion | None = None
        """While the copy is placed: the old version, which is deleted once the copy is recorded."""
        self.repair_lock = -1
        """While the copy is repaired: the descriptor from `locks.lock`."""
        self.rewritten: set[int] = set()
        """While the copy is repaired: entries that were written to, and have kept their times."""
        self.linked: set[int] = set()
        """Entries that were found unedited, and then linked into a version that may not keep them.
        That has changed their ctimes."""
        self._writers: dict[int, PlaceWriter | None] = {}
        self._is_stopped = False

    def advance(self, event: CopyEvent) -> None:
        """Change the state. Raises KeyError if the table has no such transition."""
        manifest = self.manifest
        with self.lock:
            self.state = STATES[self.state].transitions[event]
            self._manifest = None if self.state is CopyState.COMPLETE else manifest
            if not self.is_hidden:
                self.placement.writes = None

    def on_error(self, error: OSError) -> None:
        """Handle a failed call on the copy's files. If a file was missing, a download must be
        opened anew."""
        with self.lock:
            if error.errno in GONE:
                self.state = STATES[self.state].transitions.get(CopyEvent.FILE_MISSED, self.state)

    def put(self, index: int, data: bytes | bytearray | memoryview) -> bool:
        """Verify and write a chunk; False if it is here already. Raises IntegrityError if the data
        is wrong, and DiskError if it cannot be written."""
        if not self._is_wanted(index, len(data)):
            return False
        if not self.manifest.is_chunk(index, data):
            raise wrong_bytes(self.artifact, index)
        return self.put_verified(index, memoryview(data))

    def put_run(self, run: range, data: memoryview) -> bool:
        """Verify consecutive chunks, and write them at once. Returns False and writes nothing if
        one is wrong or is here already; `put` then tells which. Raises DiskError."""
        manifest, start = self.manifest, 0
        for index in run:
            end = start + manifest.lengths[index]
            if not manifest.is_chunk(index, data[start:end]):
                return False
            start = end
        write = partial(self.write, manifest, manifest.offset(run.start), data[:start])
        return self._fill(run.start, write, len(run))

    def _is_wanted(self, index: int, length_bytes: int) -> bool:
        manifest = self.manifest
        if not 0 <= index < manifest.chunk_count:
            raise NotFoundError(f"{self.artifact} has no chunk {index}")
        if index in self.have:
            return False
        if length_bytes != manifest.length(index):
            raise wrong_bytes(self.artifact, index)
        return True

    def put_verified(self, index: int, data: memoryview) -> bool:
        """Write a chunk whose digest the caller has just compared."""
        manifest = self.manifest
        return self._fill(index, partial(self.write, manifest, manifest.offset(index), data))

    def _fill(self, first: int, write: Callable[[], None], count: int = 1) -> bool:
        """Add consecutive chunks after `write` has put their verified bytes in their place."""
        run, writers = range(first, first + count), self._writers
        while True:
            with self.lock:
                if self.have.bits & bits_of_run(run):
                    return False
                self._require_writable()
                streaming = list(filter(None, map(writers.get, run)))
                writers.update(dict.fromkeys(run))
            for writer in streaming:
                writer.supersede()
            try:
                write()
                self._on_written(run)
            except OSError as error:
                with self.lock:
                    for index in run:
                        writers.pop(index, None)
                raise self.write_error(error) from None
            with self.lock:
                # A writer can only be here if another `put` failed and freed the place meanwhile.
                streaming = list(filter(None, [writers.pop(index, None) for index in run]))
                if not streaming:
                    return bool(self.have.include(bits_of_run(run)))
            for writer in streaming:
                writer.supersede()

    def _on_written(self, run: range) -> None:
        """Record verified chunks for the next process. Raises OSError if that fails."""
        if self.claims is not None:
            self.claims.claim(run.start, len(run))

    def borrow(self, index: int, number: int, offset_bytes: int, buffer: memoryview) -> bool:
        """Add a chunk if it is at this offset behind a link of `Placement.loans`."""
        placement = self.placement
        try:
            file = placement.acquire_lender(number)
            is_whole = placement.read_released(file, offset_bytes, buffer)
        except OSError:
            return False
        if not is_whole or digest_of(buffer) != self.manifest.digest(index):
            return False
        with self.lock:
            if index in self.have or placement.loans is None:
                return False
            placement.loans.chunks[index] = number, offset_bytes
            return self.have.add(index)

    def write(self, manifest: Manifest, offset_bytes: int, data: memoryview) -> None:
        """Write bytes at their place, and count the time. Raises OSError if the write fails."""
        began_s = clocks.monotonic_s()
        repairs = self.state is CopyState.REPAIRING
        try:
            self.placement.write(manifest, offset_bytes, data, keeps_times=repairs)
        finally:
            spent_s = clocks.monotonic_s() - began_s
            with self.lock:
                self.write_s += spent_s
                if repairs:
                    spans = manifest.spans_of(offset_bytes, len(data))
                    self.rewritten.update(span[0] for span in spans)

    def write_error(self, error: OSError) -> DiskError:
        """The error for a chunk that could not be written; it says how much space is needed."""
        self.on_error(error)
        if not is_disk_full(error):
            path = self.root if isinstance(error, KeptFreeError) else self.placement.root
            return disk_error(error, "write", path)
        lengths = self.manifest.lengths
        need_bytes = sum(lengths[index] for index in self.have.missing())
        folder = os.path.dirname(self.root)
        need_bytes += self.placement.room.keep_free_bytes(folder)
        return no_room_error(self.root, need_bytes, free_bytes_at(folder), error)

    def open_writer(self, index: int, spare_folder: str) -> ChunkWriter:
        """A writer for a chunk that arrives in slices. If the chunk's place is taken, the writer
        uses a temporary file in `spare_folder`."""
        manifest = self.manifest
        if not 0 <= index < manifest.chunk_count:
            raise NotFoundError(f"{self.artifact} has no chunk {index}")
        with self.lock:
            if index not in self.have:
                self._require_writable()
            # A repaired file is visible: what is not verified yet may not be written there.
            if index not in self.have and index not in self._writers and self.is_hidden:
                writer = self._writers[index] = PlaceWriter(self, manifest, index)
                return writer
        size_bytes = manifest.length(index)
        return SpareWriter(self, index, size_bytes, partial(self.put, index), spare_folder)

    def end_writer(self, index: int, writer: "PlaceWriter", *, verified: bool) -> bool:
        """Free the place of a PlaceWriter that is done. Returns True if that added the chunk."""
        if verified:
            self._on_written(range(index, index + 1))
        with self.lock:
            if self._writers.get(index) is writer:
                del self._writers[index]
            return verified and self.have.add(index)

    def recheck_changed_files(self) -> list[int]:
        """Hash the chunks of changed files again, and return the lost ones. Also takes back the
        lost chunks of these files that are right again, as after a repair by another process."""
        before = self.signatures[:] if self.signatures is not None else None
        lost = super().recheck_changed_files()
        after, manifest = self.signatures, self.manifest
        if self.state is not CopyState.COMPLETE or self.have.complete or not (before and after):
            return lost
        changed = (
            index
            for index in self.have.missing()
            if any(
                signature(before, span.entry_index) != signature(after, span.entry_index)
                for span in manifest.spans(index)
            )
        )
        found = [
            index for index, good in self.check(manifest, sorted(set(changed) - set(lost))) if good
        ]
        if found:
            with self.lock:
                self.have.update(found)
            self._on_loss(self)
        return lost

    def note(self, line: str) -> None:
        """Add a message for the user, unless it is there already."""
        if line not in self.notes:
            self.notes.append(line)

    def stop(self) -> None:
        """Take no more chunks. When this returns, no unverified byte can reach its files, so
        another copy may open them."""
        with self.lock:
            self._is_stopped = True
            streaming = list(filter(None, self._writers.values()))
        for writer in streaming:
            writer.supersede()

    def _require_writable(self) -> None:
        if self._is_stopped:
            raise NotFoundError(f"the download of {self.artifact} was stopped")
        if not STATES[self.state].takes_chunks:
            raise UsageError(f"{self.artifact} is complete: it takes no chunks")

    def _withdraw(self, index: int) -> None:
        if self.claims is not None:
            self.claims.withdraw(index)

    def set_signatures(self, signatures: "array[int]") -> None:
        """Take the signatures of files that were just verified."""
        super().set_signatures(signatures)
        self.rewritten.clear()

    def close(self) -> None:
        """Close the copy's files; a partial one can be resumed."""
        self.placement.close_files()
        self.placement.release_space()
        if self.repair_lock >= 0:
            os.close(self.repair_lock)
            self.repair_lock = -1
        if self.claims is not None:
            self.claims.close()
            self.claims = None


def lost_chunk(artifact: ArtifactId, index: int) -> NotFoundError:
    """The error for a chunk that is damaged on disk."""
    return NotFoundError(
        f"chunk {index} of {artifact} was changed on disk", hint="repair it: strew verify --repair"
    )


class PlaceWriter:
    """A ChunkWriter that streams a chunk straight into its place."""

    def __init__(self, copy: LocalCopy, manifest: Manifest, index: int) -> None:
        self._copy = copy
        self._manifest = manifest
        self._index = index
        self._cuts = deque(manifest.cuts(index))
        """The cuts that are not complete yet."""
        self._offset_bytes = manifest.offset(index)
        self._hash, self._hashed_bytes = blake3(), 0
        self._is_right = bool(self._cuts)
        self._lock = threading.Lock()
        self._superseded = False
        self._ended = False

    def write(self, data: bytes | bytearray | memoryview) -> None:
        """Append data; a superseded writer ignores it. Raises IntegrityError if the chunk gets too
        long, and DiskError if the write fails."""
        with self._lock:
            if self._superseded or self._ended:
                return
            if not self._add_to_hash(memoryview(data)):
                self._end(verified=False)
                raise wrong_bytes(self._copy.artifact, self._index)
            try:
                self._copy.write(self._manifest, self._offset_bytes, memoryview(data))
            except OSError as error:
                self._end(verified=False)
                raise self._copy.write_error(error) from None
            self._offset_bytes += len(data)

    def _add_to_hash(self, data: memoryview) -> bool:
        """Returns False if the data goes beyond the chunk."""
        while data and self._cuts:
            part = data[: self._cuts[0].length_bytes - self._hashed_bytes]
            self._hash.update(part)
            self._hashed_bytes += len(part)
            data = data[len(part) :]
            if self._hashed_bytes == self._cuts[0].length_bytes:
                self._is_right &= self._hash.digest() == self._cuts.popleft().digest
                self._hash, self._hashed_bytes = blake3(), 0
        return not data

    def commit(self) -> bool:
        """Verify the chunk and add it; False if another writer was first. Raises IntegrityError if
        the data is wrong or incomplete."""
        with self._lock:
            if self._superseded or self._ended:
                return False
            if self._cuts or not self._is_right:
                self._end(verified=False)
                raise wrong_bytes(self._copy.artifact, self._index)
            return self._end(verified=True)

    def abort(self) -> None:
        """Free the chunk's place for another writer."""
        with self._lock:
            if not self._ended:
                self._end(verified=False)

    def supersede(self) -> None:
        """Stop for good: when this returns, no byte of this writer can reach the disk any more."""
        with self._lock:
            self._superseded = True

    def _end(self, *, verified: bool) -> bool:
        self._ended = True
        return self._copy.end_writer(self._index, self, verified=verified)


class SpareWriter:
    """A ChunkWriter for a chunk that cannot stream into its place, because that is taken or the
    chunk is packed. It collects the bytes in an anonymous file, and gives them to `put`."""

    def __init__(
        self,
        copy: LocalCopy,
        index: int,
        size_bytes: int,
        put: Callable[[bytes], bool],
        spare_folder: str,
    ) -> None:
        self._copy = copy
        self._index = index
        self._size_bytes = size_bytes
        self._put = put
        self._done_bytes = 0
        self._spare_folder = spare_folder
        try:
            # Closed by `commit` or `abort`, not by a block.
            if copy.placement.room.has(spare_folder, self._size_bytes):
                self._file = tempfile.TemporaryFile(buffering=0, dir=spare_folder)  # noqa: SIM115
            else:  # the download has its own space, so it must go on
                self._file = open(memfd_create("strew-chunk"), "r+b", buffering=0)  # noqa: SIM115
        except OSError as error:
            raise disk_error(error, "make a temporary file in", spare_folder) from None

    def write(self, data: bytes | bytearray | memoryview) -> None:
        """Append data. Raises IntegrityError if the chunk gets too long, and DiskError if the write
        fails."""
        if self._file.closed:
            return
        if self._done_bytes + len(data) > self._size_bytes:
            self.abort()
            raise wrong_bytes(self._copy.artifact, self._index)
        try:
            written = 0
            while written < len(data):
                written += os.pwrite(
                    self._file.fileno(), memoryview(data)[written:], self._done_bytes + written
                )
        except OSError as error:
            self.abort()
            raise disk_error(error, "write", self._spare_folder) from None
        self._done_bytes += len(data)

    def commit(self) -> bool:
        """Hand the data to `put`, which verifies it."""
        if self._file.closed:
            return False
        try:
            data = os.pread(self._file.fileno(), self._size_bytes, 0)
        except OSError as error:
            raise disk_error(error, "read", self._spare_folder) from None
        finally:
            self.abort()
        return self._put(data)

    def abort(self) -> None:
        """Discard the temporary file."""
        self._file.close()


def wrong_bytes(artifact: ArtifactId, index: int) -> IntegrityError:
    """The error for a chunk whose data does not match its digest."""
    return IntegrityError(
        f"chunk {index} of {artifact} does not match its digest",
        hint="download it from another node",
    )
