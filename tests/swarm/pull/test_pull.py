"""Pull: offers, requests, renewals, and neighbours that are slow, stall or send bad chunks."""

from __future__ import annotations

import pytest

from strew.protocol.messages import Ban, Role
from strew.swarm.pull.pull import (
    FAR_AHEAD_MAX,
    STALL_DEFAULT_S,
    STALLS_MAX,
)
from strew.swarm.pull.serving import NO_OFFER_S, STREAK_MAX
from strew.swarm.state.timing import REQUEST, SECOND_REQUEST, TICK_MAX_S, TICK_S, TIMED_MIN
from tests.swarm.board import ALL, Board, pulling


def requests_in(lines: list[str]) -> list[tuple[str, int]]:
    """(sender, chunk) of every request and renewal."""
    return [
        (line.split(":")[0], int(line.split()[2]))
        for line in lines
        if "Request" in line or "Renew" in line
    ]


# --- the uploader ---------------------------------------------------------------------------------


def test_a_neighbour_that_lacks_something_gets_an_offer_and_the_chunk_it_names() -> None:
    board = Board(have={1, 2})
    assert board.joins("a") == ["a: Offer"]
    assert board.requests("a", 2) == ["a << 2 served"]


def test_offers_are_withdrawn_without_free_slots_and_made_again() -> None:
    board = Board(have=ALL, slots=2)
    for name in "abc":
        assert board.joins(name) == [f"{name}: Offer"]
    assert board.requests("a", 1) == ["a << 1 served"]
    assert board.requests("b", 1) == ["b << 1 served", "c: Close"]
    assert board.requests("c", 1) == ["c: Nack 1"], "it crossed with the Close"
    board.wait(2 * NO_OFFER_S)
    assert board.sent("a", 1) == ["a: Offer", "c: Offer"]


def test_a_renewal_continues_without_a_gap() -> None:
    board = Board(have=ALL, slots=1)
    board.joins("a")
    board.joins("b")
    board.requests("a", 1)
    assert board.renews("a", 2) == ["a << 2 served"], "right after the running one"
    assert board.renews("a", 3) == ["a: Nack 3"], "one in advance is enough"
    assert board.sent("a", 1) == [], "the slot goes on to chunk 2; b waits"


def test_a_run_ends_after_64_chunks_if_others_wait() -> None:
    board = Board(1000, have=ALL, slots=1)
    board.joins("a")
    board.joins("b")
    board.requests("a", 0)
    for chunk in range(1, STREAK_MAX):
        assert board.renews("a", chunk) == [f"a << {chunk} served"]
        board.sent("a", chunk - 1)
    assert board.renews("a", STREAK_MAX) == [f"a: Nack {STREAK_MAX}"]
    assert board.sent("a", STREAK_MAX - 1) == ["b: Offer"], "a is quiet for a moment: b's turn"


def test_a_run_continues_if_nobody_else_waits() -> None:
    board = Board(1000, have=ALL, slots=1)
    board.joins("a")
    board.requests("a", 0)
    for chunk in range(1, 2 * STREAK_MAX):
        assert board.renews("a", chunk) == [f"a << {chunk} served"]
        board.sent("a", chunk - 1)


def test_a_refusal_is_not_repeated_endlessly() -> None:
    """Asked for what it does not have, and asked again at once forever."""
    board = Board(have={1}, slots=1)
    lines = board.joins("a")
    refusals = 0
    for _ in range(100):
        if "a: Offer" in lines:
            assert board.requests("a", 9) == ["a: Nack 9"]
            refusals += 1
        lines = board.wait(0.01)
    assert 2 <= refusals <= 1.0 / NO_OFFER_S, "in one second"


@pytest.mark.parametrize("index", [-1, 100, 1 << 40])
def test_a_request_with_an_index_out_of_range_is_refused(index: int) -> None:
    board = Board(have=ALL)
    board.joins("a")
    assert board.requests("a", index) == [f"a: Nack {index}"]


