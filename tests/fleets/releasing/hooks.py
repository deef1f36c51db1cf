"""The hook of every machine, and the record of its runs."""

import math
import os
import time
from dataclasses import dataclass
from typing import Any

from tests.fleets.checkers.installed import Installed
from tests.fleets.fleet import Fleet
from tests.fleets.records import HookRun
from tests.fleets.releasing.model import Conditions

SLOW_S = 330.0
"""Longer than a command waits for a download that has stalled, and shorter than `run-timeout`."""


@dataclass
class Run:
    machine: str
    name: str
    build: str
    began_s: float
    ended_s: float = math.inf
    has_failed: bool = False


class Hooks:
    def __init__(self, fleet: Fleet, installed: Installed, conditions: Conditions) -> None:
        self._fleet, self._installed, self._conditions = fleet, installed, conditions
        self._rng = fleet.world.generator("hooks")
        self.runs: list[Run] = []
        self.fails_once = self.is_slow_once = ""
        """The machine whose next hook does that."""
        fleet.world.programs["hook"] = self._run

    def of(self, name: str, since_s: float = 0.0) -> list[Run]:
        return [run for run in self.runs if run.name == name and run.began_s >= since_s]

    def _run(self, _: Any) -> int:
        fleet, conditions = self._fleet, self._conditions
        machine = fleet.world.scheduler.current.process.machine.name
        name, artifact = os.environ["STREW_NAME"], os.environ["STREW_ARTIFACT"]
        # a push that was killed has not told the id
        content = fleet.records.contents.setdefault(artifact, self._installed.active(machine, name))
        self.runs.append(run := Run(machine, name, content.about, fleet.now))
        run.has_failed = conditions.machines[machine].is_sick or (name, run.build) in conditions.bad
        takes_s = self._rng.choice((0.1, 0.1, 0.1, 0.3, 0.3, 1.0))
        if self.fails_once == machine:
            run.has_failed, self.fails_once = True, ""
        if self.is_slow_once == machine:
            takes_s, self.is_slow_once = SLOW_S, ""
        time.sleep(takes_s)
        run.ended_s = fleet.now
        fleet.log(f"HOOK {run}")
        fleet.records.hook_runs.append(HookRun(machine, artifact, fleet.now, not run.has_failed))
        return int(run.has_failed)
