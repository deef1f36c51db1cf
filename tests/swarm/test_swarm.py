"""A swarm from outside: neighbours, completion, plans, invalid messages, reports."""

from __future__ import annotations

import pytest

from strew.protocol.messages import Ban, ChunksFound, Role
from strew.swarm.misbehaviour import DUPLICATES_CORRECTED, DUPLICATES_MAX
from strew.swarm.push.parents import SILENT_S
from strew.swarm.state.timing import TICK_S
from strew.telemetry.protocol import Downlink, Uplink
from strew.telemetry.timeline import LinkStates
from tests.swarm.board import ALL, KEY, Board, containing, fed, pulling

# --- neighbours and their haves -------------------------------------------------------------------


@pytest.mark.parametrize("index", [-1, 100, 1 << 40])
def test_a_have_out_of_range_bans_its_sender(index: int) -> None:
    board = Board()
    board.joins("a")
    assert board.has("a", 3, index) == ["drop a"]
    assert board.drops == [("a", Ban.BREACH)]


# --- the end --------------------------------------------------------------------------------------


def test_completion_is_reported_once_and_everybody_gets_the_last_have() -> None:
    board = Board(20, have=range(19))
    board.joins("seed", ALL)
    board.joins("a")
    board.begins("b", 19)
    lines = board.stores("b", 19)
    assert lines.count("completed") == 1
    assert {"a: Have 19", "seed: Have 19"} <= set(lines)
    assert "completed" not in board.wait(5.0)


def test_an_artifact_without_chunks_is_complete() -> None:
    board = Board(0)
    assert board.swarm.have.complete
    assert board.joins("a") == []
    assert board.offers("a") == []
    assert board.requests("a", 0) == ["a: Nack 0"]
    assert board.wait(1.0) == []


def test_chunks_found_on_this_machine_are_announced() -> None:
    board = Board(3)
    board.joins("a", {2})
    board.offers("a")
    lines = board.play(ChunksFound(KEY, (0, 1, 2)))
    assert {"a: Cancel 2", "a: Have 0 1 2", "completed"} <= set(lines)


def test_a_download_fetches_a_damaged_chunk_again() -> None:
    board = Board(3, have={0, 1})
    board.joins("a", {0, 1})
    board.rots(1)
    assert board.offers("a") == ["a: Request 1"]
    board.brings("a", 1)
    assert "completed" in board.play(ChunksFound(KEY, (2,)))


@pytest.mark.parametrize("found", [(), (2,)], ids=["opened complete", "completed"])
def test_a_swarm_that_was_complete_takes_no_chunk_after_damage(found: tuple[int, ...]) -> None:
    """The store would refuse it, until a repair has opened its copy."""
    board = Board(3, have=set(range(3)) - set(found))
    board.joins("a", ALL)
    board.play(ChunksFound(KEY, found))
    assert board.rots(1) == []
    assert not board.swarm.have.complete
    assert containing(board.offers("a") + board.wait(30.0), "Request") == []
    assert board.begins("a", 1, Role.PROBE) == ["discard a 1"]


def test_a_complaint_about_a_bad_chunk_makes_its_sender_check_the_disk() -> None:
    board = Board(have={1})
    board.joins("a")
    assert containing(board.complains("a", 1), "recheck") == ["recheck 1"]
    assert containing(board.complains("a", 2), "recheck") == []
    assert containing(board.complains("a", 1 << 40), "recheck") == []


# --- joining and leaving --------------------------------------------------------------------------


def test_a_peer_that_sends_leave_is_no_neighbour() -> None:
    board = Board(have={1})
    board.joins("a")
    board.says_leave("a")
    assert not board.swarm.neighbours
    assert board.requests("a", 1) == [], "messages after it are nobody's"


def test_chunks_of_a_peer_that_joins_again_count_once() -> None:
    board = Board(3)
    board.joins("a", {0})
    board.joins("a", {0})
    assert board.swarm.unavailable == 0b110
    board.leaves("a")
    assert board.swarm.unavailable == 0b111


def test_messages_of_strangers_are_ignored() -> None:
    board = Board(have=ALL)
    assert board.requests("x", 1) == []
    assert board.has("x", 1) == []
    assert board.leaves("x") == []


# --- chunks that are not wanted -------------------------------------------------------------------


@pytest.mark.parametrize("index", [-1, 100])
def test_a_chunk_out_of_range_is_discarded(index: int) -> None:
    board = Board()
    board.joins("a")
    assert board.begins("a", index) == [f"discard a {index}"]


def test_a_chunk_that_is_here_is_discarded_and_counted() -> None:
    board = Board(have={1})
    board.joins("a", {1})
    assert board.begins("a", 1) == ["discard a 1"]
    assert board.swarm.traffic()["duplicate_bytes"] == 1000


def test_an_unrequested_chunk_that_is_arriving_already_is_discarded() -> None:
    board = Board()
    board.joins("a", {1})
    board.joins("b", {1})
    assert board.begins("a", 1, Role.PROBE) == []
    assert board.begins("b", 1, Role.PROBE) == ["discard b 1"]


def test_a_peer_that_sends_only_duplicates_is_banned() -> None:
    board = Board(have={1})
    board.joins("a", {1})
    for _ in range(DUPLICATES_MAX):
        board.begins("a", 1)
    assert board.drops == []
    board.begins("a", 1)
    assert [name for name, _ in board.drops] == ["a"]


