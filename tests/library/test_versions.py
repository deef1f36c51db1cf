"""How versions are written, listed, awaited and held."""

import errno
import os
import pickle
import random
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import fsspec
import pytest

import strew
from strew.library.addresses import meanings_of
from tests.library.conftest import WEIGHTS
from tests.support.machines import Fleet

SHARD = random.Random(5).randbytes(1 << 20)


def publish(name: str, step: int) -> strew.Pushed:
    """A folder of which one small file changes."""
    Path("policy").mkdir(exist_ok=True)
    Path("policy/same.bin").write_bytes(SHARD)
    Path("policy/step").write_text(f"step {step}")
    return strew.push("policy", name)


@pytest.mark.parametrize(
    ("text", "meant"),
    [
        ("app", ["app:latest"]),
        ("strew://app:1", ["app:1"]),
        ("team/app:1/a/b", ["team/app:1 a/b"]),
        ("strew://10.0.0.1:80/app:1/a", ["strew://10.0.0.1:80/app:1 a"]),
        ("strew://10.0.0.1/app", ["strew://10.0.0.1:7300/app:latest"]),
        ("strew://host/app", ["strew://host:7300/app:latest"]),
        ("strew://team/app:1", ["team/app:1", "strew://team:7300/app:1?"]),
        ("strew://app:1/a", ["app:1 a", "strew://app:1/a:latest?"]),
        ("strew://host:7300/app:1", ["host:7300 app:1", "strew://host:7300/app:1"]),
    ],
)
def test_the_meanings_of_an_address(text: str, meant: list[str]) -> None:
    found = [f"{ref} {inside}".strip() + "?" * odd for ref, inside, odd in meanings_of(text)]
    assert found == meant


@pytest.mark.slow
def test_one_address_works_everywhere(fleet: Fleet, here: Path) -> None:
    artifact = strew.status("model:1").artifact
    for version in ("model:1", f"{fleet.at}/model:1", artifact, f"{fleet.at}/{artifact}"):
        for ref in (version, f"strew://{version}"):
            with strew.open(f"{ref}/w.bin") as file, strew.open(ref, "w.bin") as same:
                assert file.read(4) == same.read(4) == WEIGHTS[:4]
            assert fsspec.filesystem("strew").size(f"{ref}/w.bin") == len(WEIGHTS)
            got = strew.get(ref, "in")
            assert (str(got), got.artifact) == (str(here / "in"), artifact)
            assert strew.status(ref).artifact == artifact
    with pytest.raises(strew.UsageError, match="path inside"):
        strew.get("strew://model:1/w.bin")


@pytest.mark.slow
@pytest.mark.guard("false success")
def test_an_edit_that_keeps_size_and_time_is_not_taken_for_the_download(far: Path) -> None:
    path = strew.get("model:1", "in").path / "w.bin"
    before = path.stat()
    while path.stat().st_ctime_ns <= path.parent.stat().st_ctime_ns:  # the kernel's clock is coarse
        with path.open("r+b") as edited:
            edited.write(b"edit")
        os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))
    with strew.open("model:1/w.bin") as file:
        assert file.read(4) == WEIGHTS[:4]
    assert (strew.get("model:1", "in").path / "w.bin").read_bytes() == WEIGHTS


@pytest.mark.slow
@pytest.mark.guard("false success")
def test_an_edit_that_keeps_size_and_time_is_not_held_again(far: Path) -> None:
    with strew.wait_for("model:1") as first:
        path = first / "w.bin"
        before = path.stat()
        while path.stat().st_ctime_ns <= path.parent.stat().st_ctime_ns:
            with path.open("r+b") as edited:
                edited.write(b"edit")
            os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))
        with strew.wait_for("model:1") as second:
            assert (second / "w.bin").read_bytes() == WEIGHTS


