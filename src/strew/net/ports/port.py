"""The node's TCP port: peer connections and HTTP on one listening socket, and dialling of peers.

The first byte of a connection tells its protocol: zero is the peer protocol, anything else HTTP.
Two nodes are connected by a *link*, which is a control connection and a data connection. It is up
when the handshakes of both have succeeded. If two nodes dial each other at once, the link that the
node with the lower id dialled is kept.

A connection may begin with TLS; then the first byte inside TLS decides. A link always has TLS, with
certificates on both sides, and the node id that a peer claims must match its certificate.

With one port, operators open and announce one address. Chunks do not pass an HTTP library, which
would cost several times their processor time. The price is that no reverse proxy or TLS terminator
can stand in front of the port.
"""

from __future__ import annotations

import asyncio
import contextlib
import secrets
import socket
from collections.abc import Callable
from functools import partial

import msgspec

from strew.errors import StrewError, UnavailableError
from strew.logs import Logger
from strew.net.encryption.secured import FIRST_BYTE, SecuredTransport
from strew.net.links.handshake import Handshake
from strew.net.links.handshaking import CROSSING_S, HANDSHAKE_S, HandshakeProtocol
from strew.net.links.lane_policy import LanePolicy
from strew.net.links.peer import ControlEncoder, LinkOwner, PeerLink
from strew.net.links.rerouting import Rerouting
from strew.net.payload.payload_loops import PayloadLoops, Threads
from strew.net.ports.accepting import Acceptor
from strew.net.ports.clients import ClientConnections
from strew.net.ports.web import WebConnection
from strew.net.sockets.countdown import Countdown
from strew.net.sockets.limits import ByteRate, RateBuckets
from strew.net.sockets.listening import stream_sockets
from strew.net.sockets.paths import (
    Paths,
    close_stale_sockets,
    connected,
    has_our_address,
    is_own_address,
    min_rtt_s,
    outlasts_queue,
    sends_small,
    small_socket,
)
from strew.protocol.codec import PREFACE, Hello
from strew.protocol.hidden import NarrowPath
from strew.protocol.lanes import LANE_CHANNELS
from strew.protocol.messages import PeerId
from strew.protocol.paths import Filler
from strew.protocol_number import PROTOCOL
from strew.security.certificates.identity import CERTIFIED, certified_zone
from strew.security.certificates.keyring import Keyring
from strew.tasks import Tasks, until_beat_s

DIAL_S = 5.0
"""Timeout for a dial that gets no answer. The kernel's timeout for lost SYNs is over a minute. Once
the peer has done its part of TLS, the dial gets HANDSHAKE_S more: another one would give a busy
peer that work again."""

DIAL_ROUND_TRIPS = 8
"""A dial that has reached its peer gets this many round trips more: TCP, TLS and the handshake take
three, and a lost packet or a crossing dial as many again."""

PEER_CONNECTIONS_MAX = 16
"""Connections of one node that finished their handshake and wait for the second one of their link.
Lower: dials that cross or follow each other quickly are refused; higher: one member can take more
of the port's connections."""

BACKLOG = 512

PATH_CHECK_S = 1.0
"""Interval between checks whether the links lose large packets."""

_log = Logger(__name__)

HttpFactory = Callable[[], asyncio.Protocol]


class Identity(msgspec.Struct, frozen=True):
    """What this node says about itself in a handshake. `epoch` is new at each start."""

    node: PeerId
    zone: str = ""
    epoch: str = msgspec.field(default_factory=lambda: secrets.token_hex(8))
    takes_plain_payload: bool = False


class Sniffer(asyncio.Protocol):
    """Detects the protocol of an accepted connection by its first byte, and hands it over.

    With `inside_tls` it does the same for the decrypted stream, which is not counted again.
    """

    def __init__(self, port: Port, *, inside_tls: bool = False) -> None:
        self._port = port
        self._inside_tls = inside_tls
        self._transport: asyncio.Transport | None = None
        self._timer: Countdown | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self._transport = transport
        if not self._inside_tls and not self._port.clients.admit(transport):
            transport.abort()
            return
        self._timer = Countdown(HANDSHAKE_S, transport.abort)

    def data_received(self, data: bytes) -> None:
        assert self._transport is not None
        if self._timer is not None:
            self._timer.cancel()
        is_peer = data[:1] == PREFACE[:1]
        if not self._inside_tls and self._takes_first(data, is_peer=is_peer):
            return
        protocol = self._port.protocol_for(is_peer)
        self._transport.set_protocol(protocol)
        protocol.connection_made(self._transport)
        protocol.data_received(data)

    def _takes_first(self, data: bytes, *, is_peer: bool) -> bool:
        """Start TLS, or close a plain connection that is not allowed. False if it goes on plain."""
        assert self._transport is not None
        if data[0] == FIRST_BYTE and (context := self._port.keyring.server_for(data)):
            inside = Sniffer(self._port, inside_tls=True)
            secured = SecuredTransport(context, inside, server_side=True)
            self._transport.set_protocol(secured)
            secured.connection_made(self._transport)
            secured.feed(data)
            return True
        if not (is_peer or data[0] == FIRST_BYTE):
            return False
        self._transport.close()
        return True

    def connection_lost(self, exc: Exception | None) -> None:
        if self._timer is not None:
            self._timer.cancel()


