"""The setting `keep-free` on real small file systems, with and without preallocation.

A mount is visible only to the process that made it, so the cases run in a pytest of their own."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from strew.content.sizes import DiskShare
from strew.store.disk import DiskStore
from tests.faults.disks import SmallDisk, make_image, mounted
from tests.store.makers import MIB

CASES = Path(__file__).with_name("keep_free_cases.py")
DISK_BYTES = 24 * MIB


def run_cases(disk: Path, wrapped: list[str]) -> None:
    options = ["-q", "-p", "no:cacheprovider", f"--basetemp={disk.with_name('work')}"]
    command = [*wrapped, sys.executable, "-m", "pytest", *options, str(CASES)]
    environment = os.environ | {"SMALL_DISK": str(disk)}
    run = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    assert run.returncode == 0, run.stdout + run.stderr


@pytest.mark.slow
@pytest.mark.system
def test_on_a_disk_that_preallocates_nothing(tmp_path: Path) -> None:
    run_cases(tmp_path / "disk", SmallDisk(tmp_path / "disk", DISK_BYTES).wrapped)


@pytest.mark.slow
@pytest.mark.system
def test_on_ext4(tmp_path: Path) -> None:
    make_image(tmp_path / "image", DISK_BYTES + 8 * MIB)
    with mounted(tmp_path / "image", tmp_path / "disk"):
        run_cases(tmp_path / "disk", [])


def test_the_bytes_that_stay_free(tmp_path: Path) -> None:
    disk = os.statvfs(tmp_path)
    disk_bytes = disk.f_blocks * disk.f_frsize
    for keep_free, release_bytes, cache_bytes in [
        (None, 0, min(disk_bytes // 20, 5 << 30)),
        (0, 0, 0),
        (MIB, MIB, MIB),
        (DiskShare(20), disk_bytes // 5, disk_bytes // 5),
    ]:
        store = DiskStore(tmp_path / "store", keep_free=keep_free)
        assert store.keep_free_bytes(tmp_path) == cache_bytes
        assert store.keep_free_bytes(tmp_path, cached=False) == release_bytes
        store.close()
