"""The origin's list of machines: their groups, and who keeps its place."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable

import pytest
from hypothesis import given
from hypothesis import strategies as st

from strew.protocol.messages import PeerId, Plan, PlanMember
from strew.swarm.layout import (
    ENTRIES_MAX,
    FANOUT,
    HUGE_FANOUT,
    HUGE_MIN,
    STAR_MAX,
    STRIPES_MIN,
    stripes_of,
)
from strew.swarm.push.planner import (
    GROUP_MIN,
    GROWTH_RATIO,
    HOLES_RATIO,
    LEFT_OUT_S,
    MEMBERS_MAX,
    SUSPECTS_MAX,
    PlanMembers,
    Suspects,
)
from strew.swarm.push.routes import Route, is_valid
from strew.swarm.push.targets import ABSENT_S
from strew.swarm.state.neighbour import DOUBLINGS_MAX
from tests.swarm.board import member


def maker_of(zone: str = "", **counts: int) -> PlanMembers:
    """The origin's list: `counts` machines of each zone, named by it and a number."""
    maker = PlanMembers(PeerId("origin"), zone)
    for name, count in counts.items():
        for number in range(count):
            maker.add(member(f"{name}{number}"), name)
    return maker


def names_of(plan: Plan) -> list[list[str]]:
    return [[m.id for m in group] for group in plan.groups]


# --- groups --------------------------------------------------------------------------------------


def test_a_zone_is_a_group_and_single_machines_share_one() -> None:
    plan = maker_of("h", h=GROUP_MIN, a=1, b=40, c=GROUP_MIN - 1).make(1)
    assert [Counter(name[0] for name in group) for group in names_of(plan)] == [
        {"h": 2},
        {"b": 40},
        {"a": 1, "c": 1},
    ]


def test_the_origins_own_zone_comes_first() -> None:
    maker = maker_of("h", a=30, h=30)
    assert {name[0] for name in names_of(maker.make(1))[0]} == {"h"}


@given(st.lists(st.sampled_from("abcdef"), max_size=90))
def test_every_machine_is_in_exactly_one_group(zones: list[str]) -> None:
    maker = PlanMembers(PeerId("origin"), "a")
    for number, zone in enumerate(zones):
        maker.add(member(f"{zone}{number}"), zone)
    groups = names_of(maker.make(1))
    sizes = Counter(zones)
    assert sorted(name for group in groups for name in group) == sorted(
        f"{zone}{number}" for number, zone in enumerate(zones)
    )
    for group in groups:
        group_zones = {name[0] for name in group}
        assert len(group_zones) == 1 or all(sizes[zone] < GROUP_MIN for zone in group_zones)


# --- the maker ------------------------------------------------------------------------------------


def test_each_plan_has_a_new_version() -> None:
    maker = maker_of(a=2)
    assert maker.changed
    assert maker.make(1).version == 1
    changes = [maker.changed]
    maker.add(member("a0"), "a")
    assert not maker.remove(PeerId("stranger"))
    changes.append(maker.changed)
    assert changes == [False, False], "nothing new"
    assert maker.remove(PeerId("a0"))
    assert maker.changed
    assert maker.make(1).version == 2


