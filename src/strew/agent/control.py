"""Unix sockets at which a running process answers commands on its machine.

A socket has an abstract name (unix(7)), so it works with any file system and leaves nothing behind.
The name is random, and is kept in the data folder. Only root and the user of the process get an
answer.
"""

import asyncio
import contextlib
import os
import secrets
import socket
import struct
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Never

from strew.store.system.posix import write_whole
from strew.tasks import Tasks

ANSWER_BYTES_MAX = 1 << 20

LINE_WITHIN_S = 10.0

ACCEPT_RETRY_S = 1.0
"""The pause after a connection could not be accepted, as when no descriptor is free."""

_PEER = struct.Struct("iII")
"""struct ucred: process, user and group."""


def listen(listener: socket.socket, file: Path, secret: bytes = b"") -> None:
    """Listen at a new name. Save it in `file`, and a secret on the next line. Raises OSError if
    either fails."""
    name = f"strew-{secrets.token_hex(16)}".encode()
    listener.bind(b"\0" + name)
    listener.listen()
    listener.setblocking(False)
    write_whole(file, name + b"\n" + secret if secret else name, durable=False)


async def answer_commands(
    listener: socket.socket, answer: Callable[[socket.socket], Awaitable[bytes]]
) -> Never:
    """Send each command the result of `answer` for its connection."""

    async def serve(connection: socket.socket) -> None:
        with connection, contextlib.suppress(OSError):  # the command has ended, or is too slow
            if user_at(connection) in (0, os.geteuid()):
                await loop.sock_sendall(connection, await answer(connection))

    loop = asyncio.get_running_loop()
    async with Tasks() as tasks:
        while True:
            try:
                tasks.start(serve(await _accept(listener)))
            except OSError:
                await asyncio.sleep(ACCEPT_RETRY_S)


async def line_from(connection: socket.socket) -> bytes:
    """Read one line from a command. Raises OSError if the line does not come."""
    loop, line = asyncio.get_running_loop(), b""
    async with asyncio.timeout(LINE_WITHIN_S):
        while not line.endswith(b"\n") and len(line) < ANSWER_BYTES_MAX:
            if not (more := await loop.sock_recv(connection, ANSWER_BYTES_MAX)):
                raise ConnectionAbortedError
            line += more
    return line


async def _accept(listener: socket.socket) -> socket.socket:
    """The next connection. `loop.sock_accept` logs a traceback if it is cancelled just then."""
    loop, is_readable = asyncio.get_running_loop(), asyncio.Event()
    loop.add_reader(listener, is_readable.set)
    try:
        await is_readable.wait()
    finally:
        loop.remove_reader(listener)
    connection, _ = listener.accept()
    connection.setblocking(False)
    return connection


def user_at(connection: socket.socket) -> int:
    """The user at the other end of a connection."""
    peer = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _PEER.size)
    return int(_PEER.unpack(peer)[1])
