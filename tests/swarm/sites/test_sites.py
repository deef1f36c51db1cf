"""One node's part between sites: the election of a gateway, and its requests to far neighbours."""

from __future__ import annotations

from strew.protocol.gateways import Enrol, Fetching, Gateway, Inlet, InletIsSlow
from strew.protocol.messages import (
    MessageReceived,
    PeerId,
    PlanMember,
    Retiring,
    Send,
    Tick,
)
from strew.protocol.streams import Route
from strew.swarm.sites.election import SILENT_S, TERM_MAX
from strew.swarm.sites.ranking import PROBE_MIN_S, Probing
from strew.swarm.state.slots import FAR_PIPELINE_MAX
from tests.swarm.board import ALL, KEY, PLAN, Board, containing, member
from tests.swarm.sites.neighbours import (
    CHUNK_BYTES,
    CHUNKS,
    CLAIMED_S,
    RTT_S,
    gateway_of,
    is_gateway,
    joins,
    lone_gateway,
    requests,
    site,
    takes,
    two_senders,
)


def sent(board, name, message):
    """The messages with which the swarm answers one, and those of its next tick."""
    actions = board.swarm.handle(MessageReceived(PeerId(name), message), board.now)
    actions += board.swarm.handle(Tick(), board.now)
    return [(action.peer, action.message) for action in actions if isinstance(action, Send)]


# --- election ------------------------------------------------------------------------------------


def test_a_site_that_lacks_chunks_elects_a_gateway_which_streams_them():
    board = Board()
    joins(board, "a")
    assert not requests(site(board, "x", ALL, is_origin=True), "x")
    lines = board.wait(CLAIMED_S)
    assert {"a: Gateway", "x: Gateway", "a: Route", "x: Request 0"} <= set(lines)
    assert board.last("a", Route).is_gateway
    board.subscribes("a")
    assert "a << 0 streamed" in board.brings("x", 0) + board.wait(0.2)


def test_a_site_that_has_everything_needs_no_gateway():
    board = Board()
    joins(board, "a", ALL)
    site(board, "x", ALL, is_origin=True)
    assert not containing(board.wait(0.9), "Gateway")


def test_a_gateway_fetches_only_what_its_site_lacks():
    board = Board()
    joins(board, "a", range(90))
    site(board, "x", ALL, is_origin=True)
    assert requests(board.wait(CLAIMED_S), "x") == list(range(90, 100))


def test_a_member_asks_no_other_site_while_the_gateway_lives():
    board = Board()
    joins(board, "g")
    site(board, "x", ALL, is_origin=True)
    for beat in range(20):
        board.receives("g", Gateway(KEY, 1, False, "g", beat))
        assert not requests(board.wait(1.0), "x")
    assert requests(board.wait(SILENT_S), "x")
    assert gateway_of(board) == "m"


def test_a_member_that_gets_nothing_for_long_fetches_for_itself():
    board = Board()
    joins(board, "g")
    site(board, "x", ALL, is_origin=True)
    lines = []
    for beat in range(40):
        lines += board.receives("g", Gateway(KEY, 1, False, "g", beat)) + board.wait(1.0)
    assert requests(lines, "x") and gateway_of(board) == "g"


def test_a_gateway_that_leaves_is_replaced_at_once_whoever_repeats_its_claim():
    board = Board()
    joins(board, "g"), joins(board, "a")
    site(board, "x", ALL, is_origin=True)
    claim = Gateway(KEY, 1, False, "g")
    assert "a: Gateway" in board.receives("g", claim)
    board.leaves("g")
    board.receives("a", claim)
    assert requests(board.wait(CLAIMED_S), "x")


def test_a_gateway_that_is_outbid_withdraws_its_requests_and_follows_the_other():
    board = Board()
    joins(board, "z")
    site(board, "x", ALL, is_origin=True)
    open_requests = requests(board.wait(CLAIMED_S), "x")
    lines = board.receives("z", Gateway(KEY, 1, False, "z"))
    assert len(containing(lines, "x: Cancel")) == len(open_requests) > 0
    assert not is_gateway(board) and board.neighbour("z").origin


def test_the_origin_outbids_a_claim_and_ignores_an_absurd_one():
    board = Board(origin=True)
    joins(board, "a")
    assert not sent(board, "a", Gateway(KEY, TERM_MAX + 1, False, "a"))
    assert ("a", Gateway(KEY, 8, True, "m")) in sent(board, "a", Gateway(KEY, 7, False, "a"))


