"""What a team does with a version after it has arrived: commands after an
installation, versions side by side, activation of all machines at once, in waves, and back."""

from pathlib import Path

import pytest

from tests.end_to_end.releases.rollouts import (
    SIDE_BY_SIDE,
    activate,
    active,
    lines,
    stage,
    wait_for,
    write,
)
from tests.end_to_end.releases.rollouts import fleet as fleet
from tests.support.machines import Fleet
from tests.support.processes import until

pytestmark = [pytest.mark.slow, pytest.mark.virtual]


# --- commands after an installation --------------------------------------------------------------


@pytest.mark.story
def test_a_command_runs_after_each_version_and_knows_it(fleet: Fleet, tmp_path: Path) -> None:
    """What it prints last is reported with the machine."""
    log = tmp_path / "log"
    variables = "$STREW_NAME $STREW_TAG $(cat $STREW_PATH) $STREW_ARTIFACT $STREW_PREVIOUS"
    machine = fleet.node("one", "--run", f'echo "{variables}" >> {log}; echo; echo reloaded')
    fleet.knows("one")
    artifacts = []
    for tag in ("1.0", "1.1"):
        code, result = wait_for(
            fleet, "push", str(write(tmp_path / tag, tag)), f"app:{tag}", "--wait"
        )
        assert code == 0, result
        assert [note["note"] for note in result["notes"]] == ["reloaded"]
        artifacts.append(result["artifact"])
    first, second = artifacts
    assert lines(log) == [f"app 1.0 1.0 {first} ", f"app 1.1 1.1 {second} {first}"]
    assert machine.api.metric("strew_commands_ended_total") == 2
    machine.running.stop()
    machine.start()
    fleet.push(write(tmp_path / "other", "other", "other.txt"), "app:other")
    until(lambda: len(lines(log)) == 3, "the command for another file")
    assert lines(log)[-1].startswith("app other"), "none ran again at the start"
    assert fleet.run("rm", "app:other").code == 0
    until(lambda: not (machine.into / "other.txt").exists(), "the file to be deleted")
    fleet.push(tmp_path / "other/other.txt", "app:other")
    until(lambda: len(lines(log)) == 4, "the command for the file that came back")


@pytest.mark.guard("false success")
@pytest.mark.real
def test_a_push_fails_where_the_command_fails(fleet: Fleet, tmp_path: Path) -> None:
    fleet.node("good", "--run", "true")
    fleet.node("bad", "--run", "echo no such unit; exit 3")
    fleet.node("slow", "--run", "sleep 60", "--run-timeout", "1s")
    fleet.knows("good", "bad", "slow")
    code, _ = wait_for(fleet, "push", str(write(tmp_path / "1", "1")), "app:1", "--wait")
    assert code == 8
    status = fleet.result("status", "app:1")
    reasons = {
        node["port"]: node["reason"] for node in status["nodes"] if node["state"] == "failed"
    }
    assert reasons == {
        fleet.machines["bad"].port: "its hook exited with code 3: no such unit",
        fleet.machines["slow"].port: "its hook took longer than 1 s",
    }
    assert (fleet.machines["bad"].into / "app.txt").read_text() == "1", "the file stays"
    assert fleet.machines["bad"].api.metric("strew_commands_failed") == 1


@pytest.mark.guard("false success")
@pytest.mark.real
def test_a_command_that_did_not_end_runs_again(fleet: Fleet, tmp_path: Path) -> None:
    """The machine lost power between the installation and the end of the command."""
    log, go_on = tmp_path / "log", tmp_path / "go on"
    command = (
        f"echo began >> {log}; while [ ! -e '{go_on}' ]; do sleep 0.05; done; echo ended >> {log}"
    )
    machine = fleet.node("one", "--run", command)
    fleet.push(write(tmp_path / "1", "1"), "app:1")
    until(lambda: lines(log) == ["began"], "the command to begin")
    machine.kill()
    go_on.touch()
    until(lambda: lines(log) == ["began", "ended"], "what the killed process left behind")
    machine.start()
    until(lambda: lines(log) == ["began", "ended"] * 2, "the command to run again")


