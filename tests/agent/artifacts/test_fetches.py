"""Fetches, between two agents with real sockets and stores."""

import asyncio
import os
import random
import threading
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from unittest import mock

import msgspec
import pytest
from aiohttp import web
from structlog.testing import capture_logs

from strew.agent.artifacts.running.holds import Wish
from strew.agent.artifacts.running.targets import Followed
from strew.agent.roles.guest import open_guest
from strew.api.client.connection import REFERRED
from strew.api.formats.problem import CONTENT_TYPE, Problem
from strew.api.formats.values import HELD, PORT
from strew.content.bitfield import Bitfield
from strew.content.manifest import Manifest
from strew.content.reference import Address
from strew.errors import NotFoundError, UnavailableError
from strew.lifecycle.holds import HoldKind
from strew.protocol.messages import swarm_key_of
from strew.store.disk import DiskStore
from tests.agent.artifacts.stores import named
from tests.agent.roles import running_node
from tests.support.keyrings import keyring_of
from tests.support.node_settings import KEY, settings_in
from tests.tracker.served import listening


def _write(path: Path, content: bytes) -> Path:
    path.parent.mkdir()
    path.write_bytes(content)
    return path


class SlowStore(DiskStore):
    """Its disk takes as long to begin a fetch as the test wants."""

    def __init__(self, folder: Path) -> None:
        super().__init__(folder)
        self.begun, self.go_on = threading.Event(), threading.Event()

    def begin(self, manifest: Manifest, target: Path | None, **more) -> Bitfield:
        self.begun.set()
        assert self.go_on.wait(20.0)
        return super().begin(manifest, target, **more)


async def test_a_fetch_that_is_abandoned_while_its_disk_is_at_work_leaves_nothing(
    tmp_path: Path,
) -> None:
    """And a newer version waits for that: the older one cannot come to its place after it."""
    into = tmp_path / "into"
    into.mkdir()
    theirs, ours = DiskStore(tmp_path / "theirs"), SlowStore(tmp_path / "ours")
    old, new = [
        theirs.ingest(_write(tmp_path / f"{seed}/file", random.Random(seed).randbytes(300_000)))
        for seed in (1, 2)
    ]
    async with (
        open_guest(settings_in(tmp_path / "theirs"), theirs, keyring_of()) as publisher,
        running_node(settings_in(tmp_path / "ours"), ours, KEY) as node,
    ):

        def fetch(manifest: Manifest) -> Wish:
            at = (publisher.address,)
            return node.artifacts.want(
                manifest.id,
                HoldKind.NAME,
                Followed(into, named(manifest)),
                manifest=manifest.raw,
                sources=at,
            )

        overtaken = fetch(old)
        assert await asyncio.to_thread(ours.begun.wait, 90.0)
        overtaken.release()
        newer = fetch(new)
        ours.begun.clear()
        await asyncio.sleep(0)
        assert not ours.begun.is_set()
        ours.go_on.set()
        async with asyncio.timeout(90.0):
            assert await newer.finished == into / "file"
        assert overtaken.finished.exception() is not None
        assert os.listdir(into) == ["file"]
        assert [stored.artifact for stored in ours.artifacts()] == [new.id]
    theirs.close()
    ours.close()


async def test_who_takes_an_artifact_over_is_an_origin_that_deals_with_everybody(
    tmp_path: Path,
) -> None:
    """It fetched from the publisher alone; that must not bind it once it is the origin."""
    (tmp_path / "file").write_bytes(random.Random(1).randbytes(300_000))
    theirs, ours = DiskStore(tmp_path / "theirs"), DiskStore(tmp_path / "ours")
    manifest = theirs.ingest(tmp_path / "file")
    async with (
        open_guest(settings_in(tmp_path / "theirs"), theirs, keyring_of()) as publisher,
        running_node(settings_in(tmp_path / "ours"), ours, KEY) as origin,
    ):
        transfer = origin.artifacts.receive(manifest, publisher.address)
        async with asyncio.timeout(90.0):
            await transfer.finished
        assert origin.node is not None
        part = origin.node.participations[swarm_key_of(manifest.id)]
        assert part.origin and part.swarm.have.complete
        assert part.wants_peers(origin.now()), "its followers are to be named to it"
    theirs.close()
    ours.close()


