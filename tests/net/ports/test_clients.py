"""Limits for client connections: in total and for each address, without counting links."""

from __future__ import annotations

import asyncio
from typing import Any

from strew.net.ports.clients import CLIENTS_MAX, SWEEP_MIN, ClientConnections


class Connection(asyncio.Transport):
    """The part of a transport that ClientConnections uses."""

    def __init__(self, host: str) -> None:
        super().__init__()
        self.host = host
        self.closed = False

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return (self.host, 40_000) if name == "peername" else default

    def is_closing(self) -> bool:
        return self.closed

    def abort(self) -> None:
        self.closed = True


def test_the_number_of_connections_from_one_address_is_limited() -> None:
    clients = ClientConnections(100, per_host_max=2)
    first, second = Connection("192.0.2.1"), Connection("192.0.2.1")
    for connection in (first, second):
        assert clients.admit(connection)
        clients.request_started(connection)
    assert not clients.admit(Connection("192.0.2.1"))
    assert clients.admit(Connection("192.0.2.2")), "another address has its own limit"
    first.closed = True
    assert clients.admit(Connection("192.0.2.1")), "a closed connection does not count"


def test_loopback_has_no_limit_of_its_own() -> None:
    clients = ClientConnections(100, per_host_max=1)
    for host in ("127.0.0.1", "127.0.0.1", "::1", "::1", "::ffff:127.0.0.1", "::ffff:127.0.0.1"):
        assert clients.admit(Connection(host))


def test_a_connection_that_became_a_link_does_not_count() -> None:
    clients = ClientConnections(1, per_host_max=1)
    member = Connection("192.0.2.1")
    assert clients.admit(member)
    clients.request_started(member)
    assert not clients.admit(Connection("192.0.2.1"))
    clients.remove(member)
    assert clients.admit(Connection("192.0.2.1"))
    clients.remove(Connection("192.0.2.9"))
    clients.clear()
    assert not member.closed, "links are closed elsewhere"


def test_a_new_connection_replaces_the_one_idle_for_longest() -> None:
    for clients in (ClientConnections(3), ClientConnections(100, per_host_max=3)):
        inside = [Connection("192.0.2.1") for _ in range(3)]
        assert all(map(clients.admit, inside))
        clients.request_started(inside[0])
        assert clients.admit(Connection("192.0.2.1"))
        assert [connection.closed for connection in inside] == [False, True, False]
        assert len(clients) == 3
        clients.request_finished(inside[0])
        assert [clients.admit(Connection("192.0.2.1")) for _ in range(3)] == [True] * 3
        assert all(connection.closed for connection in inside)


def test_idle_connections_of_other_addresses_are_not_replaced() -> None:
    clients = ClientConnections(100, per_host_max=1)
    busy, idle = Connection("192.0.2.1"), Connection("192.0.2.2")
    assert clients.admit(idle) and clients.admit(busy)
    clients.request_started(busy)
    assert not clients.admit(Connection("192.0.2.1")) and not idle.closed


def test_a_full_node_forgets_closed_connections_before_it_ends_idle_ones() -> None:
    clients = ClientConnections(2)
    idle, closed = Connection("192.0.2.1"), Connection("192.0.2.2")
    assert clients.admit(idle) and clients.admit(closed)
    closed.abort()
    assert clients.admit(Connection("192.0.2.3")) and not idle.closed
    assert clients.admit(Connection("192.0.2.4")) and idle.closed


def test_a_flood_at_a_full_tracker_causes_no_sweeps() -> None:
    clients = ClientConnections(2 * CLIENTS_MAX)
    for _ in range(2 * CLIENTS_MAX):
        assert clients.admit(Connection("192.0.2.1"))
    clients._sweep = None  # type: ignore[method-assign, assignment]
    for _ in range(10):
        assert clients.admit(Connection("192.0.2.1"))


def test_closed_connections_are_removed() -> None:
    clients = ClientConnections(10_000, per_host_max=16)
    for number in range(20 * SWEEP_MIN):
        connection = Connection(f"192.0.2.{number % 250}")
        assert clients.admit(connection)
        connection.closed = True
    assert len(clients._hosts) <= 2 * SWEEP_MIN
    assert sum(clients._count_by_host.values()) == len(clients._hosts)
