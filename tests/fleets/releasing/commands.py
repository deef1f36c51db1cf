"""The commands that engineers and their scripts type. Each step runs one, and has it judged.

A step names no version. Its `pick` chooses among those that exist when it is taken, so most
commands succeed, whichever steps are left out.
"""

import re
import signal
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import cache, partial
from pathlib import Path
from typing import Any

from tests.fleets.checkers.installed import Installed
from tests.fleets.contents import Content
from tests.fleets.fleet import JudgedFleet
from tests.fleets.releasing.hooks import Hooks
from tests.fleets.releasing.judge import SETTLES_S, Judge, was_cut
from tests.fleets.releasing.machines import NOTICED_S, Machines
from tests.fleets.releasing.model import (
    NOT_FOUND,
    UNAVAILABLE,
    Build,
    Conditions,
    Course,
    Result,
    State,
    courses,
)
from tests.support.virtual_fleet import COMMAND_MAX_S, LAPTOP, Command

GUIDE = Path(__file__).parents[3] / "docs" / "run.md"

FILE_NAME = "app"
"""Of all builds, so that one replaces another with the layout flat."""

_ACTIVE = re.compile(r"(\S+) is active on \d+ of \d+ machines")


@cache
def recommended_flags() -> list[str]:
    [flags] = re.findall(r"Let scripts push with\s+`([^`]+)`", GUIDE.read_text())
    return flags.split()


@dataclass
class Line:
    """A command line, and what the model makes of it."""

    kind: str
    name: str
    words: list[str]
    expect: Callable[[Course], Result]
    content: Content | None = None
    tag: str = ""


def _flags(**given: Any) -> list[str]:
    flags = {f"--{name.replace('_', '-')}": value for name, value in given.items() if value}
    return [flag if value is True else f"{flag}={value}" for flag, value in flags.items()]


def _pick(options: list[str], pick: float) -> str:
    """The later ones are more likely."""
    return options[-1 - int(pick**3 * len(options))]


def _has_paused(command: Command) -> bool:
    has_said = "the next one follows" in command.arguments.get("text", "")
    return has_said or any(event["type"] == "pause" for event in command.events)


