"""Which followers are here, away, or expected back after a restart."""

import json
from dataclasses import replace
from pathlib import Path
from typing import Any

import msgspec
import pytest

from strew.discovery.announce.naming import withdrawal_of
from strew.discovery.announce.records import NodeRecord
from strew.discovery.gossip.protocol import Member, MemberState
from strew.protocol.envelope import envelope_of
from strew.protocol.name_index import NameIndex
from strew.protocol.records import Forgetting
from strew.protocol.releases import Deployment, Pods, Release
from strew.tracker.view.followers import COMES_BACK_S, PODS_AWAY_S, Followers
from strew.tracker.view.recent_use import ASKS_AGAIN_S, REPLACED_S
from tests.discovery.announce.makers import artifact_id, record
from tests.tracker.members import member

APP = {"follows": ("app:*",)}


class Clock:
    now = 1000.0

    def __call__(self) -> float:
        return self.now


async def test_who_was_here_before_is_missed_until_it_is_back(tmp_path: Path) -> None:
    clock = Clock()
    before = Followers(tmp_path, clock, steady=clock)
    for number in (1, 2):
        before.on_announce(record(number, **APP))
    await before.keep(last=True)
    after = Followers(tmp_path, clock, steady=clock)
    assert after.returning_s(["app:1"]) == COMES_BACK_S
    after.on_announce(record(1, seen=5, **APP))
    clock.now += 10.0
    assert after.returning_s(["app:1"]) == COMES_BACK_S - 10.0
    assert after.returning_s(["other:1"]) == 0.0
    after.on_announce(record(2, seen=5, **APP))
    assert after.returning_s(["app:1"]) == 0.0


async def test_nobody_is_missed_for_longer_than_nodes_need(tmp_path: Path) -> None:
    clock = Clock()
    before = Followers(tmp_path, clock, steady=clock)
    before.on_announce(record(1, **APP))
    await before.keep(last=True)
    after = Followers(tmp_path, clock, steady=clock)
    clock.now += COMES_BACK_S + 1.0
    assert after.returning_s(["app:1"]) == 0.0
    await after.keep(last=True)
    assert (
        Followers(tmp_path, clock, steady=clock).returning_s(["other:1"]) == COMES_BACK_S
    )  # nobody yet


@pytest.mark.parametrize("restarts", [2, 3])
@pytest.mark.parametrize("back", [(), (1,), (1, 3)], ids=["nobody", "one", "one and a new one"])
async def test_restarts_in_quick_succession_forget_nobody(
    tmp_path: Path, restarts: int, back: tuple[int, ...]
) -> None:
    """Only the machines in `back` announce between the restarts, and after the last one."""
    clock = Clock()
    followers = Followers(tmp_path, clock, steady=clock)
    for number in (1, 2):
        followers.on_announce(record(number, **APP))
    for _ in range(restarts):
        clock.now += COMES_BACK_S / 3
        await followers.keep(last=True)
        followers = Followers(tmp_path, clock, steady=clock)
        for number in back:
            followers.on_announce(record(number, **APP))
        assert followers.returning_s(["app:1"]) == COMES_BACK_S
    clock.now += COMES_BACK_S
    assert set(away_names(followers)) == {record(n).peer.id for n in (1, 2) if n not in back}


async def test_the_file_has_what_changed_last(tmp_path: Path) -> None:
    clock = Clock()
    before = Followers(tmp_path, clock, steady=clock)
    before.on_announce(record(1, **APP))
    before.on_announce(record(2, **APP))
    await before.keep(last=True)
    before.on_announce(record(1, follows=("other:*",)))
    before.on_leave(record(2).peer.id, clock.now)
    await before.keep(last=True)
    after = Followers(tmp_path, clock, steady=clock)
    after.on_announce(record(3, **APP))
    assert after.returning_s(["app:1"]) == 0.0
    assert after.returning_s(["other:1"]) == COMES_BACK_S


