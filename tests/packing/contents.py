"""Seeded content that behaves like programs and like weights."""

import random
import struct
from array import array

from strew.content.chunker import params_for
from strew.content.listing import Entry
from strew.content.manifest import Manifest

SIZE_BYTES = 1_000_000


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


def version(number):
    """Random bytes, of which each version changes a hundred."""
    data = bytearray(random.Random(1).randbytes(SIZE_BYTES))
    data[::10_000] = bytes([number]) * (SIZE_BYTES // 10_000)
    return bytes(data)


def folder(version):
    """The manifest of a thousand files, of which each version changes one name and one chunk."""
    paths = [f"app-{version}", *(f"module-with-a-long-name-{n:04}.py" for n in range(999))]
    return Manifest.build(
        name="app",
        is_tree=True,
        mode=0o755,
        entries=[Entry(path, "file", 0o644, 6000) for path in paths],
        params=params_for(6_000_000),
        lengths=[60_000] * 100,
        digests=random.Random(version).randbytes(32) + random.Random(0).randbytes(32 * 99),
    )


OLD, NEW = folder(1), folder(2)
