"""Tells commands the settings of a node that was started by hand, which are in no file.

All users can list the names of sockets, and root in a container may share the network. So a command
must also send a secret from the data folder.
"""

import asyncio
import hmac
import secrets
import socket
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import msgspec

from strew.agent import control
from strew.content.reference import Address
from strew.errors import StrewError
from strew.settings.config import Configuration, load
from strew.settings.settings import Settings
from strew.tasks import Tasks

SOCKET_FILE = "settings.name"

WITHIN_S = 3.0
"""How long each side waits for the other. Both answer in milliseconds."""


@asynccontextmanager
async def telling_settings(
    settings: Callable[[], Settings], address: Address
) -> AsyncIterator[None]:
    """Answer commands with the present `settings` until the context ends. The node listens at
    `address`. If no socket can be opened, commands need flags instead."""
    secret = secrets.token_hex(16).encode()

    async def answer(connection: socket.socket) -> bytes:
        async with asyncio.timeout(WITHIN_S):
            sent = await asyncio.get_running_loop().sock_recv(connection, len(secret))
        if not hmac.compare_digest(sent, secret):
            return b""
        return msgspec.json.encode(_flags_of(settings(), address))

    with socket.socket(socket.AF_UNIX) as listener:
        async with Tasks() as tasks:
            with suppress(OSError):
                control.listen(listener, settings().data_folder / SOCKET_FILE, secret)
                tasks.start(control.answer_commands(listener, answer), name="settings socket")
            yield


def _flags_of(settings: Settings, address: Address) -> dict[str, list[str]]:
    """The settings that commands need to reach the fleet and to check the node, as flags."""
    paths = {
        "data": settings.data,
        "into": settings.into,
        "tls-ca": settings.tls_ca,
        "tls-cert": settings.tls_cert,
        "tls-key": settings.tls_key,
    }
    return {
        "listen": [str(address)],
        "join": list(map(str, settings.join)),
        "trust": list(map(str, settings.trust)),
        "follow": list(settings.follow),
        "zone": [settings.zone] if settings.zone else [],
        **({"plain-payload": ["yes"]} if settings.plain_payload else {}),
        **{name: [str(path.absolute())] for name, path in paths.items() if path is not None},
    }


def running_node(folder: Path) -> Configuration | None:
    """The settings of the node that runs in a data folder. None if there is none, if it is
    another user's, or if its answer cannot be read."""
    try:
        name, _, secret = (folder / SOCKET_FILE).read_bytes().partition(b"\n")
        with socket.socket(socket.AF_UNIX) as connection:
            connection.settimeout(WITHIN_S)
            connection.connect(b"\0" + name)
            if control.user_at(connection) not in (0, folder.stat().st_uid):
                return None  # anybody can take the name after the node has ended
            connection.sendall(secret)
            with connection.makefile("rb") as stream:
                answer = stream.read(control.ANSWER_BYTES_MAX)
        flags = msgspec.json.decode(answer, type=dict[str, list[str]])
        return load(flags, environ={}, role="node")
    except (OSError, KeyError, msgspec.DecodeError, StrewError):  # KeyError: an unknown key
        return None