def test_nodes_that_know_a_tracker_longer_than_it_does_are_not_all(tmp_path: Path) -> None:
    clock = Clock()
    fresh, lost = Followers(tmp_path, clock, steady=clock), Followers(tmp_path, clock, steady=clock)
    fresh.on_announce(record(1, **APP))
    assert fresh.returning_s(["app:1"]) == 0.0
    lost.on_announce(record(1, seen=77, **APP))
    assert lost.returning_s(["app:1"]) == COMES_BACK_S


def away_names(followers: Followers) -> dict[str, float]:
    return {node.id: round(node.away_s, 1) for node in followers.away()}


async def test_a_machine_is_away_until_it_returns(tmp_path: Path) -> None:
    clock = Clock()
    followers = Followers(tmp_path, clock, steady=clock)
    one, two = record(1, **APP), record(2, follows=("other:*",))
    followers.on_announce(one)
    followers.on_announce(two)
    assert followers.away_count() == 0
    clock.now += 90.0
    followers.on_leave(one.peer.id, clock.now - 60.0)
    assert away_names(followers) == {one.peer.id: 60.0}
    assert followers.away_count(["app:1"]) == 1
    assert followers.away_count(["other:1"]) == 0
    await followers.keep(last=True)

    after = Followers(tmp_path, clock, steady=clock)
    clock.now += COMES_BACK_S + 1.0
    assert away_names(after) == {one.peer.id: 91.0, two.peer.id: 31.0}, "two did not come back"
    after.on_announce(one)
    after.on_announce(two)
    assert away_names(after) == {}


def test_nodes_that_follow_nothing_are_not_expected_back(tmp_path: Path) -> None:
    """Such as the one of the tracker's own process, which announces again and again."""
    clock = Clock()
    followers = Followers(tmp_path, clock, steady=clock)
    followers.on_announce(record(1, **APP))
    followers.on_announce(record(2, follows=()))
    followers.on_announce(record(2, follows=(), seen=5))
    assert followers.returning_s(["app:1"]) == 0.0


def test_a_machine_is_forgotten_after_a_time_but_not_by_a_wrong_clock_at_boot() -> None:
    clock = Clock()
    followers = Followers(None, clock, away_for_s=600.0, steady=clock)
    followers.on_announce(record(1, **APP))
    followers.on_leave(record(1).peer.id, clock.now)
    clock.now += 1000.0
    assert followers.away_count() == 1
    clock.now += 3000.0
    assert followers.away_count() == 0


def with_new_id(old: NodeRecord) -> NodeRecord:
    return replace(old, peer=msgspec.structs.replace(old.peer, id=record(99).peer.id))


@pytest.mark.parametrize("is_missed_first", [True, False])
def test_a_machine_that_lost_its_data_folder_is_not_away(is_missed_first: bool) -> None:
    followers = Followers(None, Clock())
    old = record(1, **APP)
    new = with_new_id(old)
    followers.on_announce(old)
    if is_missed_first:
        followers.on_leave(old.peer.id, 990.0)
    followers.on_announce(new)
    followers.on_leave(old.peer.id, 990.0)
    assert followers.away() == []
    followers.on_leave(new.peer.id, 995.0)
    assert list(away_names(followers)) == [new.peer.id]


@pytest.mark.parametrize("order", [1, -1], ids=["old id first", "new id first"])
def test_a_member_that_lost_its_data_folder_is_not_away(order: int) -> None:
    followers = Followers(None, Clock())
    old = Member(record(1).peer.id, "10.0.0.1", 7301, follows=("app:*",), incarnation=1000)
    new = msgspec.structs.replace(old, id=record(2).peer.id, incarnation=9000)
    followers.set_members([old, new][::order])
    followers.set_members([msgspec.structs.replace(old, state=MemberState.SUSPECT), new])
    followers.set_members([new])
    assert followers.away() == []
    followers.set_members([])
    assert list(away_names(followers)) == [new.id]


