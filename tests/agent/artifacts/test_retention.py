"""What stays on the disk of a process that took pushes, and what goes."""

import asyncio
import os
import shutil
from collections.abc import Collection
from pathlib import Path
from unittest import mock

import pytest

from strew.agent.artifacts.disk import space
from strew.agent.artifacts.retention import retention
from strew.agent.process import Process
from strew.api.formats.values import PublishRequest
from strew.content.digest import ArtifactId
from strew.errors import DiskError, NoRoomError
from strew.lifecycle.holds import Hold, HoldKind
from strew.protocol.publication import Publication
from strew.store.disk import DiskStore
from strew.store.ingest.ingest import read_manifest
from strew.store.ingest.scanning import scan
from strew.store.target.deletion import ABANDONED_S
from strew.store.values import StoredArtifact
from tests.agent.gossiping_fleet import content, member, publish, push, serving, until, write
from tests.virtual.world import World

pytestmark = pytest.mark.virtual


@pytest.fixture
def in_haste(monkeypatch: pytest.MonkeyPatch) -> None:
    """For tests with real programs, which run on the real clock."""
    monkeypatch.setattr(retention, "CHECK_EVERY_S", 0.2)


def version(folder: Path, number: int, name: str = "app") -> Path:
    return write(folder / f"version {number}/{name}", bytes([number]) * 100_000)


def stored(agent: Process) -> dict[ArtifactId, StoredArtifact]:
    return {copy.artifact: copy for copy in agent.store.artifacts()}


def names(agent: Process) -> list[str]:
    return sorted(record.reference for record in agent.fleet.names())


@pytest.mark.slow
@pytest.mark.guard("invariant 13")
async def test_what_a_name_names_is_pinned_and_what_none_names_may_go(tmp_path: Path) -> None:
    async with serving(tmp_path / "serve") as origin:
        first = await push(origin, version(tmp_path, 1), "app:stable")
        second = await push(origin, version(tmp_path, 2), "app:stable")
        await until(lambda: not stored(origin)[first.artifact].pinned)
        assert stored(origin)[second.artifact].pinned
        again = await push(origin, version(tmp_path, 1), "app:old")
        assert again.artifact == first.artifact
        await until(lambda: stored(origin)[first.artifact].pinned)
        assert origin.tracker is not None
        await origin.tracker.withdraw("app:old")
        await until(lambda: set(stored(origin)) == {second.artifact})


