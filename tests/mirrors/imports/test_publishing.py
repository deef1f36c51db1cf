"""What is at an address is read by the process at --at, and published or fetched from there."""

from __future__ import annotations

import hashlib
import os
import random
import signal
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any
from urllib.request import urlopen

import pytest

import strew
from strew.errors import InputChangedError
from strew.mirrors.sources.reading.source import FIRST_RANGE_BYTES
from tests.agent.gossiping_fleet import matching
from tests.mirrors.hub import COMMIT, FILES, LARGE, publish
from tests.mirrors.web_server import Source
from tests.support.machines import Fleet, Machine
from tests.support.processes import Running, call, until
from tests.support.trees import content_of


class Origin:
    """A tracker, a node that follows all, and a stand-in for hub and web server."""

    def __init__(self, fleet: Fleet, hub: Source) -> None:
        self.fleet, self.hub = fleet, hub
        mirror = ("--hf-upstream", hub.url(""), "--mirror-upstream", "127.0.0.1", "--mirror", "hf")
        self.at = fleet.tracker("serve", *mirror)
        self.node = fleet.member("node", *mirror, by=[self.at.at], follow="*")

    def call(self, *words: str, code: int = 0) -> dict[str, object]:
        """Run a command at the tracker; the fields of its result, or of its error."""
        done = self.fleet.call(*words, "--at", self.at.at)
        assert done.code == code, done.err
        return dict(done.final)

    def start(self, *words: str) -> Running:
        return self.fleet.start(*words, "--at", self.at.at)

    def requests(self) -> int:
        return len(self.hub.requests)


@pytest.fixture(scope="module")
def origin(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Origin]:
    with Fleet(tmp_path_factory.mktemp("origin"), empty=True) as fleet, Source({}) as hub:
        publish(hub, COMMIT, FILES)
        yield Origin(fleet, hub)


@pytest.fixture
def own_origin(tmp_path: Path) -> Iterator[Origin]:
    """For a test on the virtual clock."""
    (folder := tmp_path / "fleet").mkdir()
    with Fleet(folder, empty=True) as fleet, Source({}) as hub:
        yield Origin(fleet, hub)


@pytest.mark.slow
@pytest.mark.story
def test_get_a_model(origin: Origin, tmp_path: Path) -> None:
    for name in ("one", "two"):
        origin.call("get", "HF://org/model@main", "--output", str(tmp_path / name))
        assert content_of(tmp_path / name) == FILES
    assert origin.hub.sent_bytes < 1.02 * sum(map(len, FILES.values())), "the hub is read once"


@pytest.mark.slow
@pytest.mark.guard("lost data")
def test_a_model_does_not_replace_one_of_the_same_name(origin: Origin) -> None:
    def push(owner: str, reference: str, *flags: str, code: int = 0) -> dict[str, object]:
        publish(origin.hub, "5" * 40, {"config.json": reference.encode()}, f"{owner}/twin")
        return origin.call("push", f"hf://{owner}/twin", reference, *flags, code=code)

    origin.fleet.all_know()
    push("first", "first:1")
    push("fork", "first:2", "--wait")
    assert "'twin' belongs to first" in str(push("second", "second:1", code=9)["message"])
    push("second", "second:1", "--file-name=second", "--wait")
    assert content_of(origin.node.into / "twin") == {"config.json": b"first:2"}


def test_a_program_opens_a_file_of_a_model(origin: Origin, tmp_path: Path) -> None:
    options = strew.Options(at=origin.at.at, fleet_key=origin.fleet.key, data=tmp_path)
    with strew.open("hf://org/model", "model.safetensors", **options) as file:
        assert file.read() == LARGE


