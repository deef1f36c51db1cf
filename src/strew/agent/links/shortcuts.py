"""Moves links from a tunnel to a switch that both ends share.

A link is first dialled at the address with which its peer has joined the fleet. If its round trip
is long, the ends tell each other their addresses on switches (`Attached`). Those on a common switch
are measured, and a link to the best one, a *shortcut*, replaces the first if it is much shorter.

That is repeated when the addresses of either end change, and while chunks take the long path. A
link at rest causes no traffic, and no address outside this machine's switches is tried.
"""

from __future__ import annotations

import contextlib
import math

from msgspec import Struct

from strew.agent.driver import Driver
from strew.content.reference import Address
from strew.errors import StrewError
from strew.limits.bounded import BoundedMap
from strew.logs import Logger
from strew.net.links.peer import RTT_SHORT_S, PeerLink
from strew.net.ports.port import DIAL_ROUND_TRIPS, DIAL_S, Identity, Port
from strew.net.sockets.hosts import ALL_INTERFACES
from strew.net.sockets.paths import probed_rtt_s
from strew.net.sockets.switches import attachments, hosts_on_switch, is_in
from strew.protocol.addresses import is_same_machine, parse_ip
from strew.protocol.messages import PeerId
from strew.protocol.paths import Attached, Attachment
from strew.protocol.zones import canonical, parent_of

SHORTER_RATIO = 0.5
"""A shortcut has at most this share of the link's round trip. Higher: chance moves links."""

AGAIN_AFTER_S = 30.0
"""The shortest interval between measurements of the same addresses."""

READ_EVERY_S = 5.0
"""How long this machine's attachments are taken to stay the same."""

REMEMBERED_MAX = 4096

_log = Logger(__name__)


class _Path(Struct):
    own_host: str
    since_s: float
    told: tuple[Attachment, ...] = ()
    heard: Attached | None = None
    tried: tuple[str, ...] = ()
    tried_s: float = -math.inf
    tried_at_bytes: int = 0
    """What the link had carried at `tried_s`."""
    is_measuring: bool = False


