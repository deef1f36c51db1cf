"""Finds the sites of a fleet, for display.

Each node knows which of its linked peers are in its site (strew.protocol.sites), and reports a few
peers of both kinds. A site is a connected component of the near links. Machines are told apart by
their ids, so those behind one NAT address are no special case.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from ipaddress import ip_address
from typing import Annotated, Final, NamedTuple

import msgspec

from strew.protocol.addresses import is_loopback
from strew.protocol.messages import PeerId
from strew.protocol.publication import PeerText, Seconds
from strew.protocol.zones import canonical, common_zone, parent_of
from strew.telemetry.protocol import Rate
from strew.telemetry.steps import ROWS, Steps

NEAR_REPORTED, FAR_REPORTED = 4, 6
"""Peers in a report, some 40 bytes each. Fewer near ones: a large site may be shown as two; fewer
far ones: more round trips between small sites are unknown."""

NOT_SHARING: Final = (
    "machines of a site cannot reach each other, so each downloads its own copy",
    "open the TCP port of the nodes between them; if they are in different places, give each place "
    "its own zone",
)
"""Cause and remedy, for the log, `strew doctor` and `strew status`."""

STRETCHED_ZONE: Final = (
    "machines of one zone are too far apart for one site, so what they share crosses its link",
    "give each place its own zone, and none to a machine that travels; if they are in one place, "
    "let the nodes reach each other without the tunnel",
)
"""Cause and remedy for a zone that round trips contradict."""

_LISTED: Final = msgspec.Meta(max_length=16)
"""The length limit of a list of peers."""


class SiteLinks(msgspec.Struct, frozen=True, omit_defaults=True, kw_only=True):
    """Some of a node's linked peers: `near` ones in its site, the lowest id first, and `far` ones
    with their round trips. `rate_bytes_per_s` is the setting `site-rate`, 0 without."""

    near: Annotated[tuple[PeerText, ...], _LISTED] = ()
    far: Annotated[tuple[tuple[PeerText, Seconds], ...], _LISTED] = ()
    rate_bytes_per_s: Rate = 0.0


class LinkedPeer(NamedTuple):
    """The other end of a link."""

    id: PeerId
    zone: str
    rtt_s: float


def links_to_report(
    me: PeerId, zone: str, near: Iterable[LinkedPeer], far: Iterable[LinkedPeer]
) -> SiteLinks:
    """Choose peers so that the reports of all nodes together show the sites.

    Near peers are those with the lowest ids, which all machines of a site tend to agree on. They
    are from other zones if possible, as machines of one zone are joined anyway. Each node prefers
    other far peers, and no two with the same zone and round trip, which are likely in one site."""
    closest = sorted(near, key=lambda peer: (bool(zone) and peer.zone == zone, peer.id))
    kinds: dict[tuple[str, str], LinkedPeer] = {}
    others = []
    for peer in sorted(far, key=lambda peer: (peer.id < me, peer.id)):
        kind = (parent_of(peer.zone) or peer.zone, f"{peer.rtt_s:.2g}")
        if kinds.setdefault(kind, peer) is not peer:
            others.append(peer)
    chosen = [*kinds.values(), *others][:FAR_REPORTED]
    return SiteLinks(
        near=tuple(peer.id for peer in closest[:NEAR_REPORTED]),
        far=tuple((peer.id, round(peer.rtt_s, 4)) for peer in chosen),
    )


class SiteMember(NamedTuple):
    """A machine. `links` is None if they are not known. One that `follows` names is likely to stay,
    unlike the node of a command."""

    id: PeerId
    host: str
    port: int
    zone: str = ""
    host_name: str = ""
    follows: bool = True
    links: SiteLinks | None = None


class SiteMap(msgspec.Struct, frozen=True):
    """The sites of a fleet, by name. All is empty if the fleet is one site."""

    sites: Mapping[PeerId, str] = msgspec.field(default_factory=dict)
    """The site of each machine, without machines of which nothing is known."""
    rates: Mapping[str, float] = msgspec.field(default_factory=dict)
    """The configured rate of a site's link: the lowest of its machines."""

    def site_of(self, peer: PeerId) -> str:
        """The name of a machine's site; empty if it is unknown, or the only one."""
        return self.sites.get(peer, "")

    def round_trips_s(self, peer: PeerId, links: SiteLinks | None) -> dict[str, float]:
        """The round trips from a machine to other sites, as far as it reported them."""
        found: dict[str, float] = {}
        own = self.site_of(peer)
        for other, rtt_s in links.far if links is not None and own else ():
            site = self.site_of(other)
            if site not in ("", own):
                found[site] = min(rtt_s, found.get(site, rtt_s))
        return found


