"""Reads several parts at once, and gives their bytes in order."""

from __future__ import annotations

from collections import deque
from collections.abc import AsyncGenerator, Callable, Iterable
from contextlib import aclosing
from functools import partial
from typing import NamedTuple

from strew.mirrors.sources.turns import Turns
from strew.tasks import ReadAhead, Tasks

Pieces = AsyncGenerator[bytes, None]


Kept = Callable[[int, int], Pieces]
"""Gives what an earlier reading has left of the file between two offsets of the content: its
beginning, or all of it."""


class Segment(NamedTuple):
    """So many bytes, which `read` gives."""

    size_bytes: int
    read: Callable[[], Pieces]


async def resumed(
    kept: Kept,
    start: int,
    size_bytes: int,
    read: Callable[[int, Callable[[], Pieces]], Pieces],
) -> Pieces:
    """The file at the offset `start` of a content: what is kept of it, and then the rest. `read`
    gives that from an offset in the file, and gets a way to the bytes before."""
    offset = 0
    async with aclosing(kept(start, start + size_bytes)) as pieces:
        async for piece in pieces:
            offset += len(piece)
            yield piece
    if offset < size_bytes:
        async with aclosing(read(offset, partial(kept, start, start + offset))) as pieces:
            async for piece in pieces:
                yield piece


async def in_order(parts: Iterable[Segment], turns: Turns, range_bytes: int) -> Pieces:
    """The bytes of all parts. Those within the window of `turns` are begun, and of each at most
    about `range_bytes` wait. A longer part is a file that has ranges of its own. An error comes at
    the place of its part."""
    window: deque[tuple[int, ReadAhead]] = deque()
    remaining, begun_bytes = iter(parts), 0
    async with Tasks() as tasks:
        while True:
            while len(window) < turns.window and begun_bytes < turns.window * range_bytes:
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
                    turns.on_used(size_bytes)
