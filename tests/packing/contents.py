"""Seeded content that behaves like programs and like weights."""

import random
import struct
from array import array


def program(size_bytes: int, seed: int = 1) -> bytes:
    """It compresses to about a half, and has no long repeats."""
    rng = random.Random(seed)
    words = [rng.randbytes(rng.randrange(3, 12)) for _ in range(500)]
    return b"".join(rng.choices(words, k=size_bytes // 3))[:size_bytes]


def rebuilt(old: bytes, seed: int = 2) -> bytes:
    """The next build: a few bytes are inserted every 8 KiB, so that no chunk stays the same."""
    rng = random.Random(seed)
    return b"".join(old[at : at + 8192] + rng.randbytes(5) for at in range(0, len(old), 8192))


def weights(size_bytes: int, seed: int = 1, width: int = 2) -> bytes:
    """Normally distributed numbers in float32, or in bf16, which are their upper halves."""
    rng, count = random.Random(seed), size_bytes // width
    numbers = struct.pack(f"<{count}f", *(rng.gauss(0, 0.02) for _ in range(count)))
    return array("H", numbers)[1::2].tobytes() if width == 2 else numbers


def trained(old: bytes, share: float, seed: int = 2) -> bytes:
    """The weights after a step that changes this share of them in their last bits."""
    rng, values = random.Random(seed), array("H", old)
    for index in rng.sample(range(len(values)), int(share * len(values))):
        values[index] ^= rng.randrange(1, 4)
    return values.tobytes()