def test_a_chunk_requested_twice_is_sent_once() -> None:
    board = pulling(have=ALL)
    board.joins("a")
    board.requests("a", 1)
    assert board.requests("a", 1) == []


def test_a_cancelled_chunk_leaves_the_queue() -> None:
    board = Board(have=ALL)
    board.joins("a")
    board.requests("a", 1)
    board.renews("a", 2)
    assert board.cancels("a", 2) == ["unsend a 2"]
    assert board.not_sent("a", 2) == []
    assert board.sent("a", 1) == ["a: Offer"]
    assert board.slots.serving == 0


# --- the receiver ---------------------------------------------------------------------------------


def test_credit_limits_open_requests() -> None:
    board = Board(credit=2)
    for name in "abc":
        board.joins(name, ALL)
    assert len(requests_in(board.offers("a"))) == 1
    assert len(requests_in(board.offers("b"))) == 1
    assert board.offers("c") == [], "parked"
    [chunk] = board.requested("a")
    lines = requests_in(board.begins("a", chunk))
    assert lines[0][0] == "a", "its running chunk is renewed: no pace is known yet"
    assert board.neighbour("c").offers


def test_a_withdrawn_offer_is_not_answered() -> None:
    board = pulling(credit=1)
    board.joins("a", {1, 2})
    board.joins("b", {3})
    assert board.offers("b") == ["b: Request 3"]
    assert board.offers("a") == board.closes("a") == []
    assert board.begins("b", 3) == [], "there is credit again"


def test_no_chunk_is_requested_twice() -> None:
    board = pulling()
    board.joins("a", {4})
    board.joins("b", {4})
    assert board.offers("a") == ["a: Request 4"]
    assert board.offers("b") == []


def test_the_rarest_of_a_few_chunks_is_requested() -> None:
    board = Board(4)
    board.joins("x", {0, 1, 2})
    board.joins("y", {0, 1, 2})
    board.joins("a", ALL)
    assert requests_in(board.offers("a")) == [("a", 3)]


def test_a_slow_answerer_is_not_renewed_while_another_offers() -> None:
    """A slow machine's requests wait behind its own payload: three runs with such ones would take
    all the credit there is, and leave the downlink idle."""
    board = Board(credit=1)
    for name in "ab":
        board.joins(name, ALL)
    [(_, first)] = requests_in(board.offers("a"))
    assert board.offers("b") == []
    board.wait(0.2)
    [(sender, _)] = requests_in(board.begins("a", first))
    assert sender == "b"


def test_a_slow_answerer_is_renewed_if_nobody_else_offers() -> None:
    board = Board(credit=1)
    board.joins("a", ALL)
    [(_, first)] = requests_in(board.offers("a"))
    board.wait(0.2)
    [(sender, _)] = requests_in(board.begins("a", first))
    assert sender == "a"


def test_answer_times_count_from_the_end_of_the_last_chunk() -> None:
    board = Board()
    board.joins("a", ALL)
    [(_, first)] = requests_in(board.offers("a"))
    [(_, second)] = requests_in(board.begins("a", first))
    board.wait(0.5)
    board.stores("a", first)
    board.begins("a", second)
    assert board.neighbour("a").answer_s == 0.0


def test_the_quickest_neighbour_is_asked_first() -> None:
    """Not the one that sends most quickly once it starts."""
    board = pulling(credit=1)
    board.joins("quick", {1, 2})
    board.joins("prompt", {3, 4})
    board.joins("busy", {5})
    for name, answers_s, takes_s in (("quick", 0.4, 0.01), ("prompt", 0.0, 0.05)):
        [(_, index)] = requests_in(board.offers(name))
        board.wait(answers_s)
        [(_, renewed)] = requests_in(board.begins(name, index))
        board.wait(takes_s)
        board.stores(name, index)
        board.refuses(name, renewed)
    [(_, index)] = requests_in(board.offers("busy"))
    assert board.offers("quick") == board.offers("prompt") == []
    assert [name for name, _ in requests_in(board.refuses("busy", index))] == ["prompt"]
    assert board.neighbour("quick").received_rate > board.neighbour("prompt").received_rate


