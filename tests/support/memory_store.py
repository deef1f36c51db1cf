"""A part of the store in memory: a quick source of chunks, and a model for the conformance tests.

An artifact's content lies in one anonymous file (memfd), so that sendfile works as from disk. There
is no target: `finish` returns a path under /proc through which this process can read the content.
"""

import itertools
import os
import threading
import time
from collections.abc import Callable
from pathlib import Path

from strew.content.bitfield import Bitfield
from strew.content.digest import ArtifactId, digest_of
from strew.content.manifest import Manifest
from strew.errors import DiskError, NotFoundError, UsageError
from strew.store.chunks.copy import wrong_bytes
from strew.store.ingest.ingest import SourceStream, read_manifest
from strew.store.ingest.scanning import scan
from strew.store.system.linux import memfd_create
from strew.store.system.posix import disk_error
from strew.store.values import ChunkWriter, Kind, ProgressCallback, StoredArtifact


class MemoryStore:
    """Keeps artifacts as a DiskStore keeps its own; nothing survives `close`."""

    def __init__(self) -> None:
        self._calls = itertools.count(1)
        self._lock = threading.Lock()
        self._copies: dict[ArtifactId, _MemoryCopy] = {}

    def ingest(
        self, path: Path, *, name: str | None = None, on_progress: ProgressCallback | None = None
    ) -> Manifest:
        """See DiskStore.ingest; the content is copied, later changes of the file do not matter."""
        source = scan(path, name)
        manifest = read_manifest(source, on_progress)
        copy = self._make(manifest, "held")
        stream = SourceStream(source)
        try:
            for index in range(manifest.chunk_count):
                copy.put(index, _read_exactly(stream, manifest.length(index)))
        except OSError as error:
            raise disk_error(error, "read", stream.path) from None
        finally:
            stream.close()
        copy.finished = copy.pinned = True
        return manifest

    def begin(self, manifest: Manifest, target: Path | None) -> Bitfield:
        """See DiskStore.begin; `target` is ignored."""
        return self._make(manifest, "held").have.copy()

    def reuse(
        self, artifact: ArtifactId, on_chunk: Callable[[int], None], *, borrows: bool = False
    ) -> int:
        """See DiskStore.reuse."""
        copy = self._copy(artifact)
        wanted: dict[bytes, list[int]] = {}
        for index in copy.have.missing():
            wanted.setdefault(copy.manifest.digest(index), []).append(index)
        filled_bytes = 0
        for source in list(self._copies.values()):
            if not source.finished:
                continue
            for source_index in source.have:
                for index in wanted.pop(source.manifest.digest(source_index), ()):
                    if copy.put(index, source.read(source_index)):
                        filled_bytes += copy.manifest.length(index)
                        on_chunk(index)
        return filled_bytes

    def put(self, artifact: ArtifactId, index: int, data: bytes | bytearray | memoryview) -> bool:
        """See DiskStore.put."""
        return self._copy(artifact).put(index, data)

    def put_run(self, artifact: ArtifactId, run: range, data: memoryview) -> bool:
        """See DiskStore.put_run: the chunks always go one by one."""
        self._copy(artifact)
        return False

    def run_reader(self, artifact: ArtifactId, run: range) -> None:
        """See DiskStore.run_reader: the chunks always go one by one."""
        self._copy(artifact)

    def open_writer(self, artifact: ArtifactId, index: int) -> ChunkWriter:
        """See DiskStore.open_writer."""
        return _MemoryWriter(self._copy(artifact), index)

    def reader(self, artifact: ArtifactId, index: int) -> "_MemoryReader":
        """See DiskStore.reader."""
        copy = self._copy(artifact)
        copy.require(index)
        return _MemoryReader(os.dup(copy.fd), copy.manifest.offset(index), copy.manifest, index)

    def read(self, artifact: ArtifactId, index: int) -> bytes:
        """See DiskStore.read."""
        return self._copy(artifact).read(index)

    def recheck(self, artifact: ArtifactId, index: int) -> bool:
        """See DiskStore.recheck."""
        return self._copy(artifact).recheck(index)

    def flush(self, artifact: ArtifactId) -> None:
        """See DiskStore.flush: there is no disk."""
        self._copy(artifact)

    def finish(self, artifact: ArtifactId) -> Path:
        """See DiskStore.finish."""
        copy = self._copy(artifact)
        if not copy.have.complete:
            missing = copy.have.size - copy.have.count
            raise UsageError(
                f"{artifact} is not complete: {missing} chunks are missing",
                hint="download them first",
            )
        copy.finished = True
        return Path(f"/proc/self/fd/{copy.fd}")

    def abandon(self, artifact: ArtifactId) -> None:
        """See DiskStore.abandon."""
        if not self._copy(artifact).finished:
            self.drop(artifact)

    def manifest(self, artifact: ArtifactId) -> Manifest:
        """See DiskStore.manifest."""
        return self._copy(artifact).manifest

    def bitfield(self, artifact: ArtifactId) -> Bitfield:
        """See DiskStore.bitfield."""
        return self._copy(artifact).have.copy()

    def write_seconds(self, artifact: ArtifactId) -> float:
        """See DiskStore.write_seconds."""
        return self._copy(artifact).write_s

    def artifacts(self, among=None) -> list[StoredArtifact]:
        """See DiskStore.artifacts."""
        copies = list(self._copies.items())
        return [copy.stored() for key, copy in copies if among is None or key in among]

    def take_saved(self) -> set[ArtifactId]:
        """See DiskStore.take_saved; it gives all."""
        return self.ids()

    @property
    def deletions(self) -> int:
        """See DiskStore.deletions; it grows with each call."""
        return next(self._calls)

    def artifacts_below(self, folder: Path) -> list[StoredArtifact]:
        """See DiskStore.artifacts_below: none has a path."""
        return []

    def find(self, artifact: ArtifactId) -> StoredArtifact | None:
        """See DiskStore.find."""
        copy = self._copies.get(artifact)
        return copy.stored() if copy is not None else None

    def ids(self) -> set[ArtifactId]:
        """See DiskStore.ids."""
        return set(self._copies)

    def path_of(self, artifact: ArtifactId) -> Path | None:
        """See DiskStore.path_of: never anywhere."""
        self._copy(artifact)
        return None

    def verify(
        self, artifact: ArtifactId, on_progress: ProgressCallback | None = None
    ) -> list[int]:
        """See DiskStore.verify."""
        copy = self._copy(artifact)
        done_bytes = 0
        for index in copy.have:
            copy.recheck(index)
            done_bytes += copy.manifest.length(index)
            if on_progress is not None:
                on_progress(done_bytes, copy.manifest.size_bytes)
        return list(copy.have.missing())

    def discrepancies(self, artifact: ArtifactId) -> list[str]:
        """See DiskStore.discrepancies: there are no modes and links in memory."""
        self._copy(artifact)
        return []

    def pin(self, artifact: ArtifactId) -> None:
        """See DiskStore.pin."""
        self._copy(artifact).pinned = True

    def unpin(self, artifact: ArtifactId) -> None:
        """See DiskStore.unpin."""
        self._copy(artifact).pinned = False

    def set_kept(self, artifact: ArtifactId, kept: bool) -> None:
        """See DiskStore.set_kept."""
        self._copy(artifact).kept = kept

    def notes(self, artifact: ArtifactId) -> tuple[str, ...]:
        """See DiskStore.notes: nothing is put in any place."""
        self._copy(artifact)
        return ()

    def lent_bytes(self) -> int:
        """See DiskStore.lent_bytes."""
        return 0

    def lost_places(self, among=None) -> list[ArtifactId]:
        """See DiskStore.lost_places."""
        return []

    def edited(self, artifact: ArtifactId) -> tuple[str, ...]:
        """See DiskStore.edited."""
        self._copy(artifact)
        return ()

    def intact_file(self, artifact: ArtifactId, entry_index: int) -> None:
        """See DiskStore.intact_file: it has no files."""
        self._copy(artifact)

    def uninstall(self, artifact: ArtifactId) -> tuple[str, ...]:
        """See DiskStore.uninstall."""
        self.drop(artifact)
        return ()

    def disk_problem(self, folder: Path) -> str:
        """See DiskStore.disk_problem."""
        return ""

    def drop(self, artifact: ArtifactId) -> None:
        """See DiskStore.drop."""
        with self._lock:
            copy = self._copies.pop(artifact, None)
        if copy is None:
            raise _unknown(artifact)
        os.close(copy.fd)

    def gc(
        self,
        *,
        limit_bytes: int | None,
        dry_run: bool,
        free_bytes: int = 0,
        spare: frozenset[ArtifactId] = frozenset(),
    ) -> list[StoredArtifact]:
        """See DiskStore.gc; there is no disk to free."""
        kept = [copy.stored() for copy in list(self._copies.values())]
        if limit_bytes is None:
            return []
        own_bytes = sum(stored.size_bytes for stored in kept)
        going = []
        for stored in kept:
            if own_bytes <= limit_bytes:
                break
            if stored.pinned or stored.kept or stored.artifact in spare:
                continue
            if self._copy(stored.artifact).finished:
                going.append(stored)
                own_bytes -= stored.size_bytes
        if not dry_run:
            for stored in going:
                self.drop(stored.artifact)
        return going

    def close(self, within_s: float | None = None) -> None:
        """See DiskStore.close."""
        for artifact in list(self._copies):
            self.drop(artifact)

    def _make(self, manifest: Manifest, kind: Kind) -> "_MemoryCopy":
        with self._lock:
            copy = self._copies.get(manifest.id)
            if copy is None:
                copy = self._copies[manifest.id] = _MemoryCopy(manifest, kind)
            return copy

    def _copy(self, artifact: ArtifactId) -> "_MemoryCopy":
        copy = self._copies.get(artifact)
        if copy is None:
            raise _unknown(artifact)
        return copy