class Shortcuts:
    """Keeps the links of a process on their shortest paths. No link moves if the user has chosen
    the addresses: if the process listens at only one, or unless it `finds_peers` by itself.
    Neither does one whose chunks would leave the tunnel unencrypted."""

    def __init__(
        self, driver: Driver, port: Port, listen: Address, identity: Identity, *, finds_peers: bool
    ) -> None:
        self._driver = driver
        self._port = port
        self._listen = listen
        self._zone = canonical(identity.zone)
        is_free = finds_peers and listen.host in ALL_INTERFACES
        self._may_move = is_free and not identity.takes_plain_payload
        self._paths: dict[PeerLink, _Path] = {}
        self._attachments: tuple[Attachment, ...] = ()
        self._read_s = -math.inf
        self._direct_hosts: BoundedMap[str, None] = BoundedMap(REMEMBERED_MAX)
        """The own addresses from which another machine had a short round trip. They are in no
        tunnel to another site, so a queue there must not move links to a second network."""
        self._heard: BoundedMap[PeerId, Attached] = BoundedMap(REMEMBERED_MAX)
        self._shortcuts: BoundedMap[tuple[str, int], tuple[PeerId, str]] = BoundedMap(
            REMEMBERED_MAX
        )
        """By the address that a link has left: its peer, and the host to which it has moved."""

    async def dial(self, host: str, port: int) -> PeerLink:
        """Like `Port.dial`, but over the shortcut to that address for as long as it works."""
        if self._shortcuts:
            self._read_attachments()
        if (shortcut := self._shortcuts.get((host, port))) is not None:
            peer, near_host = shortcut
            with contextlib.suppress(StrewError):
                link = self._port.links.get(peer) or await self._port.dial(near_host, port)
                if link.peer == peer:
                    return link
            self._shortcuts.pop((host, port), None)
        return await self._port.dial(host, port)

    def is_on_switch(self, host: str) -> bool:
        """Whether packets to a host pass neither a router nor a tunnel."""
        self._read_attachments()
        return any(is_in(host, each.network) for each in self._attachments)

    def link_up(self, link: PeerLink) -> None:
        """Look at a new link at once, so that it moves before it carries much."""
        if not self._may_move or link.sockets is None:
            return
        self._shortcuts.pop((link.host, link.port), None)
        heard = self._heard.pop(link.peer, None)
        offered = {each.host for each in heard.attachments} if heard is not None else set()
        if heard is not None and link.host in offered - {heard.host}:
            self._shortcuts[heard.host, link.port] = link.peer, link.host
        own_host = str(parse_ip(link.sockets[0].getsockname()[0]))
        if not is_same_machine(link.host, own_host):
            path = self._paths[link] = _Path(own_host, self._driver.now())
            self._check(link, path)

    def on_message(self, link: PeerLink, message: Attached) -> None:
        """Note the addresses that a peer has on switches, and check its link."""
        if (path := self._paths.get(link)) is not None:
            path.heard = message
            if message.host == link.host:  # the address of a NAT stands for other machines too
                self._heard[link.peer] = message
            self._check(link, path)

    def look(self) -> None:
        """Check all links for shortcuts. Call this repeatedly."""
        for link, path in list(self._paths.items()):
            self._check(link, path)

    def _read_attachments(self) -> None:
        now = self._driver.now()
        if now < self._read_s + READ_EVERY_S:
            return
        before, self._attachments, self._read_s = self._attachments, attachments(self._listen), now
        if not set(before) <= set(self._attachments):  # this machine may be in another place
            self._shortcuts.clear()
            self._direct_hosts.clear()

    def _check(self, link: PeerLink, path: _Path) -> None:
        if link.rtt_s < RTT_SHORT_S:
            self._direct_hosts[path.own_host] = None
        if link.closed or link.rtt_s < RTT_SHORT_S or self._is_elsewhere(canonical(link.zone)):
            del self._paths[link]
            return
        own = self._offered(link, path)
        if own != path.told and (path.heard or any(each.host != path.own_host for each in own)):
            path.told = own
            link.send(Attached(0, path.own_host, own))
        if path.heard is None:
            return
        has_same_zone = bool(self._zone) and canonical(link.zone) == self._zone
        theirs = (each for each in path.heard.attachments if each.host != link.host)
        hosts = hosts_on_switch(own, theirs, has_same_zone=has_same_zone)
        if not hosts:
            path.tried = ()
        elif self._is_due(link, path, hosts):
            path.tried, path.tried_s, path.is_measuring = hosts, self._driver.now(), True
            path.tried_at_bytes = link.received_bytes + link.sent_bytes
            self._driver.spawn(self._move(link, path, hosts))

    def _is_elsewhere(self, zone: str) -> bool:
        return bool(zone and self._zone) and parent_of(zone) != parent_of(self._zone)

    def _offered(self, link: PeerLink, path: _Path) -> tuple[Attachment, ...]:
        """The own addresses that a link may have."""
        self._read_attachments()
        present = tuple(each for each in self._attachments if each.host == path.own_host)
        stays = present == self._attachments or path.own_host in self._direct_hosts
        if stays or any(is_in(link.host, each.network) for each in present):
            return present
        return self._attachments

    def _is_due(self, link: PeerLink, path: _Path, hosts: tuple[str, ...]) -> bool:
        """Whether it is time to look for a shortcut for a link. The end that has dialled goes
        first. An early dial of the other end would count as one that has crossed it
        (strew.net.ports.port)."""
        now = self._driver.now()
        waits_s = 0.0 if link.dialled else DIAL_S + DIAL_ROUND_TRIPS * link.rtt_s
        if path.is_measuring or not link.port or now < path.since_s + waits_s:
            return False
        has_carried = link.received_bytes + link.sent_bytes > path.tried_at_bytes
        return hosts != path.tried or (has_carried and now >= path.tried_s + AGAIN_AFTER_S)

    async def _move(self, link: PeerLink, path: _Path, hosts: tuple[str, ...]) -> None:
        short_s = SHORTER_RATIO * RTT_SHORT_S
        try:
            found = [(await probed_rtt_s(host, link.port, short_s), host) for host in hosts]
            rtt_s, host = min(found)
            if not link.closed and rtt_s <= SHORTER_RATIO * link.rtt_s:
                await self._port.dial(host, link.port)
                _log.info("using a shorter path", host=host, instead_of=link.host)
        except StrewError as error:
            _log.info("cannot use a shorter path", host=link.host, reason=error.message)
        finally:
            path.is_measuring = False
