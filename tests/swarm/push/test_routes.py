"""Plans as each node reads them: targets, forwarded plans, connections."""

from __future__ import annotations

import itertools
from collections import Counter
from collections.abc import Callable, Collection, Sequence

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from strew.protocol.messages import PeerId, Plan, PlanMember
from strew.swarm.layout import (
    FANOUT,
    FANOUTS,
    PHASES,
    STAR_MAX,
    GroupOrder,
    deal,
    depth,
    layout,
    stripes_of,
)
from strew.swarm.push.planner import GROUP_MIN
from strew.swarm.push.routes import (
    PLAN_STRIPES,
    PLAN_TO_ALL_MAX,
    TARGETS_MAX,
    WAIT_RATIO,
    Routes,
)
from tests.swarm.board import plan

LENGTHS = [1000 + 37 * n % 501 for n in range(200)]

ZONES = (
    [30],
    [8, 8],
    [25] * 9,
    [100, 8, 30, 1],
    [2] * 20,
    [3, 1],
)
"""Sizes of groups: chains, or two trees of them; the last may be small."""


def crowd(*sizes: int, version: int = 1, fanout: int = FANOUT) -> Plan:
    """The origin's plan of groups of these sizes; machine 3 of group 1 is b3."""
    groups = [[f"{chr(97 + g)}{n}" for n in range(size)] for g, size in enumerate(sizes)]
    return plan(*groups, version=version, fanout=fanout)


def placed(fleet_plan: Plan, group: int, place: int) -> Plan:
    return Plan(
        fleet_plan.swarm,
        fleet_plan.version,
        fleet_plan.origin,
        fleet_plan.fanout,
        fleet_plan.groups,
        group,
        place,
    )


def routes_of(fleet_plan: Plan, name: str) -> Routes:
    """The routes of this machine once it was told the plan."""
    routes = Routes(PeerId(name), LENGTHS)
    group, place = next(
        (
            (g, [m.id for m in ms].index(name))
            for g, ms in enumerate(fleet_plan.groups)
            if named(ms, name)
        ),
        (-1, -1),
    )
    assert routes.adopt(placed(fleet_plan, group, place))
    return routes


def named(members: Sequence[PlanMember], name: str) -> bool:
    return any(m.id == name for m in members)


def all_members(fleet_plan: Plan) -> list[str]:
    return [m.id for group in fleet_plan.groups for m in group if m.id]


def all_routes_of(fleet_plan: Plan) -> dict[str, Routes]:
    return {name: routes_of(fleet_plan, name) for name in ["origin", *all_members(fleet_plan)]}


def present_except(gone: Collection[str]) -> Callable[[PeerId], bool]:
    return lambda peer: peer not in gone


def course(
    all_routes: dict[str, Routes], index: int, gone: Collection[str] = ()
) -> list[tuple[str, str]]:
    """Every send of one chunk as (from, to), with the origin's own; a leaf sends nothing."""
    origin = all_routes["origin"]
    entry = origin.current.entry(origin.current.stripe_of[index])
    sends = [("origin", str(entry))]
    passing = [str(entry)] if entry not in gone else []
    while passing:
        sender = passing.pop()
        for peer, owns in all_routes[sender].newest.receivers(index, present_except(gone)):
            sends.append((sender, str(peer)))
            if not owns:
                assert not all_routes[peer].newest.is_inner(index), "a leaf"
            elif peer not in gone:
                passing.append(str(peer))
        assert len(sends) <= 2 * len(all_routes)
    return sends


def reached(sends: Sequence[tuple[str, str]]) -> Counter[str]:
    return Counter(receiver for _, receiver in sends)


# --- every machine gets every chunk once ----------------------------------------------------------


@pytest.mark.slow
def test_every_machine_gets_every_chunk_once_in_one_group_of_any_size() -> None:
    for size in range(1, 151):
        fleet_plan = crowd(size)
        all_routes, all_once = all_routes_of(fleet_plan), Counter(all_members(fleet_plan))
        for index in range(stripes_of(size, FANOUT)):
            assert reached(course(all_routes, index)) == all_once, (size, index)


@pytest.mark.parametrize("sizes", [(719,), (400, 24, 130, 31, 8, 60)])
def test_every_machine_gets_every_chunk_once_in_large_fleets(sizes: tuple[int, ...]) -> None:
    fleet_plan = crowd(*sizes)
    all_routes, all_once = all_routes_of(fleet_plan), Counter(all_members(fleet_plan))
    for index in (0, 1, 3, 98, 199):
        assert reached(course(all_routes, index)) == all_once


