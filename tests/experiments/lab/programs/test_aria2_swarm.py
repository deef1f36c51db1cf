"""A minimal run of aria2."""

from pathlib import Path

import pytest

from strew_experiments.lab.programs.aria2_swarm import Aria2
from tests.experiments.lab.programs.small import SMALL, run, run_late
from tests.experiments.lab.root import needs_root

pytestmark = [pytest.mark.slow, pytest.mark.system, needs_root]


async def test_all_get_the_file(temporary: Path) -> None:
    result = await run(Aria2(), SMALL, temporary)
    assert result.chunks == SMALL.size_bytes // Aria2().piece_bytes


async def test_a_late_machine(temporary: Path) -> None:
    await run_late(Aria2(), temporary)
