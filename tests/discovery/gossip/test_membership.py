"""Claims, limits of the table, and random selections."""

import itertools
import random

import pytest

from strew.discovery.gossip import membership as membership_module
from strew.discovery.gossip.digests import distance
from strew.discovery.gossip.membership import (
    LEAP_MAX,
    MEMBERS_MAX,
    TOMBSTONE_S,
    TOMBSTONES_MAX,
    MemberGone,
    Membership,
    MemberUpdated,
    Rotation,
)
from strew.discovery.gossip.protocol import INCARNATION_MAX, Member, MemberState
from strew.protocol.messages import Action, PeerId
from tests.discovery.gossip.makers import dead, member, peer_id, suspect

ME = member(0)
LEFT = MemberState.LEFT


def table(*known: Member) -> Membership:
    return Membership(ME, random.Random(5), known)


def changes(membership: Membership) -> list[Action]:
    taken = list(membership.changes)
    membership.changes.clear()
    return taken


def test_only_living_unknown_members_are_added() -> None:
    membership = table()
    assert membership.apply(member(1), 0.0)
    assert not membership.apply(dead(2), 0.0)
    assert list(membership.table) == [peer_id(1)]
    assert changes(membership) == [MemberUpdated(member(1))]


def test_the_table_keeps_the_received_object() -> None:
    claim = member(1)
    membership = table()
    membership.apply(claim, 0.0)
    assert membership.table[peer_id(1)] is claim
    assert not membership.apply(claim, 0.0)


CLAIMS = [member(1, 5), suspect(1, 2, 5), dead(1, 5), member(1, 6), suspect(1, 3, 6)]


def test_the_highest_claim_counts_in_any_order() -> None:
    for order in itertools.permutations(CLAIMS):
        membership = table(member(1, 4))
        for claim in order:
            membership.apply(claim, 0.0)
        assert (membership.table[peer_id(1)], membership.living) == (suspect(1, 3, 6), 1), order


def test_a_death_and_a_return_are_reported_once() -> None:
    membership = table(member(1, 5))
    assert membership.apply(suspect(1, 2, 5), 1.0)
    assert changes(membership) == []
    assert membership.apply(dead(1, 5), 2.0)
    assert changes(membership) == [MemberGone(peer_id(1), MemberState.DEAD)]
    assert membership.living == 0 and membership.tombstones == 1
    assert not membership.apply(member(1, 5), 3.0)
    assert membership.apply(member(1, 5, LEFT), 3.0)
    assert changes(membership) == []
    assert membership.apply(member(1, 6), 4.0)
    assert changes(membership) == [MemberUpdated(member(1, 6))]
    assert membership.living == 1 and membership.tombstones == 0


def test_a_new_address_needs_a_new_incarnation() -> None:
    membership = table(member(1, 5))
    elsewhere = Member(peer_id(1), "10.9.9.9", 7301, incarnation=5, state=MemberState.SUSPECT)
    assert not membership.apply(elsewhere, 0.0)
    moved = Member(peer_id(1), "10.9.9.9", 7301, incarnation=6)
    assert membership.apply(moved, 0.0)
    assert changes(membership) == [MemberUpdated(moved)]
    assert membership.refused == 1


def test_only_a_member_itself_can_raise_its_incarnation_far() -> None:
    membership = table(member(1, 5))
    far = member(1, 6 + LEAP_MAX)
    assert not membership.apply(far, 0.0)
    assert membership.apply(far, 0.0, direct=True)
    assert membership.table[peer_id(1)] == far


@pytest.mark.parametrize(
    ("claim", "incarnation"),
    [
        (suspect(0, 2, 1000), 1001),
        (dead(0, 1000), 1001),
        (member(0, 1500, LEFT), 1501),
        (member(0, 1001), 1002),
        (suspect(0, 2, 999), None),
        (member(0, 1000), None),
        (member(0, 900, LEFT), None),
        (dead(0, INCARNATION_MAX), None),
        (dead(0, 1001 + LEAP_MAX), None),
    ],
)
def test_wrong_claims_about_this_node_are_refuted(claim: Member, incarnation: int | None) -> None:
    membership = table()
    assert membership.apply(claim, 0.0) == (incarnation is not None)
    assert membership.me == member(0, incarnation or 1000)
    assert membership.table == {}


def test_a_node_that_left_refutes_nothing() -> None:
    membership = table()
    membership.leave()
    assert membership.me.state == LEFT
    assert not membership.apply(dead(0), 0.0)


def test_tombstones_are_forgotten_after_a_while() -> None:
    membership = table(member(1), member(2))
    membership.apply(dead(1), 0.0)
    membership.apply(dead(2), 10.0)
    membership.forget_old(TOMBSTONE_S)
    assert list(membership.table) == [peer_id(2)]
    assert membership.tombstones == 1


