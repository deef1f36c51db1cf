"""Asks the process at an address for its identity, without opening a link.

The reply proves the fleet key over this caller's nonce, so nobody else can forge or change it.
"""

import asyncio
import secrets

from strew.content.reference import Address
from strew.errors import UnavailableError
from strew.fleet_key import FleetKey
from strew.net.links.handshake import Handshake
from strew.net.sockets.paths import connected, small_socket
from strew.protocol.codec import Hello
from strew.protocol.messages import PROTOCOL_VERSION

READ_BYTES = 4096

WITHIN_S = 5.0
"""The timeout of an introduction. Lower: a slow link fails; higher: callers wait longer for an
address that does not answer."""


async def introduced(address: Address, key: FleetKey) -> Hello:
    """The Hello of the process at an address. DeniedError: another fleet key. ProtocolError: not a
    strew node. UnavailableError: it closed the connection. Also OSError and TimeoutError."""
    async with asyncio.timeout(WITHIN_S):
        return await _introduced(address, key)


async def _introduced(address: Address, key: FleetKey) -> Hello:
    node, epoch, session = (secrets.token_hex(size) for size in (16, 8, 8))
    nonce = secrets.token_bytes(32)
    hello = Hello(PROTOCOL_VERSION, node, epoch, session, "control", 0, "", nonce)
    handshake = Handshake(key, hello)
    sock = await connected(address.host, address.port, small_socket)
    reader, writer = await asyncio.open_connection(sock=sock)
    try:
        writer.write(handshake.start())
        while not handshake.done:
            data = await reader.read(READ_BYTES)
            if not data:
                raise UnavailableError(f"{address} closed the connection during the handshake")
            writer.write(handshake.feed(data))
        assert handshake.peer is not None
        return handshake.peer
    finally:
        writer.close()
