"""When large transfers give way to a small one between sites.

Taking turns on each connection (strew.net.payload.send_queue) is not enough there. A large transfer
uses many connections of many machines, and fills a queue in which each message of the small one
waits. So large transfers nearly stop while a small one passes.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable

from strew.limits.token_bucket import TokenBucket

SMALL_BYTES = 4 << 20
"""An artifact of up to this size is small."""

SLOW_BYTES_PER_S = 4 << 20
"""A faster link does not give way: that would lose more than the small transfer gains."""

JOIN_S, PASS_S = 1.0, 3.0
"""A small transfer has `JOIN_S` to find a receiver in another site, and `PASS_S` to end. Higher:
the chunks of large transfers seem late, and are requested twice."""

TIME_RATIO, BURST_S = 0.2, 6.0
"""Large transfers give way for at most this share of the time, after this many seconds."""

IsAwaited = Callable[[], bool | None]
"""Whether a transfer still has to cross a link between sites; None if no other site takes part."""


class Passing:
    """The small transfers that one machine knows of, and the time that it may still give them."""

    def __init__(self, now: float) -> None:
        self.transfers: dict[Hashable, tuple[float, IsAwaited]] = {}
        """The small transfers, each with the time at which it began."""
        self._seconds = TokenBucket.full(TIME_RATIO, BURST_S, now)

    def begin(self, transfer: Hashable, is_awaited: IsAwaited, now: float) -> None:
        """Add a small transfer that may be about to cross, if enough time is left to give."""
        if not self.transfers:
            self._seconds = self._seconds.spent(now, 0.0)
        if self._seconds.tokens >= JOIN_S:
            self.transfers.setdefault(transfer, (now, is_awaited))

    def review(self, now: float) -> None:
        """Forget the transfers that have ended or had their time."""
        self._seconds = self._seconds.spent(
            now, now - self._seconds.at_s if self.transfers else 0.0
        )
        for transfer, (began_s, is_awaited) in list(self.transfers.items()):
            limit_s = {True: PASS_S, None: JOIN_S, False: 0.0}[is_awaited()]
            if now - began_s >= limit_s or self._seconds.tokens <= 0.0:
                del self.transfers[transfer]
