"""Reports the state of this node's transfers to the tracker, for the dashboard and for reports.

A lost report is replaced by the next. The tracker's answer sets the interval; the end of a transfer
is reported at once, with some jitter in a large fleet. The first reports of a fleet are spread over
the interval that the tracker will probably set.
"""

from __future__ import annotations

import asyncio
import contextlib
import random
from typing import Final

from msgspec.structs import replace

from strew.agent.fleet.trackers import Trackers
from strew.agent.observe.sampling import Sampler
from strew.errors import StrewError
from strew.limits.backoff import Backoff
from strew.logs import Logger
from strew.telemetry.protocol import SwarmTelemetry, Telemetry, Uplink, giving_way_s

FIRST_S: Final = 1.0
"""Longest wait before the first report of a transfer on fast links, and the interval until a
tracker has set one. Higher: short transfers are seen only when they have ended."""

NEXT_MIN_S: Final = 0.1
NEXT_MAX_S: Final = 300.0
"""Limits of the interval that a tracker may set."""

RETRY: Final = Backoff(1.0, 60.0)
"""Waits after a report that failed, doubled each time."""

SPREAD_RATIO: Final = 0.25
"""Jitter of the report of an ended transfer, as a share of the interval: a large fleet ends all at
once. Reported times do not depend on it."""

SPREAD_MAX_S, ENDS_PER_S = 15.0, 150.0
"""The limit of that jitter, unless the tracker would get more reports per second than this. Slow
links make the interval long, but they are free when the transfer ends."""

LAST_WITHIN_S: Final = 1.0
"""Timeout of the last report when the process ends. Higher: `strew get` ends later where a tracker
is slow; lower: its transfer may be missing in the fleet's report."""

_log = Logger(__name__)


class TelemetryReporter:
    """Sends this node's telemetry to its trackers. Each agent that announces runs `keep` until it
    is cancelled."""

    def __init__(self, sampler: Sampler, trackers: Trackers) -> None:
        self._sampler = sampler
        self._trackers = trackers
        self._changed = asyncio.Event()
        self._last_line = 0
        self._next_s = FIRST_S
        self._failures = 0
        self._owes_end = False
        """Whether the last report had a running transfer, whose end a later report must tell."""
        self._told: set[tuple[int, int]] = set()
        """The fingerprints of the artifacts at the last report that arrived."""
        sampler.on_change = self._changed.set

    @property
    def _due(self) -> bool:
        return self._sampler.under_way or self._sampler.has_news or self._owes_end

    async def keep(self) -> None:
        """Report as long as there is anything to report; runs until cancelled."""
        while True:
            self._changed.clear()
            if not self._due:
                await self._changed.wait()
                await asyncio.sleep(random.uniform(0.5, 1.0) * min(self._next_s, FIRST_S))
                await self._until_first_turn()
            elif self._failures:
                await self._changes_within(self._next_s)
            elif not self._sampler.has_news and await self._changes_within(self._next_s):
                await self._until_first_turn()
            if self._sampler.has_news and not self._failures:
                await asyncio.sleep(random.uniform(0.0, self._end_spread_s))
            if self._due:
                await self._report()

    async def _changes_within(self, wait_s: float) -> bool:
        """Wait until a transfer begins or ends. Returns False after `wait_s`."""
        self._changed.clear()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(wait_s):
                await self._changed.wait()
        return self._changed.is_set()

    @property
    def _giving_way_s(self) -> float:
        rate = self._sampler.download_bytes_per_s
        return 0.0 if rate is None else giving_way_s(self._trackers.fleet_size, rate)

    @property
    def _end_spread_s(self) -> float:
        spread_s = SPREAD_RATIO * max(self._next_s, self._giving_way_s)
        return min(spread_s, max(SPREAD_MAX_S, self._trackers.fleet_size / ENDS_PER_S))

    async def _until_first_turn(self) -> None:
        """Wait for a random share of the interval, which shrinks as the rate becomes known."""
        share, waited_s = random.random(), 0.0
        while not self._sampler.has_news and (left_s := share * self._giving_way_s - waited_s) > 0:
            step_s = min(max(left_s, NEXT_MIN_S), max(FIRST_S, waited_s))
            await self._changes_within(step_s)
            waited_s += step_s

    async def _report(self) -> None:
        """Send one report; it sets when the next is due."""
        tracker = self._trackers.answering
        if tracker is None:
            self._back_off()
            return
        self._owes_end = self._sampler.under_way
        report = self._sampler.telemetry(self._last_line)
        try:
            wanted = await self._trackers.client(tracker).telemetry(self._news(report.telemetry))
        except StrewError as error:
            _log.debug("telemetry report failed", tracker=tracker, reason=error.message)
            self._back_off()
            return
        self._last_line = report.last_line
        self._told = {self._fingerprint(swarm) for swarm in report.telemetry.swarms}
        for stats in report.ended:
            stats.is_reported = True
        self._failures = 0
        self._next_s = min(max(wanted.next_s, NEXT_MIN_S), NEXT_MAX_S)

    def _fingerprint(self, swarm: SwarmTelemetry) -> tuple[int, int]:
        """A value that changes with the counters of an artifact, and when a tracker restarts."""
        counters = replace(swarm, elapsed_s=0.0, down=(), up=(), neighbours=0, timeline=None)
        return self._trackers.streams_opened, hash((self._trackers.answering, counters))

    def _news(self, telemetry: Telemetry) -> Telemetry:
        """Leave out earlier artifacts that no peer wants, if the tracker knows their counters."""
        others = (
            swarm
            for swarm in telemetry.swarms[1:]
            if not self._sampler.all_stats[swarm.artifact].is_reported
            or (swarm.up and swarm.up[Uplink.UNWANTED] < 1.0)
            or self._fingerprint(swarm) not in self._told
        )
        return replace(telemetry, swarms=(*telemetry.swarms[:1], *others))

    def _back_off(self) -> None:
        self._owes_end = False
        self._failures += 1
        self._next_s = RETRY.pause_s(self._failures)

    async def finish(self) -> None:
        """Report the ended transfers that were not reported yet, before the process ends."""
        if self._sampler.has_news and self._trackers.answering is not None:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(LAST_WITHIN_S):
                    await self._report()
