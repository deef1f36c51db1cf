"""How long chunks take, and from when on a peer is slow.

Each peer has one estimate for each direction, in seconds per byte (`Neighbour`), and a swarm has
the usual time of all its chunks (`ChunkTimes`). Every timeout is a multiple of one of them: a chunk
of 1 MB takes 15 ms where eight peers share a link of 5 Gbit/s, and 5 s where fifteen share one of
25 Mbit/s. The multiples stand here side by side. A reaction that costs little comes early.

Single chunks can look quick on a slow path: a queue takes one at once, and a busy process finds one
complete in its socket. So no chunk is expected in less than the time of a hop (`HopTime`), which
follows from what all of them achieve together. An overload makes that longer, and every timeout
with it.

What else may be wrong with a peer is no matter of time, and stands elsewhere: a chunk that is never
seen after its owner passed it on (`assignment`), refusals and idle downlinks (`pull`), and machines
that do not connect (`upkeep`).
"""

from __future__ import annotations

import math
from typing import NamedTuple


class Timeout(NamedTuple):
    """A chunk is late after `ratio` times its expected time, plus `spare_s`: a garbage collection
    or a busy processor is no slow link."""

    ratio: float
    spare_s: float

    def seconds(self, expected_s: float) -> float:
        return self.ratio * expected_s + self.spare_s


SECOND_REQUEST = Timeout(2.0, 0.25)
"""At the end of a transfer, a chunk is requested from a second peer as well. Costs one chunk at
most."""

SEND = Timeout(2.5, 0.25)
"""A receiver is slow if a send takes this long. It gets no pushes for a while, and its slot is free
for others. Lower: good receivers seem slow. Higher: slow ones hold slots."""

SLOW_SHARES = 3.0
"""A receiver is also slow if its last pushes took this many times longer than an even share of this
node's uplink would. That finds slow machines before a send is late. The usual time of all sends
cannot replace the uplink's rate here: a queue that takes a chunk at once looks quick, and beside it
good receivers look slow."""

SLOW_HOPS = 2.0
"""The pushes to a slow receiver must also have taken the time of this many hops: a receiver that
keeps up with the chunks is not slow."""

REQUEST = Timeout(3.0, 1.5)
"""A chunk that does not come is requested from another peer. Lower: chunks come twice. Higher:
stalls last longer."""

PASS_ON = Timeout(6.0, 0.0)
"""After this timeout the origin sends an assigned chunk to another machine, and none to its owner
for a while. Lower: chunks are sent twice. Higher: a lost owner delays its chunks for all."""

PATIENCE = Timeout(4.0, 0.5)
"""Another machine has this long to fetch a chunk of its share for its zone or site, and to announce
it. Lower: chunks cross the boundary twice. Higher: a slow machine delays the others."""

TICK_S, TICK_MAX_S, TICK_RATIO = 0.05, 0.5, 0.2
"""An active swarm looks for what is late after this share of its shortest timeout, within these
bounds. Lower: on a slow link the looks cost more than the chunks."""

MEMORY = 0.1
"""Weight of the newest sample: about ten chunks make an estimate. Seconds per byte are averaged,
not bytes per second, so that one chunk that met an empty queue does not outweigh ten that
waited."""

TIMED_MIN, UNTIMED_S = 16, 5.0
"""The first chunks have the link to themselves. Until this many were timed, one may take at least
this long for each that is under way."""

MEASURE_S, MEASURE_ROUNDS = 0.1, 4
"""The uplink is measured over at least this time, and over this many sends to all receivers at
once: these end together, and one round more or less would look like another rate."""

UPLINK_MEMORY = 0.95
"""Weight of an earlier measurement of the uplink that was higher than the newest."""

SILENT_HOPS = 4
"""A silence means something only after the time of this many hops: that push has ended, that a
machine is gone, or that a download gets nothing."""

GAP_MAX_S = 0.05
"""A gap between two pushes counts with at most this time, or `SILENT_HOPS`: a pause is no rate."""

UNEXPLAINED_GAP_MAX_S = 5.0
"""Even the first gaps count with at most this time, unless chunks take that long themselves."""

BEST_RATIO, BEST_GROWTH = 1.25, 1.02
"""The gap counts with at most this multiple of its lowest value, which grows by the second factor
with each push. Otherwise slow machines would lengthen the time that excuses them."""

LATE_MAX_S, LATE_HALVES_S = 1.0, 5.0
"""A process that was late allows its peers the same, up to the first time, or up to the second if
it is late again and again. That halves in the second time (local health, as in Dadgar, Phillips and
Currey, "Lifeguard", DSN 2018)."""


def tick_every_s(chunk_s: float) -> float:
    """The time between two looks, if a chunk usually takes this long."""
    return min(TICK_RATIO * SECOND_REQUEST.seconds(chunk_s), TICK_MAX_S)


def blend(pace: float, sample: float) -> float:
    """An average of seconds per byte with a new sample; 0 stands for none yet."""
    return sample if pace == 0.0 else pace + MEMORY * (sample - pace)


