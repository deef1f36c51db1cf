"""Lets days and years pass in a few virtual seconds, without taking a chance from any process.

A fleet that runs goes on in hops, and after each hop its processes have time to tend what ends. A
longer time passes only while the whole fleet is off or suspended.
"""

import contextlib
import time
from collections.abc import Iterator

from tests.fleets.faults import Faults
from tests.fleets.fleet import JudgedFleet
from tests.fleets.lasting.scenarios import DAY_S

HOP_DAYS = 2
"""A certificate is due for renewal in the last 2.3 days of its week, so a hop cannot jump over
that time."""

AWAKE_S = 6.0
"""The time between two hops."""


class Days:
    """`time.time()` of the caller is the right time."""

    def __init__(self, fleet: JudgedFleet, faults: Faults) -> None:
        self._fleet, self._world, self._faults = fleet, fleet.world, faults
        self._rng, self._began_s = fleet.world.generator("days"), time.time()

    @property
    def passed(self) -> float:
        return (time.time() - self._began_s) / DAY_S

    def _skip(self, days: float, *, is_running: bool) -> None:
        """The monotonic clock of a machine stands still unless the machine runs."""
        self._world.epoch_s += days * DAY_S
        self._world.here.epoch_s += days * DAY_S
        for host in self._fleet.hosts.values():
            host.machine.epoch_s += days * DAY_S
            host.machine.booted_s += days * DAY_S * is_running
        self._fleet.log(f"DAY {self.passed:.1f}")

    def hops(self, days: int) -> Iterator[int]:
        """Let the fleet run. Yields the days that have passed, after each hop."""
        for day in range(HOP_DAYS, days + 1, HOP_DAYS):
            self._skip(HOP_DAYS, is_running=True)
            time.sleep(AWAKE_S)
            yield day

    def run(self, days: int) -> None:
        for _ in self.hops(days):
            pass

    def suspend(self, days: float) -> None:
        self._skip(days, is_running=False)
        time.sleep(AWAKE_S)

    def switch_off(self, days: float) -> None:
        """The machines come back in any order."""
        hosts = [host for host in self._fleet.servers if not host.stops]
        with contextlib.ExitStack() as stack:
            for host in self._rng.sample(hosts, len(hosts)):
                stack.callback(time.sleep, self._rng.choice((0.0, 2.0)))
                stack.enter_context(self.off(host.name))
            self._skip(days, is_running=False)
        time.sleep(AWAKE_S)

    @contextlib.contextmanager
    def off(self, machine: str) -> Iterator[None]:
        with self._faults.stopping("switch_off", machine) as host:
            self._world.switch_off(host.machine)
            yield
            self._world.switch_on(host.machine)

    @contextlib.contextmanager
    def wrong(self, machines: list[str], by_s: float) -> Iterator[None]:
        """The clocks of these machines are wrong, and are corrected afterwards."""
        if not (machines and by_s):
            yield
            return
        with self._faults.disturbing("wrong_clock", *machines):
            self._shift(machines, by_s)
            yield
            self._shift(machines, -by_s)

    def _shift(self, machines: list[str], by_s: float) -> None:
        self._fleet.log(f"the clocks of {', '.join(machines)} move by {by_s / DAY_S:+.2f} days")
        for name in machines:
            self._fleet.hosts[name].machine.epoch_s += by_s
