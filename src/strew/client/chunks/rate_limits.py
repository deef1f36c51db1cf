"""Keeps `rate-down` and `site-rate` for what is read over HTTP.

A reader cannot slow down an answer, and does not know whether it will be packed. So each request
pays for the whole length of its chunk, and the next one waits for that. What packing has saved is
given back, and pays for later requests."""

import asyncio
import math
from collections.abc import Awaitable, Callable
from contextlib import suppress

from strew import clocks
from strew.net.sockets.limits import ByteRate
from strew.settings.settings import Settings
from strew.settings.timetable import rate_now

HEADERS_BYTES = 300
"""About the headers of an answer, which may be longer than the patch in it."""


class Limit:
    """Lets requests pass a rate limit, in the order in which they came."""

    def __init__(self) -> None:
        self.bucket = ByteRate(None, clocks.monotonic_s)
        self._lock = asyncio.Lock()
        self._given_back = asyncio.Event()
        self._credit_bytes = 0
        """What was given back beyond the debt. The bucket cannot hold it."""

    async def take(self, size_bytes: int) -> None:
        """Wait until the earlier requests are paid for, and pay for this many bytes."""
        async with self._lock:
            wait_s = self.bucket.wait_s()
            with suppress(TimeoutError):  # also if others use the bucket meanwhile
                while wait_s:
                    self._given_back.clear()
                    async with asyncio.timeout(wait_s):
                        await self._given_back.wait()
                    wait_s = self.bucket.wait_s()
            credit_bytes = min(self._credit_bytes, size_bytes)
            self._credit_bytes -= credit_bytes
            self.bucket.wait_s()  # brings it up to date
            self.bucket.take(size_bytes - credit_bytes)

    def give_back(self, saved_bytes: int) -> None:
        """Give back bytes that were paid for, but that packing or a refusal has kept off the
        link."""
        size_bytes = max(0, saved_bytes - HEADERS_BYTES)
        debt_bytes = math.ceil(self.bucket.wait_s() * (self.bucket.rate_bytes_per_s or 0.0))
        self.bucket.take(-min(size_bytes, debt_bytes))
        self._credit_bytes += max(0, size_bytes - debt_bytes)
        self._given_back.set()


class RateLimits:
    """The limits of all readers that share it."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self.down, self._site = Limit(), Limit()

    async def towards(self, is_far: Callable[[], Awaitable[bool]]) -> list[Limit]:
        """The limits that apply now to a machine, which may be in another site."""
        rates = {self.down: rate_now(self._settings.rate_down_bytes_per_s)}
        if (rate := rate_now(self._settings.site_rate_bytes_per_s)) and await is_far():
            rates = {self._site: rate, **rates}
        for limit, rate in rates.items():
            if limit.bucket.rate_bytes_per_s != rate:
                limit.bucket.set_rate(rate)
        return [limit for limit, rate in rates.items() if rate is not None]