@pytest.mark.parametrize("is_back_before", [True, False])
async def test_an_old_id_is_not_away_after_a_restart(tmp_path: Path, is_back_before: bool) -> None:
    clock, old = Clock(), record(1, **APP)
    before = Followers(tmp_path, clock, steady=clock)
    before.on_announce(old)
    if is_back_before:
        before.on_announce(with_new_id(old))
    await before.keep(last=True)
    after = Followers(tmp_path, clock, steady=clock)
    after.on_announce(with_new_id(old))
    clock.now += COMES_BACK_S + 1.0
    assert after.away() == []


def test_of_two_machines_behind_one_address_each_can_be_away() -> None:
    followers = Followers(None, Clock())
    one = record(1, **APP)
    for node in (one, with_new_id(one), one, with_new_id(one)):
        followers.on_announce(node)
    followers.on_leave(one.peer.id, 990.0)
    assert list(away_names(followers)) == [one.peer.id]


def test_a_member_by_gossip_is_here_though_it_announces_elsewhere() -> None:
    followers = Followers(None, Clock())
    one = record(1, **APP).peer
    followers.on_announce(record(1, **APP))
    member = Member(one.id, one.host, one.port, follows=("app:*",))
    followers.set_members([member])
    followers.on_leave(one.id, 990.0)
    assert followers.away() == []
    followers.set_members([])
    assert followers.away_count(["app:7"]) == 1


async def test_a_member_by_gossip_is_back_after_a_restart(
    tmp_path: Path,
) -> None:
    clock = Clock()
    before = Followers(tmp_path, clock, steady=clock)
    one = record(1, **APP)
    before.on_announce(one)
    await before.keep(last=True)
    after = Followers(tmp_path, clock, steady=clock)
    after.set_members([Member(one.peer.id, one.peer.host, one.peer.port, follows=("app:*",))])
    assert after.returning_s(["app:1"]) == 0.0
    clock.now += COMES_BACK_S + 1.0
    assert after.away() == []


@pytest.mark.parametrize("joins_others", [True, False])
def test_a_new_tracker_knows_all_followers_by_gossip_only_if_it_joins_others(
    tmp_path: Path, joins_others: bool
) -> None:
    clock = Clock()
    followers = Followers(tmp_path, clock, steady=clock)
    followers.joins_others = joins_others
    followers.set_members([Member(record(1).peer.id, "10.0.0.1", 7301, follows=("app:*",))])
    assert followers.returning_s(["app:1"]) == (0.0 if joins_others else COMES_BACK_S)


def test_a_member_that_came_and_went_between_two_readings_is_away_until_it_is_evicted() -> None:
    followers = Followers(None, Clock())
    brief = Member(record(1).peer.id, "10.0.0.1", 7301, follows=("app:*",), state=MemberState.LEFT)
    unconcerned = Member(record(2).peer.id, "10.0.0.2", 7301, state=MemberState.LEFT)
    followers.set_gone([brief, unconcerned])
    assert list(away_names(followers)) == [brief.id]
    followers.forget(brief.id)
    followers.set_gone([brief, unconcerned])
    assert followers.away() == []


def test_a_member_that_came_and_went_is_not_away_if_it_is_back_with_a_new_id() -> None:
    followers = Followers(None, Clock())
    new = Member(record(2).peer.id, "10.0.0.1", 7301, follows=("app:*",))
    followers.set_members([new])
    followers.set_gone([msgspec.structs.replace(new, id=record(1).peer.id, state=MemberState.LEFT)])
    assert followers.away() == []


def test_a_member_that_ends_after_its_eviction_is_not_away() -> None:
    followers = Followers(None, Clock())
    evicted = Member(record(1).peer.id, "10.0.0.1", 7301, follows=("app:*",))
    followers.set_members([evicted])
    followers.forget(evicted.id)
    for living, gone in (([evicted], []), ([], [evicted])):
        followers.set_members(living)
        followers.set_gone(gone)
    assert followers.away() == []


def test_an_evicted_machine_is_forgotten() -> None:
    followers = Followers(None, Clock())
    for number in (1, 2, 3):
        followers.on_announce(record(number, **APP))
        followers.on_leave(record(number).peer.id, 990.0)
    followers.forget(record(1).peer.id)
    peer = record(2).peer
    followers.forget(f"{peer.host}:{peer.port}")
    assert [node.id for node in followers.away()] == [record(3).peer.id]


