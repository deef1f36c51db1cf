"""push, get, status and wait_for, as programs call them."""

import asyncio
import dataclasses
import logging
import os
import pickle
import random
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

import strew
from strew.api.client.connection import Referral
from strew.client.get import procedures, swarm_methods
from strew.client.read.tree import NoEntryError
from strew.content.reference import Address
from strew.errors import NoRoomError
from strew.library import calls
from strew.library.file import FolderError
from strew.security.key_files import publisher_key
from strew.security.trust.anchors import Anchor
from tests.library.conftest import WEIGHTS, write_model
from tests.support.machines import Fleet


def leftovers(here: Path) -> list[object]:
    """Files, temporary folders, stores of downloads and calls that still run."""
    stores = here.parent.glob("home/.local/share/strew/client/fetch/*")
    return [*here.iterdir(), *(here.parent / "tmp").iterdir(), *stores, *calls._running]


@pytest.mark.slow
@pytest.mark.story
def test_push_get_and_status(here: Path, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO, "strew")
    seen: list[tuple[strew.Progress, int]] = []

    def note(progress: strew.Progress) -> None:
        seen.append((progress, threading.get_ident()))

    (write_model(here / "m") / "new").write_text("new")
    pushed = strew.push(Path("m"), "team/model:2", progress=note)
    got = strew.get("team/model:2", "in", progress=note)
    assert (got.path, got.artifact) == (here / "in", pushed.artifact)
    assert Path(got, "w.bin").read_bytes() == WEIGHTS
    last = {progress.stage: progress.done_bytes for progress, _ in seen}
    assert last == dict.fromkeys(("reading", "uploading", "fetching"), pushed.size_bytes)
    assert {thread for _, thread in seen} == {threading.get_ident()}
    assert strew.get(pushed.artifact, "in").fetched_bytes == 0
    assert strew.get("team/model:2", "inside/").path == here / "inside/m"
    status = strew.status("team/model:2")
    assert (status.artifact, status.nodes[0].origin) == (pushed.artifact, True)
    assert pickle.loads(pickle.dumps((status, strew.get))) == (status, strew.get)
    with pytest.raises(dataclasses.FrozenInstanceError):
        status.done = 1
    assert any(r.name == "strew" and "published 6" in r.message for r in caplog.records)


@pytest.mark.slow
def test_errors_are_those_of_the_commands(fleet: Fleet, here: Path) -> None:
    stranger = str(Anchor(publisher_key(here.parent).public))
    cases: list[tuple[type[Exception], str, dict[str, Any]]] = [
        (strew.NotFoundError, "model:9", {}),
        (strew.UsageError, "no name", {}),
        (strew.UsageError, "model:1", {"rate": "fast"}),
        (strew.UsageError, "model:1", {"timeout": -1}),
        (strew.DeniedError, "model:1", {"fleet_key": "ab" * 32}),
        (strew.IntegrityError, "model:1", {"trust": stranger}),
        (TypeError, "model:1", {"fleetkey": ""}),
    ]
    for error, ref, keywords in cases:
        with pytest.raises(error):
            strew.get(ref, "new/in/", **keywords)
        with pytest.raises(error):
            strew.open(ref, "w.bin", **keywords)
    with pytest.raises(strew.NotFoundError):
        strew.push("missing", "model:9")
    assert not leftovers(here)


def test_keywords_and_the_node_of_the_machine_replace_variables(fleet: Fleet, here: Path) -> None:
    del os.environ["STREW_AT"], os.environ["STREW_FLEET_KEY"]
    status = strew.status("model:1", at=fleet.at, fleet_key=fleet.key)
    os.environ["HOME"] = fleet.env["HOME"]
    assert strew.status("model:1").artifact == status.artifact


@pytest.mark.slow
@pytest.mark.parametrize("way", ["callback", "ctrl-c", "timeout"])
def test_a_cancelled_download_is_resumed(here: Path, way: str) -> None:
    def stop(progress: strew.Progress) -> None:
        if progress.done_bytes and way == "callback":
            raise KeyboardInterrupt
        if progress.done_bytes and way == "ctrl-c":
            signal.raise_signal(signal.SIGINT)

    Path("new/in").mkdir(parents=True)
    timeout = 0.3 if way == "timeout" else None
    with pytest.raises(strew.DeadlineExceededError if timeout else KeyboardInterrupt):
        strew.get("model:1", "new/in/", rate_down=200_000, progress=stop, timeout=timeout)
    assert not calls._running and not Path("new/in/m").exists()
    assert strew.get("model:1", "new/in/").reused_bytes or timeout
    assert os.listdir("new/in") == ["m"] and leftovers(here) == [here / "new"]


