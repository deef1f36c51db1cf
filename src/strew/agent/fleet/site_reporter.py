"""Adds to this node's announces what shows the fleet's sites: some near and far peers, and the
bytes of each artifact that came from other sites or went to them."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, Never

from msgspec.structs import replace

from strew.agent.driver import Driver
from strew.agent.observe.sampling import Sampler
from strew.discovery.announce.announcer import FIRST_INTERVAL_S, Nudge
from strew.discovery.announce.protocol import Announce, Holding
from strew.net.links.peer import PeerLink
from strew.protocol.messages import PeerId
from strew.tasks import next_beat
from strew.telemetry.site_map import LinkedPeer, SiteLinks, links_to_report

LOOKS_PER_INTERVAL: Final = 10
"""Looks for news in each interval of announces: every 3 s in a small fleet. Higher: `strew status`
is right sooner, and a fleet that starts announces more often."""


class SiteReporter:
    """Tells trackers of this node's links to other sites. `links` is a live view of the open links,
    and `site_rate` is the setting of that name."""

    def __init__(
        self,
        driver: Driver,
        links: Mapping[PeerId, PeerLink],
        sampler: Sampler,
        site_rate: int | None,
    ) -> None:
        self._driver = driver
        self._links = links
        self._sampler = sampler
        self._site_rate = float(site_rate or 0)
        self._announced = SiteLinks()
        self.interval_s = FIRST_INTERVAL_S
        """The interval of announces that a tracker set last."""

    def set_site_rate(self, site_rate: int | None) -> None:
        """Apply a new value of the setting `site_rate`."""
        self._site_rate = float(site_rate or 0)

    def site_links(self) -> SiteLinks:
        """The present report."""
        node = self._driver.node
        if node is None:
            return SiteLinks()
        near, far = (
            [
                LinkedPeer(peer, self._links[peer].zone, node.sites.rtt_s(peer))
                for peer in node.sites.peers(far=is_far)
                if peer in self._links
            ]
            for is_far in (False, True)
        )
        links = links_to_report(node.me, node.zone, near, far)
        return replace(links, rate_bytes_per_s=self._site_rate)

    def added_to(self, announce: Announce) -> Announce:
        """Add the report to an announce that is about to be sent."""
        self._announced, sampled = self.site_links(), self._sampler.all_stats
        holdings = tuple(
            [
                self._with_crossed(held) if held.artifact in sampled else held
                for held in announce.holdings
            ]
        )
        return replace(announce, site_links=self._announced, holdings=holdings)

    def _with_crossed(self, holding: Holding) -> Holding:
        entered_bytes, exited_bytes = self._sampler.crossed_bytes(holding.artifact)
        return replace(holding, entered_bytes=entered_bytes, exited_bytes=exited_bytes)

    async def keep(self) -> Never:
        """Announce early when the last report would give a wrong map; runs until cancelled."""
        while True:
            pause_s = max(FIRST_INTERVAL_S, self.interval_s) / LOOKS_PER_INTERVAL
            await next_beat(pause_s)
            if self.has_news():
                self._driver.tell(Nudge(pause_s))

    def has_news(self) -> bool:
        """Whether the last report is wrong or lacks something essential. It never is in a fleet
        with one site."""
        before, node = self._announced, self._driver.node
        if node is None or not (before.far or node.sites.peers(far=True)):
            return False
        now, is_far = self.site_links(), node.sites.is_far
        return (
            len(now.far) > len(before.far)
            or now.rate_bytes_per_s != before.rate_bytes_per_s
            or (bool(now.near) and now.near[0] not in before.near)
            or any(map(is_far, before.near))
            or any(peer in self._links and not is_far(peer) for peer, _ in before.far)
        )
