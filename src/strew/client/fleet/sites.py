"""The sites of a fleet, from the reports of its nodes."""

from collections.abc import Iterable, Sequence
from contextlib import suppress

import msgspec

from strew.api.client.client import NodeClient
from strew.api.formats.values import NodeReport
from strew.errors import StrewError

ASKED_MAX = 500
"""Without a tracker, the sites are found by asking each node. In a larger fleet with long round
trips, that takes longer than a request may."""


class Site(msgspec.Struct, frozen=True, kw_only=True):
    """`round_trips` are those to the other sites that were reported, the shortest first."""

    name: str
    machines: int
    zones: tuple[str, ...]
    round_trips: tuple["RoundTrip", ...]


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
    return [
        Site(
            name=name,
            machines=len(members[name]),
            zones=tuple(sorted({node.zone for node in members[name] if node.zone})),
            round_trips=tuple(
                RoundTrip(*trip)
                for trip in sorted(trips_s.get(name, {}).items(), key=lambda trip: trip[::-1])
            ),
        )
        for name in sorted(members)
    ]


async def ask_for_sites(client: NodeClient, machines: int) -> list[NodeReport]:
    """Have a process ask the members that do not announce to it for their links, if it has a link
    to another site itself. Returns all nodes, or none if they were not asked."""
    if machines <= ASKED_MAX:
        with suppress(StrewError):  # a tracker without a node, or a token that may not ask
            links = (await client.node()).site_links
            if links is not None and links.far:
                return await client.nodes(deployments=True)
    return []


def with_sites(nodes: Sequence[NodeReport], reports: Iterable[NodeReport]) -> list[NodeReport]:
    """The nodes, with the sites from the result of `ask_for_sites`."""
    found = {node.id: node for node in reports}
    return [
        msgspec.structs.replace(node, site=other.site, round_trips_s=other.round_trips_s)
        if (other := found.get(node.id)) is not None
        else node
        for node in nodes
    ]
