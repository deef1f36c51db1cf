"""Creates the recording of a transfer from telemetry messages, in limited memory.

The timeline of a machine arrives when its download is over, and covers all of it. Later uploads,
and those of the origin, are taken from the shares in each message."""

from __future__ import annotations

from itertools import accumulate
from typing import Any, Final, NamedTuple

import msgspec

from strew.content.bitfield import Bitfield
from strew.errors import ProtocolError
from strew.protocol.messages import PeerId
from strew.protocol.publication import COUNT_MAX, Publication
from strew.telemetry.bound import BoundedDownload, Inflow, LinkFrom, links_of, site_links_of
from strew.telemetry.causes import losses_of
from strew.telemetry.protocol import TICKS_PER_S, SwarmTelemetry, Telemetry, Timeline, Uplink
from strew.telemetry.recording import (
    FLEET_BINS_MAX,
    MACHINES_MAX,
    FleetTimeline,
    Kind,
    RecordedMachine,
    Recording,
    link_share_of,
)
from strew.telemetry.site_map import ONE_SITE, SiteMap
from strew.telemetry.timeline import BinLog

FLEET_WIDTH_FIRST_S: Final = 0.05
"""Initial duration of a bin, as in timelines."""

SENT: Final = len(Uplink)
ORIGIN, ORIGIN_BUSY, ORIGIN_SENT = SENT + 1, SENT + 2, SENT + 3
_COLUMNS: Final = SENT + 4

GIVEN_RATIO: Final = 0.99
"""Share of the file after which an origin has sent every chunk, except for those in progress."""

GIVEN_OVER_S: Final = 0.5
"""Minimum period for measuring how much an origin sent, as it sends whole chunks. Lower: a slow
origin seems to alternate between nothing and much; higher: short effects are missed."""

GIVEN_OVER_CHUNKS: Final = 24
"""Like `GIVEN_OVER_S`, in chunks: as many can be in progress at a time."""

BUSY: Final = (Uplink.SENDING, Uplink.LIMITED)


class MachineAddress(NamedTuple):
    """Identity and address of a machine."""

    id: PeerId
    host: str = ""
    port: int = 0
    zone: str = ""


class _Machine:
    """State of a machine. Its timeline is kept encoded, which takes a tenth of the memory."""

    def __init__(self, address: MachineAddress) -> None:
        self.address = address
        self.complete = False
        self.held = False
        self.reported_s: float | None = None
        self.rates = (0.0, 0.0)
        self.sent_bytes = 0
        self.swarm: SwarmTelemetry | None = None
        self.timeline = b""
        self.done_s: float | None = None

    @property
    def began_s(self) -> float:
        """When the machine's download began, since the publication."""
        elapsed_s = self.swarm.elapsed_s if self.swarm is not None else 0.0
        return max(0.0, (self.reported_s or 0.0) - elapsed_s)


_pack = msgspec.msgpack.Encoder().encode
_unpack = msgspec.msgpack.Decoder(Timeline).decode


class _Sums(NamedTuple):
    """Cumulative sums of a row, for fast queries of any period."""

    sums: list[float]
    width_s: float

    def within(self, begin_s: float, end_s: float) -> float:
        return self.until(end_s) - self.until(begin_s)

    def until(self, at_s: float) -> float:
        """The sum up to a time, interpolated within a bin."""
        place = at_s / self.width_s
        first = int(place)
        if first >= len(self.sums) - 1:
            return self.sums[-1]
        return self.sums[first] + (place - first) * (self.sums[first + 1] - self.sums[first])


