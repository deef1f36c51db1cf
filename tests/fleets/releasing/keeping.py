"""Holds what a fleet keeps of the past to the model: the history, and the versions on the disks."""

from typing import Any

from tests.fleets.checkers.installed import Installed
from tests.fleets.checkers.views_asking import Asking
from tests.fleets.fleet import JudgedFleet
from tests.fleets.releasing.hooks import Hooks
from tests.fleets.releasing.model import Build, Conditions, Course, Machine, State

PROTECTED_MAX = 5
"""So many versions may stay besides those that `keep` counts."""


class Kept:
    def __init__(
        self, fleet: JudgedFleet, installed: Installed, hooks: Hooks, conditions: Conditions
    ) -> None:
        self._hooks = hooks
        self._fleet, self._installed, self._conditions = fleet, installed, conditions
        self._asking, self._rng = Asking(fleet), fleet.world.generator("kept")
        self._history: list[dict[str, Any]] = []
        self._named: dict[str, str | None] = {}
        """The files of each published name."""

    def read(self, name: str) -> None:
        """Ask one of the origins."""
        origins = self._conditions.working(self._fleet.shape.origins)
        origin = self._fleet.hosts[self._rng.choice(origins)]
        self._history = self._asking.api(origin, f"histories/{name}")["history"]["activations"]
        names = self._asking.api(origin, "names")
        self._named = {record["reference"]: self._files(record["artifact"]) for record in names}

    def _files(self, artifact: str) -> str | None:
        """The history may have only the beginning of an id."""
        contents = self._fleet.records.contents.items()
        return next((c.about for known, c in contents if c and known.startswith(artifact)), None)

    def wrong_history(self, course: Course) -> str | None:
        """Of the last activation, and of the one that it has replaced."""
        wanted, said = course.state.history, self._history
        if not wanted:
            return None
        found = [(Build(e["tag"], self._files(e["artifact"])), e["partial"]) for e in said[-2:]]
        holds = found == [(entry.build, entry.is_partial) for entry in wanted[-2:]]
        holds = holds and said[-1]["result"] == wanted[-1].result
        if holds and len(wanted) > 1:
            holds = said[-2]["rolled_back"] == wanted[-2].is_rolled_back
        return f"the history ends with {found}, {said[-2:]} and not {wanted[-2:]}" * (not holds)

    def wrong_versions(self, course: Course) -> str | None:
        state, hosts = course.state, self._fleet.hosts
        machines = [
            machine
            for machine in self._conditions.machines.values()
            if hosts[machine.name].follows(state.name) and not (machine.is_flat or machine.is_off)
        ]
        wrong = (self._wrong_on(machine, state) for machine in machines)
        return ", ".join(filter(None, wrong)) if machines else None

    def _wrong_on(self, machine: Machine, state: State) -> str:
        host, name = self._fleet.hosts[machine.name], state.name
        present = {c.about for c in self._installed.views[machine.name, name][-1].present}
        needed = {build.files for build in state.versions.values()}
        if machine.keep:
            pointers = (f"{name}:current", f"{name}:previous")
            pointed = {files for tag, files in self._named.items() if tag.startswith(pointers)}
            runs = [run for run in self._hooks.of(name) if run.machine == host.name]
            proven = {run.build.files for run in runs if run.build and not run.has_failed}
            # a failed return to a good version does not make it a bad one
            good = [run for run in runs if run.build and run.build.files in proven]
            builds = state.tags.get(state.pushed_last), *(run.build for run in good[-1:])
            needed &= pointed | {build.files for build in builds if build}
        if lacking := needed - present - machine.lacks - self._conditions.unsaved:
            return f"{machine.name} lacks {sorted(lacking)}"
        for push in self._fleet.records.of("push"):  # the other name keeps by its own rules
            if push.name != name and host.follows(push.name):
                present.discard(push.arguments["content"].about)
        named = {files for tag, files in self._named.items() if tag.startswith(f"{name}:")}
        unwanted = {build.files for build in state.removed} - named - {state.files_on(machine.name)}
        if removed := present & unwanted:
            return f"{machine.name} still has {sorted(removed)}"
        is_surplus = machine.keep and len(present) > machine.keep + PROTECTED_MAX
        return f"{machine.name} keeps {sorted(present)}" * bool(is_surplus)
