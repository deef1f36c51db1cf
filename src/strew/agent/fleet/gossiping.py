"""Carries the messages of gossip and of the DHT: datagrams over UDP, exchanges over HTTP."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import random
import socket
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar

from aiohttp import web
from msgspec.structs import replace

from strew.agent.driver import Driver
from strew.agent.fleet.udp_check import UdpCheck
from strew.agent.observe.counts import Counts
from strew.api.client.client import Clients
from strew.api.server.gate import Handler
from strew.content.reference import Address
from strew.discovery.announce.address import address_of
from strew.discovery.dht import krpc
from strew.discovery.gossip import protocol
from strew.discovery.gossip.exchange import (
    AnswerExchange,
    Exchange,
    ExchangeAnswered,
    ExchangeFailed,
    ExchangeRequested,
)
from strew.discovery.gossip.gossip import SeedReturned
from strew.errors import ProtocolError, StrewError, UnavailableError
from strew.limits.backoff import Backoff
from strew.logs import Logger
from strew.net.ports.datagram import DatagramPort, Kind, Label
from strew.net.ports.port import Port
from strew.net.sockets.hosts import ALL_INTERFACES, own_host
from strew.net.sockets.paths import is_own_address, min_rtt_s
from strew.node import Moved, SeedsResolved
from strew.node.resting import FleetWanted
from strew.protocol.addresses import is_dialable, is_loopback, is_public, parse_ip
from strew.protocol.messages import Datagram, DatagramReceived, SendDatagram
from strew.protocol.sites import EVEN_MAX_S, NEAR_S
from strew.protocol.zones import are_apart
from strew.security.access.wire import in_datagram
from strew.security.certificates.identity import require_certified
from strew.security.fleet_key import FleetKey
from strew.store.system.saved import SavedFile
from strew.tasks import in_thread, next_beat

if TYPE_CHECKING:
    from strew.agent.fleet.known_tokens import KnownTokens

INCARNATION_FILE = "incarnation"

ADDRESS_EVERY_S = 3.0
"""How often the address of this machine is checked, by the routing table only."""

RESOLVE_PAUSES = Backoff(1.0, 30.0)
"""Pauses between lookups of the seeds' names. Lower: more queries to the name server; higher: a
node finds a seed later whose name is new or has a new address."""

EARLIER_PAUSES, EARLIER_TRIED = Backoff(6.0, 60.0), 8
"""Pauses between exchanges with members of the last run, and how many are tried. Fewer: after a
restart of all nodes, parts of the fleet may not find each other."""

ANSWER_WITHIN_S = 5.0
"""Timeout of the node for answering an exchange; it answers at once unless it is leaving."""

TELLING_NODES = 8
"""About this many nodes tell a tracker that is back what it has missed."""

DECODED_AT_ONCE_BYTES = 64 << 10
"""Exchange messages up to this size are decoded on the event loop, in 5 ms."""

ABOUT_THE_FLEET = frozenset(
    (
        "board",
        "fetch",
        "machine",
        "gossip-nodes",
        "gossip-swarm",
        "members",
        "nodes",
        "releases",
        "report",
        "swarm",
        "targets",
    )
)
"""The operations of the API for which a node must know the members and their holdings."""

WAKE_WITHIN_S, WAKE_LOOKS = 2.0, 40
"""How long such a request waits for the exchange of a node that wakes, and how often it looks."""

M = TypeVar("M", bound=Datagram)

_log = Logger(__name__)


def kinds(*, dht_open: bool) -> Sequence[Kind[protocol.Message] | Kind[krpc.Krpc]]:
    """The datagrams of this node; strew.security.access.wire says which of them must be
    encrypted."""
    gossip: Kind[protocol.Message] = Kind(
        Label.GOSSIP,
        protocol.Message.__args__,
        protocol.encode,
        partial(_decode_datagram, protocol.decode, encrypted=True),
    )
    label = Label.PLAIN if dht_open else Label.DHT
    read = partial(_decode_datagram, krpc.decode, encrypted=not dht_open)
    return (gossip, Kind(label, krpc.MESSAGES, krpc.encode, read))


def _decode_datagram(decode: Callable[[bytes], M], data: bytes, *, encrypted: bool) -> M:
    """Decode a datagram. Raises ProtocolError if it is malformed, or should be encrypted and is
    not."""
    message = decode(data)
    if not in_datagram(message, encrypted=encrypted):
        raise ProtocolError(f"{type(message).__name__} is not accepted unencrypted")
    return message


class Gossiping:
    """The UDP port and the exchanges of one node. A process without it knows other nodes from
    trackers only. `key` is that of a ticket; a member of a fleet gets its key later."""

    def __init__(
        self,
        driver: Driver,
        key: FleetKey | None,
        clients: Clients,
        metrics: Counts,
        seeds: Sequence[Address],
        *,
        dht_open: bool,
        prefers_ipv4: bool = False,
    ) -> None:
        self.prefers_ipv4 = prefers_ipv4
        self._driver = driver
        self._clients = clients
        self._metrics = metrics
        self._seeds = seeds
        self._hosts: dict[Address, str] = {}
        """The IP address that each seed last resolved to."""
        self.port = DatagramPort(key, kinds(dht_open=dht_open), self._on_datagram, driver.now)
        self.known_tokens: KnownTokens | None = None
        """Both sides of an exchange compare the versions of these."""
        self._udp_check = UdpCheck()
        self._awake_by_s = 0.0
        self._tokens = itertools.count()
        self._responses: dict[int, asyncio.Future[bytes]] = {}
        """The responses to the exchanges that the node is to answer, by token."""

    async def addresses(self) -> tuple[tuple[str, int], ...]:
        """Resolve the seeds. A name keeps its address while that is among the answers, or while it
        cannot be resolved; a name that never could be resolved is left out."""
        loop = asyncio.get_running_loop()
        for seed in self._seeds:
            with contextlib.suppress(OSError):
                found = await loop.getaddrinfo(*seed, type=socket.SOCK_STREAM)
                hosts = [str(address[0]) for *_, address in found]
                if self._hosts.get(seed) not in hosts:
                    self._hosts[seed] = hosts[0]
        return self._resolved()

    def _resolved(self) -> tuple[tuple[str, int], ...]:
        return tuple((host, seed.port) for seed, host in self._hosts.items())

    async def resolve_late(self, known: Sequence[tuple[str, int]]) -> None:
        """Resolve the seeds again and again, and tell the node when their addresses change. It was
        started with the addresses `known`. Returns at once if no seed is given by its name."""
        if all(is_dialable(seed.host) for seed in self._seeds):
            return
        for attempt in itertools.count(1):
            await asyncio.sleep(RESOLVE_PAUSES.pause_s(attempt))
            if (found := await self.addresses()) != tuple(known):
                known = found
                self._driver.tell(SeedsResolved(found))

    def seed_returned(self, seed: Address) -> None:
        """Have a few nodes begin an exchange with a tracker that has returned. Until then it knows
        no members, so its revocations reach nobody. If it was restored from a backup, it also lacks
        the newer evictions, and cannot read datagrams."""
        node, host = self._driver.node, self._hosts.get(seed)
        living = node.gossip.living if node is not None and node.gossip is not None else 0
        if host is not None and random.random() * living < TELLING_NODES:
            self._driver.tell(SeedReturned(host, seed.port))

    async def find_earlier(self, earlier: Sequence[Address]) -> None:
        """Begin exchanges with members of the last run while no seed is a member, as when the
        tracker or the first node is off. Ends once some were tried and any member is known."""
        node = self._driver.node
        assert node is not None and node.gossip is not None
        tried = random.sample(earlier, len(earlier))
        for attempt, address in enumerate(itertools.cycle(tried), 1):
            if self._seeds or attempt > 1:  # a first node has no other way to its fleet
                await asyncio.sleep(EARLIER_PAUSES.pause_s(1 + attempt // EARLIER_TRIED))
            living = {(member.host, member.port) for member in node.gossip.members()}
            has_seed = node.gossip.me.sponsor or not living.isdisjoint(self._resolved())
            if has_seed or (living and attempt > min(len(tried), EARLIER_TRIED)):
                return
            if address not in living:
                self._driver.tell(SeedReturned(*address))

    async def watch_address(self, listen: Address, port: Port) -> None:
        """Tell the node and its port when the address of this machine changes; runs until
        cancelled."""
        if listen.host not in ALL_INTERFACES:
            return
        find = partial(own_host, listen, prefers_ipv4=self.prefers_ipv4)
        known = find(self._resolved())
        while True:
            await next_beat(ADDRESS_EVERY_S)
            host = find(self._resolved())
            if host != known and not is_loopback(host):  # else the network is down
                _log.info("the address of this machine has changed", before=known, now=host)
                known = host
                port.lose_dead_addresses()
                self._driver.tell(Moved(host))

    # --- actions ---------------------------------------------------------------------------------

    def handlers(self) -> dict[type, Callable[[Any], None]]:
        """The function that carries out each type of action."""
        return {SendDatagram: self.send, Exchange: self.exchange, AnswerExchange: self.answer}

    def send(self, action: SendDatagram) -> None:
        self.port.send(action.host, action.port, action.message)

    def exchange(self, action: Exchange) -> None:
        self._driver.spawn(self._exchange(action))

    async def _exchange(self, action: Exchange) -> None:
        address = Address(action.host, action.port)
        try:
            body = await self._clients.at(address).exchange(self._encode(action.message))
            answer = await _decode_exchange(body)
        except StrewError as error:
            _log.debug("exchange failed", node=str(address), reason=error.message)
            self._driver.tell(ExchangeFailed(*address, error.message))
        else:
            self._note_exchange(answer)
            self._compare_tokens(answer, address)
            seen = answer.seen if isinstance(answer, protocol.Differences) else ""
            nat = seen if is_dialable(seen) and not is_own_address(seen) else ""
            self._driver.tell(ExchangeAnswered(*address, answer, nat))

    def answer(self, action: AnswerExchange) -> None:
        response = self._responses.get(action.token)
        if response is not None and not response.done():
            response.set_result(self._encode(action.message))

    def _encode(self, message: protocol.ExchangeMessage) -> bytes:
        if self.known_tokens is not None and not isinstance(message, protocol.Entries):
            message = replace(message, readers=self.known_tokens.version)
        return protocol.encode(message)

    def _compare_tokens(self, message: protocol.ExchangeMessage, sender: Address) -> None:
        if self.known_tokens is not None and not isinstance(message, protocol.Entries):
            self.known_tokens.offered(self._clients.at(sender), message.readers)

    # --- from outside ----------------------------------------------------------------------------

    def _on_datagram(self, event: DatagramReceived) -> None:
        self._udp_check.on_datagram()
        if not isinstance(event.message, krpc.Krpc):
            kind = type(event.message).__name__.lower()
            self._metrics.gossip_received(kind)
        self._driver.tell(event)

    async def respond(self, body: bytes, transport: asyncio.BaseTransport | None) -> bytes:
        """Answer an exchange that another node sent over HTTP. Raises ProtocolError if it is
        malformed, DeniedError if the certificate is not the sender's, and UnavailableError if there
        are too many exchanges or this node is leaving."""
        message = await _decode_exchange(body)
        require_certified(transport, message.sender.id)
        self._note_exchange(message)
        source = transport.get_extra_info("peername") if transport is not None else None
        if source and parse_ip(source[0]) == parse_ip(message.sender.host):  # not from behind NAT
            self._compare_tokens(message, Address(message.sender.host, message.sender.port))
        if len(self._responses) >= protocol.EXCHANGES_MAX:
            raise UnavailableError("too many exchanges at once; try again")
        token = next(self._tokens)
        response: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
        self._responses[token] = response
        try:
            self._driver.tell(
                ExchangeRequested(token, message, self._seen(message.sender, transport))
            )
            async with asyncio.timeout(ANSWER_WITHIN_S):
                return await response
        except TimeoutError:
            raise UnavailableError("this node has left the fleet") from None
        finally:
            del self._responses[token]

    def _seen(self, sender: protocol.Member, transport: asyncio.BaseTransport | None) -> str:
        """The address from which a connection comes, if that is in another site. A NAT within a
        site, as before a service of Kubernetes, does not divide its network."""
        node = self._driver.node
        sock = transport.get_extra_info("socket") if transport is not None else None
        if node is None or transport is None or sock is None:
            return ""
        host = address_of((transport.get_extra_info("peername") or ("",))[0], "")
        is_long = min_rtt_s(sock) > (NEAR_S if is_public(host) else EVEN_MAX_S)
        is_far = is_long or are_apart(node.zone, sender.zone)
        return host if is_far and protocol.is_unicast(host) and not is_loopback(host) else ""

    def waking(self, handlers: Mapping[str, Handler]) -> dict[str, Handler]:
        """The handlers that are ABOUT_THE_FLEET, in a form that first wakes a resting node."""
        return {op: partial(self._awake, h) for op, h in handlers.items() if op in ABOUT_THE_FLEET}

    async def _awake(self, handler: Handler, request: web.Request) -> web.StreamResponse:
        gossip = self._driver.node.gossip if self._driver.node is not None else None
        if gossip is not None:
            if gossip.me.sponsor:
                self._awake_by_s = self._driver.now() + WAKE_WITHIN_S
            self._driver.tell(FleetWanted())
            for _ in range(WAKE_LOOKS):
                if gossip.is_up_to_date or self._driver.now() >= self._awake_by_s:
                    break
                await asyncio.sleep(WAKE_WITHIN_S / WAKE_LOOKS)
        return await handler(request)

    # --- blocked UDP -----------------------------------------------------------------------------

    def _note_exchange(self, message: protocol.ExchangeMessage) -> None:
        """Count an exchange with another member by its first message or the response to that. An
        evicted node gets `Entries` instead, and no datagrams. A seed may be this node itself."""
        node = self._driver.node
        if isinstance(message, protocol.Entries) or node is None or message.sender.id == node.me:
            return
        if message.sender.sponsor or self._expects_silence():
            return
        due_s = self._udp_check.on_exchange(self._driver.now())
        if due_s is not None:
            self._driver.spawn(self._warn_if_silent(due_s, message.sender))

    def _expects_silence(self) -> bool:
        """Whether this node rests, or all others do."""
        gossip = self._driver.node.gossip if self._driver.node is not None else None
        if gossip is None:
            return False
        return bool(gossip.me.sponsor) or 0 < gossip.living == len(gossip.sponsored)

    async def _warn_if_silent(self, due_s: float, partner: protocol.Member) -> None:
        await asyncio.sleep(due_s - self._driver.now())
        if self._expects_silence():
            self._udp_check.on_datagram()
        elif self._udp_check.take_warning(due_s):
            port, address = self.port.port, Address(partner.host, partner.port)
            _log.warning(
                "no UDP datagrams arrive, though members answer over TCP: "
                "without a tracker, versions arrive late or never",
                port=port,
                remedy=f"open UDP port {port} and that of the other members both ways; to check "
                f"it, stop this node and run 'strew doctor --join {address}'",
            )


async def _decode_exchange(body: bytes) -> protocol.ExchangeMessage:
    """Decode an exchange message, in a thread if it is large. Raises ProtocolError if it is
    malformed."""
    if len(body) <= DECODED_AT_ONCE_BYTES:
        return protocol.decode_exchange(body)
    return await in_thread(protocol.decode_exchange, body)


def next_incarnation(folder: Path, now_unix_s: float) -> int:
    """A number higher than at any earlier start of this node: the time in milliseconds, or more if
    the clock was ahead then. Members ignore messages with a lower one than they know."""
    file = SavedFile(folder / INCARNATION_FILE, int)
    number = max(int(now_unix_s * 1000), (file.load() or 0) + 1)
    file.save(number)
    return number
