"""Rollbacks of a version whose download or installation has not ended on a machine."""

import asyncio
import random
import signal
import time

import pytest

from strew import clocks
from strew.agent.install.following import Follower
from strew.agent.install.hooks import Hooks
from tests.end_to_end.releases.rollouts import fleet as fleet
from tests.end_to_end.releases.rollouts import lines, push, roll_back, wait_for, write
from tests.support.machines import Fleet
from tests.support.processes import until

pytestmark = [pytest.mark.slow, pytest.mark.virtual]

LAYOUTS = pytest.mark.parametrize("layout", ["flat", "releases"])


def roll_back_unheard(fleet: Fleet) -> None:
    """Roll app:2 back while the only machine is down."""
    assert wait_for(fleet, "rollback", "app:2", "--deadline", "1s")[0] == 10


@LAYOUTS
@pytest.mark.parametrize("back", ["never killed", "before the rollback", "after the rollback"])
def test_a_machine_that_never_got_the_version_confirms_at_once(
    fleet, layout, back, monkeypatch
) -> None:
    """It must not wait for its next regular report, which may be half a minute away. Its disk is
    slow, so the reports of its start are over when it finds its files."""
    earlier = Follower._earlier
    monkeypatch.setattr(Follower, "_earlier", lambda follower: time.sleep(2) or earlier(follower))
    machine = fleet.node("one", "--layout", layout, "--rate-down", "100k")
    fleet.knows("one")
    assert push(fleet, "1", "1") == 0
    large = write(fleet.folder / "input", random.Random(1).randbytes(4 << 20).hex())
    machine.reaches(fleet.push(large, "app:2").id, 0.01)
    if back != "never killed":
        machine.kill()
        if back == "after the rollback":
            roll_back_unheard(fleet)
        machine.start()
    began_s = clocks.monotonic_s()
    assert wait_for(fleet, "rollback", "app:2")[0] == 0
    assert clocks.monotonic_s() - began_s < 8


@LAYOUTS
@pytest.mark.guard("false success")
def test_the_hook_runs_after_a_restart_with_a_version_that_had_none(
    fleet, layout, tmp_path, monkeypatch
) -> None:
    """After a power cut, the service has started with the files that were in place."""
    log, held = tmp_path / "log", []
    machine = fleet.node("one", "--layout", layout, "--run", f"echo $STREW_TAG >> {log}")
    fleet.knows("one")
    assert push(fleet, "1", "1") == 0
    count_start = Hooks._count_start

    async def never_for_2(hooks, place, installed):
        if installed.name.tag == "2":
            held.append(place)
            await asyncio.Event().wait()
        return await count_start(hooks, place, installed)

    monkeypatch.setattr(Hooks, "_count_start", never_for_2)
    fleet.push(write(fleet.folder / "input", "2"), "app:2")
    until(lambda: held, "version 2 to be in place")
    machine.kill()
    roll_back_unheard(fleet)
    machine.start()
    assert wait_for(fleet, "rollback", "app:2")[0] == 0
    assert lines(log) == ["1", "1"]
    machine.restart()
    assert push(fleet, "3", "3") == 0 and roll_back(fleet) == "app:1"
    assert lines(log) == ["1", "1", "3", "1"]


def test_a_saved_name_that_a_kill_left_outdated_fails_only_if_no_newer_one_comes(fleet) -> None:
    machine = fleet.node("one")
    fleet.knows("one")
    assert push(fleet, "1", "1") == push(fleet, "2", "2") == 0
    assert roll_back(fleet) == "app:1" and wait_for(fleet, "activate", "app:2")[0] == 0
    machine.restart()
    names = (machine.data / "names.json").read_bytes()
    assert roll_back(fleet) == "app:1"
    for silent_s, is_reported in ((1, False), (10, True)):
        machine.kill()
        (machine.data / "names.json").write_bytes(names)
        fleet.serve.process.send_signal(signal.SIGSTOP)
        machine.start()
        time.sleep(silent_s)
        fleet.serve.process.send_signal(signal.SIGCONT)
        assert wait_for(fleet, "rollback", "app:2")[0] == 0
        assert ("push it again" in machine.running.errors) == is_reported