async def test_a_forgotten_machine_is_not_away_until_it_has_come_again(tmp_path: Path) -> None:
    """Neither a restart brings it back, nor gossip that still knows of its death."""
    clock, names, peer = Clock(), NameIndex(), record(1).peer.id
    followers = Followers(tmp_path, clock)
    followers.on_announce(record(1, **APP))
    followers.on_leave(peer, clock.now)
    await followers.keep(last=True)
    names.put(withdrawal_of(Forgetting(peer), 0, clock.now + 1.0))
    clock.now += 2.0
    dead = Member(peer, "10.0.0.1", 7301, follows=("app:*",), state=MemberState.DEAD)
    for _ in range(2):
        followers = Followers(tmp_path, clock)
        followers.set_gone([dead])
        followers.drop_forgotten(names)
        assert followers.away() == []
        await followers.keep(last=True)
    followers.on_announce(record(1, **APP))
    followers.on_leave(peer, clock.now)
    followers.drop_forgotten(names)
    assert followers.away_count() == 1


@pytest.mark.parametrize("wrong_by_s", [-1e8, 1e8])
@pytest.mark.parametrize("gossips", [True, False])
async def test_a_wrong_clock_does_not_decide_who_is_forgotten(
    tmp_path: Path, gossips: bool, wrong_by_s: float
) -> None:
    clock, names, peer = Clock(), NameIndex(), record(1).peer.id

    async def come_and_go(incarnation: int) -> Followers:
        followers = Followers(tmp_path, clock)
        if gossips:
            followers.set_members([msgspec.structs.replace(member(1), incarnation=incarnation)])
            followers.set_members([])
        else:
            followers.on_announce(record(1, **APP))
            followers.on_leave(peer, clock.now)
        followers.drop_forgotten(names)
        await followers.keep(last=True)
        return Followers(tmp_path, clock)

    for run in (1, 2):
        restarted = await come_and_go(run)
        restarted.drop_forgotten(names)
        assert restarted.away_count() == 1
        forgetting = Forgetting(peer, restarted.incarnation_of(peer))
        names.put(envelope_of(forgetting, run, max(0.0, clock.now + wrong_by_s)))
        restarted.drop_forgotten(names)
        assert restarted.away_count() == 0


def test_a_saved_follower_without_an_address_is_waited_for_once(tmp_path: Path) -> None:
    (tmp_path / "followers").write_text(
        json.dumps({record(1).peer.id: {"host": "", "port": 0, "follows": ["app:*"]}})
    )
    clock = Clock()
    followers = Followers(tmp_path, clock, steady=clock)
    assert followers.returning_s(["app:1"]) == COMES_BACK_S
    clock.now += COMES_BACK_S + 1.0
    assert followers.away() == [], "nothing but its id is known"


async def test_who_is_not_waited_for_after_a_restart_is_away(tmp_path: Path) -> None:
    """As at a node that is no tracker. The machine has frozen or stopped meanwhile."""
    clock = Clock()
    before = Followers(tmp_path, clock, steady=clock, comes_back_s=0.0)
    before.set_members([member(1), member(2)])
    await before.keep(last=True)
    after = Followers(tmp_path, clock, steady=clock, comes_back_s=0.0)
    assert (after.away_count(), after.returning_s(["app:1"])) == (2, 0.0)
    after.set_members([member(1)])
    after.set_gone([member(2, state=MemberState.DEAD)])
    assert [machine.id for machine in after.away()] == [member(2).id]


def deployed(number: int, names: int = 1) -> NodeRecord:
    releases = tuple(
        Release(name=f"app{n}", tag="1", artifact=artifact_id("1"), version=1) for n in range(names)
    )
    return replace(
        record(number, **APP), deployment=Deployment(layout="releases", releases=releases)
    )


def away_with(number: int, names: int, followers: Followers, clock: Clock) -> None:
    followers.on_announce(deployed(number, names))
    followers.on_leave(deployed(number).peer.id, clock.now)


