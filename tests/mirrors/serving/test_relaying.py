"""A mirror whose cache has no space, or fails, serves its programs from the source."""

import asyncio
import hashlib
import threading
from contextlib import asynccontextmanager, closing
from functools import partial

import aiohttp
import pytest
from msgspec.structs import replace

from strew.errors import NoRoomError
from strew.mirrors.service import Mirrors
from strew.store.chunks.placement import Placement
from strew.store.disk import DiskStore
from tests.agent.gossiping_fleet import KEY, settings_in
from tests.agent.roles import running_node
from tests.mirrors.hub import COMMIT, LARGE, REPOSITORY, serving_hub

STORED = f"/storage/{COMMIT}/model.safetensors"
FULL = {"keep_free": 1 << 60}
WRONG = b"wrong" + LARGE[5:]


@pytest.fixture
def hub():
    with serving_hub() as hub:
        yield hub


@pytest.fixture(params=["hf", "url"])
def mirror(request, tmp_path, hub):
    """Starts a node, and gives a function that requests the large file there."""
    paths = {"hf": f"{REPOSITORY}/resolve/main/model.safetensors", "url": hub.url(STORED)}

    @asynccontextmanager
    async def mirror(**more):
        more |= {"mirror_upstream": ("127.0.0.1",), "hf_upstream": hub.url("")}
        settings = replace(settings_in(tmp_path), mirror=(request.param,), **more)
        mirrors = Mirrors(settings)
        with closing(DiskStore(tmp_path, keep_free=settings.keep_free)) as store:
            async with (
                running_node(settings, store, KEY, pages=mirrors.handlers()) as node,
                mirrors.running(node),
                aiohttp.ClientSession(raise_for_status=True) as session,
            ):
                url = f"http://127.0.0.1:{node.address[1]}/{request.param}/{paths[request.param]}"
                yield partial(session.get, url)

    return mirror


@pytest.mark.parametrize("settings", [FULL, {"mirror_keep_bytes": 100_000}], ids=["full", "limit"])
async def test_a_file_without_space_is_relayed_whole_and_in_ranges(mirror, hub, settings):
    async with mirror(**settings) as get:
        for first, end in ((0, len(LARGE)), (2_000_000, len(LARGE)), (10, 20)):
            headers = {"Range": f"bytes={first}-{end - 1}"} if first else {}
            async with get(headers=headers) as answer:
                assert answer.status == (206 if first else 200)
                assert digest(await answer.read()) == digest(LARGE[first:end])


@pytest.mark.parametrize("mirror", ["hf"], indirect=True)
async def test_a_relayed_file_with_a_wrong_digest_is_not_completed(mirror, hub):
    hub.files[STORED] = WRONG
    async with mirror(**FULL) as get:
        with pytest.raises(aiohttp.ClientPayloadError):
            await (await get()).read()
        with pytest.raises(aiohttp.ClientResponseError, match="412"):
            await get(headers={"Range": "bytes=1000-"})


@pytest.mark.parametrize("beginning", [LARGE, WRONG], ids=["right", "wrong"])
async def test_a_response_outlasts_its_cache_if_its_beginning_was_right(
    mirror, hub, monkeypatch, beginning
):
    def refuse(*arguments, **more):
        raise NoRoomError("the disk is full", need_bytes=1, folder="/")

    hub.etag, hub.files[STORED] = '"same"', beginning
    hub.pauses[2 << 20] = going_on = threading.Event()
    async with mirror() as get, get() as answer, asyncio.timeout(60):
        first = await answer.content.readexactly(100_000)
        hub.files[STORED] = LARGE
        monkeypatch.setattr(Placement, "write", refuse)
        going_on.set()
        if beginning is LARGE:
            assert digest(first + await answer.content.read()) == digest(LARGE)
        else:
            with pytest.raises(aiohttp.ClientPayloadError):
                await answer.content.read()


def digest(data):
    return hashlib.sha256(data).hexdigest()
