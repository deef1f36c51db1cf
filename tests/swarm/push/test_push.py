"""Push: what a node passes on, to whom, and what may go wrong."""

from __future__ import annotations

from strew.protocol.messages import ChunkArriving, PeerId, Plan, Role
from strew.swarm.layout import FANOUT
from strew.swarm.push.backlog import LOOKAHEAD_MAX, SLOWEST_RATIO
from strew.swarm.push.push import BUSY_MIN
from strew.swarm.state.slots import PIPELINE_MAX
from strew.swarm.state.state import PUSHING_MAX_S
from tests.swarm.board import KEY, Board, containing, plan


def pushed(lines: list[str]) -> list[str]:
    return [line for line in lines if "<<" in line]


# --- owners ---------------------------------------------------------------------------------------


def owner_of(names: str, chunks: int = 100, slots: int = 3) -> Board:
    board = Board(chunks, push_slots=slots)
    for name in names:
        board.joins(name)
    board.joins("o", origin=True)
    return board


def test_an_owner_passes_its_chunk_to_all_and_returns_credit_near_the_end() -> None:
    board = owner_of("abcdefgh", slots=1)
    assert board.begins("o", 5, Role.OWNED) == []
    lines = board.stores("o", 5)
    for _ in range(8):
        copies = len(pushed(lines))
        assert ("o: Passed 5" in lines) == (8 - copies <= int(8 * SLOWEST_RATIO))
        lines += board.sent(pushed(lines)[-1][0], 5)
    assert sorted(line[0] for line in pushed(lines)) == list("abcdefgh")
    assert lines.count("o: Passed 5") == 1, "not: when each has it"


def test_each_chunk_starts_with_another_receiver() -> None:
    board = owner_of("abc")
    first = []
    for chunk in range(3):
        lines = pushed(board.brings("o", chunk, Role.OWNED))
        first.append(lines[0][0])
        for neighbour in "abc":
            board.sent(neighbour, chunk)
    assert sorted(first) == ["a", "b", "c"]


def test_a_receiver_that_has_the_chunk_by_now_is_skipped() -> None:
    board = owner_of("abc")
    board.begins("o", 5, Role.OWNED)
    board.has("b", 5)
    assert sorted(pushed(board.stores("o", 5))) == ["a << 5 copied", "c << 5 copied"]


def test_a_given_chunk_that_is_here_already_is_discarded_and_passed_on() -> None:
    board = owner_of("abc")
    board.brings("a", 5, Role.COPIED)
    board.has("a", 5)
    lines = board.begins("o", 5, Role.OWNED)
    assert lines[0] == "discard o 5"
    assert sorted(pushed(lines)) == ["b << 5 copied", "c << 5 copied"]


def test_a_damaged_chunk_is_not_passed_on() -> None:
    board = owner_of("abcd", slots=1)
    assert len(pushed(board.brings("o", 5, Role.OWNED))) == 1
    board.rots(5)
    lines = [line for neighbour in "abcd" for line in board.sent(neighbour, 5)]
    assert "o: Passed 5" in lines
    assert pushed(lines) == []


# --- mates that come and go, sockets that stay full -----------------------------------------------


def test_a_neighbour_that_joins_afterwards_gets_the_chunk_by_request() -> None:
    board = owner_of("ab")
    board.brings("o", 5, Role.OWNED)
    for neighbour in "ab":
        board.sent(neighbour, 5)
        board.has(neighbour, 5)
    lines = board.joins("c") + board.wait(3.0)
    assert "c: Offer" in lines, "its join tells what it lacks"
    assert board.requests("c", 5) == ["c << 5 served"]


def test_a_receiver_with_a_full_connection_is_skipped_and_served_later() -> None:
    board = owner_of("abcd")
    for chunk in range(10, 17):  # so that it is known how long a send takes
        board.brings("o", chunk, Role.OWNED)
        for neighbour in "abcd":
            board.now += 0.01
            board.sent(neighbour, chunk)
            board.has(neighbour, chunk)
        board.wait(0.05)  # a process that misses its timers is more patient
    lines = board.brings("o", 5, Role.OWNED)
    stuck = lines[0][0]
    assert lines[0].endswith("<< 5 copied")
    for neighbour in "abcd":
        if neighbour != stuck:
            lines += board.sent(neighbour, 5)
    assert "o: Passed 5" in lines, "the credit does not wait for the full socket"
    assert board.slots.pushing == 1
    board.wait(0.6)
    assert (board.slots.pushing, board.slots.detached) == (0, 1), "its slot is free again"
    lines = board.brings("o", 6, Role.OWNED)
    for neighbour in "abcd":
        lines += board.sent(neighbour, 6) if neighbour != stuck else []
    assert f"{stuck} << 6 copied" not in lines, "skipped"
    assert "o: Passed 6" in lines
    lines = board.sent(stuck, 5) + board.wait(3.0)
    assert (board.slots.pushing, board.slots.detached) == (0, 0)
    assert f"{stuck}: Offer" in lines
    assert board.requests(stuck, 6) == [f"{stuck} << 6 served"]