async def test_the_file_has_what_a_machine_has_installed(tmp_path: Path) -> None:
    clock = Clock()
    away_with(1, 1, followers := Followers(tmp_path, clock, steady=clock), clock)
    await followers.keep(last=True)
    [machine] = Followers(tmp_path, clock, steady=clock).away()
    assert machine.deployment == Deployment(
        layout="releases", releases=deployed(1).deployment.releases
    )


async def test_those_that_left_first_lose_their_releases_if_there_are_too_many(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("strew.tracker.view.follower_file.RELEASES_KEPT_MAX", 25)
    clock = Clock()
    followers = Followers(tmp_path, clock, steady=clock)
    for number in (1, 2, 3):
        away_with(number, 10, followers, clock)
    await followers.keep(last=True)
    for view in (followers, Followers(tmp_path, clock, steady=clock)):
        kept = [(m.deployment.layout, len(m.deployment.releases)) for m in view.away()]
        assert kept == [("releases", 0), ("releases", 10), ("releases", 10)]


def with_pods(number: int, mounted: int = 1, waiting: int = 0, **fields: Any) -> NodeRecord:
    """The announce of a machine whose pods use the artifact of its number."""
    pods = Pods(artifact=artifact_id(str(number)), mounted=mounted, waiting=waiting)
    return replace(record(number, seen=1, **fields), deployment=Deployment(volumes=(pods,)))


@pytest.mark.parametrize("kind", ["follower", "ephemeral", "only pods"])
async def test_the_pods_of_an_absent_machine_count_for_a_while(tmp_path: Path, kind: str) -> None:
    clock = Clock()
    followers = Followers(tmp_path, clock, steady=clock)
    node = with_pods(1, follows=() if kind == "only pods" else ("app:*",))
    ephemeral = {node.peer.id} if kind == "ephemeral" else set()
    followers.set_ephemeral(ephemeral)
    followers.on_announce(node)
    followers.on_leave(node.peer.id, clock.now)
    await followers.keep(last=True)
    clock.now += 10 * PODS_AWAY_S
    followers = Followers(tmp_path, clock, steady=clock)
    followers.set_ephemeral(ephemeral)
    clock.now += PODS_AWAY_S - 1.0
    assert followers.used_by_pods() == {artifact_id("1")}
    assert followers.away_count() == (kind == "follower")
    clock.now += 1.0
    assert not followers.used_by_pods()
    assert len(followers.away()) == (kind == "follower")


@pytest.mark.parametrize(
    ("waiting", "seen", "for_s"), [(0, 1, REPLACED_S), (1, 1, ASKS_AGAIN_S), (0, 0, ASKS_AGAIN_S)]
)
def test_a_version_counts_until_the_next_pod_can_have_asked(
    waiting: int, seen: int, for_s: float
) -> None:
    clock = Clock()
    followers = Followers(None, clock, steady=clock)
    followers.on_announce(with_pods(1, 1 - waiting, waiting))
    followers.on_announce(record(1, seen=seen))
    clock.now += for_s - 1.0
    assert followers.used_by_pods() == {artifact_id("1")}
    clock.now += 1.0
    assert not followers.used_by_pods()


@pytest.mark.parametrize("says_goodbye", [False, True])
async def test_a_restart_remembers_the_ephemeral_machines_that_fell_silent(
    tmp_path: Path, says_goodbye: bool
) -> None:
    clock, node = Clock(), record(1, **APP)
    before = Followers(tmp_path, clock, steady=clock)
    before.set_ephemeral({node.peer.id})
    before.on_announce(node)
    if says_goodbye:
        before.goodbyes[node.peer.id] = clock.now
    before.on_leave(node.peer.id, clock.now)
    await before.keep(last=True)
    after = Followers(tmp_path, clock, steady=clock)
    after.set_ephemeral({node.peer.id})
    assert not after.away() and len(before.vanished()) == 1
    assert after.vanished() == ([] if says_goodbye else before.vanished())