@pytest.mark.slow
def test_list_and_remove(fleet: Fleet, here: Path) -> None:
    pushed = [publish(f"strew://{fleet.at}/ckpt:{step}", step) for step in (9, 10)]
    listed = strew.list("ckpt")
    assert [(n.reference, n.artifact) for n in listed] == [
        (p.reference, p.artifact) for p in pushed
    ]
    assert strew.remove("strew://ckpt:9") == listed[0]
    assert strew.list(f"strew://{fleet.at}/ckpt:*") == listed[1:]
    assert {"model:1", "ckpt:10"} <= {name.reference for name in strew.list()}
    with pytest.raises(strew.NotFoundError):
        strew.remove("ckpt:9")
    assert pickle.loads(pickle.dumps(strew.list)) is strew.list


@pytest.mark.slow
@pytest.mark.guard("false success")
def test_a_file_system_keeps_its_version(here: Path) -> None:
    path = "scan:latest/step"
    publish("scan:latest", 1)
    fs = fsspec.filesystem("strew")
    before, time = fs.info(path), fs.modified(path)
    (listed,) = fs.glob(path, detail=True)
    publish("scan:latest", 2)
    assert listed == path and fsspec.filesystem("strew").cat("strew://" + listed) == b"step 1"
    assert fs.cat(path) == pickle.loads(pickle.dumps(fs)).cat(path) == b"step 1"
    assert fs.info(path) == before
    assert fsspec.filesystem("strew").cat(path) == b"step 2"
    fs.invalidate_cache(f"strew://{path}")
    assert fs.cat(path) == b"step 2"
    assert fs.info(path)["ETag"] != before["ETag"] and fs.modified(path) > time
    with pytest.raises(TypeError, match="fleetkey"):
        fsspec.filesystem("strew", fleetkey="")


@pytest.mark.slow
@pytest.mark.story
def test_the_next_version_is_awaited_and_only_its_changes_are_fetched(
    fleet: Fleet, here: Path
) -> None:
    publish("lora:1", 1)
    first, twin = strew.wait_for("lora:*"), strew.wait_for("lora:1")
    with pytest.raises(strew.DeadlineExceededError, match="has no next version"):
        strew.wait_for("lora:*", after=first, timeout=0.2)
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(strew.wait_for, "lora:*", after=first.artifact, timeout=80)
        pushed = publish("lora:2", 2)
    with waiting.result() as second:
        assert (second.reference, second.artifact) == ("lora:2", pushed.artifact)
        assert [(path / "step").read_text() for path in (first, second)] == ["step 1", "step 2"]
        assert fleet.api.swarm(pushed.artifact)["sent_bytes"] < len(SHARD) / 2
        first.release()
        assert twin.exists()
        twin.release()
    assert not first.exists() and not second.exists()
    with pytest.raises(strew.UsageError, match="not a version"):
        strew.wait_for("lora:*", after="lora:1")


@pytest.mark.slow
@pytest.mark.guard("invariant 13")
def test_a_node_does_not_replace_what_is_held(
    fleet: Fleet, here: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    os.environ["HOME"] = fleet.env["HOME"]
    node = fleet.node("follower")
    publish("app:1", 1)
    with strew.wait_for("app:1", timeout=80) as held:
        assert (held / "step").samefile(node.into / "policy/step")
        node.done(publish("app:2", 2).artifact, within_s=80)
        assert (held / "step").read_text() == "step 1"

    def other_disk(*_: object) -> None:
        raise OSError(errno.EXDEV, os.strerror(errno.EXDEV))

    with monkeypatch.context() as patch:
        patch.setattr(os, "link", other_disk)
        unheld = strew.wait_for("app:2", timeout=80)
    assert unheld == node.into / "policy"
    node.done(publish("app:3", 3).artifact, within_s=80)
    with pytest.raises(strew.InputChangedError, match="replaced while it was in use"):
        unheld.release()


@pytest.mark.slow
def test_a_model_in_the_layout_of_a_cache_is_loadable(here: Path) -> None:
    snapshot = here / "models--org--tiny/snapshots/abc"
    snapshot.mkdir(parents=True)
    (snapshot / "config.json").write_text("{}")
    strew.push("models--org--tiny", "tiny:1")
    assert (strew.wait_for("tiny:1") / "config.json").read_text() == "{}"
