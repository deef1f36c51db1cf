"""The UDP port, with the same number as the TCP port. The first byte of a datagram tells its kind.

Each `Kind` (gossip, the distributed hash table) has its own encoding. This module encrypts and
decrypts (strew.net.encryption.datagram_cipher). Kinds with `Label.PLAIN` are not encrypted: BEP 5
messages are bencoded dictionaries (BEP 3), which all begin with a `d`.

Anyone can send to a UDP port, with a forged source address. So datagrams are limited, and the
cheapest check comes first:

* Datagrams without proof of the shared key, which includes plain ones, are counted by host. A host
  that sends more than `STRANGER_PER_S` is blocked for `SILENCE_S`; its datagrams are not even
  decrypted.
* Datagrams of known senders have a rate limit for each sender. They are accepted from blocked hosts
  too: otherwise fifty datagrams with a member's address would shut it out. Only a process that
  starts while its host is blocked has to wait.

Nothing is answered here. Dropped datagrams are counted by reason in `dropped`. No datagram can
cause an exception.

On a machine with several addresses, the kernel would send from the address of the outgoing
interface. Those who asked at another address drop such an answer, and so do firewalls. So the port
sends from the address at which the receiver last reached it (RFC 1122, section 4.1.3.5).
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
import struct
from collections.abc import Callable, Sequence
from enum import IntEnum
from typing import Any, Generic, TypeVar

from msgspec import Struct

from strew.errors import ProtocolError
from strew.limits.bounded import BoundedMap
from strew.limits.token_bucket import TokenBucket
from strew.net.encryption.datagram_cipher import DATAGRAM_BYTES_MAX, DatagramCipher, DatagramFault
from strew.net.sockets.listening import ALL_V4, ALL_V6, V4_MAPPED, datagram_socket, is_mapped
from strew.protocol.addresses import is_dialable
from strew.protocol.messages import Datagram, DatagramReceived
from strew.protocol_number import PROTOCOL
from strew.security.fleet_key import FleetKey

STRANGER_PER_S = 50
"""Rate limit and burst for datagrams of one host without proof of the key, per second. Lower: a
busy node of an open hash table is blocked; higher: a flood costs more before it is blocked."""

SILENCE_S = 300.0
"""How long a host above that limit is blocked, like `dht_block_timeout` of libtorrent. Lower: a
flood is processed again more often; higher: other programs on that host, or a host whose address
was forged, are blocked longer."""

SOURCES_MAX = 16_384
"""Hosts whose rate is tracked, about 0.3 kB each; the least recently active is dropped first.
Lower: forged sources displace real ones sooner; higher: memory."""

AT_ONCE_MAX = 64
"""Datagrams processed in one iteration of the event loop. Higher: a flood delays chunks longer."""

READ_BYTES = 1 << 16
"""Maximum size of a UDP datagram."""

IP_PKTINFO = getattr(socket, "IP_PKTINFO", 8)
"""Python 3.11 lacks this name; 8 is its value in Linux."""

_IN_PKTINFO, _IN6_PKTINFO = struct.Struct("I4s4s"), struct.Struct("16sI")
"""An interface and two addresses, see ip(7); an address and an interface, see RFC 3542."""

Ancillary = list[tuple[int, int, bytes]]


class Label(IntEnum):
    """The first byte of a datagram. Its upper half is the protocol, so those of another protocol
    are dropped."""

    GOSSIP = PROTOCOL << 4 | 1
    DHT = PROTOCOL << 4 | 2
    PLAIN = 0x64
    """`d`, the beginning of a bencoded dictionary. Not encrypted."""


M = TypeVar("M", bound=Datagram)


class Kind(Struct, Generic[M], frozen=True):
    """A kind of messages and their encoding.

    `messages` are the classes that `encode` accepts. Encoded messages must fit into
    `MESSAGE_BYTES_MAX`, plain ones into `DATAGRAM_BYTES_MAX`. `decode` may raise only
    ProtocolError.
    """

    label: Label
    messages: tuple[type[M], ...]
    encode: Callable[[M], bytes]
    decode: Callable[[bytes], M]


class UnprovenHost:
    """A host that sent datagrams without proof of the shared key."""

    __slots__ = ("blocked_until_s", "rate_limit")

    def __init__(self, now: float) -> None:
        self.rate_limit = TokenBucket.full(STRANGER_PER_S, STRANGER_PER_S, now)
        self.blocked_until_s = now


class UnprovenHosts:
    """Rate limits for hosts that send datagrams without proof of the shared key."""

    def __init__(self) -> None:
        self._sources: BoundedMap[str, UnprovenHost] = BoundedMap(SOURCES_MAX)

    def __len__(self) -> int:
        return len(self._sources)

    def is_blocked(self, host: str, now: float) -> bool:
        """Whether to drop all datagrams from a host without decrypting them."""
        source = self._sources.get(host)
        if source is None or now >= source.blocked_until_s:
            return False
        self._sources[host] = source
        return True

    def charge(self, host: str, now: float) -> bool:
        """Count a datagram without proof; False if its host is blocked."""
        if self.is_blocked(host, now):
            return False
        source = self._sources.get(host) or UnprovenHost(now)
        self._sources[host] = source
        if not source.rate_limit.wait_s(now):
            source.rate_limit = source.rate_limit.spent(now)
            return True
        source.blocked_until_s = now + SILENCE_S
        return False


class DatagramPort:
    """The UDP socket. `received` is called with each message, and must not raise. Without a
    `key`, only plain kinds pass until the `cipher` gets one."""

    def __init__(
        self,
        key: FleetKey | None,
        kinds: Sequence[Kind[Any]],
        received: Callable[[DatagramReceived], None],
        clock: Callable[[], float],
    ) -> None:
        self._kinds: dict[int, Kind[Any]] = {kind.label: kind for kind in kinds}
        self._kind_of = {message: kind for kind in kinds for message in kind.messages}
        self._received = received
        self._clock = clock
        self.cipher = DatagramCipher(key)
        self._sources = UnprovenHosts()
        self._socket: socket.socket | None = None
        self._is_mapped = False
        """Whether IPv4 addresses are written as IPv6."""
        self._reached_at: BoundedMap[tuple[str, int], Ancillary] = BoundedMap(SOURCES_MAX)
        """For each sender, the control message that sends from the address that it used."""
        self.port = 0
        self.dropped: dict[DatagramFault, int] = dict.fromkeys(DatagramFault, 0)

    async def listen(self, host: str, port: int) -> None:
        """Use host:port. Port 0 takes a free one; see `port` afterwards. As with TCP, an IPv6
        address accepts no IPv4, except `::`. Raises UnavailableError if the address cannot be used
        now, ConfigurationError if it never can."""
        sock = await datagram_socket(host, port)
        try:
            self._is_mapped = is_mapped(sock)
            self.port = sock.getsockname()[1]
            if sock.getsockname()[0] == ALL_V4:
                sock.setsockopt(socket.IPPROTO_IP, IP_PKTINFO, True)
            elif sock.getsockname()[0] == ALL_V6:
                sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_RECVPKTINFO, True)
            self._loop = asyncio.get_running_loop()
            self._loop.add_reader(sock, self._read)
        except BaseException:
            sock.close()
            raise
        self._socket = sock

    def send(self, host: str, port: int, message: Datagram) -> None:
        """Send a message, which may get lost. `host` must be an IP address: names are not looked
        up.

        Does nothing before `listen` and after `close`.
        """
        if self._socket is None:
            return
        if not (0 < port < 65536 and is_dialable(host)):
            self.dropped[DatagramFault.ADDRESS] += 1
            return
        kind = self._kind_of[type(message)]
        data = kind.encode(message)
        if kind.label != Label.PLAIN:
            if not self.cipher.has_key:
                return
            data = self.cipher.encrypt(kind.label, data)
        assert len(data) <= DATAGRAM_BYTES_MAX, f"{len(data)} bytes of {type(message).__name__}"
        address = (V4_MAPPED + host if self._is_mapped and ":" not in host else host, port)
        source = self._reached_at.get((host, port), [])
        try:
            self._socket.sendmsg([data], source, 0, address)
        except BlockingIOError:  # the kernel's buffer is full: the datagram would be late
            self.dropped[DatagramFault.QUEUE] += 1
        except OSError:  # the datagram counts as lost, unless this machine has lost that address
            if source:
                del self._reached_at[host, port]
                with contextlib.suppress(OSError):
                    self._socket.sendto(data, address)

    def close(self) -> None:
        """Receive nothing more. The kernel still sends what it has taken."""
        sock, self._socket = self._socket, None
        if sock is not None:
            self._loop.remove_reader(sock)
            sock.close()

    def _read(self) -> None:
        """Process several datagrams that wait. On a busy machine the iterations of the event loop
        are long, and members would seem dead while their answers wait in the socket."""
        for _ in range(AT_ONCE_MAX):
            if self._socket is None:
                return
            try:
                data, ancillary, _, address = self._socket.recvmsg(
                    READ_BYTES, socket.CMSG_SPACE(_IN6_PKTINFO.size)
                )
            except OSError:  # none waits, or an ICMP error says that one was lost
                return
            self.datagram_received(data, address, ancillary)

    def datagram_received(
        self, data: bytes, address: tuple[Any, ...], ancillary: Ancillary | None = None
    ) -> None:
        """Process one datagram, as recvmsg(2) gave it."""
        host, port = address[0].removeprefix(V4_MAPPED), address[1]
        message = self._decode(data, host, self._clock())
        if isinstance(message, DatagramFault):
            self.dropped[message] += 1
            return
        if ancillary:
            self._reached_at[host, port] = [_as_source(*ancillary[0])]
        self._received(DatagramReceived(host, port, message))

    def _decode(self, data: bytes, host: str, now: float) -> Datagram | DatagramFault:
        """Apply the limits, decrypt and decode."""
        if not self.cipher.knows(data) and self._sources.is_blocked(host, now):
            return DatagramFault.FLOOD
        kind = self._kinds.get(data[0]) if data else None
        message: bytes | DatagramFault
        if kind is None:
            message = DatagramFault.LABEL if data else DatagramFault.LENGTH
        elif kind.label != Label.PLAIN:
            message = self.cipher.open(data, now)
        else:
            message = data if self._sources.charge(host, now) else DatagramFault.FLOOD
        if isinstance(message, DatagramFault):
            if message is not DatagramFault.FLOOD:
                self._sources.charge(host, now)
            return message
        assert kind is not None
        try:
            decoded: Datagram = kind.decode(message)
        except ProtocolError:
            return DatagramFault.MALFORMED
        return decoded


def _as_source(level: int, kind: int, arrival: bytes) -> tuple[int, int, bytes]:
    """Turn the packet information of a datagram into that of its answer. The interface is left to
    the routing table: the way back may be another one."""
    if level == socket.IPPROTO_IP:
        _, local, _ = _IN_PKTINFO.unpack(arrival)
        return level, kind, _IN_PKTINFO.pack(0, local, bytes(4))
    local, _ = _IN6_PKTINFO.unpack(arrival)
    return level, kind, _IN6_PKTINFO.pack(local, 0)