def test_only_the_plan_of_the_present_gateway_is_followed():
    board = Board()
    joins(board, "g"), joins(board, "h")
    board.receives("g", Gateway(KEY, 2, False, "g"))
    for origin, is_followed in (("h", False), ("g", True)):
        lines = board.routes(origin, 0, "a", origin=origin, is_gateway=True)
        assert ("meet a" in lines) == is_followed


def test_the_first_plan_of_a_gateway_that_has_become_the_origin_is_followed():
    board = Board()
    joins(board, "g")
    board.receives("g", Gateway(KEY, 1, False, "g"))
    board.routes("g", 0, "a", origin="g", version=5, is_gateway=True)
    board.receives("g", Gateway(KEY, 2, True, "g"))
    assert "meet b" in board.routes("g", 0, "b", origin="g", plan=PLAN + 1)


def test_machines_enrol_along_the_way_of_the_claim():
    board = Board(zone="rack1")
    joins(board, "a"), joins(board, "b")
    own = (PlanMember("m", "", 0), "rack1")
    assert ("a", Enrol(KEY, [own])) in sent(board, "a", Gateway(KEY, 1, False, "g"))
    passed_on = sent(board, "b", Enrol(KEY, [(PlanMember("b", "", 0), "rack2")]))
    assert passed_on == [("a", Enrol(KEY, [(PlanMember("b", "10.0.0.2", 7301), "rack2")]))]


def test_a_gateway_plans_for_those_that_enrol():
    board = Board()
    joins(board, "a")
    site(board, "x", ALL, is_origin=True)
    board.wait(CLAIMED_S)
    lines = board.receives("a", Enrol(KEY, [(member("b"), "")]))
    assert "meet b" in lines + board.wait(0.5)


def test_a_gateway_that_sends_far_more_slowly_than_the_others_is_replaced():
    for seconds, expected in ((0.001, "g"), (0.1, "m")):
        board = Board()
        joins(board, "g"), joins(board, "a")
        site(board, "x", ALL, is_origin=True)
        board.receives("g", Gateway(KEY, 1, False, "g"))
        takes(board, "a", range(3), 0.001)
        takes(board, "g", range(3, 6), seconds)
        board.wait(0.5)
        assert gateway_of(board) == expected


def test_a_zone_is_slow_only_if_most_of_its_machines_find_that():
    board = Board(zone="branch")
    joins(board, "a", zone="branch"), joins(board, "x", zone="dc")
    takes(board, "a", range(3), 0.001)
    takes(board, "x", range(3, 6), 0.1)
    for is_slow in (False, True):
        board.receives("a", Inlet(KEY, is_slow))
        board.now += 0.3
        assert (InletIsSlow(True) in board.swarm.handle(Tick(), board.now)) == is_slow


# --- requests ------------------------------------------------------------------------------------


def test_the_window_grows_with_what_a_far_sender_delivers():
    board, lines = lone_gateway()
    windows = [requests(board.wait(0.1), "x")]
    for _ in range(2):
        board.now += RTT_S
        lines = [line for index in windows[-1] for line in board.brings("x", index)]
        windows.append(requests(lines, "x"))
    assert 60 < len(windows[0]) <= len(windows[1]) < len(windows[2]) / 1.4


def test_a_chunk_is_requested_from_the_closest_site_and_from_the_origins_last():
    board, _ = lone_gateway(zone="eu/fra")
    site(board, "y", range(6), zone="us/two")
    site(board, "z", range(3), zone="eu/ams")
    lines = board.wait(0.1)
    assert requests(lines, "z") == [0, 1, 2]
    assert sorted(requests(lines, "y")) in ([3, 5], [4])  # z's gateway takes the others
    assert min(requests(lines, "x")) >= 6


def test_gateways_divide_the_origins_chunks_and_tell_each_other():
    board, _ = lone_gateway()
    site(board, "y")
    board.receives("y", Fetching(KEY, [1, 5, -1, CHUNKS]))
    lines = board.wait(0.1)
    assert requests(lines, "x")[:3] == [3, 7, 9]
    assert "y: Fetching" in lines


def test_a_gateway_that_is_behind_leaves_the_origins_site_alone():
    board, _ = lone_gateway()
    site(board, "y", range(1000))
    lines = board.wait(0.1)
    assert requests(lines, "y") and not requests(lines, "x")


def test_a_site_that_is_behind_has_no_share():
    board, _ = lone_gateway(have=range(1000))
    site(board, "y")
    assert requests(board.wait(0.1), "x")[:3] == [1000, 1001, 1002]


