"""Limits the chunks that a reader requests at once, by the rate and the round trip that it sees.

A request takes a round trip in which its connection carries nothing. So a path is only full if
rate × round trip is in flight. As in BBR (Cardwell et al., ACM Queue 14, 2016), the window is a
multiple of the best recent rate times the round trip. While the window limits the
rate, it grows by that multiple with each measurement; queues do not make it grow.
"""

import asyncio
import math
from collections import deque
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

REQUESTS_MIN, REQUESTS_MAX = 4, 96
"""Chunks in flight at once."""

GAIN = 3.0
"""The window as a multiple of rate × round trip. Lower: it opens slowly, and connections that are
still in slow start leave the path idle; higher: longer queues."""

FIRST_BYTES_PER_S, FIRST_REQUESTS_MAX = 10e6, 64
"""The rate that is assumed until one is measured, and the most requests for that. Higher: on a slow
link the first chunks come in larger lumps."""

RATE_ROUND_TRIPS, RATE_MIN_S = 4, 0.05
"""A rate is measured over this many round trips, and at least this time. Lower: chunks that end
together seem to be a quick link."""

RATES_KEPT, RATES_FIRST = 8, 2
"""How many of the last rates the best rate is chosen from, and how many first rates say little
because connections are in slow start."""


class RequestWindow:
    """Limits the requests that are in flight. Requests start in the order in which they were made.
    `chunk_bytes` is their usual size."""

    def __init__(self, chunk_bytes: float, bytes_max: int) -> None:
        self._chunk_bytes = max(1.0, chunk_bytes)
        self.most = min(REQUESTS_MAX, max(REQUESTS_MIN, int(bytes_max / self._chunk_bytes)))
        self._rates: deque[float] = deque(maxlen=RATES_KEPT)
        self._round_trip_s = 0.0
        self._first_bytes = 0.0
        """The window until the first rates are measured. It grows with each round trip."""
        self._full_rates = 0
        """How many rates were measured with a full window. Others only show the reader's pace."""
        self._was_full = True
        self._in_flight = 0
        self._waiting: deque[asyncio.Future[None]] = deque()
        self._slots: dict[object, asyncio.Future[None]] = {}
        """The slots, by the task that has each or waits for it."""
        self._since_s: float | None = None
        """When the measurement of the next rate began; None before the first chunk."""
        self._received_bytes = self._saved_bytes = 0
        self._link_rate = 0.0

    @property
    def link_rate(self) -> float | None:
        """The best rate at which bytes have crossed the link; None until that is measured. Packing
        lowers later rates, so it never falls."""
        return self._link_rate if self._full_rates >= RATES_FIRST else None

    @property
    def path_bytes(self) -> int:
        """What should be in flight to fill the path; little within a site."""
        path_bytes = GAIN * max(self._rates, default=0.0) * self._round_trip_s
        is_first = self._full_rates < RATES_FIRST
        return round(max(path_bytes, self._first_bytes) if is_first else path_bytes)

    @property
    def requests(self) -> int:
        """How many requests may be in flight."""
        return min(self.most, max(REQUESTS_MIN, math.ceil(self.path_bytes / self._chunk_bytes)))

    @property
    def is_full(self) -> bool:
        """Whether a request waits for its slot."""
        return bool(self._waiting)

    def set_round_trip(self, seconds: float) -> None:
        """Set the round trip to the machine that is asked now; 0 if unknown. Then the shortest time
        of a request stands for it."""
        self._round_trip_s = seconds
        assumed_bytes = GAIN * FIRST_BYTES_PER_S * seconds
        self._first_bytes = min(assumed_bytes, FIRST_REQUESTS_MAX * self._chunk_bytes)
        self._admit()

    def on_chunk(
        self, size_bytes: int, requested_s: float, now: float, saved_bytes: int = 0
    ) -> None:
        """Count a received chunk for the rate. Packing has kept `saved_bytes` of it off the
        link."""
        self._round_trip_s = min(self._round_trip_s or math.inf, now - requested_s)
        if self._since_s is None or self._since_s < requested_s - self._period_s:
            self._since_s = requested_s  # the reader has paused
            self._received_bytes = self._saved_bytes = 0
        self._received_bytes += size_bytes
        self._saved_bytes += saved_bytes
        self._was_full &= self.is_full
        if self._full_rates < RATES_FIRST and now - self._since_s >= self._round_trip_s > 0.0:
            early_bytes = GAIN * self._received_bytes * self._round_trip_s / (now - self._since_s)
            self._first_bytes = max(self._first_bytes, early_bytes)
        if now - self._since_s >= self._period_s:
            self._rates.append(self._received_bytes / (now - self._since_s))
            self._full_rates += self._was_full
            link_bytes = self._received_bytes - self._saved_bytes
            self._link_rate = max(self._link_rate, link_bytes / (now - self._since_s))
            self._since_s, self._was_full = now, True
            self._received_bytes = self._saved_bytes = 0
        self._admit()

    @property
    def _period_s(self) -> float:
        return max(RATE_MIN_S, RATE_ROUND_TRIPS * self._round_trip_s)

    @asynccontextmanager
    async def slot(self) -> AsyncIterator[None]:
        """Wait until another request may be in flight. A task that has a slot already goes on with
        that, and ends it here."""
        task = asyncio.current_task()
        if task not in self._slots:
            self._slots[task] = asyncio.get_running_loop().create_future()
            self._waiting.append(self._slots[task])
            self._admit()
        try:
            await self._slots[task]
            yield
        finally:
            if (admitted := self._slots.pop(task, None)) is not None:
                self._in_flight -= not admitted.cancelled()
                self._admit()

    def _admit(self) -> None:
        most = self.requests
        while self._waiting and self._in_flight < most:
            admitted = self._waiting.popleft()
            if not admitted.cancelled():
                self._in_flight += 1
                admitted.set_result(None)
