"""Chooses how to pack a chunk, from a sample of it and of its predecessor in a base."""

from __future__ import annotations

import contextlib
import math
import threading
from collections.abc import Callable, Iterable, Sequence
from functools import cache, partial
from typing import NamedTuple

from strew.errors import StrewError
from strew.packing.bases import Base, RecentRanges
from strew.packing.earlier import Earlier as Earlier
from strew.packing.records import (
    BASE_BYTES_MIN,
    PLANES,
    TRAINED_MAGIC,
    BaseRange,
    Compressor,
    Data,
    Method,
    Parameter,
    Recipe,
    compressor_for,
    encode,
    options_for,
    patch_of,
    xor,
)

WORTH_SHARE = 0.95
"""A record that is longer than this share of its chunk is not worth decoding."""

GOOD_PATCH_SHARE = 0.25
"""A patch that is longer than this share of its chunk is compared with compression alone."""

SAMPLE_PIECES, SAMPLE_PIECE_BYTES = 8, 1024
"""The number and the size of the pieces in a chunk's sample. Larger: content that does not compress
costs more time; smaller: Huffman tables distort it."""

SAME_SHARE, SIMILAR_SHARE = 0.95, 0.5
"""Shares of equal bytes at equal positions. Above the first a dictionary gives as short a patch as
XOR, and is decoded six times as quickly. Numbers are unrelated if they have fewer equal bytes each
than the second."""

FOUND_SHARE = 0.025
"""With a patch of at most this share of its chunk, no other position in the base is tried."""

NEAR_BYTES = 32 << 10
"""The margin of a narrow dictionary on each side of the predecessor."""

WIDE_BYTES, WIDE_STEP_BYTES = 5 << 18, 1 << 20
"""The margin of a wide dictionary, whose middle is a multiple of the second, so that neighbouring
chunks share its index. The patch of a program is 0.23 of its size with a narrow one, and 0.15 with
this."""

WIDE_BYTES_PER_S, WIDE_FROM_SHARE = 25e6, 0.04
"""A wide dictionary packs at about this rate. It is tried if that takes less time than sending the
narrow patch, and if the narrow patch has more than this share of the chunk."""

INDEXING_OVER_WIDE = 10
"""A dictionary is indexed about this many times as quickly as WIDE_BYTES_PER_S."""


class Effort(NamedTuple):
    """How much processor time a record may take: the level of zstd, the share of its chunk from
    which on a patch is made again with a wide dictionary, and the share of a patch to which a
    search must shorten it to count as a help."""

    level: int
    wide_from_share: float
    helped_share: float = 0.9


QUICK, THOROUGH = Effort(1, math.inf, 0.25), Effort(3, WIDE_FROM_SHARE)


def thorough_at(rate: float) -> Effort:
    """The thorough effort for a link of this many bytes/s for each core that packs."""
    return Effort(THOROUGH.level, max(WIDE_FROM_SHARE, rate / WIDE_BYTES_PER_S))


class _SimilarRange(NamedTuple):
    """A range of the base with the length of a chunk, and the share of bytes that are equal."""

    same_share: float
    source: BaseRange
    old: Data


class _Patch(NamedTuple):
    """A patch, its share of the chunk, and where the predecessor was taken to begin."""

    share: float
    record: bytes
    position: int


class _Chunk(NamedTuple):
    """A chunk that is being patched. `planes` gives the result of `Packer._planes_for`."""

    data: bytes
    planes: Callable[[], int]
    base: Base
    effort: Effort

    def shorter(self, best: _Patch, record: bytes, position: int) -> _Patch:
        share = len(record) / len(self.data)
        return _Patch(share, record, position) if share < best.share else best


class WideCompressor(NamedTuple):
    """A compressor with a wide dictionary, which threads use in turns."""

    compressor: Compressor
    source: BaseRange
    lock: threading.Lock


