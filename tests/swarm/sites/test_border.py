"""What one node owes its neighbours in other sites, judged by the messages that they get."""

import random

import pytest

from strew.protocol.gateways import Feeders, Fetching, Gateway
from strew.protocol.messages import Ban, ChunksFound, ChunksWanted, PeerId, Role, SourceFound, Tick
from strew.swarm.pull.pull import STALL_DEFAULT_S
from strew.swarm.sites.importing import REQUESTS_MAX, SMALL_BYTES, START_BYTES, UNTIMED_BYTES
from strew.swarm.sites.sourcing import FEEDERS_MAX
from tests.swarm.board import ALL, KEY, Board, containing, planning
from tests.swarm.sites.neighbours import (
    CHUNK_BYTES,
    CLAIMED_S,
    LARGE_BYTES,
    RTT_S,
    is_gateway,
    joins,
    lone_gateway,
    requests,
    site,
    two_senders,
)


class Far:
    """What a far neighbour knows of its exchange with the node."""

    def __init__(self, have):
        self.have = set(have)
        self.requested = []
        self.arriving = None
        self.awaited = set()
        """The chunks that the node is sending to it."""


class History:
    """A gateway whose far neighbours act at random. Each of its answers is checked."""

    CHUNKS = 60

    def __init__(self, seed):
        self.rng = random.Random(seed)
        self.board = Board(self.CHUNKS, have=range(5), chunk_bytes=LARGE_BYTES)
        self.far = {}

    def check(self, lines):
        have = self.board.swarm.have
        for line in lines:
            match line.replace(":", "").split():
                case [name, "Request", index]:
                    assert int(index) in self.far[name].have and int(index) not in have
                    assert not any(int(index) in far.requested for far in self.far.values())
                    self.far[name].requested.append(int(index))
                case [name, "Cancel", index]:
                    self.far[name].requested.remove(int(index))
                case [name, "<<", index, _]:
                    assert int(index) in have and int(index) not in self.far[name].awaited
                    self.far[name].awaited.add(int(index))
                case ["discard", name, _]:
                    self.far[name].arriving = None
        assert not any(index in have for far in self.far.values() for index in far.requested)
        assert set(self.board.swarm.neighbours) == set(self.far)
        return lines

    def step(self):
        rng, board, name = self.rng, self.board, self.rng.choice("xyz")
        far, index = self.far.get(name), rng.randrange(self.CHUNKS)
        if far is None:
            far = self.far[name] = Far(rng.sample(range(self.CHUNKS), 20))
            self.check(site(board, name, far.have, is_origin=name == "x"))
            return
        moves = {"send": 8, "skip": 1, "refuse": 2, "abort": 1, "have": 3, "found": 0.5, "wait": 3}
        moves |= {"request": 4, "sent": 1, "leave": 0.5}
        match rng.choices(list(moves), list(moves.values()))[0]:
            case "send":
                self.send(name)
            case "skip" if far.requested:
                self.check(board.cancels(name, far.requested.pop(0)))
            case "refuse" if far.requested:
                far.have.remove(index := far.requested.pop())
                self.check(board.refuses(name, index))
            case "abort" if far.arriving is not None:
                index, far.arriving = far.arriving, None
                self.check(board.aborts(name, index))
            case "have":
                far.have.add(index)
                self.check(board.has(name, index))
            case "found":
                self.check(board.play(ChunksFound(KEY, (rng.choice([index, *far.requested]),))))
            case "wait":
                self.check(board.wait(rng.choice((0.05, 0.05, 0.3, 3.0))))
            case "request":
                lines = self.check(rng.choice((board.requests, board.renews))(name, index))
                is_here = index in board.swarm.have
                assert (index in far.awaited, f"{name}: Nack {index}" in lines) == (
                    is_here,
                    not is_here,
                )
            case "sent" if far.awaited:
                far.awaited.remove(index := min(far.awaited))
                end = rng.choice((board.sent, board.not_sent))
                lines = end(name, index)
                if end == board.not_sent:
                    lines.remove(f"{name}: Cancel {index}")
                self.check(lines)
            case "leave":
                self.leave(name)

    def send(self, name):
        """The neighbour ends its chunk, or begins the next one."""
        far = self.far[name]
        if far.arriving is not None:
            index, far.arriving = far.arriving, None
            self.check(self.board.stores(name, index))
        elif far.requested:
            far.arriving = far.requested.pop(0)
            self.check(self.board.begins(name, far.arriving))

    def leave(self, name):
        awaited = self.far.pop(name).awaited
        lines = self.check(self.rng.choice((self.board.leaves, self.board.says_leave))(name))
        assert set(containing(lines, "unsend")) == {f"unsend {name} {index}" for index in awaited}


