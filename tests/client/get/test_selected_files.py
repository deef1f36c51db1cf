"""--include and --exclude with a fleet."""

import os
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

import strew
from strew.api.client.client import NodeClient
from strew.content.manifest import Manifest
from tests.support.machines import Fleet, Machine
from tests.support.processes import call, environment
from tests.support.trees import make_file

SIZES = {
    "config.json": 100,
    "model.bin": 3_000_000,
    "model.safetensors": 3_000_000,
    "onnx/config.json": 200,
    "onnx/model.onnx": 3_000_000,
}

EDGE_BYTES = 4 * 100_000
"""The chunks that selected files share with others."""


@dataclass
class Published:
    """A fleet that has the folder `model` as model:1."""

    fleet: Fleet
    serve: Machine
    artifact: str

    def call(self, *words: str, code: int = 0) -> dict[str, Any]:
        done = self.fleet.call(*words, "--at", self.serve.at)
        assert done.code == code, done.out + done.err
        return done.final

    def files(self, *paths: str) -> dict[str, bytes]:
        return {path: (self.fleet.folder / "model" / path).read_bytes() for path in paths}


@pytest.fixture(scope="module")
def model(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Published]:
    with Fleet(tmp_path_factory.mktemp("fleet"), empty=True) as fleet:
        serve = fleet.tracker("serve")
        for seed, (path, size_bytes) in enumerate(SIZES.items()):
            make_file(fleet.folder / "model" / path, size_bytes, seed)
        yield Published(fleet, serve, fleet.publish(fleet.folder / "model", "model:1", serve))


def files_in(folder: Path) -> dict[str, bytes]:
    found = (path for path in folder.rglob("*") if path.is_file())
    return {str(path.relative_to(folder)): path.read_bytes() for path in found}


@pytest.mark.slow
@pytest.mark.guard("invariant 3")
def test_a_get_keeps_what_it_leaves_out_and_the_files_of_the_user(
    model: Published, tmp_path: Path
) -> None:
    into = tmp_path / "model"
    get = ("get", "model:1", "-o", str(into))
    got = model.call(*get, "--include", "*.safetensors", "--include", "/*.json")
    assert files_in(into) == model.files("config.json", "model.safetensors")
    assert (got["artifact"], got["size_bytes"]) == (model.artifact, 3_000_100)

    mine = {"notes.txt": b"mine", "config.json": b"edited"}
    for name, content in mine.items():
        (into / name).write_bytes(content)
    model.call(*get, "--include", "onnx/")
    onnx = ("onnx/config.json", "onnx/model.onnx")
    assert files_in(into) == model.files("model.safetensors", *onnx) | mine

    got = model.call(*get)
    assert files_in(tmp_path / ".before-strew/1/model") == {"config.json": mine.pop("config.json")}
    assert files_in(into) == model.files(*SIZES) | mine
    assert got["reused_bytes"] > 3_000_000 - EDGE_BYTES

    inode = into.stat().st_ino
    got = model.call(*get, "--exclude", "onnx", "--exclude", "*.bin")
    assert files_in(into) == model.files(*SIZES) | mine
    assert got["fetched_bytes"] < 2 * EDGE_BYTES and into.stat().st_ino == inode
    assert sorted(os.listdir(tmp_path)) == [".before-strew", "model"]


@pytest.mark.slow
@pytest.mark.guard("lost data")
def test_the_content_decides_what_a_name_deletes(model: Published, tmp_path: Path) -> None:
    into = tmp_path / "model"
    make_file(tmp_path / "next/new", 10, 0)
    model.call("push", str(tmp_path / "next"), "model:next")
    model.call("get", "model:1", "-o", str(into))
    time_ns = (into / "config.json").stat().st_mtime_ns
    (into / "config.json").write_bytes(bytes(100))
    os.utime(into / "config.json", ns=(time_ns, time_ns))
    into.touch()
    (into / "onnx/model.onnx").chmod(0o600)
    model.call("get", "model:next", "-o", str(into))
    kept = files_in(tmp_path / ".before-strew/1/model")
    assert kept["config.json"] == bytes(100) and "onnx/model.onnx" not in kept
    assert os.listdir(into) == ["new"]