AHEAD = ("ahead1", "ahead2", "ahead3", "ahead4", "ahead5")


def beside_quick_ones(*, credit: int = 3) -> Board:
    """Node m has 10 chunks of 200, three others as many, and five are far ahead of it."""
    board = pulling(200, have=range(10), credit=credit)
    for number, name in enumerate(("like1", "like2", "like3")):
        board.joins(name, range(10 + 10 * number, 20 + 10 * number))
    for name in AHEAD:
        board.joins(name, range(100))
    board.wait(TICK_S)
    return board


def test_neighbours_far_ahead_use_no_credit() -> None:
    board = beside_quick_ones(credit=1)
    assert requests_in(board.offers("like1")) and requests_in(board.offers("ahead1"))
    assert requests_in(board.offers("like2")) == [] and requests_in(board.offers("ahead2"))


def test_few_neighbours_far_ahead_are_asked_at_once() -> None:
    board = beside_quick_ones()
    for name in AHEAD:
        for _, index in requests_in(board.offers(name)):
            board.begins(name, index)
    busy = [n.id for n in board.swarm.incoming.senders()]
    assert busy == list(AHEAD[:FAR_AHEAD_MAX])
    assert requests_in(board.offers("like1")), "they leave the credit for others"


@pytest.mark.parametrize("pushes", [False, True])
def test_no_run_is_renewed_while_too_many_far_ahead_send(pushes: bool) -> None:
    board = beside_quick_ones()
    runs = [requests_in(board.offers(name))[0] for name in AHEAD[:FAR_AHEAD_MAX]]
    if pushes:
        board.begins(AHEAD[-1], 99, Role.PROBE)
    assert bool(requests_in(board.begins(*runs[0]))) is not pushes


def test_a_long_chunk_is_renewed_shortly_before_its_end() -> None:
    board = Board()
    board.joins("a", ALL)
    [(_, first)] = requests_in(board.offers("a"))
    [(_, second)] = requests_in(board.begins("a", first))
    board.wait(0.9)  # so it takes 0.9 s
    board.stores("a", first)
    assert requests_in(board.begins("a", second)) == []
    assert requests_in(board.wait(0.4)) == []
    assert [sender for sender, _ in requests_in(board.wait(0.45))] == ["a"]


@pytest.mark.parametrize(("chunk_s", "tick_s"), [(0.0, TICK_S), (0.5, 0.25), (3.0, TICK_MAX_S)])
def test_a_swarm_sleeps_longer_where_chunks_take_longer(chunk_s: float, tick_s: float) -> None:
    board = pulling()
    board.joins("a", ALL)
    board.begins("a", 0, Role.PROBE)
    board.wait(chunk_s)
    board.stores("a", 0)
    board.wait(board.swarm.deadline() - board.now)
    assert board.swarm.deadline() - board.now == pytest.approx(tick_s, abs=1e-3)


def test_pushed_chunks_are_not_renewed() -> None:
    board = Board()
    board.joins("a", ALL)
    assert requests_in(board.begins("a", 1, Role.PROBE)) == []


def test_a_chunk_arriving_by_push_is_cancelled_elsewhere() -> None:
    board = pulling()
    board.joins("a", {1})
    board.joins("b")
    board.offers("a")
    assert board.begins("b", 1, Role.PROBE) == ["a: Cancel 1"]


# --- locality -------------------------------------------------------------------------------------


def test_another_zone_is_asked_only_for_what_this_one_lacks() -> None:
    board = Board(4, zone="here")
    board.joins("n", {0, 1, 2}, zone="here")
    board.joins("f", ALL, zone="there")
    assert requests_in(board.offers("f")) == [("f", 3)]
    assert board.offers("f") == []


