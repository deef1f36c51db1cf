"""What nodes last reported besides artifacts: links, bans and events; and the view of one
machine."""

from __future__ import annotations

from collections import deque
from collections.abc import Collection, Mapping
from typing import Final

from strew.api.formats.values import MachineView, NodeReport
from strew.limits.bounded import BoundedMap
from strew.protocol.messages import PeerId
from strew.telemetry.board import Board
from strew.telemetry.protocol import LINKS_OVER_S, Downlink, LinkTelemetry, Telemetry, Uplink
from strew.telemetry.rows import Row, rounded
from strew.telemetry.stragglers import FINE
from strew.telemetry.traffic import counts_of
from strew.telemetry.view import (
    EVENTS_SHOWN_MAX,
    MachineBan,
    MachineEvent,
    MachineNeighbour,
    MachineSwarm,
)

NODES_MAX: Final = 20_000
"""Nodes kept, those that reported last; as many as a tracker keeps."""

EVENTS_ALL_MAX: Final = 100_000
"""Events of all nodes, some 20 MB: the more nodes, the fewer events of each."""

EVENTS_EACH_MIN: Final = 5

FRESH_S: Final = 2 * LINKS_OVER_S
"""Older links and bans are not shown. Every report has them, and in the largest fleets a node sends
one in this time."""


class ReportingNode:
    """The last report of one node. Times are unix seconds of the tracker's clock."""

    __slots__ = ("bans", "events", "links", "reported_s")

    def __init__(self) -> None:
        self.reported_s = 0.0
        self.links: tuple[LinkTelemetry, ...] = ()
        self.bans: tuple[MachineBan, ...] = ()
        self.events: deque[MachineEvent] = deque()


class ReportingNodes:
    """All nodes that sent reports, the latest last."""

    def __init__(self) -> None:
        self._nodes: BoundedMap[PeerId, ReportingNode] = BoundedMap(NODES_MAX)

    def add(self, telemetry: Telemetry, now: float) -> None:
        """Take a report; its events are dated by this process's clock."""
        reporter = self._nodes.get(telemetry.node) or ReportingNode()
        self._nodes[telemetry.node] = reporter
        reporter.reported_s = now
        reporter.links = telemetry.links
        reporter.bans = tuple(
            MachineBan(id=ban.peer, reason=ban.reason, for_s=ban.for_s) for ban in telemetry.bans
        )
        events = reporter.events
        for event in telemetry.events:
            events.append(MachineEvent(at_unix_s=now - event.ago_s, text=event.text))
        most = max(EVENTS_EACH_MIN, min(EVENTS_SHOWN_MAX, EVENTS_ALL_MAX // len(self._nodes)))
        while len(events) > most:
            events.popleft()

    def drop_old(self, now: float) -> None:
        """Drop links and bans that are no longer shown; those of 20,000 nodes take 200 MB."""
        for reporter in self._nodes.values():
            if now - reporter.reported_s <= FRESH_S:
                break  # they are in the order of their reports
            reporter.links, reporter.bans = (), ()

    def get(self, peer: PeerId) -> ReportingNode | None:
        """The last report of a node."""
        return self._nodes.get(peer)

    def links(self, now: float) -> Mapping[PeerId, tuple[LinkTelemetry, ...]]:
        """The links of all nodes, without old reports."""
        return {
            peer: reporter.links
            for peer, reporter in self._nodes.items()
            if reporter.links and now - reporter.reported_s <= FRESH_S
        }

    def bans(self, now: float) -> Mapping[PeerId, tuple[int, str]]:
        """How many nodes have banned each peer, and one of their reasons."""
        found: dict[PeerId, tuple[int, str]] = {}
        for reporter in self._nodes.values():
            if now - reporter.reported_s > FRESH_S:
                continue
            for ban in reporter.bans:
                count, reason = found.get(ban.id, (0, ban.reason))
                found[ban.id] = (count + 1, reason)
        return found

    def count_recent(self, now: float, within_s: float) -> int:
        """How many nodes sent a report in this time."""
        count = 0
        for reporter in reversed(self._nodes.values()):
            if now - reporter.reported_s > within_s:
                break
            count += 1
        return count


def machine_view(
    peer: PeerId,
    node: NodeReport | None,
    boards: Collection[Board],
    reporter: ReportingNode | None,
    now: float,
) -> MachineView | None:
    """Everything known of a machine; None if there is nothing."""
    parts = [(board, row) for board in boards if (row := board.row(peer)) is not None]
    if node is None and not parts and reporter is None:
        return None
    lags = [row for _, row in parts if row.verdict.cause]
    verdict = lags[-1].verdict if lags else FINE
    latest_s = max(
        (row.reported_s for _, row in parts), default=now - (node.heard_s if node else 0.0)
    )
    return MachineView(
        node=node,
        id=peer,
        cause=verdict.cause,
        why=verdict.why,
        remedy=verdict.remedy,
        silent_s=round(max(0.0, now - latest_s), 1),
        swarms=[_swarm(board, row) for board, row in reversed(parts)],
        neighbours=_neighbours(boards, reporter, now),
        bans=list(reporter.bans) if reporter is not None else [],
        events=list(reporter.events)[: -EVENTS_SHOWN_MAX - 1 : -1] if reporter else [],
    )


def _swarm(board: Board, row: Row) -> MachineSwarm:
    facts, telemetry = board.facts, row.telemetry
    return MachineSwarm(
        artifact=facts.artifact,
        reference=facts.references[0] if facts.references else "",
        name=facts.name,
        state=row.state,
        reason=row.reason,
        have_chunks=row.have_chunks,
        chunk_count=facts.chunk_count,
        cells=row.cells(),
        received_bytes_per_s=rounded(row.received_bytes_per_s),
        sent_bytes_per_s=rounded(row.sent_bytes_per_s),
        down=_shares(row.down, Downlink),
        up=_shares(row.up, Uplink),
        **counts_of(row.traffic),
        received_near_bytes=telemetry.received_near_bytes if telemetry is not None else 0,
        received_far_bytes=telemetry.received_far_bytes if telemetry is not None else 0,
        reused_bytes=row.reused_bytes,
        bad_chunks=telemetry.bad_chunks if telemetry is not None else 0,
        neighbours=telemetry.neighbours if telemetry is not None else 0,
        nowhere=telemetry.nowhere if telemetry is not None else 0,
        hash_s=telemetry.hash_s if telemetry is not None else 0.0,
        write_s=telemetry.write_s if telemetry is not None else 0.0,
        elapsed_s=telemetry.elapsed_s if telemetry is not None else 0.0,
        done_s=row.done_s(facts.published_unix_s),
    )


def _shares(shares: tuple[float, ...], names: type[Downlink] | type[Uplink]) -> dict[str, float]:
    return {
        state.name.lower(): round(share, 3) for state, share in zip(names, shares, strict=False)
    }


def _neighbours(
    boards: Collection[Board], reporter: ReportingNode | None, now: float
) -> list[MachineNeighbour]:
    if reporter is None or now - reporter.reported_s > FRESH_S:
        return []
    found = []
    for link in reporter.links:
        rows = (row for board in boards if (row := board.row(link.peer)) is not None)
        row = next(rows, None)
        found.append(
            MachineNeighbour(
                id=link.peer,
                host=row.host if row is not None else "",
                port=row.port if row is not None else 0,
                zone=row.zone if row is not None else "",
                sent_bytes=link.sent_bytes,
                received_bytes=link.received_bytes,
            )
        )
    return sorted(found, key=lambda link: -(link.sent_bytes + link.received_bytes))
