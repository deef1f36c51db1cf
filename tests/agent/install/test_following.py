"""The folder of a node that follows names, between agents with real stores."""

import asyncio
import math
import threading
from pathlib import Path

import pytest

from strew.agent.artifacts.running.runner import Artifacts, DeletionOrder
from strew.agent.fleet.saved_names import NAMES_FILE
from strew.agent.install import following
from strew.agent.process import Process
from strew.content.digest import ArtifactId
from strew.errors import DiskError
from strew.node import Remembered
from strew.protocol.messages import Closed, swarm_key_of
from strew.security.trust.anchors import Anchor
from strew.security.trust_file import TrustFile
from strew.store.disk import DiskStore
from tests.agent.gossiping_fleet import content, member, publish, until, write

pytestmark = pytest.mark.virtual

OLD, NEW = b"old" * 1000, b"new" * 1000


def state_told(by: Process, artifact: str, to: Process) -> str:
    """What one member tells another of its copy."""
    assert to.node is not None and to.node.gossip is not None
    holdings = to.node.gossip.holdings(swarm_key_of(artifact))  # type: ignore[arg-type]
    return next((held.state for held in holdings if held.id == by.identity.node), "")


@pytest.mark.slow
@pytest.mark.guard("invariant 7")
@pytest.mark.parametrize("memory", ["names", "floors"])
async def test_a_restart_brings_no_older_version_back(tmp_path: Path, memory: str) -> None:
    """Whatever is heard first, and also if the names were not written down before a kill."""
    into, data = tmp_path / "into", tmp_path / "node"
    async with member(tmp_path / "origin") as origin:
        old = publish(origin, write(tmp_path / "1/app", OLD), "app:1.0")
        publish(origin, write(tmp_path / "2/app", NEW), "app:1.1")
        async with member(data, origin, into=into):
            await until(lambda: content(into / "app") == NEW)
    if memory == "floors":
        (data / NAMES_FILE).unlink(missing_ok=True)
    async with member(data, into=into) as node:
        assert node.follower is not None
        await until(lambda: node.follower is not None and node.store.artifacts())
        node.tell(Remembered(old, ()))
        await asyncio.sleep(following.START_WITHIN_S)
        for _ in range(2):
            await node.follower.check()
        assert not node.artifacts.running
        assert content(into / "app") == NEW


