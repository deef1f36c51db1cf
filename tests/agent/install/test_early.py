"""A push spreads while it is uploaded, between agents with real stores."""

from __future__ import annotations

import asyncio
import os
import random
import time
from pathlib import Path
from typing import TYPE_CHECKING, Any
from unittest import mock

import msgspec
import pytest

from strew.agent.artifacts.retention import retention
from strew.agent.requests import notices
from strew.content.bitfield import Bitfield
from strew.content.manifest import Manifest
from strew.errors import DeniedError, NoRoomError, NotFoundError
from strew.lifecycle import life
from strew.lifecycle.holds import HoldKind
from strew.protocol.messages import Invited
from strew.security.trust.anchors import Anchor
from strew.security.trust.keys import SigningKey
from strew.security.trust.notice import Notice, encode_notice
from strew.security.trust.signing import Signatory
from strew.store.disk import DiskStore
from strew.store.reuse import borrowing
from strew.store.system.posix import no_room_error
from strew.store.target.deletion import ABANDONED_S
from tests.agent.gossiping_fleet import content, member, serving, until, write
from tests.agent.install.uploads import (
    SIZE_BYTES,
    STRANGER,
    StuckStore,
    check_a_filling_origin,
    follower,
    have,
    hidden,
    pushed,
    uploading,
    version,
)

if TYPE_CHECKING:  # test_on_threads imports this module in a Python without greenlet
    from tests.virtual.world import World

pytestmark = [pytest.mark.slow, pytest.mark.virtual]


@pytest.mark.guard("Notices only start downloads")
@pytest.mark.parametrize("has_tracker", [True, False])
async def test_machines_download_during_the_upload_and_install_only_by_the_name(
    tmp_path: Path, has_tracker: bool
) -> None:
    await check_a_filling_origin(tmp_path, has_tracker)


@pytest.mark.guard("Notices only start downloads")
async def test_a_notice_starts_nothing_that_its_name_would_not(tmp_path: Path) -> None:
    path, trusted = version(tmp_path, 1), Signatory((SigningKey(b"t" * 32),), 3600.0)
    trust = (Anchor(trusted.keys[0]),)
    async with (
        serving(tmp_path / "origin", trust=trust) as origin,
        follower(tmp_path / "node", origin, trust=trust) as node,
    ):
        async with uploading(origin, version(tmp_path, 2), "app:1") as earlier:
            await earlier.send_rest()
            floor = (await earlier.name(trusted)).version
        await until(lambda: content(tmp_path / "node/into/file"))
        async with uploading(origin, path, "app:1") as upload:
            manifest, now_s = upload.manifest, time.time()
            with pytest.raises(DeniedError):
                await upload.give_notice(STRANGER)
            good = trusted.sign_notice("app:1", manifest, floor + 1, now_s)
            bad = (
                STRANGER.sign_notice("app:1", manifest, floor + 1, now_s),
                trusted.sign_notice("other:1", manifest, floor + 1, now_s),
                trusted.sign_notice("app:current", manifest, floor + 1, now_s),
                trusted.sign_notice("app:1", manifest, floor - 1, now_s),
                trusted.sign_notice("app:1", manifest, floor + 1, now_s - 3601),
                trusted.sign_notice("app:1", earlier.manifest, floor + 1, now_s),
                trusted.sign(good, now_s),
                msgspec.structs.replace(good, reference="app:2"),
            )
            assert node.follower is not None
            for raw in (*map(encode_notice, map(Notice, bad)), b"\xc1"):
                await node.follower.early.on_invited(Invited(manifest.id, origin.address, raw))
                assert not node.artifacts.running
            await upload.give_notice(trusted)
            await until(lambda: have(node, manifest) == upload.half)
            await upload.send_rest()
            with pytest.raises(NotFoundError):
                await upload.give_notice(trusted)