class FleetUplinks(NamedTuple):
    """Implements strew.telemetry.causes.UplinkActivity from recorded data."""

    once_bytes: float
    """What the origin must send at least."""
    chunk_bytes: float
    capacity_bytes_per_s: float
    all_s: _Sums
    busy_s: _Sums
    sent: _Sums
    origin_sent: _Sums

    def idle(self, begin_s: float, end_s: float) -> float:
        """Share of the uplinks' time in which they sent nothing."""
        all_s = self.all_s.within(begin_s, end_s)
        return max(0.0, 1.0 - self.busy_s.within(begin_s, end_s) / all_s) if all_s > 0.0 else 1.0

    def used(self, begin_s: float, end_s: float) -> float:
        """Share of the uplinks' capacity that was used."""
        carried = self.capacity_bytes_per_s * (end_s - begin_s)
        return min(1.0, self.sent.within(begin_s, end_s) / carried) if carried > 0.0 else 0.0

    def ungiven(self, begin_s: float, end_s: float, link_bytes_per_s: float) -> float:
        """How far the origin sent less than a link can take, until it has sent everything."""
        if self.origin_sent.until(begin_s) >= GIVEN_RATIO * self.once_bytes:
            return 0.0
        over_s = max(GIVEN_OVER_S, GIVEN_OVER_CHUNKS * self.chunk_bytes / link_bytes_per_s)
        spare_s = max(0.0, over_s - (end_s - begin_s)) / 2.0
        begin_s, end_s = max(0.0, begin_s - spare_s), end_s + spare_s
        given = self.origin_sent.within(begin_s, end_s)
        return max(0.0, 1.0 - given / (link_bytes_per_s * (end_s - begin_s)))


class FleetLog:
    """Collects the activity of a fleet's uplinks."""

    def __init__(self) -> None:
        self._log = BinLog(_COLUMNS, FLEET_WIDTH_FIRST_S, FLEET_BINS_MAX)

    def timeline(self, timeline: Timeline, begun_s: float) -> None:
        """Add a machine's whole download, which began `begun_s` after the publication."""
        for column, row in [*enumerate(timeline.up_ticks), (SENT, timeline.sent_bytes)]:
            scale = 1.0 if column == SENT else 1.0 / TICKS_PER_S
            for place, amount in enumerate(row):
                begin_s = begun_s + place * timeline.width_s
                if amount:
                    self._log.add(begin_s, begin_s + timeline.width_s, [(column, amount * scale)])

    def message(self, begin_s: float, end_s: float, swarm: SwarmTelemetry, sent_bytes: int) -> None:
        """Add an uplink's activity between two messages."""
        seconds = end_s - begin_s
        if seconds <= 0.0 or not swarm.up:
            return
        amounts = [(state, share * seconds) for state, share in enumerate(swarm.up)]
        amounts.append((SENT, sent_bytes))
        if swarm.origin:
            busy = sum(swarm.up[state] for state in BUSY if state < len(swarm.up))
            amounts += [(ORIGIN, seconds), (ORIGIN_BUSY, busy * seconds), (ORIGIN_SENT, sent_bytes)]
        self._log.add(begin_s, end_s, amounts)

    def uplinks(
        self, publication: Publication, capacity_bytes_per_s: float, share: float = 1.0
    ) -> FleetUplinks:
        """Prepare queries; `capacity_bytes_per_s` is that of all uplinks together, and `share` is
        the share of the content that travels after packing."""
        rows = self._log.rows
        steps = max(map(len, rows))

        def summed(*columns: int) -> _Sums:
            amounts = [
                sum(rows[column][place] for column in columns if place < len(rows[column]))
                for place in range(steps)
            ]
            return _Sums(list(accumulate(amounts, initial=0.0)), self._log.width_s)

        return FleetUplinks(
            share * publication.size_bytes,
            share * publication.size_bytes / max(1, publication.chunk_count),
            capacity_bytes_per_s,
            summed(*Uplink),
            summed(*BUSY),
            summed(SENT),
            summed(ORIGIN_SENT),
        )

    def as_timeline(self) -> FleetTimeline:
        """The data for a recording."""
        ticks = [_counts(row, TICKS_PER_S) for row in self._log.rows]
        payload = [_counts(row) for row in self._log.rows]
        return FleetTimeline(
            width_s=self._log.width_s,
            up_ticks=tuple(ticks[state] for state in Uplink),
            sent_bytes=payload[SENT],
            origin_ticks=ticks[ORIGIN],
            origin_busy_ticks=ticks[ORIGIN_BUSY],
            origin_sent_bytes=payload[ORIGIN_SENT],
        )


def _counts(row: list[float], scale: int = 1) -> tuple[int, ...]:
    """Integers within the limits of the format, whatever machines sent."""
    return tuple(min(round(amount * scale), COUNT_MAX) for amount in row)