ONE_SITE: Final = SiteMap()


class _Components:
    """Union-find with path halving (Tarjan, van Leeuwen: Worst-case analysis of set union
    algorithms, JACM 31, 1984)."""

    def __init__(self) -> None:
        self._parents: dict[str, str] = {}

    def __contains__(self, key: str) -> bool:
        return key in self._parents

    def root(self, key: str) -> str:
        parents = self._parents
        parents.setdefault(key, key)
        while parents[key] != key:
            parents[key] = parents[parents[key]]
            key = parents[key]
        return key

    def join(self, one: str, other: str) -> None:
        self._parents[self.root(one)] = self.root(other)


def site_map_of(members: Sequence[SiteMember]) -> Steps[SiteMap]:
    """Join the reports of all machines. There are several sites only if a far link connects two
    components: those of one site may just have no link at the moment."""
    if not any(member.links is not None and member.links.far for member in members):
        return ONE_SITE
    components = yield from _join(members)
    roots: dict[PeerId, str] = {}
    groups: dict[str, list[SiteMember]] = {}
    for count, member in enumerate(members, 1):
        key = _zone_key(member) if member.zone else member.id
        if key in components:
            roots[member.id] = components.root(key)
            groups.setdefault(roots[member.id], []).append(member)
        if count % ROWS == 0:
            yield
    if not any(
        roots.get(other, roots[member.id]) != roots[member.id]
        for member in members
        if member.links is not None
        for other, _ in member.links.far
    ):
        return ONE_SITE
    names = yield from _names(list(groups.values()))
    sites, rates = {}, {}
    for name, group in zip(names, groups.values(), strict=True):
        sites.update({member.id: name for member in group})
        configured = [member.links.rate_bytes_per_s for member in group if member.links]
        if any(configured):
            rates[name] = min(filter(None, configured))
    return SiteMap(sites, rates)


def _join(members: Sequence[SiteMember]) -> Steps[_Components]:
    """The components of all machines that reported a link, or were reported as near. Machines of
    one zone are in one site."""
    components = _Components()
    for count, member in enumerate(members, 1):
        if member.links is not None:
            for other in member.links.near:
                components.join(member.id, other)
            if member.links.far:
                components.root(member.id)
        if count % ROWS == 0:
            yield
    for count, member in enumerate(members, 1):
        if member.zone and member.id in components:
            components.join(member.id, _zone_key(member))
        if count % ROWS == 0:
            yield
    return components


def _zone_key(member: SiteMember) -> str:
    return f"zone {canonical(member.zone)}"


def _names(groups: Sequence[Sequence[SiteMember]]) -> Steps[list[str]]:
    """For each site, the first of its possible names that no other site has."""
    possible = []
    for group in groups:
        possible.append((yield from _possible_names(group)))
    uses = Counter(name for names in possible for name in set(names))
    return [next(name for name in names if name and uses[name] == 1) for names in possible]


def _possible_names(group: Sequence[SiteMember]) -> Steps[tuple[str, ...]]:
    """The zone that all its zones are in, its lowest host name, address and id."""
    zone = common_zone({member.zone for member in group if member.zone})
    lasting = [member for member in group if member.follows] or group
    host_name = min((member.host_name for member in lasting if member.host_name), default="")
    first = lasting[0]
    for start in range(0, len(lasting), ROWS):
        first = min(first, *lasting[start : start + ROWS], key=_address_order)
        yield
    host = f"[{first.host}]" if ":" in first.host else first.host
    return zone, host_name, first.host, f"{host}:{first.port}", f"{host}#{first.id[:6]}", first.id


def _address_order(member: SiteMember) -> tuple[bool, bytes, int, str]:
    """Sort key of machines by address, with loopback addresses last. A tracker knows the nodes of
    its own machine by a loopback address, which says little."""
    try:
        packed = ip_address(member.host).packed
    except ValueError:
        packed = member.host.encode()
    return is_loopback(member.host), packed, member.port, member.id
