"""`strew status`: shows the progress of each node, and what slows it down."""

import asyncio
import sys
from collections.abc import Iterable, Mapping, Sequence
from operator import itemgetter
from typing import Annotated, Any

from strew import clocks
from strew.api.client.client import NodeClient
from strew.api.formats.lifetimes import SHOWN_S
from strew.api.formats.values import NodeReport, SwarmNode, SwarmReport
from strew.cli.call import command_app
from strew.cli.inputs.flags import (
    ClientFlags,
    ConfigFlags,
    OptionalReference,
    flag,
)
from strew.cli.inputs.own_node import configuration_beside_node
from strew.cli.signals import interruptible
from strew.cli.terminal.output import Output
from strew.cli.terminal.screen import Screen
from strew.cli.terminal.tables import table
from strew.cli.views.image_mirror import IDLE_MIRRORS
from strew.cli.views.lifetimes import expiry_text, quota_text, remedy_for, time_left
from strew.cli.views.live import LiveView
from strew.cli.views.releases import earlier_failure_lines, release_lines
from strew.cli.views.transfer import (
    done_of,
    reason_of,
    site_table,
    transfer_table,
    urgent_first,
    word_of,
)
from strew.cli.views.volumes import volume_lines
from strew.client.connection import connected
from strew.client.fleet.addresses import address_of, label_of, name_of
from strew.client.fleet.away import refusal_lines
from strew.client.fleet.sites import Site, limit_lines, sites_of
from strew.client.fleet.status import FleetStatus, find, fleet_status, reference_in, transfer_status
from strew.client.output.text import counted, first_few, one_line, travelled
from strew.content.reference import Reference
from strew.protocol.messages import PeerId
from strew.protocol.prefetches import is_image_name, is_mirror_pattern
from strew.protocol.publication import Publication
from strew.settings.quantity import format_duration, format_rate, format_size
from strew.telemetry.site_map import NOT_SHARING, STRETCHED_ZONE
from strew.telemetry.traffic import link_rates
from strew.telemetry.view import MachineRow
from strew.version import rank

app = command_app(
    "status",
    "Show the progress of each node for an artifact; slow nodes are last, with the cause. "
    "Without an artifact, list the releases, failures first, the nodes, what expires within "
    "30 days, the versions that pods use, and the transfers.",
)

WATCH_EVERY_S = 1.0

VERSIONS_NAMED_MAX = 5
"""Machines named for each older version."""

ENDS_SHOWN_MAX = 10
"""Tokens, signatures and CAs that get a line, those that end first."""

NAMED_MAX = 3
"""Zones and round trips that are named for each site."""

_AREA_COLUMN = 3
"""The column that says where a machine is: its site, or in a fleet of one site its zone."""


@app.default
async def status(
    reference: OptionalReference = None,
    /,
    *,
    watch: Annotated[
        bool,
        flag(
            "--watch",
            "Show live progress and slow nodes until Ctrl-C. Without a terminal, print a line "
            "every 30 s.",
        ),
    ] = False,
    trackerless: Annotated[
        bool, flag("--trackerless", "Use the nodes' gossip instead of the tracker.")
    ] = False,
    client: ClientFlags = ClientFlags(),
    file: ConfigFlags = ConfigFlags(),
    out: Output = Output(),
) -> None:
    """Show the swarm of an artifact, or all nodes."""
    settings = configuration_beside_node("client", file, client, reference=reference).settings
    wanted = await reference_in(reference, settings) if reference is not None else None
    async with interruptible(), connected(settings, wanted) as tracker:
        if watch and wanted is not None and not out.json:
            found = await find(tracker, wanted, trackerless=trackerless)
            showing = LiveView(Screen(sys.stdout), found.shown)
            try:
                await showing.run(tracker, found.artifact, trackerless=trackerless)
            finally:
                showing.draw_latest()
        screen = Screen(sys.stdout)
        while True:
            lines, facts = await _load(tracker, wanted, trackerless=trackerless)
            if not watch:
                break
            out.event("status", **facts)
            if not out.json and screen.is_due():
                screen.draw([((line, ""),) for line in lines])
            await asyncio.sleep(WATCH_EVERY_S)
    for line in lines:
        out.line(line)
    out.result(**facts)


