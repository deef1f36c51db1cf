"""Space for a start on a full disk."""

from pathlib import Path

import pytest

from strew.store.disk import DiskStore
from strew.store.system import reserve
from strew.store.system.reserve import FILE, PART_BYTES, RESERVE_BYTES, SPARE_RATIO


def test_space_is_reserved_and_used_on_a_full_disk(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    free_bytes = 0
    monkeypatch.setattr(reserve, "free_bytes_at", lambda path: free_bytes)
    free_bytes = SPARE_RATIO * RESERVE_BYTES - 1
    reserve.make(tmp_path)
    assert not (tmp_path / FILE).exists(), "others need it more"
    free_bytes += 1
    reserve.make(tmp_path)
    assert (tmp_path / FILE).stat().st_blocks * 512 >= RESERVE_BYTES
    DiskStore(tmp_path).close()
    assert (tmp_path / FILE).exists()
    free_bytes = RESERVE_BYTES - 1
    for _ in range(2):
        DiskStore(tmp_path).close()
        assert not (tmp_path / FILE).exists()


def test_a_change_takes_only_a_part_and_the_file_is_filled_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    free_bytes = SPARE_RATIO * RESERVE_BYTES
    monkeypatch.setattr(reserve, "free_bytes_at", lambda path: free_bytes)
    reserve.make(tmp_path)
    free_bytes = 0
    for taken in (1, 2, 3):
        reserve.use(tmp_path, PART_BYTES)
        assert (tmp_path / FILE).stat().st_size == RESERVE_BYTES - taken * PART_BYTES
    free_bytes = SPARE_RATIO * RESERVE_BYTES
    reserve.make(tmp_path)
    assert (tmp_path / FILE).stat().st_size == RESERVE_BYTES
