"""Whether a link is slower than packing, and how much time a record may take on it.

Limits that users have set are known. The rate of the network comes from the kernel, which measures
it whether or not the processor is busy. Only chunks that are sent as they are give samples, because
a short record passes a traffic shaper at any rate. So a transfer begins with a few of those.
"""

from __future__ import annotations

import math
from collections import deque
from itertools import islice

from strew.net.links.peer import PeerLink
from strew.net.sockets.limits import ByteRate
from strew.net.sockets.paths import is_own_address
from strew.packing.packer import QUICK, Effort, thorough_at

QUICK_BYTES_PER_S, THOROUGH_BYTES_PER_S = 50e6, 16e6
"""Each effort is used on links up to this rate for each core. A core makes quick patches at about
60 MB/s and thorough ones at 20 MB/s, and compresses at 100 MB/s or more."""

UNPACKING_BYTES_PER_S = 150e6
"""No quicker link gets records made for it. A receiver decodes in one thread, at 200 to 500
MB/s."""

SAMPLES = 32
"""A link is fast only after this many samples, because a traffic shaper lets a burst pass first."""

SLOW_SAMPLES = 3
"""Before it has SAMPLES samples, a link is slow after this many slow samples in a row. A patch of 1
% leaves room for only a few whole chunks. If the uplink is fast and the link has been, such samples
more likely mean that the receiver waits for its processor."""

HIGH_SAMPLES = 4
"""With enough samples, the rate of a link is the fourth highest of the last samples, so that
neither a burst nor a receiver that waits for its processor counts."""

UNMEASURED_CHUNKS = 16
"""A link that is known to be fast sends this many chunks between two looks at it."""

MEASURED_FOR_S = 600.0
"""After this time a slow link is measured again."""


class _Samples:
    """The last rates of a link, or of all links of this node, in bytes/s. Up to `slow_rate` the
    first few suffice."""

    def __init__(self, slow_rate: float) -> None:
        self.slow_rate = slow_rate
        self._rates: deque[float] = deque(maxlen=SAMPLES)
        self._rate: float | None = None
        self._added_s = -math.inf

    def add(self, rate: float, now: float, *, is_uplink_fast: bool) -> None:
        rates = self._rates
        self._expire(now)
        rates.append(rate)
        self._added_s = now
        if len(rates) == SAMPLES:
            self._rate = sorted(rates)[-HIGH_SAMPLES]
        elif self._rate is None and len(rates) >= SLOW_SAMPLES:
            last = max(islice(reversed(rates), SLOW_SAMPLES))
            was_fast = is_uplink_fast and sum(r > self.slow_rate for r in rates) >= HIGH_SAMPLES
            self._rate = last if last <= self.slow_rate and not was_fast else None

    def rate(self, now: float) -> float | None:
        """The measured rate; None if it is too early to tell, or the samples are too old."""
        self._expire(now)
        return self._rate

    def is_fast(self, slow_rate: float) -> bool:
        """Whether there are enough samples, and the last one is above a rate."""
        return len(self._rates) == SAMPLES and self._rates[-1] > slow_rate

    def _expire(self, now: float) -> None:
        if now - self._added_s >= MEASURED_FOR_S:
            self._rates.clear()
            self._rate = None


class LinkSpeeds:
    """Measures the links of a node that has this many cores for packing."""

    def __init__(self, uplink: ByteRate, cores: int) -> None:
        self._uplink = uplink
        self._cores = cores
        self._slow_rate = _slow_rate(cores)
        self._by_link: dict[PeerLink, _Samples] = {}
        """The links whose rate was ever needed."""
        self.fast: dict[PeerLink, int] = {}
        """The links that need no look now, each with the number of chunks until the next."""
        self._of_all = {is_far: _Samples(self._slow_rate) for is_far in (False, True)}
        """The samples of all near and of all far links. They stand in for a link that has too few
        of its own."""

    def forget(self, link: PeerLink) -> None:
        """Forget a link that is closed."""
        self._by_link.pop(link, None)
        self.fast.pop(link, None)

    def on_sent(self, link: PeerLink, now: float) -> None:
        """Sample the rate of a link after a chunk was sent as it is. Connections that send at the
        same time share the uplink, so a sample is the rate of one, times their number."""
        if link in self.fast:
            self.fast[link] -= 1
            if self.fast[link]:
                return
            del self.fast[link]
        if link not in self._by_link:
            return
        rate = link.delivery_rate or math.inf
        if rate <= self._slow_rate:
            rate *= 1 + sum(other.is_sending for other in self._by_link if other is not link)
        is_uplink_fast = (self._of_all[link.is_far].rate(now) or 0.0) > self._slow_rate
        for samples in self._samples_of(link):
            samples.add(rate, now, is_uplink_fast=is_uplink_fast)

    def rate_of(self, link: PeerLink, peer_limit: float, now: float) -> float | None:
        """The rate of a link in bytes/s; None if it must be measured first. `peer_limit` is the
        peer's limit for downloads, or 0."""
        measured = next(filter(None, (each.rate(now) for each in self._samples_of(link))), None)
        if link.tunnel_rtt_s is not None:  # the kernel cannot measure it, and ssh costs as much
            measured = self._slow_rate
        limits = (measured, peer_limit, self._uplink.rate_bytes_per_s, link.rate_limit)
        rate = min(filter(None, limits), default=math.inf)
        if rate > self._slow_rate and self._samples_of(link)[0].is_fast(self._slow_rate):
            self.fast.setdefault(link, UNMEASURED_CHUNKS)
        return rate if measured or rate <= self._slow_rate else None

    def is_limited(self, link: PeerLink, peer_limit: float) -> bool:
        """Whether a user has set a limit that applies to a link."""
        return any((peer_limit, self._uplink.rate_bytes_per_s, link.rate_limit))

    def _samples_of(self, link: PeerLink) -> tuple[_Samples, ...]:
        """The samples that apply to a link. A link within this machine says nothing about the
        uplink. It is slow only if it leads into a tunnel, so its first samples do not suffice."""
        if link not in self._by_link:
            self._by_link[link] = _Samples(0.0 if is_own_address(link.host) else self._slow_rate)
        own = self._by_link[link]
        return (own, self._of_all[link.is_far]) if own.slow_rate else (own,)

    def effort_at(self, rate: float | None) -> Effort | None:
        """The effort that pays at a rate; None if packing does not, or the rate is not known."""
        return effort_at(rate, self._cores) if rate is not None else None


def effort_at(rate: float, cores: int) -> Effort | None:
    """The effort that pays at a rate with this many cores; None if packing does not."""
    if rate > _slow_rate(cores):
        return None
    return thorough_at(rate / cores) if rate / cores <= THOROUGH_BYTES_PER_S else QUICK


def _slow_rate(cores: int) -> float:
    return min(cores * QUICK_BYTES_PER_S, UNPACKING_BYTES_PER_S)
