"""Collects the state of a transfer, or of a whole fleet."""

from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Any

import msgspec
from msgspec.structs import replace

from strew.api.client.client import NodeClient
from strew.api.formats.lifetimes import LifetimesReport
from strew.api.formats.releases import ReleaseReport
from strew.api.formats.rows import ReleaseRow
from strew.api.formats.values import NodeReport, StateReport, SwarmNode, SwarmReport, state_word
from strew.api.formats.volumes import FleetPods, pods_of
from strew.client.connection import Found, connected, resolve
from strew.client.fleet.addresses import with_addresses
from strew.client.fleet.away import away_facts, away_from
from strew.client.fleet.board_stream import fetch_board
from strew.client.fleet.of_name import (
    is_in_hook,
    report_for,
    seeding,
    with_failed_hooks,
)
from strew.client.fleet.sites import ASKED_MAX, Site, ask_for_sites, sites_of, with_sites
from strew.client.fleet.volumes import volume_facts
from strew.content.image import Image, is_image_address, parse_image
from strew.content.reference import Link, Name, Reference, parse_name, parse_reference
from strew.discovery.announce.patterns import name_of
from strew.errors import DeniedError, NotFoundError, StrewError
from strew.protocol.messages import PeerId
from strew.protocol.prefetches import is_image_name, is_name_of
from strew.protocol.publication import Publication
from strew.protocol.releases import HOOK_RUNS, Release
from strew.settings.settings import Settings
from strew.telemetry.areas import AreaFigures
from strew.telemetry.view import MachineRow, TransferSummary

_ORDER = {"seeding": 0, "fetching": 1, "waiting": 2, "paused": 3, "failed": 4}


class TransferStatus(msgspec.Struct, frozen=True):
    """How far each machine is with an artifact. Of `nodes` the slowest are last."""

    found: Found
    report: SwarmReport
    nodes: list[SwarmNode]
    machines: Mapping[PeerId, MachineRow]
    away: list[NodeReport]
    conflicts: list[Publication]
    sites: list[AreaFigures]
    limited: list[Site]
    """The sites of the fleet that have a rate limit."""
    earlier_failures: list[tuple[ReleaseRow, Release]] = []
    """The machines on which the hook of this version has failed, and that want another one now."""

    def facts(self) -> dict[str, Any]:
        """The fields for --json."""
        return {
            "reference": self.found.reference,
            **msgspec.structs.asdict(self.report.summary),
            "conflicts": [msgspec.to_builtins(conflict) for conflict in self.conflicts],
            "nodes": [_facts(node) | _cause(self.machines.get(node.id)) for node in self.nodes],
            "away_nodes": away_facts(self.away),
            "earlier_failures": [
                {"node": row.id, "address": row.address, "name": row.host_name, "why": failure.line}
                for row, failure in self.earlier_failures
            ],
            "sites": msgspec.to_builtins(self.sites),
            "limited_sites": msgspec.to_builtins(self.limited),
        }


class FleetStatus(msgspec.Struct, frozen=True):
    """All nodes, and the transfers and active versions that a tracker knows."""

    nodes: list[NodeReport]
    away: list[NodeReport]
    transfers: list[TransferSummary]
    releases: list[ReleaseReport]
    protection: StateReport | None = None
    """The state of the fleet's protection; None if the token may not ask."""
    nodes_in_clear: list[NodeReport] = []
    silent: list[NodeReport] = []
    """The members that gossip, but neither announce here nor answer."""
    pods: list[FleetPods] = []

    @property
    def lifetimes(self) -> LifetimesReport:
        """What ends at the process that was asked; nothing if it does not say."""
        return (self.protection and self.protection.lifetimes) or LifetimesReport()

    def facts(self) -> dict[str, Any]:
        """The fields for --json."""
        return {
            "releases": [msgspec.to_builtins(r) for r in self.releases if r.is_activated],
            "troubles": [msgspec.to_builtins(row) for r in self.releases for row in r.troubles],
            "nodes": [msgspec.to_builtins(node) for node in self.nodes],
            "away_nodes": away_facts(self.away),
            "transfers": [msgspec.structs.asdict(transfer) for transfer in self.transfers],
            "sites": msgspec.to_builtins(sites_of(self.nodes)),
            "fleet_state": self.protection and state_word(self.protection.key_counts),
            "nodes_in_clear": [node.id for node in self.nodes_in_clear],
            "clients_in_clear": [],  # scripts read it, but no request is in clear
            "expiries": msgspec.to_builtins(list(self.lifetimes.expiries)),
            "quotas": msgspec.to_builtins(list(self.lifetimes.quotas)),
            "silent_nodes": [node.id for node in self.silent],
            **volume_facts(self.pods),
        }


async def names_of_image(client: NodeClient, image: Image) -> list[Name]:
    """The names of an image, whichever machines they are meant for, the newest last. Raises
    NotFoundError if it has none."""
    names = [
        parse_name(record.reference)
        for record in await client.names()
        if is_name_of(image, record.reference)
    ]
    if not names:
        raise NotFoundError(f"the image {image} is not published", hint="see 'strew ls'")
    return names


