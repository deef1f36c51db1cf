"""Where rollbacks lead after outages, late hooks and removals, and what the commands say."""

import os
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest

from tests.end_to_end.releases.rollouts import (
    GOOD,
    SIDE_BY_SIDE,
    active,
    history,
    push,
    roll_back,
    wait_for,
    write,
)
from tests.support.machines import Fleet
from tests.support.processes import Done, call, until
from tests.virtual.world import World

pytestmark = [pytest.mark.slow, pytest.mark.virtual]

SLOW = ("--run", "slow-hook")


def slow_hook(_: Sequence[str]) -> int:
    """A virtual program, because no command could run while a real shell sleeps."""
    text = Path(os.environ["STREW_PATH"]).read_text()
    if "slow" in text:
        time.sleep(8)
    return int("good" not in text)


@pytest.fixture
def fleet(virtual: World, tmp_path: Path) -> Iterator[Fleet]:
    virtual.programs["slow-hook"] = slow_hook
    with Fleet(tmp_path, "--keep", "2") as fleet:
        yield fleet


def run(fleet: Fleet, *words: str) -> Done:
    return call(*words, env=fleet.env, cwd=fleet.folder)


def fail(fleet: Fleet, tag: str, text: str) -> str:
    """Activate a version whose rollout fails and undoes itself; the error."""
    assert push(fleet, tag, text, "--stage") == 0
    done = run(fleet, "activate", f"app:{tag}", "--rollback-on-failure")
    assert done.code == 8, done.err
    return done.err


def references(fleet: Fleet) -> set[str]:
    return {record["reference"] for record in fleet.api.json("names")}


@pytest.mark.guard("false success")
def test_an_outage_does_not_condemn_the_good_version(fleet: Fleet, tmp_path: Path) -> None:
    down = tmp_path / "down"
    hook = f"test ! -e {down} && grep good $STREW_PATH"
    machine = fleet.node("one", *SIDE_BY_SIDE, "--keep", "2", "--run", hook)
    fleet.knows("one")
    assert push(fleet, "1", "good 1") == 0
    down.touch()
    assert "rolled back: app:1 is active on 0 of 1" in fail(fleet, "2", "good 2")
    assert push(fleet, "3", "good 3") == 8
    down.unlink()
    assert push(fleet, "4", "good 4") == 0
    assert roll_back(fleet) == "app:1" and active(machine) == "good 1"


@pytest.mark.guard("false success")
def test_a_failed_rollout_returns_to_what_was_active_before_it(tmp_path: Path) -> None:
    with Fleet(tmp_path, "--keep", "1") as fleet:
        machine = fleet.node("one", *SIDE_BY_SIDE, "--keep", "1", *GOOD)
        fleet.knows("one")
        assert [push(fleet, "1", "good 1"), push(fleet, "2", "bad 2")] == [0, 8]
        assert "; rolled back: app:2" in fail(fleet, "3", "bad 3") and active(machine) == "bad 2"
        assert roll_back(fleet) == "app:1"


@pytest.mark.guard("false success")
@pytest.mark.parametrize("layout", ["releases", "flat"])
def test_a_hook_that_fails_after_the_next_push_counts(fleet: Fleet, layout: str) -> None:
    machine = fleet.node("one", "--layout", layout, "--keep", "2", *SLOW)
    fleet.knows("one")
    assert push(fleet, "1", "good 1") == 0
    fleet.push(write(fleet.folder / "input", "slow 2"), "app:2")
    until(lambda: machine.running.errors.count("command started") == 2, "the slow hook")
    assert push(fleet, "3", "good 3") == 0
    assert [result for _, result in history(fleet)] == ["succeeded", "failed", "succeeded"]
    assert roll_back(fleet) == "app:1"


@pytest.mark.guard("lost data")
def test_a_rollback_keeps_the_staged_version(tmp_path: Path) -> None:
    with Fleet(tmp_path, "--keep", "1") as fleet:
        fleet.node("one", *SIDE_BY_SIDE, "--keep", "1")
        fleet.knows("one")
        assert push(fleet, "1", "1") == push(fleet, "2", "2") == 0
        assert push(fleet, "3", "3", "--stage") == 0
        assert [roll_back(fleet), roll_back(fleet)] == ["app:1", "app:1"]
        assert wait_for(fleet, "activate", "app:3")[0] == 0


@pytest.mark.guard("false success")
def test_a_rollback_to_a_version_that_no_machine_has_changes_nothing(tmp_path: Path) -> None:
    with Fleet(tmp_path, empty=True) as fleet:
        one = fleet.member("one", *SIDE_BY_SIDE, "--keep", "2", follow="app:*")
        fleet.env["STREW_AT"] = one.at
        assert [push(fleet, text, text) for text in "123"] == [0, 0, 0]
        until(lambda: not (one.into / "app/releases/1").exists(), "app:1 to be deleted")
        assert roll_back(fleet) == "app:2"
        before = one.api.json("names"), history(fleet)
        code, error = wait_for(fleet, "rollback", "app", "--further")
        assert code == 3 and "no longer has the files of app:1" in error["message"], error
        assert (one.api.json("names"), history(fleet)) == before


@pytest.mark.parametrize("earlier", ["app.txt", "old.txt"])
def test_a_rollback_names_the_machines_that_keep_the_newer_file(fleet: Fleet, earlier: str) -> None:
    """With the layout flat, a version replaces only a file of the same name."""
    flat, releases = fleet.node("flat"), fleet.node("releases", *SIDE_BY_SIDE)
    fleet.knows("flat", "releases")
    path = write(fleet.folder / "input", "1", earlier)
    assert wait_for(fleet, "push", str(path), "app:1", "--wait")[0] == push(fleet, "2", "2") == 0
    done = run(fleet, "rollback", "app")
    assert done.code == 0 and (releases.into / "app/current" / earlier).read_text() == "1"
    warnings = [line for line in done.err.splitlines() if "does not replace" in line]
    if earlier == "app.txt":
        assert (flat.into / "app.txt").read_text() == "1" and not warnings
    else:
        assert (flat.into / "app.txt").read_text() == "2"
        [warning] = warnings
        assert "'old.txt' does not replace 'app.txt' on machines with the layout flat" in warning
        assert f":{flat.port}" in warning and f":{releases.port}" not in warning


def test_a_deadline_during_a_rollback_does_not_advise_to_repeat_the_command(fleet: Fleet) -> None:
    machine = fleet.node("one", *SIDE_BY_SIDE, *SLOW)
    fleet.knows("one")
    assert push(fleet, "1", "slow, good 1") == push(fleet, "2", "bad 2", "--stage") == 0
    done = run(fleet, "activate", "app:2", "--rollback-on-failure", "--deadline", "5s")
    assert "do not activate again; 'strew rollback app:2' waits for it" in done.err
    assert active(machine) == "slow, good 1"