@pytest.mark.slow
def test_a_model_as_a_cache_loads_offline(origin: Origin, tmp_path: Path) -> None:
    into = tmp_path / "hub/models--org--model"
    into.parent.mkdir()
    origin.call("get", "hf://org/model", "--hf-cache", "--output", str(into))
    assert (into / "refs/main").read_text() == COMMIT
    snapshot = into / "snapshots" / COMMIT
    assert content_of(snapshot) == FILES
    large = snapshot / "model.safetensors"
    assert os.readlink(large) == f"../../blobs/{hashlib.sha256(LARGE).hexdigest()}"


@pytest.mark.slow
def test_files_that_are_left_out_are_not_read_from_the_hub(origin: Origin, tmp_path: Path) -> None:
    files = {name: random.Random(name).randbytes(9000) for name in ("a.bin", "b.h5", "c/d.json")}
    publish(origin.hub, "8" * 40, files, "org/formats")
    into, sent_bytes = tmp_path / "model", origin.hub.sent_bytes
    origin.call("push", "hf://org/formats", "formats:1", "--exclude", "*.{bin,h5}", "--wait")
    assert list(content_of(origin.node.into / "formats")) == ["c/d.json"]
    origin.call("get", "hf://org/formats", "-o", str(tmp_path / "c"), "--hf-cache", "--include=c/")
    assert list(content_of(tmp_path / "c/snapshots" / ("8" * 40))) == ["c/d.json"]
    origin.call("get", "hf://org/formats", "-o", str(into), "--include", "*.gguf", code=3)
    assert origin.hub.sent_bytes - sent_bytes < 2 * 9000
    for names in (["a.bin"], ["a.bin", "b.h5"]):  # what an earlier selection brought stays
        origin.call("get", "hf://org/formats", "-o", str(into), "--include", names[-1])
        assert content_of(into) == {name: files[name] for name in names}
    origin.call("get", "hf://org/formats", "-o", str(into))
    assert content_of(into) == files


@pytest.mark.slow
def test_a_pattern_that_matches_nothing_at_an_address_is_named(
    origin: Origin, tmp_path: Path
) -> None:
    publish(origin.hub, "7" * 40, {"a.bin": b"1", "b.json": b"2"}, "org/typos")
    origin.hub.files["/typos.tar"] = b"3"
    patterns = ("--include=*.{bin,tar}", "--include=*.jsn", "--at", origin.at.at)
    for words in (
        ("get", "hf://org/typos"),
        ("push", "hf://org/typos", "typos:1"),
        ("push", origin.hub.url("/typos.tar"), "typos:2"),
    ):
        done = call(*words, *patterns, env=origin.fleet.env, cwd=tmp_path)
        assert done.code == 0 and done.err.count("matches nothing") == 1, done.err
        assert "--include '*.jsn' matches nothing in 'typos" in done.err


@pytest.mark.slow
@pytest.mark.story
def test_push_a_url(origin: Origin, tmp_path: Path) -> None:
    content = random.Random(2).randbytes(20_000_000)  # in several ranges
    origin.hub.files["/some/app.tar"] = content
    origin.hub.headers["Accept-Ranges"] = "bytes"
    url = origin.hub.url("/some/app.tar")
    digest = f"sha256:{hashlib.sha256(content).hexdigest()}"
    published = origin.call("push", url, "app:1", "--digest", digest, "--wait")
    assert published["new_bytes"] == len(content)
    assert (origin.node.into / "app.tar").read_bytes() == content
    sent_bytes = origin.hub.sent_bytes
    again = origin.call("push", url, "app:2", "--digest", digest)
    assert (again["artifact"], again["new_bytes"]) == (published["artifact"], 0)
    assert origin.hub.sent_bytes <= sent_bytes + FIRST_RANGE_BYTES


@pytest.mark.slow
def test_the_name_of_a_file_at_a_link(origin: Origin) -> None:
    origin.hub.files["/download?job=1"] = b"build"
    origin.hub.more["/download?job=1"] = {"Content-Disposition": 'attachment; filename="b-1.tar"'}
    for words, name in (((), "b-1.tar"), (("--file-name", "build.tar"), "build.tar")):
        origin.call("push", origin.hub.url("/download?job=1"), f"{name}:1", "--wait", *words)
        assert (origin.node.into / name).read_bytes() == b"build"


