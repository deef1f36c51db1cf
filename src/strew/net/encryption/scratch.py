"""The buffers in which the connections of one thread encrypt and decrypt."""

from __future__ import annotations

import mmap
import threading

from strew.protocol.codec import SLICE_BYTES_MAX

PIECE_BYTES = 256 << 10
"""The bytes that are encrypted, or read from the network, at once. Lower: more calls (at 64 KiB a
fifth slower). Higher: longer iterations of the event loop, and more memory for each connection
whose socket is full."""


class _Scratch(threading.local):
    """The buffers of one thread. What a buffer holds is valid only until its thread turns to
    another connection."""

    def __init__(self) -> None:
        self.renew(SLICE_BYTES_MAX)

    def renew(self, slice_bytes_max: int) -> None:
        """Give all memory back, and take buffers for slices of this length."""
        self._slice_bytes_max = slice_bytes_max
        self.received = _memory(PIECE_BYTES)
        self.plain = slice_memory(slice_bytes_max)
        self.encrypted = slice_memory(slice_bytes_max)
        self._spare: list[memoryview] = []

    def take_encrypted(self) -> memoryview:
        """Keep `encrypted` until `give_back`. A copy of a long frame would need new pages."""
        taken = self.encrypted
        self.encrypted = self._spare.pop() if self._spare else slice_memory(self._slice_bytes_max)
        return taken

    def give_back(self, buffer: memoryview) -> None:
        self._spare = [*self._spare[-1:], buffer]


def slice_memory(slice_bytes_max: int) -> memoryview:
    """Room for a slice and the next header with their tags. Its pages are allocated when they are
    written. A bytearray would be zeroed first, which takes 0.3 to 0.5 ms."""
    return _memory(slice_bytes_max + mmap.PAGESIZE)


def _memory(size_bytes: int) -> memoryview:
    return memoryview(mmap.mmap(-1, size_bytes, mmap.MAP_PRIVATE))


scratch = _Scratch()
