"""What push, activate and rollback wait for, with real processes on the virtual clock. Each story
runs in a fleet of its own: `python -m tests.fleets.waits STORY`."""

import os
import sys
import threading
import time
from collections.abc import Callable
from functools import partial
from traceback import extract_tb
from typing import Any

from strew.client.fleet.waiting import RESTART_S, STALLED_S
from tests.fleets.contents import Content
from tests.fleets.running import Run, run_scenario
from tests.fleets.scenarios import Scenario
from tests.support.virtual_fleet import LAPTOP, Command, Shape

FLAT, RELEASES = {"layout": "flat"}, {"layout": "releases"}
ONLY_CURRENT = {"follow": ["app:current"]}
STRICT = ("--wait", "--fail-if-away", "--deadline=10m")
"""What the guides recommend for scripts."""

LONG_S = STALLED_S + 60.0


class Scene:
    """A fleet whose hooks take `seconds` and fail for `failing`, by machine and NAME."""

    def __init__(self, run: Run) -> None:
        self.run, self.fleet = run, run.fleet
        self.seconds: dict[tuple[str, str], float] = {}
        self.failing: set[tuple[str, str]] = set()
        self._contents: dict[str, Content] = {}
        self.fleet.world.programs["hook"] = self._hook

    def _hook(self, _: Any) -> int:
        machine = self.fleet.world.scheduler.current.process.machine.name
        key = machine, os.environ["STREW_NAME"]
        time.sleep(self.seconds.get(key, 0.3))
        return int(key in self.failing)

    def command(self, *words: str, code: int = 0) -> dict[str, Any]:
        """The result of a command, which must end with this exit code."""
        done = self.fleet.command(words[0], {}, words)
        assert done.code == code, f"{' '.join(words)} ended with {done.code}: {done.events[-3:]}"
        return next(event for event in done.events if event["type"] in ("result", "error"))

    def push(self, version: str, *flags: str, code: int = 0) -> dict[str, Any]:
        """Without flags it waits. Versions with the same tag have the same content."""
        name, tag = version.split(":")
        content = self._contents.setdefault(tag, Content(tag, {"": tag.encode() * 1000}))
        content.write(path := self.fleet.hosts[LAPTOP].machine.folder / tag / "app")
        self.run.installed.expect(name, content, "app")
        return self.command("push", str(path), version, *(flags or ["--wait"]), code=code)

    def stop(self, machine: str, *, forget: bool) -> None:
        host = self.fleet.hosts[machine]
        host.stops += 1
        self.run.faults.stop(host)
        if forget:
            time.sleep(2.0)
            self.command("forget", host.address)

    def stop_after(self, seconds: float, machine: str, *, forget: bool) -> None:
        threading.Timer(seconds, partial(self.stop, machine, forget=forget)).start()

    @property
    def last(self) -> Command:
        return max(self.fleet.records.commands, key=lambda command: command.ended_s)


Story = Callable[[Scene], None]
STORIES: dict[str, tuple[Story, Shape]] = {}


def story(*nodes: dict[str, Any], trackers: tuple[int, ...] = (1,)) -> Callable[[Story], Story]:
    """Register a story for nodes with these settings, with each of these numbers of trackers."""

    def register(tell: Story) -> Story:
        settings = {f"node{n}": {"run-timeout": "10m"} | own for n, own in enumerate(nodes, 1)}
        for count in trackers:
            shape = Shape(trackers=count, nodes=len(nodes), has_hooks=True, settings=settings)
            STORIES[tell.__name__ + "_without_a_tracker" * (not count)] = tell, shape
        return tell

    return register


def counts(result: dict[str, Any]) -> tuple[int, int]:
    """How many machines are done, of how many."""
    if "nodes_done" in result:
        return result["nodes_done"], result["nodes_expected"]
    last = result["waves"][-1] if "waves" in result else result
    return last["active"], last["machines"]


# --- hooks ---------------------------------------------------------------------------------------


@story(FLAT, RELEASES, trackers=(1, 0))
def a_push_waits_for_long_hooks(scene: Scene) -> None:
    scene.seconds = {("node1", "app"): LONG_S, ("node2", "app"): LONG_S}
    assert counts(scene.push("app:1")) == (2, 2)
    assert scene.last.ended_s - scene.last.began_s >= LONG_S


@story(RELEASES, FLAT | ONLY_CURRENT)
def an_activation_waits_for_hooks_that_were_running(scene: Scene) -> None:
    scene.seconds = {("node1", "app"): LONG_S, ("node2", "app"): LONG_S}
    scene.push("app:1", "--deadline=1m")
    time.sleep(5.0)
    assert counts(scene.push("app:1")) == (2, 2)


@story(FLAT, RELEASES)
def a_machine_that_dies_in_its_hook_fails_the_push(scene: Scene) -> None:
    scene.seconds = {("node1", "app"): LONG_S, ("node2", "app"): LONG_S}
    for machine in ("node1", "node2"):
        scene.stop_after(30.0, machine, forget=False)
    assert counts(scene.push("app:1", code=8)) == (0, 2)
    assert scene.last.ended_s - scene.last.began_s < 30.0 + 3 * RESTART_S


@story(FLAT, RELEASES, trackers=(1, 0))
def each_name_has_the_result_of_its_own_hook(scene: Scene) -> None:
    scene.failing = {("node1", "web"), ("node2", "web")}
    failed = scene.push("web:1", code=8)
    assert [one["why"] for one in failed["missing"]] == ["its hook exited with code 1"] * 2, failed
    assert counts(scene.push("app:1")) == (2, 2)
    assert "belongs to web" in scene.push("app:2", code=9)["message"]
    assert counts(scene.push("web:2", code=8)) == (0, 2)
    assert counts(scene.push("app:2")) == (2, 2)
    scene.failing = set()
    assert counts(scene.push("web:2")) == (2, 2)


