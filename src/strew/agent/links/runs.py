"""Opens the chunks of a run (strew.swarm.push.relay) for sending, a slice at a time."""

from __future__ import annotations

from functools import partial

from strew.content.manifest import Manifest
from strew.net.payload.send_queue import Piece, ReadableChunk
from strew.protocol.codec import SLICE_BYTES_MAX
from strew.store.chunks.copy import SPANS_MAX
from strew.store.chunks.reader import FileReader
from strew.store.disk import DiskStore


def pieces_of(
    store: DiskStore, manifest: Manifest, run: range, slice_bytes_max: int = SLICE_BYTES_MAX
) -> list[Piece]:
    """Divide a run into pieces of whole chunks. A piece of several chunks fits into one slice, and
    keeps few files open."""
    offset_bytes = manifest.offset(run.start)
    spans = manifest.spans_of(offset_bytes, manifest.offset(run.stop) - offset_bytes)
    joined_bytes_max = slice_bytes_max if len(spans) <= SPANS_MAX else 0
    total_bytes = manifest.run_bytes(run)
    if total_bytes <= joined_bytes_max:
        return [Piece(total_bytes, partial(_open, store, manifest, run))]
    pieces: list[Piece] = []
    first, length_bytes = run.start, 0
    for index in run:
        length_bytes += manifest.length(index)
        end = index + 1
        if end == run.stop or length_bytes + manifest.length(end) > joined_bytes_max:
            opener = partial(_open, store, manifest, range(first, end))
            pieces.append(Piece(length_bytes, opener))
            first, length_bytes = end, 0
    return pieces


def _open(store: DiskStore, manifest: Manifest, run: range) -> ReadableChunk:
    return store.run_reader(manifest.id, run) or JoinedReader(store, manifest, run)


class JoinedReader:
    """Keeps consecutive chunks open. Those that follow each other in a file are one span."""

    def __init__(self, store: DiskStore, manifest: Manifest, indexes: range) -> None:
        """Open the chunks. Raises what `DiskStore.reader` raises."""
        self.spans: list[tuple[int, int, int]] = []
        self._readers: list[FileReader] = []
        try:
            for index in indexes:
                self._add(store.reader(manifest.id, index))
        except BaseException:
            self.close()
            raise

    def _add(self, reader: FileReader) -> None:
        self._readers.append(reader)
        spans = self.spans
        for fd, offset_bytes, length_bytes in reader.spans:
            if spans and spans[-1][0] == fd and spans[-1][1] + spans[-1][2] == offset_bytes:
                spans[-1] = (fd, spans[-1][1], spans[-1][2] + length_bytes)
            else:
                spans.append((fd, offset_bytes, length_bytes))

    def close(self) -> None:
        """Give all descriptors back."""
        for reader in self._readers:
            reader.close()
