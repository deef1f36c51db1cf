"""What a node does for the CSI driver. tests/csi has the driver and its mounts."""

import asyncio
import os
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from strew.agent.volumes import folder, keeping
from strew.agent.volumes.calls import (
    Answer,
    ListPods,
    Release,
    Take,
    ask_node,
)
from strew.agent.volumes.folder import files_of
from strew.agent.volumes.keeping import Volumes, VolumeUse
from strew.content.digest import ArtifactId
from strew.csi import mounts
from strew.csi.driver import SWEEP_EVERY_S, CsiDriver
from strew.errors import DiskError
from strew.security.trust.keys import SigningKey
from strew.store.disk import DiskStore
from strew.tasks import running
from tests.support.machines import Fleet, Machine
from tests.support.processes import until
from tests.support.trees import make_file
from tests.support.volumes import ask

pytestmark = [pytest.mark.slow, pytest.mark.virtual]

UNWANTED_S = 30.0


@pytest.fixture
def fleet(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Fleet]:
    monkeypatch.setattr(keeping, "UNWANTED_S", UNWANTED_S)
    with Fleet(tmp_path, empty=True) as fleet:
        fleet.tracker("serve")
        yield fleet


def member(fleet: Fleet, name: str, *flags: str) -> Machine:
    return fleet.member(name, *flags, by=[fleet.machines["serve"].at])


def push(fleet: Fleet, reference: str, seed: int, size_bytes: int = 100_000) -> bytes:
    file = make_file(fleet.folder / "source/model/weights", size_bytes, seed)
    fleet.publish(file.parent, reference, fleet.machines["serve"])
    return file.read_bytes()


def take(node: Machine, volume: str, reference: str) -> Answer:
    return ask(node, Take(volume, "pod", reference, ("model:*",)))


def weights(node: Machine, volume: str, reference: str) -> Path:
    artifact = until(lambda: take(node, volume, reference).artifact, reference)
    return files_of(node.data, artifact) / "weights"


def driver_of(fleet: Fleet, node: Machine, monkeypatch: pytest.MonkeyPatch) -> CsiDriver:
    connect = asyncio.open_unix_connection  # virtual sockets know their names only as bytes
    monkeypatch.setattr(asyncio, "open_unix_connection", lambda name: connect(name.encode()))
    return CsiDriver(node.data, fleet.folder, {"shop": ("model:*",)})


def copies(*folders: Path) -> int:
    return len({path.stat().st_ino for top in folders for path in top.rglob("weights")})


@pytest.mark.story
def test_only_machines_with_a_volume_fetch_and_they_need_no_tracker(fleet: Fleet) -> None:
    first, second, idle = (member(fleet, name) for name in ("first", "second", "idle"))
    assert take(first, "a", "model:1").code == "not-found"
    content = push(fleet, "model:1", 1)
    assert weights(first, "a", "model:1").read_bytes() == content
    assert ask(first, Release("a")) == Answer()
    time.sleep(60)

    fleet.machines["serve"].kill()
    first.kill()
    first.start()
    assert take(first, "b", "model:1").artifact, "at once, from the store"
    assert "no tracker answers" in first.running.errors
    assert weights(second, "c", "model:1").read_bytes() == content
    assert [copies(node.data) for node in (first, second, idle)] == [1, 1, 0]


@pytest.mark.guard("false success")
def test_current_is_the_version_that_is_active_for_the_machine(fleet: Fleet) -> None:
    flags = ("--follow", "model:*", "--layout", "releases")
    nodes = member(fleet, "canary", *flags, "--label", "wave=canary"), member(fleet, "other")
    fleet.env["STREW_AT"] = fleet.machines["serve"].at
    fleet.all_know()
    old = push(fleet, "model:1", 1)
    new = make_file(fleet.folder / "source/model/weights", 100, 2).read_bytes()
    for volume, words, expected in (
        ("a", "push source/model model:2 --stage --wait", [old, old]),
        ("b", "activate model:2 --waves canary", [new, old]),
        ("c", "rollback model:2", [old, old]),
    ):
        assert fleet.call(*words.split()).code == 0
        assert [weights(node, volume, "model:current").read_bytes() for node in nodes] == expected


