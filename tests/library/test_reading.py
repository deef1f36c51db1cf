"""strew.open, and fsspec."""

import asyncio
import io
import os
import pickle
import random
import socket
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any
from unittest import mock

import fsspec
import pytest

import strew
from strew.api.client.client import NodeClient
from strew.api.handlers import files
from strew.client import access
from strew.client.chunks import reader
from strew.client.read import reading
from strew.client.versions import finding
from strew.content.bitfield import Bitfield
from strew.content.manifest import Manifest
from strew.library import addresses
from strew.library.loop import process_loop
from tests.library.conftest import WEIGHTS
from tests.support.machines import Fleet
from tests.support.processes import until

TEXT = "sub dir/a%20#?.txt"


@pytest.fixture
def requests(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """The port of each request for a chunk."""
    ports: list[int] = []
    chunks = NodeClient.chunks

    async def noted(self: NodeClient, *arguments: Any) -> dict[int, bytes]:
        ports.append(self.address.port)
        return await chunks(self, *arguments)

    monkeypatch.setattr(NodeClient, "chunks", noted)
    return ports


@pytest.mark.slow
@pytest.mark.parametrize("machine", ["here", "far"])
def test_it_behaves_like_a_file(
    machine: str, request: pytest.FixtureRequest, requests: list[int]
) -> None:
    request.getfixturevalue(machine)
    chance, model = random.Random(1), io.BytesIO(WEIGHTS)
    with strew.open("model:1", "sub dir/link") as file:
        assert (file.size, file.seekable(), file.writable()) == (len(WEIGHTS), True, False)
        for _ in range(40):
            position = chance.randrange(len(WEIGHTS) + 100_000)
            size = chance.choice([0, 1, 5000, 700_000])
            assert file.seek(position) == model.seek(position)
            assert (file.read(size), file.readline()) == (model.read(size), model.readline())
        file.seek(7)
        with pickle.loads(pickle.dumps(file)) as twin:
            assert twin.read() == WEIGHTS[7:]
    with pytest.raises(ValueError, match="closed"):
        file.read(1)
    with io.TextIOWrapper(strew.open("model:1", Path(TEXT))) as text:
        assert list(text) == ["one\n", "two\n"]
    with strew.open("model:1", "empty") as empty:
        assert empty.read() == b""
    assert bool(requests) == (machine == "far")


@pytest.mark.slow
@pytest.mark.parametrize("machine", ["here", "far"])
def test_open_files_share_threads_descriptors_and_memory(
    machine: str, request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch
) -> None:
    request.getfixturevalue(machine)
    monkeypatch.setattr("strew.library.file.DESCRIPTORS_MAX", 4)
    monkeypatch.setattr(reading, "HELD_BYTES_MAX", 1 << 20)
    monkeypatch.setattr(reading, "CACHE_BYTES", 0)
    fs, before = fsspec.filesystem("strew"), len(os.listdir("/proc/self/fd"))
    with ExitStack() as stack:
        opened = [stack.enter_context(fs.open("model:1/w.bin")) for _ in range(40)]
        for number, file in enumerate(opened):
            file.seek(first := number * 150_000)
            assert file.read(9) == WEIGHTS[first : first + 9]
            assert (file.path is None) == (machine == "far")
        assert len(os.listdir("/proc/self/fd")) < before + 20
        assert reading._pools[process_loop()]._held_bytes <= 1 << 20
        assert opened[0].read() == WEIGHTS[9:]


def test_wrong_paths_are_named(here: Path) -> None:
    for path in ("missing", "../w.bin", "w.bin/inside"):
        with pytest.raises(FileNotFoundError, match="has no file") as raised:
            strew.open("model:1", path)
        assert isinstance(pickle.loads(pickle.dumps(raised.value)), strew.NotFoundError)
    for path in ("", "sub dir"):
        with pytest.raises(IsADirectoryError):
            strew.open("model:1", path)


def test_a_pickled_file_holds_no_secret_that_was_not_given(fleet: Fleet, here: Path) -> None:
    del os.environ["STREW_FLEET_KEY"]
    os.environ["HOME"] = str(fleet.home)
    with strew.open("model:1", TEXT) as file:
        pickled = pickle.dumps(file)
    for secret in (fleet.key.text.encode(), fleet.key.secret, b"PRIVATE KEY"):
        assert secret not in pickled
    with pickle.loads(pickled) as twin:
        assert twin.read() == b"one\ntwo\n"


def test_a_small_range_takes_one_chunk(far: Path, requests: list[int]) -> None:
    with strew.open("model:1", "w.bin") as file:
        file.seek(-8, os.SEEK_END)
        assert file.read() == WEIGHTS[-8:]
    assert len(requests) == 1


@pytest.mark.slow
@pytest.mark.guard("false success")
def test_a_download_is_read_until_it_is_changed(far: Path, requests: list[int]) -> None:
    got = strew.get("model:1", "in")
    with strew.open("model:1", "w.bin") as file:
        assert (file.read(1 << 20), requests) == (WEIGHTS[: 1 << 20], [])
        (got.path / "w.bin").write_bytes(bytes(len(WEIGHTS)))
        assert file.read() == WEIGHTS[1 << 20 :]
    with strew.open("model:1", "w.bin") as file:
        assert file.read() == WEIGHTS


def test_wrong_bytes_are_refused(far: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def zeros(_: NodeClient, manifest: Manifest, indexes: list[int], *terms: Any) -> Any:
        return {index: bytes(manifest.length(index)) for index in indexes}

    monkeypatch.setattr(NodeClient, "chunks", zeros)
    with strew.open("model:1", "w.bin") as file, pytest.raises(strew.IntegrityError):
        file.read(1)


@pytest.mark.slow
def test_holes_and_hard_links(far: Path) -> None:
    Path("tree").mkdir()
    with open("tree/a", "wb") as sparse:
        sparse.seek(3 << 20)
        sparse.write(b"middle")
        sparse.truncate(5 << 20)
    os.link("tree/a", "tree/b")
    strew.push("tree", "sparse:1")
    with strew.open("sparse:1", "b") as file:
        assert file.read() == Path("tree/a").read_bytes()


@pytest.mark.slow
def test_it_reads_from_a_node_that_is_downloading(
    fleet: Fleet, here: Path, requests: list[int]
) -> None:
    os.environ["HOME"] = fleet.env["HOME"]
    content = random.Random(4).randbytes(32 << 20)
    Path("app.bin").write_bytes(content)
    artifact = strew.push("app.bin", "app:1").artifact
    node = fleet.node("slow", "--rate-down", "4M")
    until(lambda: node.api.swarm(artifact), "the download")
    nodes_here = access.nodes_here
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(access, "nodes_here", lambda key: nodes_here(key)[:1])
        with strew.open("app:1") as file:
            assert file.read(4 << 20) == content[: 4 << 20]
    assert set(requests) == {node.port}
    node.kill()


def test_a_node_waits_briefly_for_a_chunk_far_ahead() -> None:
    have = Bitfield(1000, (1 << 500) - 1)
    waits_s = [files.arrival_s(have, index) for index in (500, 504, 999)]
    assert waits_s == [files.ARRIVAL_S, files.ARRIVAL_S, files.FAR_ARRIVAL_S]


@pytest.mark.slow
async def test_reading_in_an_event_loop(far: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("strew.library.file.PIECE_BYTES", 1 << 20)
    async with strew.aio.open("model:1", "w.bin") as file:
        await file.seek(7)
        reading_all = asyncio.create_task(file.read())
        while await file.tell() == 7 and not reading_all.done():  # until it has read a piece
            await asyncio.sleep(0)
        reading_all.cancel()
        with pytest.raises(asyncio.CancelledError):
            await reading_all
        assert await file.read(5) == WEIGHTS[7:12]
        await file.seek(-3, os.SEEK_END)
        assert await file.read() == WEIGHTS[-3:]
    await strew.aio.get("model:1", "in")
    async with await strew.aio.open("model:1", "w.bin") as file:
        assert await file.read() == WEIGHTS


@pytest.mark.parametrize("cache", ["blockcache", "filecache", "simplecache"])
def test_the_caches_of_fsspec(here: Path, cache: str) -> None:
    options = {cache: {"cache_storage": str(here / "cache")}}
    with fsspec.open(f"{cache}::strew://model:1/w.bin", **options) as file:
        file.seek(5)
        assert file.read() == WEIGHTS[5:]


@pytest.mark.slow
def test_a_single_file_is_a_file_for_fsspec_and_is_listed_as_a_folder(here: Path) -> None:
    Path("rows.csv").write_text("a,b\n")
    strew.push("rows.csv", "tables/rows:1")
    fs, name = fsspec.filesystem("strew"), "tables/rows:1"
    assert (fs.isfile(name), fs.size(name), fs.isdir(f"{name}/")) == (True, 4, True)
    assert fs.ls(name, detail=False) == fs.glob(f"{name}/*") == [f"{name}/rows.csv"]
    fs.get(name, "copy")
    fs.get(name, "version", recursive=True)
    fs.get("tables", "all", recursive=True)
    for path in ("copy", "version/rows.csv", "all/rows:1/rows.csv"):
        assert Path(path).read_text() == "a,b\n"
    options = {"simplecache": {"cache_storage": str(here / "cache")}}
    with fsspec.open(f"simplecache::strew://{name}", **options) as file:
        assert file.read() == b"a,b\n"


@pytest.mark.slow
def test_fsspec_needs_no_tag_and_takes_brackets_in_names(fleet: Fleet, here: Path) -> None:
    Path("odd/d[0]").mkdir(parents=True)
    for name in ("x[1].csv", "x2.csv", "d[0]/y"):
        Path("odd", name).write_text(name)
    strew.push("odd", "plain/odd")
    strew.push("odd/x2.csv", "single")
    fs = fsspec.filesystem("strew")
    for top in ("plain/odd", "plain/odd:latest", f"{fleet.at}/plain/odd"):
        assert fs.find(f"strew://{top}") == [f"{top}/d[0]/y", f"{top}/x2.csv", f"{top}/x[1].csv"]
        assert fs.cat(f"{top}/x[1].csv") == b"x[1].csv"
        assert fs.cat(f"{top}/x[23].csv") == {f"{top}/x2.csv": b"x2.csv"}
        assert fs.expand_path(f"{top}/d[0]", recursive=True) == [f"{top}/d[0]", f"{top}/d[0]/y"]
    fs.get("plain/odd/x[1].csv", "copy")
    assert Path("copy").read_text() == "x[1].csv"
    assert fs.ls("plain", detail=False) == ["plain/odd:latest"]
    for url, text in (("single", "x2.csv"), ("plain/odd/x[1].csv", "x[1].csv")):
        with fsspec.open(f"strew://{url}", "rt") as file:
            assert file.read() == text
    with pytest.raises(strew.UsageError, match="not a ticket"):
        fs.cat("ticket+AQ/x2.csv")


def test_arguments_that_no_file_can_have_are_usage_errors(here: Path) -> None:
    Path("file").touch()
    for call in (
        partial(strew.push, "file", "odd:1", times="9999-12-31"),
        partial(strew.push, "file", "odd:1", times="0001-01-01"),
        partial(strew.push, "a\0b", "odd:1"),
        partial(strew.get, "model:1", "a\0b"),
        partial(strew.get, "model:1", data="a\0b"),
        partial(strew.status, "model:1", config="a\0b"),
        partial(strew.status, "model:1", fleet_key="a\0b"),
    ):
        with pytest.raises((strew.UsageError, strew.ConfigurationError)):
            call()


@pytest.mark.slow
def test_fsspec(fleet: Fleet, here: Path) -> None:
    Path("one.csv").write_text("a,b\n")
    strew.push("one.csv", "team/table:2026")
    fs = pickle.loads(pickle.dumps(fsspec.filesystem("strew", at=fleet.at)))
    for url in (
        "team/table:2026",
        "team/table:2026/one.csv",
        f"{fleet.at}/team/table:2026/one.csv",
    ):
        with fsspec.open(f"strew://{url}", "rt") as file:
            assert file.read() == "a,b\n"
    assert {"model:1", "team"} <= set(fs.ls("", detail=False))
    assert fs.find("team") == ["team/table:2026/one.csv"]
    names = ["empty", TEXT, "sub dir/link", "w.bin"]
    assert fs.find("strew://model:1") == [f"model:1/{name}" for name in names]
    assert fs.ls("model:1/sub dir/", detail=False) == [f"model:1/{name}" for name in names[1:3]]
    assert fs.glob("model:*/**/*.bin") == ["model:1/w.bin"]
    assert (fs.size("model:1/w.bin"), fs.isdir("model:1")) == (len(WEIGHTS), True)
    paths = ["model:1/w.bin", "model:1/none", "model:1/w.bin"]
    first, missing, last = fs.cat_ranges(paths, [1, 0, -4], [5, 1, None])
    assert (first, last) == (WEIGHTS[1:5], WEIGHTS[-4:])
    assert isinstance(missing, FileNotFoundError)
    assert not any(map(fs.exists, ["model:9", "model:1/a:b", "model/w.bin", "no name:1"]))
    with pytest.raises(OSError, match="read-only"):
        fs.open("model:1/new", "wb")
    with pytest.raises(strew.DeniedError):
        fsspec.filesystem("strew", fleet_key="ab" * 32).exists("model:1")


def fails_loudly(fs: Any, version: str, kind: type[Exception]) -> None:
    """No way to read `w.bin` gives what libraries take for a missing file."""
    path, mapper = f"{version}/w.bin", fs.get_mapper(version)
    reads = [
        *(partial(read, path) for read in (fs.open, fs.cat_file, fs.info, fs.exists, fs.isfile)),
        *(partial(read, version) for read in (fs.ls, fs.find)),
        partial(fs.glob, f"{version}/*.bin"),
        partial(mapper.get, "w.bin"),
        partial(mapper.getitems, ["w.bin", "empty"], on_error="omit"),
    ]
    for read in reads:
        with pytest.raises(kind) as raised:
            read()
        assert not isinstance(raised.value, OSError | LookupError)


@pytest.mark.slow
@pytest.mark.guard("invariant 15")
def test_a_version_that_is_gone_is_no_missing_file(
    far: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(reader, "GONE_AFTER_S", -1.0)
    Path("array").mkdir()
    Path("array/w.bin").write_bytes(b"chunk")
    strew.push("array", "array:1")
    fs = fsspec.filesystem("strew")
    assert fs.get_mapper("array:1").getitems(["w.bin", "no"], "omit") == {"w.bin": b"chunk"}
    assert list(fs.cat(["array:1/w.bin", "array:1/no"], on_error="omit")) == ["array:1/w.bin"]
    strew.remove("array:1")

    def failure() -> Exception | None:
        """Until its files are deleted, the version is read as before."""
        monkeypatch.setattr(reading, "_memory", type(reading._memory)())
        try:
            assert fs.get_mapper("array:1").getitems(["w.bin"], "omit") == {"w.bin": b"chunk"}
        except strew.NotFoundError as error:
            return error
        return None

    error = until(failure, "the deletion")
    assert "gone" in str(error) and not isinstance(error, OSError)
    worker = pickle.loads(pickle.dumps(fs))
    with monkeypatch.context() as patch:  # a tracker keeps the manifest for a while
        patch.setattr(NodeClient, "manifest", mock.AsyncMock(side_effect=strew.NotFoundError("no")))
        fails_loudly(worker, "array:1", strew.NotFoundError)
        assert not any(map(worker.exists, ["array:1", "array:2/w.bin"]))
    strew.push("array", "array:1")
    assert fs.cat_file("array:1/w.bin") == worker.cat_file("array:1/w.bin") == b"chunk"


@pytest.mark.slow
@pytest.mark.guard("invariant 15")
def test_an_outage_is_no_missing_file(here: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """`HOST:PORT` may also be a name, which the fleet of the settings answers that it lacks."""
    monkeypatch.setattr(finding, "FIRST_ANSWER_S", -1.0)
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        at = f"127.0.0.1:{closed.getsockname()[1]}"
        fails_loudly(fsspec.filesystem("strew", at=at), "model:1", strew.UnavailableError)
        monkeypatch.setattr(addresses, "parse_ip", lambda _: None)  # as for a host name
        fails_loudly(fsspec.filesystem("strew"), f"{at}/model:1", strew.UnavailableError)