def test_a_failed_command_runs_again_when_its_name_is_pushed_again(
    fleet: Fleet, tmp_path: Path
) -> None:
    """Not by itself, and not after a restart. One that succeeded does not run again."""
    log, broken = tmp_path / "log", tmp_path / "broken"
    hook = ("--run", f'echo "$STREW_TAG" >> {log}; test ! -e {broken}')
    machines = [fleet.node("flat", *hook), fleet.node("releases", *hook, *SIDE_BY_SIDE)]
    fleet.knows("flat", "releases")
    broken.touch()
    words = ("push", str(write(tmp_path / "1", "1")), "app:1", "--wait")
    assert wait_for(fleet, *words)[0] == 8
    until(lambda: lines(log) == ["1"] * 2, "the command of both")
    broken.unlink()
    for machine in machines:
        machine.running.stop()
        machine.start()
    fleet.knows("flat", "releases")
    assert lines(log) == ["1"] * 2
    assert [machine.api.metric("strew_commands_failed") for machine in machines] == [1, 1]
    for _ in range(2):
        code, result = wait_for(fleet, *words)
        assert code == 0, result
        assert lines(log) == ["1"] * 4
        assert [machine.api.metric("strew_commands_failed") for machine in machines] == [0, 0]


# --- versions side by side -----------------------------------------------------------------------


@pytest.mark.story
def test_versions_are_staged_activated_and_rolled_back(fleet: Fleet, tmp_path: Path) -> None:
    """With the command of the settings after each step, and without fetching anything again."""
    log = tmp_path / "log"
    hook = f'echo "$STREW_TAG $(cat $STREW_PATH)" >> {log}'
    machines = [fleet.node(name, *SIDE_BY_SIDE, "--run", hook) for name in ("one", "two")]
    fleet.knows("one", "two")
    stage(fleet, "1.0")
    assert not any(map(active, machines)) and not log.exists(), "nothing has changed"
    activate(fleet, "app:1.0")
    stage(fleet, "1.1")
    assert list(map(active, machines)) == ["1.0", "1.0"]
    activate(fleet, "app:1.1")
    assert list(map(active, machines)) == ["1.1", "1.1"]
    assert (machines[0].into / "app/current").readlink() == Path("releases/1.1")
    received = sum(machine.api.metric("strew_chunk_bytes_received_total") for machine in machines)
    for words, expected in ((("rollback", "app"), "1.0"), (("activate", "app:1.1"), "1.1")):
        code, result = wait_for(fleet, *words)
        assert (code, result["reference"]) == (0, f"app:{expected}")
        assert list(map(active, machines)) == [expected] * 2
    assert (
        sum(machine.api.metric("strew_chunk_bytes_received_total") for machine in machines)
        == received
    )
    assert sorted(lines(log)) == sorted(["1.0 1.0", "1.1 1.1"] * 4)


@pytest.mark.story
def test_a_push_without_stage_activates(fleet: Fleet, tmp_path: Path) -> None:
    """A folder is the version's own folder. With `keep` older versions go."""
    machine = fleet.node("one", *SIDE_BY_SIDE, "--keep", "2")
    fleet.knows("one")
    for tag in ("1", "2", "3"):
        write(tmp_path / tag / "site/pages", tag, "index.html")
        words = ("push", str(tmp_path / tag / "site"), f"app:{tag}", "--wait")
        code, result = wait_for(fleet, *words)
        assert code == 0, result
        assert (machine.into / "app/current/pages/index.html").read_text() == tag
    releases = machine.into / "app/releases"

    def kept() -> bool:
        return {path.name for path in releases.iterdir() if path.name[0] != "."} == {"2", "3"}

    until(kept, "the oldest version to be deleted")


