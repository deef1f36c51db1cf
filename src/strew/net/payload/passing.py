"""A chunk that is sent on while it arrives.

Its slices are collected in memory, where any number of connections read them. The last slice is
released only after the chunk is verified; otherwise they send a BREAK. So an honest machine never
completes a wrong chunk, and the one that does is to blame.
"""

from __future__ import annotations

import os
from collections.abc import Callable

from strew.protocol.codec import ChunkHeader
from strew.store.system.linux import memfd_create


class PassingChunk:
    """A ReadableChunk that grows, and stays readable while this object lives. `append` is called on
    the loop that receives it, and the other methods on the main loop."""

    _fd = -1

    def __init__(self, header: ChunkHeader) -> None:
        """Raises OSError if the process has no descriptor left."""
        self.header = header
        self._fd = memfd_create("strew-passing")
        self.spans = [(self._fd, 0, header.total)]
        self.ready_bytes = 0
        """What may be sent."""
        self.is_broken = False
        self.waiters: list[Callable[[], None]] = []
        """Called when there is more to send."""

    def __del__(self) -> None:
        if self._fd >= 0:
            os.close(self._fd)

    def append(self, data: memoryview) -> None:
        """Add the next slice. Without memory for it, the chunk is sent from the file later."""
        try:
            if self.is_broken or os.write(self._fd, data) < len(data):
                self.is_broken = True
        except OSError:
            self.is_broken = True
        if not self.is_broken and self.ready_bytes + len(data) < self.header.total:
            self.ready_bytes += len(data)

    def end(self, *, is_verified: bool) -> None:
        """Release the last slice, or break the chunk off."""
        if is_verified and not self.is_broken:
            self.ready_bytes = self.header.total
        else:
            self.is_broken = True
        self.wake()

    def wake(self) -> None:
        for waiter in self.waiters:
            waiter()

    def close(self) -> None:
        """Do nothing: the memory is released when this object is dropped."""
