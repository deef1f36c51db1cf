"""A minimal run of libtorrent."""

from pathlib import Path

import pytest

from strew_experiments.lab.config import LabConfig
from strew_experiments.lab.programs.libtorrent_swarm import (
    PIECE_BYTES,
    UNSHAPED_PIECE_BYTES,
    Libtorrent,
    Tuning,
    tuned,
)
from tests.experiments.lab.programs.small import SMALL, run, run_late
from tests.experiments.lab.root import needs_root


@pytest.mark.slow
@pytest.mark.system
@needs_root
async def test_all_get_the_file(temporary: Path) -> None:
    result = await run(Libtorrent(), SMALL, temporary)
    assert result.chunks == SMALL.size_bytes // UNSHAPED_PIECE_BYTES


@pytest.mark.slow
@pytest.mark.system
@needs_root
async def test_a_late_machine(temporary: Path) -> None:
    await run_late(Libtorrent(), temporary)


@pytest.mark.parametrize(("nodes", "blocks"), [(1, 64), (8, 8), (16, 4), (64, 4)])
def test_queues_are_shorter_the_more_machines_there_are(nodes: int, blocks: int) -> None:
    tuning = tuned(LabConfig(nodes=nodes))
    assert tuning.piece_bytes == PIECE_BYTES
    settings = tuning.all_settings()
    assert settings["max_out_request_queue"] == blocks
    assert settings["max_allowed_in_request_queue"] == blocks


def test_settings_can_be_tried() -> None:
    settings = Tuning(1 << 14, 7, {"max_out_request_queue": 8}).all_settings()
    assert settings == {"max_out_request_queue": 8, "max_allowed_in_request_queue": 7}