groups = st.tuples(st.lists(st.integers(GROUP_MIN, 45), max_size=6), st.integers(1, 45))


@pytest.mark.slow
@example(([2, 2, 2, 26], 1), 1, 4)  # the last machine is alone, and other groups are behind it
@given(groups, st.integers(0, len(LENGTHS) - 1), st.sampled_from(FANOUTS))
def test_every_machine_gets_every_chunk_once_in_several_groups(
    sizes: tuple[list[int], int], index: int, fanout: int
) -> None:
    """Only the last group may be a small one."""
    fleet_plan = crowd(*sizes[0], sizes[1], fanout=fanout)
    assert reached(course(all_routes_of(fleet_plan), index)) == Counter(all_members(fleet_plan))


@pytest.mark.parametrize("sizes", [[24], [30], [100], [8, 30, 25], [24] * 5])
def test_a_machine_is_inner_in_one_stripe_and_sends_about_one_copy(
    sizes: list[int],
) -> None:
    fleet_plan = crowd(*sizes)
    all_routes = all_routes_of(fleet_plan)
    for group, size in enumerate(sizes):
        stripes = stripes_of(size, FANOUT)
        for place in range(size):
            routes = all_routes[f"{chr(97 + group)}{place}"]
            inner = [index for index in range(len(LENGTHS)) if routes.newest.is_inner(index)]
            assert len({routes.current.stripe_of[index] for index in inner}) <= 1
            copies = [
                len(routes.newest.receivers(index, present_except(()))) for index in inner[:1]
            ]
            assert sum(copies) / stripes <= 1.0 + 2.0 / min(FANOUT, stripes)


def test_the_origin_and_the_first_group_agree_on_stripes() -> None:
    all_routes = all_routes_of(crowd(30, 12))
    for index in range(len(LENGTHS)):
        stripe = all_routes["origin"].current.stripe_of[index]
        assert all_routes["a7"].current.stripe_of[index] == stripe
        assert all_routes[f"a{stripe}"].newest.is_inner(index)


def holed(sizes: Sequence[int], holes: Collection[int]) -> Plan:
    """The origin's plan of groups whose places with these numbers are empty, but no entry's."""
    groups: list[list[str]] = []
    for group, size in enumerate(sizes):
        entries = stripes_of(size, FANOUT, GroupOrder(sizes).copies(group))
        groups.append(
            [f"{chr(97 + group)}{n}" if n < entries or n not in holes else "" for n in range(size)]
        )
    return plan(*groups)


@pytest.mark.slow
@given(
    st.lists(st.sampled_from([8, 24, 25, 40, 61, 100]), min_size=1, max_size=6),
    st.sets(st.integers(0, 99), max_size=25),
    st.integers(0, len(LENGTHS) - 1),
)
def test_with_any_empty_places_every_machine_gets_every_chunk_once(
    sizes: list[int], holes: set[int], index: int
) -> None:
    fleet_plan = holed(sizes, holes)
    assert reached(course(all_routes_of(fleet_plan), index)) == Counter(all_members(fleet_plan))


def test_substitutes_know_all_their_targets_and_forward_plans_in_one_phase() -> None:
    fleet_plan = holed([100], {9, 18, 27, 36, 45})
    stripes, present = stripes_of(100, FANOUT), present_except(())
    substitutes = 0
    for routes in (routes_of(fleet_plan, name) for name in all_members(fleet_plan)):
        branches = [
            {peer for peer, _ in routes.newest.receivers(phase * stripes, present)}
            for phase in range(PHASES)
        ]
        substitutes += branches[0] != branches[1]
        assert set().union(*branches) == {m.id for m in routes.newest.targets}
        assert {peer for peer, _ in routes.forwards()} in (branches[0], set())
    assert substitutes


# --- which chunks ---------------------------------------------------------------------------------


def test_a_chunk_goes_to_the_entry_of_its_stripe_in_each_group_below() -> None:
    """Groups have different numbers of stripes, so each deals the chunks in its own way."""
    fleet_plan = crowd(100, 12)
    entry, all_routes = routes_of(fleet_plan, "a0"), all_routes_of(fleet_plan)
    below = [entry.newest.receivers(index, present_except(()))[0] for index in range(len(LENGTHS))]
    assert below == [
        (f"b{all_routes['b5'].current.stripe_of[index]}", True) for index in range(len(LENGTHS))
    ]
    assert len(set(below)) == 12


