"""The date is set while a tracker runs: names get the right date, and leases go on."""

import time

import pytest

from strew.discovery.announce.records import PutNode
from strew.tracker.state.clock import STEP_S, SteadyClock, follow
from strew.tracker.state.state import MemoryState
from tests.discovery.announce.makers import record

DAYS_90_S = 90 * 86_400.0


@pytest.mark.parametrize("wrong_s", [DAYS_90_S, -DAYS_90_S])
def test_leases_go_on_when_the_date_is_set(wrong_s: float) -> None:
    clock, state = SteadyClock(), MemoryState()
    clock.set(time.time() + wrong_s)
    now = clock()
    node = record(1, heard_s=now, lease_until_s=now + 30.0)
    state.apply([PutNode(node)])
    assert follow(clock, time.time(), state)
    assert clock() == pytest.approx(time.time(), abs=1.0)
    assert not list(state.expired(clock() + 29.0))
    assert list(state.expired(clock() + 31.0)) == [node.peer.id]
    assert state.node(node.peer.id).heard_s == pytest.approx(time.time(), abs=1.0)


def test_small_differences_stay() -> None:
    clock = SteadyClock()
    assert not follow(clock, clock() + STEP_S / 2, MemoryState())
