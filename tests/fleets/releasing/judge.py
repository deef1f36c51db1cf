"""Holds commands, disks and hooks to the model.

For each name it keeps the states that are still possible. After a step, it drops each course of the
model that disagrees with something that was seen. If none is left, a promise is broken.
"""

import math
import time
from collections import defaultdict
from collections.abc import Callable, Sequence
from itertools import pairwise
from typing import Any

from tests.fleets.checkers.installed import Installed
from tests.fleets.fleet import JudgedFleet
from tests.fleets.releasing.hooks import SLOW_S, Hooks
from tests.fleets.releasing.keeping import Kept
from tests.fleets.releasing.model import ABORTED, Build, Conditions, Course, Result, State, courses
from tests.support.virtual_fleet import Command

QUIET_S = 0.5
"""A fleet is at rest if no hook has run and no link has changed for this long."""

SETTLES_S = 20.0
"""Without a fault, machines follow a change within this time."""

DELETES_S = 35.0
"""A node looks for versions to delete every 30 s."""

CUT_CODES = (10, 130, -2, -9)
"""Of a deadline, Ctrl-C and SIGKILL."""


def was_cut(command: Command) -> bool:
    return bool({"signal", "deadline_s"} & {*command.arguments}) and command.code in CUT_CODES


def result_of(command: Command) -> dict[str, Any]:
    return next((event for event in command.events if event["type"] == "result"), {})


