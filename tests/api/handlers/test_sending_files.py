"""A client may close its connection between two parts of a file, as aria2 does."""

import asyncio
import socket
from pathlib import Path

import pytest
from aiohttp import web

from strew.api.handlers.files import _send_part


async def test_a_closed_connection_is_no_error_of_the_server(tmp_path: Path) -> None:
    (tmp_path / "file").write_bytes(b"content")
    own, other = socket.socketpair()
    transport, _ = await asyncio.get_running_loop().create_connection(asyncio.Protocol, sock=own)
    transport.close()
    with other, (tmp_path / "file").open("rb") as file, pytest.raises(ConnectionResetError):
        await _send_part(transport, web.StreamResponse(), file.fileno(), 0, 7)