async def reference_in(text: str, settings: Settings) -> Reference:
    """A reference as people write it. The address of an image means its last push. Raises
    StrewError."""
    if not is_image_address(text):
        return parse_reference(text)
    image = parse_image(text)
    async with connected(settings) as client:
        return (await names_of_image(client, image))[-1]


async def find(client: NodeClient, wanted: Reference, *, trackerless: bool) -> Found:
    """Resolve a reference, without a check of its signature. Raises NotFoundError."""
    return await (_found_by_gossip(client, wanted) if trackerless else resolve(client, wanted))


async def transfer_status(
    client: NodeClient, wanted: Reference, *, trackerless: bool
) -> TransferStatus:
    """The present state; with `trackerless`, as known from gossip. Raises StrewError."""
    found = await find(client, wanted, trackerless=trackerless)
    swarm = client.gossip_swarm if trackerless else client.swarm
    report = await swarm(found.artifact)
    if await _ask_members(client, report.nodes):
        report = await swarm(found.artifact)
    watched = await fetch_board(client, found.artifact, trackerless=trackerless)
    rows = {row.id: row for row in watched.machines}
    is_shared = _is_shared(found.reference, report)
    whole = {node.id: (node.state, node.reason) for node in report.nodes}
    if not trackerless:
        with suppress(DeniedError):  # a token that may not list the machines
            report = await with_failed_hooks(report, client)
    if is_shared:
        report = await _only_of(found.reference, report, client, trackerless=trackerless)
    of_name = [] if trackerless else await _rows(client, found.reference)
    report = _with_hooks(report, of_name)
    unchanged = (node.id for node in report.nodes if (node.state, node.reason) == whole[node.id])
    rows = {peer: rows[peer] for peer in unchanged if peer in rows}
    listed = {node.id for node in report.nodes}
    # an artifact that is given by its id may have names, too
    named = found.reference or next(iter(report.references), "")
    named = next(filter(is_image_name, report.references), named)
    away = await away_from(client, named, listed) if named and not trackerless else []
    if is_shared and not trackerless:
        report = replace(report, summary=replace(report.summary, away=len(away)))
    nodes = sorted(with_addresses(report.nodes, client.address, away), key=_lag)
    lost = [c for c in await client.conflicts() if c.reference == found.reference]
    sites = watched.by_site()
    limited = await limited_sites(client, trackerless=trackerless) if sites else []
    failures = [
        (row, failure)
        for row in of_name
        for failure in row.earlier_failures
        if failure.artifact == found.artifact
    ]
    return TransferStatus(found, report, nodes, rows, away, lost, sites, limited, failures)


async def _rows(client: NodeClient, reference: str) -> list[ReleaseRow]:
    """The rows of a version's NAME. An image and a bare id have none."""
    if not reference or is_image_name(reference):
        return []
    return await client.release_rows(name_of(reference))


def _with_hooks(report: SwarmReport, rows: Iterable[ReleaseRow]) -> SwarmReport:
    """The report with the hook's result from the rows, on machines where its version is active."""
    old = report.summary
    active = {r.id: r for r in rows if r.wanted == old.artifact and r.state != "pending"}
    nodes = tuple(_with_hook(n, active[n.id]) if n.id in active else n for n in report.nodes)
    if nodes == report.nodes:
        return report
    from strew.tracker.view.summaries import summary_of  # takes long to import

    summary = summary_of(old.artifact, old.size_bytes, old.chunk_count, nodes)
    summary = replace(summary, missing=old.missing, away=old.away)
    return replace(report, nodes=nodes, summary=summary)


def _with_hook(node: SwarmNode, row: ReleaseRow) -> SwarmNode:
    """Add the state of a machine's hook to its report. What a machine reports of its files, such as
    a repair, comes before its hook."""
    if row.is_away or not (is_in_hook(node) or node.state == "seeding"):
        return node
    if row.state == "done":
        return seeding(node) if is_in_hook(node) else node
    if row.state == "failed":
        return replace(node, state="failed", reason=row.reason, done_s=None)
    return replace(node, state="fetching", reason=HOOK_RUNS, done_s=None)


def _is_shared(reference: str, report: SwarmReport) -> bool:
    """Whether the files of a version also have another NAME. The names of an image only say which
    machines it is meant for."""
    if not reference or any(map(is_image_name, report.references)):
        return False
    return any(name_of(other) != name_of(reference) for other in report.references)


