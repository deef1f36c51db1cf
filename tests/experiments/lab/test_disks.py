"""The disks of a lab's machines."""

import os
from pathlib import Path

import pytest

from strew.settings.quantity import GIB, MIB
from strew_experiments.lab.config import LabConfig
from strew_experiments.lab.disks import SPARE_BYTES, copies_bytes, disks, fits_in_memory, unmount
from tests.experiments.lab.root import needs_root

CONFIG = LabConfig(nodes=2, size_bytes=MIB)


@pytest.mark.slow
@pytest.mark.system
@needs_root
def test_what_is_written_stays_in_memory_until_the_end(tmp_path: Path) -> None:
    with disks(CONFIG, tmp_path):
        room = os.statvfs(tmp_path)
        assert room.f_blocks * room.f_frsize - SPARE_BYTES == copies_bytes(CONFIG) > 3 * MIB
        (tmp_path / "copy").write_bytes(b"x")
        with pytest.raises(RuntimeError), disks(CONFIG, tmp_path):
            raise RuntimeError("in the middle")
        assert (tmp_path / "copy").exists()
    assert not tmp_path.is_mount()
    assert not os.listdir(tmp_path)
    unmount(tmp_path)


def test_on_the_disk_nothing_is_made(tmp_path: Path) -> None:
    with disks(LabConfig(nodes=2, size_bytes=MIB, on_disk=True), tmp_path):
        assert not tmp_path.is_mount()


def test_more_copies_than_there_is_memory_do_not_fit() -> None:
    assert fits_in_memory(CONFIG)
    assert not fits_in_memory(LabConfig(nodes=64, size_bytes=16 * GIB))
