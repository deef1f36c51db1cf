"""Answers queries, without letting others use this node to amplify traffic.

The source of a datagram can be forged. So an address gets at most three times the bytes that came
from it, until it is verified. It is verified by an answer to a query of this node, or by a write
token: only a node at that address can have received these.
"""

from collections.abc import Mapping, Sequence

from strew.discovery.dht import krpc
from strew.discovery.dht.contact import Address, Contact, Key, NodeId
from strew.discovery.dht.krpc import AnnouncePeer, Answer, Failure, FindNode, GetPeers, Krpc, Query
from strew.discovery.dht.providers import Providers
from strew.discovery.dht.routing import RoutingTable
from strew.limits.bounded import BoundedMap

UNVERIFIED_RATIO_MAX = 3
"""Bytes sent for each byte received from an unverified address (as in QUIC: RFC 9000, section
8.1)."""

PEERS_MAX = 50
"""Peers in one answer: 400 bytes besides the nodes, so that it fits into a datagram."""

UNVERIFIED_PEERS_MAX = 8
"""Peers in an answer to an unverified address. Leaves room for nodes, with which its search can
continue."""

VERIFIED_S = 900.0
"""How long an address stays verified. DHCP leases are longer."""

VERIFIED_MAX = 4096
"""Verified addresses remembered, about 1 MB; the oldest is dropped first."""

_NODE_BYTES = 26
_NODES_LENGTH_BYTES = 2
"""Difference in length of ``5:nodes208:`` and ``5:nodes0:``."""
_PEER_BYTES = 8
_PEERS_FRAME_BYTES = 10
"""The bytes around a list of peers: ``6:valuesl`` and ``e``."""


class Answers:
    """Answers queries from the routing table and the provider records. `provided` has the port of
    each key that this node provides."""

    def __init__(
        self, me: NodeId, table: RoutingTable, providers: Providers, provided: Mapping[Key, int]
    ) -> None:
        self._me = me
        self._table = table
        self._providers = providers
        self._provided = provided
        self._verified_s: BoundedMap[Address, float] = BoundedMap(VERIFIED_MAX)

    def verify(self, address: Address, now: float) -> None:
        """Record that a node at this address received what was sent there."""
        self._verified_s[address] = now

    def is_verified(self, address: Address, now: float) -> bool:
        verified_s = self._verified_s.get(address)
        return verified_s is not None and now - verified_s < VERIFIED_S

    def reply(self, query: Query, address: Address, now: float, extra_bytes: int = 0) -> Krpc:
        """The answer to a query. `extra_bytes`: size of what else is sent to that address now."""
        match query:
            case AnnouncePeer():
                return self._record(query, address, now)
            case FindNode():
                nodes = self._nodes(query.target, query.sender)
                answer = Answer(query.transaction, self._me, ())
                return self._fitted(answer, nodes, (), query, address, now, extra_bytes)
            case GetPeers():
                nodes = self._nodes(query.key, query.sender)
                peers = self._providers.sample(query.key, PEERS_MAX, now)
                answer = Answer(
                    query.transaction,
                    self._me,
                    (),
                    token=self._providers.token(address[0], now),
                    provides=self._provided.get(query.key, 0),
                )
                return self._fitted(answer, nodes, peers, query, address, now, extra_bytes)
        return Answer(query.transaction, self._me)

    def _nodes(self, target: int, sender: NodeId) -> list[Contact]:
        return [contact for contact in self._table.closest(target) if contact.id != sender]

    def _record(self, query: AnnouncePeer, address: Address, now: float) -> Krpc:
        host, port = address
        if not self._providers.is_valid_token(query.token, host, now):
            return Failure(query.transaction, krpc.PROTOCOL_ERROR, "Bad token")
        self.verify(address, now)
        provider = (host, port if query.implied_port else query.port)
        if not self._providers.add(query.key, provider, now):
            return Failure(query.transaction, krpc.SERVER_ERROR, "No room")
        return Answer(query.transaction, self._me)

    def _fitted(
        self,
        answer: Answer,
        nodes: Sequence[Contact],
        peers: Sequence[Address],
        query: Query,
        address: Address,
        now: float,
        extra_bytes: int,
    ) -> Answer:
        """The answer with as many nodes and peers as this address may get."""
        if not self.is_verified(address, now):
            room_bytes = UNVERIFIED_RATIO_MAX * len(krpc.encode(query)) - extra_bytes
            room_bytes -= len(krpc.encode(answer)) + _NODES_LENGTH_BYTES
            peers = peers[:UNVERIFIED_PEERS_MAX]
            if peers:
                room_bytes -= _PEERS_FRAME_BYTES + _PEER_BYTES * len(peers)
            nodes = nodes[: max(0, room_bytes // _NODE_BYTES)]
        return Answer(
            answer.transaction,
            answer.sender,
            tuple(nodes),
            tuple(peers),
            answer.token,
            answer.provides,
        )
