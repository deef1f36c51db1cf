"""Which servers a client accepts, and what it shows them."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field

import aiohttp
import pytest
from aiohttp import web

from strew.api.client.client import NodeClient
from strew.api.client.negotiating import Negotiator
from strew.content.reference import Address
from strew.errors import DeniedError
from strew.protocol_number import HEADER, OWN, MismatchError
from strew.security.access.node_tokens import TOKEN_SALT, node_form
from strew.security.access.tokens import ID_BYTES, SECRET_BYTES, Tokens
from strew.security.certificates.authority import Authority, pem_of, pin_of_authority
from strew.security.certificates.identity import NODE_HOST, TRACKER_HOST, Certified
from strew.security.certificates.keyring import Keyring
from tests.support.keyrings import KEY, keyring_of

AUTHORITY = Authority.of_key(KEY)
PIN = pin_of_authority(AUTHORITY.certificate)
TOKEN = Tokens().make("read", 0.0, bytes(ID_BYTES + SECRET_BYTES), pin=PIN)[1]


@dataclass
class Server:
    """A server whose certificate names some hosts. `bearers` are those that it has got."""

    address: Address = field(init=False)
    headers: dict[str, str] = field(default_factory=lambda: {HEADER: OWN.text})
    bearers: list[str] = field(default_factory=list)
    methods: set[str] = field(default_factory=set)

    async def answer(self, request: web.Request) -> web.Response:
        self.methods.add(request.method)
        if not request.path.startswith("/api/v1/names"):
            return web.Response(body=pem_of(AUTHORITY.certificate), headers=self.headers)
        self.bearers.append(request.headers.get("Authorization", "").removeprefix("Bearer "))
        salt = self.headers.get(TOKEN_SALT)
        is_stale = salt is not None and self.bearers[-1] != node_form(TOKEN, salt)
        return web.json_response([], status=401 if is_stale else 200, headers=self.headers)


@asynccontextmanager
async def serving(*hosts: str, port: int = 0) -> AsyncIterator[Server]:
    server, app = Server(), web.Application()
    app.router.add_route("*", "/{any:.*}", server.answer)
    runner = web.AppRunner(app, shutdown_timeout=0.0)
    await runner.setup()
    tls = Keyring(AUTHORITY.in_memory(Certified("a" * 32), hosts)).server
    await web.TCPSite(runner, "127.0.0.1", port, ssl_context=tls).start()
    server.address = Address(*runner.addresses[0])
    try:
        yield server
    finally:
        await runner.cleanup()


@asynccontextmanager
async def proxy_to(address: Address) -> AsyncIterator[Address]:
    """A proxy that passes TCP on, by its host name."""

    async def pass_on(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(ConnectionError):
            while data := await reader.read(65536):
                writer.write(data)
        writer.close()

    async def met(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        upstream, back = await asyncio.open_connection(*address)
        await asyncio.gather(pass_on(reader, back), pass_on(upstream, writer))

    async with await asyncio.start_server(met, "127.0.0.1", 0) as server:
        yield Address("localhost", server.sockets[0].getsockname()[1])


@asynccontextmanager
async def client_of(address: Address, token: str = TOKEN) -> AsyncIterator[NodeClient]:
    """The client of a command on another machine, which names this address in --at."""
    tls = Negotiator(Keyring(pin=PIN) if token else keyring_of(), [address], [address])
    async with aiohttp.ClientSession() as session:
        yield NodeClient(session, address, token, tls=tls)


@pytest.mark.guard("A token goes only to an issuer")
async def test_a_node_in_the_place_of_an_issuer_gets_only_the_node_form() -> None:
    async with serving(TRACKER_HOST) as issuer:
        address = issuer.address
    async with client_of(address) as client:
        async with serving(TRACKER_HOST, port=address.port) as issuer:
            await client.names()
        async with serving(NODE_HOST, "127.0.0.1", port=address.port) as node:
            node.headers[TOKEN_SALT] = "first"
            await client.names()
    assert issuer.bearers == [TOKEN]
    assert TOKEN not in node.bearers and node.bearers[-1] == node_form(TOKEN, "first")


async def test_a_new_salt_is_followed() -> None:
    async with serving(NODE_HOST, "127.0.0.1") as node, client_of(node.address) as client:
        for salt in ("first", "second"):
            node.headers[TOKEN_SALT] = salt
            assert await client.names() == []
    assert node.bearers == [node_form(TOKEN, salt) for salt in ("first", "first", "second")]


async def test_a_proxy_is_named_by_its_host_name() -> None:
    async with serving(TRACKER_HOST) as issuer, proxy_to(issuer.address) as proxy:
        for token in (TOKEN, ""):
            async with client_of(proxy, token) as client:
                assert await client.names() == []
    assert issuer.bearers == [TOKEN, ""]


@pytest.mark.guard("A token pins its tracker")
async def test_a_node_with_the_address_of_a_proxy_cannot_answer_for_the_tracker() -> None:
    async with (
        serving(NODE_HOST, "127.0.0.1") as node,
        proxy_to(node.address) as proxy,
        client_of(proxy) as client,
    ):
        with pytest.raises(DeniedError, match="belongs to a node at another address"):
            await client.names()
    assert node.bearers == []


async def test_a_command_with_a_certificate_may_name_a_node_by_its_host_name() -> None:
    async with (
        serving(NODE_HOST, "127.0.0.1") as node,
        client_of(Address("localhost", node.address.port), "") as client,
    ):
        assert await client.names() == []
    async with (
        serving(NODE_HOST, "192.0.2.1") as other,
        client_of(Address("localhost", other.address.port), "") as client,
    ):
        with pytest.raises(DeniedError, match="belongs to a node at another address"):
            await client.names()


@pytest.mark.guard("false success")
async def test_a_strew_without_a_protocol_number_gets_no_change() -> None:
    async with serving(TRACKER_HOST) as issuer:
        issuer.headers = {"Replay-Nonce": "0" * 32}
        async with aiohttp.ClientSession() as session:
            keyring = Keyring(pin=PIN)
            keyring.trust(pem_of(AUTHORITY.certificate).decode())
            client = NodeClient(session, issuer.address, TOKEN, tls=Negotiator(keyring))
            with pytest.raises(MismatchError):
                await client.revoke("0" * 16)
    assert issuer.methods == {"GET"}
