"""How a gateway ranks other sites, and which chunks it takes from which."""

import random

import pytest

from strew.content.availability import Availability
from strew.content.bitfield import Bitfield, bits_of, indexes_of
from strew.protocol.gateways import Feeders, Fetching, Gateway
from strew.swarm.sites.ranking import (
    PROBE_MAX_S,
    PROBE_MIN_S,
    Choice,
    Probing,
    Taken,
    ranked_sites,
    share_of,
    span_of,
)
from strew.swarm.sites.sourcing import FEEDERS_MAX, IN_ORDER_SITES_MAX, SENDERS_MIN, SPAN_MIN
from strew.swarm.state.neighbour import Neighbour
from tests.swarm.board import ALL, KEY, Board, containing
from tests.swarm.sites.neighbours import LARGE_BYTES, RTT_S, joins, requests, site

CHUNKS = 100


def bits(*indexes):
    return bits_of(indexes, CHUNKS)


def far(name, gateway="", have=(0,), *, zone="", is_origin=False, **facts):
    neighbour = Neighbour(name, Bitfield(CHUNKS, bits(*have)), zone, False, False, True, 0.0)
    neighbour.gateway = Gateway(KEY, 1, is_origin, gateway) if gateway else None
    for fact, value in facts.items():
        setattr(neighbour, fact, value)
    return neighbour


# --- ranking -------------------------------------------------------------------------------------


def test_sites_are_known_by_their_gateway_and_ranked_by_zone_with_the_origins_last():
    neighbours = [
        far("a", "O", zone="us", is_origin=True),
        far("b", zone="asia"),
        far("c", zone="africa"),
        far("d", "P", zone="us", publishes=True),
        far("e", "G", zone="us"),
        far("f", "H", [1], zone="us"),
        far("g", "H", [2], zone="eu/ams"),
        far("h", "H", [3], zone="us", unreliable=True),
    ]
    groups = ranked_sites(neighbours, "eu/fra")
    names = [["".join(n.id for n in site.sources) for site in group] for group in groups]
    assert names == [["fgh"], ["e"], ["a", "b", "c", "d"]]
    assert groups[0][0].held == bits(1, 2)
    assert [group[0].imports for group in groups] == [True, True, False]


@pytest.mark.parametrize(
    ("of_gateway", "of_member", "is_spared"),
    [
        ({}, {}, True),
        ({"offers": True}, {}, False),
        ({"is_named": True}, {}, False),
        ({}, {"unreliable": True}, False),
        ({}, {"have": ()}, False),
    ],
)
def test_a_gateway_is_spared_while_another_machine_of_its_site_can_send(
    of_gateway, of_member, is_spared
):
    [[site]] = ranked_sites([far("g", "g", **of_gateway), far("a", "g", **of_member)], "")
    assert [n.id for n in site.willing()] == (["a"] if is_spared else ["g", "a"])


@pytest.mark.parametrize("count", [1, 2, 3, 7])
def test_the_shares_of_gateways_divide_all_chunks_in_turn(count):
    gateways = [f"g{number}" for number in range(count)]
    for turn, gateway in enumerate(gateways):
        share = share_of(gateway, gateways[::-1], CHUNKS) & bits(*range(CHUNKS))
        assert share == bits(*range(turn, CHUNKS, count))
    assert not share_of("another", gateways, CHUNKS)


def test_a_span_is_as_long_as_it_must_be_for_the_chunks_that_are_wanted():
    assert span_of(bits(*range(20, 100)), 10) == bits(*range(20, 30))
    assert span_of(bits(*range(1, 100, 2)), 10) == bits(*range(1, 20))


def order_of(choice, chunks):
    order = []
    while (index := choice.next_of(chunks)) is not None:
        order.append(index)
        chunks ^= 1 << index
    return order


def test_a_gateway_takes_its_share_of_the_span_then_what_is_undone_then_its_later_share():
    share, span, undone = bits(*range(0, 40, 2)), bits(*range(20)), bits(*range(1, 20, 2))
    choice = Choice((0, True), bits(4, 5), share, span, undone, None, None)
    parts = [[0, 2, *range(6, 20, 2)], [*range(19, 5, -2), 3, 1], [*range(20, 40, 2)]]
    assert order_of(choice, bits(*range(40))) == [index for part in parts for index in part]
    assert choice.passed(bits(1, 3, 4, 5, 6, 7)) == bits(1, 3)
    at_random = order_of(choice._replace(rng=random.Random(1)), bits(*range(40)))
    for part, taken in zip(parts[:2], (at_random[:9], at_random[9:18]), strict=True):
        assert taken != part and sorted(taken) == sorted(part)


def test_among_many_sites_the_rarest_chunk_is_taken_first():
    holders, everything = Availability(), bits(*range(CHUNKS))
    holders.add(everything), holders.add(everything ^ bits(77))
    choice = Choice((0, False), 0, everything, bits(0), 0, random.Random(1), holders)
    assert choice.next_of(everything) == 77 and choice.next_of(0) is None


def test_the_requests_of_better_sites_count_until_the_second_look():
    taken = Taken()
    taken.add((-1, False), bits(1)), taken.add((-1, False), bits(2)), taken.add((0, False), bits(3))
    for counts in (True, True, False):
        assert taken.by_better_than((0, False)) == bits(1, 2) * counts
        assert taken.by_better_than((0, True)) == bits(1, 2, 3) * counts
        taken.look()


