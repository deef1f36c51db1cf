"""Commands count the machines that follow a series of versions, or name them in a warning."""

import time

import pytest

from tests.fleets.offices import Offices
from tests.fleets.scenarios import Shape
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
    assert "they keep their version (push a good version" in "".join(fleet.lines)


def test_a_node_that_activates_no_series_is_named_and_not_waited_for(fleet, monkeypatch):
    """The nodes decide as those of release 0.2.0 do."""
    monkeypatch.setattr(
        "strew.agent.install.followed_names.FollowedNames.activates",
        lambda names, _: names.has("app:current"),
    )
    for flags, code in (("--waves canary,100%", 2), ("--deadline 5s", 0)):
        fleet.lines.clear()
        assert run(fleet, f"activate app:1.1 {flags}").code == code
        assert "report no active version yet" in "".join(fleet.lines)