async def _only_of(
    reference: str, report: SwarmReport, client: NodeClient, *, trackerless: bool
) -> SwarmReport:
    """A report without the machines that take part only for other names."""
    from strew.tracker.view.summaries import summary_of  # takes long to import

    own = await report_for(reference, report, client, trackerless=trackerless)
    # a machine that has left cannot be asked what it follows
    away = {node.id for node in await away_from(client, reference)} if not trackerless else ()
    nodes = tuple(
        replace(node, follows=True) if node.id in away else node
        for node, before in zip(own.nodes, report.nodes, strict=True)
        if node.follows or node.origin or node.id in away or not before.follows
    )
    old = report.summary
    summary = summary_of(old.artifact, old.size_bytes, old.chunk_count, nodes)
    missing = sum(node.state == "failed" and node.id in away for node in nodes)
    return replace(report, nodes=nodes, summary=replace(summary, missing=missing))


async def limited_sites(client: NodeClient, *, trackerless: bool = False) -> list[Site]:
    """The sites that have a rate limit; none if the caller may not list the machines."""
    with suppress(DeniedError):
        nodes = await (client.gossip_nodes() if trackerless else client.nodes())
        sites = sites_of(with_addresses(nodes, client.address, ()))
        return [site for site in sites if site.rate_bytes_per_s]
    return []


async def fleet_status(client: NodeClient, *, trackerless: bool) -> FleetStatus:
    """Like `transfer_status`, for a whole fleet."""
    nodes = await (client.gossip_nodes() if trackerless else client.nodes())
    if _lack_sites(nodes):
        nodes = with_sites(nodes, await ask_for_sites(client, len(nodes)))
    away = [] if trackerless else await client.away()
    # first: for these the process asks its members, and learns which versions they have deleted
    releases = [] if trackerless else await client.releases(with_pushed=True)
    transfers = [] if trackerless else await client.transfers()
    protection = None
    with suppress(DeniedError):  # a token that may not ask
        protection = await client.state()
    silent: set[PeerId] = set()
    asked = await _asked(client, nodes) if protection is not None and not trackerless else {}
    if protection is not None and asked:
        nodes = [replace(n, machine=n.machine or asked.get(n.id, n).machine) for n in nodes]
        silent = {n.id for n in nodes if n.id in asked and not (n.machine or n.lease_s)}
    nodes = with_addresses(nodes, client.address, away)
    in_clear = [node for node in nodes if node.machine and node.machine.plain_payload]
    unheard = [node for node in nodes if node.id in silent]
    reports = (replace(n, deployment=asked[n.id].deployment) if n.id in asked else n for n in nodes)
    pods = pods_of([*away, *reports])
    return FleetStatus(nodes, away, transfers, releases, protection, in_clear, unheard, pods)


async def _asked(client: NodeClient, nodes: list[NodeReport]) -> dict[PeerId, NodeReport]:
    """Have the process ask the nodes that do not announce to it for their machines and pods,
    which gossip does not carry. Returns all reports, or none if the nodes were not asked."""
    if len(nodes) <= ASKED_MAX and _lack_sites(nodes):
        with suppress(StrewError):  # a token that may not ask
            return {node.id: node for node in await client.nodes(deployments=True)}
    return {}


async def _ask_members(client: NodeClient, nodes: Sequence[SwarmNode]) -> bool:
    """Have the process ask its members for what gossip does not carry: their links, and whether
    those that lack an artifact have deleted it. Returns whether it did."""
    if len(nodes) <= ASKED_MAX and _lack_sites(node for node in nodes if node.state == "waiting"):
        with suppress(StrewError):  # a token that may not ask
            return bool(await client.nodes(deployments=True))
    return _lack_sites(nodes) and bool(await ask_for_sites(client, len(nodes)))


def _lack_sites(nodes: Iterable[NodeReport | SwarmNode]) -> bool:
    """Whether some nodes may be known by gossip alone, which does not carry their links: no time of
    an announce is known of them."""
    return any(not node.heard_s for node in nodes)


def _facts(node: SwarmNode) -> dict[str, Any]:
    """A node for --json, without its bitfield, which the HTTP API provides."""
    facts = msgspec.structs.asdict(node)
    del facts["have"]
    return facts


def _cause(row: MachineRow | None) -> dict[str, str]:
    """Cause and remedy for --json; empty if the machine is not slow."""
    if row is None:
        return {"cause": "", "why": "", "remedy": ""}
    return {"cause": row.cause, "why": row.why, "remedy": row.remedy}


async def _found_by_gossip(client: NodeClient, wanted: Reference) -> Found:
    """Resolve a reference through gossip. Raises NotFoundError."""
    if not isinstance(wanted, Name | Link):
        return Found(wanted, "", None)
    name = str(wanted.name if isinstance(wanted, Link) else wanted)
    for publication in await client.gossip_names():
        if publication.reference == name:
            return Found(publication.artifact, publication.reference, publication)
    raise NotFoundError(f"no node has reported {name}", hint="see 'strew ls'")


def _lag(node: SwarmNode) -> tuple[int, int, float]:
    """Sort key: the origin, then nodes in the order in which they finished, the slowest last."""
    rank = -1 if node.origin else _ORDER[node.state]
    return rank, -node.have_chunks, node.done_s or 0.0