class Judge:
    def __init__(
        self, fleet: JudgedFleet, installed: Installed, hooks: Hooks, conditions: Conditions
    ) -> None:
        self._fleet, self._installed, self._hooks = fleet, installed, hooks
        self._conditions, self._kept = conditions, Kept(fleet, installed, hooks, conditions)
        self.states: dict[str, list[State]] = {name: [State(name)] for name in ("app", "web")}
        """None is left of a name whose machines have gone another way than the model."""
        self._typed: dict[str, list[str]] = defaultdict(list)
        self._since_s = dict.fromkeys(self.states, 0.0)

    def note(self, text: str) -> None:
        """Something has happened that a reader of a violation should know."""
        for name in self.states:
            self._typed[name].append(f"({text})")

    def violated(self, promise: str, name: str, text: str) -> None:
        self._fleet.violated(promise, f"{text}\n  after: {'; '.join(self._typed[name])}")

    def activated_tag(self, name: str, pointer: str, files: str) -> str:
        """The tag that was activated when a pointer, such as `current`, was led to these files."""
        state = next(iter(self.states[name]), State(name))
        is_label = pointer == "current.canary"
        waves = [build for word, _, build in state.waves if (word == "canary") == is_label]
        builds = [state.current, *waves * (pointer != "current")]
        # a step may look at the fleet before the model knows of its push
        pushed = self._fleet.records.of("push", name=name)[-1].version.partition(":")[2]
        return next((b.tag for b in reversed(builds) if b and b.files == files), pushed)

    def follow(
        self,
        name: str,
        step: Callable[[Course], None],
        commands: Sequence[Command] = (),
        within_s: float = SETTLES_S,
    ) -> None:
        """Wait for the fleet to rest, and judge a step, which has a result for each command."""
        self._typed[name] += [f"{c.arguments['line']} -> {c.code}" for c in commands]
        left = [c for state in self.states[name] for c in courses(state, self._conditions, step)]
        if not left:
            return
        self._rest(name, left, within_s)
        for place, command in enumerate(commands):
            if not was_cut(command):
                left = self._hold(command, place, left, "target", self._wrong_target) or []
            elif left and command.kind == "rollback":  # it has told nothing, but the disks do
                promise = "target of a rollback that was cut"
                left = self._narrow(promise, name, left, self._wrong_disks) or []
        left = self._narrow("active version", name, left, self._wrong_disks) or []
        left = self._narrow("runs of hooks", name, left, self._wrong_hooks) or left
        left = self._narrow("history", name, left, self._kept.wrong_history) or left
        left = self._narrow("kept versions", name, left, self._kept.wrong_versions) or left
        for place, command in enumerate(commands):
            for aspect, wrong in () if was_cut(command) else self._ASPECTS:
                if (
                    agreeing := self._hold(command, place, left, aspect, wrong.__get__(self))
                ) is None:
                    break
                left = agreeing
        if any(ABORTED in course.results for course in left):
            self._fleet.judged("refusal of an aborted version")
        self._since_s[name], self.states[name] = self._fleet.now, []
        for course in left:
            if course.state not in self.states[name]:
                self.states[name].append(course.state)

    def _narrow(
        self, promise: str, name: str, left: list[Course], wrong: Callable[[Course], str | None]
    ) -> list[Course] | None:
        """The courses that agree with what was seen; None if that breaks the promise. `wrong` says
        why one does not agree, and returns None if the course promises nothing of that."""
        reasons = [wrong(course) for course in left]
        if all(reason is None for reason in reasons):
            return left
        self._fleet.judged(promise)
        agreeing = [course for course, reason in zip(left, reasons, strict=True) if not reason]
        if not agreeing:
            self.violated(promise, name, "; or ".join(list(dict.fromkeys(reasons))[:3]))
        return agreeing or None

    def _hold(
        self,
        command: Command,
        place: int,
        left: list[Course],
        aspect: str,
        wrong: Callable[[Command, Result], str | None],
    ) -> list[Course] | None:
        def wrong_in(course: Course) -> str | None:
            reason = wrong(command, course.results[place])
            said = command.last.get("message", "")
            return reason and f"'{command.arguments['line']}' {reason} ({said})".removesuffix(" ()")

        return self._narrow(f"{aspect} of {command.kind}", command.name, left, wrong_in)

    # --- machines --------------------------------------------------------------------------------

    def _rest(self, name: str, left: list[Course], within_s: float) -> None:
        fleet, began_s = self._fleet, self._fleet.now
        while fleet.now < began_s + within_s + SLOW_S:
            changes = [run.ended_s for run in self._hooks.of(name, self._since_s[name])]
            changes += [self._installed.views[host.name, name][-1].since_s for host in fleet.nodes]
            last_s = max(changes, default=0.0)
            if fleet.now >= last_s + QUIET_S and fleet.now >= began_s + QUIET_S / 2:
                right = [c for c in left if not (self._wrong_disks(c) or self._wrong_hooks(c))]
                patience_s = max(within_s, DELETES_S * bool(right))
                is_late = fleet.now >= max(began_s, last_s) + patience_s
                if right or is_late:
                    self._kept.read(name)
                    kept = (
                        self._kept.wrong_history(c) or self._kept.wrong_versions(c) for c in right
                    )
                    if is_late or not all(kept):
                        return
                    time.sleep(0.9)
            time.sleep(0.1)

    def _active(self, machine: str, name: str) -> str | None:
        content = self._installed.active(machine, name)
        return content and content.about

    def _wrong_disks(self, course: Course) -> str:
        state = course.state
        return ", ".join(
            f"{machine} has {found} of {state.name} and not {state.active.get(machine)}"
            for machine in self._conditions.machines
            if (found := self._active(machine, state.name)) != state.files_on(machine)
        )

    def _wrong_hooks(self, course: Course) -> str:
        state, machines = course.state, self._conditions.machines
        runs = self._hooks.of(state.name, self._since_s[state.name])
        ran = {(run.machine, run.build) for run in runs}
        for machine, build in sorted(course.must_run - ran):
            return f"{machine} has not run the hook of {build}"
        for machine, build in sorted(ran - course.must_run - course.may_run):
            return f"{machine} has run the hook of {build}"
        for machine in machines:
            own = [run for run in self._hooks.of(state.name) if run.machine == machine]
            for before, run in pairwise(own):
                if run in runs and run.began_s < before.ended_s:
                    return f"{machine} has run two hooks at a time"
                if run in runs and run.build == before.build and not before.has_failed:
                    return f"{machine} has repeated the hook of {run.build}, which had succeeded"
            last = own and (own[-1].build, own[-1].has_failed)
            has_failed = machine in state.failed | state.unfinished
            if own and last != (state.active.get(machine), has_failed):
                return f"the last hook on {machine} was {own[-1]}"
        return ""

    # --- commands --------------------------------------------------------------------------------

    def _other_build(self, facts: dict[str, Any], build: Build | None) -> str:
        """What a result names, unless it is this build. A text has only the tag, and a preview only
        the files."""
        content = self._fleet.records.contents.get(facts.get("artifact"))
        said = facts.get("reference", "").partition(":")[2], content and content.about
        pairs = zip(said, build or ("", ""), strict=True)
        agrees = any(said) == bool(build) and all(own == part for own, part in pairs if own)
        return "" if agrees else str(Build(*said)) if any(said) else "nothing"

    def _wrong_target(self, command: Command, result: Result) -> str | None:
        facts = result_of(command)
        if command.kind == "remove":
            return None
        if command.kind == "show":
            facts = {"artifact": facts.get("rollback_artifact")}
        elif result.target is None and result.code == 0:  # it may name what stays active
            return ""
        if target := self._other_build(facts, result.target):
            return f"leads to {target} and not to {result.target}"
        undone_to = self._other_build(facts.get("rollback") or {}, result.undone_to)
        if result.is_alone and undone_to:
            return f"is undone to {undone_to} and not to {result.undone_to}"
        return ""

    def _wrong_code(self, command: Command, result: Result) -> str:
        return f"ends with {command.code} and not {result.code}" * (command.code != result.code)

    def _wrong_words(self, command: Command, result: Result) -> str | None:
        if not result.is_alone or (said := command.arguments.get("text")) is None:
            return None
        for words in result.words:
            if words not in said:
                return f"does not say '{words}'"
        if "returning to" in said and "returning to" not in result.words:
            return "says that it returns to a version that was rolled back"
        if result.failed is None:
            return "" if result.words else None
        for machine in result.failed:
            if self._fleet.hosts[machine].address not in said:
                return f"does not name {machine}"
        count = f"is active on {result.done} of {len(result.awaited) + result.excused} machines"
        return f"does not say '{count}'" * (count not in said and not self._away())

    def _away(self) -> set[str]:
        return {name for name, machine in self._conditions.machines.items() if machine.is_off}

    def _wrong_machines(self, command: Command, result: Result) -> str | None:
        if result.failed is None or not result.is_alone or "text" in command.arguments:
            return None
        facts, hosts = result_of(command), self._fleet.hosts
        facts = facts["waves"][-1] if command.kind == "activate" else facts
        listed = facts["missing" if command.kind == "push" else "failed"]
        by_address = {host.address: name for name, host in hosts.items()}
        named = sorted({by_address[entry["address"]] for entry in listed} - self._away())
        if named != sorted(result.failed):
            return f"names {named} as failed and not {sorted(result.failed)}"
        done = facts["nodes_done" if command.kind == "push" else "active"]
        return f"counts {done} machines as done and not {result.done}" * (done != result.done)

    def _wrong_names(self, command: Command, result: Result) -> str | None:
        if result.left is None or not result.is_alone or "text" in command.arguments:
            return None
        said, left = result_of(command).get("left"), f"{command.name}:{result.left.tag}"
        return f"says that it has left {said!r} and not {left}" * (said != left)

    def _wrong_end(self, command: Command, result: Result) -> str | None:
        """A command that waits for machines ends with 0 only after their hooks."""
        if command.code != 0 or result.failed is None or not result.is_alone:
            return None
        for run in self._hooks.of(command.name, command.began_s):
            is_own = run.build == result.target and run.machine in result.awaited
            if is_own and command.ended_s < run.ended_s < math.inf:
                return f"ends before the hook on {run.machine}"
        return ""

    _ASPECTS = (
        ("exit code", _wrong_code),
        ("end", _wrong_end),
        ("machines", _wrong_machines),
        ("words", _wrong_words),
        ("versions named", _wrong_names),
    )
