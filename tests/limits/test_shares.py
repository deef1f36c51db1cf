"""Max-min fair shares, and demands."""

import math

import pytest
from hypothesis import given
from hypothesis import strategies as st

from strew.limits.shares import HEADROOM_RATIO, Demand, fair_shares


def test_what_a_modest_user_leaves_goes_to_the_others() -> None:
    assert fair_shares(100, {"a": math.inf, "b": 10, "c": 60}) == {"a": 45, "b": 10, "c": 45}
    assert fair_shares(100, {"a": 10, "b": 30}) == {"a": 40, "b": 60}
    assert fair_shares(100, {}) == {}


@given(st.lists(st.floats(0, 1e4) | st.just(math.inf), min_size=1))
def test_shares_add_up_and_nobody_lacks_while_another_has_more(demands: list[float]) -> None:
    shares = fair_shares(1000, dict(enumerate(demands)))
    assert sum(shares.values()) == pytest.approx(1000)
    for key, share in shares.items():
        assert share >= min(demands[key], max(shares.values())) - 1e-6


def test_a_demand_is_unbounded_while_the_allowance_is_used_up() -> None:
    demand = Demand(0, 0.0)
    demand.measure(10, 100.0, 1.0, 0.5)
    assert demand.bytes_per_s == math.inf, "too early to tell"
    demand.measure(40, 100.0, 1.0, 1.0)
    assert demand.bytes_per_s == 40 * HEADROOM_RATIO
    demand.measure(90, 50.0, 1.0, 2.0)
    assert demand.bytes_per_s == math.inf
