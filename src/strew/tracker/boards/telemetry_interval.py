"""How often nodes are asked to send telemetry: as often as the tracker can afford."""

from __future__ import annotations

import math
from typing import Final

from strew.discovery.announce.protocol import IDLE_INTERVAL_S
from strew.telemetry.protocol import giving_way_s

NEXT_MIN_S: Final = 1.0
"""Shortest interval of one node."""

NEXT_MAX_S: Final = 300.0
"""Longest interval of one node, which the largest fleet needs at this cost."""

TELEMETRY_COST_S: Final = 0.0005
"""What one message costs this process, HTTP and all (`python -m bench.tracker.board`)."""

TELEMETRY_SHARE: Final = 0.022
"""Share of one core for the telemetry of a whole fleet. Events for dashboards, curves and the
search for stragglers take the rest of 0.05. Lower: less is seen of large fleets; higher: less is
left for announces."""

ORIGIN_MAX_S: Final = 3.0
"""Slow payload makes the interval of an origin at most this long, because origins are few."""

FORGOTTEN_S: Final = 0.25
"""`wait_s` falls by at most this at each update, so a node with such an interval is not silent."""

ANNOUNCE_RATIO: Final = 2.0
"""An announce costs about this many messages."""

RATE_MEMORY: Final = 0.1
"""Weight of the newest report in the rate of the payload."""

LATE_S: Final = 0.01
"""If the tracker's event loop wakes up late by this time, it waits for a processor, and the
interval is doubled. Lower: the jitter of an idle machine counts; higher: telemetry takes time that
payload needs."""

STRAIN_MAX: Final = 5.0
"""Largest factor for a busy tracker: something is to be seen even then."""

LATE_MEMORY: Final = 0.3
"""Weight of the newest wake-up."""

SPREAD: Final = 0.5
GOLDEN: Final = 0.6180339887
"""Intervals differ by this ratio, so that reports do not stay synchronised. They follow the
multiples of the golden ratio, which fill any range evenly (Knuth, TAOCP 3, 6.4, theorem S)."""

TOGETHER_S: Final = 0.25
"""Reports are due at multiples of this time: waking up for each one alone costs about as much as
the report. Lower: more wake-ups; higher: dashboards change in jerks."""


class TelemetryInterval:
    """Chooses the interval at which nodes send telemetry. `wait_s` is the longest interval that
    nodes may have at present."""

    def __init__(self) -> None:
        self.wait_s = self._affordable_s = NEXT_MIN_S
        self.announce_s = 0.0
        """The shortest interval for the announces of downloading nodes, which give way too."""
        self._machines = 0
        self._given_way_s = 0.0
        self._late_s = 0.0
        self._answered = 0
        self._bytes_per_s = 0.0

    def note_rate(self, bytes_per_s: float) -> None:
        """Add the rate at which a node receives payload to the average."""
        weight = RATE_MEMORY if self._bytes_per_s else 1.0
        self._bytes_per_s += weight * (bytes_per_s - self._bytes_per_s)

    def update(self, machines: int, late_s: float) -> None:
        """Adapt the interval to the number of machines that report, and to how late this process
        woke up: an origin that is also the tracker needs its processor for its uplink."""
        self._late_s += LATE_MEMORY * (late_s - self._late_s)
        strain = min(STRAIN_MAX, 1.0 + self._late_s / LATE_S)
        fleet_s = machines * strain * TELEMETRY_COST_S / TELEMETRY_SHARE
        self._machines, self._affordable_s = machines, min(NEXT_MAX_S, max(NEXT_MIN_S, fleet_s))
        self._given_way_s = max(0.0, self._given_way_s - FORGOTTEN_S)
        self.wait_s = max(self._affordable_s, self._given_way_s)
        added_s = max(self._given_way_s, fleet_s - fleet_s / strain)
        self.announce_s = min(IDLE_INTERVAL_S, ANNOUNCE_RATIO * added_s)

    def next_s(self, now: float, *, is_origin: bool = False) -> float:
        """Seconds until the next report of the node that sent one just now."""
        self._answered += 1
        turn = self._answered * GOLDEN % 1.0
        slow_s = giving_way_s(self._machines, self._bytes_per_s)
        if is_origin:
            slow_s = min(slow_s, ORIGIN_MAX_S)
        self._given_way_s = max(self._given_way_s, slow_s)
        due_s = now + max(self._affordable_s, slow_s) * (1.0 + SPREAD * (turn - 0.5))
        return math.ceil(due_s / TOGETHER_S) * TOGETHER_S - now
