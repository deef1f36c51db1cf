"""Reports the state of this node's transfers to the tracker, for the dashboard and for reports.

A lost report is replaced by the next. The tracker's answer sets the interval; the end of a transfer
is reported at once, with some jitter in a large fleet.
"""

from __future__ import annotations

import asyncio
import contextlib
import random
from typing import Final

from strew.agent.fleet.trackers import Trackers
from strew.agent.observe.sampling import Sampler
from strew.errors import StrewError
from strew.limits.backoff import Backoff
from strew.logs import Logger

FIRST_S: Final = 1.0
"""Longest wait before the first report of a transfer, and the interval until a tracker has set one.
Lower: more load on the tracker when a fleet starts; higher: short transfers are seen only when they
have ended."""

NEXT_MIN_S: Final = 0.1
NEXT_MAX_S: Final = 300.0
"""Limits of the interval that a tracker may set."""

RETRY: Final = Backoff(1.0, 60.0)
"""Waits after a report that failed, doubled each time. An older tracker without telemetry is
asked once a minute."""

SPREAD_RATIO: Final = 0.25
"""Jitter of the report of an ended transfer, as a share of the interval: a large fleet ends all at
once. Reported times do not depend on it."""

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
            elif not self._sampler.has_news or self._failures:
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(self._next_s):
                        await self._changed.wait()
            if self._sampler.has_news and not self._failures:
                await asyncio.sleep(random.uniform(0.0, SPREAD_RATIO) * self._next_s)
            if self._due:
                await self._report()

    async def _report(self) -> None:
        """Send one report; it sets when the next is due."""
        tracker = self._trackers.answering
        if tracker is None:
            self._back_off()
            return
        self._owes_end = self._sampler.under_way
        report = self._sampler.telemetry(self._last_line)
        try:
            wanted = await self._trackers.client(tracker).telemetry(report.telemetry)
        except StrewError as error:
            _log.debug("telemetry report failed", tracker=tracker, reason=error.message)
            self._back_off()
            return
        self._last_line = report.last_line
        for stats in report.ended:
            stats.is_reported = True
        self._failures = 0
        self._next_s = min(max(wanted.next_s, NEXT_MIN_S), NEXT_MAX_S)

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