@pytest.mark.parametrize("flags", [(), ("--follow", "model:*")], ids=["asked", "followed"])
def test_a_volume_keeps_its_version_until_it_is_released(
    fleet: Fleet, flags: tuple[str, ...]
) -> None:
    node = member(fleet, "node", *flags)
    old = push(fleet, "model:1", 1)
    path = weights(node, "a", "model:1")
    time.sleep(30)
    assert copies(node.data, node.into) == 1
    new = push(fleet, "model:1", 2)
    assert weights(node, "b", "model:1").read_bytes() == new
    assert fleet.call("rm", "model:1", "--at", fleet.machines["serve"].at).code == 0
    time.sleep(60)
    node.kill()
    node.start()
    time.sleep(UNWANTED_S + 60)

    assert take(node, "c", "model:1").code == "not-found"
    assert weights(node, "a", "model:1") == path and path.read_bytes() == old
    assert weights(node, "b", "model:1").read_bytes() == new
    assert ask(node, ListPods()).pods == {"a": "pod", "b": "pod"}
    for volume in "aba":
        assert ask(node, Release(volume)) == Answer()
    assert not os.listdir(node.data / "volumes")


def test_a_download_shows_its_progress_and_ends_when_nobody_asks(fleet: Fleet) -> None:
    node = member(fleet, "node", "--rate-down", "1k")
    push(fleet, "model:1", 1, 2_000_000)
    assert take(node, "a", "model:1").problem == "downloading model:1: 0 B of 1.91 MiB"
    time.sleep(UNWANTED_S + 10)
    assert not node.node()["swarms"]
    assert not os.listdir(node.data / "volumes") and ask(node, ListPods()) == Answer()