@pytest.mark.slow
@pytest.mark.virtual
async def test_an_upload_whose_publisher_is_gone_ends_and_the_next_goes_on(tmp_path: Path) -> None:
    path = _write(tmp_path / "input/file", random.Random(1).randbytes(300_000))
    theirs, ours = DiskStore(tmp_path / "theirs"), DiskStore(tmp_path / "ours")
    manifest = theirs.ingest(path)
    ours.begin(manifest, None)
    ours.put(manifest.id, 0, theirs.read(manifest.id, 0))
    async with running_node(settings_in(tmp_path / "ours"), ours, KEY) as origin:
        async with open_guest(settings_in(tmp_path / "none"), theirs, keyring_of()) as gone:
            nobody = gone.address
        ended = origin.artifacts.receive(manifest, nobody)
        async with asyncio.timeout(90.0):
            with pytest.raises(UnavailableError):
                await ended.finished
            assert origin.node is not None and not origin.node.participations
            async with open_guest(
                settings_in(tmp_path / "theirs"), theirs, keyring_of()
            ) as publisher:
                again = origin.artifacts.receive(manifest, publisher.address)
                await again.finished
        assert again.transfer.fetched_bytes == manifest.size_bytes - manifest.lengths[0]
    theirs.close()
    ours.close()


class Holder:
    """Has a manifest, and gives it to no one before it is told to; refers them if told to whom."""

    def __init__(self, manifest: Manifest, to: Address | None = None) -> None:
        self.queries: list[str] = []
        self.may_answer = asyncio.Event()
        self._manifest = manifest
        self._to = to

    async def answer(self, request: web.Request) -> web.Response:
        self.queries.append(request.query_string)
        if self._to is not None and PORT in request.query:
            location = {"Location": f"//{self._to}{request.path}?{HELD}=1"}
            return web.Response(status=REFERRED, headers=location)
        await self.may_answer.wait()
        return web.Response(body=self._manifest.raw, content_type="application/octet-stream")

    def listening(self) -> AbstractAsyncContextManager[Address]:
        app = web.Application()
        app.router.add_get("/api/v1/artifacts/{id}/manifest", self.answer)
        return listening(app)


@pytest.mark.virtual
async def test_a_manifest_comes_from_whoever_one_is_referred_to_once_that_one_has_it(
    tmp_path: Path,
) -> None:
    theirs, ours = DiskStore(tmp_path / "theirs"), DiskStore(tmp_path / "ours")
    manifest = DiskStore(tmp_path / "made").ingest(_write(tmp_path / "input/file", bytes(300_000)))
    async with (
        open_guest(settings_in(tmp_path / "theirs"), theirs, keyring_of()) as first,
        open_guest(settings_in(tmp_path / "ours"), ours, keyring_of()) as second,
    ):
        origin = Holder(manifest)
        busy = Holder(manifest, to=Address("127.0.0.1", first.port.port))
        async with origin.listening() as at_origin, busy.listening() as at_busy:
            began = first.artifacts.want(manifest.id, HoldKind.REQUEST, holder=at_origin).transfer
            referred = second.artifacts.want(manifest.id, HoldKind.REQUEST, holder=at_busy).transfer
            async with asyncio.timeout(90.0):
                while not (busy.queries and origin.queries):
                    await asyncio.sleep(0.01)
                assert referred.manifest is None and began.manifest is None
                origin.may_answer.set()
                await referred.located.wait()
        assert referred.manifest is not None and referred.manifest.raw == manifest.raw
        assert busy.queries == [f"{PORT}={second.port.port}&pack=1"]


async def test_who_was_referred_in_vain_is_answered(tmp_path: Path) -> None:
    """By a machine that has never heard of it."""
    theirs, ours = DiskStore(tmp_path / "theirs"), DiskStore(tmp_path / "ours")
    manifest = DiskStore(tmp_path / "made").ingest(_write(tmp_path / "input/file", bytes(300_000)))
    async with (
        open_guest(settings_in(tmp_path / "theirs"), theirs, keyring_of()) as other,
        running_node(settings_in(tmp_path / "ours"), ours, KEY) as node,
    ):
        busy = Holder(manifest, to=Address("127.0.0.1", other.port.port))
        busy.may_answer.set()
        async with busy.listening() as at_busy:
            transfer = node.artifacts.want(manifest.id, HoldKind.REQUEST, holder=at_busy).transfer
            async with asyncio.timeout(90.0):
                await transfer.located.wait()
        assert transfer.manifest is not None
        assert busy.queries == [f"{PORT}={node.port.port}&pack=1", "pack=1"]


class OddHolder(Holder):
    """Calls the question wrong."""

    async def answer(self, request: web.Request) -> web.Response:
        problem = Problem(type="about:blank", title="", status=400, detail="no", code="usage")
        body = msgspec.json.encode(problem)
        return web.Response(status=400, body=body, content_type=CONTENT_TYPE)


