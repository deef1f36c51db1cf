"""How bases and thin uplinks decide which machine is the gateway, and which senders it asks."""

import pytest

from strew.protocol.gateways import Gateway, OriginWanted, Prospect
from strew.protocol.messages import Tick
from strew.protocol.packing import BasesKnown, Patching
from strew.swarm.sites.bases import ANSWER, PREPARING_S
from tests.swarm.board import ALL, KEY, Board, containing
from tests.swarm.sites.neighbours import (
    CHUNK_BYTES,
    CHUNKS,
    CLAIMED_S,
    RTT_S,
    gateway_of,
    joins,
    requests,
    site,
)

ANSWER_S = ANSWER.seconds(RTT_S)


def answers(board, name, patching, *, has_base=True):
    return board.play(BasesKnown(KEY, name, True, has_base, patching=patching))


def office(patching, *, has_base=True, at_origin=ALL):
    """The origin `o` gives this answer. Its neighbour `x` has deleted the base."""
    board = Board()
    joins(board, "o", at_origin, far=True, origin=True), joins(board, "x", ALL, far=True)
    for name, answer in (("o", patching), ("x", Patching.NO_BASE)):
        board.receives(name, Gateway(KEY, 1, True, "o"))
        answers(board, name, answer, has_base=has_base)
    return board


@pytest.mark.parametrize(
    ("patching", "asked"),
    [(Patching.READY, "o"), (Patching.NO_BASE, "x"), (Patching.NEEDLESS, "x")],
)
def test_only_senders_of_patches_are_asked_if_there_are_any(patching, asked):
    lines = office(patching).wait(CLAIMED_S)
    assert [name for name in "ox" if requests(lines, name)] == [asked]


def test_a_neighbour_whose_link_needs_no_patches_is_asked_before_the_origin():
    board = office(Patching.READY)
    answers(board, "x", Patching.NEEDLESS)
    assert requests(board.wait(CLAIMED_S), "x")


def test_a_gateway_waits_for_the_origins_answer_but_not_for_ever():
    board = office(Patching.UNKNOWN)
    assert not containing(board.wait(CLAIMED_S), "Request")
    assert requests(board.wait(ANSWER_S), "x")
    lines = answers(board, "o", Patching.READY) + board.wait(0.1)
    assert containing(lines, "x: Cancel") and requests(lines, "o")


def test_a_gateway_with_a_base_looks_for_the_origin_once():
    board, actions = Board(), []
    site(board, "x", ALL), answers(board, "x", Patching.NO_BASE)
    for now in (board.now + 0.05 * step for step in range(10)):
        actions += board.swarm.handle(Tick(), now) + board.swarm.decide(now)
    assert actions.count(OriginWanted(KEY)) == 1


def test_chunks_that_no_sender_of_patches_has_come_from_others():
    assert requests(office(Patching.READY, at_origin=range(98)).wait(2.0), "x") == [98, 99]


def test_a_peer_that_promises_patches_and_sends_nothing_stops_no_download():
    assert requests(office(Patching.READY).wait(8.0), "x")


@pytest.mark.parametrize(
    ("prospect", "patching", "expected"),
    [
        (Prospect.NO_BASE, Patching.UNKNOWN, "m"),
        (Prospect.NO_BASE, Patching.NO_BASE, "z"),
        (Prospect.NO_SENDER, Patching.UNKNOWN, "z"),
        (Prospect.NO_SENDER, Patching.READY, "m"),
        (Prospect.PATCHES, Patching.READY, "z"),
    ],
)
def test_a_machine_with_a_better_prospect_outbids_the_gateway_once(prospect, patching, expected):
    board = office(patching)
    joins(board, "z")
    for term, gateway in ((1, expected), (3, "z")):
        board.receives("z", Gateway(KEY, term, False, "z", 0, prospect))
        board.wait(CLAIMED_S)
        assert gateway_of(board) == gateway


@pytest.mark.parametrize(
    ("known", "wait_s"),
    [({}, 0.0), ({"is_update": True}, ANSWER_S), ({"peer_has_base": True}, PREPARING_S)],
)
def test_an_empty_gateway_waits_for_a_machine_that_may_have_a_base(known, wait_s):
    board = office(Patching.UNKNOWN, has_base=False)
    board.play(BasesKnown(KEY, "a", False, False, **known))
    assert not containing(board.wait(wait_s), "Request")
    assert requests(board.wait(CLAIMED_S), "x")


def test_a_thin_site_is_relieved_and_tried_again_later():
    board = Board(CHUNKS, chunk_bytes=CHUNK_BYTES)
    site(board, "x", ALL, is_origin=True), site(board, "y", range(CHUNKS - 10, CHUNKS))
    lines = board.wait(0.1)
    at_x, slow = requests(lines, "x"), requests(lines, "y")[0]

    def origin_sends(steps):
        lines = []
        for _ in range(steps):
            lines += (new := board.brings("x", at_x.pop(0)) + board.wait(0.1))
            at_x.extend(requests(new, "x"))
        return lines

    board.begins("y", slow)
    assert containing(origin_sends(13), "y: Cancel")
    assert not requests(board.stores("y", slow) + origin_sends(200), "y")
    assert requests(origin_sends(250), "y")