class _MemoryCopy:
    def __init__(self, manifest: Manifest, kind: Kind) -> None:
        self.manifest = manifest
        self.kind: Kind = kind
        self.have = Bitfield(manifest.chunk_count)
        self.finished = False
        self.pinned = False
        self.kept = False
        self.write_s = 0.0
        self.added_unix_s = time.time()
        self.lock = threading.Lock()
        self.fd = memfd_create("strew-artifact")
        os.ftruncate(self.fd, manifest.size_bytes)

    def put(self, index: int, data: bytes | bytearray | memoryview) -> bool:
        manifest = self.manifest
        if not 0 <= index < manifest.chunk_count:
            raise NotFoundError(f"{manifest.id} has no chunk {index}")
        if index in self.have:
            return False
        if len(data) != manifest.length(index) or digest_of(data) != manifest.digest(index):
            raise wrong_bytes(manifest.id, index)
        written = 0
        began_s = time.perf_counter()
        try:
            while written < len(data):
                offset_bytes = manifest.offset(index) + written
                written += os.pwrite(self.fd, memoryview(data)[written:], offset_bytes)
        except OSError as error:
            raise disk_error(error, "write", "memory") from None
        finally:
            self.write_s += time.perf_counter() - began_s
        with self.lock:
            return self.have.add(index)

    def require(self, index: int) -> None:
        if index not in self.have:
            raise NotFoundError(f"chunk {index} of {self.manifest.id} is not here")

    def read(self, index: int) -> bytes:
        self.require(index)
        return os.pread(self.fd, self.manifest.length(index), self.manifest.offset(index))

    def recheck(self, index: int) -> bool:
        if index not in self.have:
            return False
        if digest_of(self.read(index)) == self.manifest.digest(index):
            return True
        with self.lock:
            self.have.discard(index)
        return False

    def stored(self) -> StoredArtifact:
        return StoredArtifact(
            artifact=self.manifest.id,
            name=self.manifest.name,
            is_tree=self.manifest.is_tree,
            size_bytes=self.manifest.size_bytes,
            chunk_count=self.manifest.chunk_count,
            have_chunks=self.have.count,
            state="complete" if self.finished else "partial",
            kind=self.kind,
            path=None,
            pinned=self.pinned,
            added_unix_s=self.added_unix_s,
            kept=self.kept,
        )