class Port:
    """Listens, dials, and keeps the links to other nodes."""

    def __init__(
        self,
        identity: Identity,
        owner: LinkOwner,
        buckets: RateBuckets,
        keyring: Keyring,
        threads: Threads | None = None,
    ) -> None:
        """`threads` are for data connections."""
        self.keyring = keyring
        self._identity = identity
        self._owner = owner
        self._buckets = buckets
        self.exempts_own_machine = False
        """Whether new links to processes of this machine have no upload limit."""
        self.tunnels: dict[tuple[str, int], float] = {}
        """The addresses on this machine at which a tunnel to another one begins, each with its
        round trip in seconds, or 0."""
        self._loops = PayloadLoops(threads or Threads(), buckets)
        self._encoder = ControlEncoder()
        self._http: HttpFactory | None = None
        self._acceptor: Acceptor | None = None
        self.clients = ClientConnections()
        self._half_open: dict[tuple[str, str], tuple[Hello, asyncio.Transport, bytes]] = {}
        """The first connection of each link whose second is missing, by node and session."""
        self._dials: dict[str, asyncio.Future[PeerLink]] = {}
        """Dials in progress, by session."""
        self._dials_by_address: dict[tuple[str, int], asyncio.Future[PeerLink]] = {}
        self._answered: dict[tuple[str, int], asyncio.Future[PeerLink | None]] = {}
        """The dials of peers that this node has just answered, and that its own would replace."""
        self.links: dict[PeerId, PeerLink] = {}
        self.port = 0
        self._paths = Paths()
        self._path_timer: asyncio.TimerHandle | None = None
        self._tasks = Tasks()
        self._rerouting = Rerouting(self.dial, self._tasks)
        self.lane_policy = LanePolicy(
            self._loops,
            buckets,
            lambda link, channel: self._tasks.start(self._dial_lane(link, channel)),
        )
        self.on_path_check: Callable[[], None] = lambda: None
        """Called each time that the round trips of the links have been measured."""
        self.on_failed_handshake: Callable[[str, StrewError], None] | None = None
        """Called with the address of an incoming peer connection that sent a Hello and was
        refused, and with the error."""

    @property
    def buffers_wanted(self) -> bool:
        """Whether a data connection waits for a receive buffer: the disk is slower than the
        network."""
        return self._loops.wanted

    async def listen(
        self, host: str, port: int, http: HttpFactory, *, clients: ClientConnections | None = None
    ) -> None:
        """Accept connections on host:port, as many as `clients` admits. Port 0 takes a free one;
        see `port` afterwards. Raises UnavailableError if the address cannot be used now,
        ConfigurationError if it never can."""
        self._http = http
        if clients is not None:
            self.clients = clients
        sockets = await stream_sockets(host, port, BACKLOG)
        self.port = sockets[0].getsockname()[1]
        self._acceptor = Acceptor(
            sockets,
            lambda: Sniffer(self),
            self._has_link_to,
            lambda: self.clients.close_idlest(),
            self._tasks,
        )
        self._check_paths()

    def _has_link_to(self, host: str) -> bool:
        return any(link.host == host for link in self.links.values())

    def protocol_for(self, is_peer: bool) -> asyncio.Protocol:
        """The protocol for an accepted connection."""
        if not is_peer:
            assert self._http is not None
            return WebConnection(self._http(), self._set_busy)
        handshake = Handshake(self._hello("", "control", b""), self._answer)

        def failed(error: StrewError) -> None:
            if handshake.peer is not None and self.on_failed_handshake is not None:
                self.on_failed_handshake(protocol.host, error)

        protocol = HandshakeProtocol(handshake, False, self._established, failed, self._own_dial)
        return protocol

    def _set_busy(self, transport: asyncio.Transport, is_busy: bool) -> None:
        """Mark a connection as busy or idle, when an HTTP request begins or ends."""
        if is_busy:
            self.clients.request_started(_raw(transport))
        else:
            self.clients.request_finished(_raw(transport))

    def _hello(self, session: str, channel: str, nonce: bytes) -> Hello:
        me = self._identity
        return Hello(
            PROTOCOL,
            me.node,
            me.epoch,
            session,
            channel,
            self.port,
            me.zone,
            nonce,
            me.takes_plain_payload,
        )

    def _answer(self, theirs: Hello) -> Hello:
        return self._hello(theirs.session, theirs.channel, secrets.token_bytes(32))

    # --- dialling --------------------------------------------------------------------------------

    async def dial(self, host: str, port: int) -> PeerLink:
        """Open a link to the node at host:port.

        UnavailableError: no answer in time, or no connection. DeniedError: another fleet.
        ProtocolError: not a strew node, or another protocol version.
        """
        if self.keyring.files is None:
            raise UnavailableError(f"cannot connect to {host}:{port} without a certificate")
        answered = self._answered.get((host, port))
        if answered is not None and (link := await asyncio.shield(answered)) and not link.closed:
            return link
        session = secrets.token_hex(8)
        loop = asyncio.get_running_loop()
        future: asyncio.Future[PeerLink] = loop.create_future()
        self._dials[session] = self._dials_by_address[host, port] = future
        timeout = asyncio.timeout(None)
        countdown = Countdown(DIAL_S, lambda: timeout.reschedule(loop.time()))

        def allow(more_s: float) -> None:
            countdown.seconds = max(countdown.seconds, DIAL_S + more_s)

        async with Tasks() as tasks:
            for channel in ("control", "data"):
                tasks.start(self._dial_one(host, port, session, channel, future, allow))
            try:
                async with timeout:
                    return await future
            except TimeoutError:
                raise UnavailableError(
                    f"{host}:{port} did not answer within {countdown.elapsed_s:.0f} s"
                ) from None
            finally:
                countdown.cancel()
                del self._dials[session]
                if self._dials_by_address.get((host, port)) is future:
                    del self._dials_by_address[host, port]
                future.cancel()
                for key in [key for key in self._half_open if key[1] == session]:
                    self._half_open.pop(key)[1].abort()

    async def _dial_one(
        self,
        host: str,
        port: int,
        session: str,
        channel: str,
        future: asyncio.Future[PeerLink],
        allow: Callable[[float], None],
    ) -> None:
        """Open one connection of a link. If that fails, `future` gets the error. `allow` gets the
        time that the dial has earned beyond DIAL_S."""
        hello = self._hello(session, channel, secrets.token_bytes(32))

        def failed(error: StrewError) -> None:
            if not future.done():
                future.set_exception(error)

        loop = asyncio.get_running_loop()
        is_data = channel == "data"
        socket_for = partial(self._paths.socket_for, now=loop.time()) if is_data else small_socket
        try:
            secured = self._secured(hello, failed)
            secured.on_open = partial(allow, HANDSHAKE_S)
            sock = await connected(host, port, socket_for)
            allow(DIAL_ROUND_TRIPS * min_rtt_s(sock))
            await loop.create_connection(lambda: secured, sock=sock)
            future.add_done_callback(partial(_close_if_failed, secured))
        except (ValueError, OverflowError):  # addresses come from other nodes
            failed(UnavailableError(f"{host!r}:{port} is not an address"))
        except Exception as error:
            reason = getattr(error, "strerror", None) or error
            failed(UnavailableError(f"{host}:{port}: {reason}"))
            if not isinstance(error, OSError):
                raise

    async def _dial_lane(self, link: PeerLink, channel: str) -> None:
        """Open a further lane to the address at which a link was dialled, with segments like those
        of the first."""
        hello = self._hello(link.session, channel, secrets.token_bytes(32))
        failed = partial(self.lane_policy.on_failure, link)
        protocol = self._secured(hello, failed)
        assert link.sockets is not None
        try:
            port, is_small = link.sockets[0].getpeername()[1], sends_small(link.sockets[1])
            socket_for = small_socket if is_small else lambda entry: socket.socket(*entry[:3])
            async with asyncio.timeout(HANDSHAKE_S):
                sock = await connected(link.host, port, socket_for)
            await asyncio.get_running_loop().create_connection(lambda: protocol, sock=sock)
        except OSError as error:
            failed(error)

    def _secured(self, hello: Hello, failed: Callable[[StrewError], None]) -> SecuredTransport:
        """The protocol of a connection that this node dials."""
        protocol = HandshakeProtocol(Handshake(hello), True, self._established, failed)
        return SecuredTransport(self.keyring.client, protocol, server_side=False)

    def _own_dial(self, host: str, theirs: Hello) -> asyncio.Future[PeerLink] | None:
        """This node's dial to a peer that connects at the same time, if this node's link is the one
        to be kept. RFC 4271, section 6.8, resolves collisions of BGP connections in the same
        way. Without such a dial the peer gets its answer, and a dial that follows waits for it."""
        if self._identity.node >= theirs.node:
            return None
        address, loop = (host, theirs.port), asyncio.get_running_loop()
        dial = self._dials_by_address.get(address)
        if dial is None and theirs.channel not in LANE_CHANNELS and address not in self._answered:
            answered = self._answered[address] = loop.create_future()
            timer = loop.call_later(CROSSING_S, self._end_answered, address, None)
            answered.add_done_callback(lambda _: timer.cancel())
        return dial

    def _end_answered(self, address: tuple[str, int], link: PeerLink | None) -> None:
        if (answered := self._answered.pop(address, None)) is not None:
            answered.set_result(link)

    def _check_paths(self) -> None:
        """Replace links that lose large packets by links with small segments, measure round trips,
        and find the links that need more or fewer lanes, or have a new route."""
        loop = asyncio.get_running_loop()
        self._path_timer = loop.call_later(until_beat_s(PATH_CHECK_S), self._check_paths)
        for link in list(self.links.values()):
            link.measure_round_trip(loop.time())
            self.lane_policy.check(link)
            if link.certified.token:  # TLS applies a revocation at its next read or write
                link.send(Filler(0))
        for link in self._narrow_links():
            if not self._paths.are_narrow(link.host, loop.time()):
                _log.warning(
                    "large packets are lost (path MTU): using a smaller segment size",
                    host=link.host,
                )
            self._paths.note(link.host, loop.time())
            link.send(NarrowPath(0))
            link.lose(f"large packets are lost on the way to {link.host}")
            if link.port:  # that message may be lost, and the peer would dial with large segments
                self._tasks.start(self._redial(link.host, link.port))
        self._rerouting.look(loop.time())
        self.on_path_check()

    def _narrow_links(self) -> list[PeerLink]:
        """The links that lose large packets. In a full queue these are late and lost too, so a
        stall must outlast the queues that this node's links show."""
        links = self.links.values()
        suspects = [link for link in links if link.loses_large()]
        if not suspects:
            return []
        queue_s = max(link.packets_rtt_s - link.rtt_s for link in links)
        return [link for link in suspects if outlasts_queue(link.stalled_s, queue_s)]

    async def _redial(self, host: str, port: int) -> None:
        with contextlib.suppress(StrewError):  # the node dials lost peers again anyway
            await self.dial(host, port)

    def lose_dead_addresses(self) -> None:
        """Close connections from addresses that this machine no longer has. The kernel would go on
        retransmitting on them for minutes. Move the others to the present routes."""
        for link in list(self.links.values()):
            if link.sockets is not None and not has_our_address(link.sockets[0]):
                link.lose("the address of this machine changed")
        close_stale_sockets(sock for link in self.links.values() for sock in link.sockets or ())
        self._rerouting.look_soon()

    def set_rates(self, up_bytes_per_s: float | None, down_bytes_per_s: float | None) -> None:
        """Change the limits, also for chunks that are under way; None is unlimited."""
        self._buckets.up.set_rate(up_bytes_per_s)
        self._buckets.down.set_rate(down_bytes_per_s)
        self._loops.download_limit_changed()

    # --- pairing ---------------------------------------------------------------------------------

    def _buckets_for(self, link: PeerLink) -> RateBuckets:
        if not (self.exempts_own_machine and is_own_address(link.host)):
            return self._buckets
        return RateBuckets(ByteRate(None, asyncio.get_running_loop().time), self._buckets.down)

    def _established(
        self, hello: Hello, transport: asyncio.Transport, rest: bytes, dialled: bool
    ) -> None:
        """Take over a connection that has finished its handshake. The second one of a dial
        completes the link."""
        certified = transport.get_extra_info(CERTIFIED)
        if hello.channel in LANE_CHANNELS:
            self._add_lane(hello, transport, rest, dialled)
            return
        key = (hello.node, hello.session)
        other = self._half_open.pop(key, None)
        if other is None:
            waiting = sum(node == hello.node for node, _ in self._half_open)
            if waiting + 2 >= PEER_CONNECTIONS_MAX:
                transport.abort()
                return
            self._half_open[key] = (hello, transport, rest)
            asyncio.get_running_loop().call_later(HANDSHAKE_S, self._expire, key, transport)
            return
        is_alike = other[1].get_extra_info(CERTIFIED) == certified
        if other[0].channel == hello.channel or other[0].epoch != hello.epoch or not is_alike:
            transport.abort()
            other[1].abort()
            dial = self._dials.get(hello.session) if dialled else None
            if dial is not None and not dial.done():
                dial.set_exception(UnavailableError("the connections of the link do not match"))
            return
        ends = {other[0].channel: (other[1], other[2]), hello.channel: (transport, rest)}
        host, port, *_ = transport.get_extra_info("peername")
        if (zone := certified_zone(transport)) is not None:
            hello = msgspec.structs.replace(hello, zone=zone)
        link = PeerLink(
            *(hello, certified, host, dialled),
            *(self._owner, self.lane_policy, self._encoder, self._link_closed),
        )
        link.tunnel_rtt_s = self.tunnels.get((host, port))
        future = self._dials.get(hello.session) if dialled else None
        if not self._replaces(link):
            for end, _ in ends.values():
                end.abort()
            link = self.links[link.peer]
        else:
            self.links[link.peer] = link
            for end, _ in ends.values():
                self.clients.remove(_raw(end))
            try:
                link.attach(ends["control"], ends["data"], self._loops, self._buckets_for(link))
                self._rerouting.watch(link)
            except Exception as error:
                for end, _ in ends.values():
                    end.abort()
                link.close()
                if future is not None and not future.done():
                    reason = getattr(error, "strerror", None) or error
                    future.set_exception(UnavailableError(f"{host}: {reason}"))
                # An OSError is normal: the peer is gone already, or file descriptors are used up.
                if not isinstance(error, OSError):
                    raise
        self._end_answered((host, hello.port), link)
        if future is not None and not future.done():
            future.set_result(link)

    def _add_lane(
        self, hello: Hello, transport: asyncio.Transport, rest: bytes, dialled: bool
    ) -> None:
        """Give a further lane to its link, or close it. It must come from the same dial as the
        link, and have the same identity."""
        link, raw = self.links.get(PeerId(hello.node)), _raw(transport)
        self.clients.remove(raw)
        if not (
            link is not None
            and (link.epoch, link.session, link.dialled) == (hello.epoch, hello.session, dialled)
            and link.certified == transport.get_extra_info(CERTIFIED)
            and self.lane_policy.add(link, hello.channel, transport, rest)
        ):
            raw.abort()

    def _expire(self, key: tuple[str, str], transport: asyncio.Transport) -> None:
        """Close the first connection of a link whose second did not come in time."""
        half = self._half_open.get(key)
        if half is not None and half[1] is transport:
            del self._half_open[key]
            transport.abort()

    def _replaces(self, new: PeerLink) -> bool:
        """Whether to keep a new link; if so, an existing one to the same peer is closed."""
        old = self.links.get(new.peer)
        if old is None:
            return True
        me = self._identity.node
        dial_s = DIAL_S + DIAL_ROUND_TRIPS * old.rtt_s
        is_recent = asyncio.get_running_loop().time() < old.since_s + dial_s
        crossed = is_recent and old.epoch == new.epoch and old.dialled != new.dialled
        if crossed and (me < new.peer) != new.dialled:
            return False
        old.lose("replaced by a newer link")
        return True

    def _link_closed(self, link: PeerLink) -> None:
        if link.is_narrow:
            self._paths.note(link.host, asyncio.get_running_loop().time())
        if self.links.get(link.peer) is link:
            del self.links[link.peer]
        self.lane_policy.forget(link)
        self._rerouting.forget(link)

    async def close(self) -> None:
        """Stop listening and close all links, without telling their owner."""
        if self._acceptor is not None:
            self._acceptor.close()
        if self._path_timer is not None:
            self._path_timer.cancel()
        for link in list(self.links.values()):
            link.close()
        for _, transport, _ in self._half_open.values():
            transport.abort()
        self._half_open.clear()
        for address in list(self._answered):
            self._end_answered(address, None)
        self.clients.clear()
        try:
            await self._tasks.aclose()
        finally:
            await self._loops.close()


def _close_if_failed(transport: asyncio.Transport, dial: asyncio.Future[PeerLink]) -> None:
    """Close a connection whose dial has ended without a link. One that TLS is closing is left to
    it: the peer must get the alert."""
    if (dial.cancelled() or dial.exception() is not None) and not transport.is_closing():
        transport.abort()


def _raw(transport: asyncio.Transport) -> asyncio.Transport:
    """The TCP transport below TLS, which is the one that `ClientConnections` counts."""
    return transport.raw if isinstance(transport, SecuredTransport) else transport
