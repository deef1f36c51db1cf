"""How long chunks usually take."""

from __future__ import annotations

from itertools import accumulate

import pytest

from strew.swarm.state.timing import LATE_MAX_S, TIMED_MIN, UNTIMED_S, ChunkTimes, HopTime


def test_the_pace_starts_as_a_mean_and_then_follows_the_last_chunks() -> None:
    pace = ChunkTimes()
    assert pace.seconds(1000) == 0.0
    for seconds in (1.0, 2.0, 6.0):
        pace.add_sample(1000, seconds)
    assert pace.seconds(1000) == pytest.approx(3.0)
    assert pace.seconds(500) == pytest.approx(1.5)
    for _ in range(100):
        pace.add_sample(2000, 2.0)
    assert pace.seconds(1000) == pytest.approx(1.0, abs=0.01)


def test_a_few_chunks_are_not_enough() -> None:
    pace = ChunkTimes()
    for _ in range(TIMED_MIN):
        assert not pace.known
        pace.add_sample(1000, 1.0)
    assert pace.known


def test_more_chunks_at_once_than_usual_take_longer() -> None:
    pace = ChunkTimes()
    assert pace.seconds(1000, at_once=9) == 0.0
    for _ in range(TIMED_MIN):
        pace.add_sample(1000, 1.0, at_once=3)
    assert pace.seconds(1000, at_once=1) == pytest.approx(1.0)
    assert pace.seconds(1000, at_once=3) == pytest.approx(1.0)
    assert pace.seconds(1000, at_once=9) == pytest.approx(3.0)


def hop_after(gaps_s: list[float]) -> HopTime:
    hop = HopTime()
    hop.on_push(0.0)
    for now in accumulate(gaps_s):
        hop.on_push(now)
    return hop


def test_a_hop_takes_a_round_of_the_streams_also_if_they_deliver_together() -> None:
    assert hop_after([1.0] * 40).seconds == pytest.approx(2.0)
    assert hop_after([2.0, 0.0] * 20).seconds == pytest.approx(2.0, rel=0.2)


def test_a_pause_of_the_source_is_no_rate() -> None:
    assert hop_after([0.001] * 40 + [3600.0]).seconds < 0.05


def test_a_source_that_begins_late_is_no_slow_link() -> None:
    assert hop_after([3600.0]).gap_s == UNTIMED_S


def test_a_process_that_is_always_late_allows_its_peers_the_same() -> None:
    hop = hop_after([0.001] * 40)
    for turn in range(5):
        hop.on_tick(3.0, 100.0 + 3.0 * turn)
    assert hop.seconds == 3.0


def test_a_late_process_is_patient_for_a_while() -> None:
    hop = hop_after([0.001] * 40)
    hop.on_tick(60.0, 100.0)
    assert hop.seconds == LATE_MAX_S
    hop.on_tick(0.0, 200.0)
    assert hop.seconds == pytest.approx(0.002)
