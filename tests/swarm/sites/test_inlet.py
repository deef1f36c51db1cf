"""When a node finds the link into its zone slow, or its gateway."""

import pytest

from strew.protocol.gateways import Gateway, Inlet, InletIsSlow
from strew.protocol.messages import ChunkArriving, Role, Tick
from strew.swarm.sites.inlet import CHUNKS_MIN, LOOK_EVERY_S, SLOW_MIN_S, SLOW_RATIO
from tests.swarm.board import ALL, KEY, Board, fed
from tests.swarm.sites.neighbours import gateway_of, joins, site, takes


def branch(inside_s, outside_s, chunks=CHUNKS_MIN):
    """`a` and `b` are in the node's zone, and `x` is not. Each takes so long for a chunk."""
    board = Board(zone="branch")
    for name, zone in (("a", "branch"), ("b", "branch"), ("x", "dc")):
        joins(board, name, zone=zone)
    takes(board, "a", range(3) if inside_s else (), inside_s)
    takes(board, "x", range(3, 3 + chunks), outside_s)
    return board


def look(board):
    """The opinions that the node sends, and whether it finds that its zone must be a site."""
    board.now += LOOK_EVERY_S
    actions = board.swarm.handle(Tick(), board.now)
    sent = [action for action in actions if isinstance(getattr(action, "message", None), Inlet)]
    return {action.peer: action.message.is_slow for action in sent}, InletIsSlow(True) in actions


@pytest.mark.parametrize(
    ("inside_s", "outside_s", "chunks", "opinion"),
    [
        (0.01, 0.011 * SLOW_RATIO, CHUNKS_MIN, True),
        (0.01, 0.009 * SLOW_RATIO, CHUNKS_MIN, False),
        (0.0001, 0.9 * SLOW_MIN_S, CHUNKS_MIN, False),
        (0.01, 1.0, CHUNKS_MIN - 1, None),
        (0, 1.0, CHUNKS_MIN, None),
    ],
)
def test_a_node_tells_its_zone_once_what_it_sees(inside_s, outside_s, chunks, opinion):
    board = branch(inside_s, outside_s, chunks)
    board.receives("a", Inlet(KEY, True))
    told = dict.fromkeys("ab", opinion) if opinion is not None else {}
    assert look(board) == (told, bool(opinion))
    assert look(board) == ({}, bool(opinion))


def test_only_the_opinions_of_neighbours_in_the_zone_count():
    board = branch(0.001, 0.1)
    board.receives("x", Inlet(KEY, True))
    assert not look(board)[1]
    board.receives("a", Inlet(KEY, True)), board.receives("b", Inlet(KEY, False))
    assert not look(board)[1]
    board.leaves("b")
    assert look(board)[1]


def test_one_quick_sender_outside_shows_that_the_link_is_not_slow():
    board = branch(0.001, 0.1)
    joins(board, "y", zone="dc")
    takes(board, "y", [50], 0.001)
    assert look(board)[0] == dict.fromkeys("ab", False)


@pytest.mark.parametrize(("publishes", "has_far"), [(True, True), (False, False)])
def test_a_slow_sender_stays_if_it_is_the_origin_or_no_other_site_is_in_reach(publishes, has_far):
    board = Board(zone="dc")
    joins(board, "g", zone="dc", origin=publishes), joins(board, "a", zone="dc")
    if has_far:
        site(board, "x", ALL, is_origin=True)
    board.receives("g", Gateway(KEY, 1, False, "g"))
    takes(board, "a", range(3), 0.001)
    takes(board, "g", range(3, 6), 0.1)
    board.wait(0.5)
    assert gateway_of(board) == "g"


@pytest.mark.parametrize("gateway", ["p", "q"])
def test_a_chunk_from_the_gateway_goes_on_only_when_it_is_whole(gateway):
    board = fed()
    board.joins("a")
    board.receives(gateway, Gateway(KEY, 1, False, gateway))
    board.routes("p", 0, "a", plan=9, origin=gateway, is_gateway=True)
    board.subscribes("a")
    lines = board.play(ChunkArriving("p", KEY, 0, Role.STREAMED, 1, True))
    assert ("a << 0 streamed" in lines) == (gateway != "p")