async def test_a_holder_that_calls_the_question_wrong_keeps_nobody_from_asking_others(
    tmp_path: Path,
) -> None:
    """The question is right: what may be wrong is that holder, or its version."""
    manifest = DiskStore(tmp_path / "made").ingest(_write(tmp_path / "input/file", bytes(300_000)))
    store = DiskStore(tmp_path / "ours")
    odd, good = OddHolder(manifest), Holder(manifest)
    good.may_answer.set()
    async with (
        running_node(settings_in(tmp_path / "ours"), store, KEY) as node,
        odd.listening() as at_odd,
        good.listening() as at_good,
    ):
        transfer = node.artifacts.want(
            manifest.id, HoldKind.REQUEST, sources=(at_odd, at_good)
        ).transfer
        async with asyncio.timeout(90.0):
            await transfer.located.wait()
        assert transfer.manifest is not None and transfer.manifest.raw == manifest.raw


async def test_only_what_the_user_named_is_asked_where_that_is_wanted(tmp_path: Path) -> None:
    manifest = DiskStore(tmp_path / "made").ingest(_write(tmp_path / "input/file", bytes(300_000)))
    store = DiskStore(tmp_path / "ours")
    async with running_node(settings_in(tmp_path / "ours"), store, KEY) as node:
        busy = Holder(manifest, to=Address("127.0.0.1", 9))
        busy.may_answer.set()
        async with busy.listening() as at_busy:
            transfer = node.artifacts.want(
                manifest.id, HoldKind.REQUEST, sources=(at_busy,), only_sources=True
            ).transfer
            async with asyncio.timeout(90.0):
                await transfer.located.wait()
        assert transfer.manifest is not None and busy.queries == ["pack=1"]


@pytest.mark.virtual
async def test_published_content_that_nobody_has_is_missed_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """In the log; every check looks for it."""
    store = DiskStore(tmp_path / "store")
    manifest = store.take(_write(tmp_path / "source/file", b"content"))
    (published,) = store.artifacts()
    async with running_node(settings_in(tmp_path / "node"), store, KEY) as node:
        monkeypatch.setattr(store, "manifest", mock.Mock(side_effect=NotFoundError("gone")))
        node.artifacts.stop_serving(manifest.id)
        with capture_logs() as logs:
            for _ in range(3):
                node.repairs.fetch_again(published)
                with pytest.raises(UnavailableError):
                    await node.artifacts.transfers[manifest.id].finished
                assert node.artifacts.transfers[manifest.id].arriving is None
        assert [log["name"] for log in logs if "push it again" in log["event"]] == ["file"]


async def test_an_unfinished_installation_is_left_to_who_installs(tmp_path: Path) -> None:
    """A node that publishes may follow the same name."""
    store = DiskStore(tmp_path / "store")
    manifest = store.take(_write(tmp_path / "source/file", b"content"))
    store.drop(manifest.id)
    store.begin(manifest, tmp_path / "file")
    store.pin(manifest.id)
    async with running_node(settings_in(tmp_path / "node"), store, KEY) as node:
        assert not node.artifacts.transfers


async def test_a_version_that_is_replaced_before_it_was_reported_is_not(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise its command would run after that of the newer one."""
    into = tmp_path / "into"
    theirs, ours = DiskStore(tmp_path / "theirs"), DiskStore(tmp_path / "ours")
    old, new = [theirs.ingest(_write(tmp_path / f"{n}/file", b"%d" % n)) for n in (1, 2)]
    async with (
        open_guest(settings_in(tmp_path / "theirs"), theirs, keyring_of()) as publisher,
        running_node(settings_in(tmp_path / "ours"), ours, KEY) as node,
    ):

        def fetch(manifest: Manifest) -> Wish:
            at = (publisher.address,)
            return node.artifacts.want(
                manifest.id, HoldKind.NAME, Followed(into, named(manifest)), sources=at
            )

        reported, newer = [], [new]

        async def keep_limit() -> None:
            while newer:
                await fetch(newer.pop()).finished

        monkeypatch.setattr(node.space, "keep_limits", keep_limit)
        monkeypatch.setattr(
            node.follower,
            "installed",
            lambda record, path: bool(reported.append(record.artifact)),
        )
        async with asyncio.timeout(90.0):
            await fetch(old).finished
        assert reported == [new.id]
        await node.retention.check()
        assert new.id in node.swarms and old.id not in node.swarms
    theirs.close()
    ours.close()
