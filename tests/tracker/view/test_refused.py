"""Machines that run another protocol are away, with the reason."""

from pathlib import Path

from strew.api.server.other_protocols import RefusedMachine
from strew.protocol.releases import Deployment, Pods
from strew.protocol_number import PROTOCOL, Build
from strew.tracker.view.followers import PODS_AWAY_S, REFUSED_S, Followers
from tests.discovery.announce.makers import artifact_id, record

FOLLOWS = ("app:*",)
NODE = record(1, follows=FOLLOWS)
REFUSED = RefusedMachine(NODE.peer, FOLLOWS, "n1", Build(PROTOCOL + 1, "9.1"))


class Clock:
    now = 1000.0

    def __call__(self) -> float:
        return self.now


async def test_a_refused_machine_is_not_waited_for_after_a_restart(tmp_path: Path) -> None:
    clock = Clock()
    before = Followers(tmp_path, clock, steady=clock)
    before.on_announce(NODE)
    await before.keep(last=True)
    after = Followers(tmp_path, clock, steady=clock)
    after.on_refused(REFUSED)
    assert after.returning_s(["app:1"]) == 0.0
    (report,) = after.away()
    assert report.is_refused and "strew 9.1" in report.trouble and report.machine.version == "9.1"

    clock.now += REFUSED_S + 1.0  # it was switched off
    assert [(report.is_refused, report.trouble) for report in after.away()] == [(False, "")]


def test_the_refusal_ends_with_the_upgrade_and_a_late_one_is_ignored() -> None:
    followers = Followers(None, Clock())
    followers.on_refused(REFUSED)
    assert [report.follows for report in followers.away()] == [FOLLOWS]
    followers.on_announce(NODE)
    followers.on_refused(REFUSED)
    assert not followers.away()


def test_the_pods_of_a_refused_machine_keep_their_versions() -> None:
    clock = Clock()
    followers = Followers(None, clock, steady=clock)
    deployment = Deployment(volumes=(Pods(artifact=artifact_id("app"), mounted=1, waiting=0),))
    followers.on_announce(record(1, follows=FOLLOWS, deployment=deployment))
    followers.on_leave(NODE.peer.id, clock.now)
    clock.now += 10 * PODS_AWAY_S
    followers.on_refused(REFUSED)
    assert followers.used_by_pods() == {artifact_id("app")}