class Packer:
    """Makes records. Only one thread at a time may use it; `wide` is shared by all packers."""

    def __init__(self, wide: RecentRanges[WideCompressor]) -> None:
        self._wide = wide
        # for planes, in which short matches are chance and cost more than they save
        self._huffman = compressor_for(
            {Parameter.compression_level: 1, Parameter.min_match: 7, Parameter.hash_log: 6}
        )
        self._by_level = {
            level: compressor_for({Parameter.compression_level: level})
            for level in (QUICK.level, THOROUGH.level)
        }

    def pack(self, data: bytes, index: int, earlier: Earlier | None, effort: Effort) -> bytes:
        """The record of a chunk; empty if none is worth it. Raises StrewError if the base cannot be
        read."""
        record, planes = b"", cache(partial(self._planes_for, data))
        if earlier is not None:
            record = self._patch(_Chunk(data, planes, earlier.base, effort), earlier, index)
        if not 0 < len(record) <= GOOD_PATCH_SHARE * len(data) and planes():
            compressor = self._huffman if planes() > 1 else self._by_level[effort.level]
            compressed = encode(data, Recipe(planes=planes()), compressor)
            record = min(compressed, record or compressed, key=len)
        return record if len(record) <= WORTH_SHARE * len(data) else b""

    def _planes_for(self, data: bytes) -> int:
        """The number of planes with which a chunk compresses best; 0 if it does not compress."""
        sample = _sample(data)
        best, best_bytes = 0, float(len(sample))
        for planes in PLANES:
            compressor = self._huffman if planes > 1 else self._by_level[QUICK.level]
            size_bytes = len(encode(sample, Recipe(planes=planes), compressor))
            if size_bytes < WORTH_SHARE * best_bytes:
                best, best_bytes = planes, size_bytes
        return best

    def _patch(self, chunk: _Chunk, earlier: Earlier, index: int) -> bytes:
        """Try the positions that the neighbours and the manifests suggest, and then search."""
        if min(chunk.base.manifest.size_bytes, len(chunk.data)) < BASE_BYTES_MIN:
            return b""
        estimate, moved = earlier.alignment.estimate(index), earlier.by_neighbours(index)
        exact, rough = (*moved, estimate.from_start, estimate.from_end), (*moved, estimate.scaled)
        best = self._widened(chunk, self._at(chunk, exact, rough))
        if best.share > FOUND_SHARE and earlier.takes_search(best.share):
            with contextlib.suppress(StrewError):
                if positions := earlier.landmarks.positions_of(chunk.data, best.position):
                    found = _spanning(chunk, self._at(chunk, positions, positions[:1]), positions)
                    if found.share < best.share * (chunk.effort.helped_share if best.record else 1):
                        earlier.search_helped(best.share)
                        best = self._widened(chunk, found)
        if best.record:
            earlier.note_position(index, best.position, has_moved=best.position not in estimate)
        return best.record

    def _at(self, chunk: _Chunk, exact: Iterable[int], rough: Sequence[int]) -> _Patch:
        """The best patch if the bytes have stayed in place at one of the `exact` offsets, or have
        moved a little around one of the `rough` ones. Its record is empty if there is none."""
        data, base, best = chunk.data, chunk.base, _Patch(WORTH_SHARE, b"", rough[0])
        if (found := _most_similar(data, base, exact)) is not None:
            position = found.source.offset_bytes
            if found.same_share >= SAME_SHARE:
                return chunk.shorter(best, patch_of(data, found.source, found.old), position)
            if chunk.planes() > 1 and found.same_share * chunk.planes() >= SIMILAR_SHARE:
                recipe = Recipe(Method.XOR, chunk.planes(), found.source)
                record = encode(xor(data, found.old), recipe, self._huffman)
                return chunk.shorter(best, record, position)
        del found  # it is as long as the chunk
        for count, position in enumerate(rough if chunk.planes() <= 1 else ()):
            is_new = all(abs(position - tried) > NEAR_BYTES // 2 for tried in rough[:count])
            if is_new and best.share > FOUND_SHARE:
                source = base.around(position, len(data), NEAR_BYTES)
                best = chunk.shorter(best, patch_of(data, source, base.read(source)), position)
        return best

    def _widened(self, chunk: _Chunk, best: _Patch) -> _Patch:
        """The patch with a wide dictionary, if that is worth the time and is shorter."""
        if best.share <= chunk.effort.wide_from_share or chunk.planes() != 1:
            return best
        middle = round((best.position + len(chunk.data) // 2) / WIDE_STEP_BYTES) * WIDE_STEP_BYTES
        base = chunk.base
        source = base.around(middle, 0, WIDE_BYTES + base.manifest.params.max_bytes // 2)
        if source.length_bytes <= NEAR_BYTES:  # the narrow dictionary was the whole base
            return best
        try:
            wide = self._wide.get(source, partial(_wide_compressor, base, source))
        except StrewError:
            return best
        with wide.lock:
            record = encode(chunk.data, Recipe(Method.DICTIONARY, 1, wide.source), wide.compressor)
        return chunk.shorter(best, record, best.position)


def _wide_compressor(base: Base, source: BaseRange) -> WideCompressor:
    old = memoryview(base.read(source))
    if old[: len(TRAINED_MAGIC)] == TRAINED_MAGIC:
        old, source = old[1:], BaseRange(base.key, source.offset_bytes + 1, len(old) - 1)
    return WideCompressor(compressor_for(options_for(source), old), source, threading.Lock())


def _spanning(chunk: _Chunk, best: _Patch, positions: Sequence[int]) -> _Patch:
    """The patch of a chunk whose parts come from several positions, if it is shorter. A record
    names only one range, which spans as many of the positions as is worth the time."""
    if best.share <= FOUND_SHARE:
        return best
    data, first, last = chunk.data, best.position, best.position
    worth_bytes = INDEXING_OVER_WIDE * best.share * len(data) / chunk.effort.wide_from_share
    for position in positions:
        if max(last, position) - min(first, position) <= min(
            len(data) + worth_bytes, 2 * WIDE_BYTES
        ):
            first, last = min(first, position), max(last, position)
    source = chunk.base.around(first, last - first + len(data), NEAR_BYTES)
    return chunk.shorter(best, patch_of(data, source, chunk.base.read(source)), best.position)


def _most_similar(data: bytes, base: Base, offsets: Iterable[int]) -> _SimilarRange | None:
    """The most similar of the ranges at these offsets."""
    best, sample = None, _sample(data)
    for offset in dict.fromkeys(offsets):
        if 0 <= offset <= base.manifest.size_bytes - len(data):
            old = base.read(source := BaseRange(base.key, offset, len(data)))
            same_share = xor(sample, _sample(old)).count(0) / len(sample)
            if best is None or same_share > best.same_share:
                best = _SimilarRange(same_share, source, old)
            if same_share >= SAME_SHARE:
                break
            del old  # before the next one is read
    return best


def _sample(data: Data) -> bytes:
    """Pieces from all over a chunk. They begin at multiples of the widest number."""
    step = len(data) // SAMPLE_PIECES // max(PLANES) * max(PLANES)
    if step <= SAMPLE_PIECE_BYTES:
        return bytes(data)
    starts = range(0, SAMPLE_PIECES * step, step)
    return b"".join(data[start : start + SAMPLE_PIECE_BYTES] for start in starts)