@pytest.mark.parametrize("sizes", [[30, 12], [8, 3, 5], [4] * 12])
def test_in_a_star_below_another_machine_replaces_a_lost_entry(sizes: list[int]) -> None:
    fleet_plan = crowd(*sizes)
    all_routes = all_routes_of(fleet_plan)
    for gone in ("b0", "b2"):
        for index in range(40):
            got = reached(course(all_routes, index, [gone]))
            assert {receiver for receiver in got if receiver != gone} == set(
                all_members(fleet_plan)
            ) - {gone}
            assert max(got.values()) == 1


def test_a_stripe_whose_machines_send_more_copies_gets_fewer_chunks() -> None:
    """The origin deals by the weights it says, and its group the same way."""
    fleet_plan = holed([100], {9, 18, 27, 36, 45})
    all_routes = all_routes_of(fleet_plan)
    origin = all_routes["origin"]
    found = layout(bytes(bool(m.id) for m in fleet_plan.groups[0]), 9, 0)
    assert origin.current.weights == found.weights and len(set(origin.current.weights)) > 1
    stripes = list(deal(tuple(LENGTHS), found.weights))
    for routes in (origin, all_routes["a0"], all_routes["a99"]):
        assert [routes.current.stripe_of[index] for index in range(len(LENGTHS))] == stripes
    assert stripes.count(0) < stripes.count(1), "stripe 0 lost five of its machines"


def test_a_machine_left_over_by_the_division_is_not_inner() -> None:
    """65 places in 8 stripes: the last is a leaf of all."""
    routes = routes_of(crowd(65), "a64")
    assert not any(routes.newest.is_inner(index) for index in range(len(LENGTHS)))
    assert routes.newest.receivers(0, present_except(())) == []


@pytest.mark.parametrize(
    ("name", "stripes", "lag"),
    [
        pytest.param("a3", 24, 24, id="in a star one machine after the other gets its first"),
        pytest.param(
            "b3", 10, WAIT_RATIO * 10 * (depth(100, 10) + 1), id="below a group, and down a tree"
        ),
        pytest.param("c3", 10, 10 + 2 * 10, id="below two groups"),
    ],
)
def test_the_course_describes_how_chunks_arrive(name: str, stripes: int, lag: int) -> None:
    routes = routes_of(crowd(24, 100, 10), name)
    stripe_of, count, chunks, inner_of = routes.newest.course()
    assert [stripe_of[index] for index in range(len(LENGTHS))] == [
        routes.current.stripe_of[index] for index in range(len(LENGTHS))
    ]
    assert (count, chunks) == (stripes, lag)
    inner = [index for index in range(len(LENGTHS)) if routes.newest.is_inner(index)]
    assert inner and inner_of == sum(1 << index for index in inner)


# --- targets --------------------------------------------------------------------------------------


@pytest.mark.parametrize("sizes", ZONES)
def test_every_receiver_is_a_target(sizes: list[int]) -> None:
    all_routes = all_routes_of(crowd(*sizes))
    known = {name: {m.id for m in routes.newest.targets} for name, routes in all_routes.items()}
    for index in range(len(LENGTHS)):
        for sender, receiver in course(all_routes, index):
            assert receiver in known[sender], (sender, receiver)


@pytest.mark.parametrize("sizes", [*ZONES, [24] * 40, [600]])
def test_targets_are_few_and_never_the_node_itself(sizes: list[int]) -> None:
    for name, routes in all_routes_of(crowd(*sizes)).items():
        known = [m.id for m in routes.newest.targets]
        assert name not in known and "" not in known
        assert len(known) == len(set(known)) <= TARGETS_MAX


# --- telling --------------------------------------------------------------------------------------


def plan_receivers_of(fleet_plan: Plan) -> dict[str, list[PeerId]]:
    """Whom each machine tells of the plan."""
    forwards = {name: routes.forwards() for name, routes in all_routes_of(fleet_plan).items()}
    for peer, message in itertools.chain(*forwards.values()):
        assert fleet_plan.groups[message.group][message.place].id == peer, "its own place"
        assert (message.version, message.origin) == (fleet_plan.version, fleet_plan.origin)
    return {name: [peer for peer, _ in copies] for name, copies in forwards.items()}


def plan_counts(receivers: dict[str, list[PeerId]], gone: str = "") -> Counter[str]:
    """How often each machine gets the plan when all that get it forward it."""
    counts: Counter[str] = Counter()
    forwarding = ["origin"]
    while forwarding:
        for peer in receivers[forwarding.pop()]:
            if peer not in counts and peer != gone:
                forwarding.append(str(peer))
            counts[str(peer)] += 1
    return counts


