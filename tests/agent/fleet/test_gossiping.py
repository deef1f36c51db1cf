"""Agents among members: real ports on loopback, and the same reports as a tracker's."""

from __future__ import annotations

import asyncio
import itertools
import socket
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, closing
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, Mock

import aiohttp
import msgspec
import pytest
from prometheus_client import generate_latest

from strew.agent.driver import Driver
from strew.agent.fleet import gossiping, udp_check
from strew.agent.fleet.gossiping import Gossiping, next_incarnation
from strew.agent.fleet.saved_names import NAMES_FILE
from strew.agent.process import PORT_TRIES, Process
from strew.agent.roles.guest import open_guest
from strew.api.client.client import NodeClient
from strew.api.client.negotiating import Negotiator
from strew.content.reference import Address, parse_name
from strew.discovery.gossip import exchange
from strew.discovery.gossip.exchange import Exchange
from strew.discovery.gossip.protocol import EXCHANGES_MAX, Differences, Entries, Ping, encode
from strew.errors import NotFoundError, ProtocolError, UnavailableError
from strew.limits.backoff import Backoff
from strew.net.encryption.datagram_cipher import DatagramCipher
from strew.net.ports.datagram import DatagramPort, Label
from strew.net.sockets.hosts import own_host
from strew.protocol.messages import swarm_key_of
from strew.security.certificates.identity import CERTIFIED, Certified
from strew.store.disk import DiskStore
from tests.agent.gossiping_fleet import until
from tests.agent.roles import running_node, running_tracker
from tests.discovery.gossip.makers import member
from tests.net.ends import loop_turns
from tests.support.keyrings import keyring_of
from tests.support.node_settings import KEY, settings_in


@asynccontextmanager
async def fleet(
    tmp_path: Path, nodes: int, by: Process | None = None
) -> AsyncIterator[list[Process]]:
    """Agents that joined by the first of them, or all by another one, and know each other; nobody
    follows anything."""
    async with AsyncExitStack() as stack:
        agents: list[Process] = []
        for number in range(nodes):
            folder = tmp_path / str(number)
            store = DiskStore(folder)
            stack.callback(store.close)
            first = by or (agents[0] if agents else None)
            seeds = (Address(*first.address),) if first else ()
            opened = running_node(settings_in(folder), store, KEY, seeds=seeds)
            agents.append(await stack.enter_async_context(opened))
        await until(lambda: all(living(agent) == nodes - (by is None) for agent in agents))
        yield agents


@asynccontextmanager
async def fleet_of_one(folder: Path) -> AsyncIterator[Process]:
    """A member alone, with the identity that its folder has."""
    store = DiskStore(folder)
    settings = settings_in(folder)
    opened = running_node(settings, store, KEY)
    try:
        async with opened as agent:
            yield agent
    finally:
        store.close()


def living(agent: Process) -> int:
    assert agent.node is not None and agent.node.gossip is not None
    return agent.node.gossip.living


@asynccontextmanager
async def client_of(agent: Process) -> AsyncIterator[NodeClient]:
    async with aiohttp.ClientSession() as session:
        yield NodeClient(session, Address(*agent.address), tls=Negotiator(keyring_of()))


async def test_members_join_by_one_address_and_each_lists_all(
    tmp_path: Path,
) -> None:
    async with fleet(tmp_path, 3) as agents, client_of(agents[2]) as client:
        addresses = {(node.host, node.port) for node in await client.nodes()}
        assert addresses == {agent.address for agent in agents}


@pytest.mark.slow
async def test_a_name_given_at_one_member_is_known_at_all(tmp_path: Path) -> None:
    path = tmp_path / "input"
    path.write_bytes(b"strew" * 1000)
    async with fleet(tmp_path, 3) as agents, client_of(agents[2]) as last:
        manifest = agents[0].store.ingest(path)
        agents[0].artifacts.serve(manifest, origin=True)
        async with client_of(agents[0]) as first:
            given = await first.publish(parse_name("app:1"), manifest.id)
            before, given = given, await first.publish(parse_name("app:1"), manifest.id)
            assert given.version > before.version, "a second push is news"
        known = agents[2].node.gossip.index  # type: ignore[union-attr]
        await until(lambda: known.get("app:1") == given)
        assert await last.resolve(parse_name("app:1")) == given
        assert await last.names() == [given]
        report = await last.artifact(manifest.id)
        assert (report.references, report.size_bytes) == (("app:1",), 5000)
        gossip = agents[2].node.gossip  # type: ignore[union-attr]
        await until(lambda: gossip.holdings(swarm_key_of(manifest.id)))
        [node] = (await last.swarm(manifest.id)).nodes
        assert (node.origin, node.state, node.port) == (True, "seeding", agents[0].address[1])