@pytest.mark.slow
def test_what_cannot_be_pushed(origin: Origin) -> None:
    origin.hub.files["/file"] = b"content"
    wrong = f"sha256:{'0' * 64}"
    for words, printed in (
        ((origin.hub.url("/missing"), "app:3"), "no such file"),
        ((origin.hub.url("/file"), "app:3", "--digest", wrong), "digest"),
        ((f"http://localhost:{origin.hub.port}/file", "app:3"), "does not read from"),
        (("s3://models/x", "app:3"), "does not read from"),
        (("hf://org/missing", "app:3"), "404"),
    ):
        done = origin.fleet.call("push", *words, "--at", origin.at.at)
        assert done.code != 0
        assert printed in done.final["message"]


@pytest.mark.slow
def test_a_followed_cache_loads_offline(origin: Origin) -> None:
    origin.call("push", "hf://org/model@main", "org-model:1", "--hf-cache", "--wait")
    into = origin.node.into / "models--org--model"
    assert content_of(into / "snapshots" / COMMIT) == FILES


@pytest.mark.slow
def test_files_that_are_here_are_not_read_again(origin: Origin) -> None:
    large, other = (random.Random(seed).randbytes(1_500_000) for seed in (3, 4))
    first = {"a.bin": large, "config.json": b"{}", "empty": b""}
    second = first | {"0.bin": other, "a.bin": other[:2000], "renamed.bin": large}
    for tag, files in (("3", first), ("4", second)):
        publish(origin.hub, tag * 40, files, "org/growing")
        before = origin.requests()
        origin.call("push", f"hf://org/growing@{tag * 40}", f"growing:{tag}", "--wait")
        assert content_of(origin.node.into / "growing") == files
    read = {path.rpartition("/")[2] for _, path, _ in origin.hub.requests[before:]}
    assert read & second.keys() == {"0.bin", "a.bin"}

    before = origin.requests()
    with urlopen(f"http://{origin.at.at}/hf/org/growing/resolve/{'4' * 40}/renamed.bin") as answer:
        assert answer.read() == large
    assert not any("/storage/" in path for _, path, _ in origin.hub.requests[before:])


@contextmanager
def paused(hub: Source, offset: int) -> Iterator[None]:
    """The source stops at this offset of each file meanwhile."""
    hub.pauses = {offset: (goes_on := threading.Event())}
    try:
        yield
    finally:
        goes_on.set()
        hub.pauses = {}


def hidden(folder: Path, name: str = "early.bin") -> list[Path]:
    return list(folder.glob(f".*-{name}-*.part"))


def is_fetching_early(node: Machine, name: str = "early.bin") -> bool:
    """Whether the first bytes of a file are there, under a hidden name."""
    with suppress(FileNotFoundError):
        return any(
            any(path.read_bytes()[:100]) for path in hidden(node.into, name) if path.is_file()
        )
    return False


@pytest.mark.slow
def test_a_push_spreads_while_it_is_read_and_an_update_sends_what_changed(
    origin: Origin, tmp_path: Path
) -> None:
    content = origin.hub.files["/early.bin"] = random.Random(5).randbytes(6_000_000)
    url, copy = origin.hub.url("/early.bin"), origin.node.into / "early.bin"
    with paused(origin.hub, 5_000_000):
        pushing = origin.start("push", url, "early:1", "--wait")
        until(lambda: is_fetching_early(origin.node), "chunks at the follower")
        assert not copy.exists()
    published = pushing.event("result")
    assert copy.read_bytes() == content
    (same := tmp_path / "early.bin").write_bytes(content)
    same.chmod(0o644)
    assert origin.call("push", str(same), "early:2")["artifact"] == published["artifact"]

    content = origin.hub.files["/early.bin"] = b"new" + content
    with paused(origin.hub, 5_000_000):
        pushing = origin.start("push", url, "early:3", "--wait")
        until(lambda: is_fetching_early(origin.node), "chunks at the follower")
    done = origin.node.running.event("transfer", artifact=pushing.event("result")["artifact"])
    assert copy.read_bytes() == content
    assert done["fetched_bytes"] < len(content) // 4
    assert not hidden(origin.node.into)