async def _load(
    client: NodeClient, wanted: Reference | None, *, trackerless: bool
) -> tuple[list[str], dict[str, Any]]:
    """The current state, as lines and as JSON fields."""
    if wanted is None:
        fleet = await fleet_status(client, trackerless=trackerless)
        return _overview(fleet), fleet.facts()
    state = await transfer_status(client, wanted, trackerless=trackerless)
    lines = _swarm(state.found.shown, state.report, state.nodes, state.machines, state.away)
    lines += earlier_failure_lines(state.earlier_failures)
    if state.sites:
        lines += ["", *site_table(state.sites), *limit_lines(state.limited)]
    return [*lines, *map(_conflict, state.conflicts)], state.facts()


def _overview(fleet: FleetStatus) -> list[str]:
    away = sorted(fleet.away, key=lambda node: node.away_s)
    nodes = sorted(fleet.nodes, key=lambda node: node.site)
    silent = {node.id for node in fleet.silent}
    heard = [node for node in fleet.nodes if node.id not in silent]
    lines = release_lines(fleet.releases)
    lines += _fleet([*away, *nodes]) + _versions(heard) + _idle_mirrors(fleet.nodes)
    lines += _not_sharing(fleet.nodes) + _wrong_zones(fleet.nodes)
    lines += ["", *refused] if (refused := refusal_lines(away)) else []
    lines += _missing_trackers(away) + _in_clear(fleet)
    lines += _identities(fleet) + _lifetimes(fleet)
    lines += volume_lines(fleet.pods)
    if sites := sites_of(nodes):
        lines += ["", *_sites(sites), *limit_lines(sites)]
    if fleet.transfers:
        outside = [
            f"{one_line(transfer.reference)} {transfer.name}"
            for transfer in fleet.transfers
            if transfer.is_outside
        ]
        lines += ["", *transfer_table(urgent_first(fleet.transfers)), *outside]
    return lines


def _sites(sites: list[Site]) -> list[str]:
    rows = []
    for site in sites:
        zones = [zone.removeprefix(f"{site.name}/") for zone in site.zones if zone != site.name]
        trips = [f"{1000 * trip.seconds:.3g} ms to {trip.site}" for trip in site.round_trips]
        listed = (first_few(texts, NAMED_MAX) or "-" for texts in (zones, trips))
        rows.append((site.name, str(site.machines), *listed))
    return table(
        [("SITE", "MACHINES", "ZONES", "ROUND TRIP"), *rows],
        right=("MACHINES",),
        cuts=("ZONES", "ROUND TRIP", "SITE"),
        drops=("ZONES",),
    )


def _with_sites(
    titles: Sequence[str], rows: Iterable[Sequence[str]], sites: Sequence[str]
) -> list[Sequence[str]]:
    """The rows of a table below their titles, with a column for the sites if there are any."""
    if not any(sites):
        return [titles, *rows]
    place = titles.index("ZONE")
    return [
        (*row[:place], site or "-", *row[place:])
        for row, site in zip((titles, *rows), ("SITE", *sites), strict=True)
    ]


def _conflict(lost: Publication) -> str:
    return (
        f"{lost.reference} was published twice at the same time; {lost.artifact} was replaced: "
        "push it again to make it the current version"
    )


def _versions(nodes: list[NodeReport]) -> list[str]:
    """Which machines run which version, the newest first; empty if all run the same."""
    machines: dict[str, list[NodeReport]] = {}
    for node in nodes:
        version = node.machine.version if node.machine is not None else ""
        machines.setdefault(version, []).append(node)
    if len(machines) < 2:
        return []
    newest, *older = sorted(machines, key=rank, reverse=True)
    parts = [f"{newest} on {counted(len(machines[newest]), 'machine')}"]
    for version in older:
        named = ", ".join(_host_name(node) for node in machines[version][:VERSIONS_NAMED_MAX])
        more = ", ..." if len(machines[version]) > VERSIONS_NAMED_MAX else ""
        shown = version or "unknown"
        parts.append(f"{shown} on {len(machines[version])} ({named}{more})")
    return ["", f"versions: {one_line('; '.join(parts))}"]