def test_receivers_with_full_connections_do_not_take_all_slots() -> None:
    board = owner_of("abcdefgh")
    for chunk in range(2):
        board.brings("o", chunk, Role.OWNED)
        for _ in range(3):
            for neighbour in "abcdefgh":
                board.sent(neighbour, chunk)
        for neighbour in "abcdefgh":
            board.has(neighbour, chunk)
    lines = board.brings("o", 5, Role.OWNED)
    for _ in range(8):  # only h takes what it is sent
        lines += board.wait(0.4)
        lines += board.sent("h", 5)
    reached = {line[0] for line in lines if line.endswith("5 copied")}
    assert "h" in reached
    assert "o: Passed 5" in lines


# --- plans: none, old, without me -----------------------------------------------------------------


def test_an_owner_in_a_star_follows_the_ring() -> None:
    board = owner_of("abcdx", slots=1)
    board.receives("o", plan("abmcd"))
    lines = board.brings("o", 5, Role.OWNED)
    for _ in range(5):
        lines += board.sent(pushed(lines)[-1][0], 5)
    assert [line[0] for line in pushed(lines)] == ["d", "b", "c", "a", "x"]


def test_an_entry_sends_to_other_groups_first() -> None:
    board = owner_of("abxy", slots=1)
    board.receives("o", plan("mab", "xqr", "yst"))
    lines = board.brings("o", 3, Role.OWNED)  # of stripe 0 everywhere
    for _ in range(3):
        lines += board.sent(pushed(lines)[-1][0], 3)
    assert pushed(lines)[0] == "x << 3 owned", "the next of the chain; x hands it to y"
    assert sorted(pushed(lines)[1:]) == ["a << 3 copied", "b << 3 copied"]


def test_an_entry_of_another_group_returns_no_credit() -> None:
    board = owner_of("bx")
    board.receives("o", plan("xyz", "mbc"))
    lines = board.brings("x", 5, Role.OWNED)
    assert pushed(lines) == ["b << 5 copied"]
    assert not [line for line in lines + board.wait(0.2) if "Passed" in line]


LARGE = [*(f"{n}" for n in range(8)), "m", *(f"{n}" for n in range(9, 40))]
"""A group of 8 stripes, in which m is the second inner node of stripe 0."""


def inner() -> Board:
    board = Board(100)
    board.joins("o", origin=True)
    for name in LARGE:
        if name != "m":
            board.joins(name)
    board.receives("o", plan(LARGE))
    return board


def test_an_inner_node_sends_its_chunks_down_its_branch() -> None:
    board = inner()
    branch = {name for name, _ in sent_to(board.brings("0", 8, Role.OWNED))}
    assert len(branch) == 8
    again = {name for name, _ in sent_to(board.brings("0", 16, Role.OWNED))}
    assert branch == again, "the receivers stay the same"
    for name in branch:
        board.sent(name, 8)
        board.sent(name, 16)
    other = {name for name, _ in sent_to(board.brings("0", 9, Role.OWNED))}
    assert branch == other, "also a chunk that another entry than its stripe's was given"


def test_every_chunk_follows_the_newest_plan() -> None:
    board = inner()
    before = set(board.targets)
    board.targets.clear()
    board.receives("o", plan(LARGE[::-1], version=2))
    board.play(ChunkArriving(PeerId("o"), KEY, 8, Role.OWNED))
    receivers = {name for name, _ in sent_to(board.stores("o", 8))}
    assert receivers == set(board.targets) != before


def test_a_node_without_a_place_passes_on_no_requested_chunk() -> None:
    board = inner()
    board.receives("o", Plan(KEY, 2, "origin", FANOUT, [], -1, -1))
    assert pushed(board.brings("9", 8)) == []
    assert pushed(board.brings("0", 16, Role.OWNED)), "its senders may not know yet"