@pytest.mark.parametrize("sizes", ZONES)
def test_every_machine_gets_the_plan_a_few_times(sizes: list[int]) -> None:
    fleet_plan = crowd(*sizes)
    counts = plan_counts(plan_receivers_of(fleet_plan))
    assert set(counts) == set(all_members(fleet_plan))
    assert max(counts.values()) <= PLAN_STRIPES * 3, "by two trees, and each other"


@pytest.mark.parametrize("sizes", [[30], [100], [24, 24, 24], [40, 12, 9], [25] * 9])
def test_one_lost_machine_does_not_stop_the_plan(sizes: list[int]) -> None:
    fleet_plan = crowd(*sizes)
    receivers = plan_receivers_of(fleet_plan)
    for gone in all_members(fleet_plan):
        assert set(plan_counts(receivers, gone)) >= set(all_members(fleet_plan)) - {gone}


@pytest.mark.slow
@given(
    st.lists(st.sampled_from([8, 24, 30, 100]), min_size=1, max_size=5),
    st.sets(st.integers(0, 99), max_size=25),
)
def test_with_empty_places_every_machine_gets_the_plan(sizes: list[int], holes: set[int]) -> None:
    fleet_plan = holed(sizes, holes)
    assert set(plan_counts(plan_receivers_of(fleet_plan))) == set(all_members(fleet_plan))


@pytest.mark.parametrize("sizes", ZONES)
def test_plans_are_forwarded_to_targets_only(sizes: list[int]) -> None:
    fleet_plan = crowd(*sizes)
    for name, routes in all_routes_of(fleet_plan).items():
        plan_receivers = {peer for peer, _ in routes.forwards()}
        if name != "origin" or len(all_members(fleet_plan)) > PLAN_TO_ALL_MAX:
            assert plan_receivers <= {m.id for m in routes.newest.targets}


def test_the_origin_of_a_small_fleet_sends_the_plan_to_all() -> None:
    fleet_plan = crowd(30, 20)
    assert {peer for peer, _ in routes_of(fleet_plan, "origin").forwards()} == set(
        all_members(fleet_plan)
    )
    large = crowd(30, 40)
    assert [peer for peer, _ in routes_of(large, "origin").forwards()] == [
        f"a{n}" for n in range(stripes_of(30, FANOUT))
    ]


# --- which plans are taken ------------------------------------------------------------------------


def test_an_old_plan_is_ignored() -> None:
    routes = Routes(PeerId("m"), LENGTHS)
    assert routes.newest.plan.version == 0
    assert routes.adopt(plan("ma", version=2)) and routes.newest.plan.version == 2
    assert not routes.adopt(plan("mb", version=1))
    assert not routes.adopt(plan("mb", version=2))
    assert routes.adopt(plan("mb", version=1, origin="other")), "another origin counts anew"


def test_a_forgotten_plan_may_come_again() -> None:
    routes = Routes(PeerId("m"), LENGTHS)
    routes.adopt(plan("ma", version=2))
    routes.forget()
    assert (
        routes.newest.is_star
        and routes.newest.receivers(0, present_except(())) == []
        and routes.forwards() == []
    )
    assert not routes.newest.is_inner(0) and routes.newest.plan.version == 0
    assert routes.adopt(plan("ma", version=1))


@pytest.mark.parametrize(
    "fleet_plan",
    [
        pytest.param(plan("ab", "cd"), id="without me"),
        pytest.param(placed(plan("am", "cd"), 0, 0), id="another one's place"),
        pytest.param(placed(plan("am", "cd"), 2, 0), id="no such group"),
        pytest.param(placed(plan("am", "cd"), 0, 2), id="no such place"),
        pytest.param(placed(plan("cd", "am"), -1, 1), id="a group from the end"),
        pytest.param(placed(plan("cd", "am"), 1, -1), id="a place from the end"),
        pytest.param(plan("ma", ""), id="an empty group"),
        pytest.param(plan(), id="no group"),
        *(pytest.param(plan("ma", fanout=f), id=f"fan-out {f}") for f in (-8, 0, 1, 2, 1 << 40)),
    ],
)
def test_an_invalid_plan_is_refused(fleet_plan: Plan) -> None:
    routes = Routes(PeerId("m"), LENGTHS)
    routes.adopt(plan("mx"))
    newer = Plan(
        fleet_plan.swarm,
        9,
        fleet_plan.origin,
        fleet_plan.fanout,
        fleet_plan.groups,
        fleet_plan.group,
        fleet_plan.place,
    )
    assert not routes.adopt(newer)
    assert routes.newest.plan.version == 1 and "x" in routes.newest.branch, "the old one stays"