class Recorder:
    """Records one publication: `add` processes a message, `snapshot` returns the data so far."""

    def __init__(self, publication: Publication) -> None:
        self.publication = publication
        self._machines: dict[PeerId, _Machine] = {}
        self._left_out = 0
        self._log = FleetLog()

    def add(
        self, address: MachineAddress, telemetry: Telemetry, swarm: SwarmTelemetry, now: float
    ) -> bool:
        """Add a machine's telemetry for this artifact. Returns whether its download is over. `now`
        is unix time of the clock that the publication uses. Raises ProtocolError."""
        if swarm.chunk_count != self.publication.chunk_count:
            raise ProtocolError(
                f"{address.id} reports {swarm.chunk_count} chunks of {self.publication.name!a}"
            )
        have = Bitfield.from_wire(swarm.have, swarm.chunk_count)
        machine = self._machines.get(address.id)
        if machine is None:
            if len(self._machines) >= MACHINES_MAX:
                self._left_out += 1
                return False
            machine = self._machines[address.id] = _Machine(address)
        at_s = max(0.0, now - self.publication.published_s)
        since_s = machine.reported_s if machine.reported_s is not None else at_s - swarm.elapsed_s
        ended = False
        timeline = swarm.timeline
        over_s = at_s
        if timeline is not None:
            over_s -= max(0.0, swarm.elapsed_s - timeline.elapsed_s)
            machine.held |= over_s < 0.0  # downloaded before, under another name
        if timeline is not None and machine.done_s is None and not (swarm.origin or machine.held):
            ended = True
            machine.timeline = _pack(timeline)
            machine.done_s = None if swarm.failed else over_s
            since_s = over_s
            machine.sent_bytes = sum(timeline.sent_bytes)
            self._log.timeline(timeline, max(0.0, over_s - timeline.elapsed_s))
        if have.complete:
            sent_bytes = max(0, swarm.sent_link_bytes - machine.sent_bytes)
            self._log.message(max(0.0, since_s), at_s, swarm, sent_bytes)
            machine.sent_bytes = max(machine.sent_bytes, swarm.sent_link_bytes)
        machine.reported_s = at_s
        machine.complete = have.complete
        machine.rates = (telemetry.rate_down_bytes_per_s, telemetry.rate_up_bytes_per_s)
        machine.swarm = msgspec.structs.replace(swarm, have=b"", sources="", timeline=None)
        return ended

    def is_over(self, peer: PeerId) -> bool:
        """Whether a machine has reported the end of its download."""
        machine = self._machines.get(peer)
        return machine is not None and bool(machine.timeline)

    @property
    def under_way(self) -> int:
        """Number of known machines that are still downloading."""
        return sum(
            not machine.timeline and not machine.complete for machine in self._machines.values()
        )

    @property
    def is_empty(self) -> bool:
        """Whether no machine has reported a complete download."""
        return not any(machine.timeline for machine in self._machines.values())

    @property
    def has_followers(self) -> bool:
        """Whether any machine but an origin has reported."""
        return any(each.swarm and not each.swarm.origin for each in self._machines.values())

    def snapshot(
        self,
        partial: str = "",
        *,
        kind: Kind = "fleet",
        bound_s: float | None = None,
        latency_s: float = 0.0,
        sites: SiteMap = ONE_SITE,
    ) -> Snapshot:
        """The data so far, from which the recording can be calculated in another thread."""
        if self._left_out and not partial:
            partial = f"a recording has at most {MACHINES_MAX} machines"
        machines = [machine for machine in self._machines.values() if machine.swarm is not None]
        rows = [_row(machine) for machine in machines]
        links, link_from = _links(rows)
        carried = sum(row.rate_up_bytes_per_s or links[row.id] for row in rows)
        if sites.sites:
            rows = _behind_site_links(machines, rows, links, sites)
        publication = self.publication
        base = Recording(
            artifact=publication.artifact,
            reference=publication.reference,
            name=publication.name,
            size_bytes=publication.size_bytes,
            chunk_count=publication.chunk_count,
            published_unix_s=publication.published_s,
            kind=kind,
            bound_s=bound_s,
            latency_s=latency_s,
            link_from=link_from,
            fleet=self._log.as_timeline(),
            partial=partial,
        )
        timelines = [machine.timeline for machine in machines]
        uplinks = self._log.uplinks(publication, carried, link_share_of(rows))
        return Snapshot(base, rows, timelines, links, uplinks)


