"""The leading stream of an origin is limited to a share of the rate."""

import pytest

from strew.swarm.push.turns import MEASURE_RUNS, SHARE, Turns
from strew.swarm.state.timing import TICK_S


def test_the_leading_stream_gets_its_share_once_the_rate_is_known() -> None:
    turns = Turns()
    for _ in range(MEASURE_RUNS):
        assert turns.take(1000, 0.0)
        turns.count(1000, 1.0)
    taken = sum(turns.take(1000, tick * TICK_S) for tick in range(round(100 / TICK_S)))
    assert taken == pytest.approx(100 * SHARE, abs=2)
    assert sum(turns.take(1000, 200.0) for _ in range(9)) == 1, "a pause earns no burst"


def test_a_slow_stream_does_not_pull_the_leading_one_down_to_its_rate() -> None:
    turns, leading, left_s = Turns(), 0, 0.0
    for step in range(1, 1001):  # the link has room for a run at each step
        now, is_slow_one = step / 100, step % 8 == 0
        if is_slow_one or turns.take(1000, now):
            turns.count(1000, now - left_s)
            leading, left_s = leading + (not is_slow_one), now
    assert leading > 3 * (1000 // 8)
