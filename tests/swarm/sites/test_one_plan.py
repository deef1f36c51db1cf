"""The origin's plan across sites, and how a site leaves it."""

from __future__ import annotations

import random
from collections import Counter

import pytest

from strew.protocol.gateways import Enrol, Gateway, Inlet, InletIsSlow
from strew.protocol.messages import NeighbourJoined, PeerId, Role, Tick
from strew.protocol.packing import BasesKnown, Patching
from strew.protocol.streams import TREES, Finding, Report, Route
from strew.swarm.push.members import PlanMembers
from strew.swarm.sites.border import DRAINED_S
from strew.swarm.sites.importing import SMALL_BYTES
from strew.swarm.state.timing import STARTS_ROUND_TRIPS
from tests.swarm.board import ALL, KEY, Board, containing, member, planned
from tests.swarm.sites.neighbours import CLAIMED_S, RTT_S, gateway_of, is_gateway, joins

CHUNK_BYTES = 2 * SMALL_BYTES // 100


def origin_with(**zones):
    board = Board(origin=True, zone="eu/fra/a")
    joins(board, "a", zone="eu/fra/a")
    for name, zone in zones.items():
        joins(board, name, far=True, zone=zone, apart=False)
    return board


def entry(has=()):
    """A machine that gets the even chunks from the far machine p, and the odd ones from q."""
    board = Board(chunk_bytes=CHUNK_BYTES)
    joins(board, "q"), joins(board, "p", has, far=True, apart=False)
    return board, board.routes("p", 0) + board.routes("q", 1)


def stream(board, indexes, far_s, near_s):
    for index in indexes:
        name = "pq"[index % 2]
        board.begins(name, index, Role.STREAMED)
        board.now += far_s if name == "p" else near_s
        board.stores(name, index, role=Role.STREAMED)


@pytest.mark.parametrize("seed", range(20))
def test_each_stream_enters_each_level_of_a_zone_once(seed):
    rng = random.Random(seed)
    names = [f"r{a}/s{b}/z{c}" for a in range(3) for b in range(2) for c in range(3)] + ["x", "r1"]
    zone_of = {f"m{number}": rng.choice(names) for number in range(rng.randrange(1, 80))}
    members = PlanMembers("me", names[0])
    for name, zone in zone_of.items():
        members.add(member(name), zone, seen=True)
    members.set_far(zone for zone in names if not zone.startswith("r0/s0"))
    trees, zone_of["me"] = members.wire(lambda peer: True), names[0]

    def areas(name):
        levels = zone_of[name].split("/")
        return {tuple(levels[: count + 1]) for count in range(len(levels))}

    assert all(len(trees.children_of(name)) <= TREES for name in zone_of)
    assert all(len(trees.below("me", tree)[0]) == len(zone_of) - 1 for tree in range(TREES))
    edges = [(parent, child) for parent in zone_of for child in trees.children_of(parent)]
    entered = Counter(area for parent, child in edges for area in areas(child) - areas(parent))
    far = {area for name in zone_of for area in areas(name)} - areas("me")
    assert entered == dict.fromkeys(far, TREES)


def test_a_site_leaves_the_plan_although_its_other_entry_has_just_followed_it():
    board = Board(chunk_bytes=CHUNK_BYTES)
    joins(board, "q"), joins(board, "p", far=True, apart=False)
    joins(board, "o", ALL, far=True, origin=True, apart=False)
    board.play(BasesKnown(KEY, "p", True, True, patching=Patching.NO_BASE))
    board.routes("p", 0)
    board.receives("q", Gateway(KEY, 1, True, "o", is_remote=True))
    assert is_gateway(board)


@pytest.mark.parametrize(("count", "leaves"), [(50, True), (98, False)])
def test_a_site_that_lacks_much_leaves_a_stream_that_brings_no_patches_any_more(count, leaves):
    board = Board(chunk_bytes=CHUNK_BYTES)
    joins(board, "q"), joins(board, "p", far=True, apart=False)
    joins(board, "o", ALL, far=True, origin=True, apart=False)
    board.play(BasesKnown(KEY, "p", True, True, patching=Patching.STREAMS))
    board.routes("p", 0), board.routes("q", 1)
    stream(board, range(count), 0.01, 0.01)
    assert not is_gateway(board)
    board.play(BasesKnown(KEY, "p", True, True, patching=Patching.NO_BASE))
    assert is_gateway(board) == leaves


def test_a_zone_that_comes_late_changes_no_edge_of_the_others():
    members = PlanMembers("me", "here")
    for name in "ab":
        members.add(member(name), f"zone-{name}", seen=True)
    members.set_far(["zone-a", "zone-b"])
    before = members.wire(lambda peer: True)
    members.close_batches()
    members.add(member("c"), "zone-c", seen=True)
    after = members.wire(lambda peer: True)
    assert not after.children_of("c")
    for name in ("me", "a", "b"):
        assert [each for each in after.children_of(name) if each != "c"] == before.children_of(name)


def test_far_zones_follow_all_zones_of_the_origins_site():
    members = PlanMembers("me", "")
    for name in ("far1", "near1", "far2", "near2"):
        members.add(member(name), name, seen=True)
    members.set_far(["far1", "far2"])
    trees = members.wire(lambda peer: True)
    assert {*trees.children_of("far1"), *trees.children_of("far2")} == {"far1", "far2"}


