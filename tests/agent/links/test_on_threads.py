"""Tests of whole agents once more, with every data connection on a payload thread."""

import threading
from collections.abc import Iterator
from typing import Any

import pytest

from strew.agent import parts
from strew.net.payload.payload_loops import Threads
from strew.store.disk import DiskStore
from tests.agent import test_reloading
from tests.agent.artifacts import test_feeding
from tests.agent.install import test_early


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


test_a_new_limit = test_reloading.test_a_new_limit_holds_for_a_connection_that_is_in_use
test_sealed_chunks = test_feeding.test_programs_get_bytes_in_order_while_they_are_read
test_seals_of_two_readers = test_feeding.test_another_reader_goes_on_where_the_first_one_died
test_a_folder = test_feeding.test_a_command_downloads_a_folder_while_it_is_read
test_a_filling_origin = (
    test_early.test_machines_download_during_the_upload_and_install_only_by_the_name
)
