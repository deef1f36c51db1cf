"""A minimal run of the chain."""

from pathlib import Path

import pytest

from strew.errors import UsageError
from strew_experiments.lab.config import LabConfig
from strew_experiments.lab.programs.chain import Chain
from tests.experiments.lab.programs.small import LATE, SMALL, run
from tests.experiments.lab.root import needs_root

pytestmark = [pytest.mark.slow, pytest.mark.system, needs_root]


@pytest.mark.parametrize("nodes", [1, 3])
async def test_all_get_the_file(nodes: int, temporary: Path) -> None:
    config = LabConfig(nodes=nodes, size_bytes=SMALL.size_bytes, rate_bytes_per_s=None)
    result = await run(Chain(), config, temporary)
    assert 1.0 < result.origin_link_ratio < 1.1


async def test_it_has_no_gaps(temporary: Path) -> None:
    with pytest.raises(UsageError, match="chain does not support --late"):
        await run(Chain(), LATE, temporary)
