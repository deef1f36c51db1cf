"""Commands that are repeated, typed twice at once, or decide by a state that is no longer so."""

import json
import shutil
import signal
import time
import urllib.error
import urllib.request

import pytest

from tests.end_to_end.releases.rollouts import (
    SIDE_BY_SIDE,
    active,
    changes,
    history,
    push,
    roll_back,
    wait_for,
)
from tests.end_to_end.releases.rollouts import fleet as fleet
from tests.support.machines import Fleet, Machine
from tests.support.processes import call, until

pytestmark = [pytest.mark.slow, pytest.mark.virtual]


def node(fleet: Fleet, name: str, *flags: str) -> Machine:
    """Its hook fails for a bad version, and while the file NAME.sick exists."""
    hook = f"test ! -e {fleet.folder}/{name}.sick && ! grep bad $STREW_PATH"
    machine = fleet.node(name, *SIDE_BY_SIDE, "--run", hook, *flags)
    fleet.knows(name)
    return machine


def release(fleet: Fleet, *tags: str) -> None:
    assert [push(fleet, tag, tag) for tag in tags] == [0] * len(tags)


@pytest.mark.guard("false success")
def test_a_rollback_with_a_tag_leaves_that_version_however_often_it_runs(fleet: Fleet) -> None:
    machine = node(fleet, "one")
    release(fleet, "1", "2", "3")
    code, error = wait_for(fleet, "rollback", "app:2")
    assert code == 3 and "is app:3, not app:2" in error["message"], error
    assert "strew activate app:2" in error["hint"] and active(machine) == "3"
    for _ in range(3):
        code, result = wait_for(fleet, "rollback", "app:3")
        assert (code, result["left"], result["reference"]) == (0, "app:3", "app:2")
    assert [action for action, _, _ in changes(fleet)].count("rolled back") == 1
    assert wait_for(fleet, "rollback", "app:2")[1]["reference"] == "app:1"
    release(fleet, "4")
    assert wait_for(fleet, "rm", "app:3")[0] == 0
    late = call("rollback", "app:3", env=fleet.env, cwd=fleet.folder)
    assert late.code == 0 and "app:3 was rolled back already, and app:4 stays" in late.out
    assert active(machine) == "4"
    assert wait_for(fleet, "rollback", "app:current")[0] == 2
    assert wait_for(fleet, "rollback", "app:9")[0] == 3


@pytest.mark.parametrize("flags", [(), ("--further",)])
def test_a_rollback_continues_one_that_has_not_succeeded(fleet: Fleet, flags: tuple[str]) -> None:
    machines, sick = [node(fleet, "one"), node(fleet, "two")], fleet.folder / "two.sick"
    release(fleet, "1", "2", "3")
    sick.touch()
    assert [wait_for(fleet, "rollback", "app", *flags)[0] for _ in range(2)] == [8, 8]
    sick.unlink()
    again = call("rollback", "app", *flags, env=fleet.env, cwd=fleet.folder)
    assert again.code == 0 and "continuing the rollback from app:3 to app:2" in again.err
    assert [active(machine) for machine in machines] == ["2", "2"]
    second = call("rollback", "app", env=fleet.env, cwd=fleet.folder)
    assert second.code == 0 and "app:3 was rolled back already, to app:2" in second.err
    assert [active(machine) for machine in machines] == ["2", "2"]


def test_a_rollback_that_has_finished_an_undo_is_not_repeated_further(fleet: Fleet) -> None:
    machine, sick = node(fleet, "one"), fleet.folder / "one.sick"
    release(fleet, "1", "2")
    assert push(fleet, "3", "3", "--stage") == 0
    sick.touch()
    assert wait_for(fleet, "activate", "app:3", "--rollback-on-failure")[0] == 8
    sick.unlink()
    assert [roll_back(fleet), roll_back(fleet)] == ["app:2", "app:2"] and active(machine) == "2"


def test_a_continued_rollback_runs_the_failed_hook_of_a_flat_machine_again(fleet: Fleet) -> None:
    sick, runs = fleet.folder / "sick", fleet.folder / "runs"
    fleet.node("flat", "--run", f"echo $STREW_TAG >> {runs}; test ! -e {sick}")
    fleet.knows("flat")
    release(fleet, "1", "2")
    sick.touch()
    assert wait_for(fleet, "rollback", "app:2")[0] == 8
    sick.unlink()
    assert wait_for(fleet, "rollback", "app:2")[0] == 0
    assert runs.read_text().split() == ["1", "2", "1", "1"]


def test_a_job_can_stage_a_version_again_whose_hook_has_failed(fleet: Fleet) -> None:
    node(fleet, "one")
    (fleet.folder / "one.sick").touch()
    assert push(fleet, "1", "1", "--stage") == 0
    assert wait_for(fleet, "activate", "app:1")[0] == 8
    (fleet.folder / "one.sick").unlink()
    assert push(fleet, "1", "1", "--stage") == 0
    assert wait_for(fleet, "activate", "app:1")[0] == 0


