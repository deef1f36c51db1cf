"""Commands count the machines that follow a series of versions."""

import time

import pytest

from tests.fleets.offices import Offices
from tests.support.virtual_fleet import Shape
from tests.virtual.machines import Site

pytestmark = [pytest.mark.slow, pytest.mark.virtual]


@pytest.fixture
def fleet(virtual):
    """The canary follows a series, and its hook fails for 1.1. The other node follows all."""
    hook = ["sh", "-c", 'test "$STREW_TAG" != 1.1']
    series = {"follow": ["app:1.*"], "label": ["wave=canary"], "run": hook}
    shape = Shape(nodes=2, layout="releases", settings={"node1": series})
    fleet = Offices(virtual, shape, [Site("shop", 0.02, "")])
    fleet.boot(with_read_token=False)
    time.sleep(10)
    fleet.push("1.1", "--stage", "--wait")
    return fleet


def run(fleet, line):
    words = line.split()
    return fleet.command(words[0], {"at": ["tracker1"]}, words, machine="tracker1")


def active(fleet):
    return [(node.into / "app/current").resolve().name for node in fleet.nodes]


@pytest.mark.guard("false success")
@pytest.mark.parametrize("waves", ["100%", "canary,100%"])
def test_a_failed_hook_in_a_series_fails_the_rollout(fleet, waves):
    activate = f"activate app:1.1 --waves {waves} --rollback-on-failure"
    fleet.push("1.0", "--wait")
    time.sleep(5)
    failed = run(fleet, activate)
    assert failed.code == 8 and failed.last["rollback"]["active"] == 2
    assert active(fleet) == ["1.0", "1.0"]

    fleet.push("2.0", "--wait")
    failed = run(fleet, activate)
    assert failed.code == 8 and failed.last["rollback"]["active"] == 1
    assert active(fleet) == ["1.1", "2.0"]
    [staying] = failed.last["rollback"]["failed"]
    assert staying["why"] == "it does not follow app:current"


@pytest.mark.guard("false success")
def test_the_first_activation_of_a_series_is_waited_for(fleet):
    failed = run(fleet, "activate app:1.1 --waves canary,100%")
    assert failed.code == 8 and [wave["machines"] for wave in failed.last["waves"]] == [1]


@pytest.mark.guard("false success")
def test_a_rollback_fails_while_a_series_runs_what_it_has_left(fleet):
    for tag in ("0.8", "0.9", "1.0"):
        fleet.push(tag, "--wait")
    for _ in range(2):
        back = run(fleet, "rollback app")
        assert (back.code, back.last["active"], back.last["machines"]) == (8, 1, 2)
    assert active(fleet) == ["1.0", "0.9"]
    assert run(fleet, "rollback app --further").last["reference"] == "app:0.8"