@pytest.mark.slow
@pytest.mark.guard("Content")
@pytest.mark.parametrize("fault", ["digest", "changed"])
def test_a_reading_of_wrong_bytes_is_deleted_and_installs_nothing(
    origin: Origin, fault: str
) -> None:
    name = f"bad-{fault}.bin"
    origin.hub.files[f"/{name}"] = random.Random(6).randbytes(8_000_000)
    words = ["push", origin.hub.url(f"/{name}"), "bad:1"]
    words += ["--digest", f"sha256:{'0' * 64}"] if fault == "digest" else []
    with paused(origin.hub, 1_000_000):  # the last ranges are not requested before that
        pushing = origin.start(*words)
        until(lambda: is_fetching_early(origin.node, name), "chunks at the follower")
        if fault == "changed":
            origin.hub.files[f"/{name}"] = bytes(8_000_000)
    error = pushing.event("error")
    assert error["code"] == InputChangedError.code
    assert fault in error["message"].replace(name, "")
    until(lambda: not matching(origin.at.data, f"**/*{name}*"), "deletion")
    assert not (origin.node.into / name).exists()


@pytest.mark.slow
@pytest.mark.virtual
def test_a_model_is_downloaded_while_it_is_read(own_origin: Origin, tmp_path: Path) -> None:
    origin = own_origin
    files = {"config.json": b"[]", "model.bin": random.Random(7).randbytes(6_000_000)}
    publish(origin.hub, "7" * 40, files, "org/slow")
    sent_bytes = origin.hub.sent_bytes

    def get(name: str, at: Machine) -> Running:
        words = ("get", "hf://org/slow", "--at", at.at, "--output", str(tmp_path / name))
        running = origin.fleet.start(*words, "--data", str(tmp_path / f"data-{name}"))
        until(lambda: any(is_partial(event) for event in list(running.events)), "a first chunk")
        return running

    def is_partial(event: dict[str, Any]) -> bool:
        return bool(event.get("neighbours") and event.get("done_bytes"))

    with paused(origin.hub, 5_000_000):
        gets = [get("one", origin.at), get("two", origin.node), get("three", origin.node)]
        assert gets.pop().stop(signal.SIGINT) == 130
        assert not any((tmp_path / name).exists() for name in ("one", "two"))
    for running, name in zip(gets, ("one", "two"), strict=True):
        running.event("result")
        assert content_of(tmp_path / name) == files
    assert not hidden(tmp_path) and not (tmp_path / "three").exists()
    assert origin.hub.sent_bytes - sent_bytes < 1.02 * len(files["model.bin"])


@pytest.mark.slow
@pytest.mark.guard("false success")
def test_a_push_does_not_join_the_reading_of_an_older_commit(origin: Origin) -> None:
    words = ("push", "hf://org/moving", "moving:1")
    publish(
        origin.hub, "8" * 40, {"model.bin": random.Random(8).randbytes(3_000_000)}, "org/moving"
    )
    with paused(origin.hub, 2_000_000):
        first = origin.start(*words)
        until(lambda: any("8" * 40 + "/model" in seen[1] for seen in origin.hub.requests), "a read")
        publish(origin.hub, "9" * 40, {"model.bin": b"newer"}, "org/moving")
        assert origin.call(*words)["size_bytes"] == len(b"newer")
        first.stop(signal.SIGINT)