def _missing_trackers(away: list[NodeReport]) -> list[str]:
    """Which trackers are away; empty if none is."""
    lines = [
        f"tracker {label_of(node)} is away; start it, or run 'strew forget {address_of(node)}'"
        for node in away
        if node.is_tracker and not node.is_refused
    ]
    return ["", *lines] if lines else []


def _idle_mirrors(nodes: list[NodeReport]) -> list[str]:
    """Which mirrors of images do little, and why; empty if all work."""
    lines = []
    for state, (cause, remedy) in IDLE_MIRRORS.items():
        if idle := [node for node in nodes if node.machine and node.machine.images == state]:
            lines.append(f"images on {_where(idle)}: {cause}; {remedy}")
    return ["", *lines] if lines else []


def _not_sharing(nodes: list[NodeReport]) -> list[str]:
    """Which machines reach no other of their site; empty if all do."""
    alone = [node for node in nodes if node.machine and node.machine.unreached]
    return ["", f"no sharing on {_where(alone)}: {'; '.join(NOT_SHARING)}"] if alone else []


def _wrong_zones(nodes: list[NodeReport]) -> list[str]:
    """Which machines are far from others of their zone; empty if none is. A machine that has
    travelled is far from the most, so it is named first."""
    counts = {node.id: len(node.machine.distant) for node in nodes if node.machine}
    apart = sorted((n for n in nodes if counts.get(n.id)), key=lambda node: -counts[node.id])
    return ["", f"check the zone on {_where(apart)}: {'; '.join(STRETCHED_ZONE)}"] if apart else []


def _in_clear(fleet: FleetStatus) -> list[str]:
    """Which machines do not encrypt, and why; empty if all do."""
    cause = "plain-payload leaves the files between such machines unencrypted"
    return (
        ["", f"in clear: {_where(fleet.nodes_in_clear)}; {cause}"] if fleet.nodes_in_clear else []
    )


def _identities(fleet: FleetStatus) -> list[str]:
    """Which machines have trouble with their certificates, and which do not say; empty if none."""
    troubled: dict[str, list[NodeReport]] = {}
    for node in fleet.nodes:
        if node.machine is not None and node.machine.certificate_trouble:
            troubled.setdefault(node.machine.certificate_trouble, []).append(node)
    causes = list(troubled.items())
    if len(causes) > NAMED_MAX:  # a cause may have a path or a date of its machine
        others = [node for _, nodes in causes[NAMED_MAX:] for node in nodes]
        causes[NAMED_MAX:] = [("other causes", others)]
    lines = [f"certificate trouble on {_where(nodes)}: {one_line(why)}" for why, nodes in causes]
    if fleet.silent:
        lines.append(f"no answer from {_where(fleet.silent)}: gossip arrives, but no announce")
    return ["", *(f"{line}; run 'strew doctor' there" for line in lines)] if lines else []


def _lifetimes(fleet: FleetStatus) -> list[str]:
    """What expires soon and does not renew itself, and the quotas that are nearly spent."""
    report, now_s = fleet.lifetimes, clocks.unix_s()
    ends = [end for end in report.ending() if end.what != "certificate"]  # those are by machine
    lines = [f"{expiry_text(end)}; {remedy_for(end.what)}" for end in ends[:ENDS_SHOWN_MAX]]
    if len(ends) > ENDS_SHOWN_MAX:
        lines.append(f"{len(ends) - ENDS_SHOWN_MAX} more expire later; --json lists them")
    hand_made = [
        (node.machine.hand_made_until_s - now_s, node)
        for node in fleet.nodes
        if node.machine is not None and 0 < node.machine.hand_made_until_s < now_s + SHOWN_S
    ]
    if hand_made:
        hand_made.sort(key=itemgetter(0))
        first = "the first " if len(hand_made) > 1 else ""
        where = _where([node for _, node in hand_made])
        lines.append(
            f"hand-made certificate on {where}: {first}{time_left(hand_made[0][0])}; "
            + remedy_for("certificate")
        )
    lines += (f"{quota_text(quota)}; {remedy_for(quota.what)}" for quota in report.nearly_spent())
    return ["", *lines] if lines else []


def _where(nodes: Sequence[NodeReport]) -> str:
    """Count and name machines, such as `5 machines (a, b, c and 2 more)`."""
    names = first_few(list(map(_host_name, nodes)), NAMED_MAX)
    return f"{counted(len(nodes), 'machine')} ({one_line(names)})"


