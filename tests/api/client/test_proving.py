"""Which credentials a client shows to whom, also if somebody changes what a server answers."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from strew.api.client.client import NodeClient
from strew.content.reference import Address
from strew.errors import ProtocolError
from tests.security.access.services import process
from tests.support.node_settings import KEY

MANIFEST_ID = "blake3:" + "0" * 64


@asynccontextmanager
async def changing(to: Address, copy: bytearray) -> AsyncIterator[Address]:
    """Somebody in between, such as a proxy, who drops the nonce of a server and reads along."""

    async def pass_on(
        reader: asyncio.StreamReader, writer: asyncio.StreamWriter, *, asks: bool
    ) -> None:
        while data := await reader.read(65536):
            if asks:
                copy.extend(data)
            writer.write(data.replace(b"Replay-Nonce", b"X-Some-Other"))
        writer.close()

    async def met(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        upstream, back = await asyncio.open_connection(*to)
        async with asyncio.TaskGroup() as both:
            both.create_task(pass_on(reader, back, asks=True))
            both.create_task(pass_on(upstream, writer, asks=False))

    server = await asyncio.start_server(met, "127.0.0.1", 0)
    async with server:
        yield Address("127.0.0.1", server.sockets[0].getsockname()[1])


@pytest.mark.guard("No downgrade")
async def test_a_server_that_names_no_nonce_gets_no_token(tmp_path: Path) -> None:
    copy = bytearray()
    async with process(tmp_path, is_tracker=True) as on, changing(on.address, copy) as between:
        assert on.guard.vault is not None
        pinned = on.guard.vault.make("admin")[1]
        on.guard.vault.pin = b""
        unpinned = on.guard.vault.make("admin")[1]
        client = NodeClient(on.session, between, KEY)
        await client.names()
        with pytest.raises(ProtocolError, match="takes no signed requests"):
            await client.fetch(MANIFEST_ID)
        for token in (pinned, unpinned):
            with pytest.raises(ProtocolError, match="takes no signed requests"):
                await NodeClient(on.session, between, None, token).tokens()
    assert KEY.viewer_token().encode() in copy
    for token in (KEY.node_token(), KEY.publish_token(), pinned, unpinned):
        assert token.encode() not in copy


async def test_a_server_that_was_started_again_gives_another_nonce(tmp_path: Path) -> None:
    async with process(tmp_path, is_tracker=True) as on:
        client = NodeClient(on.session, on.address, KEY)
        client._prover._servers.note(on.address, "0" * 32)
        assert (await client.fetch(MANIFEST_ID)).artifact == MANIFEST_ID
        assert client._prover._servers.nonce(on.address) not in (None, "0" * 32)