def test_all_sites_are_asked_twice_as_long_each_time_that_it_has_helped():
    probing, now, periods = Probing(), 0.0, []
    for is_held_back in [True] * 7 + [False, True]:
        probing.step(now := now + 1, 100, is_held_back=is_held_back)
        began_s = now
        while probing.is_open:
            probing.count(1000)
            probing.step(now := now + 1, 100, is_held_back=True)
        periods.append(now - began_s)
    assert periods == [PROBE_MIN_S, 4, 8, 16, 32, PROBE_MAX_S, PROBE_MAX_S, 0, PROBE_MIN_S]


def test_a_probe_lasts_until_enough_has_come_to_tell_a_rate():
    probing = Probing()
    probing.step(0.0, 100, is_held_back=True)
    for now, is_open in ((10.0, True), (20.0, False)):
        probing.count(150)
        probing.step(now, 100, is_held_back=True)
        assert probing.is_open == is_open


# --- choosing ------------------------------------------------------------------------------------


def beside(*others, chunks=CHUNKS, **settings):
    """A gateway, the origin's site with `x`, and sites with these gateways that have nothing."""
    board = Board(chunks, chunk_bytes=LARGE_BYTES, **settings)
    site(board, "x", ALL, is_origin=True)
    for name in others:
        site(board, name)
    return board


def fetch(board, name, count, lines=()):
    """One sender delivers a chunk in each round trip. Returns what was requested from it."""
    asked = requests([*lines, *board.wait(0.1)], name)
    for place in range(count):
        lines = board.brings(name, asked[place]) if place < len(asked) else []
        asked += requests(lines + board.wait(RTT_S), name)
    return asked


def test_what_another_gateway_leaves_undone_is_taken_after_a_while():
    board, waiting = beside("y", chunks=20), []
    for step in range(300):
        lines = board.brings("x", waiting.pop(0)) if waiting else []
        waiting += requests(lines + board.wait(RTT_S), "x")
        if step == 5:
            assert {index % 2 for index in indexes_of(board.swarm.have.bits)} == {1}
    assert board.swarm.have.complete


def test_what_a_better_site_gets_is_requested_there():
    board = beside("y")
    assert requests(board.wait(0.1), "x") == [1, 3]
    assert requests(board.has("y", 5) + board.wait(0.1), "y") == [5]
    assert requests(board.brings("x", 1) + board.brings("x", 3), "x")[0] == 7


def test_what_another_gateway_has_requested_and_never_got_is_requested_here():
    board = beside(chunks=10, have=range(1, 10))
    board.receives("x", Fetching(KEY, [0]))
    assert not requests(board.wait(0.1), "x")
    assert requests(board.wait(10.0), "x")[:1] == [0]


def test_a_site_that_has_everything_or_fetches_nothing_has_no_share():
    board = beside()
    site(board, "y", zone="eu", is_origin=True)
    assert fetch(board, "x", 3)[:3] == [0, 1, 2]


def test_a_gateway_is_told_of_requests_only_while_it_has_a_use_for_that():
    board = beside("y")
    site(board, "o", is_origin=True), joins(board, "Y", far=True)
    board.receives("Y", Gateway(KEY, 1, False, "Y"))
    assert containing(board.wait(0.1), "Fetching") == ["Y: Fetching"]


@pytest.mark.parametrize("sites", [IN_ORDER_SITES_MAX, IN_ORDER_SITES_MAX + 1])
def test_among_many_sites_chunks_are_taken_at_random(sites):
    asked = fetch(beside(*"abcdefg"[: sites - 1], chunks=1000), "x", 5)[:5]
    assert (asked == sorted(asked)) == (sites <= IN_ORDER_SITES_MAX)
    assert {index % sites for index in asked} == {sites - 1} and max(asked) < 10 * SPAN_MIN


@pytest.mark.parametrize("is_feeder", [False, True])
def test_among_very_many_sites_only_the_feeders_ask_the_origins(is_feeder):
    board = beside(*(f"s{number}" for number in range(FEEDERS_MAX)))
    feeders = [f"{'z' if is_feeder else 'a'}{number:02}" for number in range(FEEDERS_MAX)]
    board.receives("x", Feeders(KEY, feeders))
    assert bool(requests(board.wait(0.15), "x")) == is_feeder
    last = [message for _, message in board.messages if isinstance(message, Feeders)][-1]
    assert ("m" in last.nodes) == is_feeder


def test_only_a_few_machines_are_asked_at_once():
    board, names = Board(chunk_bytes=LARGE_BYTES), [f"x{n}" for n in range(2 * SENDERS_MIN)]
    for name in names:
        joins(board, name, ALL, far=True)
        board.receives(name, Gateway(KEY, 1, True, "X"))
    lines = board.wait(0.5)
    assert sum(bool(requests(lines, name)) for name in names) == SENDERS_MIN


def test_the_origins_site_is_asked_too_if_a_better_site_sends_slowly():
    board, at_y, lines = beside(have=range(80)), [], []
    site(board, "y", ALL)
    for step in range(100):
        lines = (board.brings("y", at_y.pop(0)) if at_y and not step % 10 else []) + board.wait(0.1)
        at_y += requests(lines, "y")
        if requests(lines, "x"):
            break
    assert 2 < step < 99 and not board.neighbour("y").unreliable
