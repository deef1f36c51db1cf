"""Programs while their tracker is away."""

import logging
import os
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import fsspec
import pytest

import strew
from strew.client.versions import finding
from strew.limits.bounded import BoundedMap
from tests.library.conftest import WEIGHTS
from tests.support.machines import Fleet

pytestmark = pytest.mark.slow


def test_a_ticket_that_is_on_the_disk_needs_no_sharer(here: Path) -> None:
    Path("note").write_text("text")
    with strew.share("note", listen="127.0.0.1:0") as ticket:
        first = strew.get(ticket, "copy")
    assert strew.get(ticket, "copy").path == first.path


@pytest.mark.guard("false success")
def test_an_id_that_is_on_the_disk_needs_no_tracker_and_other_calls_wait_for_it(
    fleet: Fleet, far: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    Path("note").write_text("text")
    strew.push("note", "note:1")
    artifact = strew.get("model:1", "in").artifact
    strew.push("note", "untagged")
    strew.get("untagged", "untagged")
    held = strew.wait_for("model:1")
    fleet.serve.kill()
    monkeypatch.setattr(finding, "_answered", BoundedMap(8))
    monkeypatch.setattr("strew.client.read.reading._memory.artifacts", BoundedMap(8))
    with strew.open(artifact, "w.bin") as file:
        assert file.path is not None and file.read() == WEIGHTS
    assert strew.get(artifact, "in").fetched_bytes == 0
    assert fsspec.filesystem("strew").isfile(f"{artifact}/w.bin")
    with monkeypatch.context() as patch:
        patch.setattr(finding, "FIRST_ANSWER_S", 0.0)
        patch.setattr("strew.client.fleet.waiting.TRACKER_S", 0.0)
        for call in (
            lambda: strew.get("model:1", "in"),
            lambda: strew.open("model:1", "w.bin"),
            lambda: strew.wait_for("model:*"),
            lambda: fsspec.filesystem("strew").cat("untagged"),
        ):
            with pytest.raises(strew.UnavailableError):
                call()
        with pytest.raises(strew.DeadlineExceededError):  # a follower outlasts the outage
            strew.wait_for("model:*", after=held, timeout=0.3)
    with pytest.raises(strew.DeadlineExceededError, match="cannot be reached"):
        strew.open("note:1", timeout=0.3)

    retries, handler = threading.Semaphore(0), logging.Handler()
    monkeypatch.setattr(handler, "emit", lambda _: retries.release())
    monkeypatch.setattr(logging.getLogger(finding.__name__), "handlers", [handler])
    with ThreadPoolExecutor(5) as pool:
        calls = [
            pool.submit(strew.open, "note:1"),
            pool.submit(strew.get, "note:1", "copy"),
            pool.submit(strew.push, "note", "note:2"),
            pool.submit(strew.list),
            pool.submit(fsspec.filesystem("strew").isfile, "note:1"),
        ]
        assert all(retries.acquire(timeout=60) for _ in calls)
        fleet.start("serve", "--listen", os.environ["STREW_AT"])
    assert all(call.result() for call in calls)
    with calls[0].result() as file:
        assert file.read() == Path("copy").read_bytes() == b"text"
