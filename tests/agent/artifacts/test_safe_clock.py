"""The clock by which versions age runs with the monotonic clock while the system clock is wrong."""

import random

import pytest

from strew.agent.artifacts.retention.safe_clock import CONFIRMED_S, JUMP_S, SafeClock, SavedClock


@pytest.mark.parametrize("seed", range(5))
def test_it_is_never_ahead_and_follows_a_jump_only_when_that_has_lasted(seed):
    rng, wall_s, steady_s, jumped_s = random.Random(seed), 1e9, 50.0, 50.0
    clock, now_s = SafeClock(wall_s, wall_s, steady_s), wall_s
    for _ in range(300):
        step_s = rng.choice((1.0, 60.0, 900.0))
        jump_s = rng.choice((0, 0, 0, 0, 0, 0, JUMP_S / 2, 100, 86_400, -5000))
        wall_s, steady_s, own_s = wall_s + step_s + jump_s, steady_s + step_s, now_s + step_s
        if abs(jump_s) > JUMP_S:
            jumped_s = steady_s
        lasted_s, ahead_s = steady_s - jumped_s, wall_s - own_s
        is_believed = ahead_s <= JUMP_S or lasted_s >= min(ahead_s, CONFIRMED_S)
        now_s = clock.read(wall_s, steady_s)
        assert now_s == (wall_s if is_believed else own_s) <= wall_s


def test_after_a_restart_it_goes_on_from_the_time_that_was_saved(tmp_path):
    first = SavedClock(tmp_path, 1e6)
    assert first.is_due()
    first.save()
    assert not first.is_due()
    assert SavedClock(tmp_path, 5e6)() == pytest.approx(1e6, abs=60)