def test_the_first_activation_runs_the_failed_hook_of_a_flat_machine_again(fleet: Fleet) -> None:
    sick, runs = fleet.folder / "sick", fleet.folder / "runs"
    fleet.node("flat", "--run", f"echo $STREW_TAG >> {runs}; test ! -e {sick}")
    fleet.knows("flat")
    sick.touch()
    assert push(fleet, "1", "1") == 8
    sick.unlink()
    assert wait_for(fleet, "activate", "app:1")[0] == 0
    assert runs.read_text().split() == ["1", "1"]


@pytest.mark.parametrize("after_s", [0.0, 0.005, 0.015, 2.0])
def test_two_rollbacks_at_once_go_one_step(fleet: Fleet, after_s: float) -> None:
    machine = node(fleet, "one")
    release(fleet, "1", "2", "3")
    machine.signal(signal.SIGSTOP)
    first = fleet.start("rollback", "app")
    time.sleep(after_s)
    second = fleet.start("rollback", "app")
    time.sleep(1)
    machine.signal(signal.SIGCONT)
    assert [run.event("result")["reference"] for run in (first, second)] == ["app:2", "app:2"]
    assert active(machine) == "2"


def test_a_rollback_skips_a_version_that_was_rolled_back_before_a_canary(fleet: Fleet) -> None:
    node(fleet, "one", "--label", "wave=canary")
    release(fleet, "1", "2", "3")
    assert roll_back(fleet) == "app:2" and push(fleet, "4", "bad 4", "--stage") == 0
    words = "activate", "app:4", "--waves", "canary,100%", "--rollback-on-failure"
    assert wait_for(fleet, *words)[0] == 8
    assert roll_back(fleet) == "app:1"


@pytest.mark.guard("false success")
def test_a_repeated_activation_does_not_undo_its_release(fleet: Fleet) -> None:
    machines = [node(fleet, name) for name in ("one", "two", "three")]
    release(fleet, "1")
    assert push(fleet, "2", "2", "--stage") == 0
    words = "activate", "app:2", "--rollback-on-failure"
    (fleet.folder / "three.sick").touch()
    code, result = wait_for(fleet, *words, "--max-failed", "1")
    assert (code, result["left"]) == (0, "app:1")
    again = call(*words, env=fleet.env, cwd=fleet.folder)
    assert again.code == 8 and "not rolled back: app:2 was active on all machines" in again.err
    assert [active(machine) for machine in machines] == ["2", "2", "2"]
    assert history(fleet) == [("app:2", "succeeded"), ("app:1", "succeeded")]


def test_undoing_a_wave_brings_back_a_flat_machine_that_has_joined(fleet: Fleet) -> None:
    node(fleet, "one", "--label", "wave=canary")
    release(fleet, "1")
    assert push(fleet, "2", "2", "--stage") == 0
    assert wait_for(fleet, "activate", "app:2", "--waves", "canary")[0] == 0
    file = fleet.node("flat", "--label", "wave=canary").into / "app.txt"
    until(lambda: file.exists() and file.read_text() == "2", "the version of its wave")
    assert wait_for(fleet, "rollback", "app:2")[0] == 0 and file.read_text() == "1"


@pytest.mark.guard("false success")
@pytest.mark.parametrize("first", ["rollback", "push"])
def test_a_restored_tracker_decides_nothing_before_it_has_caught_up(
    fleet: Fleet, first: str
) -> None:
    machine, data = node(fleet, "one"), fleet.folder / "home/.local/share/strew/serve"

    def start_tracker() -> None:
        fleet.serve = fleet.start("serve", "--listen", fleet.at)
        fleet.serve.event("listening")

    release(fleet, "1", "2")
    assert fleet.serve.stop() == 0
    backup = shutil.copytree(data, fleet.folder / "backup")
    start_tracker()
    fleet.knows("one")
    release(fleet, "3", "4")
    time.sleep(6)
    fleet.serve.kill()
    machine.signal(signal.SIGSTOP)
    shutil.rmtree(data)
    backup.rename(data)
    start_tracker()
    (path := fleet.folder / "app.txt").write_text("5")
    words = ("rollback", "app") if first == "rollback" else ("push", str(path), "app:5", "--wait")
    command = fleet.start(*words)
    time.sleep(15)
    machine.signal(signal.SIGCONT)
    command.event("result")
    if first == "push":
        roll_back(fleet)
    assert active(machine) == ("3" if first == "rollback" else "4")


@pytest.mark.guard("false success")
def test_a_pointer_is_refused_if_its_name_has_changed(fleet: Fleet) -> None:
    machine = node(fleet, "one")
    release(fleet, "1")
    read, artifact = fleet.api.json("histories/app"), fleet.api.json("names/app/1")["artifact"]
    release(fleet, "2")

    def point(state: object) -> int:
        request = urllib.request.Request(
            f"http://{fleet.at}/api/v1/names/app/current?replaces={state}",
            json.dumps({"artifact": artifact}).encode(),
            {"Authorization": f"Bearer {fleet.token('publish')}"},
            method="PUT",
        )
        try:
            urllib.request.urlopen(request).close()
        except urllib.error.HTTPError as error:
            error.close()
            return error.code
        return 200

    assert [point(read["state"]), point("soon")] == [409, 400] and active(machine) == "2"
    assert point(fleet.api.json("histories/app")["state"]) == 200
    until(lambda: active(machine) == "1", "app:1")