class Snapshot(NamedTuple):
    """The input for a recording; see Recorder.snapshot."""

    base: Recording
    rows: list[RecordedMachine]
    timelines: list[bytes]
    links: dict[PeerId, float]
    uplinks: FleetUplinks

    def recording(self) -> Recording:
        """Calculate the recording, with the causes of each machine's time. Takes a second or two
        for a thousand machines."""
        machines = []
        last: tuple[float, Timeline] | None = None
        for row, packed in zip(self.rows, self.timelines, strict=True):
            done_s, link = row.done_s, row.link_bytes_per_s or self.links[row.id]
            if not packed or done_s is None:
                machines.append(row)
                continue
            timeline = _unpack(packed)
            lost_s = losses_of(timeline, done_s, link, self.uplinks)
            machines.append(
                msgspec.structs.replace(
                    row,
                    begun_s=max(0.0, done_s - timeline.elapsed_s),
                    link_bytes_per_s=link,
                    lost_s=tuple(round(s, 6) for s in lost_s),
                )
            )
            if last is None or done_s > last[0]:
                last = (done_s, timeline)
        return msgspec.structs.replace(
            self.base, machines=tuple(machines), last=last[1] if last is not None else None
        )


_COUNTERS = set(SwarmTelemetry.__struct_fields__) & set(RecordedMachine.__struct_fields__)
"""Fields that a recording takes from the last message."""


def _row(machine: _Machine) -> RecordedMachine:
    swarm = machine.swarm
    assert swarm is not None
    counters: dict[str, Any] = {name: getattr(swarm, name) for name in _COUNTERS}
    return RecordedMachine(
        **machine.address._asdict(),
        held=machine.held or (machine.complete and not (machine.timeline or swarm.fetched_bytes)),
        done_s=machine.done_s,
        rate_down_bytes_per_s=machine.rates[0],
        rate_up_bytes_per_s=machine.rates[1],
        **counters,
    )


def _behind_site_links(
    machines: list[_Machine],
    rows: list[RecordedMachine],
    links: dict[PeerId, float],
    sites: SiteMap,
) -> list[RecordedMachine]:
    """The rows, with the rate of their site's link where that is slower than their own `links`."""
    inflows = [
        Inflow(
            site=sites.site_of(row.id),
            is_origin=row.origin,
            is_done=machine.complete,
            wanted_bytes=row.fetched_link_bytes,
            entered_bytes=row.entered_bytes,
            fastest=row.fastest_entered_bytes_per_s,
            began_s=0.0 if row.origin else machine.began_s,
            until_s=row.done_s or (0.0 if machine.complete else machine.reported_s or 0.0),
        )
        for machine, row in zip(machines, rows, strict=True)
    ]
    site_links = site_links_of(inflows, sites.rates)

    def limited(row: RecordedMachine) -> RecordedMachine:
        site, own = sites.site_of(row.id), links[row.id]
        link = site_links.get(site)
        if link is None or (rate := link.limit(row.fetched_link_bytes, own)) >= own:
            return row
        return msgspec.structs.replace(
            row, link_bytes_per_s=rate, link_site=site, site_link_from=link.link_from
        )

    return list(map(limited, rows))


def _links(rows: list[RecordedMachine]) -> tuple[dict[PeerId, float], LinkFrom]:
    """The rate of each machine's link, and its source."""
    fetching = [row for row in rows if not (row.origin or row.held)]
    fetches = [
        BoundedDownload(
            row.fetched_link_bytes,
            row.done_s,
            row.rate_down_bytes_per_s,
            max(row.fastest_received_bytes_per_s, row.fastest_sent_bytes_per_s),
        )
        for row in fetching
    ]
    rates, link_from = links_of(fetches)
    links = dict.fromkeys((row.id for row in rows), max(rates, default=0.0) or 1.0)
    links |= {row.id: rate for row, rate in zip(fetching, rates, strict=True) if rate}
    return links, link_from or "measured"
