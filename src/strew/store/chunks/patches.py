"""The bytes in which files of a download differ from those that it shares with another version.

Such a file needs a copy of its own. For a large file that takes too long for the thread that
receives chunks, so the differences wait in memory until the download is installed. After a kill,
their chunks fail the check of the `.part` and are downloaded again."""

from collections.abc import Iterable
from typing import Final

Patch = tuple[int, bytes]
"""An offset in a file, and the bytes that belong there."""

FILE_BYTES_MIN: Final = 1 << 20
"""The minimum size of a shared file that gets patches. A smaller file is copied at once."""

BYTES_MAX: Final = 64 << 20
"""The memory for the patches of one download. Beyond that, files are copied at once."""

_BLOCK_BYTES: Final = 16 << 10


def differences(present: memoryview, wanted: memoryview, offset_bytes: int) -> list[Patch]:
    """The patches that turn one range of a file into another of the same length."""
    patches = []
    for start in range(0, len(wanted), _BLOCK_BYTES):
        block = bytes(wanted[start : start + _BLOCK_BYTES])
        if block != bytes(present[start : start + _BLOCK_BYTES]):
            patches.append((offset_bytes + start, block))
    return patches


def apply(patches: Iterable[Patch], buffer: memoryview, offset_bytes: int) -> None:
    """Apply patches in their order to a range that was read from a file."""
    for start, block in patches:
        first, end = max(start, offset_bytes), min(start + len(block), offset_bytes + len(buffer))
        if first < end:
            buffer[first - offset_bytes : end - offset_bytes] = block[first - start : end - start]
