"""Two versions of the content of a source."""

from __future__ import annotations

import random

from strew.mirrors.sources.reading.prefetch import Pieces

SIZE_BYTES, RANGE_BYTES, CUT = 1_000_000, 100_000, 450_000
OLD, NEW = (random.Random(seed).randbytes(SIZE_BYTES) for seed in (1, 2))
LONG_AGO, LATER = "Wed, 01 Jan 2020 00:00:00 GMT", "Thu, 02 Jan 2020 00:00:00 GMT"


async def joined(pieces: Pieces) -> bytes:
    return b"".join([piece async for piece in pieces])