@pytest.mark.parametrize("seed", range(25))
def test_after_any_history_one_good_sender_completes_the_artifact(seed):
    history = History(seed)
    for _ in range(200):
        history.step()
    while not history.far:
        history.step()
    last, *others = history.far
    for name in others:
        history.leave(name)
    history.far[last].have.update(range(history.CHUNKS))
    history.check(history.board.has(last, *range(history.CHUNKS)))
    for _ in range(3 * history.CHUNKS):
        history.send(last)
        history.check(history.board.wait(0.05))
    assert history.board.swarm.have.complete


# --- windows -------------------------------------------------------------------------------------


def gateway(chunks=100, chunk_bytes=LARGE_BYTES, **settings):
    """A gateway, and its first requests to the only sender `x`."""
    board = Board(chunks, chunk_bytes=chunk_bytes, **settings)
    lines = site(board, "x", ALL, is_origin=True) + board.wait(0.1)
    return board, requests(lines, "x")


@pytest.mark.parametrize(
    ("chunks", "chunk_bytes", "expected"),
    [
        (100, START_BYTES // 8, 8),
        (100, 2 * START_BYTES, 1),
        (32, SMALL_BYTES // 32, 32),
        (4 * REQUESTS_MAX, 10, REQUESTS_MAX),
    ],
)
def test_the_first_window(chunks, chunk_bytes, expected):
    assert gateway(chunks, chunk_bytes)[1] == list(range(expected))


def test_senders_share_the_first_window():
    _, at_x, at_w = two_senders()
    assert len(at_x) == len(at_w) == START_BYTES // 2 // CHUNK_BYTES + 1


def test_a_request_that_is_cancelled_makes_room_for_the_next():
    board, first = gateway()
    assert first == [0, 1]
    lines = board.play(ChunksFound(KEY, (1,)))
    assert "x: Cancel 1" in lines and requests(lines, "x") == [2]


def test_a_chunk_that_begins_to_arrive_makes_room_for_the_next():
    board, _ = gateway()
    assert requests(board.begins("x", 0), "x") == [2]


def test_the_window_shrinks_when_the_sender_slows_down():
    board, waiting = gateway(1000, START_BYTES // 16)
    for _ in range(60):
        waiting += requests(board.brings("x", waiting.pop(0)), "x")
    assert len(waiting) > 30
    for _ in range(80):
        board.now += 1.0
        waiting += requests(board.brings("x", waiting.pop(0)), "x")
    assert 1 <= len(waiting) <= 3


def test_a_sender_that_refuses_is_asked_again_at_the_next_tick_for_other_chunks():
    board, _ = gateway()
    assert not requests(board.refuses("x", 0), "x")
    assert requests(board.wait(0.1), "x") == [2]


def test_a_refusal_of_a_chunk_that_was_not_requested_changes_nothing():
    board, _ = gateway()
    board.refuses("x", 2)
    assert requests(board.begins("x", 0), "x") == [2]


def test_the_chunks_that_a_program_waits_for_are_requested_first():
    board, _ = gateway()
    board.play(ChunksWanted(KEY, (50,)))
    assert requests(board.begins("x", 0), "x") == [50]


def test_what_was_requested_from_a_sender_that_leaves_is_requested_from_another():
    board, at_x, _ = two_senders()
    assert requests(board.leaves("x"), "w") == at_x


def test_a_machine_that_is_not_fit_fetches_for_itself_and_claims_nothing():
    board, first = gateway(fit=False)
    board.wait(1.0)
    assert first == [0, 1] and not is_gateway(board)


def test_an_origin_that_is_filling_asks_only_its_named_sources():
    board = Board(chunk_bytes=LARGE_BYTES, origin=True, fills=True)
    lines = site(board, "x", ALL) + site(board, "y", ALL) + board.wait(0.2)
    assert not containing(lines, "Request")
    lines = board.play(SourceFound(PeerId("y"))) + board.wait(0.2)
    assert requests(lines, "y") and not requests(lines, "x")


# --- late senders --------------------------------------------------------------------------------

UNTIMED_S = STALL_DEFAULT_S * (1 + LARGE_BYTES / UNTIMED_BYTES)


def test_a_late_sender_gets_one_request_at_a_time():
    board, _ = gateway()
    assert not containing(board.wait(UNTIMED_S - 0.3), "Cancel")
    lines = board.wait(0.6)
    assert containing(lines, "Cancel") == ["x: Cancel 0", "x: Cancel 1"]
    assert requests(lines, "x") == [0] and board.neighbour("x").unreliable
    assert not requests(board.begins("x", 0), "x")
    board.stores("x", 0)
    assert not board.neighbour("x").unreliable


def test_a_chunk_that_stops_half_way_is_requested_from_another_sender():
    board, _ = gateway()
    board.wait(UNTIMED_S / 2)
    board.begins("x", 0)
    assert not containing(board.wait(UNTIMED_S - 0.3), "Cancel")
    assert "x: Cancel 1" in board.wait(0.6)
    assert 0 in requests(site(board, "y", range(1)) + board.wait(0.1), "y")


def test_no_sender_is_late_for_the_time_in_which_this_process_did_not_run():
    board, _ = gateway()
    board.now += 10 * UNTIMED_S
    assert not containing(board.play(Tick()) + board.wait(1.0), "Cancel")


def test_chunks_that_come_before_a_pause_is_noticed_do_not_repeat_the_pause():
    board, at_x, at_w = two_senders()
    board.now += 3600.0
    board.brings("x", at_x[0]), board.brings("w", at_w[0])
    assert containing(board.wait(60.0), "x: Cancel")


def test_a_pause_is_no_part_of_the_time_that_a_chunk_takes():
    board, at_x, at_w = two_senders()
    board.begins("x", at_x[0])
    board.now += 3600.0
    board.stores("x", at_x[0]), board.brings("w", at_w[0])
    assert containing(board.wait(60.0), "x: Cancel")


def test_senders_that_all_stay_silent_are_late_in_the_end():
    board, at_x, at_w = two_senders()
    board.brings("x", at_x[0]), board.brings("w", at_w[0])
    assert containing(board.wait(60.0), "x: Cancel")


# --- messages ------------------------------------------------------------------------------------


def test_a_far_neighbour_that_names_a_chunk_beyond_the_end_is_banned():
    board, _ = gateway()
    board.has("x", 100)
    assert board.drops == [("x", Ban.BREACH)]


def test_what_a_far_neighbour_announces_is_requested():
    board = Board()
    site(board, "x", is_origin=True)
    board.wait(CLAIMED_S)
    assert is_gateway(board) and board.swarm.unavailable.bit_count() == 100
    assert requests(board.has("x", 7) + board.wait(0.1), "x") == [7]
    assert board.swarm.unavailable.bit_count() == 99


def test_a_site_with_an_origin_elects_no_gateway_for_chunks_that_no_other_site_has():
    board = Board()
    board.joins("o", origin=True)
    site(board, "x", is_origin=True)
    board.wait(5.0)
    assert not is_gateway(board)


def test_sends_to_a_far_neighbour_end_when_it_cancels_them_or_leaves():
    board = Board(have=ALL)
    site(board, "x")
    for index in (3, 4, 5):
        board.requests("x", index)
    assert board.cancels("x", 3) == ["unsend x 3"]
    board.not_sent("x", 3), board.sent("x", 4)
    assert board.swarm.traffic()["sent_bytes"] == 1000
    assert board.leaves("x") == ["unsend x 5"]


@pytest.mark.parametrize("index", [-1, 50, 100])
def test_a_far_request_for_a_chunk_that_is_not_here_is_refused(index):
    board = Board(have=[*range(10), 99])
    site(board, "x")
    assert board.requests("x", index)[-1] == f"x: Nack {index}"


def test_an_origin_that_has_closed_its_offer_gets_no_more_requests():
    board = Board(chunk_bytes=LARGE_BYTES)
    joins(board, "o", ALL, far=True, origin=True), joins(board, "x", [99], far=True)
    for name in "ox":
        board.receives(name, Gateway(KEY, 1, True, "o"))
    board.wait(0.2)
    first = requests(board.offers("o"), "o")[0]
    board.closes("o")
    assert not requests(board.brings("o", first) + board.wait(RTT_S), "o")


def test_a_far_neighbour_gets_one_offer_from_an_origin_and_none_from_a_member():
    for is_origin in (True, False):
        board = Board(have=ALL, origin=is_origin)
        lines = joins(board, "x", far=True) + joins(board, "full", ALL, far=True) + board.wait(1.0)
        assert containing(lines, "Offer") == ["x: Offer"] * is_origin


def test_the_lowest_feeders_are_passed_on_once_to_each_far_neighbour():
    board, _ = lone_gateway()
    names = [f"f{number:02}" for number in range(2 * FEEDERS_MAX)]
    board.receives("x", Feeders(KEY, names[::-1]))
    board.wait(0.5)
    site(board, "y")
    told = [sent for sent in board.messages if isinstance(sent[1], Feeders)]
    assert told == [(name, Feeders(KEY, names[:FEEDERS_MAX])) for name in "xy"]


@pytest.mark.parametrize(
    ("gateway_id", "sender", "is_passed_on"),
    [("g", "x", True), ("g", "a", True), ("distant", "x", True), ("distant", "a", False)],
)
def test_the_requests_of_another_gateway_reach_this_one_in_two_steps(
    gateway_id, sender, is_passed_on
):
    board = Board()
    joins(board, "g"), joins(board, "a"), site(board, "x")
    board.receives("g", Gateway(KEY, 1, False, gateway_id))
    assert ("g: Fetching" in board.receives(sender, Fetching(KEY, [1]))) == is_passed_on


def test_a_node_owes_nothing_to_a_site_that_does_not_fetch():
    board = Board(have=ALL)
    joins(board, "x", range(97), far=True)
    for claim, owed in (
        (Gateway(KEY, 1, False, "y"), 0),
        (Gateway(KEY, 2, True, "x"), 0),
        (Gateway(KEY, 3, False, "x"), 3),
    ):
        board.receives("x", claim)
        assert board.swarm.owed == owed


def test_an_origin_offers_to_other_sites_only_while_its_uplink_has_room():
    board = Board(1000, origin=True)
    assert "x: Offer" in joins(board, "x", far=True)
    planning("a", board).subscribes("a", range(41))
    while board.queued["a"]:
        board.takes("a")
        board.wait(0.05)
        assert not board.neighbour("x").offered
    assert containing(board.wait(1.0), "x: ") == ["x: Offer"]


def test_a_far_neighbour_that_begins_to_request_is_told_what_it_has_missed():
    board = Board()
    joins(board, "a", ALL), site(board, "x")
    assert not containing(board.brings("a", 7, Role.PROBE), "x: Have")
    assert "x: Have 7" in board.requests("x", 7)
