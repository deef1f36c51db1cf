"""Reads a source in which programs are at work.

A file that has only grown, as a log does, is sent up to its listed length. Only a digest can tell
it from a file that was rewritten, so it is listed again when it first grows, and hashed then. Any
other file that changes is left out, unless there is a snapshot of it. A further reading reads only
the chunks around the changed files.

Nothing here tells a log from a checkpoint that is being saved anew. Only a host can, by the file
that it has, so it is told which files are `unfinished`."""

import contextlib
import os
import stat
from array import array
from collections.abc import Iterable
from pathlib import Path

from blake3 import blake3
from msgspec import structs

from strew import clocks
from strew.content.digest import digest_of
from strew.content.listing import Entry, order_of
from strew.content.manifest import Manifest
from strew.errors import DiskError
from strew.store.ingest.ingest import Watch, read_manifest
from strew.store.ingest.known import KnownDigests
from strew.store.ingest.scanning import (
    CHANGED,
    IDENTITY_WORDS,
    REMOVED,
    UNREADABLE,
    KeptAttributes,
    ScannedInput,
    identity_of,
    nearest_time,
    reason_to_leave_out,
    scan,
)
from strew.store.ingest.snapshots import SourceFiles, read_beginning, recent_files, take_snapshots
from strew.store.ingest.writers import ACTIVE_NS, is_open_for_writing
from strew.store.system.pool import FilePool
from strew.store.system.posix import as_disk_errors, changed
from strew.store.system.signatures import SIGNATURE_WORDS, signature_of
from strew.store.values import ProgressCallback

_BLOCK_BYTES = 1 << 20

_SNAPSHOTS_FIRST, _SNAPSHOTS_LATER = 256, 20_000
"""The most snapshots before, and after, a change has made the copy begin again."""


