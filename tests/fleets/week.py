"""A week in the life of a fleet. Each morning has pushes, downloads, a rollback and a restart.

Memory, tasks, threads, descriptors and disks must stay level, apart from the records of removed
versions. A `suspended` fleet is stopped at night while its clocks go on.
"""

import signal
import time

from tests.fleets.checkers.level import Level
from tests.fleets.contents import Content
from tests.fleets.running import Run
from tests.fleets.scenarios import Scenario
from tests.support.virtual_fleet import LAPTOP, Shape

DAY_S = 24 * 3600.0
PUSHES = 24
"""Each day. A tracker remembers the last 64 transfers, which are there from the third day on."""

SETTLES_S = 700.0
"""The records of transfers, and packed chunks, stay for ten minutes."""


def week_scenario(seed: int) -> Scenario:
    settings = {"tracker1": {"keep": 2}, "node1": {"pack": "always"}}
    return Scenario(seed, Shape(layout="releases", has_hooks=True, settings=settings), {})


def live_a_week(run: Run, *, is_suspended_at_night: bool) -> None:
    """A suspended fleet costs no processor time, and its clocks go on."""
    fleet, operations, level = run.fleet, run.operations, Level(run.fleet, PUSHES)
    rng, data = fleet.world.generator("week"), b""
    for day in range(7):
        for number in range(PUSHES):
            data = rng.randbytes(70_000) + data[:70_000]
            content, version = Content("next", {"a.bin": data}), f"app:{day}.{number}"
            operations.push(version=version, content=content, waits=True, by_python=True)
        operations.get(version=version, machine=LAPTOP, way="python", rate=None)
        operations.rollback(name="app")
        run.faults.kill("node2", for_s=1.0, disk_calls=0)
        time.sleep(SETTLES_S)
        level.measure()
        for number in (signal.SIGSTOP, signal.SIGCONT):
            for host in fleet.servers if is_suspended_at_night else ():
                host.service.send_signal(number)
            time.sleep((day + 1) * DAY_S - fleet.now if number == signal.SIGSTOP else 60.0)
    level.check()
    run.finish()