def test_a_peer_that_sends_duplicates_is_told_what_is_here() -> None:
    board = Board(20, credit=1)
    board.joins("a", ALL)
    board.joins("b", ALL)
    for chunk in range(10):
        board.brings("a", chunk)
    answers = [board.begins("b", chunk, Role.PROBE) for chunk in range(DUPLICATES_CORRECTED + 1)]
    assert answers[-2:] == [
        ["b: Have 0 1 2 3 4 5 6 7 8 9", f"discard b {DUPLICATES_CORRECTED - 1}"],
        [f"discard b {DUPLICATES_CORRECTED}"],
    ]
    assert "Have" not in str(answers[:-2]), "one comes by chance"


def test_a_useful_chunk_forgives_duplicates() -> None:
    board = Board(have={1})
    board.joins("a", ALL)
    for chunk in range(2, 10):
        for _ in range(DUPLICATES_MAX // 2):
            board.begins("a", 1)
        board.brings("a", chunk, Role.PROBE)
    assert board.drops == []


# --- clocks ---------------------------------------------------------------------------------------


def test_a_swarm_without_neighbours_needs_no_ticks() -> None:
    assert Board().swarm.deadline() is None


def test_a_fetching_swarm_needs_ticks_and_a_seed_among_seeds_none() -> None:
    board = Board(fit=False)
    board.joins("a", ALL)
    assert board.swarm.deadline() == board.now + TICK_S
    seed = Board(have=ALL)
    seed.joins("a", ALL)
    seed.wait(2.0)
    assert seed.swarm.deadline() is None


def test_the_snapshot_is_plain_data() -> None:
    board = Board(have={1})
    board.joins("a", zone="z")
    board.requests("a", 1)
    seen = board.swarm.snapshot()
    assert seen["have_chunks"] == 1 and seen["chunk_count"] == 100
    assert seen["neighbours"][0]["sending"] == 1
    assert seen["neighbours"][0]["zone"] == "z"


def test_received_bytes_are_counted_by_source() -> None:
    board = Board()
    board.joins("o", origin=True)
    board.joins("a", {2})
    board.brings("o", 1, Role.PROBE)
    board.brings("a", 2, Role.PROBE)
    assert board.swarm.traffic() == {
        "received_bytes": 2000,
        "received_origin_bytes": 1000,
        "duplicate_bytes": 0,
        "sent_bytes": 0,
        "received_saved_bytes": 0,
        "sent_saved_bytes": 0,
    }


def link_states(board: Board) -> LinkStates:
    return board.swarm.link_states(board.now)


def test_without_neighbours_the_downlink_is_starting() -> None:
    board = Board()
    assert link_states(board) == LinkStates(Downlink.STARTING, Uplink.UNWANTED, 100, awaiting=True)


def test_chunks_that_only_the_origin_has_cannot_be_requested() -> None:
    board = pulling()
    board.joins("o", origin=True)
    assert link_states(board) == LinkStates(Downlink.NOWHERE, Uplink.UNWANTED, 0, awaiting=True)
    board.joins("a", {1, 2})
    assert link_states(board)[0] is Downlink.UNOFFERED


def test_the_downlink_from_offer_to_chunk() -> None:
    board = pulling()
    board.joins("a", {1})
    board.joins("b", {2})
    assert link_states(board).down is Downlink.UNOFFERED
    [request] = board.offers("a")
    index = int(request.split()[2])
    assert link_states(board).down is Downlink.ASKED and not link_states(board).awaiting
    board.begins("a", index)
    assert link_states(board).down is Downlink.RECEIVING
    board.stores("a", index)
    assert link_states(board).down is Downlink.UNOFFERED


def test_expected_chunks_cannot_be_requested() -> None:
    board = fed()
    board.streams("q", 1)
    board.joins("a", {3})
    assert link_states(board).down is Downlink.RECEIVING, "a run has just come"
    board.wait(0.1)
    assert link_states(board).down is Downlink.NOWHERE
    board.wait(1.5 * SILENT_S)
    assert link_states(board).down is Downlink.UNOFFERED, "the stream stands still"


def test_a_complete_node_is_finishing() -> None:
    board = Board(have=ALL)
    board.joins("a", ALL)
    assert link_states(board) == LinkStates(Downlink.FINISHING, Uplink.UNWANTED)


def test_the_uplink_sends_or_is_unanswered_or_unwanted() -> None:
    board = pulling(have={1, 2})
    assert link_states(board).up is Uplink.UNWANTED, "nobody is there"
    board.joins("a", {1, 2, 3})
    assert link_states(board).up is Uplink.UNWANTED
    board.joins("b", {1})
    assert link_states(board).up is Uplink.UNANSWERED
    board.requests("b", 2)
    assert link_states(board).up is Uplink.SENDING
    board.sent("b", 2)
    board.has("b", 2)
    assert link_states(board).up is Uplink.UNWANTED


def test_asking_for_link_states_changes_nothing() -> None:
    boards = [Board(have={1}) for _ in range(2)]
    for board in boards:
        board.joins("o", origin=True)
        board.joins("a", {2, 3})
    for _ in range(5):
        link_states(boards[0])
    played = [board.offers("a") + board.wait(3.0) for board in boards]
    assert played[0] == played[1]