async def test_a_check_lists_only_recent_versions_and_those_that_lost_their_name(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(retention, "CHECK_EVERY_S", 3600.0)
    monkeypatch.setattr(retention, "RECENT_VERSIONS", 1)
    async with serving(tmp_path / "serve") as origin:
        pushed = [await push(origin, version(tmp_path, n), f"app:{n}") for n in (1, 2, 3)]
        await origin.retention.check()
        with mock.patch.object(origin.store, "artifacts", wraps=origin.store.artifacts) as listing:
            await origin.retention.check()
        listing.assert_called_with({pushed[2].artifact})
        await origin.tracker.withdraw("app:1")
        await origin.retention.check()
        await until(lambda: set(stored(origin)) == {record.artifact for record in pushed[1:]})


@pytest.mark.slow
async def test_a_full_disk_is_helped_by_what_no_name_names(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The oldest goes first, and nothing at all if that would not do."""
    disk_bytes = 350_000

    def free_bytes(folder: str) -> int:
        files = [path for path in (tmp_path / "serve/held").rglob("*") if path.is_file()]
        return disk_bytes - sum(path.stat().st_size for path in files)

    monkeypatch.setattr(space, "unused_bytes", free_bytes)
    monkeypatch.setattr(space, "STATE_BYTES", 20_000)
    monkeypatch.setattr("strew.store.disk.free_bytes_at", free_bytes)
    async with serving(tmp_path / "serve") as origin:
        pushed = [await push(origin, version(tmp_path, n), "app:stable") for n in (1, 2, 3)]
        folder = str(tmp_path / "serve/held")

        async def room(need_bytes: int) -> bool:
            error = NoRoomError("full", need_bytes=need_bytes, folder=folder)
            return await origin.space.make_room(
                Hold(HoldKind.UPLOAD), error, origin.retention.check
            )

        assert not await room(300_000)
        assert len(stored(origin)) == 3
        assert await room(150_000)
        assert set(stored(origin)) == {record.artifact for record in pushed[1:]}

        disk_bytes = 300_000  # the next push fills it exactly, and its name needs room too
        last = await push(origin, version(tmp_path, 4), "app:stable")
        assert set(stored(origin)) == {pushed[2].artifact, last.artifact}


@pytest.mark.slow
async def test_what_a_push_left_stays_until_its_room_is_needed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, virtual: World
) -> None:
    path = version(tmp_path, 1)
    disk, left = DiskStore(tmp_path / "serve"), read_manifest(scan(path, None), None)
    disk.begin(left, None)
    disk.put(left.id, 0, path.read_bytes()[: left.lengths[0]])
    disk.close()
    async with serving(tmp_path / "serve") as origin:
        pushed = await push(origin, version(tmp_path, 3), "app:1")
        virtual.here.skip(2 * ABANDONED_S)
        for _ in range(2):
            await origin.retention.check()
            virtual.here.skip(retention.UNFINISHED_S)
        assert set(stored(origin)) == {pushed.artifact, left.id}
        monkeypatch.setattr(space, "unused_bytes", lambda folder: space.STATE_BYTES)
        await until(lambda: set(stored(origin)) == {pushed.artifact}, 2 * space.CHECK_EVERY_S)


@pytest.mark.slow
async def test_a_push_that_is_given_no_name_goes_after_a_while(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, virtual: World
) -> None:
    async with serving(tmp_path / "serve") as origin:
        publisher = DiskStore(tmp_path / "publisher")
        manifest = publisher.ingest(version(tmp_path, 1))
        async with member(tmp_path / "push") as from_here:
            from_here.store.ingest(version(tmp_path, 1))
            from_here.artifacts.serve(manifest, origin=False)
            await origin.artifacts.receive(manifest, from_here.address).finished
        publisher.close()
        for _ in range(3):
            await origin.retention.check()
        assert stored(origin)[manifest.id].pinned
        virtual.here.skip(retention.UNNAMED_S)
        await until(lambda: not stored(origin))


async def push_without_name(origin: Process, tmp_path: Path) -> None:
    """The first half of a push of version 1."""
    async with member(tmp_path / "push") as from_here:
        manifest = from_here.store.ingest(version(tmp_path, 1))
        from_here.artifacts.serve(manifest, origin=False)
        await origin.artifacts.receive(manifest, from_here.address).finished


@pytest.mark.slow
@pytest.mark.guard("lost data")
async def test_a_push_is_kept_while_an_older_name_of_it_is_withdrawn(tmp_path: Path) -> None:
    async with serving(tmp_path / "serve") as origin:
        pushed = await push(origin, version(tmp_path, 1), "app:old")
        await until(lambda: not origin.retention._pushes)  # it has heard of that name
        await push_without_name(origin, tmp_path)
        await origin.retention.check()
        assert origin.tracker is not None
        origin.retention.named(await origin.tracker.withdraw("app:old"))
        await origin.retention.check()
        assert set(stored(origin)) == {pushed.artifact}


@pytest.mark.slow
@pytest.mark.parametrize("lost", ["held", "manifests"])
async def test_published_content_that_was_deleted_between_two_lives_comes_back(
    tmp_path: Path, lost: str
) -> None:
    """From machines that have it. If only its manifest is missing, that is enough."""
    data, into = tmp_path / "serve", tmp_path / "into"
    async with serving(data) as origin:
        pushed = await push(origin, version(tmp_path, 1), "app:1")
        async with member(tmp_path / "node", origin, into=into):
            await until(lambda: (into / "app").exists())
    shutil.rmtree(data / lost)
    async with serving(data) as origin:
        state = "partial" if lost == "held" else "complete"
        await until(lambda: stored(origin)[pushed.artifact].state == state)
    async with serving(data) as origin, member(tmp_path / "node", origin, into=into):
        await until(lambda: origin.swarms.serves_all(pushed.artifact))
        found = stored(origin)[pushed.artifact]
        assert found.pinned and found.path is not None
        assert found.path.read_bytes() == (into / "app").read_bytes()


@pytest.mark.guard("false success")
async def test_a_push_whose_signature_cannot_be_kept_gives_no_name(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It reports a failure, so no machine may install it. The same push succeeds later."""
    async with member(tmp_path / "node") as origin:
        manifest = origin.store.ingest(version(tmp_path, 1))
        origin.store.unpin(manifest.id)
        origin.artifacts.serve(manifest, origin=True)
        with monkeypatch.context() as patch:
            patch.setattr(origin.trusting, "witness", mock.Mock(side_effect=DiskError("full")))
            with pytest.raises(DiskError):
                await origin.publisher.publish("app:1", PublishRequest(manifest.id), lambda _: None)
        assert names(origin) == []
        await origin.publisher.publish("app:1", PublishRequest(manifest.id), lambda _: None)
        assert names(origin) == ["app:1"]
        assert stored(origin)[manifest.id].pinned
        assert origin.trusting.records is not None
        assert origin.trusting.records.signatures(manifest.id)


@pytest.mark.slow
@pytest.mark.story
async def test_of_each_name_so_many_versions_are_kept_as_the_settings_say(tmp_path: Path) -> None:
    """Whether each has a tag of its own or one tag moves on, and over a restart."""
    async with serving(tmp_path / "serve", keep=2) as origin:
        tagged = [await push(origin, version(tmp_path, n), f"app:{n}") for n in (1, 2, 3)]
        moved = [await push(origin, version(tmp_path, n, "tool"), "tool:now") for n in (4, 5)]
        await until(lambda: names(origin) == ["app:2", "app:3", "tool:now"])
        await until(lambda: set(stored(origin)) == artifacts(tagged[1:] + moved))
    async with serving(tmp_path / "serve", keep=2) as origin:
        moved.append(await push(origin, version(tmp_path, 6, "tool"), "tool:now"))
        await until(lambda: set(stored(origin)) == artifacts(tagged[1:] + moved[1:]))
        assert stored(origin)[moved[1].artifact].kept


@pytest.mark.slow
async def test_a_node_keeps_so_many_versions_too(tmp_path: Path) -> None:
    """Files of their own go when they are too old, unless somebody changed them; what was replaced
    stays in the store."""
    into = tmp_path / "into"
    async with (
        member(tmp_path / "origin") as origin,
        member(tmp_path / "node", origin, into=into, keep=2) as node,
    ):
        for number in (1, 2, 3, 4):
            publish(origin, version(tmp_path, number, f"app-{number}"), f"app:{number}")
            await until(lambda number=number: (into / f"app-{number}").exists())
            if number == 1:
                (into / "app-1").write_bytes(b"mine")
        await until(lambda: sorted(os.listdir(into)) == ["app-1", "app-3", "app-4"])
        for number in (5, 6, 7):
            one = publish(origin, version(tmp_path, number), "app:now")
            await until(lambda one=one: placed(node, one) == into / "app")
            await until(lambda one=one: stored(node)[one.artifact].kept)  # it is recorded
        # nobody has saved a history here, so a rollback would lead to app:4
        await until(lambda: sorted(os.listdir(into)) == ["app", "app-1", "app-4"])
        await until(lambda: len(stored(node)) == 3)
        assert sorted(copy.kind for copy in stored(node).values()) == ["held", *["installed"] * 2]


@pytest.mark.slow
async def test_the_transfers_of_replaced_versions_are_forgotten_after_a_while(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, virtual: World
) -> None:
    into, published = tmp_path / "into", []
    async with (
        member(tmp_path / "origin") as origin,
        member(tmp_path / "node", origin, into=into) as node,
    ):
        for number in (1, 2, 3):
            published.append(publish(origin, version(tmp_path, number), "app:now"))
            await until(lambda: placed(node, published[-1]) == into / "app")
        await node.retention.check()
        assert set(node.artifacts.transfers) == artifacts(published)
        virtual.here.skip(retention.ENDED_S)
        await until(lambda: set(node.artifacts.transfers) == {published[-1].artifact})


def placed(agent: Process, publication: Publication) -> Path | None:
    found = stored(agent).get(publication.artifact)
    return found.path if found is not None and found.state == "complete" else None


def artifacts(publications: Collection[Publication]) -> set[ArtifactId]:
    return {record.artifact for record in publications}


@pytest.mark.slow
@pytest.mark.guard("invariant 13")
async def test_nothing_goes_while_somebody_fetches_it(tmp_path: Path) -> None:
    async with (
        serving(tmp_path / "serve", rate_up_bytes_per_s=100_000, pack="never") as origin,
        member(tmp_path / "reader") as reader,
    ):
        pushed = await push(origin, version(tmp_path, 1), "app:1")
        at = origin.address
        fetch = reader.artifacts.want(
            pushed.artifact, HoldKind.REQUEST, sources=(at,), only_sources=True
        )
        await until(lambda: origin.swarms.is_requested(pushed.artifact))
        assert origin.tracker is not None
        await origin.tracker.withdraw("app:1")
        async with asyncio.timeout(90.0):
            await fetch.finished
        await until(lambda: not stored(origin))


@pytest.mark.slow
@pytest.mark.guard("lost data")
@pytest.mark.parametrize("layout", ["flat", "releases"])
@pytest.mark.real
@pytest.mark.usefixtures("in_haste")
async def test_a_version_that_a_program_works_in_is_deleted_later(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, layout: str
) -> None:
    """Its folder stays where it is, whatever becomes of its name."""
    monkeypatch.setattr(retention, "USED_S", 0.1)
    monkeypatch.setattr(retention, "USES_S", 0.0)
    into = tmp_path / "into"
    async with (
        member(tmp_path / "origin") as origin,
        member(tmp_path / "node", origin, into=into, layout=layout) as node,
    ):
        write(tmp_path / "site/page", b"page")
        one = publish(origin, tmp_path / "site", "app:1")
        await until(lambda: placed(node, one))
        folder = placed(node, one)
        assert folder is not None
        program = await asyncio.create_subprocess_exec("sleep", "600", cwd=folder)
        try:
            await origin.publisher.withdraw("app:1")
            await until(lambda: node.retention._used)
            assert (folder / "page").read_bytes() == b"page"
        finally:
            program.kill()
            await program.wait()
        await until(lambda: not folder.exists())


@pytest.mark.slow
@pytest.mark.guard("lost data")
@pytest.mark.real
@pytest.mark.usefixtures("in_haste")
async def test_a_replaced_version_that_is_kept_and_in_use_outlives_the_store_s_copy(
    tmp_path: Path,
) -> None:
    """With `keep` the version before goes into the store, where nobody asks who uses it."""
    into = tmp_path / "into"
    async with (
        member(tmp_path / "origin") as origin,
        member(tmp_path / "node", origin, into=into, keep=2) as node,
    ):

        async def install(number: int) -> Publication:
            page = write(tmp_path / f"{number}/site/page", b"page %d" % number)
            record = publish(origin, page.parent, f"app:{number}")
            await until(lambda: placed(node, record) == into / "site")
            await until(lambda: stored(node)[record.artifact].kept)
            return record

        first = await install(1)
        program = await asyncio.create_subprocess_exec("sleep", "600", cwd=into / "site")
        try:
            await install(2)
            await until(lambda: stored(node)[first.artifact].kind == "held")
            await install(3)
            await until(lambda: first.artifact not in stored(node))
            assert content(Path(f"/proc/{program.pid}/cwd/page")) == b"page 1"
        finally:
            program.kill()
            await program.wait()
        await until(lambda: os.listdir(into) == ["site"])


@pytest.mark.slow
@pytest.mark.guard("lost data")
@pytest.mark.real
@pytest.mark.usefixtures("in_haste")
async def test_a_release_of_one_file_stays_while_a_program_works_in_its_folder(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(retention, "USED_S", 0.1)
    monkeypatch.setattr(retention, "USES_S", 0.0)
    into = tmp_path / "into"
    async with (
        member(tmp_path / "origin") as origin,
        member(tmp_path / "node", origin, into=into, layout="releases") as node,
    ):
        record = publish(origin, version(tmp_path, 1), "app:1")
        file = into / "app/releases/1/app"
        await until(lambda: placed(node, record) == file)
        program = await asyncio.create_subprocess_exec("sleep", "600", cwd=file.parent)
        try:
            await origin.publisher.withdraw("app:1")
            await until(lambda: node.retention._used or not file.exists())
            assert file.exists()
        finally:
            program.kill()
            await program.wait()
        await until(lambda: not file.parent.exists())


async def test_a_cached_version_that_is_being_deleted_is_not_fetched_again(tmp_path: Path) -> None:
    async with serving(tmp_path / "serve") as origin, member(tmp_path / "node", origin) as node:
        artifact = ArtifactId((await push(origin, version(tmp_path, 1), "app:1")).artifact)
        await until(lambda: names(node) == ["app:1"])
        manifest = origin.store.manifest(artifact)
        await node.artifacts.want(artifact, HoldKind.REQUEST, manifest=manifest).finished
        shutil.rmtree(node.store.path_of(artifact).parent)  # a deletion changes the index last
        await node.retention.check()
        assert not stored(node) and not node.artifacts.running
