"""A fleet that releases, with the model beside it."""

import time
from collections.abc import Callable
from functools import partial

from tests.fleets.checkers.views import Views
from tests.fleets.releasing.commands import Commands
from tests.fleets.releasing.hooks import Hooks
from tests.fleets.releasing.judge import Judge
from tests.fleets.releasing.machines import Machines, described
from tests.fleets.releasing.model import Conditions
from tests.fleets.running import Run
from tests.fleets.scenarios import Scenario, Step
from tests.virtual.world import World

JUDGED_SHARE = 0.9
"""Of the rollbacks that run, so many must have their target judged."""

CHANGES = ("push", "activate", "rollback", "repeat", "leave", "retire", "crash_in_hook")
"""After these steps the rows are judged."""


class Releasing(Run):
    def __init__(self, world: World, scenario: Scenario, log: Callable[[str], None]) -> None:
        super().__init__(world, scenario, log)
        fleet, installed = self.fleet, self.installed
        conditions = Conditions({host.name: described(host) for host in fleet.nodes}, set())
        hooks = Hooks(fleet, installed, conditions)
        judge = Judge(fleet, installed, hooks, conditions)
        self._views, self._conditions = Views(fleet, installed, judge.activated_tag), conditions
        self._rng = world.generator("looks")
        machines = self._machines = Machines(fleet, installed, judge, conditions)
        glance = partial(self.look, is_brief=True)
        self.actors = [
            Commands(fleet, installed, hooks, judge, machines, conditions, glance),
            machines,
            self,
        ]

    def take(self, step: Step) -> None:
        super().take(step)
        self._machines.drop_ephemeral()
        if step.kind in CHANGES and not self._machines.delay_s:
            self.look(is_brief=True)

    def look(self, *, at: str = "", is_brief: bool = False) -> None:
        """Hold what the fleet reports to its disks and hooks."""
        conditions = self._conditions
        origin = at or self._rng.choice(conditions.working(self.fleet.shape.origins))
        away = [*self._machines.away, *filter(None, [conditions.lost_tracker])]
        self._views.check([origin], away, is_brief=is_brief)

    def rest(self, for_s: float) -> None:
        time.sleep(for_s)

    def finish(self) -> None:
        self._machines.repair_tracker()
        self._machines.free_disk()
        self._machines.come_back()
        self.look()
        self.stop_services()
        self._check_share()

    def _check_share(self) -> None:
        """Each seed must judge its share, so every range of seeds does."""
        counts = self.fleet.judgements
        judged = counts["target of rollback"] + counts["target of a rollback that was cut"]
        ran = counts["rollbacks that ended"] + counts["rollbacks that were cut"]
        if judged < JUDGED_SHARE * ran:
            self.fleet.violated("hardly judged", f"{judged} of {ran} rollbacks were judged")


class Collecting(Releasing):
    """Goes on after a violation, and reports the first of each kind at the end."""

    def __init__(self, world: World, scenario: Scenario, log: Callable[[str], None]) -> None:
        super().__init__(world, scenario, log)
        self._found: dict[str, str] = {}
        self._end, self.fleet.violated = self.fleet.violated, self._collect

    def _collect(self, promise: str, text: str) -> None:
        self.fleet.log(f"VIOLATION {promise}: {text}")
        self.fleet.judged(f"VIOLATED: {promise}")
        self._found.setdefault(promise, f"\n* {promise}: at {self.fleet.now:.3f} s, {text}")

    def finish(self) -> None:
        super().finish()
        if self._found:
            self._end("several", "".join(self._found.values()))