@pytest.mark.slow
async def test_a_cancelled_task_ends_its_work(here: Path) -> None:
    (source := here.parent / "large").write_bytes(random.Random(2).randbytes(4 << 20))
    begun = asyncio.Event()

    async def note(progress: strew.Progress) -> None:
        if progress.stage != "reading":
            begun.set()

    for call in (
        strew.aio.get("model:1", "in", rate=200_000, progress=note),
        strew.aio.push(source, "large:1", rate=200_000, progress=note),
    ):
        begun.clear()
        task = asyncio.create_task(call)
        await begun.wait()
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task
    assert not calls._running and "in" not in os.listdir()
    with pytest.raises(strew.NotFoundError):
        strew.status("large:1")  # blocking, inside a running loop


@pytest.mark.slow
@pytest.mark.guard("false success")
def test_what_is_there_is_not_read_unless_it_was_changed(
    here: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    first = strew.get("model:1", "in")
    with monkeypatch.context() as patch:
        patch.delattr(procedures, "locked")
        again = strew.get("model:1", "in")
    assert (again.path, again.reused_bytes) == (first.path, first.size_bytes)
    for path in (Path("in/w.bin"), Path("in/sub dir/link")):
        path.unlink()
        strew.get("model:1", "in")
        assert path.read_bytes() == WEIGHTS


def test_all_errors_survive_pickling() -> None:
    for error in (
        NoRoomError("full", hint="delete", need_bytes=5, folder="/data"),
        Referral("tracker", Address("10.0.0.1", 1)),
        NoEntryError("missing", hint="list"),
        FolderError("folder"),
    ):
        twin = pickle.loads(pickle.dumps(error))
        assert (type(twin), str(twin), vars(twin)) == (type(error), str(error), vars(error))
        assert twin.args == error.args


@pytest.mark.slow
def test_threads_download_to_the_same_and_to_other_paths(here: Path) -> None:
    with ThreadPoolExecutor() as pool:
        for got in pool.map(strew.get, ["model:1"] * 3, ["a", "a", "b"]):
            assert (got.path / "w.bin").read_bytes() == WEIGHTS


@pytest.mark.slow
async def test_paths_are_relative_to_the_folder_in_which_a_call_began(here: Path) -> None:
    (here / "note").write_text("text")
    for call in (strew.aio.push("note", "note:1"), strew.aio.get("note:1", "-")):
        task = asyncio.create_task(call)
        await asyncio.sleep(0)
        os.chdir(here.parent)
        await task
        os.chdir(here)
    assert (here / "-").read_text() == "text"


@pytest.mark.slow
def test_a_download_into_the_working_folder_is_seen_there(here: Path) -> None:
    strew.get("model:1", ".")
    assert Path("w.bin").read_bytes() == WEIGHTS


@pytest.mark.slow
def test_wait_for_downloads_where_no_node_follows(here: Path) -> None:
    with pytest.raises(strew.DeadlineExceededError, match="later:1 is not published"):
        strew.wait_for("later:1", timeout=0.2)
    assert (strew.wait_for("model:1") / "w.bin").read_bytes() == WEIGHTS


@pytest.mark.slow
def test_the_node_of_the_machine_is_used(
    fleet: Fleet, here: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    os.environ["HOME"] = fleet.env["HOME"]
    node = fleet.node("one")
    content = random.Random(3).randbytes(1 << 20)
    Path("app.bin").write_bytes(content)
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(strew.wait_for, "app:1", timeout=80)
        pushed = strew.push("app.bin", "app:1", expect=1)
        assert waiting.result().samefile(node.into / "app.bin")
    assert (pushed.nodes_done, strew.status("app:1").done) == (1, 1)
    sent_bytes = fleet.api.swarm(pushed.artifact)["sent_bytes"]
    assert strew.get("app:1", "copy").path.read_bytes() == content
    assert fleet.api.swarm(pushed.artifact)["sent_bytes"] == sent_bytes
    monkeypatch.setattr(swarm_methods, "OWN_NODE_S", 0.3)
    (node.into / "app.bin").write_bytes(b"edited")
    assert strew.get("app:1", "second").path.read_bytes() == content
