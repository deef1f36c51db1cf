"""Datagrams and exchanges: the messages between machines that need no link.

A message is passed as an object, and takes the time of its length on the wire. A datagram is lost
at random, in a partition, when its receiver is dead, and at a NAT unless it is a reply. An exchange
opens a connection for a request and an answer; long ones are flows beside the payload. TCP resends
what is lost, so an exchange fails only if its receiver is dead, or behind a partition or a NAT.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable
from dataclasses import dataclass
from typing import Protocol

from strew.discovery.dht import krpc
from strew.discovery.dht.krpc import Krpc
from strew.discovery.gossip import protocol
from strew.discovery.gossip.exchange import (
    AnswerExchange,
    Exchange,
    ExchangeAnswered,
    ExchangeFailed,
    ExchangeRequested,
)
from strew.discovery.gossip.protocol import ExchangeMessage
from strew.net.encryption.datagram_cipher import CIPHER_OVERHEAD_BYTES
from strew.protocol.messages import Datagram, DatagramReceived, Event, SendDatagram
from strew_experiments.sim.network import Flow, Host, Network
from strew_experiments.sim.peers import DIAL_GIVEN_UP_S, FRAME_BYTES_MAX, PROCESS_S
from strew_experiments.sim.world import World

UDP_IP_BYTES = 28
DATAGRAM_HEAD_BYTES = UDP_IP_BYTES + CIPHER_OVERHEAD_BYTES
"""Overhead of a datagram."""

EXCHANGE_HEAD_BYTES = 300
"""Overhead of a request or answer of an exchange: HTTP headers with the token, TCP segments."""

SEGMENT_BYTES = 40
"""A TCP segment that opens a connection."""

NAT_MAPPING_S = 30.0
"""How long a NAT lets replies to a datagram in (Linux: nf_conntrack_udp_timeout)."""


class Station(Protocol):
    """A process on a host that listens at an address."""

    host: Host
    address: tuple[str, int]
    alive: bool

    def handle(self, event: Event) -> None:
        """Hand it an event; nothing happens if it is dead."""


@dataclass(slots=True)
class Traffic:
    """What one host sent and received in datagrams and exchanges, overhead included."""

    sent_bytes: int = 0
    received_bytes: int = 0


class Datagrams:
    """Sends datagrams and exchanges. `loss` is the share of datagrams that is lost."""

    def __init__(self, world: World, network: Network, loss: float) -> None:
        self.traffic: dict[int, Traffic] = {}
        """By the host's number."""
        self._world = world
        self._network = network
        self._loss = loss
        self._stations: dict[tuple[str, int], Station] = {}
        self._tokens = itertools.count()
        self._open_exchanges: dict[int, tuple[Station, Station]] = {}
        self._mapped_until_s: dict[tuple[Host, Host], float] = {}
        """By the host behind a NAT and the host that it sent to."""
        self._last_message: Datagram | None = None
        self._last_bytes = 0
        self._krpc_lengths: dict[object, int] = {}
        """By the number of a message's parts."""

    def listen(self, station: Station) -> None:
        """Let a station receive what is sent to its address."""
        self._stations[station.address] = station
        self.traffic.setdefault(station.host.number, Traffic())

    @property
    def sent_bytes(self) -> int:
        """Sent by all hosts together."""
        return sum(traffic.sent_bytes for traffic in self.traffic.values())

    # --- datagrams -------------------------------------------------------------------------------

    def send(self, sender: Station, action: SendDatagram) -> None:
        """Send a datagram, which may be lost."""
        size_bytes = self._length(action.message)
        self.traffic[sender.host.number].sent_bytes += size_bytes
        far = self._stations.get((action.host, action.port))
        world, network = self._world, self._network
        if self._loss and world.rng.random() < self._loss:
            return
        if far is None or network.severed_s(sender.host, far.host) > 0.0:
            return
        if sender.host.rack != far.host.rack and not self._crosses(sender.host, far.host):
            return
        delay_s = network.control_delay_s(sender.host, far.host, size_bytes) + PROCESS_S
        event = DatagramReceived(*sender.address, action.message)
        world.at(world.now + delay_s, self._on_arrival, far, event, size_bytes)

    def _crosses(self, source: Host, target: Host) -> bool:
        """Whether a datagram gets from one zone to another."""
        route, now = self._network.route(source, target), self._world.now
        if route.leaves[0].behind_nat:
            if not route.is_open:
                return False
            self._mapped_until_s[source, target] = now + NAT_MAPPING_S
        if route.loss and self._world.rng.random() < route.loss:
            return False
        return route.is_open or now < self._mapped_until_s.get((target, source), now)

    def _on_arrival(self, far: Station, event: DatagramReceived, size_bytes: int) -> None:
        if far.alive:
            self.traffic[far.host.number].received_bytes += size_bytes
            far.handle(event)

    def _length(self, message: Datagram) -> int:
        """Its length on the wire. The same message is often sent to several machines in a row."""
        if message is not self._last_message:
            self._last_message = message
            if isinstance(message, Krpc):
                size_bytes = self._krpc_length(message)
            else:
                assert isinstance(message, protocol.Message)
                size_bytes = len(protocol.encode(message))
            self._last_bytes = size_bytes + DATAGRAM_HEAD_BYTES
        return self._last_bytes

    def _krpc_length(self, message: Krpc) -> int:
        """The length of a message of the hash table. It depends on the number of its parts."""
        shape: object
        if isinstance(message, krpc.Answer):
            nodes = -1 if message.nodes is None else len(message.nodes)
            digits = len(str(message.provides)) if message.provides else 0
            parts = (len(message.transaction), len(message.token), len(message.peers))
            shape = (nodes, digits, parts)
        elif isinstance(message, krpc.Ping | krpc.FindNode | krpc.GetPeers):
            shape = (type(message), len(message.transaction), message.read_only)
        else:
            return len(krpc.encode(message))
        size_bytes = self._krpc_lengths.get(shape)
        if size_bytes is None:
            size_bytes = self._krpc_lengths[shape] = len(krpc.encode(message))
        return size_bytes

    # --- exchanges -------------------------------------------------------------------------------

    def exchange(self, requester: Station, action: Exchange) -> None:
        """Connect and send the request."""
        address = (action.host, action.port)
        far = self._stations.get(address)
        network = self._network
        if far is None or not far.host.alive or not network.can_dial(requester.host, far.host):
            self._after(DIAL_GIVEN_UP_S, requester.handle, ExchangeFailed(*address, "no answer"))
        elif not far.alive:
            refused = ExchangeFailed(*address, "connection refused")
            self._after(
                2.0 * network.route(requester.host, far.host).latency_s, requester.handle, refused
            )
        else:
            opened_s = network.control_delay_s(requester.host, far.host, SEGMENT_BYTES)
            opened_s += network.control_delay_s(far.host, requester.host, SEGMENT_BYTES)
            self._after(opened_s, self._ask, requester, far, action.message)

    def _ask(self, requester: Station, far: Station, message: ExchangeMessage) -> None:
        self._carry(requester, far, message, lambda: self._on_request(requester, far, message))

    def _on_request(self, requester: Station, far: Station, message: ExchangeMessage) -> None:
        token = next(self._tokens)
        self._open_exchanges[token] = (requester, far)
        far.handle(ExchangeRequested(token, message))
        if self._open_exchanges.pop(token, None) is not None:
            reason = "takes no part in gossip" if far.alive else "connection reset"
            failed = ExchangeFailed(*far.address, reason)
            self._after(self._network.transit_s(far.host, requester.host), requester.handle, failed)

    def answer(self, _sender: Station, action: AnswerExchange) -> None:
        """Send the answer."""
        requester, far = self._open_exchanges.pop(action.token)
        answered = ExchangeAnswered(*far.address, action.message)
        self._carry(far, requester, action.message, lambda: requester.handle(answered))

    def _carry(
        self, source: Station, target: Station, message: ExchangeMessage, then: Callable[[], None]
    ) -> None:
        """Send a request or an answer; `then()` when it arrives, unless its sender has died."""
        size_bytes = len(protocol.encode(message)) + EXCHANGE_HEAD_BYTES
        self.traffic[source.host.number].sent_bytes += size_bytes

        def on_arrival() -> None:
            if source.alive:
                self.traffic[target.host.number].received_bytes += size_bytes
                then()

        def left(flow: Flow) -> None:
            self._after(self._network.transit_s(source.host, target.host) + PROCESS_S, on_arrival)

        if size_bytes > FRAME_BYTES_MAX:
            self._network.start(source.host, target.host, size_bytes, left)
        else:
            delay_s = self._network.control_delay_s(source.host, target.host, size_bytes)
            self._after(delay_s + PROCESS_S, on_arrival)

    def _after(self, seconds: float, call: Callable[..., None], *args: object) -> None:
        self._world.at(self._world.now + seconds, call, *args)