class SourceInUse:
    """A file or folder, without what has changed while it was read. It must be closed."""

    manifest: Manifest

    def __init__(self, path: Path, kept: KeptAttributes, known: KnownDigests) -> None:
        """List the source. Raises as `scan` does."""
        self.left_out: dict[str, str] = {}
        """The reason for each path that is selected, and not in the manifest."""
        earlier = known.earlier[0].entries if known.earlier else ()
        self.scanned = scan(path, None, kept, left_out=self.left_out, earlier=earlier)
        self.known = known
        self._pool = FilePool()
        self._files = SourceFiles(self._pool, self.scanned)
        self.lost_chunks: set[int] = set()
        """The chunks of the manifest that were found changed."""
        self._snapshots_max = _SNAPSHOTS_FIRST
        self._suspects: set[str] = set()
        """The files in chunks that have changed although no file has another time."""
        self._listed_late: set[str] = set()
        self._beginnings: dict[str, bytes] = {}
        """The digest of each growing file up to its listed length."""
        self._grown: set[str] = set()
        self._recent: dict[str, bool] = {}
        """The files that were written last, and whether they had not rested yet."""
        self._sizes_bytes: dict[str, int] = {}
        """Their listed lengths. A lookup in a long list would decode a block of it."""

    def read(self, on_progress: ProgressCallback | None = None, watch: Watch | None = None) -> None:
        """Make the manifest. Raises DiskError, and InputChangedError if the source is a single file
        that has changed."""
        self._files.close_files()
        take_snapshots(self.scanned, recent := recent_files(self.scanned, self._snapshots_max))
        rested_ns = clocks.unix_ns() - ACTIVE_NS
        for index in sorted(recent):
            is_active = self.scanned.identity(index)[IDENTITY_WORDS - 1] > rested_ns
            entry = self.scanned.entries[index]
            self._recent[entry.path] = self.was_active(entry.path) or is_active
            self._sizes_bytes[entry.path] = entry.size_bytes
        self._revise((index, "") for index in sorted(recent))
        while True:
            opened: dict[int, str] = {}
            self.manifest = read_manifest(
                self.scanned, on_progress, self.known, opened, watch=watch
            )
            self.known.remember(self.scanned, self.manifest)
            if not self._revise(sorted(opened.items())):
                self.known.save()
                return

    def chunk(self, index: int) -> bytes:
        """Read a chunk. Raises InputChangedError if it has changed, and DiskError."""
        data = memoryview(bytearray(self.manifest.lengths[index]))
        with as_disk_errors("read", self.scanned.root):
            try:
                self._files.read_into(self.manifest, index, data)
            except OSError as error:
                is_folder = isinstance(error, IsADirectoryError)
                if not (is_folder or reason_to_leave_out(error, self.scanned.kept)):
                    raise
        if digest_of(data) != self.manifest.digest(index):
            self.lost_chunks.add(index)
            raise changed(self.scanned.root)
        return bytes(data)

    def revise(self) -> None:
        """Look at all files after chunks were lost. `read` must follow. Raises as that does."""
        source, growing = self.scanned, set(self._beginnings)
        files = [index for index, entry in enumerate(source.entries) if entry.kind == "file"]
        lost = {span.entry_index for each in self.lost_chunks for span in self.manifest.spans(each)}
        self.lost_chunks, self._snapshots_max = set(), _SNAPSHOTS_LATER
        if self._revise((index, "") for index in files):
            self._listed_late |= self._beginnings.keys() - growing  # hosts may have the old content
            return
        # A write through mmap(2) may leave the times as they are.
        self.known.doubt(lost)
        take_snapshots(source, lost)
        paths = {index: source.entries[index].path for index in sorted(lost)}
        self._revise((index, CHANGED) for index, path in paths.items() if path in self._suspects)
        self._suspects.update(paths.values())

    @property
    def is_incomplete(self) -> bool:
        """Whether the manifest lacks content that the source has. Any file that seems to have left
        the source may then have moved there, and a host may have its only other copy."""
        return not {CHANGED, UNREADABLE}.isdisjoint(self.left_out.values())

    def spared(self) -> list[str]:
        """The paths at which hosts must keep what they have; '' stands for all."""
        return [*self.left_out, *[""] * self.is_incomplete]

    def grown(self) -> list[str]:
        """The files of the manifest that have grown since they were first listed, as far as that is
        known."""
        self._grown.update(filter(self._is_longer, self._recent.keys() - self._grown))
        return sorted(self._grown - self.left_out.keys())

    def _whole(self, path: str) -> str:
        return f"{self.scanned.root}/{path}" if self.scanned.is_tree else self.scanned.root

    def _is_longer(self, path: str) -> bool:
        with contextlib.suppress(OSError):  # `outdated` reports it
            return os.stat(self._whole(path)).st_size > self._sizes_bytes[path]
        return False

    def was_active(self, path: str) -> bool:
        """Whether a file was written just before it was read."""
        return self._recent.get(path, False)

    def unfinished(self) -> list[str]:
        """The files of which the manifest may have only a beginning: they have grown, or were
        active and are still open for writing."""
        active = filter(self.was_active, self._recent.keys() - self.left_out.keys())
        opened = [path for path in active if is_open_for_writing(self._whole(path))]
        return sorted({*opened, *self.grown()})  # in this order, as a writer may finish meanwhile

    def outdated(self) -> list[str]:
        """The files of the manifest that were rewritten or removed after they were read, as far as
        that is known."""
        source, found = self.scanned, self._listed_late - self.left_out.keys()
        for path, content in source.snapshots.items():
            try:  # an empty file may have been about to be rewritten
                if read_beginning(self._whole(path), len(content) or 1)[0] != content:
                    found.add(path)
            except OSError:
                found.add(path)
        # in any other order than that of the list, each lookup would decode a block of it
        held = sorted(source.held_open - self.left_out.keys(), key=order_of)
        found.update(filter(self._was_rewritten, held))
        return sorted(found)

    def _was_rewritten(self, path: str) -> bool:
        """Whether a file's status shows more than growth, another name or other permissions."""
        source = self.scanned
        index = source.listing.find(path)
        try:
            status = source.status_of(source.entries[index])
        except DiskError:
            return True
        listed = _, inode, size_bytes = tuple(source.identity(index)[:SIGNATURE_WORDS])
        if status is None or status.st_ino != inode:
            return True
        return status.st_size <= size_bytes and signature_of(status) != listed

    def close(self) -> None:
        """Close the files."""
        self._pool.close()

    def _revise(self, files: Iterable[tuple[int, str]]) -> bool:
        """Compare files with the list. Each comes with the reason if its reading has failed."""
        source, count = self.scanned, len(self.left_out)
        grown: dict[int, os.stat_result] = {}
        for index, reason in files:
            entry = source.entries[index]
            if entry.path in source.snapshots:
                continue
            if (status := source.status_of(entry)) is None:
                reason = REMOVED
            elif not reason and not source.is_unchanged(index, status):
                if entry.path not in self._beginnings:
                    grown[index] = status
                if status.st_size > entry.size_bytes:
                    self._grown.add(entry.path)
                reason = "" if self._has_only_grown(index, entry, status) else CHANGED
            if reason and not source.is_tree:
                raise changed(source.root, reason)
            if reason:
                self.left_out[entry.path] = reason
        if not grown and len(self.left_out) == count:
            return False
        self._list_again(grown)
        return True

    def _has_only_grown(self, index: int, entry: Entry, status: os.stat_result) -> bool:
        """This is also true of a file that has only got another name, or other permissions."""
        listed, found = tuple(self.scanned.identity(index)), identity_of(status)
        is_longer = status.st_size > entry.size_bytes and entry.extents is None
        if not stat.S_ISREG(status.st_mode) or status.st_ino != listed[1]:
            return False
        if not is_longer and found[:3] != listed[:3]:
            return False
        earlier = self._beginnings.get(entry.path)
        digest = self._digest(entry, status.st_size if earlier is None else entry.size_bytes)
        return bool(digest) and self._beginnings.setdefault(entry.path, digest) == digest

    def _digest(self, entry: Entry, size_bytes: int) -> bytes:
        """The digest of the beginning of a file; empty if that cannot be read."""
        digest = blake3()
        with contextlib.suppress(OSError), open(self.scanned.path_of(entry), "rb") as file:
            while block := file.read(min(size_bytes, _BLOCK_BYTES)):
                digest.update(block)
                size_bytes -= len(block)
        return b"" if size_bytes else digest.digest()

    def _list_again(self, grown: dict[int, os.stat_result]) -> None:
        source, entries, identities = self.scanned, [], array("Q")
        for index, entry in sorted(enumerate(source.entries), key=lambda e: order_of(e[1].path)):
            if entry.kind == "hard" and entry.target in self.left_out:
                self.left_out[entry.path] = self.left_out[entry.target]
            if entry.path in self.left_out:
                continue
            if status := grown.get(index):
                has_own_time = source.kept.times is True
                time_ns = nearest_time(status.st_mtime_ns) if has_own_time else entry.time_ns
                entry = structs.replace(entry, size_bytes=status.st_size, time_ns=time_ns)
            entries.append(entry)
            identities.extend(identity_of(status) if status else source.identity(index))
        root = source.entry if source.is_tree else entries[0]
        self.scanned = ScannedInput(source.root, root, entries, identities, source.kept)
        self.scanned.notes, self.scanned.snapshots = source.notes, source.snapshots
        self.scanned.held_open, self.scanned.devices = source.held_open, source.devices
        self.scanned.outside_links = source.outside_links
