"""How long chunks take, and from when on a peer is slow.

Each peer has one estimate for each direction, in seconds per byte (`Neighbour`), and a swarm has
the usual time of all its chunks (`ChunkTimes`). Every timeout is a multiple of one of them: a chunk
of 1 MB takes 15 ms where eight peers share a link of 5 Gbit/s, and 5 s where fifteen share one of
25 Mbit/s. The multiples stand here side by side. A reaction that costs little comes early.

Single chunks can look quick on a slow path: a queue takes one at once, and a busy process finds one
complete in its socket. So no chunk is expected in less than the time of a hop (`HopTime`), which
follows from what all of them achieve together. An overload makes that longer, and every timeout
with it.

What else may be wrong with a peer stands elsewhere: refusals and idle downlinks (`pull`), and
children that lag or do not connect (`lag`, `children`).

Ticks follow the time of a chunk too. A Python process that has slept finds the processor's caches
cold, so on a slow link fixed timers would cost more than the chunks. The price is that a late chunk
is noticed up to TICK_MAX_S later.
"""

from __future__ import annotations

import math
from typing import NamedTuple

from strew.protocol.streams import TREES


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
"""A receiver is slow if a send takes this long. Its slot is then free
for others. Lower: good receivers seem slow. Higher: slow ones hold slots."""


REQUEST = Timeout(3.0, 1.5)
"""A chunk that does not come is requested from another peer. Lower: chunks come twice. Higher:
stalls last longer."""


PATIENCE = Timeout(4.0, 0.5)
"""Another machine has this long to fetch a chunk of its share for its zone or site, and to announce
it. Lower: chunks cross the boundary twice. Higher: a slow machine delays the others."""

STARTS_ROUND_TRIPS = 8
"""A far link needs this many round trips for its handshakes, and as many to reach its rate."""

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


SILENT_HOPS = 4
"""A silence means something only after the time of this many hops: that push has ended, that a
machine is gone, or that a download gets nothing."""

GAP_MAX_S, GAPS_MIN = 0.05, 4
"""A gap between two runs counts with at most this time, or `SILENT_HOPS`, once there were this
many: a pause is no rate."""

BURST_GAPS, BURST_S = 16, 1.0
"""Up to this many gaps within this time are no rate either, because empty buffers take them."""


LATE_MAX_S, LATE_HALVES_S = 1.0, 5.0
"""A process that was late allows its peers the same, up to the first time, or up to the second if
it is late again and again. That halves in the second time (local health, as in Dadgar, Phillips and
Currey, "Lifeguard", DSN 2018)."""

PAUSE_S = 1.0
"""A process whose tick is later than this was paused, and leaves the pause out before it handles
anything. Otherwise a chunk would seem to take as long as the pause, and the tick would move the
times of new events into the future. Lower: an overload no longer shows in the times of chunks."""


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
    """The time in which a run of a stream gets from one machine to the next, while all keep up.

    The streams share a link, so that is the usual gap between two runs times their number. It is
    never less than the time for which this process has lately waited for a processor.
    """

    __slots__ = ("_gaps", "_looked_s", "gap_s", "late_s", "pushed_s", "seconds")

    def __init__(self) -> None:
        self.seconds = self.gap_s = self.late_s = self._looked_s = 0.0
        self.pushed_s = -math.inf
        """The time of the last run."""
        self._gaps = -1

    def on_push(self, now: float) -> None:
        """Count a run that has arrived, or that has left the origin."""
        gap_s, self.pushed_s = now - self.pushed_s, now
        self._gaps += 1
        if self._gaps:
            gap_s = min(gap_s, max(GAP_MAX_S, self.silence_s) if self.known else UNTIMED_S)
            self.gap_s += (gap_s - self.gap_s) * max(MEMORY, 1 / self._gaps)
            self.seconds = max(TREES * self.gap_s, self.late_s)

    def on_tick(self, late_s: float, now: float) -> None:
        """Note by how much this process has missed a timer."""
        faded_s = self.late_s * math.exp2(min(0.0, self._looked_s - now) / LATE_HALVES_S)
        most_s = min(LATE_MAX_S + 2.0 * faded_s, LATE_HALVES_S)
        self.late_s, self._looked_s = max(faded_s, min(late_s, most_s)), now
        self.seconds = max(TREES * self.gap_s, self.late_s)

    @property
    def known(self) -> bool:
        """Whether enough gaps were timed to rely on a short one."""
        gaps = self._gaps
        return gaps > BURST_GAPS or (gaps > GAPS_MIN and gaps * self.gap_s > BURST_S)

    @property
    def silence_s(self) -> float:
        """The time for which a silence is no sign of a failure."""
        return SILENT_HOPS * self.seconds

    @property
    def busy_s(self) -> float:
        """The time for which a peer may wait for a processor, judging by this process."""
        return SILENT_HOPS * self.late_s
