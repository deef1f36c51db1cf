"""Tests of whole agents once more, with every data connection on a payload thread."""

import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from strew.agent import parts
from strew.net.payload.payload_loops import Threads
from strew.store.disk import DiskStore
from tests.agent.artifacts.feeding import check_a_folder, check_bytes_in_order, check_two_readers
from tests.agent.install.uploads import check_a_filling_origin
from tests.agent.limits import check_a_new_limit


@pytest.fixture(autouse=True)
def on_threads(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    writers: set[str] = set()
    put = DiskStore.put

    def record(store: DiskStore, *arguments: Any) -> bool:
        writers.add(threading.current_thread().name)
        return put(store, *arguments)

    monkeypatch.setattr(parts, "threads_for", lambda wanted: Threads(2))
    monkeypatch.setattr(DiskStore, "put", record)
    yield
    assert "strew-payload" in writers, "no chunk was received on a thread"


@pytest.mark.slow
async def test_a_new_limit(tmp_path: Path) -> None:
    await check_a_new_limit(tmp_path)


@pytest.mark.slow
@pytest.mark.story
async def test_a_growing_manifest(tmp_path: Path) -> None:
    await check_bytes_in_order(tmp_path)


@pytest.mark.slow
async def test_batches_of_two_readers(tmp_path: Path) -> None:
    await check_two_readers(tmp_path)


@pytest.mark.slow
async def test_a_folder(tmp_path: Path) -> None:
    await check_a_folder(tmp_path)


@pytest.mark.guard("Notices only start downloads")
@pytest.mark.parametrize("has_tracker", [True, False])
async def test_a_filling_origin(tmp_path: Path, has_tracker: bool) -> None:
    await check_a_filling_origin(tmp_path, has_tracker)
