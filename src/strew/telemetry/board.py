"""The board: the current state of one transfer, for display.

Announces and gossip say which machines take part, and their state. Telemetry adds chunks, rates
and what limits them. All replace earlier values. Machines keep their row even after they leave.
`sample` adds a point to the curves, `diagnose` finds slow machines and the causes. `view` returns
the whole board, `strew.telemetry.changes` what has changed for subscribers. Values are only
calculated when someone displays them. Times are unix seconds of a clock that does not jump.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from heapq import nlargest
from operator import itemgetter
from statistics import median
from typing import Final

import msgspec

from strew.content.availability import Availability
from strew.content.bitfield import Bitfield
from strew.errors import ProtocolError
from strew.protocol.messages import PeerId
from strew.telemetry.cells import columns_of
from strew.telemetry.changes import BoardChanges
from strew.telemetry.progress import (
    Facts,
    counted_of,
    is_over,
    least_of,
    medians_by_site,
    progress_of,
    superseded_in,
)
from strew.telemetry.protocol import LinkTelemetry, SwarmTelemetry
from strew.telemetry.rows import CountedState, MachineAnnounce, Row, rounded
from strew.telemetry.series import ZONES_MAX, Series
from strew.telemetry.site_map import ONE_SITE, SiteMap
from strew.telemetry.steps import ROWS, Steps
from strew.telemetry.stragglers import (
    FAILED,
    FINE,
    Diagnosis,
    FleetMedians,
    Observation,
    Probe,
    diagnose,
)
from strew.telemetry.view import (
    FLOWS_MAX,
    BoardView,
    Cause,
    Flow,
    Previous,
    RarestChunk,
    Totals,
    TransferSummary,
)

ROWS_MAX: Final = 200_000
"""Maximum number of machines, those of ten trackers; about 1 kB each plus their bitfields. Includes
machines that left. More would be missing in what `strew push --wait` waits for."""

SILENT_INTERVALS: Final = 3
"""Missed messages after which a machine that sends telemetry counts as silent."""

SILENT_MIN_S: Final = 4.0
"""Minimum time after which a machine that sends telemetry counts as silent. Lower: machines that
are busy for a moment are probed."""

SILENT_ANNOUNCE_S: Final = 12.0
"""Time after which a machine that only announces, or sends telemetry rarely, counts as silent:
during a download it announces every 10 s."""

SILENT_PER_MACHINE_S: Final = 0.002
"""The allowed silence for each machine of a large fleet. There, machines announce less often, and
trackers tell each other of them less often (strew.tracker.sharing.shared_nodes). 200 s with
100,000."""

SAMPLE_S_PER_ROW: Final = 0.00003
"""Shortest interval of the points of the curves, 3 s with 100,000 machines. Lower: more than 3 % of
a core for them."""

LOOKS_APART_S: Final = 2.0
"""The longest pause between two calls of `set_members` that still gives a download an end time.
Gossip itself does not say when a download ended. Lower: a slow client sees no times; higher: times
are wrong by as much."""

LOST_AFTER_S: Final = 4.0
"""Time after which a chunk that no machine has counts as lost. Chunks that have just arrived are
reported in the next message."""

WAITED_FOR_S: Final = 120.0
"""In the list of transfers, one without activity is over this long after its publication, even if
machines that follow the name never started."""

FLOWS_EACH_MIN: Final = 8
FLOWS_SPARE: Final = 4
"""Links per machine that are considered for the largest flows: four times its even share. Lower:
small flows of busy machines are missing; higher: 40,000 links take 60 ms."""

DEAD: Final[frozenset[Cause]] = frozenset(("ended", "cut-off", "stalled"))
"""Causes that mean that others cannot download from the machine."""

COMPARED: Final[frozenset[Cause]] = frozenset(("slow-down", "slow-disk", "few-neighbours"))
"""Causes that must last before they are shown. "slow-up" is not among them: its diagnosis already
requires a rate that was held for a while, and other machines soon stop asking a slow sender."""

LASTING_S: Final = 3.0
"""Causes found by comparison are shown after this time. Lower: short fluctuations are shown as
causes; higher: users see them late."""

Bans = Mapping[PeerId, tuple[int, str]]
"""How many machines have banned a peer, and a reason."""


class Board:
    def __init__(self, facts: Facts) -> None:
        self.facts = facts
        self.gossip_s = 0.0
        """The longest interval at which members report their progress by gossip."""
        self.announce_s = 0.0
        """A busy tracker has asked the machines to announce at most this often."""
        self.called = facts.references[0] if facts.references else ""
        """The last name that the artifact had; empty during an upload."""
        self.rows: list[Row] = []
        self.zones: list[str] = []
        self.times_s: list[float] = []
        """Completion times of machines since the publication, in the order of their reports."""
        self.series = Series()
        self.changes = BoardChanges(self)
        self._numbers: dict[PeerId, int] = {}
        self._members: list[Row] = []
        """The rows of the last `set_members`, which was called at `_members_s`."""
        self._members_s = facts.named_unix_s if len(facts.references) == 1 else 0.0
        self._sites = ONE_SITE
        self._waiting = 0
        self._copies = Availability()
        self._full = (1 << facts.chunk_count) - 1
        self._lost = 0
        self._lost_since_s = 0.0
        self.reported_s = 0.0
        """Time of the last report."""
        self.away = 0
        """Machines that follow a name of the artifact and are away
        (strew.tracker.view.followers)."""

    # --- reports ---------------------------------------------------------------------------------

    def rename(self, facts: Facts) -> None:
        """Set changed names of the artifact; the publication time is the same."""
        self.facts = facts
        if facts.references:
            self.called = facts.references[0]

    def continue_curves(self, earlier: Board) -> None:
        """Take over the curves of the artifact's earlier board, if times count from no later than
        there: it is the same transfer, which began with an upload. To be called before machines are
        added."""
        by_s = earlier.facts.published_unix_s - self.facts.published_unix_s
        if by_s >= 0.0:
            self.zones, self.series = earlier.zones, earlier.series
            self.series.shift(by_s)

    def set_sites(self, sites: SiteMap) -> Steps[None]:
        """Set the fleet's sites. A machine that has left stays in the site that it was in."""
        if sites is self._sites:
            return
        self._sites = sites
        for row in self.rows:
            if row.number % ROWS == 0:
                yield
            site = self._sites.site_of(row.id)
            if site != row.site and (site or row.is_live):
                row.site = site
                self.changes.note(row.number)

    def add_announce(self, announce: MachineAnnounce, now: float) -> None:
        """Process an announce. Ignored if there are too many machines."""
        self._add(announce, now, None)

    def set_members(
        self,
        machines: Iterable[MachineAnnounce | None],
        now: float,
        has_deleted: Callable[[PeerId], bool] = lambda _: False,
    ) -> Steps[bool]:
        """Set all machines that are known by gossip only; None is skipped. Those of the last call
        that are missing have left, unless they announced since, or lack the artifact on purpose
        (`has_deleted`). Returns whether any changed."""
        done_unix_s = now if now - self._members_s <= LOOKS_APART_S else None
        members: list[Row] = []
        has_changed = False
        for count, machine in enumerate(machines, 1):
            if machine is not None:
                row = self.row(machine.id)
                has_changed |= row is None or row.by_gossip != machine or not row.is_live
                row = self._add_member(row, machine, now, done_unix_s)
                if row is not None:
                    members.append(row)
            if count % ROWS == 0:
                yield
        for count, row in enumerate(set(self._members).difference(members), 1):
            if row.by_gossip is not None:
                is_excused = row.state != "seeding" and has_deleted(row.id)
                (self.mark_replaced if is_excused else self.mark_left)(row.id, now)
                has_changed = True
            if count % ROWS == 0:
                yield
        self._members, self._members_s = members, now
        return has_changed

    def _add_member(
        self, row: Row | None, machine: MachineAnnounce, now: float, done_unix_s: float | None
    ) -> Row | None:
        """Add or update the row of a machine that is known by gossip. `done_unix_s` is for a
        machine that is complete now, and was not before."""
        if row is not None and row.is_live and row.by_gossip == machine and row.telemetry is None:
            row.reported_s = now
            return row
        if machine.state != "seeding":
            done_unix_s = None
        elif row is not None and (row.done_unix_s or (row.by_gossip or row).state == "seeding"):
            done_unix_s = row.done_unix_s
        return self._add(msgspec.structs.replace(machine, done_unix_s=done_unix_s), now, machine)

    def _add(
        self, announce: MachineAnnounce, now: float, by_gossip: MachineAnnounce | None
    ) -> Row | None:
        number = self._numbers.get(announce.id)
        reported_s = now if announce.reported_unix_s is None else announce.reported_unix_s
        if number is None:
            if len(self.rows) >= ROWS_MAX:
                return None
            number = self._numbers[announce.id] = len(self.rows)
            zone = announce.zone
            chunks, zone_index = self.facts.chunk_count, self._zone_index(zone)
            row = Row(number, announce.id, chunks, zone, zone_index, announce.state)
            row.site = self._sites.site_of(row.id)
            row.add_announce(announce, 0.0)
            row.reported_s = row.received_s = reported_s
            self.rows.append(row)
            was = ""
        else:
            row = self.rows[number]
            was = row.state
            row.has_fetched_image &= announce.state in ("seeding", "waiting")
            row.add_announce(announce, reported_s)
            if self.facts.is_image and (was, row.state) == ("fetching", "seeding"):
                row.has_fetched_image = row.done_unix_s is not None
        row.by_gossip = by_gossip
        self.reported_s = now
        self._count_waiting(row)
        row.is_confirmed |= row.state == "seeding" and reported_s >= self.facts.published_unix_s
        if row.state == "seeding" and row.bits != self._full:
            row.bits = self._full
        self._count(row, row.bits)
        self._list_time(row)
        self.changes.note(number, urgent=was != row.state)
        return row

    def _list_time(self, row: Row) -> None:
        """List the time of a complete machine once. It may become known after the state."""
        if row.state == "seeding" and not (row.is_time_listed or row.is_origin):
            done_s = row.done_s(self.facts.published_unix_s)
            if done_s is not None:
                self.times_s.append(done_s)
                row.is_time_listed = True

    def add_telemetry(
        self,
        peer: PeerId,
        telemetry: SwarmTelemetry,
        now: float,
        *,
        rates: tuple[float, float] = (0, 0),
    ) -> bool:
        """Process telemetry, with the configured limits for receiving and sending (0: none). False
        if the machine has not announced. Raises ProtocolError if the number of chunks is wrong."""
        number = self._numbers.get(peer)
        if number is None:
            return False
        if telemetry.chunk_count != self.facts.chunk_count:
            raise ProtocolError(
                f"bad telemetry: {telemetry.chunk_count} chunks of an artifact of "
                f"{self.facts.chunk_count}",
                hint="both sides should run the same version of strew",
            )
        row = self.rows[number]
        bits = Bitfield.from_wire(telemetry.have, telemetry.chunk_count).bits
        row.bits = self._full if bits == self._full else bits
        if row.is_live:
            self._count(row, row.bits)
        row.add_telemetry(telemetry, now, self.facts.published_unix_s)
        row.rates = rates
        self._list_time(row)
        self._count_waiting(row)
        self.reported_s = now
        self.changes.note(number)
        return True

    def mark_left(self, peer: PeerId, now: float) -> None:
        """Record that a machine left, or its lease ended."""
        row = self.row(peer)
        if row is not None and row.is_live:
            row.leave(now)
            self._count_waiting(row)
            self._count(row, 0)
            self.reported_s = now
            self.changes.note(row.number, urgent=True)

    def mark_replaced(self, peer: PeerId, now: float) -> bool:
        """Stop counting a machine: it was evicted or forgotten, is back with another id, or its
        settings do not keep this version. Returns whether it is on the board."""
        row = self.row(peer)
        if row is None:
            return False
        self.mark_left(peer, now)
        row.follows, self.reported_s = False, now
        self.changes.note(row.number, urgent=True)
        return True

    def doubt(self, peer: PeerId, now: float) -> None:
        """Record that a machine's connection has ended. Unless it reports again, it soon counts as
        silent, however long the intervals are. It was alive until now, if it was not overdue."""
        row = self.row(peer)
        if row is not None and row.state == "fetching" and row.silent_s(now) < self.announce_s:
            row.reported_s = row.doubted_s = now

    def set_probe(self, peer: PeerId, probe: Probe) -> None:
        """Set the result of probing a silent machine."""
        row = self.row(peer)
        if row is not None and row.probe != probe:
            row.probe = probe
            self.changes.note(row.number, urgent=True)

    def row(self, peer: PeerId) -> Row | None:
        number = self._numbers.get(peer)
        return None if number is None else self.rows[number]

    def have_of(self, peer: PeerId) -> bytes | None:
        """The encoded bitfield of a machine's chunks; None if unknown."""
        row = self.row(peer)
        if row is None or (row.telemetry is None and row.state != "seeding"):
            return None
        return Bitfield(self.facts.chunk_count, row.bits).to_wire()

    # --- regular updates -------------------------------------------------------------------------

    def counted(self, now: float) -> list[tuple[Row, CountedState]]:
        """The machines that count in the transfer, with their state: see Row.counted_state."""
        return counted_of(self.facts, self.rows, now)

    def missing(self, now: float) -> int:
        """Number of machines that left before they had everything, and did not come back."""
        superseded = superseded_in(self.facts)
        return sum(
            not row.is_live and row.counted_state(now, superseded) == "failed" for row in self.rows
        )

    def waiting_rows(self) -> int:
        """Number of machines that do not have the artifact yet."""
        return self._waiting

    def diagnose(self, now: float, wait_s: float, bans: Bans) -> Steps[None]:
        """Find slow machines and the causes; called regularly until the transfer is over. `wait_s`:
        interval of telemetry."""
        counted = self.counted(now)
        yield
        over, counting = is_over(counted), {row.number for row, _ in counted}
        yield
        medians = yield from medians_by_site(self.rows)
        lost = self._lost_for_good(now)
        for row in self.rows:
            if row.number % ROWS == 0:
                yield
            machine = self._observation(row, now, wait_s, bans, lost, is_over=over)
            verdict = _lasting(row, diagnose(machine, medians.get(row.site, FleetMedians())), now)
            is_missed = row.is_origin and self._lost  # no other machine has all its chunks
            if not (row.is_live or row.number in counting or is_missed):
                verdict = FINE  # it was not expected to download this, or has a newer version
            if verdict != row.verdict:
                is_other = verdict.cause != row.verdict.cause
                row.verdict = verdict
                self.changes.note(row.number, urgent=is_other)
            elif verdict.cause and machine.is_silent:
                self.changes.note(row.number)
            # chunks of a dead machine do not count as copies, even during its lease
            if row.is_live:
                self._count(row, 0 if verdict.cause in DEAD else row.bits)

    @property
    def has_new_reason(self) -> bool:
        """Whether a machine reported a reason that `diagnose` has not processed yet."""
        return any(
            row.reason
            and row.verdict.why in ("", FAILED)
            and row.state in ("seeding", "paused", "failed")
            for row in self.rows
        )

    def silent_rows(self, now: float, wait_s: float) -> Iterator[Row]:
        """Machines to probe: those that are silent for too long, while others may need their
        chunks, or they need chunks."""
        if self.waiting_rows():
            for row in self.rows:
                if (row.is_under_way or row.is_origin) and self._is_silent(row, now, wait_s):
                    yield row

    def _is_silent(self, row: Row, now: float, wait_s: float) -> bool:
        if row.state == "paused":
            return False
        silent_s = min(row.silent_s(now), now - self.facts.named_unix_s)
        if row.doubted_s >= row.reported_s:
            return silent_s > SILENT_MIN_S
        has_telemetry = row.telemetry is not None
        most_s = max(SILENT_ANNOUNCE_S, SILENT_PER_MACHINE_S * len(self.rows))
        most_s = max(most_s, self.announce_s + SILENT_MIN_S)
        after_s = max(SILENT_MIN_S, SILENT_INTERVALS * wait_s) if has_telemetry else most_s
        return silent_s > min(after_s, most_s)

    def sample(self, now: float, wait_s: float) -> Steps[None]:
        """Add a point to the curves, about once a second until the transfer is over."""
        at_s = round(now - self.facts.published_unix_s, 2)
        rests = at_s - self.series.last_s < SAMPLE_S_PER_ROW * len(self.rows)
        if rests or not self.series.due(at_s):
            return
        fleet = origin = 0.0
        zones = [0.0] * min(len(self.zones), ZONES_MAX)
        for row in self.rows:
            if row.number % ROWS == 0:
                yield
            row.drop_old_rates(now, SILENT_INTERVALS * wait_s)
            if row.is_origin:
                origin += row.sent_bytes_per_s
                continue
            fleet += row.received_bytes_per_s
            if row.zone_index < len(zones):
                zones[row.zone_index] += row.received_bytes_per_s
        self.series.add((at_s, rounded(fleet), rounded(origin), [rounded(rate) for rate in zones]))

    def _observation(
        self, row: Row, now: float, wait_s: float, bans: Bans, lost: int, *, is_over: bool
    ) -> Observation:
        telemetry = row.telemetry
        banned_by, ban_reason = bans.get(row.id, (0, ""))
        since_s = now - self.facts.named_unix_s
        known_s = now  # a download does not stand still because its next report is not due yet
        if row.state == "fetching" and row.by_gossip is None:
            known_s = max(row.reported_s, now - self.announce_s)
        elif row.state == "fetching" and row.telemetry is None:
            known_s -= max(0.0, self.gossip_s - SILENT_ANNOUNCE_S)
        return Observation(
            state=row.state,
            is_origin=row.is_origin,
            is_over=is_over,
            reason=row.reason,
            silent_s=row.silent_s(now),
            is_silent=self._is_silent(row, now, wait_s),
            probe=row.probe,
            since_s=telemetry.elapsed_s if telemetry is not None else since_s,
            part=row.part,
            still_s=max(0.0, known_s - max(row.received_s, self.facts.named_unix_s)),
            down=row.down,
            up=row.up,
            telemetry=telemetry,
            lost_chunks=(lost & ~row.bits).bit_count() if lost else 0,
            banned_by=banned_by,
            ban_reason=ban_reason,
        )

    def _lost_for_good(self, now: float) -> int:
        """Chunks that no live machine has had for a while; none if a downloading machine has not
        reported its chunks."""
        lost = self._copies.held_by(0, self._full)
        unreported = (
            row.is_under_way and row.have_chunks > row.bits.bit_count() for row in self.rows
        )
        if not lost or any(unreported):
            self._lost = 0
            return 0
        still = lost & self._lost
        if not still:
            self._lost, self._lost_since_s = lost, now
            return 0
        self._lost = still
        return still if now - self._lost_since_s >= LOST_AFTER_S else 0

    # --- display ---------------------------------------------------------------------------------

    def view(
        self,
        now: float,
        event_id: int,
        links: Mapping[PeerId, Sequence[LinkTelemetry]],
        previous: Previous | None,
    ) -> Steps[BoardView]:
        """The whole board, up to the last event: later events add the rest."""
        facts = self.facts
        rows, times, point_s = self.changes.sent
        times_s, zones = sorted(self.times_s[:times]), list(self.zones)
        rates = self.series.rates(len(zones), point_s)
        yield
        flows = self.flows(links, FLOWS_MAX)
        progress = yield from self.progress(now)
        machines = []
        for row in self.rows[:rows]:
            machines.append(row.shown_now(now, facts.published_unix_s))
            if len(machines) % ROWS == 0:
                yield
        self.changes.send_whole()
        return BoardView(
            event_id=event_id,
            now_s=self.now_s(now),
            published_unix_s=facts.published_unix_s,
            artifact=facts.artifact,
            references=list(facts.references),
            name=facts.name,
            size_bytes=facts.size_bytes,
            chunk_count=facts.chunk_count,
            columns=columns_of(facts.chunk_count),
            progress=progress,
            zones=zones,
            machines=machines,
            times_s=times_s,
            previous=previous,
            rates=rates,
            flows=flows,
        )

    def progress(self, now: float) -> Steps[Totals]:
        """The current figures."""
        rarest = None
        if self._full and not self.facts.is_image:
            chunks = self._copies.rarest(self._full)
            first = (chunks & -chunks).bit_length() - 1
            rarest = RarestChunk(self._copies[first], chunks.bit_count(), first)
        rates = self._sites.rates
        return (yield from progress_of(self.facts, self.rows, rates, rarest, now, self.away))

    def now_s(self, now: float) -> float:
        """Time since the publication."""
        return round(now - self.facts.published_unix_s, 2)

    def flows(self, links: Mapping[PeerId, Sequence[LinkTelemetry]], limit: int) -> list[Flow]:
        """The largest flows between machines. If both ends report a link, the receiver's count is
        used, as that has arrived. In a large fleet only the largest links of each machine are
        considered, which it reports first."""
        per_machine = max(FLOWS_EACH_MIN, FLOWS_SPARE * limit // max(1, len(self.rows)))
        found: dict[tuple[int, int], int] = {}
        rows, _, _ = self.changes.sent
        for row in self.rows[:rows]:
            for link in links.get(row.id, ())[:per_machine]:
                other = self._numbers.get(link.peer)
                if other is None or other >= rows:
                    continue
                if link.received_bytes:
                    found[other, row.number] = link.received_bytes
                if link.sent_bytes and link.peer not in links:
                    found[row.number, other] = link.sent_bytes
        largest = nlargest(limit, found.items(), key=itemgetter(1))
        return [(sender, receiver, count) for (sender, receiver), count in largest]

    def summary(self, now: float) -> Steps[TransferSummary]:
        """The transfer for a list."""
        facts = self.facts
        progress = yield from progress_of(facts, self.rows, self._sites.rates, None, now, self.away)
        times_s = self.done_times(now)
        yield
        is_late = now - facts.named_unix_s > WAITED_FOR_S
        is_idle = not progress.fetching and not progress.paused
        is_over = progress.over or not progress.total or (is_idle and is_late)
        ended = "partial" if progress.done < progress.total else "done"
        return TransferSummary(
            artifact=facts.artifact,
            reference=self.called,
            references=list(facts.references),
            name=facts.name,
            size_bytes=facts.size_bytes,
            chunk_count=facts.chunk_count,
            published_unix_s=facts.published_unix_s,
            state=ended if is_over else "running",  # type: ignore[arg-type]
            total=progress.total,
            done=progress.done,
            failed=progress.failed,
            seconds_last=times_s[-1] if times_s else None,
            seconds_median=median(times_s) if times_s else None,
            line_seconds=progress.line_seconds,
            bound_seconds=progress.bound_seconds,
            ratio_to_bound=progress.ratio_end,
            origin_sent_ratio=progress.origin_sent_ratio or None,
            missing=progress.missing,
            paused=progress.paused,
            away=progress.away,
            done_bytes=progress.done_bytes,
            total_bytes=progress.total_bytes,
            eta_s=progress.eta_s,
        )

    def done_times(self, now: float) -> list[float]:
        """Completion times since the publication, sorted."""
        published_s = self.facts.published_unix_s
        found = (row.done_s(published_s) for row, _ in self.counted(now))
        return sorted(done_s for done_s in found if done_s is not None)

    def as_previous(self) -> Previous:
        """The transfer for comparison with a later one."""
        facts, counted = self.facts, self.counted(self.reported_s)
        least = least_of(facts, self.rows, counted, self._sites.rates)
        return Previous(
            reference=facts.references[0] if facts.references else "",
            artifact=facts.artifact,
            size_bytes=facts.size_bytes,
            published_unix_s=facts.published_unix_s,
            total=len(counted),
            times_s=self.done_times(self.reported_s),
            bound_seconds=least.bound_s if least is not None else None,
        )

    def _zone_index(self, zone: str) -> int:
        if zone not in self.zones:
            self.zones.append(zone)
        return self.zones.index(zone)

    def _count_waiting(self, row: Row) -> None:
        self._waiting += row.is_under_way - row.is_waited_for
        row.is_waited_for = row.is_under_way

    def _count(self, row: Row, bits: int) -> None:
        if row.counted != bits:
            self._copies.add(bits & ~row.counted)
            self._copies.remove(row.counted & ~bits)
            row.counted = bits


def _lasting(row: Row, verdict: Diagnosis, now: float) -> Diagnosis:
    """The verdict to show: a cause found by comparison must persist for a while."""
    if verdict.cause == row.suspected[0]:
        since_s = row.suspected[1]
    else:
        row.suspected = (verdict.cause, since_s := now)
    is_new = verdict.cause in COMPARED and verdict.cause != row.verdict.cause
    return FINE if is_new and now - since_s < LASTING_S else verdict