class _MemoryReader:
    def __init__(self, fd: int, offset_bytes: int, manifest: Manifest, index: int) -> None:
        self._fd = fd
        self.spans = [(fd, offset_bytes, manifest.length(index))]

    def close(self) -> None:
        if self._fd >= 0:
            os.close(self._fd)
            self._fd = -1

    def __enter__(self) -> "_MemoryReader":
        return self

    def __exit__(self, *exc: object) -> None:
        self.close()


class _MemoryWriter:
    def __init__(self, copy: _MemoryCopy, index: int) -> None:
        if not 0 <= index < copy.manifest.chunk_count:
            raise NotFoundError(f"{copy.manifest.id} has no chunk {index}")
        self._copy = copy
        self._index = index
        self._data: bytearray | None = bytearray()

    def write(self, data: bytes | bytearray | memoryview) -> None:
        if self._data is None:
            return
        if len(self._data) + len(data) > self._copy.manifest.length(self._index):
            self._data = None
            raise wrong_bytes(self._copy.manifest.id, self._index)
        self._data += data

    def commit(self) -> bool:
        data, self._data = self._data, None
        return data is not None and self._copy.put(self._index, data)

    def abort(self) -> None:
        self._data = None


def _read_exactly(stream: SourceStream, length_bytes: int) -> bytearray:
    buffer = bytearray(length_bytes)
    done = 0
    while done < length_bytes:
        count = stream.readinto(memoryview(buffer)[done:])
        if count == 0:
            raise DiskError(f"{stream.path!r} ended early")
        done += count
    return buffer


def _unknown(artifact: ArtifactId) -> NotFoundError:
    return NotFoundError(f"{artifact} is not in the store")
