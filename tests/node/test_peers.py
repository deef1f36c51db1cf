"""The addresses that a node knows: their sources, failed dials, and bans."""

from __future__ import annotations

import random

import pytest

from strew.node.bans import BANS_MAX, USUAL
from strew.node.peers import (
    ADDRESSES_MAX,
    FAILURES_MAX,
    IGNORED_S,
    INDIRECT_FAILURES_MAX,
    RETRY,
    PeerBook,
)
from strew.protocol.messages import Ban, PeerId

A = ("10.0.0.1", 7301)
B = ("10.0.0.2", 7301)


def book() -> PeerBook:
    known = PeerBook()
    known.learn(1, A, PeerId("a"), "", "tracker", 10.0, 10.0)
    return known


def due(known: PeerBook, now: float, swarm: int = 1) -> list[str]:
    return [p.host for p in known.due(swarm, now)]


def test_an_address_is_due_when_its_source_said() -> None:
    known = PeerBook()
    known.learn(1, A, PeerId("a"), "", "plan", 10.3, 10.0)
    assert due(known, 10.2) == []
    assert due(known, 10.3) == ["10.0.0.1"]
    assert known.next_due_s(1) == 10.3
    assert known.next_due_s(2) is None


def change(known: PeerBook, rng: random.Random, now: float) -> None:
    """Any of the calls that may change when an address is due."""
    number = rng.randrange(6)
    address, peer = (f"10.0.0.{number}", 7301), PeerId(f"{number}")
    match rng.randrange(9):
        case 0:
            known.learn(1, address, peer, "", "tracker", now + rng.random(), now)
        case 1:
            known.failed(address, now)
        case 2:
            known.reached(address, peer)
        case 3:
            known.lost(peer, now)
        case 4:
            known.left(1, peer, now)
        case 5:
            known.resume(1, now)
        case 6:
            known.banned.begin(peer, Ban.STALLED, "", now, USUAL)
        case 7:
            known.banned.shorten(now)
        case 8:
            for entry in known.due(1, now):
                entry.due_s = now + 1.0


def test_the_time_of_the_next_dial_follows_every_change() -> None:
    rng, known = random.Random(5), PeerBook()
    for step in range(2000):
        change(known, rng, step / 10)
        entries = known.known.get(1, {}).values()
        due = [max(entry.due_s, known.banned.until_s(entry.id)) for entry in entries]
        assert known.next_due_s(1) == min(due, default=None)


def test_an_address_that_fails_is_tried_later_and_later_and_then_forgotten() -> None:
    known = book()
    now, waits = 10.0, []
    for _ in range(FAILURES_MAX - 1):
        known.failed(A, now)
        due_s = known.next_due_s(1)
        assert due_s is not None
        waits.append(due_s - now)
        now = due_s
    assert waits == [RETRY.first_s * 2.0**n for n in range(1, FAILURES_MAX)]
    known.failed(A, now)
    assert due(known, 1e9) == []


def test_indirect_addresses_are_ignored_after_two_failures() -> None:
    known = PeerBook()
    known.learn(1, A, PeerId("a"), "", "dht", 10.0, 10.0)
    for turn in range(INDIRECT_FAILURES_MAX):
        assert known.known[1]
        known.failed(A, 10.0 + turn)
    assert not known.known[1]
    known.learn(1, A, PeerId("a"), "", "gossip", 11.0, 11.0 + IGNORED_S - 1.1)
    assert not known.known[1]
    known.learn(1, A, PeerId("a"), "", "gossip", 11.0, 11.0 + IGNORED_S)
    assert due(known, 11.0 + IGNORED_S) == ["10.0.0.1"]


@pytest.mark.parametrize("source", ["user", "tracker", "gossip"])
def test_the_last_address_of_a_fetch_is_kept(source: str) -> None:
    known = PeerBook()
    known.learn(1, A, PeerId("a"), "", source, 10.0, 10.0)
    known.learn(2, A, PeerId("a"), "", source, 10.0, 10.0)
    now = 10.0
    for _ in range(10):
        known.failed(A, now, isolated={1})
        due_s = known.next_due_s(1)
        assert due_s is not None and due_s - now <= RETRY.first_s * 2**FAILURES_MAX
        now = due_s
    assert not known.known[2]
    known.learn(1, B, PeerId("b"), "", "tracker", now, now)
    known.failed(A, now, isolated={1})
    assert due(known, 1e9) == ["10.0.0.2"], "it is the last no more"