def test_the_oldest_of_too_many_tombstones_is_forgotten_first() -> None:
    membership = table(*(member(number) for number in range(1, TOMBSTONES_MAX + 2)))
    for number in range(1, TOMBSTONES_MAX + 2):
        membership.apply(dead(number), float(number))
    assert membership.tombstones == len(membership.table) == TOMBSTONES_MAX
    assert peer_id(1) not in membership.table


def test_a_full_table_replaces_a_tombstone() -> None:
    membership = table(*(member(number) for number in range(1, MEMBERS_MAX + 1)))
    membership.apply(dead(9), 0.0)
    changes(membership)
    stranger = member(MEMBERS_MAX + 1)
    assert not membership.apply(stranger, 0.0)
    assert membership.apply(stranger, 0.0, direct=True)
    assert peer_id(9) not in membership.table
    assert changes(membership) == [MemberUpdated(stranger)]


def test_a_full_table_without_tombstones_replaces_a_stranger() -> None:
    membership = table(*(member(number) for number in range(1, MEMBERS_MAX)))
    membership.apply(member(MEMBERS_MAX), 0.0)
    changes(membership)
    newcomer = member(MEMBERS_MAX + 1)
    assert membership.apply(newcomer, 0.0, direct=True)
    gone = MemberGone(peer_id(MEMBERS_MAX), MemberState.DEAD)
    assert changes(membership) == [gone, MemberUpdated(newcomer)]
    assert membership.living == len(membership.table) == MEMBERS_MAX
    assert not membership.apply(member(MEMBERS_MAX + 2), 0.0, direct=True)


def test_a_full_table_keeps_the_nearest_strangers_in_any_order() -> None:
    others = [member(number) for number in range(MEMBERS_MAX, MEMBERS_MAX + 20)]
    kept = []
    for order in (others, others[::-1]):
        membership = table(*(member(number) for number in range(1, MEMBERS_MAX - 4)))
        for entry in order:
            membership.apply(entry, 0.0)
        kept.append(set(membership.strangers))
        assert membership.living == MEMBERS_MAX
    assert kept[0] == kept[1] and len(kept[0]) == 5


def test_a_member_is_a_stranger_until_its_first_datagram() -> None:
    membership = table(member(1))
    membership.apply(member(2), 0.0)
    membership.apply(member(3), 0.0, direct=True)
    assert list(membership.strangers) == [peer_id(2)]
    membership.meet(peer_id(2))
    assert membership.strangers == {}
    membership.apply(dead(2), 0.0)
    membership.apply(member(2, 1001), 0.0)
    assert list(membership.strangers) == [peer_id(2)]
    membership.apply(dead(2, 1001), 0.0)
    assert membership.strangers == {}


def test_strangers_get_at_most_half_of_the_probes() -> None:
    few = table(*(member(number) for number in range(1, 100)))
    few.apply(member(100), 0.0)
    turns = [few.next_to_probe() for _ in range(1000)]
    assert turns.count(member(100)) < 40
    many = table(*(member(number) for number in range(1, 11)))
    for number in range(100, 1100):
        many.apply(member(number), 0.0)
    met = [member(number) for number in range(1, 11)]
    assert 400 < sum(many.next_to_probe() in met for _ in range(1000)) < 600
    drawn = [entry for _ in range(300) for entry in many.pick(3)]
    assert 0.4 < sum(entry in met for entry in drawn) / len(drawn) < 0.6


def test_known_members_are_preferred_to_strangers() -> None:
    membership = table(member(1), member(2), member(3))
    for number in range(100, 200):
        membership.apply(member(number), 0.0)
    for _ in range(50):
        assert set(membership.pick(2, peer_id(1), met=True)) <= {member(2), member(3)}
    alone = table()
    alone.apply(member(5), 0.0)
    assert alone.pick(2, met=True) == [member(5)]


def test_a_round_probes_every_living_member_once() -> None:
    membership = table(*(member(number) for number in range(1, 21)))
    membership.apply(dead(5), 0.0)
    for _ in range(3):
        met = [membership.next_to_probe() for _ in range(19)]
        assert {entry.id for entry in met if entry} == {
            peer_id(number) for number in range(1, 21) if number != 5
        }


def test_without_living_members_there_is_no_probe() -> None:
    membership = table()
    assert membership.next_to_probe() is None
    membership.apply(member(1), 0.0)
    membership.apply(dead(1), 0.0)
    assert membership.next_to_probe() is None
    assert membership.pick(3) == []


def test_picks_are_different_living_members() -> None:
    membership = table(*(member(number) for number in range(1, 11)))
    membership.apply(dead(2), 0.0)
    seen: set[str] = set()
    for _ in range(100):
        picked = [entry.id for entry in membership.pick(3, peer_id(3))]
        assert len(picked) == len(set(picked))
        seen.update(picked)
    assert seen == {peer_id(number) for number in range(1, 11)} - {peer_id(2), peer_id(3)}


def test_members_that_died_or_left_are_picked_as_they_may_return() -> None:
    membership = table(member(1), member(2))
    assert membership.pick_dead() is None
    membership.apply(member(1, 1000, LEFT), 0.0)
    membership.apply(dead(2), 0.0)
    assert {membership.pick_dead() for _ in range(30)} == {member(1, 1000, LEFT), dead(2)}


