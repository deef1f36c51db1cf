"""What the manual promises of releases (docs/releases.md and docs/reference/releases.md).

It imports nothing of strew. A `State` is all that matters of one name. A `Course` is one way in
which a step can go from a state. Where a command is killed, or the manual leaves something open, a
course calls `choose`, and `courses` tries each answer. The judge keeps those that agree with what
it saw.

A version is a tag. A build is a tag with the files that one push gave it, and the history is about
builds.
"""

import contextlib
import copy
import math
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import combinations, takewhile
from typing import Any, NamedTuple

USAGE, NOT_FOUND, UNAVAILABLE, PARTIAL, REFUSED = 2, 3, 5, 8, 9

HISTORY_LENGTH = 10


class Build(NamedTuple):
    tag: str
    files: str

    def __repr__(self) -> str:
        return f"{self.tag} ({self.files})"


@dataclass
class Machine:
    name: str
    is_flat: bool
    patterns: Sequence[str]
    is_canary: bool = False
    keep: int = 0
    is_ephemeral: bool = False
    is_off: bool = False
    has_said_goodbye: bool = False
    """It has stopped in order."""
    is_sick: bool = False
    """All its hooks fail."""
    lacks: set[str] = field(default_factory=set)
    """The files for which its disk has no room."""


@dataclass
class Activation:
    build: Build
    is_partial: bool
    result: str = "unknown"
    is_rolled_back: bool = False
    is_aborted: bool = False
    """`strew rollback` has left it before its rollout had ended."""


@dataclass
class Rollback:
    left: Activation
    has_succeeded: bool = False
    is_by_command: bool = True
    """False for a rollout that has undone itself, until `strew rollback NAME` continues that."""


@dataclass
class State:
    name: str
    tags: dict[str, Build] = field(default_factory=dict)
    """The build of each tag, and of `current` and of the waves. The newest comes last."""
    removed: set[Build] = field(default_factory=set)
    gone: set[Build] = field(default_factory=set)
    """Builds that have lost their tag and their files, or have left the history."""
    waves: list[tuple[str, frozenset[str], Build]] = field(default_factory=list)
    """The word, the machines and the build of each wave in force. The newest comes last."""
    history: list[Activation] = field(default_factory=list)
    rollback: Rollback | None = None
    """The last change, if that was a rollback."""
    is_rolling_out: bool = False
    active: dict[str, Build] = field(default_factory=dict)
    failed: set[str] = field(default_factory=set)
    """The machines on which the hook of the active build has failed."""
    unfinished: set[str] = field(default_factory=set)
    """The machines that have stopped during that hook."""
    pushed_last: str = ""
    """The tag; empty if an activation may have published another one again."""

    @property
    def current(self) -> Build | None:
        return self.tags.get("current")

    @property
    def versions(self) -> dict[str, Build]:
        return {tag: build for tag, build in self.tags.items() if not tag.startswith("current")}

    @property
    def is_partial(self) -> bool:
        return bool(self.history) and self.history[-1].is_partial

    @property
    def is_rolling_back(self) -> bool:
        """A rollback from a failed version to another failed one is over."""
        is_open = self.rollback is not None and not self.rollback.has_succeeded
        return is_open and not all(map(self.has_failed, self.history[-2:]))

    def repeats_rollback(self, further: bool = False) -> bool:
        is_by_command = self.rollback is not None and self.rollback.is_by_command
        return self.is_rolling_back or (is_by_command and not further)

    def wanted(self, machine: Machine) -> Build | None:
        waves = (build for _, members, build in reversed(self.waves) if machine.name in members)
        build = next(waves, self.current)
        if build is None and machine.is_flat and f"{self.name}:*" in machine.patterns:
            return next(reversed(self.versions.values()), None)
        return build

    def files_on(self, machine: str) -> str | None:
        return self.active[machine].files if machine in self.active else None

    def is_away(self, machine: Machine) -> bool:
        """An ephemeral machine is away only if it fell silent during the activation in force."""
        if not (machine.is_off and machine.is_ephemeral):
            return machine.is_off
        is_in_wave = any(machine.name in members for _, members, _ in self.waves)
        is_due = (machine.name in self.unfinished or is_in_wave) and not machine.has_said_goodbye
        return is_due and self.wanted(machine) == self.active.get(machine.name)

    def is_removed(self, build: Build) -> bool:
        return build in self.removed | self.gone and build not in self.versions.values()

    def has_failed(self, entry: Activation) -> bool:
        return entry.result == "failed" and not any(
            other.build == entry.build and other.result == "succeeded" and not other.is_partial
            for other in self.history
        )

    def replaced(self) -> list[Activation]:
        """The last activation on all machines of each build but the current one, newest first."""
        last: dict[Build, Activation] = {}
        for entry in reversed(self.history):
            if not entry.is_partial and entry.build != self.current:
                last.setdefault(entry.build, entry)
        return list(last.values())


