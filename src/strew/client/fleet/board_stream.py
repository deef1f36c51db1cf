"""Client for the board of a transfer: fetches it, then follows its changes.

A process that keeps no board of the transfer only has a report of the swarm. That is polled every
second and converted to a board."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import aclosing, suppress
from functools import partial

import msgspec

from strew.api.client.client import NodeClient
from strew.api.formats.values import SwarmNode, SwarmReport
from strew.client.fleet.waiting import FAILOVER, NO_ANSWER, retrying
from strew.content.digest import ArtifactId
from strew.errors import NotFoundError, ProtocolError
from strew.telemetry.board_copy import BoardCopy
from strew.telemetry.series import Rates
from strew.telemetry.view import BoardChange, BoardView, MachineRow, Totals

POLL_EVERY_S = 1.0
"""How often the report of a swarm is polled. The report of 1000 machines has 360 kB; polling more
often would load the tracker."""

RECONNECT_S = 0.5

_change_decoder = msgspec.json.Decoder(BoardChange)


async def fetch_board(
    client: NodeClient, artifact: ArtifactId, *, trackerless: bool = False
) -> BoardCopy:
    """The current state of the transfer; with `trackerless`, as known from gossip. Raises
    NotFoundError or UnavailableError."""
    board, _ = await _fetch(client, artifact, trackerless=trackerless)
    return board


async def _fetch(
    client: NodeClient, artifact: ArtifactId, *, trackerless: bool
) -> tuple[BoardCopy, bool]:
    """The board, and whether the process sends its changes."""
    if trackerless:
        return board_of(artifact, await client.gossip_swarm(artifact)), False
    try:
        return BoardCopy(await client.board(artifact)), True
    except NotFoundError:
        return board_of(artifact, await client.swarm(artifact)), False


async def follow_board(
    client: NodeClient, artifact: ArtifactId, *, trackerless: bool = False
) -> AsyncIterator[BoardCopy]:
    """Yield the state of the transfer after each change; does not end. Raises NotFoundError if the
    transfer is unknown, UnavailableError if the process does not answer for a minute."""
    fetch, retried = partial(_fetch, client, artifact, trackerless=trackerless), NO_ANSWER
    while True:
        board, has_changes = await retrying(fetch, retried)
        retried = FAILOVER
        yield board
        if has_changes:
            with suppress(*FAILOVER.errors):
                async for changed in _changes(client, artifact, board):
                    yield changed
        await asyncio.sleep(RECONNECT_S if has_changes else POLL_EVERY_S)


async def _changes(
    client: NodeClient, artifact: ArtifactId, board: BoardCopy
) -> AsyncIterator[BoardCopy]:
    """Apply changes to the board, until one does not fit or the connection ends."""
    events = client.events(kinds=("board",), artifact=artifact, last_event_id=str(board.event_id))
    async with aclosing(events):
        async for event in events:
            if event.kind == "open":
                if b'"resumed":true' not in event.data.replace(b" ", b""):
                    board = BoardCopy(await client.board(artifact))
                    yield board
            elif event.kind == "board":
                try:
                    change = _change_decoder.decode(event.data)
                    moved = event.id.isdigit() and board.apply(int(event.id), change)
                except (msgspec.DecodeError, ProtocolError):
                    return  # the caller fetches a new board
                if moved:
                    yield board


# --- without a board -----------------------------------------------------------------------------


def board_of(artifact: ArtifactId, report: SwarmReport) -> BoardCopy:
    """Convert a report of the swarm to a board. Cells, causes and bound are missing; the ETA is
    calculated from the machines' rates."""
    zones = sorted({node.zone for node in report.nodes})
    zone_indexes = {zone: number for number, zone in enumerate(zones)}
    counted = [node for node in report.nodes if not node.origin]
    done_s = sorted(node.done_s for node in counted if node.done_s is not None)
    view = BoardView(
        event_id=0,
        now_s=-1.0,
        published_unix_s=report.published_s or 0.0,
        artifact=artifact,
        references=list(report.references),
        name="",
        size_bytes=report.summary.size_bytes,
        chunk_count=report.summary.chunk_count,
        columns=0,
        progress=_progress(report, counted),
        zones=zones,
        machines=[_row(node, zone_indexes[node.zone]) for node in report.nodes],
        times_s=done_s,
        previous=None,
        rates=Rates([], [], [], []),
        flows=[],
    )
    return BoardCopy(view)


def _progress(report: SwarmReport, counted: list[SwarmNode]) -> Totals:
    summary = report.summary
    whole = summary.total * summary.chunk_count
    share = summary.have_chunks / whole if whole else 1.0
    total_bytes = summary.total * summary.size_bytes
    done_bytes = int(share * total_bytes)
    rate = sum(node.received_bytes_per_s for node in counted if node.state == "fetching")
    from_origin = sum(node.received_origin_bytes for node in counted)
    received = max(1, summary.received_bytes)
    left_bytes = total_bytes - done_bytes
    eta_s = left_bytes / rate if rate > 0.0 and left_bytes else None
    over = summary.following_done + summary.following_failed >= summary.following
    return Totals(
        total=summary.total,
        done=summary.done,
        failed=summary.failed,
        paused=summary.paused,
        fetching=summary.fetching,
        waiting=summary.waiting,
        done_bytes=done_bytes,
        total_bytes=total_bytes,
        eta_s=None if over else eta_s,
        rate_bytes_per_s=rate,
        origin_rate_bytes_per_s=sum(n.sent_bytes_per_s for n in report.nodes if n.origin),
        origin_sent_ratio=summary.origin_sent_bytes / max(1, summary.size_bytes),
        peer_share=1.0 - min(1.0, from_origin / received) if summary.received_bytes else 0.0,
        duplicate_ratio=summary.duplicate_bytes / received,
        line_seconds=None,
        bound_seconds=None,
        link_bytes_per_s=None,
        link_from="",
        ratio_now=None,
        ratio_end=None,
        rarest=None,
        over=over,
        received_bytes=summary.received_bytes,
        received_saved_bytes=summary.received_saved_bytes,
    )


def _row(node: SwarmNode, zone_index: int) -> MachineRow:
    return MachineRow(
        id=node.id,
        host=node.host,
        port=node.port,
        zone_index=zone_index,
        state=node.state,
        is_origin=node.origin,
        follows=node.follows,
        have_chunks=node.have_chunks,
        received_bytes_per_s=node.received_bytes_per_s,
        sent_bytes_per_s=node.sent_bytes_per_s,
        done_s=node.done_s,
        silent_s=node.heard_s,
        cause="paused" if node.state == "paused" else "failed" if node.state == "failed" else "",
        why=node.reason,
        remedy="",
        received_bytes=node.received_bytes,
        received_origin_bytes=node.received_origin_bytes,
        reused_bytes=0,
        sent_bytes=node.sent_bytes,
        duplicate_bytes=node.duplicate_bytes,
        neighbours=0,
        cells="",
        site=node.site,
        entered_bytes=node.entered_bytes,
        received_saved_bytes=node.received_saved_bytes,
        sent_saved_bytes=node.sent_saved_bytes,
        exited_bytes=node.exited_bytes,
    )
