"""`strew status` shows how a machine's hook stands, whatever else happens to the version there."""

import asyncio

import pytest

from strew.agent import process
from strew.agent.install import following
from strew.protocol.releases import HOOK_RUNS
from tests.end_to_end.releases.rollouts import wait_for, write
from tests.support.machines import Fleet
from tests.support.processes import until

pytestmark = [pytest.mark.slow, pytest.mark.virtual]

LAYOUTS = pytest.mark.parametrize("layout", ["flat", "releases"])


class SlowTurns:
    """With thousands of artifacts, a node hears its names before it serves them all again."""

    async def step(self):
        await asyncio.sleep(2)


def push(fleet, tag, *flags):
    return wait_for(fleet, "push", str(write(fleet.folder / "input", tag)), f"app:{tag}", *flags)


def until_counted(fleet, reference, state):
    until(lambda: wait_for(fleet, "status", reference)[1][state] == 1, f"{reference}: {state}")


@pytest.mark.guard("false success")
@LAYOUTS
def test_a_failure_outlasts_a_slow_start(tmp_path, monkeypatch, layout):
    with Fleet(tmp_path) as fleet:
        flags = ("--layout", layout, "--run", "grep 1 $STREW_PATH", "--follow", "other:*")
        node = fleet.node("one", *flags)
        fleet.knows("one")
        fleet.result("push", str(write(tmp_path / "input", "1", "other")), "other:1", "--wait")
        assert push(fleet, "2", "--wait")[0] == 8
        monkeypatch.setattr(process, "LoopTurns", SlowTurns)
        node.restart()
        artifact = wait_for(fleet, "status", "app:2")[1]["artifact"]
        until(lambda: node.api.swarm(artifact).get("state") == "failed", "the failure")
        until_counted(fleet, "app:2", "failed")


@pytest.mark.guard("false success")
@LAYOUTS
def test_a_failure_outlasts_a_second_download(tmp_path, layout):
    with Fleet(tmp_path) as fleet:
        node = fleet.node("one", "--layout", layout, "--run", "false")
        fleet.knows("one")
        assert push(fleet, "1", "--wait")[0] == 8
        artifact = wait_for(fleet, "status", "app:1")[1]["artifact"]
        node.running.events.clear()
        next(node.into.rglob("app.txt")).unlink()
        node.done(artifact, within_s=90)
        until(lambda: node.api.swarm(artifact).get("state") == "failed", "the failure")
        until_counted(fleet, "app:1", "failed")


@pytest.mark.real
def test_a_version_that_is_replaced_during_its_hook_does_not_stay_under_way(tmp_path):
    began, held = tmp_path / "began", write(tmp_path, "", "held")
    hook = f"touch {began}; while test -e {held}; do sleep 0.1; done; grep 3 $STREW_PATH"
    with Fleet(tmp_path) as fleet:
        node = fleet.node("one", "--layout", "releases", "--run", hook)
        fleet.knows("one")
        pushes = []
        for tag in "123":
            path = str(write(tmp_path / tag, tag))
            pushes.append(fleet.start("push", path, f"app:{tag}", "--wait"))
            artifact = pushes[-1].event("published")["artifact"]
            until(
                lambda of=artifact: node.api.swarm(of).get("reason") == HOOK_RUNS, "its activation"
            )
            until(began.exists, "the first hook")
        held.unlink()
        codes = [running.process.wait(90) for running in pushes]
        assert codes == [8, 8, 0], [running.events[-1] for running in pushes]
        for tag in "123":
            until_counted(fleet, f"app:{tag}", "done")


@LAYOUTS
@pytest.mark.parametrize("first_at", ["one", "two"])
def test_a_push_at_the_failed_machine_runs_its_hook_again(tmp_path, monkeypatch, layout, first_at):
    """The machine becomes an origin, and must publish although it reports a failure."""
    monkeypatch.setattr(following, "CHECK_EVERY_S", 0.005)
    with Fleet(tmp_path, empty=True) as fleet:
        flags = ("--layout", layout, "--run", f"test -e {tmp_path}/mended")
        one = fleet.member("one", *flags, follow="app:*")
        fleet.member("two", by=[one.at])
        fleet.all_know()
        words = ("push", str(write(tmp_path / "input", "1")), "app:1", "--wait", "--at")
        assert fleet.call(*words, fleet.machines[first_at].at).code == 8
        (tmp_path / "mended").touch()
        done = fleet.call(*words, one.at)
        assert done.code == 0, done.out