@pytest.mark.slow
async def test_a_new_machine_begins_few_downloads_at_a_time(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(following, "BEGUN_MAX", 2)
    fetch, running = Artifacts.want, []

    def counted(self, *arguments, **options):
        transfer = fetch(self, *arguments, **options)
        running.append(len(self.running))
        return transfer

    monkeypatch.setattr(Artifacts, "want", counted)
    into = tmp_path / "into"
    async with member(tmp_path / "origin") as origin:
        for number in range(7):
            publish(origin, write(tmp_path / f"source/{number}", b"%d" % number), f"app:{number}")
        async with member(tmp_path / "node", origin, into=into):
            await until(lambda: all(content(into / str(n)) == b"%d" % n for n in range(7)))
    assert max(running) == 2


@pytest.mark.slow
async def test_downloads_that_are_stuck_hold_up_no_other(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(following, "BEGUN_MAX", 1)
    into = tmp_path / "into"
    async with member(tmp_path / "origin") as origin:
        publish(origin, write(tmp_path / "source/app", OLD), "app:1")
        lost = publish(origin, write(tmp_path / "source/lost", NEW), "app:2")
        origin.tell(Closed(lost.artifact))
        async with member(tmp_path / "node", origin, into=into) as node:
            await until(lambda: content(into / "app") == OLD)
            await until(lambda: lost.artifact in node.artifacts.running)


async def test_a_remembered_name_that_no_flag_would_take_costs_no_other(tmp_path: Path) -> None:
    """An older version let it in."""
    async with member(tmp_path / "node") as node:
        publish(node, write(tmp_path / "1/app", OLD), "app:1")
    file = tmp_path / "node" / NAMES_FILE
    good = file.read_text()
    file.write_text(f"[{good.replace('app:1', 'app $(reboot):1')[1:-1]},{good[1:]}")
    async with member(tmp_path / "node") as node:
        assert [record.reference for record in node.fleet.names()] == ["app:1"]


@pytest.mark.slow
@pytest.mark.guard("invariant 7")
async def test_of_several_names_for_one_file_the_last_published_counts(tmp_path: Path) -> None:
    """Also for a machine that was away meanwhile, and when a name goes back to an older file."""
    into, data = tmp_path / "into", tmp_path / "node"
    old, new = write(tmp_path / "1/app", OLD), write(tmp_path / "2/app", NEW)
    async with member(tmp_path / "origin") as origin:
        publish(origin, old, "app:stable")
        publish(origin, new, "app:beta")
        async with member(data, origin, into=into):
            await until(lambda: content(into / "app") == NEW)
            publish(origin, old, "app:beta")
            await until(lambda: content(into / "app") == OLD)
        publish(origin, new, "app:stable")
        async with member(data, origin, into=into):
            await until(lambda: content(into / "app") == NEW)


@pytest.mark.slow
async def test_what_somebody_deleted_comes_back(tmp_path: Path) -> None:
    """A file, and the whole folder."""
    into = tmp_path / "into"
    async with (
        member(tmp_path / "origin") as origin,
        member(tmp_path / "node", origin, into=into),
    ):
        publish(origin, write(tmp_path / "1/app", NEW), "app:1")
        await until(lambda: content(into / "app") == NEW)
        (into / "app").unlink()
        await until(lambda: content(into / "app") == NEW)
        (into / "app").unlink()
        into.rmdir()
        await until(lambda: content(into / "app") == NEW)


@pytest.mark.slow
@pytest.mark.guard("invariant 6")
async def test_a_name_that_is_not_believed_is_told_as_failed_until_it_is(tmp_path: Path) -> None:
    into, data = tmp_path / "into", tmp_path / "node"

    def trust(publisher: Process) -> None:
        key = publisher.trusting.signatory.keys[0]
        TrustFile(data).change(lambda policy: policy.trusting(Anchor(key)))

    async with member(tmp_path / "other") as other:
        trust(other)
    async with (
        member(tmp_path / "origin") as origin,
        member(data, origin, into=into) as node,
    ):
        artifact = publish(origin, write(tmp_path / "1/app", NEW), "app:1").artifact
        await until(lambda: state_told(node, artifact, origin) == "failed")
        assert not into.exists() or not (into / "app").exists()
        trust(origin)
        await until(lambda: content(into / "app") == NEW)
        await until(lambda: state_told(node, artifact, origin) == "seeding")


class Unmounted(DiskStore):
    """A store that misses the disk of the folder until a test mounts it."""

    problem = "its disk is not mounted"

    def disk_problem(self, folder: Path) -> str:
        return self.problem


def transfer_gauges(node: Process) -> dict[str, float]:
    """What the alerts about stalled and paused transfers read."""
    values = {
        each.name: each.value for family in node.readings.collect() for each in family.samples
    }
    return {state: values[f"strew_transfers_{state}"] for state in ("active", "paused")}


@pytest.mark.slow
@pytest.mark.guard("invariant 15")
async def test_a_missing_disk_is_waited_for(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    into = tmp_path / "into"
    async with (
        member(tmp_path / "origin") as origin,
        member(tmp_path / "node", origin, into=into, store=Unmounted) as node,
    ):
        artifact = publish(origin, write(tmp_path / "1/app", NEW), "app:1").artifact
        await until(lambda: state_told(node, artifact, origin) == "paused")
        assert not into.exists(), "it would fill the disk below"
        assert transfer_gauges(node) == {"active": 1, "paused": 1}
        monkeypatch.setattr(Unmounted, "problem", "")
        await until(lambda: content(into / "app") == NEW)
        await until(lambda: transfer_gauges(node) == {"active": 0, "paused": 0})


@pytest.mark.slow
async def test_a_version_that_has_no_room_to_begin_counts_as_paused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def refuse(*_: object) -> None:
        raise DiskError("cannot save the minimum version: the disk is full")

    into = tmp_path / "into"
    async with (
        member(tmp_path / "origin") as origin,
        member(tmp_path / "node", origin, into=into) as node,
    ):
        with monkeypatch.context() as full:
            full.setattr(node.trusting, "begin", refuse)
            artifact = publish(origin, write(tmp_path / "1/app", NEW), "app:1").artifact
            await until(lambda: state_told(node, artifact, origin) == "paused")
            assert transfer_gauges(node) == {"active": 1, "paused": 1}
        await until(lambda: content(into / "app") == NEW)
        await until(lambda: transfer_gauges(node) == {"active": 0, "paused": 0})


@pytest.mark.slow
@pytest.mark.story
async def test_what_was_taken_back_goes_or_gives_way_to_the_newest_that_is_left(
    tmp_path: Path,
) -> None:
    """Except for files that somebody changed."""
    into = tmp_path / "into"
    async with (
        member(tmp_path / "origin") as origin,
        member(tmp_path / "node", origin, into=into),
    ):
        publish(origin, write(tmp_path / "1/app", OLD), "app:1.0")
        publish(origin, write(tmp_path / "2/app", NEW), "app:1.1")
        publish(origin, write(tmp_path / "3/notes", NEW), "app:notes")
        await until(lambda: content(into / "app") == content(into / "notes") == NEW)
        (into / "notes").write_bytes(b"mine")
        names = origin.publisher
        await names.withdraw("app:1.1")
        await until(lambda: content(into / "app") == OLD)
        await names.withdraw("app:1.0")
        await names.withdraw("app:notes")
        await until(lambda: not (into / "app").exists())
        assert content(into / "notes") == b"mine"


@pytest.mark.guard("false success")
async def test_what_is_pushed_to_a_node_counts_as_there_once_it_is_in_place(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its chunks are served all the time."""
    into = tmp_path / "into"
    async with member(tmp_path / "node", into=into, store=Unmounted) as node:
        async with member(tmp_path / "publisher") as publisher:
            manifest = publisher.store.ingest(write(tmp_path / "1/app", NEW))
            publisher.artifacts.serve(manifest, origin=False)
            await node.artifacts.receive(manifest, publisher.address).finished
        assert node.node is not None
        part = node.node.participations[swarm_key_of(manifest.id)]
        assert part.state == "seeding"
        publish_here(node, manifest.id, "app:1")
        await until(lambda: part.state != "seeding")
        assert not into.exists()
        await until(lambda: part.state == "paused")
        assert part.reason.startswith(Unmounted.problem) and part.swarm.have.complete
        monkeypatch.setattr(Unmounted, "problem", "")
        await until(lambda: content(into / "app") == NEW)
        await until(lambda: part.state == "seeding")
        assert node.node.participations[part.swarm.key] is part, "no peer was left"


@pytest.mark.slow
async def test_what_is_pushed_to_a_node_that_follows_it_is_put_in_place(tmp_path: Path) -> None:
    """As anything else that it follows, and stays in its store when the next version comes."""
    into = tmp_path / "into"
    async with member(tmp_path / "node", into=into) as node:
        for number, reference in ((OLD, "app:1.0"), (NEW, "app:1.1")):
            path = write(tmp_path / "input" / reference / "app", number)
            with_publisher = DiskStore(tmp_path / reference)
            manifest = with_publisher.ingest(path)
            async with member(tmp_path / f"push {reference}") as publisher:
                publisher.store.ingest(path)
                publisher.artifacts.serve(manifest, origin=False)
                await node.artifacts.receive(manifest, publisher.address).finished
            with_publisher.close()
            publish_here(node, manifest.id, reference)
            await until(lambda number=number: content(into / "app") == number)
        old = next(copy for copy in node.store.artifacts() if copy.path != (into / "app"))
        assert old.pinned and old.state == "complete" and old.kind == "held"


def publish_here(node: Process, artifact: ArtifactId, reference: str) -> None:
    node.publisher.give_name(reference, node.store.manifest(artifact))


@pytest.mark.slow
async def test_a_version_returns_while_the_next_is_being_put_in_place(tmp_path: Path) -> None:
    """The download is cancelled, but the store's thread ends its work."""
    into = tmp_path / "into"
    old, new = write(tmp_path / "1/app", OLD), write(tmp_path / "2/app", NEW)
    is_finishing, go_on, has_finished = (threading.Event() for _ in range(3))

    class Slow(DiskStore):
        def finish(self, artifact: ArtifactId, **options: bool) -> Path:
            if content(into / "app") != OLD:
                return super().finish(artifact, **options)
            is_finishing.set()
            go_on.wait(90.0)
            path = super().finish(artifact, **options)
            has_finished.set()
            return path

    async with (
        member(tmp_path / "origin") as origin,
        member(tmp_path / "node", origin, into=into, store=Slow) as node,
    ):
        assert node.follower is not None
        publish(origin, old, "app:now")
        await until(lambda: content(into / "app") == OLD)
        publish(origin, new, "app:now")
        await until(is_finishing.is_set)
        publish(origin, old, "app:now")
        await until(lambda: not node.artifacts.running)
        (partial,) = (stored for stored in node.store.artifacts() if stored.state == "partial")
        node.artifacts.delete(DeletionOrder(partial, math.inf, "replaced"), ())  # as retention does
        await node.follower.check()
        go_on.set()
        await until(has_finished.is_set)
        await until(lambda: content(into / "app") == OLD, following.ALL_EVERY_S / 2)
