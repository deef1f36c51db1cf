"""Where this node is reached, and where it reaches others.

The node announces all its addresses, and a tracker passes those of peers on. A dial tries one after
the other. After each announce the node dials the nearby machines to which it has no link
(strew.discovery.announce.nearby). The log, `strew doctor` and `strew status` show the result.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

from msgspec.structs import replace

from strew.agent.driver import Driver
from strew.agent.links.shortcuts import Shortcuts
from strew.content.reference import Address, parse_address
from strew.discovery.announce.announcer import Nudge
from strew.discovery.announce.protocol import ADDRESSES_MAX, Handout, MachineFacts, Peer
from strew.errors import StrewError, UnavailableError
from strew.limits.bounded import BoundedMap
from strew.logs import Logger
from strew.net.ports.port import Port
from strew.net.sockets.hosts import ONLY_IPV4, announced_hosts, misses_ipv6, own_host
from strew.node.dialling import MESH_OTHER_DIALS_S
from strew.protocol.addresses import is_dialable
from strew.protocol.messages import Dial, DialDone, DialFailed, PeerId
from strew.tasks import Tasks
from strew.telemetry.site_map import NOT_SHARING

PEERS_MAX = 4096
"""Peers whose further addresses are remembered."""

NEARBY_AFTER_S = MESH_OTHER_DIALS_S + 1.0
"""Wait before nearby machines are dialled. Lower: these dials replace the links that gossip makes;
higher: a site without UDP is not linked yet when something is pushed right after its start."""

_log = Logger(__name__)


class Reach:
    """Carries out the dials of a node that listens at `listen`."""

    def __init__(
        self,
        driver: Driver,
        port: Port,
        shortcuts: Shortcuts,
        listen: Address,
        trackers: Sequence[tuple[str, int]],
    ) -> None:
        self._driver = driver
        self._port = port
        self._shortcuts = shortcuts
        self._listen = listen
        self._trackers = [tracker for tracker in trackers if is_dialable(tracker[0])]
        self._peers: BoundedMap[tuple[str, int], Peer] = BoundedMap(PEERS_MAX)
        """Peers with several addresses, by the first one."""
        self._worked: BoundedMap[PeerId, str] = BoundedMap(PEERS_MAX)
        """The address at which each of these peers was last reached."""
        self._nearby: dict[PeerId, tuple[Peer, float]] = {}
        """The nearby machines, each with the time of its last announce."""
        self._tracker: PeerId | None = None
        self._joined: dict[str, PeerId] = {}
        """The node of each tracker that was joined at another address than its first."""
        self._failed_s: dict[PeerId, float] = {}
        """When the first of the failed dials to each nearby machine began."""
        self._unreached: tuple[str, ...] = ()
        self._linking: asyncio.Task[None] | None = None

    def tracker(self) -> PeerId | None:
        """The node of the tracker that answered last; None if that is this one."""
        node = self._driver.node
        return self._tracker if node is not None and node.me != self._tracker else None

    def check_listen(self) -> None:
        """Warn if this process listens at none of the machine's addresses."""
        if misses_ipv6(self._listen):
            _log.warning(ONLY_IPV4[0], remedy=ONLY_IPV4[1])

    def added_to(self, facts: MachineFacts) -> MachineFacts:
        """Add the present addresses, and the machines that are out of reach or too far away."""
        node = self._driver.node
        gossip = node.gossip if node is not None else None
        first = gossip.me.host if gossip is not None else own_host(self._listen, self._trackers)
        addresses = tuple(announced_hosts(self._listen, first)[:ADDRESSES_MAX])
        if self._unreached and self._is_sharing():
            self._unreached = ()
        stretched = (link.host for link in self._port.links.values() if link.is_stretched)
        distant = tuple(sorted(stretched)[:ADDRESSES_MAX])
        return replace(facts, addresses=addresses, unreached=self._unreached, distant=distant)

    def on_handout(self, tracker: str, handout: Handout) -> None:
        """Note the addresses and the nearby machines in a tracker's response. Call this before the
        node dials the peers in the response."""
        now = self._driver.now()
        for peers in (*handout.peers.values(), [near.peer for near in handout.nearby]):
            for peer in peers:
                if peer.others:
                    self._peers[peer.host, peer.port] = peer
                else:
                    self._peers.pop((peer.host, peer.port), None)
        self._tracker = handout.node
        self._joined.pop(tracker, None)
        if handout.has_other_host and handout.node:
            self._joined[tracker] = handout.node
        self._nearby = {near.peer.id: (near.peer, now - near.silent_s) for near in handout.nearby}
        is_due = self._failed_s or any(peer not in self._port.links for peer in self._nearby)
        if is_due and (self._linking is None or self._linking.done()):
            self._linking = self._driver.spawn(self._link_nearby())

    # --- dials -----------------------------------------------------------------------------------

    def as_joined(self, address: tuple[str, int]) -> Address:
        """The address of `--join` in place of the one that a tracker's node gives in gossip. That
        may be outside the user's tunnel, or behind a firewall. Other addresses stay."""
        node = self._driver.node
        gossip = node.gossip if node is not None else None
        for tracker, peer in self._joined.items():
            member = gossip.member(peer) if gossip is not None else None
            if member is not None and (member.host, member.port) == address:
                return parse_address(tracker)
        return Address(*address)

    def dial(self, action: Dial) -> None:
        self._driver.spawn(self._dial_out(action.host, action.port))

    async def _dial_out(self, host: str, port: int) -> None:
        try:
            if (joined := self.as_joined((host, port))) != (host, port):
                peer = await self._node_at(*joined)
            elif (known := self._peers.get((host, port))) is None:
                peer = (await self._shortcuts.dial(host, port)).peer
            else:
                peer = await self._dial_any(known)
        except StrewError as error:
            self._driver.tell(DialFailed(host, port, error.message))
        except Exception as error:  # a bug: else the node would wait for the link for ever
            self._driver.tell(DialFailed(host, port, repr(error)))
            raise
        else:
            self._driver.tell(DialDone(host, port, peer))

    async def _dial_any(self, peer: Peer) -> PeerId:
        """Link to a peer at any of its addresses, and return its id. If that fails, return the id
        of another node that is at its first address, or raise UnavailableError."""
        worked, successor, reason = self._worked.get(peer.id), None, ""
        for host in sorted((peer.host, *peer.others), key=lambda host: host != worked):
            if peer.id in self._port.links:
                break
            try:
                found = await self._node_at(host, peer.port)
            except StrewError as error:
                reason = reason or error.message
                continue
            if found == peer.id:
                self._worked[peer.id] = host
                return found
            if host == peer.host:
                successor = found
        if peer.id in self._port.links:
            return peer.id
        if successor is None:
            raise UnavailableError(reason)
        return successor

    async def _node_at(self, host: str, port: int) -> PeerId:
        """Dial an address unless a link leads there, which the dial would replace."""
        for link in self._port.links.values():
            if (link.host, link.port) == (host, port):
                return link.peer
        return (await self._shortcuts.dial(host, port)).peer

    # --- nearby machines -------------------------------------------------------------------------

    async def _link_nearby(self) -> None:
        """Dial the nearby machines, and note which are out of reach. A machine may just have
        stopped or restarted. So it counts as unreached only if it has announced between two dials
        that failed."""
        before = self._failed_s
        if not before:
            await asyncio.sleep(NEARBY_AFTER_S)
        nearby, began_s = list(self._nearby.values()), self._driver.now()
        async with Tasks() as tasks:
            dials = {peer.id: tasks.submit(self._reaches(peer)) for peer, _ in nearby}
            failed = [peer for peer, dial in dials.items() if not await dial]
        self._failed_s = {peer: before.get(peer, began_s) for peer in failed}
        is_alone = bool(failed) and len(failed) == len(nearby) and not self._is_sharing()
        unreached = tuple(
            peer.host for peer, heard_s in nearby if is_alone and heard_s > self._failed_s[peer.id]
        )
        if unreached and not self._unreached:
            _log.warning(NOT_SHARING[0], machines=", ".join(unreached), remedy=NOT_SHARING[1])
        is_news = bool(unreached) != bool(self._unreached) or (is_alone and not before)
        self._unreached = unreached
        if is_news:
            self._driver.tell(Nudge(NEARBY_AFTER_S))

    async def _reaches(self, peer: Peer) -> bool:
        try:
            await self._dial_any(peer)
        except StrewError as error:
            _log.debug("nearby machine not reached", peer=peer.id, reason=error.message)
            return False
        return True

    def _is_sharing(self) -> bool:
        """Whether a link leads to a machine of this site other than the tracker's."""
        node = self._driver.node
        near = node.sites.peers(far=False) if node is not None else []
        is_linked = any(peer in self._port.links for peer in self._nearby)
        return is_linked or any(peer != self._tracker for peer in near)
