"""What the sender tells hosts about the source. Most hosts ask the same, so each answer is made
once for all. Its methods block, and raise StrewError if the source cannot be read or has
changed."""

import json
import zlib
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from functools import lru_cache
from typing import Final

from strew.client.copy.login import listed
from strew.client.copy.login.frames import ANSWER, DATA, PACKED, Range, blocks_of, digest, frame
from strew.content.layout import Layout, doubtful_ranges
from strew.content.listing import encoded
from strew.content.manifest import Manifest
from strew.errors import IntegrityError
from strew.store.ingest.in_use import SourceInUse
from strew.store.target.mark import MANIFEST_BYTES_MAX

FRAME_BYTES_MIN, FRAME_BYTES_MAX = 16 << 10, 256 << 10
"""The first frames are small, so that a slow link is measured soon."""

_FRAMES_KEPT: Final = 128

_SAMPLE_BYTES: Final = 4096
"""A frame is compressed only if this much of it gets shorter."""

Pieces = tuple[tuple[int, int], ...]
"""Offsets and lengths in the content of the artifact."""


class Answers:
    """`read_chunk` gives verified chunks. `files` is the source, if that is a path."""

    def __init__(
        self,
        manifest: Manifest,
        read_chunk: Callable[[int], bytes | bytearray],
        files: SourceInUse | None = None,
    ) -> None:
        self.manifest = manifest
        self.spared = list(map(encoded, files.spared())) if files else []
        """See `MergeRules.spared`."""
        self._earlier = files.known.earlier if files else None
        entries = files.scanned.entries if files else manifest.entries  # these are not packed
        self._layout = files.scanned.layout if files else Layout(entries)
        self._doubts: dict[str, object] = {manifest.id: []}
        self._chunk = lru_cache(4)(read_chunk)
        self.digests = lru_cache(4)(self._digests)
        self.frames_for = lru_cache(4)(self._frames_for)
        self.data = lru_cache(_FRAMES_KEPT)(self._data)
        self._entries = lru_cache(1)(lambda: answer(listed.encoded(manifest, entries)))
        self._raw = lru_cache(1)(lambda: answer(manifest.raw))

    def knows(self, former: str) -> bool:
        """Whether the manifest of a host's version is not needed."""
        return former in self._doubts or (
            self._earlier is not None and self._earlier[0].id == former
        )

    def learn(self, former: str, raw: bytes) -> None:
        """Take the manifest in a host's mark. If it is damaged, the host compares all files."""
        with suppress(IntegrityError):
            if not self.knows(former) and (old := Manifest.parse(raw)).id == former:
                self._compare(old, Layout(old.entries))

    def entries(self, former: str, *, with_manifest: bool) -> list[bytes]:
        """The frames that answer `list`."""
        if former not in self._doubts and self._earlier is not None and self.knows(former):
            self._compare(*self._earlier)
        head = self._doubts.get(former), [path.hex() for path in self.spared], with_manifest
        found = [answer(json.dumps(head).encode()), self._entries()]
        if with_manifest:
            found.append(
                self._raw() if len(self.manifest.raw) <= MANIFEST_BYTES_MAX else answer(b"")
            )
        return found

    def _compare(self, old: Manifest, before: Layout) -> None:
        if old.is_tree == self.manifest.is_tree:
            self._doubts[old.id] = list(
                doubtful_ranges(old, before, self.manifest, self._layout).items()
            )

    def _digests(self, ranges: tuple[Range, ...]) -> bytes:
        """The frame that answers `digests`."""
        pieces = self._in_content(blocks_of(ranges))
        return answer(b"".join(digest(self._read([piece])) for piece in pieces))

    def _frames_for(self, ranges: tuple[Range, ...]) -> list[Pieces]:
        """What goes into each frame that answers `data`."""
        found: list[list[tuple[int, int]]] = []
        done_bytes = free_bytes = 0
        for offset, length in self._in_content(ranges):
            while length:
                if not free_bytes:
                    found.append([])
                    free_bytes = min(max(FRAME_BYTES_MIN, done_bytes // 4), FRAME_BYTES_MAX)
                count, pieces = min(length, free_bytes), found[-1]
                start = pieces.pop()[0] if pieces and sum(pieces[-1]) == offset else offset
                offset, length = offset + count, length - count
                pieces.append((start, offset - start))
                done_bytes, free_bytes = done_bytes + count, free_bytes - count
        return list(map(tuple, found))

    def _data(self, pieces: Pieces, packs: bool) -> bytes:
        data = self._read(pieces)
        packs = packs and len(zlib.compress(sample := data[-_SAMPLE_BYTES:], 1)) < len(sample)
        if packs and len(packed := zlib.compress(data, 1)) < len(data):
            return frame(PACKED, digest(data) + packed)
        return frame(DATA, digest(data) + data)

    def _in_content(self, ranges: Iterable[Range]) -> Iterator[tuple[int, int]]:
        """Raises LookupError or ValueError for a range that is not data of a file."""
        for index, start, length in ranges:
            offset: int | None = self._layout.offsets[index] + start
            if index in self._layout.sparse:
                ((offset, _),) = self.manifest.pieces_of(index, start, start + length)
            if offset is None or offset + length > self._layout.offsets[index + 1]:
                raise ValueError("the range is outside of the data of its file")
            yield offset, length

    def _read(self, pieces: Iterable[tuple[int, int]]) -> bytes:
        parts = []
        for offset, length in pieces:
            for index in self.manifest.chunks_of(offset, length):
                inside = offset - self.manifest.offset(index)
                parts.append(memoryview(self._chunk(index))[max(0, inside) : inside + length])
        return b"".join(parts)


def answer(data: bytes) -> bytes:
    return frame(ANSWER, zlib.compress(data, 1))
