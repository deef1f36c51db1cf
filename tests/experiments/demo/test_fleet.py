"""A temporary fleet: waiting for it, and cleaning up after a cancelled start."""

import asyncio
import shutil
from pathlib import Path

import aiohttp
import pytest

from strew.api.client.client import NodeClient
from strew.api.client.negotiating import Negotiator
from strew.content.reference import Address
from strew.security.fleet_key import FleetKey
from strew_experiments.demo.child import start_child
from strew_experiments.demo.fleet import (
    keyring_of,
    open_fleet,
    until_node_has_links,
    until_tracker_knows,
)

KEY = FleetKey(bytes(32))


@pytest.mark.slow
async def test_a_fleet_is_gathered_when_its_last_member_listens(tmp_path: Path) -> None:
    words = ["serve", "--listen", "127.0.0.1:0", "--data", str(tmp_path / "origin")]
    origin = await start_child("origin", words, KEY, tmp_path)
    try:
        fields = (await origin.event("listening")).fields
        address = Address(fields["host"], fields["port"])
        async with aiohttp.ClientSession() as session:
            tls = Negotiator(keyring_of(KEY))
            tracker = NodeClient(session, address, tls=tls)
            async with asyncio.timeout(20):
                await until_tracker_knows(session, tracker, tls, 1)
            waiting = asyncio.create_task(until_tracker_knows(session, tracker, tls, 2))
            node = await start_child("node", node_words(tmp_path, address), KEY, tmp_path)
            try:
                assert not waiting.done()
                async with asyncio.timeout(20):
                    await waiting
                    await until_node_has_links(tracker, 1)
            finally:
                await node.stop()
    finally:
        await origin.stop()


def node_words(folder: Path, origin: Address) -> list[str]:
    words = ["node", "--join", str(origin), "--listen", "127.0.0.1:0"]
    return [*words, "--data", str(folder / "node"), "--into", str(folder / "into")]


async def test_given_up_while_its_origin_is_filled_it_writes_no_more(tmp_path: Path) -> None:
    source, folder = tmp_path / "source", tmp_path / "fleet"
    with source.open("wb") as file:
        file.truncate(1 << 29)

    async def opened() -> None:
        async with open_fleet(folder, 1, None, [source]):
            raise AssertionError("it was to be given up before")

    task = asyncio.create_task(opened())
    async with asyncio.timeout(10):
        while not (folder / "origin").exists():
            await asyncio.sleep(0.001)
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task
    shutil.rmtree(folder)
    await asyncio.get_running_loop().shutdown_default_executor()
    assert not folder.exists()
