"""A machine of the same network sends datagrams to all others as fast as its link carries them:
they ignore it, still hear each other, and get their files. test_delays.py measures the cost."""

from __future__ import annotations

import pytest

from tests.experiments.lab.root import needs_root
from tests.faults.harmed_races import race_in_a_flood, races_of

pytestmark = [pytest.mark.slow, needs_root]


def test_members_are_heard_in_a_flood(tmp_path_factory: pytest.TempPathFactory) -> None:
    with races_of(3, 8_000_000, tmp_path_factory) as races:
        race_in_a_flood(races)
