"""Addresses to listen on: those that cannot be used yet, those that never can, and both families on
one port."""

import asyncio
import errno
import socket
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from strew.errors import ConfigurationError, StrewError, UnavailableError
from strew.net.sockets import listening
from strew.net.sockets.listening import datagram_socket, stream_sockets
from tests.net.ends import until
from tests.net.ports.endpoints import Endpoint, Note

LOOPBACK = "127.0.0.1"
ELSEWHERE = "192.0.2.1"
"""For documentation (RFC 5737): no machine has it."""

Opening = Callable[[str, int], Awaitable[Any]]


def tcp(host: str, port: int) -> Awaitable[list[socket.socket]]:
    return stream_sockets(host, port, 16)


async def refused(opening: Opening, host: str, port: int) -> StrewError:
    with pytest.raises(StrewError, match="cannot listen on ") as raised:
        await opening(host, port)
    return raised.value


@pytest.mark.parametrize("opening", [tcp, datagram_socket])
async def test_what_is_not_there_yet_is_worth_another_start(
    opening: Opening, monkeypatch: pytest.MonkeyPatch
) -> None:
    missing = await refused(opening, ELSEWHERE, 0)
    assert type(missing) is UnavailableError
    assert "once it does" in missing.hint

    [taken] = await stream_sockets(LOOPBACK, 0, 16)
    port = taken.getsockname()[1]
    with taken, await datagram_socket(LOOPBACK, port):
        in_use = await refused(opening, LOOPBACK, port)
        assert type(in_use) is UnavailableError
        assert "another process" in in_use.hint

    async def no_dns(*_: object, **__: object) -> None:
        raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")

    monkeypatch.setattr(asyncio.get_running_loop(), "getaddrinfo", no_dns)
    unknown = await refused(opening, "node-1.fleet.example", 0)
    assert type(unknown) is UnavailableError
    assert "resolved" in unknown.hint


@pytest.mark.parametrize("opening", [tcp, datagram_socket])
@pytest.mark.parametrize("host", ["10.0.0.999", "a" * 64 + ".example"])
async def test_what_is_no_address_stays_wrong(opening: Opening, host: str) -> None:
    assert type(await refused(opening, host, 0)) is ConfigurationError


async def test_a_port_without_the_privilege_for_it_stays_wrong(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def bind(*_: object) -> None:
        raise PermissionError(errno.EACCES, "Permission denied")

    monkeypatch.setattr(listening, "_stream_socket", bind)
    assert type(await refused(tcp, LOOPBACK, 80)) is ConfigurationError


def has_ipv6() -> bool:
    try:
        with socket.create_server(("::1", 0), family=socket.AF_INET6):
            return True
    except OSError:
        return False


both = pytest.mark.skipif(not has_ipv6(), reason="this machine has no IPv6")


@both
async def test_all_interfaces_have_both_families_on_one_port() -> None:
    sockets = await stream_sockets("::", 0, 16)
    port = sockets[0].getsockname()[1]
    for host in ("::1", LOOPBACK):
        socket.create_connection((host, port)).close()
    seen = sockets[1].accept()[1][0]
    assert seen == LOOPBACK, "not written as IPv6"
    for sock in sockets:
        sock.close()


@both
async def test_a_port_that_another_program_has_for_ipv4_is_opened_for_ipv6() -> None:
    [other] = await stream_sockets(LOOPBACK, 0, 16)
    port = other.getsockname()[1]
    with other, await datagram_socket(LOOPBACK, port):
        [alone] = await stream_sockets("::", port, 16)
        with alone, await datagram_socket("::", port):
            socket.create_connection(("::1", port)).close()


@both
async def test_datagrams_come_and_go_in_both_families() -> None:
    every, four, six = Endpoint(), Endpoint(), Endpoint()
    await every.port.listen("::", 0)
    await four.port.listen(LOOPBACK, 0)
    await six.port.listen("::1", 0)
    for endpoint, host in ((four, LOOPBACK), (six, "::1")):
        endpoint.port.send(host, every.port.port, Note("hello"))
        await until(lambda: every.events)
        sender = every.events.pop()
        assert (sender.host, sender.port) == (host, endpoint.port.port)
        every.port.send(sender.host, sender.port, Note("hello"))
        await until(lambda endpoint=endpoint: endpoint.events)
        assert endpoint.events[0].host == host
    for endpoint in (every, four, six):
        endpoint.port.close()