def test_a_busy_node_serves_no_requests() -> None:
    board = inner()
    board.joins("late")
    for index in range(BUSY_MIN + 3):
        board.brings("0", 8 * index, Role.OWNED)
    assert "late: Nack 0" in board.requests("late", 0)


def test_in_a_star_a_busy_node_serves_requests() -> None:
    board = owner_of("abcdefgh", slots=8)
    board.joins("late")
    for index in range(BUSY_MIN + 3):
        board.brings("o", index, Role.OWNED)
    assert "late: Nack 0" not in board.requests("late", 0)


def test_a_target_that_has_the_chunk_is_skipped() -> None:
    board = inner()
    board.has(board.targets[0], 8)
    receivers = {name for name, _ in sent_to(board.brings("0", 8, Role.OWNED))}
    assert receivers == set(board.targets[1:])


def test_a_copy_goes_no_further() -> None:
    """The tree that brought it brings it to the others, too."""
    board = inner()
    assert pushed(board.brings("0", 8, Role.COPIED)) == []


def test_a_requested_chunk_goes_down_like_a_pushed_one() -> None:
    board = inner()
    branch = {name for name, _ in sent_to(board.brings("0", 16, Role.OWNED))}
    assert {name for name, _ in sent_to(board.brings("9", 8))} == branch
    assert pushed(board.brings("9", 9)) == [], "of another stripe it is a leaf"


def test_in_a_star_requested_chunks_are_not_passed_on() -> None:
    """Nobody waits for it behind this node."""
    board = owner_of("ab")
    board.receives("o", plan("mab"))
    assert pushed(board.brings("a", 3)) == []


def test_receivers_that_take_nothing_delay_no_new_chunk() -> None:
    board = owner_of("abcdefgh", slots=24)
    for chunk in range(LOOKAHEAD_MAX + 4):
        lines = board.brings("o", chunk, Role.OWNED)
        assert f"a << {chunk} copied" in lines, "a working receiver gets every chunk"
        assert f"o: Passed {chunk}" in lines + [
            line for name in "abcdefg" for line in board.sent(name, chunk)
        ]


def sent_to(lines: list[str]) -> list[tuple[str, int]]:
    return [(line.split()[0], int(line.split()[2])) for line in pushed(lines)]


# --- an inner node --------------------------------------------------------------------------------


def entry() -> Board:
    """The first inner node of stripe 0 of a group of 8 stripes; 8, 16, 24 and 32 are the others."""
    board = Board(100)
    names = ["m", *(f"{n}" for n in range(1, 40))]
    board.joins("o", origin=True)
    for name in names[1:]:
        board.joins(name)
    board.receives("o", plan(names))
    return board


def test_only_inner_nodes_are_told_to_pass_a_chunk_on() -> None:
    roles = {
        line.split()[0]: line.split()[3] for line in pushed(entry().brings("o", 8, Role.OWNED))
    }
    assert len(roles) == 7
    assert {name for name, role in roles.items() if role == "owned"} == {"8", "16", "24", "32"}


def test_a_requested_chunk_is_not_passed_on_after_push_has_ended() -> None:
    assert pushed(entry().brings("9", 8)) == []


def test_a_target_whose_link_comes_late_gets_what_it_has_missed() -> None:
    [(late, _), *_] = sent_to(inner().brings("0", 8, Role.OWNED))
    board = inner()
    board.leaves(late)
    board.brings("0", 8, Role.OWNED)
    assert sent_to(board.joins(late)) == [(late, 8)]


def test_a_requested_chunk_returns_no_credit() -> None:
    board = entry()
    board.brings("1", 1, Role.COPIED)
    lines = board.brings("9", 8)
    for name, chunk in sent_to(lines):
        lines += board.sent(name, chunk)
    assert len(pushed(lines)) == 7
    assert not [line for line in lines + board.wait(0.2) if "Passed" in line]


def test_a_given_chunk_of_its_own_stripe_that_is_here_was_passed_on_already() -> None:
    board = entry()
    board.brings("1", 1, Role.COPIED)
    down = sent_to(board.brings("9", 8))
    assert len(down) == 7
    for name, chunk in down:
        board.sent(name, chunk)
    assert board.begins("o", 8, Role.OWNED) == ["o: Passed 8", "discard o 8"]