def test_this_zone_is_asked_first_and_the_origin_last() -> None:
    board = pulling(100, zone="here", credit=1)
    board.joins("f", ALL, zone="there")
    board.joins("o", origin=True, zone="here")
    board.joins("n", set(range(90)), zone="here")
    board.joins("p", {95}, zone="here", fit=False)
    [(_, chunk)] = requests_in(board.offers("p"))
    assert chunk == 95
    assert board.offers("o") == board.offers("f") == board.offers("n") == []
    assert [sender for sender, _ in requests_in(board.begins("p", 95))] == ["n"]


def test_the_origin_is_asked_only_for_what_nobody_else_has() -> None:
    board = Board(4)
    board.joins("o", origin=True)
    board.joins("n", {0, 1, 2})
    assert requests_in(board.offers("o")) == [("o", 3)]


# --- slow, stalled, vanished ----------------------------------------------------------------------


def stalled_board() -> tuple[Board, int]:
    """a has begun to send a chunk that b has as well; some came from b before."""
    board = Board(credit=1)
    board.joins("a", set(range(50)))
    board.joins("b", ALL)
    for chunk in range(60, 64):
        board.begins("b", chunk)
        board.now += 0.1
        board.stores("b", chunk)
    board.refuses("b", next(iter(board.requested("b")), 0))
    [(_, chunk)] = requests_in(board.offers("a"))
    board.begins("a", chunk)
    return board, chunk


def late_chunk_board() -> Board:
    """a began to push chunk 1, which is late by now."""
    board = pulling()
    board.joins("a", {1})
    board.begins("a", 1, Role.PROBE)
    board.wait(STALL_DEFAULT_S + 2 * TICK_S)
    return board


def test_a_late_chunk_that_one_neighbour_refuses_is_requested_from_the_next_at_once() -> None:
    board = late_chunk_board()
    for name in "bc":
        board.joins(name, {1})
    assert board.offers("b") == ["b: Request 1"]
    assert board.offers("c") == []
    assert board.refuses("b", 1) == ["c: Request 1"]


def test_a_late_chunk_is_not_requested_from_the_neighbour_that_is_sending_it() -> None:
    board = Board()
    for name, index in (("a", 1), ("b", 2)):  # both are late, so no stall is counted
        board.joins(name, {index})
        board.begins(name, index, Role.PROBE)
    board.wait(2 * STALL_DEFAULT_S + 2 * TICK_S)
    assert board.offers("a") == []


def test_what_a_late_sender_has_is_requested_from_the_origin_at_once() -> None:
    board = Board()
    board.joins("o", origin=True)
    board.joins("a", ALL)
    assert board.offers("o") == []
    board.begins("a", 1)
    assert requests_in(board.wait(STALL_DEFAULT_S - TICK_S)) == []
    assert [name for name, _ in requests_in(board.wait(3 * TICK_S))] == ["o"]
    assert board.neighbour("a").unreliable, "so not only the late chunk is requested there"


def test_a_neighbour_is_shunned_after_three_stalls() -> None:
    board, _ = stalled_board()
    board.wait(30.0)
    assert (board.drops, board.swarm.shunned_count) == ([], 1)
    assert board.neighbour("a").stalls >= STALLS_MAX


def test_a_stalled_neighbour_is_kept_if_nobody_else_has_the_chunk() -> None:
    board = Board()
    board.joins("a", {1})
    board.offers("a")
    board.begins("a", 1)
    board.wait(60.0)
    assert board.drops == []
    assert board.neighbour("a").stalls >= STALLS_MAX


def test_no_peer_is_shunned_if_all_stall() -> None:
    board = Board(credit=2)
    for name in "abc":
        board.joins(name, ALL)
    for sender, chunk in requests_in(board.offers("a") + board.offers("b")):
        board.begins(sender, chunk)
    board.wait(60.0)
    assert board.swarm.shunned_count == 0


