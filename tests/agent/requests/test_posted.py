"""A small upload travels in requests, and starts a node only if they cannot bring all of it."""

import random
from pathlib import Path
from unittest import mock

import pytest

from strew.api.client.client import NodeClient
from strew.client.push import posting
from strew.client.push.upload import PublishingNode, Uploaded
from strew.content.reference import Name
from strew.errors import IntegrityError, NotFoundError, UsageError
from strew.store.disk import DiskStore
from tests.agent.artifacts.uploading import only_copy, pushed
from tests.agent.gossiping_fleet import content, publisher_at, serving, write

DATA, NAME = random.Random(1).randbytes(900_000), Name("app", "1")


@pytest.fixture
def starts(monkeypatch):
    started, start = [], PublishingNode._start
    monkeypatch.setattr(PublishingNode, "_start", lambda *given: started.append(1) or start(*given))
    monkeypatch.setattr(posting, "NODE_START_S", 1000.0)
    return started


@pytest.mark.parametrize("why", ["", "limit", "slow link"])
async def test_a_node_starts_only_if_it_is_needed(tmp_path: Path, starts, monkeypatch, why):
    if why == "slow link":
        monkeypatch.setattr(posting, "NODE_START_S", 0.0)
    limits = {"rate_down_bytes_per_s": 1 << 30} if why == "limit" else {}
    async with serving(tmp_path / "origin", **limits) as origin:
        assert await pushed(origin, write(tmp_path / "file", DATA)) == Uploaded(len(DATA))
        assert content(only_copy(origin)) == DATA and len(starts) == bool(why)


async def test_an_update_sends_only_what_is_missing(tmp_path: Path, starts):
    async with serving(tmp_path / "origin") as origin:
        await pushed(origin, write(tmp_path / "file", DATA))
        changed = b"a" + DATA[1:500_000] + b"b" + DATA[500_001:]
        assert 0 < (await pushed(origin, write(tmp_path / "file", changed))).new_bytes < 200_000
        assert not starts


@pytest.mark.guard("invariant 1")
async def test_only_the_missing_chunks_of_a_running_upload_are_taken(tmp_path: Path):
    store = DiskStore(tmp_path / "publisher")
    manifest = store.ingest(write(tmp_path / "file", DATA))
    store.close()
    first = DATA[: manifest.offset(1)]
    async with serving(tmp_path / "origin") as origin:
        client = publisher_at(origin)
        with pytest.raises(NotFoundError):
            await client.post_chunks(manifest.id, NAME, 0, first)
        await client.upload(manifest, 0, NAME)
        await origin.artifacts.receive(manifest, ("", 0)).joined()
        for data in (b"", first[:-1], first + b"x", b"!" + first[1:], DATA + b"x"):
            with pytest.raises(IntegrityError):
                await client.post_chunks(manifest.id, NAME, 0, data)
        assert (await client.post_chunks(manifest.id, NAME, 0, first)).wanted[0] == 1
        for index in (0, manifest.chunk_count):
            with pytest.raises(NotFoundError):
                await client.post_chunks(manifest.id, NAME, index, first)
        assert list(origin.store.bitfield(manifest.id)) == [0]


async def test_a_refused_request_is_told_of_and_a_node_takes_over(tmp_path: Path, starts):
    out, refusal = mock.Mock(), UsageError("a proxy limits the size of requests")
    async with serving(tmp_path / "origin") as origin:
        with mock.patch.object(NodeClient, "post_chunks", side_effect=refusal):
            await pushed(origin, write(tmp_path / "file", DATA), out)
        assert content(only_copy(origin)) == DATA and starts
        assert refusal.message in out.warn.call_args.args[0]