async def test_versions_of_a_name_grow_whatever_the_clock_says(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with fleet(tmp_path, 1) as [agent], client_of(agent) as client:
        versions = []
        for number, now_s in enumerate((2e9, 1e9, 1e9)):
            monkeypatch.setattr("strew.clocks.unix_s", lambda now_s=now_s: now_s)
            (tmp_path / f"{number}").with_suffix(".in").write_bytes(bytes([number]) * 1000)
            manifest = agent.store.ingest(tmp_path / f"{number}.in")
            agent.artifacts.serve(manifest, origin=True)
            versions.append((await client.publish(parse_name("app:1"), manifest.id)).version)
        # the record of its author follows each version
        assert versions == [2 * 10**12, 2 * 10**12 + 2, 2 * 10**12 + 4]


async def test_what_is_not_here_is_given_no_name_and_what_nobody_knows_is_not_found(
    tmp_path: Path,
) -> None:
    unknown = "blake3:" + "7" * 64
    async with fleet(tmp_path, 1) as [agent], client_of(agent) as client:
        with pytest.raises(UnavailableError, match="is not here yet"):
            await client.publish(parse_name("app:1"), unknown)
        for ask in (client.artifact(unknown), client.swarm(unknown)):
            with pytest.raises(NotFoundError, match="nothing is known"):
                await ask
        with pytest.raises(NotFoundError, match="no artifact is named"):
            await client.resolve(parse_name("app:1"))


async def test_a_malformed_exchange_is_refused(tmp_path: Path) -> None:
    async with fleet(tmp_path, 1) as [agent], client_of(agent) as client:
        with pytest.raises(ProtocolError, match="bad exchange"):
            await client.exchange(b"rubbish")


async def test_the_number_of_simultaneous_exchanges_is_limited() -> None:
    driver = Driver(asyncio.get_running_loop())  # without a node no exchange is answered
    carrier = Gossiping(driver, KEY, Mock(), Mock(), (), dht_open=False)
    body = encode(Entries(member(1)))
    shown = {CERTIFIED: Certified(member(1).id)}
    *waiting, last = (
        asyncio.create_task(carrier.respond(body, asyncio.BaseTransport(shown)))
        for _ in range(EXCHANGES_MAX + 1)
    )
    with pytest.raises(UnavailableError, match="too many exchanges"):
        await last
    assert all(task.cancel() for task in waiting)


async def test_a_process_without_gossip_has_no_exchange(tmp_path: Path) -> None:
    store = DiskStore(tmp_path)
    async with (
        open_guest(settings_in(tmp_path), store, keyring_of()) as agent,
        client_of(agent) as client,
    ):
        with pytest.raises(NotFoundError, match="no part in gossip"):
            await client.exchange(b"")
    store.close()


async def test_where_any_port_will_do_one_is_taken_that_udp_has_free_too(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    refused = []

    async with fleet(tmp_path, 1) as [agent]:
        assert agent.gossiping is not None
        listen = type(agent.gossiping.port).listen

        async def taken_twice(port: object, host: str, number: int) -> None:
            if len(refused) < 2:
                refused.append(number)
                raise UnavailableError("taken")
            await listen(port, host, number)  # type: ignore[arg-type]

        monkeypatch.setattr(type(agent.gossiping.port), "listen", taken_twice)
        async with fleet(tmp_path / "second", 1) as [other]:
            assert other.gossiping is not None
            assert other.gossiping.port.port == other.address[1]
            assert len(refused) == 2 < PORT_TRIES


def test_the_own_address_is_the_one_listened_on_or_that_of_the_way_out() -> None:
    assert own_host(Address("10.1.2.3", 7301), ()) == "10.1.2.3"
    found = own_host(Address("0.0.0.0", 7301), (("127.0.0.1", 7301),))
    assert socket.inet_aton(found) and found != "0.0.0.0"
    assert own_host(Address("::", 7301), (("127.0.0.1", 7301),)) not in ("::", "::1", "")


async def test_a_tracker_tells_of_names_that_were_given_at_nodes(tmp_path: Path) -> None:
    path = tmp_path / "input"
    path.write_bytes(b"strew" * 1000)
    folder, store = tmp_path / "tracker", DiskStore(tmp_path / "tracker")
    async with (
        running_tracker(settings_in(folder), store, KEY) as served,
        fleet(tmp_path, 1, by=served) as [agent],
        client_of(agent) as node,
        client_of(served) as centre,
    ):
        manifest = agent.store.ingest(path)
        agent.artifacts.serve(manifest, origin=True)
        given = await node.publish(parse_name("app:1"), manifest.id)
        await until(lambda: served.node.gossip.names())  # type: ignore[union-attr]
        assert await centre.resolve(parse_name("app:1")) == given
        assert await centre.names() == [given]
        assert (await centre.artifact(manifest.id)).references == ("app:1",)
        assert [report.artifact for report in await centre.artifacts()] == [manifest.id]
        key = swarm_key_of(manifest.id)
        await until(lambda: served.node.gossip.holdings(key))  # type: ignore[union-attr]
        assert await centre.manifest(manifest.id) == manifest.raw
        assert [report.origin for report in (await centre.swarm(manifest.id)).nodes] == [True]
        assert {report.port for report in await centre.nodes()} == {
            a.address[1] for a in (agent, served)
        }
        with pytest.raises(NotFoundError, match="no artifact is named"):
            await centre.resolve(parse_name("app:2"))
    store.close()


@pytest.mark.slow
@pytest.mark.guard("lost data")
async def test_names_outlive_all_members(tmp_path: Path) -> None:
    path = tmp_path / "input"
    path.write_bytes(b"strew" * 1000)
    async with fleet(tmp_path, 2) as agents, client_of(agents[0]) as client:
        manifest = agents[0].store.ingest(path)
        agents[0].artifacts.serve(manifest, origin=True)
        given = await client.publish(parse_name("app:1"), manifest.id)
        assert (tmp_path / "0" / NAMES_FILE).exists(), "before the publisher hears of it"
        await until(lambda: agents[1].node.gossip.named("app:1"))  # type: ignore[union-attr]
    for number in ("0", "1"):
        async with fleet_of_one(tmp_path / number) as agent, client_of(agent) as client:
            assert await client.names() == [given]
            named = agent.node.gossip.named("app:1")
            own = agent.identity.node == named.holders[0].id
            assert (named.holders[0].port == agent.address[1]) is own


@pytest.mark.parametrize("content", [b"", b"{}", b"\xff\x00", b"[[2, {}]]"])
async def test_names_that_cannot_be_read_do_not_keep_a_node_from_starting(
    tmp_path: Path, content: bytes
) -> None:
    (tmp_path / NAMES_FILE).write_bytes(content)
    async with fleet_of_one(tmp_path) as agent, client_of(agent) as client:
        assert await client.names() == []
    assert (tmp_path / NAMES_FILE).read_bytes() == content, "kept for repair"


async def test_members_messages_and_lookups_are_counted(tmp_path: Path) -> None:
    async with fleet(tmp_path, 2) as [first, _]:

        def counted() -> dict[str, float]:
            lines = generate_latest(first.metrics.registry).decode().splitlines()
            return {
                name: float(value)
                for name, value in (line.rsplit(" ", 1) for line in lines if line[0] != "#")
            }

        await until(lambda: counted()['strew_gossip_messages_total{type="ping"}'])
        assert counted()['strew_members{state="alive"}'] == 1
        await until(lambda: counted()["strew_dht_lookup_seconds_count"])
        assert "strew_dht_lookup_seconds_sum" in counted()  # a lookup without members takes no time


# --- blocked UDP ----------------------------------------------------------------------------------


@pytest.fixture
def warnings(monkeypatch: pytest.MonkeyPatch) -> Mock:
    """The warnings of `Gossiping`, with exchanges in quick succession and no wait."""
    monkeypatch.setattr(gossiping, "_log", log := Mock())
    for name in ("SECOND_S", "PERIOD_S", "NEXT_SEED_S"):
        monkeypatch.setattr(exchange, name, 0.01)
    monkeypatch.setattr(udp_check, "APART_S", 0.001)
    monkeypatch.setattr(udp_check, "WAIT_S", 0.0)
    return log.warning  # type: ignore[no-any-return]


@pytest.mark.virtual
async def test_where_udp_is_blocked_both_sides_of_an_exchange_warn(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(gossiping, "_log", log := Mock())
    warnings = log.warning
    monkeypatch.setattr(DatagramPort, "send", lambda *_: None)
    async with fleet(tmp_path, 2) as agents:
        await until(lambda: warnings.call_count == 2)
        ports = {call.kwargs["port"] for call in warnings.call_args_list}
        assert ports == {agent.address[1] for agent in agents}
    assert "UDP" in warnings.call_args.args[0]
    assert "strew doctor" in warnings.call_args.kwargs["remedy"]


@pytest.mark.parametrize("case", ["blocked", "datagrams arrive", "its own seed", "evicted"])
async def test_only_exchanges_with_other_members_without_datagrams_cause_a_warning(
    case: str, warnings: Mock
) -> None:
    me, partner = member(0), member(0 if case == "its own seed" else 1)
    response = Entries(partner) if case == "evicted" else Differences(partner, {}, {}, {})
    clients = Mock()
    clients.at.return_value.exchange = AsyncMock(return_value=encode(response))
    driver = Mock(now=itertools.count().__next__, spawn=asyncio.create_task)
    driver.node.me, driver.node.gossip = me.id, None
    carrier = Gossiping(driver, KEY, clients, Mock(), (), dht_open=False)
    cipher = DatagramCipher(KEY)
    for _ in range(3):
        carrier.exchange(Exchange(partner.host, partner.port, Entries(me)))
        await loop_turns()
        if case == "datagrams arrive":
            ping = cipher.encrypt(Label.GOSSIP, encode(Ping(partner, 1)))
            carrier.port.datagram_received(ping, (partner.host, partner.port))
    assert warnings.call_count == (case == "blocked")


# --- clocks and addresses -------------------------------------------------------------------------


def test_an_incarnation_exceeds_earlier_ones_whatever_the_clock_says(tmp_path: Path) -> None:
    folder = tmp_path / "data"
    folder.mkdir()
    ahead = next_incarnation(folder, 3e9)
    assert ahead == 3_000_000_000_000
    assert next_incarnation(folder, 1.7e9) == ahead + 1, "the clock was put right"
    assert next_incarnation(folder, 0.0) == ahead + 2, "it has no battery"
    assert next_incarnation(folder, 4e9) == 4_000_000_000_000
    (folder / gossiping.INCARNATION_FILE).write_text("not a number")
    assert next_incarnation(folder, 1.7e9) == 1_700_000_000_000
    assert next_incarnation(tmp_path / "no folder", 1.7e9) == 1_700_000_000_000


@pytest.mark.virtual
async def test_a_machine_that_gets_another_address_tells_its_members(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    no_network, new = "127.0.0.2", "127.0.0.3"
    found = ["127.0.0.1"] * 2 + [no_network] * 2
    async with fleet(tmp_path, 2) as (moving, other):
        monkeypatch.setattr(gossiping, "ALL_INTERFACES", ("127.0.0.1",))
        monkeypatch.setattr(gossiping, "is_loopback", lambda host: host == no_network)
        monkeypatch.setattr(gossiping, "own_host", lambda *_, **__: found.pop(0) if found else new)
        assert moving.gossiping is not None and other.node is not None
        theirs = other.node.gossip
        assert theirs is not None
        monkeypatch.setattr(moving.port, "lose_dead_addresses", moved := Mock())
        moving.spawn(moving.gossiping.watch_address(moving.settings.listen, moving.port))
        await until(lambda: [known.host for known in theirs.members()] == [new])
        assert moved.call_count == 1, "loopback is no address for others"


async def test_a_seed_is_joined_whose_name_resolves_late_or_gets_a_new_address(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A machine may boot before DNS answers, and a pod that is replaced gets another address."""
    monkeypatch.setattr("strew.agent.fleet.gossiping.RESOLVE_PAUSES", Backoff(0.02, 0.02))
    hosts: dict[str, str] = {}
    resolve = socket.getaddrinfo

    def getaddrinfo(host: str, *arguments: Any, **options: Any) -> Any:
        if host == "first.test" and host not in hosts:
            raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")
        return resolve(hosts.get(host, host), *arguments, **options)

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    folder = tmp_path / "late"
    with closing(DiskStore(folder)) as store:
        async with fleet_of_one(tmp_path / "first") as first:
            seeds = (Address("first.test", first.address[1]),)
            async with running_node(settings_in(folder), store, KEY, seeds=seeds) as late:
                hosts["first.test"] = first.address[0]
                await until(lambda: living(first) == living(late) == 1, within_s=20.0)
                moved = Address("127.0.0.2", first.address[1])
                settings = msgspec.structs.replace(settings_in(tmp_path / "moved"), listen=moved)
                with closing(DiskStore(tmp_path / "moved")) as other:
                    async with running_node(settings, other, KEY) as second:
                        hosts["first.test"] = moved.host
                        await until(lambda: living(second) == 2, within_s=20.0)
