"""Runs a scenario in a world of its own, and finds the shortest history of a failure."""

import gc
import logging
import os
import pickle
import signal
import sys
import threading
import time
import traceback
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path
from signal import signal as handle_real_signal  # the world replaces these two
from time import process_time
from typing import Any

from strew.client.loading import without_collection
from tests.fleets.checkers.ending import Ending
from tests.fleets.checkers.health import Health
from tests.fleets.checkers.installed import Installed
from tests.fleets.checkers.limits import Limits
from tests.fleets.checkers.reports import Reports
from tests.fleets.checkers.rollbacks import Rollbacks
from tests.fleets.faults import Faults
from tests.fleets.fleet import JudgedFleet
from tests.fleets.folders import folder_for
from tests.fleets.operations import Operations
from tests.fleets.scenarios import Scenario, Step
from tests.support.arguments import derive_arguments_once
from tests.support.forks import FREQUENT, compile_routes, use_libraries
from tests.virtual.loops import hashed_by_address
from tests.virtual.world import World, import_strew, virtual_world

EPOCH_S = 1_800_000_000.0
VERSION = "0.2.0"
"""Machines report their version. With that of the source, each commit would give a seed another
course."""

LOOK_EVERY_S = 0.5
STUCK_S = 120
"""So much processor time without a turn of another thread means a loop that never waits."""

SHORTEN_S = 300
"""Processor time for finding a shorter history. Higher: CI may end before it shows the failure."""


@dataclass
class Outcome:
    """`promise` and `violation` are empty if all checkers are content."""

    promise: str = ""
    violation: str = ""
    digest: int = 0
    virtual_s: float = 0.0
    processor_s: float = 0.0
    judgements: Counter[str] = field(default_factory=Counter)
    log: list[str] = field(default_factory=list, repr=False)
    findings: Any = None


class Run:
    """A fleet with all its checkers. Another family of seeds adds its own `actors`, and replaces
    `finish`."""

    FOLDER = "strew-fleet"
    """With the seed, it names the folder of a run."""

    findings: Any = None
    """What a story has measured, for its `Outcome`."""

    def __init__(self, world: World, scenario: Scenario, log: Callable[[str], None]) -> None:
        fleet = self.fleet = JudgedFleet(world, scenario.shape, log)
        installed = self.installed = Installed(fleet)
        self.operations, self.faults = Operations(fleet, installed), Faults(fleet, installed)
        self.ending = Ending(fleet, installed, self.operations)
        self.looks: list[Callable[[], None]] = [Health(fleet).look]
        """These are called every `LOOK_EVERY_S`."""
        self._reports = Reports(fleet, installed, self.operations.source)
        self._rollbacks, self._scenario = Rollbacks(fleet, installed), scenario
        self.actors: list[object] = [self.operations, self.faults]
        """The first that has a function with the name of a step takes it."""
        Limits(fleet)

    def watch(self, story: Callable[["Run"], None]) -> None:
        """Start the fleet, and have the story happen to it. The first violation ends it."""

        def work() -> None:
            ways = [step.arguments.get("way") for step in self._scenario.steps.values()]
            self.fleet.boot(with_read_token="token" in ways)
            booted.set()
            story(self)

        booted, thread = threading.Event(), threading.Thread(target=work)
        thread.start()
        while thread.is_alive() and not self.fleet.violations:
            thread.join(LOOK_EVERY_S)
            for look in self.looks if booted.is_set() else ():
                look()

    def take(self, step: Step) -> None:
        actor = next(actor for actor in self.actors if hasattr(actor, step.kind))
        getattr(actor, step.kind)(**step.arguments)

    def follow_scenario(self) -> None:
        threads = []
        for number, step in self._scenario.steps.items():
            time.sleep(step.after_s)
            self.fleet.log(f"STEP {number} {step}")
            threads.append(threading.Thread(target=self.take, args=(step,)))
            threads[-1].start()
            if not step.overlaps:
                threads[-1].join()
        for thread in threads:
            thread.join()
        self.finish()

    def finish(self) -> None:
        judges = (self._reports.check, self._rollbacks.check, self.ending.refuse_evicted)
        for check in (self.ending.converge, self.ending.push_again, *judges):
            self.fleet.log(f"STEP {check.__qualname__}")
            check()
        self.stop_services()
        self.ending.find_users_files()

    def stop_services(self) -> None:
        for host in reversed(self.fleet.servers):
            host.stops += 1
            self.faults.stop(host)


Story = Callable[[Run], None]