def test_an_address_that_a_tracker_names_too_is_not_indirect() -> None:
    known = PeerBook()
    for source in ("gossip", "tracker", "dht"):
        known.learn(1, A, PeerId("a"), "", source, 10.0, 10.0)
    for turn in range(INDIRECT_FAILURES_MAX):
        known.failed(A, 10.0 + turn)
    assert known.known[1]


def test_a_peer_outside_the_swarm_is_not_dialled_soon() -> None:
    known = book()
    known.left(1, PeerId("a"), 10.0)
    assert due(known, 10.0 + IGNORED_S - 0.1) == []
    assert due(known, 10.0 + IGNORED_S) == ["10.0.0.1"]


def test_naming_an_address_again_does_not_shorten_its_wait() -> None:
    known = book()
    known.failed(A, 10.0)
    known.learn(1, A, PeerId("a"), "", "gossip", 10.1, 10.1)
    assert due(known, 10.2) == []


def test_another_id_at_an_address_does_not_shorten_its_wait_either() -> None:
    known = book()
    known.failed(A, 10.0)
    known.learn(1, A, PeerId("b"), "", "tracker", 10.1, 10.1)
    assert due(known, 10.1) == []
    assert [peer.id for peer in known.due(1, 10.0 + 2 * RETRY.first_s)] == ["b"]


def test_an_address_that_was_reached_has_no_failures_any_more() -> None:
    known = book()
    known.failed(A, 10.0)
    known.reached(A, PeerId("z"))
    [entry] = known.due(1, 1e9)
    assert (entry.id, entry.failures) == ("z", 0)


def test_the_most_promising_address_comes_first() -> None:
    known = book()
    known.failed(A, 10.0)
    known.learn(1, B, PeerId("b"), "", "tracker", 11.0, 11.0)
    known.learn(1, ("10.0.0.3", 1), PeerId("c"), "", "tracker", 12.0, 12.0)
    assert due(known, 1e9) == ["10.0.0.3", "10.0.0.2", "10.0.0.1"]


def test_after_a_lost_link_the_address_is_not_dialled_at_once() -> None:
    known = book()
    known.lost(PeerId("a"), 20.0)
    assert due(known, 20.0) == []
    assert due(known, 20.0 + RETRY.first_s) == ["10.0.0.1"]


def test_a_banned_peer_is_not_due_and_asks_for_no_wake_up_before_its_ban_ends() -> None:
    known = book()
    known.banned.begin(PeerId("a"), Ban.STALLED, "slow", 10.0, USUAL)
    assert known.banned.until_s(PeerId("a")) == 70.0
    assert known.bans(20.0) == [{"id": "a", "ban": "stalled", "reason": "slow", "left_s": 50.0}]
    assert due(known, 69.9) == []
    assert known.next_due_s(1) == 70.0, "not a deadline in the past, again and again"
    assert due(known, 70.0) == ["10.0.0.1"]


def test_a_plan_replaces_the_source_of_an_address() -> None:
    known = book()
    known.learn(1, A, PeerId("a"), "", "plan", 10.1, 10.1)
    known.learn(1, A, PeerId("a"), "", "tracker", 10.2, 10.2)
    assert [p.source for p in known.due(1, 1e9)] == ["plan"]


def test_swarms_know_their_own_addresses() -> None:
    known = book()
    known.learn(2, B, PeerId("b"), "", "tracker", 10.0, 10.0)
    known.forget(1)
    assert due(known, 1e9, 1) == [] and due(known, 1e9, 2) == ["10.0.0.2"]
    known.forget(99)


def test_addresses_and_bans_are_bounded() -> None:
    known = PeerBook()
    for number in range(ADDRESSES_MAX + 10):
        known.learn(1, (f"{number}", 1), PeerId(f"{number}"), "", "tracker", 0.0, 0.0)
    assert len(known.known[1]) == ADDRESSES_MAX
    for number in range(3 * BANS_MAX):
        known.banned.begin(PeerId(f"{number}"), Ban.STALLED, "", 61.0 * number, USUAL)
    assert len(known.banned) <= BANS_MAX


def test_a_peer_that_ends_each_link_at_once_is_dialled_ever_more_rarely() -> None:
    known, peer, address, dials = PeerBook(), PeerId("a"), ("10.0.0.1", 7301), 0
    for now in range(60):
        known.learn(1, address, peer, "", "gossip", now, now)
        if known.due(1, now):
            dials += 1
            known.reached(address, peer)
            known.lost(peer, now)
    assert 5 <= dials <= 8