def test_an_origin_streams_to_a_far_machine_and_makes_it_no_offer():
    board = Board(origin=True)
    lines = joins(board, "x", far=True, apart=False) + board.wait(1.0)
    assert "x: Route" in lines and "x: Offer" not in lines
    assert "x << 0 streamed" in board.subscribes("x")


def test_a_site_with_a_gateway_leaves_the_plan_with_all_its_racks():
    board = origin_with(x="us/nyc/a", y="us/nyc/b", z="us/sfo/a")
    assert planned(board) == set("axyz")
    plan = board.last("a", Route).plan
    board.receives("x", Report(KEY, 0, plan, "x", Finding.APART, ("x",)))
    assert planned(board) == set("az")
    joins(board, "w", far=True, zone="us/nyc/c", apart=False)
    board.receives("z", Gateway(KEY, 2, False, "z"))
    assert planned(board) == {"a"}


def test_the_plan_is_still_repaired_for_far_machines_when_the_first_ones_are_done():
    board = origin_with(x="us/a", y="ap/a")
    planned(board)
    board.subscribes("a"), board.has("a", *range(100)), board.leaves("x")
    assert "y" in planned(board) and "x" not in planned(board)


def test_a_machine_at_which_the_plan_enters_tells_its_site_that_it_needs_no_gateway():
    board, lines = entry()
    assert {"p: Subscribe", "q: Subscribe", "q: Gateway"} <= set(lines)
    assert gateway_of(board) == "origin"
    board.has("p", *range(50))
    stream(board, range(4), 0.01, 0.01)
    assert not containing(board.wait(1.0), "Request") and not is_gateway(board)


def test_a_late_machine_enrols_at_the_origin_through_the_entry():
    board, _ = entry()
    board.receives("q", Enrol(KEY, [(member("late"), "us/a")]))
    board.wait(0.1)
    assert board.last("p", Enrol).members == [(member("late"), "us/a")]


@pytest.mark.parametrize(("held", "claims"), [(10, False), (20, True)])
def test_a_site_waits_for_the_plan_until_another_is_far_ahead(held, claims):
    board = Board()
    joins(board, "x", range(held), far=True, apart=False)
    board.wait(CLAIMED_S)
    assert is_gateway(board) == claims


@pytest.mark.parametrize(("far_s", "leaves"), [(0.1, True), (0.03, False)])
def test_a_site_whose_link_is_much_slower_than_its_machines_leaves_and_remembers_it(far_s, leaves):
    board, _ = entry()
    stream(board, range(60), far_s, 0.01)
    assert (InletIsSlow(False) in board.swarm.handle(Tick(), board.now)) == leaves
    assert is_gateway(board) == leaves


def test_the_slow_start_of_a_far_link_is_not_taken_for_its_rate():
    board, _ = entry()
    stream(board, range(STARTS_ROUND_TRIPS), RTT_S, 0.001)
    board.play(Tick())
    assert not is_gateway(board)


@pytest.mark.parametrize(("far_s", "leaves"), [(0.05, True), (0.025, False)])
def test_a_machine_that_lags_takes_its_site_out_unless_it_is_slow_itself(far_s, leaves):
    board, _ = entry()
    stream(board, range(60), far_s, 0.02)
    assert ("p: Report APART m" in board.receives("p", Inlet(KEY, True))) == leaves
    assert is_gateway(board) == leaves


def test_a_new_gateway_does_not_request_what_the_ended_streams_may_still_bring():
    board, _ = entry()
    stream(board, range(90), 0.05, 0.02)
    lines = board.receives("p", Inlet(KEY, True)) + board.has("p", *range(100))
    assert is_gateway(board) and not containing(lines, "p: Request")
    assert containing(board.wait(2 * DRAINED_S), "p: Request")


@pytest.mark.parametrize(("near_s", "gateway"), [(0.5, "m"), (0.02, "q")])
def test_in_a_site_of_two_a_gateway_is_compared_with_the_former_far_parent(near_s, gateway):
    board, _ = entry()
    stream(board, range(0, 60, 2), 0.03, 0.0)
    board.receives("q", Gateway(KEY, 5, False, "q"))
    stream(board, range(1, 21, 2), 0.0, near_s)
    board.play(Tick())
    assert gateway_of(board) == gateway


def test_a_link_that_only_seems_far_does_not_end_the_plan_of_the_origins_own_site():
    board, _ = entry()
    board.receives("q", Gateway(KEY, 1, True, "origin"))
    stream(board, range(60), 0.1, 0.01)
    assert InletIsSlow(False) not in board.swarm.handle(Tick(), board.now)
    board.receives("p", Inlet(KEY, True))
    assert not is_gateway(board)


def test_zones_that_differ_only_by_a_slash_get_places():
    members = PlanMembers("me", "")
    for name in ("a", "a/", "/a"):
        members.add(member(name), name, seen=True)
    assert len(members.wire(lambda peer: True).below("me", 0)[0]) == 3


def test_a_site_takes_no_stream_from_a_machine_that_is_done():
    board, lines = entry(has=ALL)
    assert "p: Report APART m" in lines and not containing(lines, "Subscribe")
    assert gateway_of(board) == "m"


def test_a_stream_goes_on_when_its_link_turns_out_to_be_near():
    board, _ = entry()
    lines = board.play(NeighbourJoined(PeerId("p"), board.bits(()), host="10.0.0.2", port=7301))
    assert not board.neighbour("p").is_far and not containing(lines, "Report")
    board.streams("p", 0)
    assert not containing(board.has("q", 2) + board.offers("q") + board.wait(0.5), "Request")