def test_two_thirds_of_a_sample_are_from_the_own_zone() -> None:
    near = [member(number, zone="here") for number in range(1, 31)]
    far = [member(number, zone="there") for number in range(31, 61)]
    membership = table(*near, *far)

    def zones(count: int, zone: str) -> tuple[int, int]:
        sample = membership.sample(count, zone, lambda entry: entry.id != peer_id(1))
        assert len({entry.id for entry in sample}) == len(sample)
        assert peer_id(1) not in {entry.id for entry in sample}
        return sum(entry.zone == zone for entry in sample), len(sample)

    assert zones(12, "here") == (8, 12)
    assert zones(50, "here") == (29, 50)
    assert zones(12, "nowhere") == (0, 12)
    assert zones(100, "there") == (30, 59)


def test_sums_follow_every_change() -> None:
    membership = table(member(1), member(2))
    before = membership.sums()
    for claim in (member(3), suspect(1, 2), dead(2), member(1, 1001), member(0, 1001)):
        membership.apply(claim, 0.0)
    fresh = Membership(membership.me, random.Random(1), membership.alive())
    assert membership.sums() == fresh.sums() != before


def ring(living: dict[PeerId, Member]) -> Rotation:
    return Rotation(list(living), random.Random(5), living.get)


def crowd(count: int) -> dict[PeerId, Member]:
    return {peer_id(number): member(number) for number in range(count)}


def test_each_member_has_one_turn_per_round_in_a_new_order() -> None:
    turns = ring(crowd(20))
    rounds = [[turns.next() for _ in range(20)] for _ in range(3)]
    assert all({entry.id for entry in order if entry} == set(crowd(20)) for order in rounds)
    assert rounds[0] != rounds[1] != rounds[2]


def test_a_new_member_has_a_turn_in_the_current_round() -> None:
    living = crowd(20)
    turns = ring(living)
    first = [turns.next() for _ in range(10)]
    living[peer_id(30)] = member(30)
    turns.add(peer_id(30))
    rest = [turns.next() for _ in range(11)]
    assert member(30) in rest
    assert not {entry.id for entry in first if entry} & {entry.id for entry in rest if entry}


def test_a_member_added_twice_has_one_turn_in_the_next_round() -> None:
    living = crowd(5)
    turns = ring(living)
    turns.add(peer_id(3))
    for _ in range(6):
        turns.next()
    assert {entry.id for entry in (turns.next() for _ in range(5)) if entry} == set(living)


def test_strangers_that_have_gone_take_no_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(membership_module, "MEMBERS_MAX", 2)
    too_far, stays, last, *coming = sorted(
        range(1, 100), key=lambda number: -distance(ME.id, peer_id(number))
    )
    membership = table()
    assert membership.apply(member(stays), 0.0)
    assert membership.apply(member(last), 0.0)
    assert not membership.apply(member(too_far), 0.0)
    for number in coming:
        membership.apply(dead(last), 0.0)
        membership.forget_old(TOMBSTONE_S)
        assert membership.apply(member(number), 0.0)
        last = number
    assert list(membership.strangers) == [peer_id(stays), peer_id(last)]
    assert len(membership._far or ()) <= 2 * membership_module.MEMBERS_MAX


def test_members_that_return_often_take_no_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(membership_module, "MEMBERS_MAX", 10)
    membership = table(member(1), member(2))
    for incarnation in range(2000, 2100):
        membership.apply(dead(1, incarnation), 0.0)
        membership.apply(member(1, incarnation + 1), 0.0, direct=incarnation % 2 == 0)
    for ring in (membership._met, membership._unmet):
        assert len(ring._ids) <= 2 * membership_module.MEMBERS_MAX
    assert {entry.id for entry in (membership.next_to_probe() for _ in range(20)) if entry} == {
        peer_id(1),
        peer_id(2),
    }


@pytest.mark.parametrize("known", [member(1, 5), suspect(1, 2, 5), dead(1, 5)])
def test_an_evicted_member_returns_only_after_it_started_again(known: Member) -> None:
    membership = table(member(1, 4), member(2))
    membership.apply(known, 0.0)
    membership.evict(peer_id(1), 10)
    assert list(membership.table) == [peer_id(2)] and membership.living == 1
    assert membership.tombstones == 0
    assert not membership.apply(member(1, 9), 0.0)
    assert not membership.apply(dead(1, 9), 0.0)
    assert membership.apply(member(1, 10), 0.0)
    assert membership.living == 2


def test_there_is_a_ring_once_half_of_the_members_are_met() -> None:
    membership = table(member(1))
    for number in (2, 3, 4):
        membership.apply(member(number), 0.0)
    assert membership.ring() == ()
    membership.meet(peer_id(2))
    assert membership.ring() == table(*map(member, range(1, 5))).ring() != ()