@pytest.mark.guard("lost data")
def test_bad_versions_do_not_push_out_the_last_good_one(fleet: Fleet, tmp_path: Path) -> None:
    """A rollback leads there, and an activation brings back what was deleted since."""
    machine = fleet.node("one", *SIDE_BY_SIDE, "--keep", "1", "--run", "grep good $STREW_PATH")
    fleet.knows("one")
    for tag, text in (("1", "good"), ("2", "bad"), ("3", "bad")):
        words = ("push", str(write(tmp_path / tag, f"{text} {tag}")), f"app:{tag}", "--wait")
        assert wait_for(fleet, *words)[0] == (0 if text == "good" else 8)
    releases = machine.into / "app/releases"

    def kept() -> set[str]:
        return {path.name for path in releases.iterdir() if path.name[0] != "."}

    until(lambda: kept() == {"1", "3"}, "version 2 to be deleted")
    code, result = wait_for(fleet, "rollback", "app")
    assert (code, result["reference"]) == (0, "app:1")
    code, result = wait_for(fleet, "activate", "app:2")
    assert code == 8 and active(machine) == "bad 2", result


@pytest.mark.real
def test_a_machine_that_was_away_takes_what_is_current(fleet: Fleet) -> None:
    """Also one that was killed between the link and the end of its command."""
    log, go_on = fleet.folder / "log", fleet.folder / "go"
    away = fleet.node("away", *SIDE_BY_SIDE)
    hook = f"cat $STREW_PATH >> {log}; echo >> {log}; while [ ! -e {go_on} ]; do sleep 0.05; done"
    killed = fleet.node("killed", *SIDE_BY_SIDE, "--run", hook)
    fleet.knows("away", "killed")
    stage(fleet, "1.0")
    stage(fleet, "1.1")
    away.running.stop()
    activating = fleet.start("activate", "app:1.1")
    until(lambda: lines(log) == ["1.1"], "the command after the link")
    killed.kill()
    go_on.touch()
    assert active(killed) == "1.1" and active(away) == ""
    killed.start()
    away.start()
    until(lambda: lines(log) == ["1.1", "1.1"], "the command to run again")
    until(lambda: active(away) == "1.1", "the machine that was away")
    assert activating.event("result", within_s=60)["complete"]


# --- waves ---------------------------------------------------------------------------------------


@pytest.mark.guard("false success")
def test_a_rollout_stops_where_commands_fail(fleet: Fleet, tmp_path: Path) -> None:
    """And goes on when the same command runs again, after the cause was removed."""
    broken = tmp_path / "broken"
    hook = ("--run", f"test ! -e {broken}")
    canary = fleet.node("canary", *SIDE_BY_SIDE, *hook, "--label", "wave=canary")
    others = [fleet.node(name, *SIDE_BY_SIDE, *hook) for name in ("two", "three", "four")]
    fleet.knows("canary", "two", "three", "four")
    path = str(write(tmp_path / "1.0", "1.0"))
    assert wait_for(fleet, "push", path, "app:1.0", "--wait")[0] == 0
    stage(fleet, "1.1")
    broken.touch()
    words = ("activate", "app:1.1", "--waves", "canary,50%,100%")
    code, result = wait_for(fleet, *words)
    assert (code, result["complete"], len(result["waves"])) == (8, False, 1)
    assert active(canary) == "1.1" and list(map(active, others)) == ["1.0"] * 3
    code, result = wait_for(fleet, "rollback", "app")
    assert code == 8 and result["failed"][0]["address"] == f"127.0.0.1:{canary.port}"
    assert active(canary) == "1.0"
    broken.unlink()
    result = activate(fleet, *words[1:])
    assert [wave["machines"] for wave in result["waves"]] == [1, 2, 4]
    assert active(canary) == "1.1" and list(map(active, others)) == ["1.1"] * 3
    tags = {name["reference"] for name in fleet.api.json("names")}
    assert tags == {"app:1.0", "app:1.1", "app:current", "app:previous"}