class Commands:
    def __init__(
        self,
        fleet: JudgedFleet,
        installed: Installed,
        hooks: Hooks,
        judge: Judge,
        machines: Machines,
        conditions: Conditions,
        look: Callable[[], None],
    ) -> None:
        self._look = look
        self._fleet, self._installed, self._hooks = fleet, installed, hooks
        self._judge, self._machines, self._conditions = judge, machines, conditions
        self._rng = fleet.world.generator("builds")
        self._contents: dict[str, Content] = {}
        self._pushes = 0
        self._last: dict[str, Line] = {}
        self._cut: tuple[Line, Command] | None = None
        """The last command, if it was interrupted."""

    def _state(self, name: str) -> State:
        return next(iter(self._judge.states[name]), State(name))

    # --- steps -----------------------------------------------------------------------------------

    def push(self, name: str, how: dict[str, Any], **given: Any) -> None:
        self._take(self._push(name, **given), **how)

    def activate(self, name: str, how: dict[str, Any], pick: float, **given: Any) -> None:
        if tags := list(self._state(name).versions):
            self._take(self._activate(name, _pick(tags, pick), **given), **how)

    def rollback(
        self, name: str, how: dict[str, Any], is_prepared: bool = True, **given: Any
    ) -> None:
        """If it would have nowhere to go, it is mostly preceded by the pushes that it needs."""
        is_prepared &= self._rng.random() < 0.85 and not self._machines.delay_s
        for _ in range(2 * (is_prepared and given.get("leaves") != "any")):
            if self._leads_nowhere(self._rollback(name, **given)):
                self._take(self._push(name))
        self._take(self._rollback(name, **given), **how)

    def _leads_nowhere(self, line: Line) -> bool:
        ways = courses(
            self._state(line.name), self._conditions, lambda c: c.run(partial(line.expect, c))
        )
        return next(ways).results[0].code == NOT_FOUND

    def remove(self, name: str, pick: float) -> None:
        """Without a machine that keeps versions side by side, removing the newest is a change."""
        state, machines = self._state(name), self._conditions.machines.values()
        kept = {state.current} if all(machine.is_flat for machine in machines) else set()
        if tags := [tag for tag, build in state.versions.items() if build not in kept]:
            tag = _pick(tags, pick)
            expect = partial(Course.remove, tag=tag, has_own_key=not self._fleet.shape.trackers)
            self._take(Line("remove", name, ["rm", f"{name}:{tag}"], expect))

    def repeat(self, name: str, how: dict[str, Any]) -> None:
        """A job runs again."""
        if name in self._last:
            if self._last[name].kind == "remove":  # an origin that lags would remove it again
                self._machines.let_origins_agree()
            self._take(self._last[name], **how)

    def rivals(self, name: str, pick: float, apart_s: float) -> None:
        """Two pipelines activate two good versions."""
        state, conditions = self._state(name), self._conditions
        tags = {b: t for t, b in state.versions.items() if (name, b.files) not in conditions.bad}
        aborted = {entry.build.tag for entry in state.history if entry.is_aborted}
        tags = {b: t for b, t in tags.items() if b != state.current and t not in aborted}
        is_well = not any(m.is_sick or m.lacks for m in conditions.machines.values())
        if len(tags) > 1 and is_well and not state.is_partial:
            first = _pick(list(tags.values()), pick)
            second = _pick([tag for tag in tags.values() if tag != first], pick)
            lines = [self._activate(name, tag) for tag in (first, second)]
            commands = self._at_once(lines, apart_s)
            is_ordered = len({str(command.arguments.get("at")) for command in commands}) == 1
            self._judge.follow(
                name,
                lambda c: c.run_rivals(
                    *(partial(one.expect, c) for one in lines), is_ordered=is_ordered
                ),
                commands,
            )

    def crash_in_hook(self, machine: str, times: int, is_orderly: bool) -> None:
        """A node stops during the hook of a new version, and starts again so many `times`. Without
        any, it stays away."""
        conditions, hooks, machines = self._conditions, self._hooks, self._machines
        if not (machines.may_stop(machine) and self._judge.states["app"]):
            return
        self._judge.note(f"{machine} stops in its hook, and starts {times} times")
        line, hooks.slow = self._push("app", waits=False), {machine}
        self._last["app"], command = line, self._type(line)
        for left in reversed(range(max(1, times))):
            end_s = self._fleet.now + SETTLES_S
            while not hooks.running_on(machine) and self._fleet.now < end_s:
                time.sleep(0.1)
            time.sleep(0.5)
            hooks.slow = {machine} if left else set()
            if not times:
                machines.go_away(machine, "stop")
            elif is_orderly:
                machines.restart(machine, 0.5)
            else:
                machines.switch_off(machine, 0.5)
        time.sleep(NOTICED_S[True])
        conditions.stop_in_hook = {} if times else {machine: True}
        conditions.fails_once = machine * (times > 1)
        self._judge.follow("app", lambda c: c.run(partial(line.expect, c)), [command])
        conditions.stop_in_hook, conditions.fails_once = {}, ""
        conditions.machines[machine].is_off = not times

    def push_in_hook(self, slow: list[str], is_same: bool) -> None:
        """While hooks run that will fail, the same version is pushed again, or the next one."""
        conditions, hooks = self._conditions, self._hooks
        if not (all(map(self._machines.may_stop, slow)) and self._judge.states["app"]):
            return
        self._judge.note(f"slow hooks on {' '.join(slow)}")
        hooks.linger = {*slow}
        hooks.fails_once = conditions.fails_once = slow[0] * is_same
        first = self._push("app", waits=False, is_bad=not is_same)
        commands = [self._type(first)]
        time.sleep(1.5)
        self._look()
        second = self._last["app"] = first if is_same else self._push("app")
        commands.append(self._type(second))

        def step(course: Course) -> None:
            for line in (first, second):
                course.run(partial(line.expect, course))

        self._judge.follow("app", step, commands)
        hooks.linger, hooks.fails_once, conditions.fails_once = set(), "", ""

    def ask_lost_tracker(self, name: str, command: str) -> None:
        """A command that knows no other tracker changes nothing."""
        if (tracker := self._conditions.lost_tracker) and self._state(name).replaced():
            line = self._push(name) if command == "push" else self._rollback(name)
            line.expect = lambda _: Result(UNAVAILABLE)
            self._once(line, {"at": [tracker]})
            self._fleet.judged("refusal of a tracker that is cut off")

    def history(self, name: str) -> None:
        """`strew show --history` says where a rollback leads."""
        line = Line("show", name, ["show", name, "--history"], Course.preview)
        if self._state(name).history:
            self._judge.follow(name, lambda c: c.run(c.preview), [self._type(line)])

    # --- lines -----------------------------------------------------------------------------------

    def _push(
        self,
        name: str,
        *,
        pick: float = 0.0,
        reuses: str = "",
        is_bad: bool = False,
        stages: bool = False,
        waits: bool = True,
        fails_if_away: bool = False,
        by_guide: bool = False,
    ) -> Line:
        """It `reuses` a tag, files of this name, or those of the other name."""
        self._pushes += 1
        own, tag, files = self._state(name).versions, str(self._pushes), f"files{self._pushes}"
        other = self._state("web" if name == "app" else "app").versions
        known = [build.files for build in {"files": own, "other": other}.get(reuses, {}).values()]
        if reuses == "tag" and own:
            tag = _pick(list(own), pick)
            self._fleet.judged("pushes of a rebuilt tag")
        if known and not self._machines.full:
            files = _pick(known, pick)
            self._fleet.judged("pushes of equal files")
        else:
            self._make(files)
        if is_bad and not any(run.build.files == files for run in self._hooks.of(name)):
            self._conditions.bad.add((name, files))
        flags, expects = _flags(wait=waits, fail_if_away=fails_if_away and waits), 0
        if by_guide:  # the script was written when the fleet had one machine less
            flags, expects = recommended_flags(), max(1, len(self._fleet.nodes) - 1)
            expects *= "--expect" in flags
            flags = [str(expects) if flag == "N" else flag for flag in flags]
        given = {"waits": "--wait" in flags, "fails_if_away": "--fail-if-away" in flags}
        source = self._fleet.hosts[LAPTOP].machine.folder / files / FILE_NAME
        words = ["push", str(source), f"{name}:{tag}", *flags, *_flags(stage=stages)]
        expect = partial(
            Course.push, build=Build(tag, files), stages=stages, expects=expects, **given
        )
        return Line("push", name, words, expect, self._contents[files], tag)

    def _make(self, files: str) -> None:
        content = self._contents[files] = Content(files, {"": files.encode()})
        content.write(self._fleet.hosts[LAPTOP].machine.folder / files / FILE_NAME)
        if self._machines.full:
            self._conditions.machines[self._machines.full].lacks.add(files)

    def _activate(self, name: str, tag: str, *, pause_s: float = 0.0, **given: Any) -> Line:
        """With `spare`, the quorum is one machine less than there are."""
        if given.pop("spare", False):
            hosts, known = self._fleet.hosts, self._conditions.machines.values()
            machines = [machine for machine in known if hosts[machine.name].follows(name)]
            given["quorum"] = max(1, sum(not (m.is_flat or m.is_off) for m in machines) - 1)
            given["quorum"] = given["quorum"] if any(not m.is_flat for m in machines) else None
        flags = _flags(
            waves=",".join(given.get("waves", ())),
            pause=pause_s and f"{pause_s}s",
            rollback_on_failure=given.get("undoes"),
            force=given.get("forces"),
            max_failed=given.get("max_failed"),
            quorum=given.get("quorum"),
            fail_if_away=given.get("fails_if_away"),
        )
        expect = partial(Course.activate, tag=tag, **given)
        return Line("activate", name, ["activate", f"{name}:{tag}", *flags], expect, tag=tag)

    def _rollback(self, name: str, leaves: str = "", pick: float = 0.0, **given: bool) -> Line:
        """It `leaves` the version that was activated last, or any."""
        state = self._state(name)
        last = state.history[-1].build.tag if state.history else None
        tags = [tag for tag in state.versions if leaves == "any" or tag == last]
        tag = _pick(tags, pick) if leaves and tags else ""
        flags = _flags(further=given.get("further"), fail_if_away=given.get("fails_if_away"))
        words = ["rollback", f"{name}:{tag}".removesuffix(":"), *flags]
        return Line("rollback", name, words, partial(Course.rollback, tag=tag, **given), tag=tag)

    # --- ways to type one ------------------------------------------------------------------------

    def _type(self, line: Line, after_s: float = 0.0, **given: Any) -> Command:
        fleet, origins = self._fleet, self._fleet.shape.origins
        time.sleep(after_s)
        is_read = not given and line.kind in ("activate", "rollback") and self._rng.random() < 0.4
        shown = [word for word in line.words if "/" not in word]
        shown += [f"[{line.content.about}]"] if line.content else []
        shown += [f"[{name}={value}]" for name, value in given.items()]
        given |= {"name": line.name, "line": " ".join(shown), "content": line.content}
        at = given.get("at") or self._rng.sample(origins, len(origins))
        if not fleet.shape.trackers and any(fleet.hosts[name].layout == "flat" for name in at):
            at = sorted(at)  # such a node can roll back only to versions that were pushed to it
        given |= {"version": f"{line.name}:{line.tag}", "at": at}
        if line.content:
            self._installed.expect(line.name, line.content, FILE_NAME)
        fleet.log(f"TYPED {given['line']}")
        if is_read:
            command = self._type_for_text(line, given)
        else:
            command = fleet.command(line.kind, given, line.words)
        for event in command.events if line.content else ():
            if event["type"] in ("published", "result"):
                fleet.records.contents[event["artifact"]] = line.content
        if line.kind == "rollback":
            fleet.judged("rollbacks that were cut" if was_cut(command) else "rollbacks that ended")
        return command

    def _type_for_text(self, line: Line, given: dict[str, Any]) -> Command:
        """Run it without `--json`, and take its result from what a person reads."""
        fleet, laptop = self._fleet, self._fleet.hosts[LAPTOP]
        fleet.records.commands.append(command := Command(line.kind, given, fleet.now))
        given |= {"machine": LAPTOP, "text": ""}

        def on_line(text: str) -> None:
            fleet.log(f"{LAPTOP} {line.kind}: {text.strip()}")
            given["text"] += text

        process = laptop.spawn(*line.words, STREW_AT=fleet.addresses(given["at"]))
        process.command, process.stdout.on_line, process.stderr.on_line = command, on_line, on_line
        for listener in fleet.on_start:
            listener(laptop, process)
        command.code, command.ended_s = process.wait(COMMAND_MAX_S), fleet.now

        def facts(versions: list[str]) -> dict[str, Any]:
            return {"reference": next(iter(versions), "")}

        result, undo = facts(_ACTIVE.findall(given["text"])), given["text"].partition("; rolled")[2]
        if line.kind == "activate":
            has_begun = re.search(
                "is active on|failed to activate|meanwhile|have left|current version", given["text"]
            )
            result = facts([given["version"]] if has_begun else [])
            result["rollback"] = facts(_ACTIVE.findall(undo))
        command.events.append({"type": "result", "message": given["text"].strip(), **result})
        return command

    def _at_once(self, lines: list[Line], apart_s: float) -> list[Command]:
        with ThreadPoolExecutor() as pool:
            return list(pool.map(self._type, lines, (0.0, apart_s)))

    def _take(
        self,
        line: Line,
        *,
        fails_once: str = "",
        is_slow: str = "",
        cut: dict[str, Any] | None = None,
        twice_apart_s: float | None = None,
        in_pause: str = "",
        frozen: dict[str, Any] | None = None,
        loss: dict[str, Any] | None = None,
        at: str = "",
    ) -> None:
        """`fails_once` and `is_slow` name the machine whose next hook is like that."""
        hooks, conditions = self._hooks, self._conditions
        self._last[line.name] = line
        if not self._judge.states[line.name]:
            return
        if "--rollback-on-failure" in line.words:  # an undo may overtake the hook that is meant
            build = self._state(line.name).tags.get(line.tag)
            is_bad = build and (line.name, build.files) in conditions.bad
            if is_bad or any(machine.is_sick for machine in conditions.machines.values()):
                fails_once = ""
        hooks.fails_once = conditions.fails_once = fails_once
        hooks.slow = {is_slow}
        if fails_once or is_slow:
            self._judge.note(f"next hook fails on {fails_once}" if fails_once else "slow hook")
        if twice_apart_s is not None:
            self._twice(line, twice_apart_s)
        elif in_pause:
            self._with_pause(line, in_pause)
        elif frozen and self._machines.may_stop(frozen["machine"]):
            self._with_frozen(line, **frozen)
        elif loss:
            self._with_loss(line, **loss)
        else:
            self._once(line, cut or ({"at": at.split(",")} if at else {}))
        hooks.fails_once = conditions.fails_once = ""
        hooks.slow = set()

    def _once(self, line: Line, cut: dict[str, Any]) -> None:
        if "--deadline" in line.words and "deadline_s" in cut:
            cut = {}
        command = self._type(line, **cut)
        time.sleep(2.0 * was_cut(command))
        runs = self._hooks.of(line.name, command.began_s)
        how = {"is_cut": was_cut(command)}
        how["may_have_finished"] = all(run.ended_s <= command.ended_s for run in runs)
        within_s = SETTLES_S + self._machines.delay_s
        self._judge.follow(
            line.name, lambda c: c.run(partial(line.expect, c), **how), [command], within_s
        )
        is_continued = self._cut is not None and self._cut[0] is line
        self._check_order(line, command, self._cut[1] if is_continued else command)
        self._cut = (line, command) if was_cut(command) else None

    def _twice(self, line: Line, apart_s: float) -> None:
        first, second = commands = self._at_once([line, line], apart_s)
        is_rollback = line.kind == "rollback" and not line.tag

        def step(course: Course) -> None:
            expect = partial(line.expect, course)
            course.run_twice(expect, is_rollback=is_rollback and first.overlaps(second))

        self._judge.follow(line.name, step, commands)

    def _with_pause(self, line: Line, event: str) -> None:
        """During the first pause somebody rolls back, or the machine that `event` names retires."""
        fleet, commands = self._fleet, []
        rollback = self._rollback(line.name)
        with ThreadPoolExecutor() as pool:
            rollout = pool.submit(self._type, line)
            time.sleep(0.01)
            command = fleet.records.of("activate")[-1]
            while not (rollout.done() or _has_paused(command)):
                time.sleep(0.2)
            has_paused = not rollout.done()
            if has_paused and event == "rollback":
                commands.append(self._type(rollback))
            elif has_paused:
                self._machines.take_out(event)
            commands.append(rollout.result())

        def step(course: Course) -> None:
            def in_pause() -> None:
                if event == "rollback":
                    course.run(partial(rollback.expect, course))
                else:
                    course.retire(event)

            course.run(partial(line.expect, course, in_pause=in_pause if has_paused else None))

        self._judge.follow(line.name, step, commands)
        if has_paused and event != "rollback":
            self._machines.drop(event)

    def _with_frozen(self, line: Line, machine: str, since_s: float, for_s: float) -> None:
        """A machine is frozen for some seconds when the command begins. That changes no result."""
        self._judge.note(f"{machine} is frozen for {for_s:g} s")
        with ThreadPoolExecutor() as pool:
            pool.submit(self._machines.pause, machine, for_s)
            command = self._type(line, since_s)
        self._judge.follow(line.name, lambda c: c.run(partial(line.expect, c)), [command])
        self._fleet.judged("commands with a frozen machine")

    def _with_loss(self, line: Line, victims: list[str], way: str, in_pause: bool = False) -> None:
        """Machines go away during their hook, or in the first pause. For `way` see `go_away`."""
        fleet, hooks, machines = self._fleet, self._hooks, self._machines
        waiting, lost, is_orderly = list(filter(machines.may_stop, victims)), [], way == "stop"
        hooks.slow = set() if in_pause else {*waiting}
        with ThreadPoolExecutor() as pool:
            typed = pool.submit(self._type, line)
            time.sleep(0.01)
            command = fleet.records.of(line.kind)[-1]
            while waiting and not typed.done():
                due = [
                    m
                    for m in waiting
                    if (_has_paused(command) if in_pause else hooks.running_on(m))
                ]
                time.sleep(0.5)
                for machine in due:
                    machines.go_away(machine, way)
                    waiting.remove(machine)
                    lost.append(machine)
            typed.result()
        for machine in lost:  # a frozen one does not wake up
            machines.signal_all(machine, signal.SIGKILL)

        def step(course: Course) -> None:
            def lose() -> None:
                for machine in lost:
                    course.lose(machine, is_orderly=is_orderly)

            course.run(partial(line.expect, course, **({"in_pause": lose} if in_pause else {})))

        self._conditions.stop_in_hook = {} if in_pause else dict.fromkeys(lost, is_orderly)
        self._judge.follow(line.name, step, [command])
        self._conditions.stop_in_hook = {}
        for machine in lost:
            machines.note_off(machine, is_orderly=is_orderly)
            kind = "ephemeral" if self._conditions.machines[machine].is_ephemeral else "ordinary"
            fleet.judged(f"{kind} machines lost in a rollout")

    def _check_order(self, line: Line, command: Command, first: Command) -> None:
        """Other machines begin only after the canary has succeeded, and after the pause. The pause
        begins anew if the canary has succeeded after the `first` command was interrupted."""
        build = self._state(line.name).tags.get(line.tag)
        runs = [run for run in self._hooks.of(line.name, first.began_s) if run.build == build]
        views = self._installed.views
        switched = {
            run.machine: since_s
            for run in runs
            if (since_s := views[run.machine, line.name][-1].since_s) > first.began_s
        }
        if "--waves=canary,100%" not in line.words or command.code or "node1" not in switched:
            return
        pause = next((word for word in line.words if word.startswith("--pause=")), "=0s")
        began_s = next(run.ended_s for run in runs if run.machine == "node1")
        began_s = max(began_s, command.began_s) if began_s > first.ended_s else began_s
        del switched["node1"]
        self._fleet.judged("order of waves", bool(switched))
        for machine, since_s in switched.items():
            if since_s < began_s + float(pause.partition("=")[2][:-1]):
                text = f"{machine} has changed {since_s - began_s:.1f} s after the pause began"
                self._judge.violated("order of waves", line.name, text)