def test_a_download_ends_with_the_last_volume_that_waits_for_it(
    fleet: Fleet, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = member(fleet, "node", "--rate-down", "1k")
    push(fleet, "model:1", 1, 2_000_000)
    for volume in "ab":
        assert "downloading" in take(node, volume, "model:1").problem
    assert ask(node, ListPods()) == Answer(waiting={"a": "pod", "b": "pod"})
    ask(node, Release("a"))
    time.sleep(3)
    assert node.node()["swarms"]
    ask(node, Release("b"))
    until(lambda: not node.node()["swarms"], "the end of the download", 3)
    assert not os.listdir(node.data / "volumes")

    take(node, "c", "model:1")
    (fleet.folder / "pods/pod").mkdir(parents=True)

    async def vanish() -> None:
        async with running({"sweep": driver_of(fleet, node, monkeypatch).keep_sweeping}):
            await asyncio.sleep(1)
            assert (await ask_node(node.data, ListPods())).waiting
            os.rmdir(fleet.folder / "pods/pod")
            await asyncio.sleep(SWEEP_EVERY_S + 1)

    asyncio.run(vanish())
    assert not node.node()["swarms"], "although the kubelet has not said that the pod is gone"


def test_the_use_of_versions_is_reported_and_outlasts_a_restart(
    fleet: Fleet, monkeypatch: pytest.MonkeyPatch
) -> None:
    reported: list[list[VolumeUse]] = []
    run = Volumes.run

    async def watch(volumes: Volumes) -> None:
        volumes.on_change = lambda: reported.append(volumes.use())
        volumes.on_change()
        await run(volumes)

    monkeypatch.setattr(Volumes, "run", watch)
    node = member(fleet, "node")
    push(fleet, "model:1", 1)
    weights(node, "a", "model:1")
    artifact = ask(node, Take("b", "other", "model:1", ("*",), target="mount")).artifact
    take(node, "c", "model:2")
    take(node, "d", "secret:1")
    mounted = VolumeUse("model:1", artifact, 2, 0)
    assert reported[:2] == [[], [VolumeUse("model:1", artifact, 0, 1)]]
    assert reported[-1] == [mounted, VolumeUse("model:2", "", 0, 1)]
    time.sleep(UNWANTED_S + 15)
    assert reported[-1] == [mounted]

    node.kill()
    (record,) = node.data.glob("volumes/*/a@pod")  # as 567ffc8b left its folders
    record.write_bytes(b"")
    record.with_name("fingerprint").unlink()
    node.start()
    assert reported[-1] == [
        VolumeUse(artifact, artifact, 1, 0),
        VolumeUse("model:1", artifact, 1, 0),
    ]
    assert ask(node, ListPods()) == Answer(pods={"a": "pod", "b": "other"}, targets={"b": "mount"})
    assert take(node, "a", "model:1").artifact == artifact


def test_deleting_the_links_of_a_version_stops_no_other(
    fleet: Fleet, monkeypatch: pytest.MonkeyPatch
) -> None:
    may_end, remove = threading.Event(), folder.remove_artifact

    def slowly(store: DiskStore, artifact: ArtifactId) -> None:
        while not may_end.is_set():
            time.sleep(1)
        remove(store, artifact)

    node = member(fleet, "node")
    contents = [push(fleet, f"model:{tag}", tag) for tag in (1, 2)]
    weights(node, "a", "model:1")
    monkeypatch.setattr(folder, "remove_artifact", slowly)
    try:
        assert ask(node, Release("a")) == Answer()
        assert weights(node, "b", "model:2").read_bytes() == contents[1]
        assert "being prepared" in take(node, "c", "model:1").problem
    finally:
        may_end.set()
    assert weights(node, "c", "model:1").read_bytes() == contents[0]


@pytest.mark.guard("false success")
def test_versions_share_a_file_and_each_mount_notices_its_changes(fleet: Fleet) -> None:
    node = member(fleet, "node")
    for tag, name in (("1", "model"), ("2", "renamed")):
        source = make_file(fleet.folder / name / "weights", 2_000_000, 1)
        source.with_name("config").write_text(tag * int(tag))
        fleet.publish(source.parent, f"model:{tag}", fleet.machines["serve"])
    content, shared = source.read_bytes(), weights(node, "2", "model:2")
    weights(node, "1", "model:1")
    files = [it.stat() for it in node.data.glob("*/*/*/*") if it.is_file()]
    assert sum({it.st_ino: it.st_blocks * 512 for it in files}.values()) <= 1.05 * len(content)

    def overwrite() -> None:
        with shared.open("r+b") as file:
            file.write(b"wrong")
        os.utime(shared, (1, 1))

    def replace() -> None:
        shared.unlink()
        shared.write_bytes(content[::-1])
        shared.with_name("added").touch()

    changes = (overwrite, lambda: os.truncate(shared, len(content) + 1), replace, shared.unlink)
    for number, change in enumerate(changes):
        change()
        for tag in "12" if number % 2 else "21":
            path = weights(node, f"{tag}-{number}", f"model:{tag}")
            assert path.read_bytes() == content
            assert sorted(os.listdir(path.parent)) == ["config", "weights"]
    overwrite()
    assert weights(node, "2", "model:2").read_bytes() == content, "also when it is mounted again"
    assert copies(node.data) == 1


@pytest.mark.guard("invariant 3")
def test_an_edit_of_a_followed_version_is_kept_and_given_to_no_pod(fleet: Fleet) -> None:
    node = member(fleet, "node", "--follow", "model:*")
    content = push(fleet, "model:1", 1)
    path, followed = weights(node, "a", "model:1"), node.into / "model/weights"
    followed.rename(aside := fleet.folder / "aside")
    assert weights(node, "b", "model:1").read_bytes() == content, "the links are intact"
    aside.rename(followed)
    followed.write_bytes(b"mine")
    until(lambda: "was edited" in take(node, "c", "model:1").problem, "the refusal")
    assert followed.read_bytes() == path.read_bytes() == b"mine"


@pytest.mark.guard("invariant 13")
def test_what_is_in_use_is_not_deleted_for_its_room(fleet: Fleet) -> None:
    node = member(fleet, "node", "--store-limit", "1M")
    push(fleet, "model:1", 1, 700_000)
    push(fleet, "model:2", 2, 700_000)
    for tag in "12":
        weights(node, tag, f"model:{tag}")
    assert len(node.node()["swarms"]) == 2
    ask(node, Release("1"))
    push(fleet, "model:3", 3)
    weights(node, "3", "model:3")
    until(lambda: copies(node.data) == 2, "the deletion of the released version")


def test_keep_does_not_hold_a_version_that_only_pods_have_used(fleet: Fleet) -> None:
    node = member(fleet, "node", "--store-limit", "1M", "--keep", "2")
    for tag in (1, 2):
        push(fleet, f"model:{tag}", tag, 700_000)
        weights(node, str(tag), f"model:{tag}")
    time.sleep(5)
    ask(node, Release("1"))
    until(lambda: copies(node.data) == 1, "the deletion of the released version")


def test_a_node_that_starts_during_a_call_asks_the_trackers(
    fleet: Fleet, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = member(fleet, "node")
    push(fleet, "model:1", 1)
    weights(node, "a", "model:1")
    time.sleep(60)
    node.kill()
    fleet.machines["serve"].kill()
    monkeypatch.setattr(mounts, "mount_readable", lambda source, target: None)
    driver = driver_of(fleet, node, monkeypatch)
    pod = {"pod.uid": "pod", "pod.namespace": "shop", "ephemeral": "true"}
    attributes = {"reference": "model:1"} | {f"csi.storage.k8s.io/{k}": v for k, v in pod.items()}

    async def mount() -> None:
        target = f"{fleet.folder}/pods/pod/b"
        call = asyncio.create_task(driver.publish("b", target, attributes, is_read_only=True))
        assert not (await asyncio.wait({call}, timeout=1))[0]
        node.start()
        await call

    asyncio.run(mount())
    assert "using the last known version" in node.running.errors


def test_links_that_cannot_be_deleted_are_deleted_later(
    fleet: Fleet, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_: object) -> None:
        raise DiskError("no space left on device")

    node = member(fleet, "node")
    push(fleet, "model:1", 1)
    weights(node, "a", "model:1")
    with monkeypatch.context() as patch:
        patch.setattr(folder, "remove_artifact", fail)
        ask(node, Release("a"))
    time.sleep(UNWANTED_S + 10)
    assert not os.listdir(node.data / "volumes")


def test_a_file_with_a_new_time_is_given_to_a_new_volume(fleet: Fleet) -> None:
    node = member(fleet, "node")
    content = push(fleet, "model:1", 1)
    os.utime(weights(node, "a", "model:1"), (1, 1))
    ask(node, Release("a"))
    assert weights(node, "b", "model:1").read_bytes() == content


def test_a_full_disk_is_the_reason_also_during_a_retry(
    fleet: Fleet, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = member(fleet, "node", "--keep-free", "1000T")
    push(fleet, "model:1", 1)
    first, begin, retries = take(node, "a", "model:1"), DiskStore.begin, []
    assert first.code == "disk" and "model:1 is paused: not enough space" in first.problem
    assert "node.settings.keep-free" in first.hint

    def slowly(*args: Any, **kwargs: Any) -> Any:
        retries.append(args)
        time.sleep(3)
        return begin(*args, **kwargs)

    monkeypatch.setattr(DiskStore, "begin", slowly)
    while len(retries) < 2:
        assert "is paused: not enough space" in take(node, "a", "model:1").problem


@pytest.mark.guard("false success")
def test_an_edited_file_is_not_given_to_a_new_volume(fleet: Fleet) -> None:
    node = member(fleet, "node")
    content = push(fleet, "model:1", 1)
    weights(node, "a", "model:1")
    ask(node, Release("a"))
    (stored,) = node.data.rglob("weights")
    stored.write_bytes(content[::-1])
    assert weights(node, "b", "model:1").read_bytes() == content


@pytest.mark.guard("A pod mounts only allowed names")
def test_names_must_be_allowed_and_trusted(fleet: Fleet) -> None:
    node = member(fleet, "node")
    wary = member(fleet, "wary", "--trust", SigningKey(bytes(32)).public.text)
    push(fleet, "model:1", 1)
    push(fleet, "secret:1", 2)
    ids = [until(lambda: node.names(name), name) for name in ("model:1", "secret:1")]  # noqa: B023
    assert take(node, "a", "secret:1").code == "denied"
    assert take(node, "a", ids[1]).code == "not-found"
    assert take(node, "a", "strew://elsewhere:7300/model:1").code == "usage"
    assert take(node, "../a", "model:1").code == "usage"
    assert take(wary, "a", "model:1").code == "integrity"
    assert not copies(node.data, wary.data)
    assert weights(node, "a", ids[0]).exists()


def test_a_node_that_the_fleet_refuses_is_not_ready(fleet: Fleet) -> None:
    node = member(fleet, "node")
    fleet.all_know()
    assert node.api.bytes("/readyz") == b"ready\n"
    node.running.stop()
    fleet.env["STREW_FLEET_KEY"] = "ab" * 32
    node.start()
    time.sleep(5)
    with pytest.raises(OSError, match="503"):
        node.api.bytes("/readyz")
    assert node.api.bytes("/healthz") == b"ok\n"
