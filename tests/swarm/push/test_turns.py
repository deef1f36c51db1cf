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
