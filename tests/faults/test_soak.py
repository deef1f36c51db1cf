"""Random faults for a minute and a half, or as long as `python -m tests.faults.soak` is told:
memory and descriptors do not grow."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from tests.faults.crowded import Crowded
from tests.faults.soak import Soak

pytestmark = [pytest.mark.faults, pytest.mark.long, pytest.mark.timeout(400)]

NODES = 8
SECONDS = 90.0


def test_a_soak_leaves_nothing_behind(tmp_path: Path) -> None:
    Soak(tmp_path, NODES, seed=1).run(SECONDS)


@pytest.mark.skipif(os.geteuid() != 0, reason="small disks need root")
def test_pushes_removals_and_mirror_requests_share_small_disks(tmp_path: Path) -> None:
    Crowded(tmp_path, seed=1).run(60.0)