@pytest.mark.parametrize("layout", ["flat", "releases"])
async def test_a_push_that_is_given_up_can_be_continued_and_leaves_a_followed_folder_after_a_week(
    tmp_path: Path, layout: str, virtual: World
) -> None:
    path, into = version(tmp_path, 1), tmp_path / "node/into"
    async with (
        serving(tmp_path / "origin") as origin,
        follower(tmp_path / "node", origin, layout=layout) as node,
    ):

        async def give_up() -> None:
            async with uploading(origin, path, "app:1") as upload:
                await upload.give_notice()
                await until(lambda: have(node, upload.manifest) == upload.half)
            virtual.here.skip(life.IDLE_S)
            await until(lambda: not (node.artifacts.running or origin.artifacts.running))
            assert node.node is not None
            assert not node.node.snapshot(node.now())["inactive"]
            assert not node.artifacts.transfers

        await give_up()
        await node.retention.check()
        virtual.here.skip(ABANDONED_S)
        for process in (origin, node):
            await process.retention.check()
        assert os.listdir(into) == [] and not node.store.artifacts()
        assert origin.store.artifacts()

        await give_up()
        for _ in range(2):
            await node.retention.check()
            virtual.here.skip(retention.UNFINISHED_S)
        await node.retention.check()
        assert hidden(into)
        async with uploading(origin, path, "app:1") as upload:
            await upload.give_notice()
            await upload.send_rest()
            await until(lambda: have(node, upload.manifest) == upload.manifest.chunk_count)
            await upload.name()
            file = into / ("file" if layout == "flat" else "app/releases/1/file")
            await until(lambda: content(file) == content(path))
            sent_bytes = upload.publisher.swarms.traffic(upload.manifest.id)["sent_bytes"]
            assert sent_bytes == SIZE_BYTES - upload.manifest.offset(upload.half)


async def test_early_downloads_go_by_the_names_that_are_followed_since_a_reload(
    tmp_path: Path,
) -> None:
    into = tmp_path / "node/into"
    async with (
        serving(tmp_path / "origin") as origin,
        follower(tmp_path / "node", origin) as node,
        uploading(origin, version(tmp_path, 1), "app:1") as running,
        uploading(origin, version(tmp_path, 2), "app:2") as unfollowed,
        uploading(origin, version(tmp_path, 3), "tool:1") as followed,
    ):
        await running.give_notice()
        await until(lambda: have(node, running.manifest) == running.half)
        node.apply(msgspec.structs.replace(node.settings, follow=("tool:*",)))
        await until(lambda: not (node.artifacts.running or hidden(into)), within_s=5.0)
        await asyncio.sleep(5.0)  # the origin learns what the node follows now
        await unfollowed.give_notice()
        await followed.give_notice()
        await until(lambda: have(node, followed.manifest) == followed.half)
        assert list(node.artifacts.running) == [followed.manifest.id]


@pytest.mark.parametrize("stays", [True, False])
async def test_a_node_beside_the_publisher_downloads_there_and_leaves_it_the_uplink(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, stays: bool
) -> None:
    """If the publisher ends too early, the node joins the others."""
    monkeypatch.setattr(notices, "is_own_address", lambda host: False)
    path = version(tmp_path, 1)
    async with serving(tmp_path / "origin") as origin, follower(tmp_path / "node", origin) as node:
        async with uploading(origin, path, "app:1", node) as upload:
            manifest = upload.manifest
            await upload.give_notice()
            await until(lambda: have(node, manifest) == upload.half)
            transfer = node.artifacts.transfers[manifest.id]
            if stays:
                await upload.send_rest()
                await until(lambda: manifest.id not in node.swarms)
                await upload.name()
                await transfer.finished
                assert origin.swarms.traffic(manifest.id)["sent_bytes"] == 0
        if not stays:
            await until(lambda: origin.identity.node in node.swarms.neighbours(manifest.id))
            await pushed(origin, path, "app:1")
        assert await transfer.finished == tmp_path / "node/into/file"
        assert content(tmp_path / "node/into/file") == content(path)
        assert (transfer.fetched_bytes, have(node, manifest)) == (SIZE_BYTES, manifest.chunk_count)


