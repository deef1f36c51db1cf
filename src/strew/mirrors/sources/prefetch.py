"""Reads several parts at once, and gives their bytes in order."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncGenerator, Callable, Iterable
from contextlib import AbstractAsyncContextManager, aclosing
from typing import NamedTuple

from strew import clocks
from strew.errors import UnavailableError
from strew.tasks import Tasks

WINDOW_PARTS_MAX = 64
"""Parts that are begun and not yet given, however small they are."""

FEW_RANGES, RANGES_AT_ONCE = 3, 8
"""Ranges that are read at once. Lower: the link idles between requests; higher: see RangeTurns."""

TRIAL_RANGES, TRIAL_EVERY_RANGES = 12, 256
FASTER_RATIO = 1.25

Pieces = AsyncGenerator[bytes, None]

Turns = AbstractAsyncContextManager[None]
"""First come, first served, so that the first part never waits."""


class Segment(NamedTuple):
    """So many bytes, which `read` gives."""

    size_bytes: int
    read: Callable[[], Pieces]


class RangeTurns:
    """Lets few ranges of one length be read at once, and more where that is faster: if the source
    limits each connection, or is far away. If the link is the limit, more only fill its queue, and
    so delay what this node sends to the fleet. Turns are given in order."""

    def __init__(self, now: Callable[[], float] = clocks.monotonic_s) -> None:
        self.at_once = FEW_RANGES
        self._now = now
        self._free = asyncio.Semaphore(FEW_RANGES)
        self._surplus = 0
        """Turns that are not given again when they end."""
        self._ended = 0
        self._since_s: float | None = None
        self._few_s = 0.0

    async def __aenter__(self) -> None:
        await self._free.acquire()
        if self._since_s is None:
            self._since_s = self._now()

    async def __aexit__(self, *_: object) -> None:
        before, self._ended = self.at_once, (self._ended + 1) % TRIAL_EVERY_RANGES
        if self._ended in (0, TRIAL_RANGES, 2 * TRIAL_RANGES):
            self._next_phase()
        self._surplus += before - self.at_once - 1
        while self._surplus < 0:
            self._surplus += 1
            self._free.release()

    def _next_phase(self) -> None:
        """A trial with few, one with many, then the better of the two."""
        now_s = self._now()
        took_s, self._since_s = now_s - (self._since_s or 0.0), now_s
        if self._ended == TRIAL_RANGES:
            self._few_s, self.at_once = took_s, RANGES_AT_ONCE
        elif not self._ended or took_s * FASTER_RATIO > self._few_s:
            self.at_once = FEW_RANGES


class _Prefetch:
    """Reads one part in a task, up to `ahead_bytes` before its consumer."""

    def __init__(self, tasks: Tasks, part: Segment, turns: Turns, ahead_bytes: int) -> None:
        self.left_bytes = part.size_bytes
        """Not yet taken."""
        self._ahead_bytes = ahead_bytes
        self._pieces: asyncio.Queue[bytes | Exception | None] = asyncio.Queue()
        self._queued_bytes = 0
        self._taken = asyncio.Event()
        tasks.start(self._read(part, turns))

    async def _read(self, part: Segment, turns: Turns) -> None:
        try:
            async with turns, aclosing(part.read()) as pieces:
                async for piece in pieces:
                    self._pieces.put_nowait(piece)
                    self._queued_bytes += len(piece)
                    while self._queued_bytes > self._ahead_bytes:
                        self._taken.clear()
                        await self._taken.wait()
        except Exception as error:
            self._pieces.put_nowait(error)
        except asyncio.CancelledError:
            self._pieces.put_nowait(UnavailableError("the reading was stopped", hint="try again"))
            raise
        else:
            self._pieces.put_nowait(None)

    async def take(self) -> bytes | None:
        """The next piece; None at the end. Raises what reading raised."""
        piece = await self._pieces.get()
        if isinstance(piece, Exception):
            raise piece
        if piece is None:
            return None
        self._queued_bytes -= len(piece)
        self.left_bytes -= len(piece)
        self._taken.set()
        return piece


async def in_order(
    parts: Iterable[Segment], *, turns: Turns, window_bytes: int, ahead_bytes: int
) -> Pieces:
    """The bytes of all parts. Those that start within the next `window_bytes` are begun, each is
    read in a turn, and of each at most about `ahead_bytes` wait. An error comes at the place of its
    part."""
    window: deque[_Prefetch] = deque()
    remaining = iter(parts)
    upcoming, begun_bytes = next(remaining, None), 0
    async with Tasks() as tasks:
        while upcoming is not None or window:
            while upcoming is not None and len(window) < WINDOW_PARTS_MAX:
                if window and begun_bytes >= window_bytes:
                    break
                window.append(_Prefetch(tasks, upcoming, turns, ahead_bytes))
                begun_bytes += upcoming.size_bytes
                upcoming = next(remaining, None)
            if (piece := await window[0].take()) is None:
                begun_bytes -= window.popleft().left_bytes
            else:
                begun_bytes -= len(piece)
                yield piece
