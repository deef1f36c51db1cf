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
    neighbour.count_sent(1000, 2.0)
    assert neighbour.received_rate == pytest.approx(2000)
    assert neighbour.sent_rate == pytest.approx(500)
    assert (neighbour.received_bytes, neighbour.sent_bytes) == (1000, 1000)


def test_one_quick_chunk_does_not_outweigh_ten_slow_ones() -> None:
    neighbour = new_neighbour()
    for _ in range(10):
        neighbour.count_sent(1000, 1.0)
    neighbour.count_sent(1000, 0.001)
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
