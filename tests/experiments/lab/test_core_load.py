"""When the cores of a run count as full."""

from itertools import accumulate

import pytest

from strew.store.system.cores import Ticks, read_ticks
from strew_experiments.lab.cores import Load, load_of


@pytest.mark.parametrize(
    ("percents", "load"),
    [
        ([], Load(0.0, False)),
        ([80, 80], Load(0.8, False)),
        ([100, 20, 20, 20], Load(0.4, True)),
        ([100, *[0] * 9], Load(0.1, False)),
    ],
)
def test_a_long_busy_phase_fills_the_cores(percents: list[int], load: Load) -> None:
    sums = enumerate(accumulate(percents, initial=7), 1)
    assert load_of([Ticks(busy, 100 * number) for number, busy in sums]) == load


def test_the_ticks_of_this_machine_are_read() -> None:
    ticks = read_ticks()
    assert 0 <= ticks.busy <= ticks.total