class ChunkTimes:
    """The usual time of chunks in one direction, and how many are under way at once."""

    __slots__ = ("_at_once", "_s_per_byte", "_timed")

    def __init__(self) -> None:
        self._s_per_byte = 0.0
        self._at_once = 1.0
        self._timed = 0

    def add_sample(self, length_bytes: int, seconds: float, at_once: int = 1) -> None:
        """Count a chunk that took this long from its first byte to its last, with `at_once` under
        way."""
        self._timed += 1
        weight = max(MEMORY, 1.0 / self._timed)
        self._s_per_byte += weight * (seconds / length_bytes - self._s_per_byte)
        self._at_once += weight * (at_once - self._at_once)

    def seconds(self, length_bytes: float, at_once: int = 1) -> float:
        """The usual time for this many bytes. It grows if more chunks are under way than usual, as
        if they shared one link. 0 before any was timed."""
        return self._s_per_byte * length_bytes * max(1.0, at_once / self._at_once)

    @property
    def known(self) -> bool:
        """Whether enough chunks were timed to call one late."""
        return self._timed >= TIMED_MIN


class HopTime:
    """The time in which a pushed chunk gets from one machine to the next, while all keep up.

    The stripes share a link, so that is the usual gap between two pushes times their number. It is
    never less than the time for which this process has lately waited for a processor.
    """

    __slots__ = (
        "_all_gaps_s",
        "_best_gap_s",
        "_gaps",
        "_looked_s",
        "_round_s",
        "_since_s",
        "_stripes",
        "gap_s",
        "late_s",
        "link_gap_s",
        "pushed_s",
        "seconds",
    )

    def __init__(self) -> None:
        self.seconds = 0.0
        self.gap_s = 0.0
        self.link_gap_s = 0.0
        """The part of that gap which the link explains."""
        self._best_gap_s = math.inf
        self.pushed_s = 0.0
        """The time of the last push; before the first, that of the plan."""
        self._since_s: float | None = None
        """When the present gap began."""
        self._gaps = 0
        self._all_gaps_s = 0.0
        self._stripes = 1
        self._round_s = self.late_s = self._looked_s = 0.0

    def on_plan(self, stripes: int, now: float) -> None:
        """Follow a plan. The wait for its first push is the first gap."""
        self._stripes = max(1, stripes)
        if self._since_s is None:
            self._since_s = self.pushed_s = now

    def on_pause(self, now: float) -> None:
        """Leave the time up to now out of the gap, because no pushed chunk was on its way. A
        timeout would otherwise lengthen the next one."""
        if self._since_s is not None:
            self._since_s = now

    def on_push(self, now: float, chunk_s: float) -> None:
        """Count a chunk or run that begins to arrive by push, or that has left the origin.
        `chunk_s` is the usual time of one chunk on its connection, or 0."""
        since_s = self._since_s
        self._since_s = self.pushed_s = now
        if since_s is None:
            return
        gap_s = min(now - since_s, max(UNEXPLAINED_GAP_MAX_S, SILENT_HOPS * chunk_s))
        self._gaps += 1
        self._all_gaps_s += gap_s
        remembered = max(1.0 / MEMORY, 2.0 * self._stripes)  # stripes often deliver together
        if self._gaps > remembered:
            gap_s = min(gap_s, max(GAP_MAX_S, SILENT_HOPS * self.seconds))
        self.gap_s += (gap_s - self.gap_s) / min(float(self._gaps), remembered)
        if self._gaps >= remembered:
            self._best_gap_s = min(max(self.gap_s, 1e-4), BEST_GROWTH * self._best_gap_s)
        self.link_gap_s = min(self.gap_s, BEST_RATIO * self._best_gap_s)
        self._round_s = min(self._stripes * self.link_gap_s, self._all_gaps_s)
        self.seconds = max(self._round_s, self.late_s)

    def on_tick(self, late_s: float, now: float) -> None:
        """Note by how much this process has missed a timer."""
        faded_s = self.late_s * math.exp2(min(0.0, self._looked_s - now) / LATE_HALVES_S)
        most_s = min(LATE_MAX_S + 2.0 * faded_s, LATE_HALVES_S)
        self.late_s, self._looked_s = max(faded_s, min(late_s, most_s)), now
        self.seconds = max(self._round_s, self.late_s)

    @property
    def known(self) -> bool:
        """Whether enough gaps were timed to rely on a short one."""
        return self._gaps >= TIMED_MIN

    @property
    def silence_s(self) -> float:
        """The time for which a silence is no sign of a failure."""
        return SILENT_HOPS * self.seconds


class UplinkRate:
    """The highest rate at which this node sent in a while."""

    __slots__ = ("_rate", "_sends", "_sent_bytes", "_since_s", "at_once")

    def __init__(self) -> None:
        self.at_once = 1.0
        """The number of connections that were pushed to at once."""
        self._rate = 0.0
        self._since_s = 0.0
        self._sent_bytes = 0
        self._sends = 0

    def count_send(self) -> None:
        """Count a chunk that was sent."""
        self._sends += 1

    def measure(self, now: float, sent_bytes: int) -> None:
        """Update the rate from the bytes sent since the last measurement, if enough has
        happened."""
        if sent_bytes == 0:
            self._since_s = now  # nothing was sent yet: that says nothing
        seconds = now - self._since_s
        if seconds < MEASURE_S or self._sends < MEASURE_ROUNDS * self.at_once:
            return
        self._rate = max((sent_bytes - self._sent_bytes) / seconds, UPLINK_MEMORY * self._rate)
        self.at_once *= UPLINK_MEMORY
        self._since_s, self._sends, self._sent_bytes = now, 0, sent_bytes

    @property
    def share_pace(self) -> float:
        """Seconds per byte of one push at an even share of the uplink; 0 before it was measured."""
        return self.at_once / self._rate if self._rate > 0.0 else 0.0