class _Standard(logging.Handler):
    """asyncio and aiohttp report lost exceptions through `logging`."""

    def __init__(self, fleet: JudgedFleet) -> None:
        super().__init__(logging.WARNING)
        self._fleet = fleet

    def emit(self, record: logging.LogRecord) -> None:
        process = self._fleet.world.scheduler.current.process
        text = f"{process.machine.name} {process.name}: {self.format(record)}"
        if record.exc_info or (record.name == "asyncio" and record.levelno >= logging.ERROR):
            self._fleet.violated("crash", text)
        else:
            self._fleet.log(text)
            for listener in self._fleet.on_line:  # the Python API logs its warnings
                listener(process, text)


def _run_here(
    scenario: Scenario, story: Story, run_class: type[Run], folder: Path, end: Callable
) -> None:
    outcome, began_s = Outcome(), process_time()
    os.chdir(folder)
    for name, module in sys.modules.items():
        if name.partition(".")[0] == "strew" and "__version__" in vars(module):
            module.__version__ = VERSION
    with virtual_world(scenario.seed, folder, EPOCH_S) as world:
        try:
            _watch_processor(world)
            run = run_class(world, scenario, outcome.log.append)
            outcome.judgements = run.fleet.judgements
            logging.getLogger().handlers[:] = [_Standard(run.fleet)]
            run.watch(story)
            outcome.findings = run.findings
            for violation in run.fleet.violations[:1]:
                outcome.promise, outcome.violation = violation.promise, str(violation)
        except BaseException:
            outcome.promise, outcome.violation = "simulation", traceback.format_exc()
        outcome.digest, outcome.virtual_s = world.scheduler.digest, world.now
        outcome.processor_s = process_time() - began_s
        end(outcome)


@cache
def prepare_forks() -> None:
    """Do once what each run would do again."""
    with without_collection():
        import_strew()
        hashed_by_address()
        derive_arguments_once(*FREQUENT)
        compile_routes()
        use_libraries()


def run_scenario(
    scenario: Scenario, story: Story | None = None, run_class: type[Run] = Run
) -> Outcome:
    """Run it in a forked process, so that no run leaves anything to the next. Without a story, the
    run follows the scenario."""
    prepare_forks()
    gc.freeze()
    with folder_for(run_class.FOLDER, scenario.seed) as make_folder:
        reading, writing = os.pipe()
        if (pid := os.fork()) == 0:
            try:
                with open(writing, "wb") as pipe:

                    def end(outcome: Outcome) -> None:
                        pickle.dump(outcome, pipe)
                        pipe.flush()
                        os._exit(0)

                    folder = make_folder()
                    _run_here(scenario, story or run_class.follow_scenario, run_class, folder, end)
            finally:
                traceback.print_exc()
                os._exit(1)
        os.close(writing)
        with open(reading, "rb") as pipe:
            data = pipe.read()
        status = os.waitpid(pid, 0)[1]
    return pickle.loads(data) if data else Outcome("simulation", f"its process ended: {status}")


class Stuck(BaseException):
    """No code of strew handles it."""


def _watch_processor(world: World) -> None:
    turns = [-1]

    def look(*_: object) -> None:
        if turns[0] == world.scheduler.turns:
            raise Stuck(f"no thread has waited for {STUCK_S} s of processor time")
        turns[0] = world.scheduler.turns

    handle_real_signal(signal.SIGVTALRM, look)
    signal.setitimer(signal.ITIMER_VIRTUAL, STUCK_S, STUCK_S)


def shortest(
    scenario: Scenario, outcome: Outcome, story: Story | None = None, run_class: type[Run] = Run
) -> tuple[Scenario, Outcome]:
    """Leave out steps for as long as the same promise is broken, within SHORTEN_S."""
    numbers, size, spent_s = list(scenario.steps), max(1, len(scenario.steps) // 3), 0.0
    while True:
        before = numbers
        for start in reversed(range(0, len(before), size)):
            fewer = [number for number in numbers if number not in before[start : start + size]]
            if (
                tried := run_scenario(scenario.only(fewer), story, run_class)
            ).promise == outcome.promise:
                numbers, outcome = fewer, tried
            if (spent_s := spent_s + tried.processor_s) > SHORTEN_S:
                return scenario.only(numbers), outcome
        if size == 1 and numbers == before:
            return scenario.only(numbers), outcome
        size = 1


def describe(scenario: Scenario, outcome: Outcome, module: str = "tests.fleets") -> str:
    """The seed, the history, and the command that repeats a failure."""
    steps = ",".join(map(str, scenario.steps))
    command = f"python -m {module} --seeds {scenario.seed} --steps={steps} --log"
    return (
        f"seed {scenario.seed} breaks a promise. {outcome.violation}\n"
        f"{scenario}\nrepeat it: {command}"
    )
