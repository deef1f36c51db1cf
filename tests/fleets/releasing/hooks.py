"""The hook of every machine, and the record of its runs."""

import math
import os
import time
from dataclasses import dataclass
from typing import Any

from tests.fleets.checkers.installed import Installed
from tests.fleets.fleet import JudgedFleet
from tests.fleets.records import HookRun
from tests.fleets.releasing.model import Build, Conditions
from tests.fleets.releasing.scenarios import IMPATIENT
from tests.virtual.processes import Process

SLOW_S = 330.0
"""Longer than a command waits for a download that has stalled, and shorter than `run-timeout`."""

LINGERS_S = 4.0


@dataclass
class Run:
    """One that `was_cut` has ended with its node. It counts as failed unless it runs again."""

    machine: str
    name: str
    build: Build
    began_s: float
    ended_s: float = math.inf
    has_failed: bool = False
    was_cut: bool = False


class Hooks:
    def __init__(self, fleet: JudgedFleet, installed: Installed, conditions: Conditions) -> None:
        self._fleet, self._installed, self._conditions = fleet, installed, conditions
        self._rng = fleet.world.generator("hooks")
        self.runs: list[Run] = []
        self.fails_once = ""
        """The machine whose next hook fails."""
        self.slow: set[str] = set()
        """The machines whose next hook takes minutes."""
        self.linger: set[str] = set()
        """The machines whose next hook takes some seconds."""
        self._running: dict[int, Run] = {}
        fleet.world.programs["hook"] = self._run
        fleet.world.on_end.append(self._on_end)

    def of(self, name: str, since_s: float = 0.0) -> list[Run]:
        return [run for run in self.runs if run.name == name and run.began_s >= since_s]

    def running_on(self, machine: str) -> bool:
        return any(run.machine == machine for run in self._running.values())

    def _run(self, _: Any) -> int:
        fleet, conditions = self._fleet, self._conditions
        process = fleet.world.scheduler.current.process
        machine = process.machine.name
        name, artifact = os.environ["STREW_NAME"], os.environ["STREW_ARTIFACT"]
        # a push that was killed has not told the id
        content = fleet.records.contents.setdefault(artifact, self._installed.active(machine, name))
        build = Build(os.environ["STREW_TAG"], content.about)
        run = self._running[process.pid] = Run(machine, name, build, fleet.now)
        self._check_variables(run)
        self.runs.append(run)
        has_failed = conditions.machines[machine].is_sick or (name, build.files) in conditions.bad
        takes_s = self._rng.choice((0.1, 0.1, 0.1, 0.3, 0.3, 1.0))
        if self.fails_once == machine:
            has_failed, self.fails_once = True, ""
            takes_s = SLOW_S if machine == IMPATIENT else takes_s
        if machine in self.slow:
            takes_s = SLOW_S
            self.slow.remove(machine)
        if machine in self.linger:
            takes_s = LINGERS_S
            self.linger.remove(machine)
        run.was_cut = not has_failed or takes_s < SLOW_S
        time.sleep(takes_s)
        run.was_cut = False
        fleet.records.hook_runs.append(HookRun(machine, artifact, fleet.now, not has_failed))
        return int(has_failed)

    def _on_end(self, process: Process) -> None:
        if run := self._running.pop(process.pid, None):
            run.ended_s, run.has_failed = self._fleet.now, process.returncode != 0
            self._fleet.log(f"HOOK {run}")

    def _check_variables(self, run: Run) -> None:
        """The judge holds STREW_TAG to the model, as a part of the build."""
        fleet, env = self._fleet, os.environ
        others = [
            other
            for other in self.of(run.name)
            if other.machine == run.machine and other.build.files != run.build.files
        ]
        ended = [other for other in others if not other.was_cut]
        before = {
            ended[-1].build.files if ended else "",
            *(other.build.files for other in others[-1:]),
        }
        previous = fleet.records.contents.get(env["STREW_PREVIOUS"])
        holds = {
            "STREW_PATH": env["STREW_PATH"].startswith(f"{fleet.hosts[run.machine].into}/"),
            "STREW_PREVIOUS": (previous.about if previous else "") in before,
        }
        fleet.judged("variables of a hook")
        for variable in (variable for variable, is_right in holds.items() if not is_right):
            text = f"{run} has {variable}={env[variable]}; it follows {others[-2:]}"
            fleet.violated("variables of a hook", text)