def test_the_origin_is_asked_only_while_it_offers_if_others_of_its_site_can_send():
    board = Board(CHUNKS)
    joins(board, "o", ALL, far=True, origin=True)
    joins(board, "x", range(5), far=True)
    for name in "ox":
        board.receives(name, Gateway(KEY, 1, True, "o"))
    assert not requests(board.wait(0.2), "o")
    assert requests(board.offers("o"), "o")[0] == 5


def test_a_sender_is_late_beside_one_that_delivers():
    board, at_x, at_w = two_senders()
    lines = []
    for index in at_w[:30]:
        lines += board.brings("w", index) + board.wait(0.1)
    assert len(containing(lines, "x: Cancel")) >= len(at_x)
    assert not board.drops


def test_chunks_at_a_site_that_falls_silent_are_requested_from_an_idle_one():
    board = Board(100, have=range(10, 100), chunk_bytes=CHUNK_BYTES)
    site(board, "x", ALL, is_origin=True)
    for name, have in (("y", range(5)), ("z", range(5, 10))):
        joins(board, name, have, far=True)
        board.receives(name, Gateway(KEY, 1, False, "Y"))
    lines = board.wait(0.1)
    assert requests(lines, "y") and requests(lines, "z") and not requests(lines, "x")
    assert sorted(requests(board.wait(6.0), "x")) == list(range(10))


def test_a_late_zone_divides_what_it_pulls_from_another():
    board = Board(zone="late", credit=50)
    joins(board, "a", zone="late"), joins(board, "z", zone="late")
    joins(board, "x", ALL, zone="other")
    board.wait(0.1)
    own = [index for _ in range(20) for index in requests(board.offers("x"), "x")]
    assert len(own) == 20 and {index % 3 for index in own} == {1}


def test_no_sender_is_late_when_all_slow_down():
    board, at_x, at_w = two_senders()
    for one, other in zip(at_x[:10], at_w, strict=False):
        board.brings("x", one), board.brings("w", other)
    assert not containing(board.wait(10.0), "Cancel")


def test_a_chunk_is_requested_again_if_its_sender_leaves_it_out_but_not_if_it_is_overtaken():
    board, at_x, at_w = two_senders()
    lines = board.begins("x", at_x[1]) + board.wait(0.1) + board.brings("w", at_w[0])
    assert at_x[0] not in requests(lines, "x") + requests(lines, "w")
    lines = board.cancels("x", at_x[0]) + board.wait(0.1) + board.brings("w", at_w[1])
    assert at_x[0] in requests(lines, "x") + requests(lines, "w")


def test_a_bad_chunk_from_another_site_is_requested_elsewhere():
    board, at_x, at_w = two_senders()
    board.begins("x", at_x[0])
    lines = board.corrupts("x", at_x[0]) + board.brings("w", at_w[0]) + board.wait(0.1)
    assert f"x: BadChunk {at_x[0]}" in lines and at_x[0] in requests(lines, "w")


def test_all_sites_are_asked_again_only_if_that_brought_more():
    for open_bytes, is_open_again in ((1000, False), (5000, True)):
        probing, now = Probing(), 0.0
        probing.step(now, 100, is_held_back=True)
        assert probing.is_open
        for length_bytes in (open_bytes, 1000):
            now += PROBE_MIN_S
            probing.count(length_bytes)
            probing.step(now, 100, is_held_back=True)
        assert probing.is_open == is_open_again


# --- serving -------------------------------------------------------------------------------------


def test_far_requests_take_no_slot_and_have_a_limit():
    board = Board(CHUNKS, have=ALL)
    site(board, "x")
    lines = [line for index in range(FAR_PIPELINE_MAX + 1) for line in board.requests("x", index)]
    assert len(containing(lines, "x << ")) == FAR_PIPELINE_MAX
    assert lines[-1] == f"x: Nack {FAR_PIPELINE_MAX}"
    assert board.slots.free == board.slots.limit


def test_an_origin_pushes_nothing_to_a_site_that_is_apart():
    board = Board(origin=True)
    lines = joins(board, "x", far=True) + board.names("x") + board.wait(1.0)
    assert not containing(lines, "<<") and not containing(lines, "Route")
    assert {"x: Gateway", "x: Offer"} <= set(lines)


def test_a_node_that_stops_owes_other_sites_what_only_it_has():
    board = Board(origin=True)
    joins(board, "x", range(97), far=True)
    board.requests("x", 97)
    board.play(Retiring())
    assert board.swarm.owed == 3
    assert "x << 98 served" in board.requests("x", 98)