def test_a_given_chunk_of_another_stripe_that_is_here_is_passed_on_now() -> None:
    board = entry()
    assert pushed(board.brings("9", 9)) == []
    lines = board.begins("o", 9, Role.OWNED)
    assert lines[0] == "discard o 9"
    assert len(pushed(lines)) == 7


def test_a_given_chunk_that_arrives_otherwise_is_passed_on() -> None:
    board = owner_of("abc", slots=24)
    board.has("a", 5)
    board.begins("a", 5, Role.COPIED)
    assert board.begins("o", 5, Role.OWNED) == ["discard o 5"]
    lines = board.stores("a", 5)
    assert sorted(pushed(lines)) == ["b << 5 copied", "c << 5 copied"]
    assert "o: Passed 5" in lines


# --- much to pass on ------------------------------------------------------------------------------


def held_up(fresh: int) -> Board:
    """An inner node of which nobody takes anything, and so many chunks wait."""
    board = inner()
    for turn in range(PIPELINE_MAX + fresh):
        board.brings("0", 8 * (turn + 1), Role.OWNED)
    return board


def offers(lines: list[str]) -> list[str]:
    return [line for line in lines if line.endswith("Offer")]


def test_a_node_with_much_to_pass_on_withdraws_its_offers_when_one_is_used() -> None:
    board = held_up(BUSY_MIN)
    offered = {line.split(":")[0] for line in offers(board.wait(PUSHING_MAX_S + 0.1))}
    assert containing(board.brings("0", 80, Role.OWNED), "Close") == []
    asker = offered.pop()
    lines = board.requests(asker, 8)
    assert f"{asker}: Nack 8" in lines
    assert offered and offered == {line.split(":")[0] for line in lines if line.endswith("Close")}


def late_one(chunks: int) -> Board:
    """An owner of whose mates one took nothing of so many chunks, beyond what is in its pipe."""
    board = owner_of("abcdef", slots=24)
    for chunk in range(chunks):
        board.brings("o", chunk, Role.OWNED)
        for name in "abcde":
            board.sent(name, chunk)
            board.has(name, chunk)
    return board


def what_it_gets(board: Board) -> list[int]:
    """The chunks that the late one is sent from now on, if it takes them."""
    got: list[int] = []
    for _ in range(100):
        for chunk in list(board.neighbour("f").sending):
            got += [c for name, c in sent_to(board.sent("f", chunk)) if name == "f"]
    return got


def test_the_oldest_chunks_for_the_last_receivers_are_given_up() -> None:
    chunks = PIPELINE_MAX + LOOKAHEAD_MAX + 5
    assert what_it_gets(late_one(chunks)) == list(range(chunks - LOOKAHEAD_MAX, chunks))


def test_new_chunks_go_before_those_for_the_last_receivers() -> None:
    board = owner_of("abcdef", slots=24)
    for chunk in range(PIPELINE_MAX + 2):
        board.brings("o", chunk, Role.OWNED)
        for name in "abcde" if chunk < PIPELINE_MAX + 1 else "":
            board.sent(name, chunk)
            board.has(name, chunk)
    for chunk in range(10, 10 + PIPELINE_MAX):  # the last of these waits for all
        board.brings("o", chunk, Role.OWNED)
    first = next(iter(board.neighbour("f").sending))
    assert ("f", 11) in sent_to(board.sent("f", first))


# --- a chunk overtakes its sender's Join ----------------------------------------------------------


def test_a_chunk_before_its_senders_join_is_passed_on_and_its_credit_returned() -> None:
    board = Board(100)
    board.joins("a")
    assert board.begins("o", 5, Role.OWNED) == []
    assert pushed(board.stores("o", 5)) == ["a << 5 copied"]
    board.joins("o", origin=True)
    assert "o: Passed 5" in board.wait(0.2)


def test_a_chunk_whose_sender_joins_while_it_arrives_is_not_timed() -> None:
    board = Board(100)
    board.begins("o", 5, Role.COPIED)
    board.joins("o", origin=True)
    board.stores("o", 5)
    assert 5 in board.swarm.have and board.neighbour("o").received_rate == 0.0


def test_a_chunk_before_its_senders_join_that_is_here_is_discarded() -> None:
    board = Board(100, have={5})
    assert board.begins("o", 5, Role.OWNED) == ["discard o 5"]