@story(RELEASES, RELEASES, trackers=(1, 0))
def the_running_hook_of_another_name_holds_up_no_push(scene: Scene) -> None:
    scene.seconds = {("node1", "web"): LONG_S}
    scene.push("web:1", "--deadline=1m")
    time.sleep(5.0)
    assert counts(scene.push("app:1")) == (2, 2)
    assert scene.last.ended_s - scene.last.began_s < 30.0


@story(FLAT, RELEASES, RELEASES)
def expect_needs_so_many_machines_and_the_strict_line_all(scene: Scene) -> None:
    scene.failing, scene.seconds = {("node3", "app")}, {("node2", "app"): 20.0}
    assert counts(scene.push("app:1", "--expect=2")) == (2, 3)
    assert counts(scene.push("app:2", "--expect=3", code=8)) == (2, 3)
    scene.seconds = {("node3", "app"): 20.0}
    assert counts(scene.push("app:3", "--expect=2")) == (2, 3)
    assert counts(scene.push("app:4", *STRICT, code=8)) == (2, 3)
    scene.stop("node3", forget=False)
    time.sleep(2.0)
    assert counts(scene.push("app:5", *STRICT, code=8)) == (2, 2)


# --- machines that follow only the pointer -------------------------------------------------------


@story(RELEASES, FLAT | ONLY_CURRENT, RELEASES | ONLY_CURRENT, trackers=(0,))
def followers_of_current_count(scene: Scene) -> None:
    assert counts(scene.push("app:1")) == (3, 3)
    scene.failing = {("node2", "app")}
    assert counts(scene.push("app:2", code=8)) == (2, 3)
    assert counts(scene.push("app:3", "--stage", "--wait")) == (1, 1)
    assert counts(scene.command("activate", "app:3", "--quorum=1", code=8))[1] >= 2
    scene.failing = set()
    assert counts(scene.command("activate", "app:3", "--quorum=1")) == (3, 3)


@story(FLAT | ONLY_CURRENT, FLAT | ONLY_CURRENT)
def a_push_reaches_a_fleet_that_follows_only_current(scene: Scene) -> None:
    assert counts(scene.push("app:1")) == (2, 2)
    scene.stop("node2", forget=False)
    time.sleep(2.0)
    assert len(scene.push("app:2", *STRICT, code=8)["away"]) == 1
    assert len(scene.command("activate", "app:1", "--fail-if-away", code=8)["away"]) == 1


# --- machines that retire ------------------------------------------------------------------------

IN_WAVES = ("activate", "app:2", "--waves=canary,100%", "--pause=30s")


def _staged(scene: Scene) -> None:
    scene.push("app:1")
    scene.push("app:2", "--stage", "--wait")


@story(RELEASES, RELEASES, RELEASES, trackers=(0,))
def a_machine_that_is_forgotten_in_a_pause_leaves_the_count(scene: Scene) -> None:
    _staged(scene)
    scene.stop_after(10.0, "node3", forget=True)
    assert counts(scene.command(*IN_WAVES, "--fail-if-away")) == (2, 2)


@story(RELEASES, RELEASES)
def a_machine_that_is_only_away_stays_in_the_count(scene: Scene) -> None:
    _staged(scene)
    scene.stop_after(10.0, "node2", forget=False)
    assert counts(scene.command(*IN_WAVES, code=8)) == (1, 2)


@story(RELEASES, RELEASES)
def a_canary_may_retire_once_it_has_succeeded(scene: Scene) -> None:
    _staged(scene)
    scene.stop_after(10.0, "node1", forget=True)
    assert counts(scene.command(*IN_WAVES)) == (1, 1)


@story(RELEASES, RELEASES)
def a_canary_that_retires_earlier_proves_nothing(scene: Scene) -> None:
    _staged(scene)
    scene.seconds = {("node1", "app"): LONG_S}
    scene.stop_after(10.0, "node1", forget=True)
    assert len(scene.command(*IN_WAVES, code=8)["waves"]) == 1


@story(RELEASES, FLAT, RELEASES, RELEASES, trackers=(1, 0))
def a_machine_that_is_forgotten_in_a_wait_leaves_the_count(scene: Scene) -> None:
    scene.push("app:1")
    scene.seconds = {("node4", "app"): LONG_S}
    scene.stop_after(10.0, "node4", forget=True)
    assert counts(scene.push("app:2", *STRICT)) == (3, 3)
    scene.seconds = {("node3", "app"): LONG_S}
    scene.stop_after(10.0, "node3", forget=True)
    assert counts(scene.command("rollback", "app")) == (2, 2)


def _tell(tell: Story, run: Run) -> None:
    try:
        tell(Scene(run))
    except AssertionError as error:
        line = next(f for f in extract_tb(error.__traceback__) if f.name == tell.__name__).line
        run.fleet.violated("wait", f"{line}: {error}")


if __name__ == "__main__":
    tell, shape = STORIES[sys.argv[1]]
    scenario = Scenario(2 * 10**6 + list(STORIES).index(sys.argv[1]), shape, {})
    outcome = run_scenario(scenario, partial(_tell, tell))
    sys.exit("\n".join([*outcome.log, outcome.violation]) if outcome.promise else 0)
