"""Finds content in a base, from small samples of the base.

A *landmark* is a short byte string that is chosen by its own bytes, so both versions have the same
ones wherever their content has moved. It is taken from every fourth byte. One of these four planes
has the signs and exponents of weights, which mostly stay when training changes every value.

The base is sampled at even distances, and only as far as searches need it. A chunk is scanned
whole, so it meets the samples that lie in its predecessor.
"""

from __future__ import annotations

import math
import threading
from array import array
from collections import Counter
from collections.abc import Iterable, Iterator
from itertools import islice

from strew.errors import StrewError
from strew.packing.bases import Base
from strew.packing.records import PLANES

SAMPLE_BYTES, SAMPLES_PER_CHUNK, LANDMARKS_PER_PLANE = 2048, 4, 2
"""How densely a base is sampled. Higher: smaller pieces are found, but more is read and kept."""

SAMPLES_MAX = 1 << 15
"""The most samples of a base, which bounds the table to 4 MiB. A base of more than 128 GiB has
fewer samples than chunks."""

NEAR_SAMPLES, FAR_SAMPLES = 64, 512
"""The samples that one search may read: around the expected position, and all over the base.
Higher: a chunk waits longer; lower: more chunks travel without a patch before the whole base is
sampled."""

POSITIONS_MAX = 4
"""The positions that a search returns. The caller reads each of them."""

_STRIDE = max(PLANES)

_LANDMARK_BYTES = 16
"""The length of a landmark. The exponents of this many weights have about 40 bits of entropy."""

_PARITY = bytes(value.bit_count() & 1 for value in range(256))
_PATTERN = bytes((0, 0, 1, 0, 1, 1, 1))
"""The parities with which a landmark begins. Parity is evenly spread also in text and exponents."""

_MODULUS = 0x1F3D5B79A2C4E6B5
"""The modulus of a landmark's hash: any odd number of 61 bits without a pattern. The built-in hash
differs between processes."""

_CHECK_BITS = 21
_CHECK_MASK = (1 << _CHECK_BITS) - 1


class Landmarks:
    """The landmarks of one base. It is thread-safe, and costs nothing until the first search."""

    def __init__(self, base: Base) -> None:
        self._base = base
        size_bytes = base.manifest.size_bytes
        self._step_bytes = max(
            base.manifest.params.average_bytes // SAMPLES_PER_CHUNK, -(-size_bytes // SAMPLES_MAX)
        )
        self._is_read = bytearray(-(-size_bytes // self._step_bytes))
        self._unread = (each for each in _scattered(len(self._is_read)) if not self._is_read[each])
        self._table = array("Q")
        """A hash table. A slot has a landmark's offset plus 1, and then some bits of its hash."""
        self._lock = threading.Lock()

    def positions_of(self, data: bytes, expected: int) -> list[int]:
        """The offsets at which data would begin in the base, judging by each part of it that was
        found. The likeliest is first. They may lie outside the base."""
        count = len(self._is_read)
        first = max(0, min(expected // self._step_bytes - NEAR_SAMPLES // 2, count - NEAR_SAMPLES))
        with self._lock:
            if not self._table:
                self._table = array("Q", (0,)) * (2 * _STRIDE * LANDMARKS_PER_PLANE * count + 1)
            self._read(range(first, min(first + NEAR_SAMPLES, count)))
            self._read(islice(self._unread, FAR_SAMPLES))
        table, votes = self._table, Counter[int]()
        for plane in range(_STRIDE):
            for offset, hashed in _landmarks(data, plane):
                slot = table[(hashed >> _CHECK_BITS) % len(table)]
                if slot and not (slot ^ hashed) & _CHECK_MASK:
                    votes[(slot >> _CHECK_BITS) - 1 - offset] += 1
        return [position for position, _ in votes.most_common(POSITIONS_MAX)]

    def _read(self, samples: Iterable[int]) -> None:
        base, table = self._base, self._table
        for sample in samples:
            if self._is_read[sample]:
                continue
            self._is_read[sample] = True
            source = base.around(sample * self._step_bytes, SAMPLE_BYTES)
            try:
                data = bytes(base.read(source))
            except StrewError:
                continue  # the other files of the base are still of use
            for plane in range(_STRIDE):
                for offset, hashed in islice(_landmarks(data, plane), LANDMARKS_PER_PLANE):
                    slot = (source.offset_bytes + offset + 1) << _CHECK_BITS | hashed & _CHECK_MASK
                    table[(hashed >> _CHECK_BITS) % len(table)] = slot


def _landmarks(data: bytes, plane: int) -> Iterator[tuple[int, int]]:
    """The offset in `data` and the hash of each landmark of a plane."""
    values = data[plane::_STRIDE]
    find = values[: len(_PATTERN) - _LANDMARK_BYTES].translate(_PARITY).find
    at = find(_PATTERN)
    while at >= 0:
        end = at + _LANDMARK_BYTES
        yield at * _STRIDE + plane, int.from_bytes(values[at:end]) % _MODULUS
        at = find(_PATTERN, end)


def _scattered(count: int) -> Iterator[int]:
    """All numbers below `count`, in steps of the golden ratio, so that any first few of them are
    evenly spread."""
    step = round(count * 0.6180339887)
    while math.gcd(step, count) != 1:
        step += 1
    return (number * step % count for number in range(count))