@given(
    st.lists(st.lists(st.sampled_from("mabc"), min_size=1, max_size=60), min_size=1, max_size=8),
    st.integers(-1, 40),
    st.integers(0, len(LENGTHS) - 1),
)
def test_no_accepted_plan_causes_an_error(groups: list[list[str]], fanout: int, index: int) -> None:
    """It may name a machine twice, or somebody everywhere."""
    routes = Routes(PeerId("m"), LENGTHS)
    if routes.adopt(plan(*groups, fanout=fanout)):
        for gone in ((), "a", "mabc"):
            routes.newest.receivers(index, present_except(gone))
        routes.forwards()
        assert len(routes.newest.targets) <= TARGETS_MAX


# --- from one plan to the next --------------------------------------------------------------------

EARLIER = [f"a{n}" for n in range(40)]
LATER = EARLIER[::-1]


def test_a_star_settles_at_once() -> None:
    routes = Routes(PeerId("origin"), LENGTHS)
    routes.adopt(plan("ab", me="origin"))
    routes.adopt(plan("abc", version=2, me="origin"))
    assert routes.settled and routes.current.stripes == 3


def test_a_new_plan_also_travels_along_the_old_one() -> None:
    for name in EARLIER:
        first, second = plan(EARLIER, me=name), plan(LATER, version=2, me=name)
        before, alone = routes_of(first, name), routes_of(second, name)
        routes = routes_of(first, name)
        routes.adopt(second)
        forwards = dict(routes.forwards())
        assert forwards.keys() == dict(before.forwards()).keys() | dict(alone.forwards()).keys()
        assert all(
            LATER[copy.place] == peer and copy.version == 2 for peer, copy in forwards.items()
        )


def test_a_machine_without_a_place_is_told_so() -> None:
    rest = [name for name in EARLIER if name != "a9"]
    notices = []
    for name in rest:
        routes = routes_of(plan(EARLIER, me=name), name)
        routes.adopt(plan(rest, version=2, me=name))
        notices += [copy for peer, copy in routes.forwards() if peer == "a9"]
    assert notices and all(copy.version == 2 and not copy.groups for copy in notices)
    left = routes_of(plan(EARLIER, me="a9"), "a9")
    assert left.leave(notices[0])
    assert left.left_out
    assert left.adopt(plan(EARLIER, version=3, me="a9")) and not left.left_out
    assert not left.leave(notices[0]), "old news"


def test_only_the_same_origin_can_take_a_place_away() -> None:
    nowhere = Plan(7, 9, "other", FANOUT, [], -1, -1)
    routes = Routes(PeerId("m"), LENGTHS)
    assert not routes.leave(nowhere)
    routes.adopt(plan("ma"))
    assert not routes.leave(nowhere)


def test_inner_nodes_come_first() -> None:
    route = routes_of(plan(EARLIER, me="a3"), "a3").newest
    passes_on = [is_inner for _, is_inner in route.receivers(3, present_except(()))]
    assert passes_on == sorted(passes_on, reverse=True) and len(set(passes_on)) == 2


# --- alone ----------------------------------------------------------------------------------------


def test_only_a_single_small_group_is_a_star() -> None:
    assert routes_of(crowd(STAR_MAX), "a3").newest.is_star
    assert not routes_of(crowd(STAR_MAX + 1), "a3").newest.is_star
    assert not routes_of(crowd(8, 8), "a3").newest.is_star


def test_only_machines_of_the_first_group_exchange_chunks() -> None:
    routes = routes_of(crowd(8, 8), "origin")
    assert routes.current.exchange(PeerId("a0"), PeerId("a7"))
    assert not routes.current.exchange(PeerId("a0"), PeerId("b0"))
    assert not routes.current.exchange(PeerId("stranger"), PeerId("a0"))


@pytest.mark.parametrize(
    "groups",
    [
        ["mabb"],
        ["ma", "bm"],
        [["m", "", "a"]],
        [["", *(f"n{n}" for n in range(28)), "m"]],
        [["m", "x"], ["", *(f"n{n}" for n in range(29))]],
    ],
    ids=["twice in a group", "in two groups", "hole in a star", "no entry", "none below"],
)
def test_a_plan_with_circles_is_refused(groups: list[list[str]]) -> None:
    assert not Routes(PeerId("m"), LENGTHS).adopt(plan(*groups))
