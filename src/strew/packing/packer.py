"""Chooses how to pack a chunk, from a sample of it and of its predecessor in a base."""

from __future__ import annotations

import contextlib
import math
import threading
from collections.abc import Callable
from functools import cache, partial
from typing import NamedTuple

from strew.content.manifest import Manifest
from strew.errors import StrewError
from strew.packing.alignment import Alignment, Estimate
from strew.packing.bases import Base, RecentRanges
from strew.packing.records import (
    BASE_BYTES_MAX,
    BASE_BYTES_MIN,
    PLANES,
    WINDOW_LOG_MAX,
    BaseRange,
    Compressor,
    Data,
    Method,
    Options,
    Parameter,
    Recipe,
    compressor_for,
    encode,
    xor,
)

WORTH_SHARE = 0.95
"""A record that is longer than this share of its chunk is not worth decoding."""

GOOD_PATCH_SHARE = 0.25
"""A longer patch is compared with compression alone."""

SAMPLE_PIECES, SAMPLE_PIECE_BYTES = 8, 1024
"""Larger: content that does not compress costs more time; smaller: Huffman tables distort it."""

SAME_SHARE, SIMILAR_SHARE = 0.95, 0.25
"""Shares of equal bytes at equal places. Above the first a dictionary gives as short a patch as
XOR, and is decoded six times as quickly. Below the second, numbers are unrelated."""

NEAR_BYTES = 32 << 10
"""The margin of a narrow dictionary on each side of the predecessor."""

WIDE_BYTES, WIDE_STEP_BYTES = 5 << 18, 1 << 20
"""The margin of a wide dictionary, whose middle is a multiple of the second, so that neighbouring
chunks share its index. The patch of a program is 0.23 of its size with a narrow one, and 0.15 with
this."""

WIDE_BYTES_PER_S, WIDE_FROM_SHARE = 25e6, 0.04
"""A wide dictionary packs at about this rate. It is tried if that takes less time than sending the
narrow patch, and if the narrow patch has more than this share of the chunk."""


class Effort(NamedTuple):
    """How much processor time a record may take: the level of zstd, and the share of its chunk from
    which on a patch is made again with a wide dictionary."""

    level: int
    wide_from_share: float


QUICK, THOROUGH = Effort(1, math.inf), Effort(3, WIDE_FROM_SHARE)


def thorough_at(rate: float) -> Effort:
    """The thorough effort for a link of so many bytes/s for each core that packs."""
    return Effort(THOROUGH.level, max(WIDE_FROM_SHARE, rate / WIDE_BYTES_PER_S))


class _InPlace(NamedTuple):
    """A range of the base with the length of a chunk, and the share of bytes that are equal."""

    same_share: float
    source: BaseRange
    old: Data


class Earlier(NamedTuple):
    """A base, and how a new version relates to it."""

    base: Base
    alignment: Alignment

    @classmethod
    def of(cls, manifest: Manifest, base: Base) -> Earlier:
        """This takes time for each chunk of both versions."""
        return cls(base, Alignment(manifest, base.manifest))


class WideCompressor(NamedTuple):
    """A compressor with a wide dictionary, which threads use in turns."""

    compressor: Compressor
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
            record = self._patch(data, planes, earlier, index, effort)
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

    def _patch(
        self, data: bytes, planes: Callable[[], int], earlier: Earlier, index: int, effort: Effort
    ) -> bytes:
        base, estimate = earlier.base, earlier.alignment.estimate(index)
        if base.manifest.size_bytes < BASE_BYTES_MIN or len(data) < BASE_BYTES_MIN:
            return b""
        found = _in_place(data, base, estimate)
        if found is not None and found.same_share >= SAME_SHARE:
            return _narrowly(data, found.source, found.old)
        if planes() > 1:
            if found is None or found.same_share < SIMILAR_SHARE:
                return b""
            recipe = Recipe(Method.XOR, planes(), found.source)
            return encode(xor(data, found.old), recipe, self._huffman)
        source = _around(base, estimate.scaled, len(data), NEAR_BYTES)
        record = _narrowly(data, source, base.read(source))
        if planes() and len(record) > effort.wide_from_share * len(data):
            with contextlib.suppress(StrewError):
                wide = self._widely(data, estimate.scaled + len(data) // 2, base)
                record = min(record, wide, key=len)
        return record

    def _widely(self, data: bytes, middle: int, base: Base) -> bytes:
        middle = round(middle / WIDE_STEP_BYTES) * WIDE_STEP_BYTES
        source = _around(base, middle, 0, WIDE_BYTES + base.manifest.params.max_bytes // 2)

        def make() -> WideCompressor:
            compressor = compressor_for(_options_for(source), base.read(source))
            return WideCompressor(compressor, threading.Lock())

        wide = self._wide.get(source, make)
        with wide.lock:
            return encode(data, Recipe(Method.DICTIONARY, 1, source), wide.compressor)


def _in_place(data: bytes, base: Base, estimate: Estimate) -> _InPlace | None:
    """The better of the ranges at the estimate's two exact offsets."""
    found, sample = [], _sample(data)
    for offset in dict.fromkeys((estimate.from_start, estimate.from_end)):
        if 0 <= offset <= base.manifest.size_bytes - len(data):
            old = base.read(source := BaseRange(base.key, offset, len(data)))
            found.append(_InPlace(xor(sample, _sample(old)).count(0) / len(sample), source, old))
            if found[-1].same_share >= SAME_SHARE:
                break
    return max(found, key=lambda each: each.same_share, default=None)


def _narrowly(data: bytes, source: BaseRange, old: Data) -> bytes:
    compressor = compressor_for(_options_for(source), old, once=True)
    return encode(data, Recipe(Method.DICTIONARY, 1, source), compressor)


def _options_for(source: BaseRange) -> Options:
    """The window and the tables are large enough to find all of a dictionary."""
    bits = source.length_bytes.bit_length()
    return {
        Parameter.compression_level: THOROUGH.level,
        Parameter.window_log: max(20, min(bits + 1, WINDOW_LOG_MAX)),
        Parameter.hash_log: max(15, bits - 3),
        Parameter.chain_log: max(15, bits - 4),
    }


def _sample(data: Data) -> bytes:
    """Pieces from all over a chunk. They begin at multiples of the widest number."""
    step = len(data) // SAMPLE_PIECES // max(PLANES) * max(PLANES)
    if step <= SAMPLE_PIECE_BYTES:
        return bytes(data)
    starts = range(0, SAMPLE_PIECES * step, step)
    return b"".join(data[start : start + SAMPLE_PIECE_BYTES] for start in starts)


def _around(base: Base, offset: int, length_bytes: int, margin_bytes: int) -> BaseRange:
    """A range with margins, moved so that it lies within the base."""
    size_bytes = base.manifest.size_bytes
    whole_bytes = min(length_bytes + 2 * margin_bytes, size_bytes, BASE_BYTES_MAX)
    start = min(max(0, offset - margin_bytes), size_bytes - whole_bytes)
    return BaseRange(base.key, start, whole_bytes)
