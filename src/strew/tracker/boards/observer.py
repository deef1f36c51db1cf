"""Keeps the boards of a process (the state of each transfer, for display), takes telemetry, and
sends changes to dashboards.

Announces reach the boards as they come. Gossip has no such events, so members that do not announce
are read for each request, once a second while a client watches, and now and then while machines
lack the artifact.

Nothing here affects who sends what. The cost of telemetry is limited by asking nodes to send less
of it, that of dashboards by the size of a board's events.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import asynccontextmanager
from functools import partial
from typing import Final

import msgspec

from strew.api.formats.values import MachineView, SwarmReport, SwarmSummary
from strew.api.server.events import BOARD, EventFeed
from strew.api.server.loop_turns import LongWorkQueue
from strew.content.digest import ArtifactId
from strew.discovery.announce.patterns import follower_of
from strew.discovery.announce.records import NodeRecord
from strew.discovery.gossip.holdings import progress_pause_s
from strew.errors import NotFoundError
from strew.logs import Logger
from strew.protocol.messages import PeerId
from strew.security.access.budgets import Budgets
from strew.tasks import Tasks, Work, next_beat, running
from strew.telemetry.board import Board
from strew.telemetry.progress import Facts
from strew.telemetry.protocol import Telemetry, TelemetryWanted
from strew.telemetry.rows import Row
from strew.telemetry.steps import Steps
from strew.telemetry.view import FLOWS_PER_EVENT_MAX, BoardView, Previous, TransferSummary
from strew.tracker.boards.liveness import probe
from strew.tracker.boards.new_boards import NewBoards
from strew.tracker.boards.reporting_nodes import ReportingNodes, machine_view
from strew.tracker.boards.telemetry_interval import TelemetryInterval
from strew.tracker.recordings.history import TransferHistory
from strew.tracker.recordings.recordings import Recordings
from strew.tracker.view.fleet import FleetView, unknown_artifact
from strew.tracker.view.summaries import board_machine, lacks_on_purpose, report_of_board

LISTED_MAX: Final = 16
"""Artifacts, those that were published last, that get a board for the list of transfers."""

BOARDS_MAX: Final = 64
"""Boards kept, those that were viewed or changed last. Lower: viewing many transfers drops their
curves; higher: memory, some 3 kB for each machine of each."""

BOARD_BYTES_MAX: Final = 256 << 20
"""Limit for all boards, counted as if no two machines had the same bitfield; the oldest boards are
dropped. 2000 machines in 16 artifacts of 8000 chunks have 64 MB, 100,000 in one have 200 MB."""

ROW_BYTES: Final = 1000
"""Memory for a machine on a board, without its bitfield."""

TICK_S: Final = 1.0
"""Interval of the points of the curves, and in a small fleet of the search for stragglers."""

DIAGNOSE_S_PER_ROW: Final = 0.003
"""The search for stragglers costs some 8 us for each machine: 0.3 % of a core at this interval, 3 s
for 1000 machines. Lower: causes are found sooner in large fleets."""

FRAME_EVERY_S: Final = 0.25
FRAME_S_PER_ROW: Final = 0.00075
"""Interval of the events of one board: 0.25 s, 0.75 s with 1000 machines. Its numbers alone cost
some 2 us for each machine."""

FLOWS_WAITS: Final = 0.5
"""Flows are sent again after this share of the telemetry interval: collecting those of 1000
machines takes 24 ms."""

LINGER_S: Final = 12.0
"""A board is updated for this time after the last telemetry of its transfer."""

TELEMETRY_PER_S: Final = 4.0
TELEMETRY_BURST: Final = 8
"""The rate limit for the telemetry of one node; more of it is answered but not used."""

CELLS_AT_ONCE: Final = 100
"""Rows of the chunk map that are drawn before the event loop may do something else."""

PROBES_AT_ONCE: Final = 4
PROBES_WAITING_MAX: Final = 64
PROBE_AGAIN_S: Final = 5.0
"""Probes of silent machines: those of a rack without power take half a minute, and each machine is
probed at most every 5 s."""

MEMBERS_EVERY_S: Final = 3.0
"""How often the members are read to find out which machines are away."""

LocalTelemetry = Callable[[ArtifactId], Iterable[Telemetry]]
"""What a node that is no tracker knows of its own and its neighbours' part in a transfer."""

