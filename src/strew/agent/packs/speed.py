"""Whether a link is slower than packing, and how much time a record may take on it.

Limits that users have set are known. The rate of the network comes from the kernel, which measures
it whether or not the processor is busy. Only chunks that are sent as they are give samples, because
a short record passes a traffic shaper at any rate. So a transfer begins with a few of those.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Mapping
from weakref import WeakKeyDictionary

from strew.packing.packer import Effort
from strew.protocol.messages import PeerId
from strew.transfer.limits import ByteRate
from strew.transfer.peer import PeerLink

QUICK_BYTES_PER_S, THOROUGH_BYTES_PER_S = 50e6, 16e6
"""Each effort is used on links up to this rate for each thread. One thread packs about twice as
quickly as that on a 2 GHz core."""

UNPACKING_BYTES_PER_S = 150e6
"""No quicker link gets records made for it. A receiver decodes in one thread, at 200 to 500
MB/s."""

SAMPLES = 3
"""A link is slow after so many slow samples in a row. Higher: more chunks travel unpacked; lower: a
moment of congestion counts."""

MEASURED_FOR_S = 600.0
"""After this time a slow link is measured again."""


class _Samples:
    """The last rates of a link, or of all links of this node."""

    def __init__(self) -> None:
        self._rates: deque[float] = deque(maxlen=SAMPLES)
        self._added_s = -math.inf

    def add(self, rate: float, now: float) -> None:
        if now - self._added_s >= MEASURED_FOR_S:
            self._rates.clear()
        self._rates.append(rate)
        self._added_s = now

    def rate(self, now: float) -> float | None:
        """The highest one, in bytes/s; None if too few are recent."""
        is_known = len(self._rates) == SAMPLES and now - self._added_s < MEASURED_FOR_S
        return max(self._rates) if is_known else None


class LinkSpeeds:
    """Measures the links of a node that packs with so many threads. `links` is a live view."""

    def __init__(self, links: Mapping[PeerId, PeerLink], uplink: ByteRate, threads: int) -> None:
        self._links = links
        self._uplink = uplink
        self._threads = threads
        self._by_link: WeakKeyDictionary[PeerLink, _Samples] = WeakKeyDictionary()
        self._of_all = _Samples()
        """These stand for links that have too few of their own."""

    def on_sent(self, link: PeerLink, now: float) -> None:
        """A chunk was sent as it is. Connections that send at the same time share the uplink, so a
        sample is the rate of one, times their number."""
        rate = link.delivery_rate or math.inf
        if rate <= UNPACKING_BYTES_PER_S:
            rate *= 1 + sum(other.is_sending for other in self._links.values() if other is not link)
        if link not in self._by_link:
            self._by_link[link] = _Samples()
        self._by_link[link].add(rate, now)
        self._of_all.add(rate, now)

    def rate_of(self, link: PeerLink, peer_limit: float, now: float) -> float | None:
        """The rate of a link in bytes/s; None if it must be measured first. `peer_limit` is the
        peer's limit for downloads, or 0."""
        own = self._by_link.get(link)
        measured = (own.rate(now) if own is not None else None) or self._of_all.rate(now)
        limits = (measured, peer_limit, self._uplink.rate_bytes_per_s, link.rate_limit)
        rate = min(filter(None, limits), default=math.inf)
        return rate if measured or self.effort_at(rate) else None

    def effort_at(self, rate: float | None) -> Effort | None:
        """The effort that pays at a rate; None if packing does not, or the rate is not known."""
        if rate is None or rate > min(self._threads * QUICK_BYTES_PER_S, UNPACKING_BYTES_PER_S):
            return None
        return Effort.THOROUGH if rate <= self._threads * THOROUGH_BYTES_PER_S else Effort.QUICK
