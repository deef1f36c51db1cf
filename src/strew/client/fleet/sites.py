"""The sites of a fleet, from the reports of its nodes."""

from collections.abc import Iterable, Sequence
from contextlib import suppress

import msgspec

from strew.api.client.client import NodeClient
from strew.api.formats.values import NodeReport
from strew.client.fleet.addresses import label_of
from strew.client.output.text import first_few, one_line
from strew.errors import StrewError
from strew.settings.quantity import format_rate_both

ASKED_MAX = 500
"""The most nodes that are asked for their sites. Without a tracker, the sites are found by asking
each node. In a larger fleet with long round trips, that takes longer than a request may."""

SETTERS_NAMED_MAX = 2


class Site(msgspec.Struct, frozen=True, kw_only=True):
    """One site of a fleet. `round_trips` are those to the other sites that were reported, the
    shortest first. `rate_bytes_per_s` is the lowest `site-rate` there, 0 without, and `rate_set_by`
    are the machines that have that value."""

    name: str
    machines: int
    zones: tuple[str, ...]
    round_trips: tuple["RoundTrip", ...]
    rate_bytes_per_s: float
    rate_set_by: tuple[str, ...]


class RoundTrip(msgspec.Struct, frozen=True):
    """The shortest round trip to another site."""

    site: str
    seconds: float


def sites_of(nodes: Iterable[NodeReport]) -> list[Site]:
    """All sites, by name; none if the fleet is one."""
    members: dict[str, list[NodeReport]] = {}
    trips_s: dict[str, dict[str, float]] = {}
    for node in nodes:
        if node.site:
            members.setdefault(node.site, []).append(node)
        for other, seconds in node.round_trips_s.items():
            for start, end in ((node.site, other), (other, node.site)):
                known = trips_s.setdefault(start, {})
                known[end] = min(seconds, known.get(end, seconds))
    limiting = {name: _limiting(machines) for name, machines in members.items()}
    return [
        Site(
            name=name,
            machines=len(members[name]),
            zones=tuple(sorted({node.zone for node in members[name] if node.zone})),
            round_trips=tuple(
                RoundTrip(*trip)
                for trip in sorted(trips_s.get(name, {}).items(), key=lambda trip: trip[::-1])
            ),
            rate_bytes_per_s=limiting[name][0].site_rate_bytes_per_s if limiting[name] else 0.0,
            rate_set_by=tuple(sorted(map(label_of, limiting[name]))),
        )
        for name in sorted(members)
    ]


def _limiting(machines: Sequence[NodeReport]) -> list[NodeReport]:
    """The machines with the lowest `site-rate` of a site."""
    lowest = min(filter(None, (node.site_rate_bytes_per_s for node in machines)), default=None)
    return [node for node in machines if node.site_rate_bytes_per_s == lowest]


def limit_lines(sites: Iterable[Site]) -> list[str]:
    """A sentence for each site that has a rate limit."""
    return [
        f"the site {one_line(site.name)} has site-rate "
        f"{format_rate_both(int(site.rate_bytes_per_s))}, "
        f"set by {first_few(site.rate_set_by, SETTERS_NAMED_MAX)}"
        for site in sites
        if site.rate_bytes_per_s
    ]


async def ask_for_sites(client: NodeClient, machines: int) -> list[NodeReport]:
    """Have a process ask the members that do not announce to it for their links, if it has a link
    to another site itself. Returns all nodes, or none if they were not asked."""
    if machines <= ASKED_MAX:
        with suppress(StrewError):  # a token that may not ask
            links = (await client.node()).site_links
            if links is not None and links.far:
                return await client.nodes(deployments=True)
    return []


def with_sites(nodes: Sequence[NodeReport], reports: Iterable[NodeReport]) -> list[NodeReport]:
    """The nodes, with the sites from the result of `ask_for_sites`."""
    found = {node.id: node for node in reports}
    return [
        msgspec.structs.replace(
            node,
            site=other.site,
            round_trips_s=other.round_trips_s,
            site_rate_bytes_per_s=other.site_rate_bytes_per_s,
        )
        if (other := found.get(node.id)) is not None
        else node
        for node in nodes
    ]