_log = Logger(__name__)
_encoder = msgspec.json.Encoder()


class _Kept(msgspec.Struct):
    """A board, and when what is to be done for it."""

    board: Board
    viewed_s: float = 0.0
    diagnose_due_s: float = 0.0
    frame_due_s: float = 0.0
    needs_members: bool = True
    """Whether members are to be read, even if no machine on the board lacks the artifact."""


class Observer:
    """Keeps the boards of one process up to date. `clock` gives unix seconds and must not jump.
    Nodes send their telemetry, which is recorded, or the process has `local_telemetry`. With
    `only_watched`, a board is updated only while a client watches it. `on_change` is called when a
    board has changed without an announce about it."""

    def __init__(
        self,
        fleet: FleetView,
        feed: EventFeed,
        clock: Callable[[], float],
        *,
        only_watched: bool = False,
        local_telemetry: LocalTelemetry = lambda _: (),
        on_change: Callable[[ArtifactId], None] = lambda _: None,
    ) -> None:
        self._fleet = fleet
        self._feed = feed
        self._clock = clock
        self._only_watched = only_watched
        self._local_telemetry = local_telemetry
        self._on_change = on_change
        self._followers = fleet.followers
        self._followers.on_replaced = self._on_replaced
        self._history = TransferHistory(fleet.recordings)
        self._kept: dict[ArtifactId, _Kept] = {}
        self._has_boards = asyncio.Event()
        """Set with the first board. Most nodes are never asked for one."""
        self._new = NewBoards(clock)
        self._reporting = ReportingNodes()
        self._budgets = Budgets(TELEMETRY_PER_S, TELEMETRY_BURST)
        self._probed_s: dict[PeerId, float] = {}
        self._probing = Tasks()
        self._probes = asyncio.Semaphore(PROBES_AT_ONCE)
        self._interval = TelemetryInterval()
        self._long_work = LongWorkQueue()

    @property
    def wait_s(self) -> float:
        """Interval at which nodes are asked to send telemetry."""
        return self._interval.wait_s

    @property
    def announce_s(self) -> float:
        """See `TelemetryInterval.announce_s`."""
        return self._interval.announce_s

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Boards and followers are updated while this context lasts."""
        works: dict[str, Work] = {
            "observer": self._keep_updating,
            "observer frames": self._keep_sending,
            "observer boards": self._new.keep_finishing,
            "followers": self._keep_followers,
        }
        if self._fleet.recordings is not None:
            works["observer recordings"] = partial(self._keep_recordings, self._fleet.recordings)
        try:
            async with running(works):
                yield
        finally:
            await self._probing.aclose()
            await self._followers.keep(last=True)

    # --- events at a tracker ---------------------------------------------------------------------

    def on_announce(self, record: NodeRecord) -> None:
        """Apply a node's new record to the followers, the sites and the boards."""
        now = self._clock()
        self._followers.on_announce(record)
        self._fleet.sites.on_announce(record)
        for artifact, kept in self._kept.items():
            board = kept.board
            self._new.put(board, record.peer.id)
            row = board.row(record.peer.id)
            is_done = row is not None and row.state == "seeding" and row.by_gossip is None
            if is_done and board.facts.reported_as not in record.swarms:
                continue  # it has something newer in its place, as most have of most boards
            machine = board_machine(board.facts, record)
            if machine is not None:
                if board.facts.is_image and (row is None or row.state != machine.state):
                    self._on_change(artifact)
                board.add_announce(machine, now)
            elif row is not None and row.follows and lacks_on_purpose(board.facts, record):
                if not is_done:  # whether it had failed, was slow or was away
                    board.mark_replaced(row.id, now)
            elif row is not None and row.is_under_way:
                references = board.facts.references
                if references and not follower_of(references)(record.follows):
                    board.mark_replaced(row.id, now)  # it is here, and does not want it any more
                else:
                    board.mark_left(row.id, now)

    def on_leave(self, peer: PeerId, heard_s: float | None = None) -> None:
        """A node has left, or its lease has expired. `heard_s`: when it showed that it lives for
        the last time, if that was earlier."""
        now = self._clock()
        self._followers.on_leave(peer, now if heard_s is None else heard_s)
        self._fleet.sites.on_leave(peer)
        is_member = self._fleet.member(peer) is not None
        for kept in self._kept.values():
            self._new.put(kept.board, peer)
            kept.board.mark_left(peer, now)
            kept.needs_members |= is_member

    def on_stream_end(self, peer: PeerId) -> None:
        """The event stream of a node has ended, perhaps with its process."""
        for board in self._boards():
            board.doubt(peer, self._clock())

    def _on_replaced(self, peer: PeerId) -> None:
        now = self._clock()
        for artifact, kept in self._kept.items():
            self._new.put(kept.board, peer)
            if kept.board.mark_replaced(peer, now):
                self._on_change(artifact)

    def on_publication(self, artifact: ArtifactId) -> None:
        """An artifact was given a name: its transfer begins, with a new board. Other artifacts may
        have been replaced by it. Another name for an artifact that all its followers have begins no
        transfer."""
        known, facts = self._kept.get(artifact), self._fleet.facts(artifact)
        if known is not None and facts is not None and self._all_have(known.board, facts):
            _rename(known.board, facts)
        else:
            self._drop(artifact)
            new = self._open(artifact)
            if known is not None and new is not None:
                new.board.continue_curves(known.board)
        for other, kept in self._kept.items():
            facts = self._fleet.facts(other) if other != artifact else None
            if facts is not None:
                _rename(kept.board, facts)

    def _all_have(self, board: Board, facts: Facts) -> bool:
        """Whether an artifact had a name before, and all nodes that follow the new one have it."""
        if not board.facts.references or board.facts.newer or facts.newer:
            return False
        is_follower, found = follower_of(facts.references), False
        for record in self._fleet.records():
            if facts.artifact in record.swarms or is_follower(record.follows):
                tracked = record.holdings.get(facts.artifact)
                if tracked is None or tracked.holding.state != "seeding":
                    return False
                found |= not tracked.holding.origin
        for machine in filter(None, self._fleet.machines_by_gossip(facts)):
            if machine.state != "seeding":
                return False
            found |= not machine.is_origin
        return found

    def on_telemetry(self, telemetry: Telemetry, record: NodeRecord) -> TelemetryWanted:
        """Take the telemetry of a node, and say when to send it again. Raises ProtocolError if it
        does not fit its artifact."""
        now = self._clock()
        if not self._budgets.take(telemetry.node, now):
            self._reporting.add(telemetry, now)
            rates = (telemetry.rate_down_bytes_per_s, telemetry.rate_up_bytes_per_s)
            for swarm in telemetry.swarms:
                if swarm.received_bytes_per_s and not swarm.origin:
                    # on a slow link, one whole chunk in the last second overstates the rate
                    fastest = swarm.fastest_received_bytes_per_s
                    self._interval.note_rate(fastest or swarm.received_bytes_per_s)
                kept = self._open(swarm.artifact)
                if kept is not None and swarm.artifact == kept.board.facts.reported_as:
                    self._new.put(kept.board, telemetry.node)
                    kept.board.add_telemetry(telemetry.node, swarm, now, rates=rates)
            if self._fleet.recordings is not None:
                self._fleet.recordings.add(record, telemetry, now)
        is_origin = any(swarm.origin for swarm in telemetry.swarms[:1])
        return TelemetryWanted(round(self._interval.next_s(now, is_origin=is_origin), 3))

    # --- boards ----------------------------------------------------------------------------------

    def _open(self, artifact: ArtifactId) -> _Kept | None:
        """The board of an artifact, created if needed; None if the artifact is unknown. Machines
        may be missing on it until `_completing`."""
        kept = self._kept.pop(artifact, None)
        if kept is None:
            facts = self._fleet.facts(artifact)
            if facts is None:
                return None
            self._free_capacity()
            self._has_boards.set()
            kept = self._new_board(facts)
        self._kept[artifact] = kept  # the one moved last is the last to go
        kept.board.away = self._followers.away_count(kept.board.facts.references)
        return kept

    def _new_board(self, facts: Facts) -> _Kept:
        board = Board(facts)
        self._new.begin(board, self._fleet.records())
        return _Kept(board)

    def _boards(self) -> list[Board]:
        return [kept.board for kept in self._kept.values()]

    def _free_capacity(self) -> None:
        def weight() -> int:
            return sum(
                len(board.rows) * (ROW_BYTES + board.facts.chunk_count // 8)
                for board in self._boards()
            )

        while self._kept and (len(self._kept) >= BOARDS_MAX or weight() > BOARD_BYTES_MAX):
            self._drop(next(iter(self._kept)))

    def _drop(self, artifact: ArtifactId) -> None:
        kept = self._kept.pop(artifact, None)
        if kept is not None:
            self._new.drop(kept.board)
            self._feed.renew(artifact, self._clock())

    def _completing(self, kept: _Kept) -> Steps[None]:
        """Put all machines on a board as they are now, even if it is dropped meanwhile."""
        return self._reading_members(kept, self._new.finishing(kept.board))

    def _reading_members(self, kept: _Kept, announces: Steps[None]) -> Steps[None]:
        yield from announces
        board, artifact = kept.board, kept.board.facts.artifact
        if self._fleet.is_named_by_gossip(artifact):  # else `on_publication` renames it
            before = board.facts
            unnamed = msgspec.structs.replace(before, references=())
            board.rename(self._fleet.facts(artifact) or unnamed)
            if board.facts.references != before.references:
                yield from self._new.adding(board, self._fleet.records())
        board.away = self._followers.away_count(board.facts.references)
        kept.needs_members = False
        machines = self._fleet.machines_by_gossip(board.facts)
        has_deleted = partial(self._fleet.has_deleted, board.facts)
        has_changed = yield from board.set_members(machines, self._clock(), has_deleted)
        yield from board.set_sites(self._fleet.sites.map)
        if has_changed and self._kept.get(artifact) is kept:  # one that is not kept is always new
            self._on_change(artifact)

    def _add_local_telemetry(self, board: Board) -> None:
        now, artifact = self._clock(), board.facts.artifact
        for telemetry in self._local_telemetry(artifact):
            self._reporting.add(telemetry, now)
            for swarm in telemetry.swarms:
                if swarm.artifact == board.facts.reported_as:
                    board.add_telemetry(telemetry.node, swarm, now)

    def _is_watched(self, kept: _Kept, now: float) -> bool:
        return now - kept.viewed_s < LINGER_S or self._feed.wanted(BOARD, kept.board.facts.artifact)

    async def _diagnose(self, board: Board) -> None:
        now = self._clock()
        await self._long_work.take(board.diagnose(now, self.wait_s, self._reporting.bans(now)))

    # --- time passes -----------------------------------------------------------------------------

    async def _keep_updating(self) -> None:
        while True:
            if self._only_watched:
                await self._has_boards.wait()
            await self.update(await next_beat(TICK_S))

    async def update(self, late_s: float = 0.0) -> None:
        """Read members, add points to the curves, find slow machines and set the interval of
        telemetry. Called every TICK_S; `late_s` is by how much the event loop delayed that."""
        now = self._clock()
        if self._fleet.sites.is_due(now):
            await self._long_work.take(self._fleet.sites.update(now))
        self._reporting.drop_old(now)
        bans = self._reporting.bans(now)
        waiting = 0
        for kept in list(self._kept.values()):
            board, is_watched = kept.board, self._is_watched(kept, now)
            if self._only_watched and not is_watched:
                continue
            has_all, is_due = self._new.has_all(board), now >= kept.diagnose_due_s
            needs_members = is_due and (kept.needs_members or board.waiting_rows())
            if has_all and (is_watched or needs_members):
                await self._long_work.take(self._completing(kept))
                self._add_local_telemetry(board)
            under_way = board.waiting_rows() + self._new.waiting(board)
            if not under_way and now - board.reported_s > LINGER_S:
                continue
            waiting = max(waiting, under_way)
            if not has_all:
                continue
            await self._long_work.take(board.sample(now, self.wait_s))
            if not is_due:
                continue
            kept.diagnose_due_s = now + DIAGNOSE_S_PER_ROW * len(board.rows)
            board.announce_s = self.announce_s
            board.gossip_s = progress_pause_s(len(board.rows), is_tracked=True)
            await self._long_work.take(board.diagnose(now, self.wait_s, bans))
            for row in board.silent_rows(now, self.wait_s):
                if len(self._probing) >= PROBES_WAITING_MAX:
                    break
                self._start_probe(board, row, now)
        reporting = self._reporting.count_recent(now, 2 * self.wait_s + TICK_S)
        self._interval.update(max(reporting, waiting), late_s)

    def _start_probe(self, board: Board, row: Row, now: float) -> None:
        if now - self._probed_s.get(row.id, 0.0) < PROBE_AGAIN_S:
            return
        if len(self._probed_s) > 2 * PROBES_WAITING_MAX:
            self._probed_s = {
                peer: at_s for peer, at_s in self._probed_s.items() if now - at_s < PROBE_AGAIN_S
            }
        self._probed_s[row.id] = now
        self._probing.start(self._probe(board, row))

    async def _probe(self, board: Board, row: Row) -> None:
        is_router = self._fleet.is_behind_nat(row.id)
        async with self._probes:
            found = await probe(row.host, row.port)
        # a router refuses whether or not the process behind it runs
        board.set_probe(row.id, "cut-off" if is_router and found == "refused" else found)

    async def _keep_followers(self) -> None:
        while True:
            await next_beat(MEMBERS_EVERY_S)
            self._fleet.update_followers()
            await self._followers.keep()

    async def _keep_recordings(self, recordings: Recordings) -> None:
        while True:
            await next_beat(TICK_S)
            await recordings.save_finished(self._clock(), self.wait_s)

    async def _keep_sending(self) -> None:
        while True:
            await self._feed.until_wanted(BOARD)
            await next_beat(FRAME_EVERY_S)
            await self.send_changes()

    async def send_changes(self) -> None:
        """Send the `board` events that are due. Called every FRAME_EVERY_S."""
        for artifact, kept in list(self._kept.items()):
            board, now = kept.board, self._clock()
            if now < kept.frame_due_s or not self._feed.wanted(BOARD, artifact):
                continue
            kept.frame_due_s = now + FRAME_S_PER_ROW * len(board.rows)
            board.away = self._followers.away_count(board.facts.references)
            progress = await self._long_work.take(board.progress(now))
            if self._kept.get(artifact) is not kept:
                continue  # it was renewed meanwhile
            flows = None
            if board.changes.flows_due(now - FLOWS_WAITS * self.wait_s):
                flows = board.flows(self._reporting.links(now), FLOWS_PER_EVENT_MAX)
            frame = board.changes.frame(progress, flows, now)
            if frame is not None:
                self._feed.publish(BOARD, frame, now, artifact)

    # --- answers ---------------------------------------------------------------------------------

    async def swarm(self, artifact: ArtifactId) -> SwarmReport:
        """Which nodes have, lack or follow an artifact. Raises NotFoundError."""
        return await self._report(artifact, lists=True)

    async def summary(self, artifact: ArtifactId) -> SwarmSummary:
        """The numbers of `swarm`. Raises NotFoundError."""
        return (await self._report(artifact, lists=False)).summary

    async def _report(self, artifact: ArtifactId, *, lists: bool) -> SwarmReport:
        known = self._open(artifact)
        kept = known or self._new_board(self._fleet.facts_by_holders(artifact))
        board = kept.board
        await self._long_work.take(self._completing(kept))
        if known is None and not board.rows:
            raise unknown_artifact(artifact)
        if lists:
            self._mark_viewed(kept)
        if board.has_new_reason:
            await self._diagnose(board)
        references = tuple(name.reference for name in self._fleet.index.of_artifact(artifact))
        is_replaced = self._fleet.replaced(board.facts.reported_as, references)
        has_deleted = partial(self._fleet.has_deleted, board.facts)
        report = await self._long_work.take(
            report_of_board(
                board,
                self._clock(),
                is_replaced,
                has_deleted,
                lists=lists,
                ephemeral=self._followers.ephemeral,
            )
        )
        is_dated = references or self._fleet.is_catalogued(artifact)
        return msgspec.structs.replace(
            report,
            references=references,
            published_s=report.published_s if is_dated else None,
            returning_s=round(self._followers.returning_s(references), 1),
        )

    def _mark_viewed(self, kept: _Kept) -> bool:
        """Note that a client asks for a board. Returns whether it was out of date until now."""
        now = self._clock()
        was_idle = self._only_watched and not self._is_watched(kept, now)
        if was_idle:
            self._add_local_telemetry(kept.board)
        kept.viewed_s = now
        return was_idle

    async def board_view(self, artifact: ArtifactId) -> BoardView:
        kept = self._open(artifact)
        if kept is None:
            raise unknown_artifact(artifact)
        board = kept.board
        await self._long_work.take(self._completing(kept))
        if self._mark_viewed(kept):
            await self._diagnose(board)
        previous = await self._history.previous(board, self._boards())
        for number, row in enumerate(list(board.rows), 1):
            row.cells()  # kept for the view: 0.1 ms each, and others must be answered meanwhile
            if number % CELLS_AT_ONCE == 0:
                await asyncio.sleep(0)
        return await self._long_work.take(self._viewing(kept, previous, self._clock()))

    def _viewing(self, kept: _Kept, previous: Previous | None, now: float) -> Steps[BoardView]:
        """A view, and the event after which it continues. No others are sent until it is done: for
        these, `send_changes` takes its turn first."""
        board, artifact = kept.board, kept.board.facts.artifact
        if self._kept.get(artifact) is not kept:
            event_id = 0  # it was replaced meanwhile: clients load the new one
        elif self._feed.wanted(BOARD, artifact):
            event_id = self._feed.mark(now)
        else:
            event_id = self._feed.renew(artifact, now)
            yield from board.changes.mark_sent(now)
        return (yield from board.view(now, event_id, self._reporting.links(now), previous))

    async def listed(self) -> list[TransferSummary]:
        return await self._long_work.take(self._listing())

    def _listing(self) -> Steps[list[TransferSummary]]:
        for artifact in reversed(self._fleet.index.newest(LISTED_MAX)):
            if artifact not in self._kept and len(self._kept) < LISTED_MAX:
                self._open(artifact)
                yield
        boards = self._boards()
        for completing in [self._completing(kept) for kept in self._kept.values()]:
            yield from completing
            yield
        for board in boards if self._only_watched else ():
            self._add_local_telemetry(board)
            yield
        return (yield from self._history.transfers(boards, self._fleet.index, self._clock()))

    def nodes_missing(self) -> int:
        """Machines that left before they had all of the newest artifact, and did not come back."""
        kept = next(map(self._open, self._fleet.index.newest(1)), None)
        if kept is None:
            return 0
        kept.needs_members = True
        return kept.board.missing(self._clock())

    def machine(self, peer: PeerId) -> MachineView:
        node, reporter, boards = self._fleet.node(peer), self._reporting.get(peer), self._boards()
        for board in boards:
            self._new.put(board, peer)
        view = machine_view(peer, node, boards, reporter, self._clock())
        if view is None:
            raise NotFoundError(f"no node {peer[:40]!a} is known here")
        return view


def _rename(board: Board, facts: Facts) -> None:
    """Give a board the new names of its artifact. Its transfer stays the same."""
    published_s = board.facts.published_unix_s
    board.rename(msgspec.structs.replace(facts, published_unix_s=published_s))
