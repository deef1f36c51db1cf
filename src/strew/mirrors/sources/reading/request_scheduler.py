"""How many requests one reading has at its source at a time.

More requests are faster if the source limits each connection, or is far away. If the link or this
machine is the limit, they only fill queues, and delay what this node sends to the fleet. So their
number rises while that pays, and falls when the source objects. The rate is measured in *rounds* of
as many parts as run at once.
"""

from __future__ import annotations

import asyncio
import heapq
import itertools
from collections.abc import AsyncIterator, Callable, Generator
from contextlib import asynccontextmanager
from functools import partial
from typing import NamedTuple

from strew import clocks

STEPS = (1, 2, 3, 8, 24, 64)
FEW = 3
"""A reading begins with this many requests, and has fewer only if the source objects."""

GAIN_EXPONENT = 0.4
"""A step to N times the requests is kept if it gains this power of N: half as much again from 3 to
8. Lower: chance leads to steps that fill queues; higher: more of a link stays unused."""

REST_PARTS = 256
"""Each search delays the fleet a little, so the next one waits at least for this many parts."""

REST_ROUNDS_MIN, REST_ROUNDS_MAX = 16, 128
"""The rounds between two searches for the best step; the time doubles after each. Lower: more time
is spent on wrong steps; higher: a change of the source or the link is noticed later."""

SPARE_PARTS = 16
"""Parts in memory besides those that are read. Lower: one slow request stops the others sooner."""

SHORT_BYTES = 256 << 10
"""A shorter part counts as this long, because its request costs more time than its bytes."""


_POSITION_BITS = 40


class _Rates(NamedTuple):
    """The rates of one round. Parts are used in bursts, so that rate can exceed the link's. The
    rate of arrival can exceed this machine's while the window fills."""

    arrived: float
    used: float


Search = Generator[None, _Rates, None]


class RequestScheduler:
    """Gives permits at the source to the parts of one reading, to the earliest part first."""

    def __init__(self) -> None:
        self.at_once = FEW
        self.is_starting = True
        """While this is true, ranges are short, so that rounds end soon."""
        self._positions = itertools.count()
        self._running = self._falls = 0
        self._waiting: list[tuple[int, asyncio.Future[None]]] = []
        self._rest_rounds = REST_ROUNDS_MIN
        self._begin(self._search())

    @property
    def window(self) -> int:
        """How many parts may be begun and not yet used."""
        return self.at_once + SPARE_PARTS

    def next_position(self, rank: int = 0) -> int:
        """The position in the queue for one more part, which keeps it for all its requests. Parts
        of a file with a lower `rank` go first, or a later file that keeps failing could take all
        permits."""
        return (rank << _POSITION_BITS) + next(self._positions)

    @asynccontextmanager
    async def permit(self, position: int) -> AsyncIterator[Callable[[], bool]]:
        """Wait for a permit. The caller gets a function to call if the source objects, which says
        whether fewer requests follow."""
        given = asyncio.get_running_loop().create_future()
        heapq.heappush(self._waiting, (position, given))
        self._give()
        try:
            await given
            yield partial(self._fall, self._falls)
        finally:
            if not given.cancel() and not given.cancelled():
                self._running -= 1
                self._give()

    def on_arrived(self, size_bytes: int) -> None:
        """Count bytes that the source has sent."""
        self._arrived_bytes += size_bytes

    def on_used(self, size_bytes: int) -> None:
        """Count a part whose bytes were all passed on."""
        self._parts += 1
        self._used_bytes += max(size_bytes, SHORT_BYTES)
        self._arrived_bytes += max(0, SHORT_BYTES - size_bytes)
        if self._parts >= self.at_once and (took_s := clocks.monotonic_s() - self._since_s) > 0:
            self._searching.send(_Rates(self._arrived_bytes / took_s, self._used_bytes / took_s))
            self._begin_round()

    def _give(self) -> None:
        while self._waiting and self._running < self.at_once:
            _, given = heapq.heappop(self._waiting)
            if not given.cancelled():
                self._running += 1
                given.set_result(None)

    def _fall(self, falls: int) -> bool:
        """Lower the number of requests after one was refused that began after this many `falls`.
        All requests that run at one time cost only one step."""
        if self._falls == falls and self.at_once > 1:
            self._falls += 1
            self.at_once = _below(self.at_once)
            self._begin(self._search(rests_first=True))
        return self._falls > falls

    def _begin(self, search: Search) -> None:
        self._searching = search
        next(search)
        self._begin_round()

    def _begin_round(self) -> None:
        self._since_s = clocks.monotonic_s()
        self._parts = self._arrived_bytes = self._used_bytes = 0
        self._give()

    def _search(self, *, rests_first: bool = False) -> Search:
        if rests_first:
            yield from self._rest()
        while True:
            yield from self._climb()
            yield from self._rest(REST_PARTS)
            if (before := self.at_once) > FEW:
                self.at_once = _below(before)
                for _ in range(-(-before // self.at_once)):  # until what was begun is used
                    yield

    def _climb(self) -> Search:
        rates = yield
        for step in STEPS[STEPS.index(self.at_once) + 1 :]:
            wanted = rates.arrived * (step / self.at_once) ** GAIN_EXPONENT
            self.at_once = step
            # the first round of a step also opens its connections, so it gets a second one
            if min(rates := (yield)) < wanted and min(rates := (yield)) < wanted:
                self.at_once = _below(step)
                return

    def _rest(self, parts: int = 0) -> Search:
        self.is_starting = False
        for _ in range(max(self._rest_rounds, parts // self.at_once)):
            yield
        self._rest_rounds = min(REST_ROUNDS_MAX, 2 * self._rest_rounds)


def _below(step: int) -> int:
    return STEPS[STEPS.index(step) - 1]
