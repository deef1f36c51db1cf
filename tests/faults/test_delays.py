"""How much longer a transfer takes with liars, or in a flood of datagrams."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.experiments.lab.root import needs_root
from tests.faults.harmed_races import (
    RATE,
    RATE_BYTES_PER_S,
    race_in_a_flood,
    race_with_liars,
    races_of,
)
from tests.faults.liars import KINDS
from tests.faults.races import Races, race, undisturbed_s
from tests.support.machines import Fleet

pytestmark = [pytest.mark.slow, pytest.mark.virtual]

NODES = 8

LIARS_B, FLOOD_B = 1.5, 1.3
"""The promises, as multiples of the undisturbed time."""


@pytest.mark.system
@needs_root
@pytest.mark.real
def test_a_flood_of_datagrams_costs_little(tmp_path_factory: pytest.TempPathFactory) -> None:
    """A virtual datagram takes no time on a link or a processor. So this test compares real times,
    and needs a machine that does nothing else."""
    with races_of(NODES, 32_000_000, tmp_path_factory) as races:
        races.measure(runs=3)
        took_s, flooded_bytes_per_s = race_in_a_flood(races)
    assert flooded_bytes_per_s > RATE_BYTES_PER_S / 2
    assert races.ratio("a flood of datagrams", took_s, FLOOD_B) <= FLOOD_B


@contextmanager
def started(folder: Path) -> Iterator[Races]:
    with Fleet(folder, "--rate-up", RATE) as fleet:
        yield race(fleet, [f"n{number}" for number in range(NODES)], 15_000_000, RATE)


@pytest.fixture(scope="module")
def b_s() -> float:
    return undisturbed_s(started)


@pytest.fixture
def races(tmp_path: Path, b_s: float) -> Iterator[Races]:
    with started(tmp_path) as races:
        races.compare_with(b_s)
        yield races


@pytest.mark.parametrize("kind", KINDS)
def test_a_fifth_of_a_fleet_that_lies_costs_little(races: Races, kind: str) -> None:
    assert races.ratio(kind, race_with_liars(races, kind), LIARS_B) <= LIARS_B
