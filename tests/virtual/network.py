"""TCP connections and datagrams between virtual machines, with rates, delays, loss, NAT and
partitions. Of TCP it has flow control, retransmission, keep-alive and resets, but no congestion
control."""

import errno
import itertools
import random
import socket
from collections import deque
from collections.abc import Callable
from typing import Any

from tests.virtual.machines import Machine
from tests.virtual.scheduler import Condition, Scheduler

Address = tuple[str, int]

BUFFER_BYTES = 1 << 20
SEGMENT_BYTES = 64 << 10
"""As the kernel hands them to the network card."""
PACKET_BYTES = 1448
DATAGRAMS_MAX = 256
RETRANSMIT_S, RETRANSMIT_MAX_S, GIVE_UP_S = 0.2, 120.0, 924.0
SYN_RETRIES = 6
"""These four are the defaults of Linux, see tcp(7)."""
NAT_FORGETS_S = 120.0
"""How long a NAT lets answers to a datagram in (RFC 4787, 4.3)."""

KEEPALIVE = (socket.SOL_SOCKET, socket.SO_KEEPALIVE)
RECEIVE_BUFFER = (socket.SOL_SOCKET, socket.SO_RCVBUF)
RECEIVE_LOWAT = (socket.SOL_SOCKET, socket.SO_RCVLOWAT)
LINGER = (socket.SOL_SOCKET, socket.SO_LINGER)
KEEPALIVE_IDLE = (socket.IPPROTO_TCP, socket.TCP_KEEPIDLE)
KEEPALIVE_INTERVAL = (socket.IPPROTO_TCP, socket.TCP_KEEPINTVL)
KEEPALIVE_COUNT = (socket.IPPROTO_TCP, socket.TCP_KEEPCNT)
USER_TIMEOUT = (socket.IPPROTO_TCP, 18)
UNSENT_LOWAT = (socket.IPPROTO_TCP, 25)


class Network:
    """Changes of `cuts` and of a machine's `is_on` must be followed by `changed`."""

    def __init__(self, scheduler: Scheduler, rng: random.Random) -> None:
        self.scheduler, self.rng = scheduler, rng
        self.machines: dict[str, Machine] = {}
        """By host."""
        self.cuts: list[tuple[Machine, Machine]] = []
        """Nothing passes from the first machine to the second."""
        self.streams: dict[Endpoint, None] = {}
        self.on_sent: Callable[[Endpoint, Endpoint, int], None] | None = None
        """Told of each segment of TCP between two machines."""
        self.on_read: Callable[[Endpoint, int], None] | None = None
        """Told of what a process reads from a connection."""
        self._nat_ports = itertools.count(20000)
        self._mapped: dict[tuple[Machine, int], int] = {}
        self._let_in: dict[tuple[Address, Address], tuple[Machine, int, float]] = {}

    def passes(self, source: Machine, target: Machine) -> bool:
        return source.is_on and target.is_on and (source, target) not in self.cuts

    def connects(self, one: Machine, other: Machine) -> bool:
        if not self.cuts:
            return one.is_on and other.is_on
        return self.passes(one, other) and self.passes(other, one)

    def changed(self) -> None:
        for stream in list(self.streams):
            stream.probe()

    def route(self, source: Machine, host: str) -> Machine | None:
        """The machine that a packet to this host reaches, unless it is an answer."""
        if host.startswith("127.") or host == "0.0.0.0":
            return source
        target = self.machines.get(host)
        return target if target and (target.site is source.site or not target.site.nat) else None

    def seen_as(self, source: Machine, address: Address, target: Machine) -> Address:
        if not source.site.nat or source.site is target.site:
            return address
        if (source, address[1]) not in self._mapped:
            self._mapped[source, address[1]] = next(self._nat_ports)
        return source.site.nat, self._mapped[source, address[1]]

    def delay_s(self, source: Machine, target: Machine) -> float:
        if source is target:
            return 0.00002
        far_s = source.site.delay_s + target.site.delay_s if source.site is not target.site else 0
        return source.delay_s + target.delay_s + far_s

    def is_lost(self, source: Machine, target: Machine) -> bool:
        loss = source.loss + target.loss
        return source is not target and loss > 0 and self.rng.random() < loss

    def sent_s(self, source: Machine, target: Machine, length_bytes: int) -> float:
        """When so many bytes have passed all links. One packet does not wait behind others."""
        now = self.scheduler.now
        if source is target:
            return now + length_bytes / 2e9
        links = [source.up, target.down]
        if source.site is not target.site:
            links += source.site.up, target.site.down
        passed_s = max([link.passed_s(now, length_bytes) for link in links])
        return now if length_bytes <= PACKET_BYTES else passed_s

    def send_datagram(self, sender: "Endpoint", data: bytes, address: Address) -> None:
        source, now, (host, port) = sender.machine, self.scheduler.now, address
        own = (sender.host_towards(host), sender.address[1])
        target = self.route(source, host)
        if target is None:
            target, port, until_s = self._let_in.get((address, own), (None, 0, 0.0))
            if target is None or until_s < now:
                return
            host = target.host
        seen = self.seen_as(source, own, target)
        if seen != own:
            self._let_in[seen, address] = source, own[1], now + NAT_FORGETS_S
        if self.passes(source, target) and not self.is_lost(source, target):
            delay_s = self.delay_s(source, target) * (1 + self.rng.random() / 4)
            self.scheduler.after(delay_s, self._deliver, target, (host, port), data, seen)

    def _deliver(self, target: Machine, address: Address, data: bytes, sender: Address) -> None:
        receiver = bound_at(target, socket.SOCK_DGRAM, address)
        if receiver is not None and len(receiver.waiting) < DATAGRAMS_MAX:
            self.scheduler.record(data)
            receiver.waiting.append((data, sender))
            receiver.notify()


