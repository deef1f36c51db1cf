"""Notices when BBR or a limit is not in effect on the links of a process."""

from collections.abc import Callable, Mapping

from strew.agent.fallbacks import Fallbacks
from strew.api.formats.values import Fallback
from strew.net.links.pacing import Pacer
from strew.net.links.peer import PeerLink
from strew.protocol.messages import PeerId
from strew.protocol.sites import NEAR_S
from strew.protocol.zones import canonical

NO_BBR = Fallback(
    "bbr",
    "the kernel refuses BBR, so a link to another site is slower if it loses packets",
    "run 'modprobe tcp_bbr' as root, check that net.ipv4.tcp_allowed_congestion_control has bbr, "
    "and restart strew",
)
ONE_SITE = Fallback(
    "limits",
    "site-rate limits nothing, as all known machines count as one site",
    "give the sites zones that differ above the last level, such as dc/all and office/all",
)


class LinkWatch:
    """Begins and ends the fallbacks that concern links. `links` is a live view of the open links.
    `tracker` gives the node of the tracker that answered last, unless that is this process."""

    def __init__(
        self,
        zone: str,
        links: Mapping[PeerId, PeerLink],
        pacer: Pacer,
        tracker: Callable[[], PeerId | None],
        fallbacks: Fallbacks,
    ) -> None:
        self._zone = canonical(zone)
        self._links = links
        self._pacer = pacer
        self._tracker = tracker
        self._fallbacks = fallbacks
        self._knows_other_site = False

    @property
    def has_work(self) -> bool:
        """Whether `look` may find anything although no limit is set."""
        return self._knows_other_site or any(link.is_far for link in self._links.values())

    def look(self) -> None:
        """Update the fallbacks from the open links. Call this repeatedly. Idle links end, so their
        absence ends no fallback."""
        links, pacer, fallbacks = self._links.values(), self._pacer, self._fallbacks
        if far := [link for link in links if link.is_far]:
            self._knows_other_site = True
            fallbacks.set(NO_BBR, holds=any(link.lacks_bbr for link in far))
        if self._knows_other_site or not pacer.has_site_rate:
            fallbacks.end(ONE_SITE)
        elif any(map(self._may_cross, links)):
            fallbacks.begin(ONE_SITE)

    def _may_cross(self, link: PeerLink) -> bool:
        """Whether chunks of a near link may have crossed what the user takes for a site's link. In
        a large site most machines have no far link, so only that to the tracker tells."""
        if self._tracker() not in (None, link.peer):
            return False
        is_same_place = self._zone and self._zone == canonical(link.zone) and link.rtt_s <= NEAR_S
        return bool(link.received_bytes or link.sent_bytes) and not is_same_place
