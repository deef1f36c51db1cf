"""Joins what an earlier reading has left of a file with the rest from its source.

Only a file with a digest, or with an ETag that looks like one, is resumed (see
`Description.is_resumable`). Some servers hash only its time and size. So unless a digest covers
the file, samples of the kept bytes are compared with the source first."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import aclosing
from enum import Enum
from functools import partial
from typing import NamedTuple

from strew.mirrors.sources.reading.prefetch import Pieces
from strew.mirrors.sources.reading.request_scheduler import SHORT_BYTES

SAMPLES_MAX, SAMPLE_BYTES_MAX = 8, 4 << 10
"""The most samples of one file, and the size limit of each. Lower: more changes are missed; higher:
more requests, and more is read twice."""

SAMPLED_ONE_IN = 64
"""The samples of a small file have one of this many bytes."""


class Doubt(Enum):
    """Why earlier bytes of a file cannot be used. The values are for the log."""

    BYTES = "its source has other bytes now, with the same validator"
    VERSION = "its source gives it another ETag or Last-Modified now"
    NO_RANGES = "it has no ranges"
    REFUSED = "its source refuses ranges, so it is read with one request"


class Kept(NamedTuple):
    """What an earlier reading has left. Each function takes two offsets of the content.

    For those of a file, `read` gives its kept beginning, which the caller must pass on, `measure`
    says how long that is, and `drop` gives it up. `peek` gives bytes for a comparison, and fewer
    where they are damaged."""

    read: Callable[[int, int], Pieces]
    measure: Callable[[int, int], Awaitable[int]]
    peek: Callable[[int, int], Awaitable[bytes]]
    drop: Callable[[int, int], Awaitable[None]]


Peek = Callable[[int, int], Awaitable[bytes]]
"""Gives the kept bytes between two offsets of one file."""

Compare = Callable[[int, Peek], Awaitable[Doubt | None]]
"""Compares a kept beginning of this length with the source; see `Source.compare`."""


def sample_ranges(size_bytes: int) -> list[tuple[int, int]]:
    """The first and end offsets of the samples of this many bytes, from their end to their
    beginning. A short file has one sample, as its requests cost more than its bytes."""
    count = min(SAMPLES_MAX, 1 + size_bytes // SHORT_BYTES)
    length_bytes = max(1, min(SAMPLE_BYTES_MAX, size_bytes // SAMPLED_ONE_IN // count))
    last = size_bytes - length_bytes
    firsts = (last - last * number // max(1, count - 1) for number in range(count))
    return [(first, first + length_bytes) for first in firsts]


async def resumed(
    kept: Kept,
    start: int,
    size_bytes: int,
    read: Callable[[int, Callable[[], Pieces]], Pieces],
    compare: Compare | None,
) -> Pieces:
    """The file at the offset `start` of a content: what is kept of it, and then the rest. `read`
    gives that from an offset in the file, and gets a way to the bytes before. `compare` is None if
    a digest covers the file."""
    offset, end, doubt = 0, start + size_bytes, None
    if compare is not None and (kept_bytes := await kept.measure(start, end)):
        doubt = await compare(kept_bytes, lambda one, two: kept.peek(start + one, start + two))
    if doubt is None:
        async with aclosing(kept.read(start, end)) as pieces:
            async for piece in pieces:
                offset += len(piece)
                yield piece
    elif doubt is not Doubt.REFUSED:
        await kept.drop(start, end)
    if offset < size_bytes:
        async with aclosing(read(offset, partial(kept.read, start, start + offset))) as pieces:
            async for piece in pieces:
                if doubt is Doubt.REFUSED:  # only now is it clear that the source sends the file
                    await kept.drop(start, end)
                    doubt = None
                yield piece