def bound_at(machine: Machine, kind: int, address: Any) -> "Endpoint | None":
    found = machine.bound.get((kind, address))
    if found is None and isinstance(address, tuple):
        return machine.bound.get((kind, ("0.0.0.0", address[1])))
    return found


class Endpoint:
    """What the kernel keeps of a socket. Several descriptors may refer to it."""

    def __init__(self, network: Network, machine: Machine, family: int, kind: int) -> None:
        self.network, self.machine, self.family, self.kind = network, machine, family, kind
        self.scheduler = network.scheduler
        self.process = self.scheduler.current.process
        self.address: Any = ("0.0.0.0", 0) if family == socket.AF_INET else ""
        self.remote: Any = None
        self.options: dict[tuple[int, int], Any] = {}
        self.descriptors = 0
        self.watchers: list[Callable[[], None]] = []
        self.changed = Condition(self.scheduler)
        self.waiting: deque[Any] = deque()
        """Datagrams with their senders, or connections that are not accepted yet."""
        self.is_listening = self.is_connecting = self.is_closed = False
        self.peer: Endpoint | None = None
        self.error = 0
        """What the next call reports."""
        self.unsent, self.unread = bytearray(), bytearray()
        self.flying_bytes = self.acknowledged_bytes = self.received_bytes = 0
        self.has_ended = self.is_shut = self.is_broken = False
        """The peer sends no more; this end sends no more; the connection is gone."""
        self._has_sent_end = self._is_sending = False
        self._arrives_s = 0.0
        self._probes = 0

    def notify(self) -> None:
        self.changed.notify()
        for watcher in self.watchers:
            watcher()

    def is_readable(self) -> bool:
        if self.unread:
            if RECEIVE_LOWAT not in self.options:
                return True
            enough_bytes = min(self.options[RECEIVE_LOWAT], self.buffer_bytes // 2)
            return len(self.unread) >= enough_bytes or self.has_ended
        return self.has_ended or bool(self.waiting)

    def is_writable(self) -> bool:
        if not self.unsent:
            return not self.is_connecting
        limit_bytes = min(self.options.get(UNSENT_LOWAT) or BUFFER_BYTES, BUFFER_BYTES // 2)
        return not self.is_connecting and len(self.unsent) < limit_bytes

    @property
    def buffer_bytes(self) -> int:
        return self.options.get(RECEIVE_BUFFER, BUFFER_BYTES)

    def host_towards(self, host: str) -> str:
        if self.address[0] != "0.0.0.0":
            return self.address[0]
        return "127.0.0.1" if host.startswith("127.") or host == "0.0.0.0" else self.machine.host

    # --- connecting ------------------------------------------------------------------------------

    def connect(self, address: Any, retries: int = 0) -> None:
        """Send a SYN."""
        network, machine = self.network, self.machine
        if self.is_closed:
            return
        self.is_connecting = True
        target = machine if self.family == socket.AF_UNIX else network.route(machine, address[0])
        if target and network.connects(machine, target) and not network.is_lost(machine, target):
            self.scheduler.after(2 * network.delay_s(machine, target), self._meet, target, address)
        elif retries < SYN_RETRIES:
            self.scheduler.after(2**retries, self.connect, address, retries + 1)
        else:
            self.scheduler.after(2**retries, self._break, errno.ETIMEDOUT)

    def _meet(self, target: Machine, address: Any) -> None:
        listener = bound_at(target, socket.SOCK_STREAM, address)
        if self.is_closed or listener is None or not listener.is_listening:
            self._break(errno.ECONNREFUSED)
            return
        other = Endpoint(self.network, target, self.family, self.kind)
        other.address, other.options = address, dict(listener.options)
        other.process, self.remote, other.remote = listener.process, address, self.address
        if self.family == socket.AF_INET:
            other.remote = self.network.seen_as(self.machine, self.address, target)
        self.join(other)
        listener.waiting.append(other)
        listener.notify()

    def join(self, other: "Endpoint") -> None:
        self.peer, other.peer, self.is_connecting = other, self, False
        if other.machine is not self.machine:
            self.network.streams[self] = self.network.streams[other] = None
        self.notify()

    # --- sending and receiving -------------------------------------------------------------------

    def send(self, data: Any) -> None:
        self.unsent += data
        self._transmit()

    def take(self, count: int) -> bytes:
        data = bytes(memoryview(self.unread)[:count])
        del self.unread[:count]
        if self.network.on_read is not None:
            self.network.on_read(self, len(data))
        if self.peer is not None and self.peer.unsent:
            self.peer._transmit()
        return data

    def shut(self) -> None:
        self.is_shut = True
        self._transmit()

    def _transmit(self) -> None:
        network, scheduler, peer = self.network, self.scheduler, self.peer
        while peer is not None and not self._is_sending and not self.is_broken:
            if not self.unsent and not self.is_shut:
                return
            window_bytes = peer.buffer_bytes - len(peer.unread) - self.flying_bytes
            count = max(0, min(len(self.unsent), window_bytes, SEGMENT_BYTES))
            if not count and (self.unsent or not self.is_shut or self._has_sent_end):
                return
            source, target = self.machine, peer.machine
            if not network.connects(source, target):
                self._is_sending = True
                self._retransmit(scheduler.now, RETRANSMIT_S)
                return
            data = bytes(memoryview(self.unsent)[:count])
            was_writable = self.is_writable()
            del self.unsent[:count]
            self.flying_bytes += count
            self._has_sent_end = not count
            sent_s, delay_s = network.sent_s(source, target, count), network.delay_s(source, target)
            while network.is_lost(source, target):
                delay_s += RETRANSMIT_S + 2 * network.delay_s(source, target)
            self._arrives_s = max(self._arrives_s, sent_s + delay_s)
            scheduler.at(self._arrives_s, peer._receive, data)
            if count > PACKET_BYTES:
                self._is_sending = True
                scheduler.at(sent_s, self._go_on)
            if network.on_sent is not None and source is not target:
                network.on_sent(self, peer, count)
            if not was_writable:
                self.notify()

    def _go_on(self) -> None:
        self._is_sending = False
        self._transmit()

    def _retransmit(self, since_s: float, pause_s: float) -> None:
        assert self.peer is not None
        left_s = since_s + (self.options.get(USER_TIMEOUT, 0) / 1000 or GIVE_UP_S)
        left_s -= self.scheduler.now
        if self.is_broken or self.network.connects(self.machine, self.peer.machine):
            self._go_on()
        elif left_s < 0.001:
            self._break(errno.ETIMEDOUT)
        else:
            longer_s = min(2 * pause_s, RETRANSMIT_MAX_S)
            self.scheduler.after(min(pause_s, left_s), self._retransmit, since_s, longer_s)

    def _receive(self, data: bytes) -> None:
        """A segment arrives; an empty one is a FIN."""
        peer = self.peer
        assert peer is not None
        self.scheduler.record(data)
        peer.flying_bytes -= len(data)
        peer.acknowledged_bytes += len(data)
        if self.is_broken or (self.is_closed and data):
            self.reset()
            return
        self.received_bytes += len(data)
        self.unread += data
        self.has_ended = not data
        if self.has_ended and self.is_closed:
            self.network.streams.pop(self, None)
        if self.is_readable():
            self.notify()

    # --- ending ----------------------------------------------------------------------------------

    def probe(self) -> None:
        """Send keep-alive probes until the peer answers, because a path has changed."""
        self._probes += 1
        if self.options.get(KEEPALIVE):
            idle_s = self.options.get(KEEPALIVE_IDLE, 7200)
            self.scheduler.after(idle_s, self._probed, self._probes, idle_s, 0)

    def _probed(self, series: int, silent_s: float, count: int) -> None:
        peer, options = self.peer, self.options
        if series != self._probes or self.is_broken or peer is None:
            return
        timeout_s = options.get(USER_TIMEOUT, 0) / 1000
        if self.network.connects(self.machine, peer.machine):
            if peer.is_broken:
                self._break(errno.ECONNRESET)
        elif silent_s >= timeout_s if timeout_s else count >= options.get(KEEPALIVE_COUNT, 9):
            self._break(errno.ETIMEDOUT)
        else:
            pause_s = options.get(KEEPALIVE_INTERVAL, 75)
            self.scheduler.after(pause_s, self._probed, series, silent_s + pause_s, count + 1)

    def close(self) -> None:
        """The last descriptor was closed."""
        self.is_closed = True
        if self.machine.bound.get((self.kind, self.address)) is self:
            del self.machine.bound[self.kind, self.address]
        while self.is_listening and self.waiting:
            self.waiting.popleft().reset()
        is_abrupt = self.options.get(LINGER, b"") == b"\1\0\0\0\0\0\0\0"
        if self.unread or is_abrupt or not self.machine.is_on:
            self.unread.clear()
            self.reset()
        else:
            self.shut()
            if self.has_ended:
                self.network.streams.pop(self, None)

    def reset(self) -> None:
        """Forget the connection, and tell the peer if it can be reached."""
        peer, network = self.peer, self.network
        self._break(errno.ECONNRESET)
        if peer is not None and not peer.is_broken and network.passes(self.machine, peer.machine):
            arrives_s = self.scheduler.now + network.delay_s(self.machine, peer.machine)
            self.scheduler.at(max(arrives_s, self._arrives_s), peer._break, errno.ECONNRESET)

    def _break(self, error: int) -> None:
        if not self.is_broken:
            self.is_broken = self.has_ended = True
            self.error, self.is_connecting = error, False
            self.unsent.clear()
            self.network.streams.pop(self, None)
            self.notify()