@pytest.mark.slow
def test_with_a_token_only_selected_chunks_travel(
    model: Published, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    new = ("token", "new", "--role", "read", "--scope", "model:*", "--data", str(model.serve.data))
    env = environment(tmp_path, STREW_TOKEN=model.call(*new)["token"], STREW_AT=model.serve.at)
    requested: list[int] = []
    request = NodeClient.chunks

    async def counted(client: NodeClient, manifest: Manifest, indexes: list[int], *rest: Any):
        requested.extend(map(manifest.length, indexes))
        return await request(client, manifest, indexes, *rest)

    monkeypatch.setattr(NodeClient, "chunks", counted)
    done = call("get", "model:1", "--exclude", "*.{bin,onnx}", env=env, cwd=tmp_path)
    assert done.code == 0, done.err
    selected = ("config.json", "model.safetensors", "onnx/config.json")
    assert files_in(tmp_path / "model") == model.files(*selected)
    assert 3_000_000 < sum(requested) < 3_000_000 + EDGE_BYTES


@pytest.mark.slow
def test_machines_with_the_same_selection_share(model: Published, tmp_path: Path) -> None:
    get = ("get", "model:1", "--include", "*.bin", "-o")
    first = model.fleet.start(*get, str(tmp_path / "one"), "--stay", "--at", model.serve.at)
    assert first.event("fetched")["from_origin_ratio"] == 1
    second = model.call(*get, str(tmp_path / "two"), "--rate-down", "4MB")
    first.stop()
    assert files_in(tmp_path / "two") == model.files("model.bin")
    assert second["from_origin_ratio"] < 0.7


@pytest.mark.slow
def test_from_python(model: Published, tmp_path: Path) -> None:
    fleet: strew.Options = {
        "at": model.serve.at,
        "fleet_key": model.fleet.env["STREW_FLEET_KEY"],
        "data": tmp_path / "data",
    }
    pushed = strew.push(model.fleet.folder / "model", "small:1", exclude="*.{bin,onnx}", **fleet)
    assert pushed.size_bytes == 3_000_300
    strew.get("small:1", tmp_path / "small", include=["*.json"], exclude="onnx/", **fleet)
    assert files_in(tmp_path / "small") == model.files("config.json")
    (tmp_path / "mine/letters").mkdir(parents=True)
    strew.get("small:1", tmp_path / "mine", **fleet)
    assert {"letters", "config.json"} <= set(os.listdir(tmp_path / "mine"))


def test_what_cannot_be_selected(model: Published, tmp_path: Path) -> None:
    for words in (("get", "model:1", "-o", str(tmp_path / "none")), ("push", "model", "none:1")):
        error = model.call(*words, "--include", "*.gguf", code=3)
        assert error["message"] == "no file of 'model' is selected by --include '*.gguf'"
    assert not os.listdir(tmp_path)
    model.call("push", model.artifact, "none:1", "--include", "*.bin", code=2)


@pytest.mark.slow
def test_holders_of_a_ticket_with_the_same_selection_share(
    model: Published, tmp_path: Path
) -> None:
    sharer = model.fleet.start("share", "model", "--listen", "127.0.0.1", "--rate-up", "1MB")
    get = ("get", sharer.event("shared")["ticket"], "--include", "*.bin", "-o")
    first = model.fleet.start(*get, str(tmp_path / "one"), "--stay")
    first.event("fetched")
    second = model.fleet.call(*get, str(tmp_path / "two")).final
    assert first.stop() == sharer.stop() == 0
    assert files_in(tmp_path / "two") == model.files("model.bin")
    assert second["from_origin_ratio"] < 0.7


@pytest.mark.slow
def test_a_pattern_that_matches_nothing_is_named(model: Published, tmp_path: Path) -> None:
    patterns = ["--include=*.json", "--include=*.{json,yaml}", "--include=*.safetensor"]
    patterns += ["--exclude=*.bin,*.onnx", "--exclude=./model/onnx", "--exclude=*.bin"]
    env = model.fleet.env | {"STREW_AT": model.serve.at}
    for words in (("get", "model:1", "-o", str(tmp_path / "few")), ("push", "model", "few:1")):
        done = call(*words, *patterns, "-q", env=env, cwd=model.fleet.folder)
        assert done.code == 0
        assert [line.removeprefix("strew: warning: ") for line in done.err.splitlines()] == [
            "--include '*.safetensor' matches nothing in 'model'",
            "--exclude '*.bin,*.onnx' matches nothing in 'model' "
            "(a comma does not separate patterns: repeat --exclude)",
            "--exclude './model/onnx' matches nothing in 'model' "
            "(paths begin inside the folder: write '/onnx')",
        ]
