"""Warm memory for measurements."""

import mmap

import pytest

from strew.settings.quantity import GIB, MIB
from strew_experiments.lab import memory


def test_one_page_of_each_mebibyte_is_kept() -> None:
    with memory.warmed(2 * MIB + 1) as warm:
        kept = [start for start in range(0, len(warm), mmap.PAGESIZE) if warm[start]]
    assert kept == [0, MIB, 2 * MIB]


def test_no_more_is_touched_than_files_may_fill(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(memory, "usable_bytes", lambda: 2 * MIB)
    with memory.warmed(GIB) as warm:
        assert len(warm) == 2 * MIB
