"""Peers lie in each way that the protocol allows: all others get the right bytes, fetch only a few
bad chunks, and ban no honest peer. test_delays.py measures what the liars cost."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.faults.harmed_races import RATE, race_with_liars
from tests.faults.liars import KINDS
from tests.faults.races import Races, race
from tests.support.machines import Fleet

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def races(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Races]:
    with Fleet(tmp_path_factory.mktemp("fleet"), "--rate-up", RATE) as fleet:
        yield race(fleet, ("n0", "n1", "n2", "n3"), 4_000_000, RATE)


@pytest.mark.parametrize("kind", KINDS)
def test_liars_do_no_harm(races: Races, kind: str) -> None:
    race_with_liars(races, kind)