def test_a_neighbour_that_stalls_while_others_send_is_shunned() -> None:
    board = Board(credit=4)
    for name in "abc":
        board.joins(name, ALL)
    for _ in range(TIMED_MIN):  # so that it is known how long a chunk takes
        board.brings("c", dict(requests_in(board.offers("c")))["c"])
    chunks = dict(requests_in(board.offers("a") + board.offers("b")))
    for sender, chunk in chunks.items():
        board.begins(sender, chunk)
    for _ in range(STALLS_MAX + 1):
        board.wait(3.0)
        [(_, chunk)] = requests_in(board.offers("c"))[:1] or [("c", 0)]
        board.brings("c", chunk)
    assert min(board.neighbour(name).stalls for name in "ab") >= STALLS_MAX


def test_no_stall_counts_before_the_pace_is_known() -> None:
    """A thin link that all of them share: some come, and the others take long."""
    board = Board(credit=3)
    for name in "abc":
        board.joins(name, ALL)
    chunks = dict(requests_in(board.offers("a") + board.offers("b") + board.offers("c")))
    for sender, chunk in chunks.items():
        board.begins(sender, chunk)
    for _ in range(STALLS_MAX + 1):
        board.wait(3 * STALL_DEFAULT_S + 0.5)
        [(_, chunk)] = requests_in(board.offers("c"))[:1] or [("c", chunks["c"])]
        board.brings("c", chunk)
    assert board.drops == []
    assert board.neighbour("a").stalls == board.neighbour("b").stalls == 0


def test_chunks_may_take_longer_if_more_arrive_at_once() -> None:
    """A thin link that one had for itself, and then four share."""
    usual_s = 0.8 * STALL_DEFAULT_S
    board = Board(credit=9)
    for name in "abcde":
        board.joins(name, ALL)
    for _ in range(TIMED_MIN):
        [(_, chunk)] = requests_in(board.offers("e"))
        board.begins("e", chunk)
        board.wait(usual_s)
        board.stores("e", chunk)
        board.refuses("e", next(iter(board.requested("e")), 0))
    under_way = set()
    for name in "abcd":
        [(_, chunk)] = requests_in(board.offers(name))
        board.begins(name, chunk)
        under_way.add(chunk)
    board.joins("f", under_way)
    board.offers("f")
    early = dict(requests_in(board.wait(SECOND_REQUEST.ratio * usual_s + 1.0)))
    assert "f" not in early, "each has a quarter of the link"
    late = dict(requests_in(board.wait(3 * SECOND_REQUEST.ratio * usual_s)))
    assert late["f"] in under_way


def test_the_first_chunk_over_a_slow_link_is_not_stalled() -> None:
    """4 MiB over 1 MB/s: nothing was timed yet, and the renewal waits behind it."""
    board = Board()
    board.joins("a", ALL)
    board.joins("b", ALL)
    [(_, chunk)] = requests_in(board.offers("a"))
    board.begins("a", chunk)
    board.wait(4.2)
    assert board.drops == []
    assert board.neighbour("a").stalls == 0


def test_an_unanswered_request_is_repeated_elsewhere() -> None:
    board = pulling()
    board.joins("a", {1})
    board.offers("a")
    board.joins("b", {1})
    assert board.offers("b") == []
    lines = board.wait(REQUEST.spare_s + 0.2)
    assert lines[0] == "a: Cancel 1"
    assert requests_in(lines) == [("b", 1)]


def test_a_neighbour_that_offers_and_never_sends_is_asked_only_as_a_last_resort() -> None:
    board = Board()
    board.joins("a", ALL)
    board.joins("b", ALL)
    for _ in range(STALLS_MAX):
        assert len(requests_in(board.offers("a"))) == 1
        board.wait(REQUEST.spare_s + 0.2)
    assert requests_in(board.offers("a")) == []
    assert [name for name, _ in requests_in(board.leaves("b"))] == ["a"]
    assert board.drops == []