def _host_name(node: NodeReport) -> str:
    return name_of(node) or node.host


def _follows(node: NodeReport) -> str:
    shown = ("images" if is_mirror_pattern(text) else text for text in node.follows)
    return ",".join(dict.fromkeys(shown)) or "-"


def _fleet(nodes: list[NodeReport]) -> list[str]:
    if not nodes:
        return ["no nodes have joined"]
    rows = [
        (
            node.id[:12],
            name_of(node) or "-",
            address_of(node),
            node.zone or "-",
            _follows(node),
            "-" if node.away_s else str(node.complete),
            "-" if node.away_s else str(node.fetching),
            f"{'refused' if node.is_refused else 'away'} {format_duration(node.away_s)}"
            if node.away_s
            else format_duration(max(0.0, node.up_s)),
        )
        for node in nodes
    ]
    titles = ("NODE", "NAME", "ADDRESS", "ZONE", "FOLLOWS", "HAS", "FETCHING", "UP")
    return table(
        _with_sites(titles, rows, [node.site for node in nodes]),
        right=("HAS", "FETCHING", "UP"),
        cuts=("NAME", "FOLLOWS", "ZONE", _AREA_COLUMN),
        drops=("NODE", "ZONE"),
    )


def _swarm(
    shown: str,
    report: SwarmReport,
    nodes: list[SwarmNode],
    machines: Mapping[PeerId, MachineRow],
    away: list[NodeReport],
) -> list[str]:
    summary = report.summary
    size = format_size(summary.size_bytes)
    is_image = any(map(is_image_name, report.references))
    if not is_image:
        size += f" in {counted(summary.chunk_count, 'chunk')}"
    head = f"{shown}  {size}: {done_of(summary, ' nodes have it')}"
    if summary.done_s_last is not None and summary.done == summary.total:
        head += f"; the last after {format_duration(summary.done_s_last)}"
    rows = [_row(node, summary.chunk_count, machines.get(node.id)) for node in nodes]
    if is_image:  # machines report no rates of it
        rows = [(*row[:6], "-", "-", *row[8:]) for row in rows]
    rows += [_away_row(node) for node in away]
    if not rows:
        return [head]
    sites = [node.site for node in nodes] + [""] * len(away)
    titles = ("NODE", "NAME", "ADDRESS", "ZONE", "STATE", "HAS", "IN", "OUT", "DONE")
    lines = table(
        _with_sites(titles, (row[:-1] for row in rows), sites),
        right=("HAS", "IN", "OUT", "DONE"),
        cuts=("NAME", "ZONE", _AREA_COLUMN),
        drops=("NODE", "OUT", "IN", "ZONE"),
        notes=[row[-1] for row in rows],
    )
    if summary.received_saved_bytes:
        received = travelled(summary.received_bytes, summary.received_saved_bytes)
        lines.append(f"all machines received {received}")
    return [head, *lines]


def _row(node: SwarmNode, chunk_count: int, machine: MachineRow | None) -> tuple[str, ...]:
    share = node.have_chunks / chunk_count if chunk_count else float(node.state == "seeding")
    why = node.reason
    state: str = "origin" if node.origin and node.state != "failed" else node.state
    if machine is not None and machine.cause:
        why = f"{word_of(machine)}: {reason_of(machine)}"
    elif machine is not None and state == "fetching":
        state = word_of(machine)
    if machine is not None and machine.state == "gone":
        state = "away"
    return (
        node.id[:12],
        node.name or "-",
        address_of(node),
        node.zone or "-",
        state,
        "-" if state == "verifying" else f"{100 * share:.1f} %",
        *map(format_rate, link_rates(node, node.received_bytes_per_s, node.sent_bytes_per_s)),
        "-" if node.done_s is None or node.origin else format_duration(node.done_s),
        why,
    )


def _away_row(node: NodeReport) -> tuple[str, ...]:
    why = node.trouble if node.is_refused else f"silent for {format_duration(node.away_s)}"
    where = name_of(node) or "-", address_of(node), node.zone or "-"
    return (node.id[:12], *where, "away", *4 * ("-",), why)