@dataclass(frozen=True)
class Result:
    """How a command ends. `target` is the build that it names as its result, `left` the one before
    it. If it waits for all machines that are `awaited`, it must name those that have `failed`.
    Unless it `is_alone`, it may see another command's work, so only code and target are known."""

    code: int | None
    target: Build | None = None
    words: tuple[str, ...] = ()
    failed: frozenset[str] | None = None
    undone_to: Build | None = None
    left: Build | None = None
    awaited: frozenset[str] = frozenset()
    is_alone: bool = True
    excused: int = 0
    """So many other machines lack the version, which a quorum allows."""

    @property
    def done(self) -> int:
        return len(self.awaited - (self.failed or set()))


INTERRUPTED = Result(None)
ABORTED = Result(REFUSED, words=("aborted", "--force"))


class _Interrupted(Exception):
    pass


@dataclass
class Conditions:
    """What the fleet is like during a step."""

    machines: dict[str, Machine]
    bad: set[tuple[str, str]]
    """The names and files whose hook fails on all machines."""
    fails_once: str = ""
    """The machine whose next hook fails."""
    stop_in_hook: dict[str, bool] = field(default_factory=dict)
    """The machines that stop during their next hook, and whether they do so in order."""
    unsaved: set[str] = field(default_factory=set)
    """The files that a restored tracker has not found in its backup."""
    lost_tracker: str = ""
    """The tracker that has stopped, or that only commands reach."""

    def working(self, origins: Sequence[str]) -> list[str]:
        return [origin for origin in origins if origin != self.lost_tracker]


