"""Reading from far away: how much is requested at once, and from which machines."""

import asyncio
import random
import socket
from typing import Any
from unittest import mock

import pytest

from strew.api.formats.values import SwarmNode
from strew.client.chunks import holders
from strew.client.chunks.reader import ChunkReader
from strew.client.chunks.request_window import GAIN, REQUESTS_MIN, RequestWindow
from strew.content.reference import Address
from tests.telemetry.boards import peer

CHUNK_BYTES, BYTES_MAX = 1 << 20, 32 << 20


class BusyWindow(RequestWindow):
    """That of a reader that always wants more."""

    is_full = True


def settled(bytes_per_s: float, rtt_s: float) -> tuple[RequestWindow, float]:
    """A window after 2000 chunks through a link with a queue, and the share of the link used."""
    window = BusyWindow(CHUNK_BYTES, BYTES_MAX)
    window.set_round_trip(rtt_s)
    now, free_s, under_way = 0.0, 0.0, []
    for _ in range(2000):
        while len(under_way) < window.requests:
            free_s = max(free_s, now + rtt_s) + CHUNK_BYTES / bytes_per_s
            under_way.append((now, free_s))
        requested_s, now = under_way.pop(0)
        window.on_chunk(CHUNK_BYTES, requested_s, now)
    return window, 2000 * CHUNK_BYTES / bytes_per_s / now


@pytest.mark.parametrize(("bytes_per_s", "rtt_s"), [(1e5, 0.15), (6e7, 0.15), (1e9, 0.0002)])
def test_the_window_fills_a_path_and_does_not_grow_with_its_queue(
    bytes_per_s: float, rtt_s: float
) -> None:
    window, used = settled(bytes_per_s, rtt_s)
    assert used > 0.95
    assert window.requests <= max(REQUESTS_MIN, GAIN * bytes_per_s * rtt_s / CHUNK_BYTES + 2)


def test_a_slow_reader_does_not_close_the_first_window() -> None:
    window = RequestWindow(CHUNK_BYTES // 8, BYTES_MAX)
    window.set_round_trip(0.15)
    first = window.requests
    for second in range(10):
        window.on_chunk(CHUNK_BYTES // 8, second, second + 0.9)
    assert window.requests == first > REQUESTS_MIN


def test_without_a_known_round_trip_the_window_opens_within_a_few() -> None:
    window, rounds = BusyWindow(CHUNK_BYTES // 16, BYTES_MAX), []
    for number in range(3):
        rounds.append(window.requests)
        for _ in range(rounds[-1]):
            window.on_chunk(CHUNK_BYTES // 16, 0.15 * number, 0.15 * (number + 1))
    assert rounds[0] == REQUESTS_MIN and rounds[2] >= 6 * REQUESTS_MIN


def test_the_window_stays_within_the_memory_limit() -> None:
    assert settled(1e10, 0.15)[0].requests * CHUNK_BYTES == BYTES_MAX


async def test_requests_start_in_order_and_cancelled_ones_free_their_turn() -> None:
    window, started, end = RequestWindow(CHUNK_BYTES, BYTES_MAX), [], asyncio.Event()

    async def request(number: int) -> None:
        async with window.slot():
            started.append(number)
            await end.wait()

    tasks = [asyncio.create_task(request(number)) for number in range(8)]
    await asyncio.sleep(0)
    for number in (0, 4):
        tasks[number].cancel()
    await asyncio.wait([tasks[0], tasks[4]])
    await asyncio.sleep(0)
    assert started == [0, 1, 2, 3, 5]
    end.set()
    await asyncio.wait(tasks)
    assert started[5:] == [6, 7]


async def test_a_chunk_is_chosen_only_when_its_request_may_begin() -> None:
    """Until then, a neighbour may get it."""
    reader = mock.Mock(window=RequestWindow(CHUNK_BYTES, BYTES_MAX))
    chosen: set[int] = set()

    async def work(index: int) -> None:
        chosen.add(index)
        async with reader.window.slot():
            assert len(chosen) <= REQUESTS_MIN
            await asyncio.sleep(0)
            chosen.remove(index)

    await ChunkReader.for_each(reader, range(100), work)


@pytest.mark.parametrize(
    ("host", "rate", "is_told"),
    [("far", 1e8, True), ("tunnel", 2.5e6, True), ("tunnel", 4e7, False), ("own", 2.5e6, False)],
)
def test_an_address_of_this_machine_has_a_link_only_if_it_is_a_slow_tunnel(
    host: str, rate: float, is_told: bool
) -> None:
    reader = mock.Mock(_own_nodes=[Address("own", 1)], _is_local=lambda each: each.host != "far")
    reader.window.link_rate, reader._access.sources = rate, ()
    assert ChunkReader._link_rate(reader, Address(host, 1)) == (rate if is_told else None)


def node(host: str, **fields: Any) -> SwarmNode:
    values: dict[str, Any] = {"zone": "", "state": "seeding", "origin": False} | fields
    rates: dict[str, Any] = {"received_bytes_per_s": 0.0, "sent_bytes_per_s": 0.0, "heard_s": 0.0}
    return SwarmNode(id=peer(0), host=host, port=1, follows=True, have_chunks=1, **values, **rates)


@pytest.fixture(autouse=True)
def one_local_address(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(holders, "is_local", lambda address: address.host == "10.9.0.9")


def order(nodes: list[SwarmNode], zone: str = "", **round_trips_s: float) -> list[str]:
    """Round trips are by the name of the site. Nothing is connected to."""
    chance = random.Random(1)
    found = holders.candidates_of(nodes, "10.0.0.1", zone, "10.9.0.9", chance)
    measured = {
        each.address: round_trips_s[each.site] for each in found if each.site in round_trips_s
    }
    return [address.host for address in holders.in_order(found, measured, chance)]


def test_the_closest_zone_comes_first_and_in_a_site_the_origin_last() -> None:
    zones = ("us/nyc/rack7", "eu/ams/rack7", "eu/fra/rack1", "eu/fra/rack7")
    nodes = [node(f"10.1.0.{number}", zone=zone) for number, zone in enumerate(zones)]
    nodes.append(node("10.1.0.9", zone="eu/fra/rack7", origin=True))
    assert [host[-1] for host in order(nodes, "eu/fra/rack7")] == list("39210")


def test_without_zones_the_round_trip_decides_also_for_an_origin() -> None:
    nodes = [node(f"10.1.0.{number}", site="far") for number in range(100)]
    nodes.append(node("10.2.0.1", site="near", origin=True))
    assert order(nodes, far=0.06, near=0.0002)[0] == "10.2.0.1"


def test_of_many_sites_the_own_one_is_among_the_candidates() -> None:
    nodes = [node(f"10.{n // 250}.{n % 250}.1", site=f"site{n}") for n in range(1000)]
    assert order([*nodes, node("10.9.0.1", site="own")], own=0.0002)[0] == "10.9.0.1"
    assert order([*nodes, node("10.9.0.9", site="site77", state="waiting")])[0] == "10.0.77.1"


async def test_round_trips_are_measured_to_those_that_listen() -> None:
    with socket.create_server(("127.0.0.1", 0)) as listening, socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        present, absent = Address(*listening.getsockname()), Address(*closed.getsockname())
        found = await holders.round_trips_to([absent, present])
    assert list(found) == [present]
    assert found[present] > 0.0
