"""Finds *stretched* links: those whose ends have one zone, and are too far apart for one site.

The zone still decides who shares with whom (strew.protocol.sites). But the user is warned, and the
chunks on such a link count as having crossed the site's link.

The kernel measures the round trips, so a busy process does not lengthen them. A queue does. So the
dialler measures only at rest, and the listener agrees only at rest. The queue of other traffic
rises and falls, so several measurements must agree with the shortest. A path over one switch, or
one that was ever short, is not stretched.
"""

from __future__ import annotations

import math
from collections.abc import Mapping

from msgspec import Struct, field

from strew.agent.driver import Driver
from strew.agent.fallbacks import Fallbacks
from strew.agent.links.shortcuts import Shortcuts
from strew.agent.observe.sampling import Sampler
from strew.api.formats.values import Fallback
from strew.discovery.announce.announcer import Nudge
from strew.limits.bounded import BoundedMap
from strew.logs import Logger
from strew.net.links.peer import PeerLink
from strew.net.sockets.paths import probed_rtt_s
from strew.protocol.messages import PeerId
from strew.protocol.paths import Stretched
from strew.protocol.sites import EVEN_MAX_S
from strew.protocol.zones import canonical
from strew.telemetry.site_map import STRETCHED_ZONE

AGREEING, AGREE_WITHIN_S, PROBES_MAX = 5, 0.003, 12
"""This many round trips must be this close to the shortest, out of at most this many."""

PROBING_MAX = 8
"""Links that are measured at once."""

AGAIN_AFTER_S = 300.0
"""A link is measured again after this time, if it has carried chunks meanwhile."""

ANNOUNCE_WITHIN_S = 2.0

REMEMBERED_MAX = 4096

_WARNING = Fallback("zone", *STRETCHED_ZONE)

_log = Logger(__name__)


class _Series(Struct):
    """The measurement of one link."""

    rtts_s: list[float] = field(default_factory=list)
    again_s: float = -math.inf
    ended_at_bytes: int = -1
    """What the link had carried when the last measurement ended."""


class ZoneCheck:
    """Keeps `PeerLink.is_stretched` and the warning right. `links` is a live view of the open
    links."""

    def __init__(
        self,
        driver: Driver,
        zone: str,
        links: Mapping[PeerId, PeerLink],
        fallbacks: Fallbacks,
        sampler: Sampler,
        shortcuts: Shortcuts,
    ) -> None:
        self._driver = driver
        self._zone = canonical(zone)
        self._links = links
        self._fallbacks = fallbacks
        self._sampler = sampler
        self._shortcuts = shortcuts
        self._series: dict[PeerLink, _Series] = {}
        self._probing: set[PeerLink] = set()
        self._short: BoundedMap[tuple[PeerId, str], None] = BoundedMap(REMEMBERED_MAX)
        """The peers that had a short round trip, each with its address."""
        self._carried_bytes = 0
        self._was_quiet = False
        """Whether no link carried a chunk between the last two looks."""
        self._is_warning = False

    def on_message(self, link: PeerLink, message: Stretched) -> None:
        """Handle the measurement that the dialler of a link has sent, or the listener's answer."""
        is_believed = link.dialled or link.is_stretched or self._is_at_rest()
        link.is_stretched = message.is_stretched and is_believed and self._is_long(link)
        if link.is_stretched:
            _log.info("a machine of this zone is far", host=link.host, rtt_s=round(link.rtt_s, 3))
        if not link.dialled:
            link.send(Stretched(0, link.is_stretched))

    def look(self) -> None:
        """Measure the links that may be stretched, and update the warning. Call this each
        second."""
        if not self._zone:
            return
        links = self._links.values()
        before, self._carried_bytes = self._carried_bytes, sum(map(_carried_bytes, links))
        self._was_quiet = before == self._carried_bytes
        known, self._series = self._series, {}
        for link in links:
            if link.rtt_s <= EVEN_MAX_S:
                self._short[link.peer, link.host] = None
            if not self._is_long(link):
                if link.is_stretched:
                    link.is_stretched = False
                    link.send(Stretched(0, is_stretched=False))
            elif link.dialled:
                series = self._series[link] = known.get(link) or _Series()
                if self._is_due(link, series):
                    self._probing.add(link)
                    self._driver.spawn(self._probe(link, series))
        if any(link.is_stretched for link in links) != self._is_warning:
            self._is_warning = not self._is_warning
            self._fallbacks.set(_WARNING, holds=self._is_warning)
            self._driver.tell(Nudge(ANNOUNCE_WITHIN_S))

    def _is_at_rest(self) -> bool:
        return self._was_quiet and not self._sampler.under_way

    def _is_long(self, link: PeerLink) -> bool:
        """Whether a link within the zone has never had the round trip of a site."""
        return (
            link.rtt_s > EVEN_MAX_S
            and link.tunnel_rtt_s is None
            and canonical(link.zone) == self._zone != ""
            and (link.peer, link.host) not in self._short
        )

    def _is_due(self, link: PeerLink, series: _Series) -> bool:
        return (
            _carried_bytes(link) > series.ended_at_bytes
            and self._driver.now() >= series.again_s
            and link not in self._probing
            and len(self._probing) < PROBING_MAX
            and self._is_at_rest()
            and not self._shortcuts.is_on_switch(link.host)
        )

    async def _probe(self, link: PeerLink, series: _Series) -> None:
        assert link.sockets is not None
        try:
            host, port, *_ = link.sockets[0].getpeername()
            rtt_s = await probed_rtt_s(host, port, EVEN_MAX_S)
        except OSError:  # the link has just ended
            return
        finally:
            self._probing.discard(link)
        if rtt_s <= EVEN_MAX_S:
            self._short[link.peer, link.host] = None
            return
        series.rtts_s.append(rtt_s)
        limit_s = min(link.rtt_s, *series.rtts_s) + AGREE_WITHIN_S
        is_steady = sum(each <= limit_s for each in series.rtts_s) >= AGREEING
        if is_steady:
            link.send(Stretched(0, is_stretched=True))
        if is_steady or len(series.rtts_s) >= PROBES_MAX:
            series.rtts_s.clear()
            series.again_s = self._driver.now() + AGAIN_AFTER_S
            series.ended_at_bytes = _carried_bytes(link)


def _carried_bytes(link: PeerLink) -> int:
    return link.received_bytes + link.sent_bytes