class Course:
    def __init__(self, state: State, conditions: Conditions, answers: list[int]) -> None:
        self.state, self._conditions = copy.deepcopy((state, conditions))
        self.answers, self.widths = answers, []
        self.results: list[Result] = []
        self.must_run: set[tuple[str, Build]] = set()
        self.may_run: set[tuple[str, Build]] = set()
        """The machines and builds whose hooks run in this step."""
        self._may_be_cut = self._may_have_finished = False

    def choose(self, options: Sequence[Any]) -> Any:
        if len(self.widths) == len(self.answers):
            self.answers.append(0)
        self.widths.append(len(options))
        return options[self.answers[len(self.widths) - 1]]

    def maybe(self) -> bool:
        return self.choose((False, True))

    def run(self, command: Callable[[], Result], *, is_cut=False, may_have_finished=True) -> None:
        """A command that `is_cut` has ended at any point. The machines go on without it."""
        self._may_be_cut, self._may_have_finished, result = is_cut, may_have_finished, INTERRUPTED
        with contextlib.suppress(_Interrupted):
            self._point()
            result = command()
        self.results.append(INTERRUPTED if is_cut else result)
        self.settle()

    def _point(self, *, is_last: bool = False) -> None:
        if self._may_be_cut and ((is_last and not self._may_have_finished) or self.maybe()):
            raise _Interrupted

    # --- machines --------------------------------------------------------------------------------

    def _followers(self, tag: str = "current", *, away: bool = False) -> list[Machine]:
        patterns = {f"{self.state.name}:*", f"{self.state.name}:{tag}"}
        machines = [m for m in self._conditions.machines.values() if patterns & {*m.patterns}]
        return [m for m in machines if (self.state.is_away(m) if away else not m.is_off)]

    def _counted(self, listed: Sequence[Machine]) -> list[Machine]:
        """A command keeps the machines that were listed when it began, unless they are forgotten,
        or are ephemeral and say goodbye."""
        known, failed = self._conditions.machines, self.state.failed
        excused = {m.name for m in listed if m.is_ephemeral and m.has_said_goodbye} - failed
        return [m for m in listed if m.name in known and m.name not in excused]

    def settle(self, again: Sequence[Machine] = ()) -> None:
        """Running machines change to what they should have. `again` repeat a failed hook."""
        state = self.state
        for machine in self._followers():
            build = state.wanted(machine)
            if build is None or build.files in machine.lacks:
                continue
            is_due = machine.name in state.unfinished | (state.failed & _names(again))
            if is_due or build != state.active.get(machine.name):
                self._run_hook(machine, build)
        self._note_result()

    def _run_hook(self, machine: Machine, build: Build) -> None:
        state, conditions = self.state, self._conditions
        state.active[machine.name] = build
        self.must_run.add((machine.name, build))
        state.failed.discard(machine.name)
        state.unfinished.discard(machine.name)
        if machine.name in conditions.stop_in_hook:
            state.unfinished.add(machine.name)
            self.lose(machine.name, is_orderly=conditions.stop_in_hook[machine.name])
            return
        is_unlucky = conditions.fails_once == machine.name
        if is_unlucky or machine.is_sick or (state.name, build.files) in conditions.bad:
            state.failed.add(machine.name)
        if is_unlucky:
            conditions.fails_once = ""

    def _note_result(self) -> None:
        """An activation has failed if its hook has on at least half of the machines on which it has
        ended, or that are ephemeral and were lost in it. The manual does not say whether those
        count that have left since."""
        state = self.state
        if not state.history:
            return
        last, results = state.history[-1], {}
        running = {machine.name for machine in self._followers()}
        having = {name for name, build in state.active.items() if build == last.build}
        lost = having & {m.name for m in self._followers(away=True) if m.is_ephemeral}
        having, running = (having - state.unfinished) | lost, running | lost
        for counted in (having & running, having & self._conditions.machines.keys()):
            failed = len(counted & (state.failed | lost))
            result = "failed" if 2 * failed >= len(counted) else "succeeded"
            results[result if counted else last.result] = None
        if not having & self._conditions.machines.keys():  # their reports have gone with them
            results["unknown"] = None
        if having - running:
            results[last.result] = None
        last.result = self.choose(list(results))

    def arrive(self, machine: str) -> None:
        """A machine has joined or returned. Nobody can tell whether a share includes it."""
        state, new = self.state, self._conditions.machines[machine]
        for place, (word, members, build) in enumerate(state.waves):
            may_enter = machine not in members
            if may_enter and (new.is_canary if word == "canary" else self.maybe()):
                state.waves[place] = word, members | {machine}, build
        if new.is_flat:  # it may learn of a version before it learns of `current`
            self.may_run |= {(machine, build) for build in state.tags.values()}
        if machine in state.unfinished:  # it may not know yet that its version is replaced
            self.may_run.add((machine, state.active[machine]))
        self.settle([new] if machine in state.failed and self.maybe() else [])

    def retire(self, machine: str) -> None:
        self._conditions.machines.pop(machine, None)

    def lose(self, machine: str, *, is_orderly: bool) -> None:
        lost = self._conditions.machines[machine]
        lost.is_off, lost.has_said_goodbye = True, is_orderly

    def _failed(self, machines: Sequence[Machine], build: Build) -> frozenset[str]:
        failed = self.state.failed
        return _names(
            [m for m in machines if m.is_off or m.name in failed or build.files in m.lacks]
        )

    def _code(
        self, listed: list[Machine], has_failed: bool, fails_if_away: bool, tag: str = "current"
    ) -> int:
        """Reaching no machine is no success."""
        away = self._followers(tag, away=True)
        reaches_none = not self._counted(listed)
        misses_one = fails_if_away and _names(away) - _names(listed)
        return PARTIAL if has_failed or reaches_none or misses_one else 0

    # --- changes ---------------------------------------------------------------------------------

    def _publish(self, tag: str, build: Build) -> None:
        self.state.tags.pop(tag, None)
        self.state.tags[tag] = build

    def _record(self, build: Build, *, is_partial: bool) -> None:
        """An activation of the same build as the last one continues that."""
        state = self.state
        if state.history and state.history[-1].build == build:
            state.history[-1].is_partial &= is_partial
        else:
            state.history.append(Activation(build, is_partial))
            state.rollback = None

    def _make_current(self, build: Build) -> None:
        state = self.state
        state.waves = []
        state.tags = state.versions | {"current": build}
        self._record(build, is_partial=False)
        self.settle(self._followers())

    def _remembered(self, version: str | Build) -> Activation | None:
        """The last activation of a tag or of a build, unless it has left the history."""
        history = self.state.history
        own = [n for n, entry in enumerate(history) if version in (entry.build.tag, entry.build)]
        if not own:
            return None
        is_old = len(history) > HISTORY_LENGTH and own[-1] < len(history) - HISTORY_LENGTH // 2
        return None if is_old and self.maybe() else history[own[-1]]

    def _was_aborted(self, build: Build, last_of_tag: Activation | None) -> bool:
        """The rollback may have led to an earlier build of the same tag."""
        if last_of_tag is None:
            return False
        own = last_of_tag if last_of_tag.build == build else self._remembered(build)
        return last_of_tag.is_aborted or (own is not None and own.is_aborted)

    def push(
        self, build: Build, *, stages=False, waits=False, fails_if_away=False, expects=0
    ) -> Result:
        """With `expects`, that many machines must succeed, and none may fail."""
        state, tag = self.state, build.tag
        listed = followers = self._followers(tag)
        if not stages and self._was_aborted(build, self._remembered(tag)):
            return ABORTED
        if stages and any(m.is_flat for m in followers + self._followers(tag, away=True)):
            return Result(REFUSED, words=("would install",))
        self._publish(tag, build)
        state.pushed_last = tag
        state.removed.discard(build)
        state.gone.discard(build)
        if stages:
            failed = frozenset(
                machine.name for machine in followers if build.files in machine.lacks
            )
        else:
            if any(not machine.is_flat for machine in followers):
                self._point()
            listed = self._followers()
            self._make_current(build)
            state.is_rolling_out = False
            followers, tag = self._counted(listed), "current"
            failed = self._failed(followers, build)
            if state.rollback and not failed:
                state.rollback.has_succeeded |= self.maybe()
        if not waits:
            return Result(0, build)
        code = self._code(listed, bool(failed) or len(followers) < expects, fails_if_away, tag)
        return Result(code, build, failed=failed, awaited=_names(followers))

    def remove(self, tag: str, *, has_own_key: bool = False) -> Result:
        """A command with `--sign-with` signs the removal of a removed version again."""
        if tag not in self.state.tags:
            return Result(0 if has_own_key else NOT_FOUND)
        self.state.removed.add(self.state.tags.pop(tag))
        return Result(0)

    # --- rollouts --------------------------------------------------------------------------------

    def activate(
        self,
        tag: str,
        *,
        waves: Sequence[str] = ("100%",),
        undoes: bool = False,
        forces: bool = False,
        max_failed: int | str = 0,
        quorum: int | None = None,
        fails_if_away: bool = False,
        in_pause: Callable[[], None] | None = None,
    ) -> Result:
        """`in_pause` is what happens during the first pause."""
        state, build = self.state, self.state.tags.get(tag)
        if build is None:
            return Result(NOT_FOUND)
        before = self._remembered(tag)
        if not forces and self._was_aborted(build, before):
            return ABORTED
        if self._are_files_gone(build):
            return Result(NOT_FOUND)
        state.pushed_last *= tag == state.pushed_last
        if refusal := self._refusal(build, waves, quorum):
            return refusal
        left, reached = state.current, set[str]()
        had_ended = build == state.current and not state.is_rolling_out
        listed = self._followers()
        for word in waves:
            meant = self._begin_wave(word, build, self._counted(listed))
            state.is_rolling_out = not had_ended
            self._point()
            members = [machine for machine in meant if build.files not in machine.lacks]
            witnesses = _names(members) - reached if word != "100%" else frozenset()
            reached |= _names(members)
            has_failed = partial(self._has_wave_failed, build, members, witnesses, max_failed)
            if in_pause and word != waves[-1] and not has_failed():
                in_pause()
                in_pause = None
                if state.history[-1].build != build:
                    return Result(PARTIAL, build, ("meanwhile",))
            if has_failed():
                return self._stop(
                    build,
                    word,
                    has_machines=bool(self._counted(members)),
                    undoes=undoes,
                    had_ended=had_ended,
                )
        self._point(is_last=True)
        state.is_rolling_out = False
        meant, members = self._counted(meant), self._counted(members)
        words = ("rolled back",) * bool(before and before.is_rolled_back and not forces)
        code = self._code(listed, False, fails_if_away)
        if state.rollback and code == 0:
            state.rollback.has_succeeded = True
        left = left if left != build else None
        result = Result(
            code, build, words, self._failed(members, build), left=left, awaited=_names(members)
        )
        return replace(result, excused=len(meant) - len(members))

    def _has_wave_failed(
        self, build: Build, listed: list[Machine], witnesses: frozenset[str], allowed: int | str
    ) -> bool:
        """Whatever is `allowed`, one machine must succeed, and one of the `witnesses`."""
        members = self._counted(listed)
        failed, needed = (
            self._failed(members, build),
            witnesses & _names(members) or _names(members),
        )
        if isinstance(allowed, str):
            allowed = len(members) * int(allowed.removesuffix("%")) // 100
        if not members:  # it is enough that one has succeeded before it left
            return bool(listed) and _names(listed) <= self.state.unfinished
        return len(failed) > allowed or needed <= failed

    def _refusal(self, build: Build, waves: Sequence[str], quorum: int | None) -> Result | None:
        running = self._followers()
        if list(waves) != ["100%"] and any(m.is_flat for m in running + self._followers(away=True)):
            return Result(REFUSED, words=("would install",))
        if "canary" in waves and not any(machine.is_canary for machine in running):
            return Result(USAGE, words=("wave=canary",))
        staging = [machine for machine in running if not machine.is_flat]
        having = [machine for machine in staging if build.files not in machine.lacks]
        if len(having) < (len(staging) if quorum is None else quorum):
            return Result(PARTIAL)
        if "canary" in waves and not any(machine.is_canary for machine in having):
            return Result(PARTIAL, words=("no machine of wave",))
        return None

    def _begin_wave(self, word: str, build: Build, running: list[Machine]) -> list[Machine]:
        """Returns its machines among those that were `running` when the rollout began."""
        state = self.state
        if word == "100%":
            self._make_current(build)
            return running
        if word == "canary":
            names = {m.name for m in self._conditions.machines.values() if m.is_canary}
        else:
            ready = [machine.name for machine in running if build.files not in machine.lacks]
            count = math.ceil(len(ready) * int(word.removesuffix("%")) / 100)
            names = set(self.choose(list(combinations(ready, count))))
            names |= {m.name for m in running if build.files in m.lacks and self.maybe()}
        members = [machine for machine in running if machine.name in names]
        if build == state.current and not state.is_partial:
            # the failed hooks of later waves may run again at once
            self.settle(running if state.failed and self.maybe() else members)
        else:
            state.waves.append((word, frozenset(names), build))
            self._publish(f"current.{word}", build)
            self._record(build, is_partial=build != state.current)
            self.settle(members)
        return members

    def _stop(
        self, build: Build, word: str, *, has_machines: bool, undoes: bool, had_ended: bool
    ) -> Result:
        state = self.state
        why = "failed to activate" if has_machines else "have left"
        words = (why, *[f"stopped at wave {word}"] * (word != "100%"))
        target = None
        if undoes and not had_ended:
            target = state.current if state.is_partial else self._before_rollout()
        if target is None or self._are_files_gone(target):
            state.is_rolling_out = False
            return Result(PARTIAL, build, words + ("not rolled back",) * undoes)
        state.history[-1].result = "failed"
        failed = self._go_back(target)
        state.rollback.is_by_command = False
        self._excuse_hooks()
        self._point(is_last=True)
        state.rollback.has_succeeded = not failed
        return Result(PARTIAL, build, (*words, "; rolled back"), undone_to=target)

    def _before_rollout(self) -> Build | None:
        before = next(iter(self.state.replaced()), None)
        if before is None or before.is_rolled_back or self.state.is_removed(before.build):
            return self._way_back()
        return before.build

    # --- rollbacks -------------------------------------------------------------------------------

    def _way_back(self, leaving: str = "") -> Build | None:
        """The last earlier build that was on all machines, and was not removed, has not failed and
        was not rolled back. It has neither the last files, nor the tag that the rollback is
        `leaving`."""
        state = self.state
        if state.is_partial and not (state.current and state.current.tag == leaving):
            return state.current
        for place, entry in enumerate(state.replaced()):
            if entry.build.tag == leaving or entry.build.files == state.history[-1].build.files:
                continue
            if entry.is_rolled_back or state.has_failed(entry) or state.is_removed(entry.build):
                continue
            if place and entry.build not in state.versions.values() and self.maybe():
                state.gone.add(entry.build)  # its tag was pushed again, and no machine stores it
            elif not (self._may_be_forgotten(entry) and self.maybe()):
                return entry.build
        return None

    def _are_files_gone(self, build: Build) -> bool:
        """A machine with the layout flat, or with `keep`, may have only its active version."""
        stores = (
            not (m.is_flat or m.keep) or self.state.files_on(m.name) == build.files
            for m in self._followers()
        )
        return build.files in self._conditions.unsaved and not any(stores) and self.maybe()

    def _may_be_forgotten(self, entry: Activation) -> bool:
        """The last two good versions stay in the history."""
        history = self.state.history
        later = history[next(n for n, other in enumerate(history) if other is entry) + 1 :]
        good = {other.build for other in later if not other.is_partial and other.result != "failed"}
        return len(later) >= HISTORY_LENGTH and len(good) >= 2

    def _go_back(self, target: Build) -> frozenset[str]:
        """Returns the machines that fail."""
        state, left = self.state, self.state.history[-1]
        left.is_rolled_back = True
        for entry in state.history:
            is_alike = entry.build.files == left.build.files != target.files
            entry.is_rolled_back |= is_alike and entry.build != left.build
        self._make_current(target)
        state.rollback, state.is_rolling_out = Rollback(left), False
        return self._failed(self._followers(), target)

    def rollback(self, tag: str = "", *, further=False, fails_if_away=False) -> Result:
        state, words = self.state, ()
        last, listed = state.rollback, self._followers()
        are_all_away = not listed and self._followers(away=True)
        is_active = bool(state.history) and state.history[-1].build.tag == tag
        is_from_tag = last and tag == last.left.build.tag and not is_active
        if last and (is_from_tag if tag else state.repeats_rollback(further)):
            words = ("continuing the rollback",) * (not tag and state.is_rolling_back)
            last.is_by_command |= not tag
            self._make_current(state.current)
        elif tag and not is_active:
            if (entry := self._remembered(tag)) and entry.is_rolled_back:
                return Result(0, words=("was rolled back already",))
            return Result(NOT_FOUND)
        else:
            if not (target := self._way_back(tag)) or self._are_files_gone(target):
                return Result(NOT_FOUND)
            state.history[-1].is_aborted = state.is_rolling_out
            for entry in takewhile(lambda entry: entry.build != target, reversed(state.history)):
                entry.is_rolled_back |= entry.build.tag == tag
            self._go_back(target)
        self._point(is_last=True)
        failed = self._failed(self._counted(listed), state.current)
        code = self._code(listed, bool(failed or are_all_away), fails_if_away)
        state.rollback.has_succeeded |= code == 0
        left, awaited = state.rollback.left.build, _names(self._counted(listed))
        return Result(code, state.current, words, failed, left=left, awaited=awaited)

    def preview(self) -> Result:
        """Where a plain rollback would lead."""
        if self.state.repeats_rollback():
            return Result(0, self.state.current)
        return Result(0, self._way_back())

    # --- two commands at once --------------------------------------------------------------------

    def run_twice(self, command: Callable[[], Result], *, is_rollback: bool) -> None:
        """Two rollbacks lead to one target. Other commands act once, or one after the other."""
        self.run(command)
        if not is_rollback and self.maybe():
            self.run(command)
        else:
            self.results.append(self.results[-1])
        self._mix()

    def run_rivals(
        self, first: Callable[[], Result], second: Callable[[], Result], *, is_ordered: bool
    ) -> None:
        """All machines end with the later one. The other ends with 8, unless it was done. Unless
        one process has taken both, so that the pair `is_ordered`, the history may lack the
        earlier."""
        is_reversed = self.maybe()
        earlier, later = (second, first) if is_reversed else (first, second)
        if any(machine.keep for machine in self._followers()) and self.maybe():
            earlier = partial(Result, PARTIAL)  # the later version has displaced its files
        before = list(self.state.history)
        self.run(earlier)
        if self.maybe():
            self.results[-1] = replace(self.results[-1], code=PARTIAL)
            if not is_ordered and self.maybe():
                self.state.history[:] = before
        self.run(later)
        self._excuse_hooks()
        self._mix(is_reversed)

    def _mix(self, is_reversed: bool = False) -> None:
        results = self.results[::-1] if is_reversed else self.results
        self.results = [replace(result, is_alone=False) for result in results]

    def _excuse_hooks(self) -> None:
        """A machine may skip a version that is replaced at once."""
        self.may_run |= self.must_run
        self.must_run.clear()


def _names(machines: Sequence[Machine]) -> frozenset[str]:
    return frozenset(machine.name for machine in machines)


def courses(
    state: State, conditions: Conditions, step: Callable[[Course], None]
) -> Iterator[Course]:
    """Each way in which a step can go."""
    answers: list[int] = []
    while True:
        course = Course(state, conditions, answers)
        step(course)
        yield course
        answers = list(course.answers)
        while answers and answers[-1] + 1 == course.widths[len(answers) - 1]:
            answers.pop()
        if not answers:
            return
        answers[-1] += 1