@pytest.mark.slow
def test_a_huge_fleet_has_fewer_stripes_until_it_has_half_the_size() -> None:
    maker = maker_of(a=HUGE_MIN - 1, b=HUGE_MIN // 2)
    fanouts = [maker.make(1).fanout]
    maker.add(member("one more"), "a")
    fanouts.append(maker.make(1).fanout)
    for left in (HUGE_MIN // 2, HUGE_MIN // 3):
        for zone in "ab":
            for number in range(left, HUGE_MIN):
                maker.remove(PeerId(f"{zone}{number}"))
        maker.remove(PeerId("one more"))
        fanouts.append(maker.make(1).fanout)
    assert fanouts == [FANOUT, HUGE_FANOUT, HUGE_FANOUT, FANOUT]


@pytest.mark.parametrize("name", ["origin", ""])
def test_the_origin_and_empty_ids_are_no_members(name: str) -> None:
    maker = PlanMembers(PeerId("origin"))
    maker.add(member(name), "")
    assert len(maker) == 0 and not maker.changed
    assert maker.make(1).groups == []


def test_a_plan_has_a_largest_size() -> None:
    maker = maker_of(a=MEMBERS_MAX + 5)
    assert len(maker) == MEMBERS_MAX
    assert sum(len(group) for group in maker.make(1).groups) == MEMBERS_MAX


def test_a_machine_left_out_is_not_added_again_when_named() -> None:
    maker = maker_of(a=3)
    assert maker.leave_out(PeerId("a1"), 100.0)
    assert not maker.leave_out(PeerId("a1"), 100.0), "it is known"
    assert not maker.leave_out(PeerId("stranger"), 100.0)
    maker.add(member("a1"), "a", seen=True)
    assert names_of(maker.make(1)) == [["a0", "a2"]]
    assert maker.left_out == 1


def test_a_machine_left_out_comes_back_later_each_time() -> None:
    maker = maker_of(a=3)
    now, waits = 100.0, []
    for _ in range(DOUBLINGS_MAX + 3):
        maker.leave_out(PeerId("a1"), now)
        since_s = now
        while maker.left_out:
            now += LEFT_OUT_S
            maker.take_back(now)
        assert sorted(names_of(maker.make(1))[0]) == ["a0", "a1", "a2"]
        waits.append((now - since_s) / LEFT_OUT_S)
    assert waits == [1, 2, 4, 8, 16, 16, 16]


def test_a_machine_left_out_that_is_gone_does_not_come_back() -> None:
    maker = maker_of(a=3)
    maker.leave_out(PeerId("a1"), 100.0)
    maker.remove(PeerId("a1"))
    maker.take_back(100.0 + LEFT_OUT_S)
    assert names_of(maker.make(1)) == [["a0", "a2"]]
    maker.add(member("a1"), "a", seen=True)
    assert names_of(maker.make(1)) == [["a0", "a2", "a1"]], "it came"


def test_a_machine_left_out_comes_back_with_its_new_address() -> None:
    maker = maker_of(a=3)
    maker.leave_out(PeerId("a1"), 100.0)
    moved = PlanMember("a1", "10.0.0.9", 7999)
    maker.add(moved, "a", seen=True)
    maker.take_back(100.0 + LEFT_OUT_S)
    assert maker.member(PeerId("a1")) == moved


def test_a_machine_that_left_does_not_come_back_because_others_name_it() -> None:
    """A tracker names it for a while."""
    maker = maker_of(a=3)
    maker.remove(PeerId("a1"))
    assert not maker.add(member("a1"), "a")
    assert names_of(maker.make(1)) == [["a0", "a2"]]
    maker.add(member("a1"), "a", seen=True)
    assert maker.add(member("a1"), "a"), "it is there"


# --- places ---------------------------------------------------------------------------------------


striped = st.integers(STAR_MAX + 1, 150)


@given(striped, st.data())
def test_a_lost_machine_leaves_an_empty_place(count: int, data: st.DataObject) -> None:
    """Nobody else's trees change, so connections are kept."""
    maker = maker_of(a=count)
    names = names_of(maker.make(1))[0]
    victim = data.draw(st.integers(ENTRIES_MAX, count - 1))
    maker.remove(PeerId(names[victim]))
    names[victim] = ""
    assert names_of(maker.make(1)) == [names]


@given(striped, st.integers(0, ENTRIES_MAX - 1))
def test_the_last_machine_takes_the_place_of_a_lost_entry(count: int, entry: int) -> None:
    maker = maker_of(a=count)
    names = names_of(maker.make(1))[0]
    maker.remove(PeerId(names[entry]))
    names[entry], names[-1] = names[-1], ""
    assert names_of(maker.make(1)) == [names]


@given(striped, st.data())
def test_a_new_machine_takes_an_empty_place(count: int, data: st.DataObject) -> None:
    maker = maker_of(a=count)
    names = names_of(maker.make(1))[0]
    victim = data.draw(st.integers(0, count - 1))
    maker.remove(PeerId(names[victim]))
    maker.add(member("new"), "a")
    names[victim] = "new"
    assert names_of(maker.make(1)) == [names]


@given(st.integers(60, 150))
def test_a_group_with_too_many_empty_places_is_laid_out_anew(count: int) -> None:
    """Not before: everybody's trees change."""
    maker = maker_of(a=count)
    maker.make(1)
    few = int(HOLES_RATIO * count)
    victims = range(ENTRIES_MAX, 4 * few + ENTRIES_MAX + 1, 4)
    for victim in victims[:few]:
        maker.remove(PeerId(f"a{victim}"))
    assert names_of(maker.make(1))[0] == [
        "" if n in victims[:few] else f"a{n}" for n in range(count)
    ]
    maker.remove(PeerId(f"a{victims[few]}"))
    assert names_of(maker.make(1))[0] == [f"a{n}" for n in range(count) if n not in victims]


@given(striped)
def test_a_growing_group_has_spare_places(count: int) -> None:
    maker = maker_of(a=count)
    names = names_of(maker.make(1))[0]
    assert "" not in names, "it has not grown yet"
    maker.add(member("next"), "a")
    more = int(GROWTH_RATIO * (count + 1))
    grown = names_of(maker.make(1))[0]
    assert grown == [*names, "next", *[""] * more]
    for number in range(more):
        maker.add(member(f"b{number}"), "a")
        later = names_of(maker.make(1))[0]
        assert len(later) == len(grown), "nobody's trees change"
        assert later[: count + 1] == grown[: count + 1]
        assert later.count("") == more - number - 1


def test_a_star_that_grows_into_stripes_has_spare_places() -> None:
    maker = maker_of(a=STAR_MAX - 2)
    maker.make(1)
    for number in range(2):
        maker.add(member(f"b{number}"), "a")
    assert len(names_of(maker.make(1))[0]) == STAR_MAX
    maker.add(member("c0"), "a")
    assert names_of(maker.make(1))[0][STAR_MAX:] == ["c0", "", ""]


def test_a_group_that_shrinks_to_a_star_has_no_empty_places() -> None:
    """A ring leaves nobody out."""
    maker = maker_of(a=STAR_MAX + 6)
    for victim in range(10):
        maker.make(1)
        maker.remove(PeerId(f"a{victim * 2}"))
    names = names_of(maker.make(1))[0]
    assert len(names) == STAR_MAX - 4 and "" not in names


def test_the_shared_group_has_no_empty_places() -> None:
    maker = maker_of(h=30, a=GROUP_MIN, b=1)
    maker.make(1)
    maker.remove(PeerId("a0"))
    assert names_of(maker.make(1))[1] == ["a1", "b0"]


@given(st.integers(STAR_MAX + 1, 120), st.lists(st.integers(0, 119), max_size=60))
def test_the_place_of_an_entry_is_never_empty(count: int, victims: list[int]) -> None:
    maker = maker_of(a=count)
    maker.make(1)
    for victim in victims:
        maker.remove(PeerId(f"a{victim}"))
        for group in names_of(maker.make(1)):
            assert all(group[: stripes_of(len(group), FANOUT)])


moves = st.lists(st.tuples(st.booleans(), st.integers(0, 80), st.sampled_from("abc")), max_size=250)


@given(moves)
def test_the_plan_names_each_machine_once_after_any_changes(
    course: list[tuple[bool, int, str]],
) -> None:
    maker = PlanMembers(PeerId("origin"))
    joined: set[str] = set()
    for turn, (comes, number, zone) in enumerate(course):
        name = f"m{number}"
        if comes:
            maker.add(member(name), zone, seen=True)
            joined.add(name)
        else:
            maker.remove(PeerId(name))
            joined.discard(name)
        if turn % 16 == 0:
            maker.make(1)
    groups = names_of(maker.make(1))
    assert sorted(name for group in groups for name in group if name) == sorted(joined)
    assert len(maker) == len(joined)
    assert all(any(group) for group in groups)


A, B = PeerId("a"), PeerId("b")


def connected(*peers: PeerId) -> Callable[[PeerId], bool]:
    return set(peers).__contains__


def test_a_suspect_that_connects_is_cleared() -> None:
    suspects = Suspects()
    suspects.add(A, 10.0)
    suspects.add(B, 10.0)
    assert suspects.take_gone(connected(A), 10.5) == []
    assert suspects.take_gone(connected(), 10.0 + ABSENT_S) == [B], "a came, whatever it did since"


def test_a_suspect_is_dialled_once() -> None:
    suspects = Suspects()
    assert suspects.add(A, 10.0)
    assert not suspects.add(A, 10.5)
    assert suspects.take_gone(connected(), 10.0 + ABSENT_S) == [A], "it has no more time for that"
    assert suspects.add(A, 20.0), "but is looked for again when it is said again"


def test_few_suspects_are_dialled_at_once() -> None:
    suspects = Suspects()
    dialled = [suspects.add(PeerId(f"p{n}"), 10.0) for n in range(SUSPECTS_MAX + 3)]
    assert dialled == [True] * SUSPECTS_MAX + [False] * 3
    suspects.take_gone(connected(), 10.0 + ABSENT_S)
    assert suspects.add(A, 20.0)


def members_of_file(count: int, chunk_count: int) -> PlanMembers:
    members = PlanMembers(PeerId("origin"), chunk_count=chunk_count)
    for number in range(count):
        members.add(PlanMember(f"m{number}", "10.0.0.1", 7301), "")
    return members


@pytest.mark.parametrize("count", [12, 13, 19, 24, 25, 42, 128])
def test_narrow_trees_bring_each_chunk_to_each_machine_once(count: int) -> None:
    plan, lengths = members_of_file(count, 50).make(1), (1,) * 50
    origin = Route(plan, lengths)
    copies = origin.copies_for({member.id for member in plan.groups[0] if member.id})
    assert origin.stripes == STRIPES_MIN
    assert all(is_valid(copy, peer) for peer, copy in copies.items())
    routes = {peer: Route(copy, lengths) for peer, copy in copies.items()}
    for index in range(50):
        hops = [(origin.entry(origin.stripe_of[index]), True)]
        for peer, passes_on in hops:
            hops += routes[peer].receivers(index, bool) if passes_on else []
        assert sorted(peer for peer, _ in hops) == sorted(copies)


@pytest.mark.parametrize(
    ("count", "chunk_count", "is_early"),
    [(8, 50, True), (24, 1, True), (24, 999, True), (24, 50, False)],
)
def test_a_star_stays_where_narrow_trees_gain_little(count, chunk_count, is_early) -> None:
    assert len(members_of_file(count, chunk_count).make(1, is_early=is_early).groups[0]) == count
