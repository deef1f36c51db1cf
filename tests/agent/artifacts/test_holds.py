"""Holds between the real parts of a process: the store, retention, the runner and its threads."""

import asyncio
import shutil
import time

import pytest

from strew.content.listing import Entry
from strew.lifecycle.holds import HoldKind, Inside
from strew.lifecycle.states import LifeState
from strew.mirrors.host import Host
from strew.protocol.messages import Invited
from strew.security.trust.anchors import Anchor
from strew.security.trust.keys import SigningKey
from strew.security.trust.notice import Notice, encode_notice
from strew.security.trust.signing import Signatory
from tests.agent.artifacts.stores import DATA, Stalling, manifest_of, receive_all
from tests.agent.gossiping_fleet import WITHIN_S, member, publish, until, write


async def test_an_upload_that_ends_while_retention_has_it_listed_as_partial_is_served(tmp_path):
    manifest = manifest_of(tmp_path)
    async with member(tmp_path / "origin", store=Stalling) as origin:
        upload = origin.artifacts.receive(manifest, origin.address)
        await upload.joined()
        async with origin.retention._checking:  # so that the next listing is that of a check
            origin.store.stall("artifacts", after=True)
            publish(origin, write(tmp_path / "other/app", b"another version"), "other:1")
            check = asyncio.ensure_future(origin.retention.check())
        await until(origin.store.has_stalled.is_set)
        receive_all(origin, manifest)
        await upload.finished
        origin.store.go_on.set()
        await check
        assert origin.swarms.serves_all(manifest.id) and origin.store.find(manifest.id).pinned


async def test_retention_leaves_a_download_that_begins_after_it_has_decided(tmp_path):
    manifest = manifest_of(tmp_path)
    async with member(tmp_path / "node") as node, node.retention._checking:
        node.store.begin(manifest, None)
        seen_s, stored = node.now(), node.store.find(manifest.id)
        wish = node.artifacts.want(manifest.id, HoldKind.REQUEST)
        assert not await node._storage.deleter.delete(stored, seen_s, "it was not resumed")
        await wish.joined()
        receive_all(node, manifest)
        assert (await wish.finished).read_bytes() == DATA


async def test_a_lookup_during_a_deletion_waits_and_finds_nothing(tmp_path):
    async with member(tmp_path / "node", store=Stalling) as node:
        artifact = node.store.cache.add("file", DATA).id
        node.store.stall("uninstall")
        freeing = asyncio.ensure_future(
            node._storage.deleter.free([node.store.find(artifact)], node.now())
        )
        await until(node.store.has_stalled.is_set)
        securing = asyncio.ensure_future(node.artifacts.secure(artifact))
        await until(lambda: artifact in node.artifacts.held)
        node.store.go_on.set()
        with await securing:
            assert node.store.find(artifact) is None
        assert await freeing


async def test_the_cache_spares_what_is_held_after_it_was_chosen(tmp_path, monkeypatch):
    async with member(tmp_path / "node", mirror_keep_bytes=500_000) as node:
        await node.retention.check()
        oldest, other = (node.store.cache.add("file", data).id for data in (DATA, DATA[::-1]))
        measure, holds, loop = node.store.candidates, [], asyncio.get_running_loop()

        def candidates(**options):
            loop.call_soon_threadsafe(lambda: holds.append(node.artifacts.hold(oldest)))
            return measure(**options)

        monkeypatch.setattr(node.store, "candidates", candidates)
        await node.space.admit_cached(200_000)
        assert node.store.find(oldest) and not node.store.find(other)


@pytest.mark.parametrize("is_spooled", [True, False])
async def test_reading_an_address_again_restores_what_its_origin_has_lost(tmp_path, is_spooled):
    """The repair waits for a peer that does not exist."""
    async with member(tmp_path / "origin") as origin, asyncio.timeout(WITHIN_S):
        manifest = origin.store.take(write(tmp_path / "origin/input/app", DATA))
        artifact = origin.publisher.give_name("app:1", manifest).artifact
        shutil.rmtree(origin.store.path_of(artifact).parent)
        await origin.retention.check()
        await until(lambda: origin.artifacts.running[artifact].state is LifeState.FILLING)
        if is_spooled:
            spool = origin.store.cache.spool("app", manifest.root.mode)
            spool.write(DATA)
            await Host(origin).commit(spool)
            spool.close()
        else:

            async def read(offset_bytes):
                yield DATA[offset_bytes:]

            root = Entry("app", "file", manifest.root.mode, len(DATA))
            async with origin.feeds.begin(root, cached=False) as feed:
                await feed.fill(read)
                await (await feed.finish()).finished
        assert origin.swarms.serves_all(artifact) and not origin.artifacts.running
        assert origin.store.path_of(artifact).read_bytes() == DATA


async def test_a_change_of_trust_ends_only_the_early_downloads_that_it_concerns(tmp_path):
    stays, goes = (Signatory((SigningKey(letter * 32),), 3600.0) for letter in (b"s", b"g"))
    trust = tuple(Anchor(signatory.keys[0]) for signatory in (stays, goes))
    async with (
        member(tmp_path / "origin") as origin,
        member(tmp_path / "node", origin, into=tmp_path / "into", trust=trust) as node,
    ):
        artifacts = []
        for number, signatory in enumerate((stays, goes)):
            manifest = origin.store.ingest(write(tmp_path / f"input/{number}", b"%d" % number))
            origin.artifacts.serve(manifest, origin=False)
            record = signatory.sign_notice(f"app:{number}", manifest, 1, time.time())
            invited = Invited(manifest.id, origin.address, encode_notice(Notice(record)))
            await node.follower.early.on_invited(invited)
            artifacts.append(manifest.id)
        assert list(node.artifacts.running) == artifacts
        node.trusting.trust.change(trust[:1], ())
        node.follower.trust_changed()
        assert list(node.artifacts.running) == artifacts[:1]
        await until(lambda: node.store.ids() == {artifacts[0]})


async def test_a_process_that_stops_waits_for_its_threads_and_keeps_their_data(tmp_path):
    manifest = manifest_of(tmp_path)
    async with member(tmp_path / "node", store=Stalling) as node:
        node.store.stall("begin")
        wish = node.artifacts.want(manifest.id, HoldKind.CACHE, Inside.CACHE, manifest=manifest)
        await until(node.store.has_stalled.is_set)
        closing = asyncio.ensure_future(node.artifacts.aclose())
        await until(wish.finished.done)
        assert not closing.done()
        node.store.go_on.set()
        await closing
        assert node.store.find(manifest.id).state == "partial"
