"""The clock of a tracker, which dates names and measures leases.

It does not jump by itself, so that leases stay valid when the system's clock is set. But a machine
may have a wrong date when it boots, and names dated with it would be wrong for as long as the
process runs. So the clock follows the date, and leases are moved with it.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from strew import clocks
from strew.discovery.announce.records import PutNode
from strew.logs import Logger
from strew.tasks import next_beat
from strew.tracker.state.state import StateStore

STEP_S: Final = 2.0
"""The least difference from the date at which the clock is set. Smaller differences stay: answers
of a database are late, and clocks are corrected slowly."""

LOOK_EVERY_S: Final = 1.0

_log = Logger(__name__)


class SteadyClock:
    """Seconds since 1970. It goes on from the system's date at the start until it is set."""

    def __init__(self) -> None:
        self._origin_s = clocks.unix_s() - clocks.monotonic_s()

    def __call__(self) -> float:
        return self._origin_s + clocks.monotonic_s()

    def set(self, unix_s: float) -> None:
        """Go on from this time."""
        self._origin_s = unix_s - clocks.monotonic_s()


def follow(clock: SteadyClock, date_s: float, state: StateStore | None = None) -> bool:
    """Set a clock that differs from the date, and move all leases. Returns whether it differed."""
    step_s = date_s - clock()
    if abs(step_s) < STEP_S:
        return False
    _log.warning("the date has changed, leases go on", seconds=round(step_s))
    clock.set(date_s)
    if state is None:
        return True
    # in one go: a lease that was not moved would end, or not end for as long as the clock was ahead
    state.apply(
        [
            PutNode(
                replace(
                    record,
                    since_s=record.since_s + step_s,
                    heard_s=record.heard_s + step_s,
                    lease_until_s=record.lease_until_s + step_s,
                )
            )
            for record in state.nodes()
        ]
    )
    return True


async def follow_system(
    clock: SteadyClock, state: StateStore | None = None, every_s: float = 0.0
) -> None:
    """Follow the system's date, until cancelled."""
    while True:
        await next_beat(every_s or LOOK_EVERY_S)
        follow(clock, clocks.unix_s(), state)