async def test_a_node_beside_the_publisher_is_not_held_to_its_rate_limit(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """At this rate the upload would take a quarter of an hour."""
    monkeypatch.setattr(notices, "is_own_address", lambda host: False)
    async with (
        serving(tmp_path / "origin") as origin,
        follower(tmp_path / "node", origin) as node,
        uploading(origin, version(tmp_path, 1), "app:1", node, rate=1000.0) as upload,
    ):
        await upload.give_notice()
        await until(lambda: have(node, upload.manifest) == upload.half)


@pytest.mark.guard("Nodes are not proxies")
async def test_another_machine_cannot_name_a_publisher_at_a_loopback_address(
    tmp_path: Path,
) -> None:
    async with (
        serving(tmp_path / "origin") as origin,
        uploading(origin, version(tmp_path, 1), "app:1") as upload,
        follower(tmp_path / "node", origin) as node,
    ):
        now_s, artifact = time.time(), upload.manifest.id
        record = origin.trusting.signatory.sign_notice("app:1", upload.manifest, 1, now_s)
        notice = encode_notice(Notice(record, upload.publisher.address))
        assert node.follower is not None
        with mock.patch.object(node.artifacts, "want", wraps=node.artifacts.want) as want:
            await node.follower.early.on_invited(Invited(artifact, ("192.0.2.1", 0), notice))
        assert want.call_args.kwargs["sources"] == ()


async def test_an_early_download_that_gets_a_name_of_others_leaves_nothing(
    tmp_path: Path, virtual: World
) -> None:
    async with (
        serving(tmp_path / "origin") as origin,
        follower(tmp_path / "node", origin) as node,
        uploading(origin, version(tmp_path, 1), "app:1") as upload,
    ):
        await upload.give_notice()
        await until(lambda: have(node, upload.manifest) == upload.half)
        await upload.send_rest()
        upload.reference = "other:1"
        await upload.name()
        await until(lambda: node.names.index().has_artifact(upload.manifest.id))
        virtual.here.skip(life.IDLE_S)
        await until(lambda: not node.artifacts.running)
        virtual.here.skip(retention.UNNAMED_S)
        await node.retention.check()
        assert hidden(tmp_path / "node/into")
        virtual.here.skip(retention.UNFINISHED_S)
        await node.retention.check()
        assert os.listdir(tmp_path / "node/into") == []


@pytest.mark.guard("invariant 1")
async def test_a_deleted_file_that_has_borrowed_chunks_is_fetched_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(borrowing, "BORROWED_BYTES_MIN", 0)
    old = version(tmp_path, 1)
    new = write(tmp_path / "new/file", content(old) + b"new")
    async with serving(tmp_path / "origin") as origin, follower(tmp_path / "node", origin):
        await pushed(origin, old, "app:1")
        artifact = (await pushed(origin, new, "app:2")).artifact
        await until(lambda: content(tmp_path / "node/into/file") == content(new))
        held = origin.store.path_of(artifact)
        assert held is not None and content(held) != content(new)
        held.unlink()
        await origin.retention.check()
        await until(lambda: content(held) == content(new))


@pytest.mark.parametrize(
    ("layout", "file"), [("flat", "file"), ("releases", "app/releases/1/file")]
)
async def test_a_name_takes_the_place_of_an_early_download(
    tmp_path: Path, layout: str, file: str
) -> None:
    named, into = version(tmp_path, 2), tmp_path / "node/into"
    async with (
        serving(tmp_path / "origin") as origin,
        follower(tmp_path / "node", origin, StuckStore, layout=layout) as node,
        uploading(origin, version(tmp_path, 1), "app:1") as upload,
    ):
        assert isinstance(node.store, StuckStore)
        node.store.stuck.add(upload.manifest.id)
        await upload.give_notice()
        await until(node.store.is_stuck.is_set)
        await pushed(origin, named, "app:1")
        await until(lambda: content(into / file) == content(named) and not hidden(into))


class SmallStore(DiskStore):
    """Its quota has room for one download at a time."""

    def begin(self, manifest: Manifest, target: Path | None, **more: Any) -> Bitfield:
        if any(s.state == "partial" and s.artifact != manifest.id for s in self.artifacts()):
            error: NoRoomError = no_room_error(str(target), manifest.size_bytes, 1 << 40)
            raise error
        return super().begin(manifest, target, **more)


@pytest.mark.guard("Notices only start downloads")
async def test_an_early_download_gives_up_its_disk_space_and_takes_none(tmp_path: Path) -> None:
    into = tmp_path / "node/into"
    other = write(tmp_path / "other/other", b"other")
    async with (
        serving(tmp_path / "origin") as origin,
        follower(tmp_path / "node", origin, SmallStore) as node,
        uploading(origin, version(tmp_path, 1), "app:1") as upload,
    ):
        await upload.give_notice()
        await until(lambda: have(node, upload.manifest) == upload.half)
        third = write(tmp_path / "third/third", random.Random(3).randbytes(SIZE_BYTES))
        async with uploading(origin, third, "app:3") as second:
            notice = encode_notice(Notice(await second.give_notice()))
            assert node.follower is not None
            await node.follower.early.on_invited(
                Invited(second.manifest.id, origin.address, notice)
            )
            await until(lambda: list(node.artifacts.running) == [upload.manifest.id])
        await pushed(origin, other, "app:2")
        await until(lambda: content(into / "other") and not hidden(into))


@pytest.mark.guard("Notices only start downloads")
async def test_an_upload_to_a_machine_that_downloads_early_installs_nothing(tmp_path: Path) -> None:
    """As when a push goes on at another tracker, which follows the name."""
    path = version(tmp_path, 1)
    async with (
        serving(tmp_path / "origin") as origin,
        follower(tmp_path / "next", origin) as successor,
        follower(tmp_path / "node", origin) as node,
    ):
        async with uploading(origin, path, "app:1") as upload:
            manifest = upload.manifest
            await upload.give_notice()
            await until(lambda: have(successor, manifest) == have(node, manifest) == upload.half)
            origin.artifacts.revoke(manifest.id, [HoldKind.UPLOAD])
        async with uploading(successor, path, "app:1") as upload:
            await upload.give_notice()
            await upload.send_rest()
            await until(lambda: have(node, manifest) == manifest.chunk_count)
            assert os.listdir(tmp_path / "next/into") == []
            await upload.name()
            for name in ("next", "node"):
                await until(lambda: content(tmp_path / name / "into/file") == content(path))  # noqa: B023


async def test_machines_reuse_their_old_version_while_the_origin_does(tmp_path: Path) -> None:
    old, into = version(tmp_path, 1), tmp_path / "node/into"
    new = write(tmp_path / "new/file", content(old)[:700_000] + b"new" + content(old)[700_000:])
    async with (
        member(tmp_path / "origin", store=StuckStore) as origin,
        follower(tmp_path / "node", origin) as node,
    ):
        await pushed(origin, old, "app:1")
        await until(lambda: content(into / "file"))
        scratch = DiskStore(tmp_path / "scratch")
        assert isinstance(origin.store, StuckStore)
        origin.store.stuck.add(scratch.ingest(new).id)
        scratch.close()
        async with uploading(origin, new, "app:2") as upload:
            manifest = upload.manifest
            upload.publisher.swarms.offer(manifest.id, Bitfield.full(manifest.chunk_count))
            await upload.give_notice()
            await until(lambda: have(node, manifest) > upload.half)
            assert have(origin, manifest) == 0
            origin.store.stuck.clear()
            await upload.send_rest()
            await upload.name()
            await until(lambda: content(into / "file") == content(new))
            assert upload.publisher.swarms.traffic(manifest.id)["sent_bytes"] < SIZE_BYTES // 2
