"""What is measured of a neighbour."""

from __future__ import annotations

import pytest

from strew.content.bitfield import Bitfield
from strew.protocol.messages import PeerId
from strew.swarm.state.neighbour import Neighbour


def new_neighbour() -> Neighbour:
    return Neighbour(PeerId("a"), Bitfield(4), "", True, False, True, 0.0)


def test_the_first_chunk_sets_the_rate() -> None:
    neighbour = new_neighbour()
    neighbour.count_received(1000, 0.5)
    neighbour.count_sent(1000, 2.0, pushed=True)
    assert neighbour.received_rate == pytest.approx(2000)
    assert neighbour.sent_rate == pytest.approx(500)
    assert (neighbour.received_bytes, neighbour.sent_bytes) == (1000, 1000)


def test_one_quick_chunk_does_not_outweigh_ten_slow_ones() -> None:
    neighbour = new_neighbour()
    for _ in range(10):
        neighbour.count_sent(1000, 1.0, pushed=True)
    neighbour.count_sent(1000, 0.001, pushed=True)
    assert neighbour.sent_rate < 1200


def test_a_chunk_in_no_time_gives_a_finite_rate() -> None:
    neighbour = new_neighbour()
    neighbour.count_received(1000, 0.0)
    assert neighbour.received_rate < 1e10


def test_a_verified_chunk_forgives_stalls_but_not_bad_chunks() -> None:
    neighbour = new_neighbour()
    neighbour.stalls, neighbour.bad_chunks = 2, 1
    neighbour.count_received(1000, 1.0)
    assert (neighbour.stalls, neighbour.bad_chunks) == (0, 1)


def test_push_pace_is_the_median_of_the_last_pushes() -> None:
    """One that was delayed by chance spoils their mean."""
    neighbour = new_neighbour()
    for _ in range(RECENT_SENDS - 1):
        neighbour.count_sent(1000, 1.0, pushed=True)
    assert neighbour.push_pace == 0.0, "too few to say"
    neighbour.count_sent(1000, 90.0, pushed=True)
    assert neighbour.push_pace == pytest.approx(0.001)


def test_push_pace_is_the_mean_if_that_is_less() -> None:
    """A deep queue takes every other chunk at once, and their middle is one of the long ones."""
    neighbour = new_neighbour()
    for seconds in (2.0, 0.0, 2.0):
        neighbour.count_sent(1000, seconds, pushed=True)
    assert neighbour.push_pace == pytest.approx(0.004 / 3)


def test_each_pause_in_a_row_is_longer() -> None:
    neighbour, now, waits = new_neighbour(), 10.0, []
    for _ in range(6):
        neighbour.pause_pushes(now)
        waits.append(neighbour.no_push_until_s - now)
        now = neighbour.no_push_until_s
    assert waits == [0.5, 1.0, 2.0, 4.0, 8.0, 8.0]
    neighbour.pause_pushes(now + 1000.0)
    assert neighbour.no_push_until_s == now + 1000.5, "it had kept up for long"
