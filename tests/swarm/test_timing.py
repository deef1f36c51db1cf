"""How long chunks usually take."""

from __future__ import annotations

import pytest

from strew.swarm.state.timing import TIMED_MIN, ChunkTimes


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