def test_a_lost_neighbours_chunks_are_requested_elsewhere() -> None:
    board = pulling()
    board.joins("a", {1, 2})
    board.joins("b", {1, 2})
    [(_, first)] = requests_in(board.offers("a"))
    board.begins("a", first)
    board.offers("b")
    lines = board.leaves("a")
    assert [sender for sender, _ in requests_in(lines)] == ["b"]
    assert {c for _, c in requests_in(lines + board.offers("b"))} == {1, 2}


def test_a_lost_receiver_frees_its_slot() -> None:
    board = Board(have=ALL, slots=1)
    board.joins("a")
    board.joins("b")
    board.requests("a", 1)
    assert board.leaves("a") == ["unsend a 1", "b: Offer"]
    assert board.slots.serving == 0


def test_an_aborted_chunk_is_requested_again() -> None:
    board = pulling()
    board.joins("a", {1})
    board.offers("a")
    board.begins("a", 1)
    board.aborts("a", 1)
    assert board.offers("a") == ["a: Request 1"]


# --- liars ----------------------------------------------------------------------------------------


def test_a_sender_is_banned_at_its_second_bad_chunk() -> None:
    board = pulling()
    board.joins("a", {1, 2, 3})
    board.joins("b", {1, 2, 3})
    [(_, first)] = requests_in(board.offers("a"))
    board.begins("a", first)
    lines = board.corrupts("a", first)
    assert f"a: BadChunk {first}" in lines and board.drops == []
    [second] = board.requested("a") or [None]
    if second is None:
        [(_, second)] = requests_in(board.offers("a"))
    board.begins("a", second)
    lines = board.corrupts("a", second)
    assert f"a: BadChunk {second}" in lines and "drop a" in lines
    assert board.drops == [("a", Ban.BAD_CHUNKS)]


def test_a_bad_chunk_is_not_requested_from_its_sender_again() -> None:
    board = pulling()
    board.joins("a", {1})
    board.offers("a")
    board.begins("a", 1)
    board.corrupts("a", 1)
    assert board.offers("a") == []
    board.joins("b", {1})
    assert board.offers("b") == ["b: Request 1"]


# --- the end --------------------------------------------------------------------------------------


def last_chunk_board() -> Board:
    """Only chunk 9 is missing; a was asked for it and does not hurry, b offers."""
    board = Board(10, have=range(9))
    board.joins("a", ALL)
    board.joins("b", ALL)
    assert board.offers("a") == ["a: Request 9"]
    assert board.offers("b") == []
    return board


def test_the_last_chunk_is_requested_from_a_second_neighbour() -> None:
    board = last_chunk_board()
    assert requests_in(board.wait(0.2)) == []
    assert board.wait(0.3) == ["b: Request 9"], "insurance"
    assert board.wait(0.4) == [], "of one more, not of all"


def test_the_later_copy_in_the_endgame_is_cancelled() -> None:
    board = last_chunk_board()
    board.wait(0.5)
    board.begins("b", 9)
    lines = board.stores("b", 9)
    assert "a: Cancel 9" in lines
    assert lines[-1] == "completed"


def test_the_endgame_keeps_the_copy_that_comes_first() -> None:
    board = last_chunk_board()
    board.wait(0.5)
    assert board.begins("a", 9) == []
    assert board.begins("b", 9) == [], "both come: the first wins"
    board.stores("b", 9)
    board.stores("a", 9)
    assert board.swarm.traffic()["duplicate_bytes"] == 1000


def test_no_chunk_is_requested_twice_before_the_endgame() -> None:
    board = pulling(100)
    board.joins("a", ALL)
    board.joins("b", ALL)
    board.offers("a")
    board.offers("b")
    [chunk] = board.requested("a")
    board.wait(0.9)
    board.offers("b")
    assert chunk not in board.requested("b")
