"""The queue of rumours."""

from strew.discovery.gossip.outbox import (
    RUMOURS_MAX,
    SENT_MAX,
    RumourQueue,
    SendOrder,
    retransmits,
)
from strew.discovery.gossip.protocol import wire_bytes
from tests.discovery.gossip.makers import held, member, named_rumour, publication

ROOM = 10_000


def test_a_rumour_is_sent_a_multiple_of_the_logarithm_of_the_members() -> None:
    queue = RumourQueue()
    queue.push("a", member(1), SendOrder.FIRST)
    limit = retransmits(100, SendOrder.FIRST)
    assert limit == 9
    for _ in range(limit):
        assert queue.fill(ROOM, 100) == (member(1),)
    assert queue.fill(ROOM, 100) == ()
    assert len(queue) == 0 and not queue.has_urgent


def test_the_number_of_retransmissions_is_bounded_at_both_ends() -> None:
    assert retransmits(0, SendOrder.FIRST) == 1
    assert retransmits(10**12, SendOrder.FIRST) == SENT_MAX


def test_publications_are_sent_most_often_and_holdings_least() -> None:
    often = [retransmits(1000, priority) for priority in SendOrder]
    assert often[0] > often[1] >= often[2] >= often[3] > often[4]


def test_rumours_are_sent_by_priority_and_then_the_least_sent_first() -> None:
    queue = RumourQueue()
    queue.push("held", held(1), SendOrder.LAZY)
    queue.push("new", member(2), SendOrder.SOON)
    queue.push("old", member(3), SendOrder.FIRST)
    assert queue.fill(wire_bytes(member(3)), 1000) == (member(3),)
    queue.push("urgent", member(4), SendOrder.FIRST)
    assert queue.fill(ROOM, 1000) == (member(4), member(3), member(2), held(1))


def test_a_new_rumour_replaces_the_older_one_on_its_subject() -> None:
    queue = RumourQueue()
    queue.push("a", member(1, 1), SendOrder.SOON)
    queue.fill(ROOM, 1000)
    queue.push("a", member(1, 2), SendOrder.FIRST)
    assert queue.fill(ROOM, 1000) == (member(1, 2),)
    assert len(queue) == 1


def test_a_rumour_that_does_not_fit_waits() -> None:
    queue = RumourQueue()
    queue.push("a", member(1), SendOrder.FIRST)
    queue.push("b", member(2), SendOrder.FIRST)
    room = wire_bytes(member(1)) + wire_bytes(member(2)) - 1
    assert queue.fill(room, 1000) == (member(1),)
    assert queue.fill(room, 1000) == (member(2),)


def test_copies_and_earlier_sends_count() -> None:
    queue = RumourQueue()
    queue.push("a", member(1), SendOrder.FIRST, sent=3)
    limit = retransmits(1000, SendOrder.FIRST)
    assert queue.fill(ROOM, 1000, copies=limit - 4) == (member(1),)
    assert queue.fill(ROOM, 1000) == (member(1),)
    assert queue.fill(ROOM, 1000) == ()


def test_a_rumour_that_is_too_long_for_a_datagram_is_not_queued() -> None:
    queue = RumourQueue()
    long = named_rumour("n" * 128 + ":" + "t" * 128)
    assert wire_bytes(long) < 768
    queue.push("a", long, SendOrder.FIRST)
    longer = type(long)(publication(name="ü" * 255), long.holders)
    queue.push("b", longer, SendOrder.FIRST)
    assert queue.fill(ROOM, 10) == (long,)


def test_a_full_queue_drops_the_most_sent_rumour_of_the_lowest_priority() -> None:
    queue = RumourQueue()
    queue.push("sent", held(1), SendOrder.LAZY)
    queue.fill(ROOM, 10**9)
    queue.push("new", held(2), SendOrder.LAZY)
    for number in range(RUMOURS_MAX - 2):
        queue.push(str(number), member(number), SendOrder.SOON)
    assert len(queue) == RUMOURS_MAX
    queue.push("next", member(5), SendOrder.FIRST)
    queue.push("last", member(6), SendOrder.FIRST)
    everything = queue.fill(10**9, 10**9)
    assert len(everything) == RUMOURS_MAX
    assert everything[:2] == (member(5), member(6))
    assert held(1) not in everything and held(2) not in everything
