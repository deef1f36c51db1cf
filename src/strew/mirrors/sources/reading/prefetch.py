"""Reads several parts at once, and gives their bytes in order."""

from __future__ import annotations

from collections import deque
from collections.abc import AsyncGenerator, Callable, Iterable
from typing import NamedTuple

from strew.mirrors.sources.reading.request_scheduler import RequestScheduler
from strew.tasks import ReadAhead, Tasks

Pieces = AsyncGenerator[bytes, None]


class Segment(NamedTuple):
    """A part of `size_bytes`, whose bytes `read` gives."""

    size_bytes: int
    read: Callable[[], Pieces]


async def in_order(
    parts: Iterable[Segment], scheduler: RequestScheduler, range_bytes: int
) -> Pieces:
    """The bytes of all parts. Those within the window of `scheduler` are begun, and of each at most
    about `range_bytes` wait. A longer part is a file that has ranges of its own. An error comes at
    the position of its part."""
    window: deque[tuple[int, ReadAhead]] = deque()
    remaining, begun_bytes = iter(parts), 0
    async with Tasks() as tasks:
        while True:
            while len(window) < scheduler.window and begun_bytes < scheduler.window * range_bytes:
                if (part := next(remaining, None)) is None:
                    break
                window.append((part.size_bytes, ReadAhead(tasks, part.read(), range_bytes)))
                begun_bytes += part.size_bytes
            if not window:
                return
            size_bytes, first = window[0]
            for piece in (pieces := await first.take()):
                begun_bytes -= len(piece)
                yield piece
            if not pieces:
                window.popleft()
                begun_bytes -= size_bytes - first.taken_bytes
                if size_bytes <= range_bytes:
                    scheduler.on_used(size_bytes)
