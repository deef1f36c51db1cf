"""Which credentials a client shows to whom, also if somebody changes what a server answers."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import aiohttp
import pytest

from strew.api.client.client import NodeClient
from strew.content.reference import Address
from strew.errors import DeniedError, ProtocolError
from tests.agent.artifacts.test_fetches import KEY
from tests.security.access.test_routes import OTHER_KEY, process

MANIFEST_ID = "blake3:" + "0" * 64


@asynccontextmanager
async def changing(to: Address, copy: bytearray) -> AsyncIterator[Address]:
    """Somebody in between, who makes a server of today look like strew 0.1.0, and reads along."""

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


async def test_nobody_in_between_gets_a_token_by_playing_an_old_server(tmp_path: Path) -> None:
    copy = bytearray()
    async with process(tmp_path, is_tracker=True) as on, changing(on.address, copy) as between:
        client = NodeClient(on.session, between, KEY)
        await client.names()
        with pytest.raises(DeniedError, match="changes its answers"):
            await client.fetch(MANIFEST_ID)
    assert KEY.viewer_token().encode() in copy
    for token in (KEY.node_token(), KEY.publish_token()):
        assert token.encode() not in copy


@pytest.mark.guard("No downgrade")
@pytest.mark.virtual
async def test_who_proves_nothing_gets_no_token(tmp_path: Path) -> None:
    """Neither the process of another fleet, nor a server that is none of strew's."""
    copy = bytearray()
    async with process(tmp_path, is_tracker=True) as on, changing(on.address, copy) as between:
        with pytest.raises(DeniedError, match="fleet key"):
            await NodeClient(on.session, between, OTHER_KEY).fetch(MANIFEST_ID)

    async def talk(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        copy.extend(await reader.read(65536))
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")

    server = await asyncio.start_server(talk, "127.0.0.1", 0)
    async with server, aiohttp.ClientSession() as session:
        address = Address("127.0.0.1", server.sockets[0].getsockname()[1])
        with pytest.raises(ProtocolError, match="does not prove"):
            await NodeClient(session, address, KEY).fetch(MANIFEST_ID)
    assert b"Bearer" not in copy


async def test_a_token_alone_cannot_tell_old_servers_from_others(tmp_path: Path) -> None:
    """The limit that SECURITY.md names. A pin, a fleet key or `signed_only` lifts it."""
    copy = bytearray()
    async with process(tmp_path, is_tracker=True) as on, changing(on.address, copy) as between:
        assert on.guard.vault is not None
        pinned = on.guard.vault.make("admin")[1]
        with pytest.raises(DeniedError):
            await NodeClient(on.session, between, None, pinned).tokens()
        assert pinned.encode() not in copy
        on.guard.vault.pin = b""  # as in earlier releases
        token = on.guard.vault.make("admin")[1]
        for more in ({"witness": KEY}, {"signed_only": True}):
            with pytest.raises(DeniedError):
                await NodeClient(on.session, between, None, token, **more).tokens()
        assert token.encode() not in copy
        assert await NodeClient(on.session, between, None, token).tokens()
        assert token.encode() in copy


async def test_a_server_that_was_started_again_gives_another_nonce(tmp_path: Path) -> None:
    async with process(tmp_path, is_tracker=True) as on:
        client = NodeClient(on.session, on.address, KEY)
        client._prover._servers.note(on.address, "0" * 32)
        assert (await client.fetch(MANIFEST_ID)).artifact == MANIFEST_ID
        assert client._prover._servers.nonce(on.address) not in (None, "0" * 32)
