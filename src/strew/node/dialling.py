"""Decides which of the known peers to dial, and when a swarm has enough neighbours.

A node that lacks chunks dials complete peers at once. Of two incomplete nodes that are named to
each other, the one with the lower id dials, and the other waits a moment. A complete node dials
only as an origin. A peer that cannot know of the swarm yet is dialled at once.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Mapping, Sequence

from strew.discovery.announce.protocol import Peer
from strew.node.participation import PLANNED_NEIGHBOURS, Participation
from strew.node.peers import PLAN, KnownPeer, OpenLink, PeerBook
from strew.protocol.messages import Dial, DialDone, DialFailed, PeerId, PlanMember

NEIGHBOURS_DEFAULT = 40
"""Neighbours that a node looks for in a swarm if it requests its chunks.
Lower: parts of the swarm lose touch. Higher: more messages."""

FEW_NEIGHBOURS = 12
"""A fetch with fewer neighbours asks gossip for more each second: a random graph with fewer links
may fall apart."""

DIALS_MAX = 32
"""Dials under way at once. Machines of the plan are dialled beyond that: a second lost there delays
all machines behind them."""

STRAINED_DIALS_MAX = 1
"""Dials under way at once for a swarm on a slow link or a busy machine, once it has some
neighbours. It dials no more than `FEW_NEIGHBOURS` while chunks arrive."""

OTHER_DIALS_S = 0.3
"""Of two nodes named to each other the one with the lower id dials, and the other waits this
long."""

NAMED_MAX = 1000
"""Peers remembered from one announce response. That of an origin names the whole fleet, for the
plan; searching ten thousand at each dial would cost more than sending the file."""

EXPECTED_DIALS_MAX = 4
"""Peers dialled for an artifact whose manifest is still on its way."""

EXPECTED_MAX = 256
"""Swarms whose peers are remembered before this node takes part. It never does in that of a version
that it does not keep. Lower: a new node with many names has to ask for peers again."""

ORIGIN_JOINS_MAX = 12
"""The machines that an origin joins by itself. Each fetches the manifest over its uplink."""

MESH = -1
"""Stands for a swarm's key where there is none: links made before there is anything to fetch."""

MESH_MEMBERS_MAX = NEIGHBOURS_DEFAULT
"""In a fleet of up to this many other members all are linked, so that a publication finds its
links. With more members, a node would keep many idle links and still lack those of its plan."""

MESH_AFTER_S, MESH_OTHER_DIALS_S = 2.0, 4.0
"""When the node with the lower id dials for the mesh, and when the other one does. Lower: if
something is published right after the fleet's start, both dial, and one of the two links ends with
a chunk on it."""

MESH_DIALS_MAX = 4
"""Dials under way at once for the mesh. Higher: when a busy fleet starts, the handshakes delay each
other until all time out. Lower: members that cannot be reached delay the links to the others."""

FORWARDED_AFTER_S = 3.0
"""When a tracker's own node is dialled at the address at which the tracker answers, if no link to
it is up by then. Lower: on a busy machine both addresses are dialled, and one link ends with a
chunk on it."""

RECHECK_S = 1.0
"""An address that was dialled, or not needed, is considered again after this time."""


class Dialler:
    """Chooses the addresses to dial for each swarm, from its `book`."""

    def __init__(self, me: PeerId, neighbours: int, *, keeps_mesh: bool = True) -> None:
        self.keeps_mesh = keeps_mesh
        """Whether links are made for later publications."""
        self.book = PeerBook()
        self.looking: set[int] = set()
        """Swarms that look for peers."""
        self._me = me
        self._neighbours = neighbours
        self._dialling: set[tuple[str, int]] = set()
        self._expected: dict[int, None] = {}
        """Swarms in which this node may take part soon, the oldest first."""
        self._isolated: set[int] = set()
        """Swarms that lack chunks and have no neighbour."""

    def expect(self, key: int) -> None:
        """Begin to remember the peers of a swarm in which this node may take part soon."""
        self._expected.pop(key, None)
        self._expected[key] = None
        if len(self._expected) > EXPECTED_MAX:
            self.closed(next(iter(self._expected)))

    def expects(self, key: int) -> bool:
        """Whether this node may take part in a swarm soon."""
        return key == MESH or key in self._expected

    def opened(self, key: int, sources: Sequence[tuple[str, int]], now: float) -> None:
        """Note that this node takes part in a swarm. `sources` are addresses that its user
        named."""
        self._expected.pop(key, None)
        self.book.resume(key, now)
        for address in sources:
            self.book.learn(key, address, PeerId(""), "", "user", now, now)

    def closed(self, key: int) -> None:
        """Forget a swarm that this node has left, and its peers."""
        self._expected.pop(key, None)
        self._isolated.discard(key)
        self.looking.discard(key)
        self.book.forget(key)

    def next_due_s(self) -> float | None:
        """When `choose` should be called again, for any swarm."""
        due = [self.book.next_due_s(key) for key in self.looking]
        return min((d for d in due if d is not None), default=None)

    def named(
        self, key: int, part: Participation | None, peers: Sequence[Peer], source: str, now: float
    ) -> bool:
        """Remember the peers that a source names for a swarm; False if this node does not need
        them."""
        if part.only_sources if part else not self.expects(key):
            return False
        seeding = part is not None and part.swarm.have.complete
        first_s, second_s = (
            (MESH_AFTER_S, MESH_OTHER_DIALS_S) if key == MESH else (0.0, OTHER_DIALS_S)
        )
        invites = part is not None and part.invites and (part.origin or not part.listed)
        plans = part is not None and part.origin
        for peer in peers[:NAMED_MAX]:
            if peer.id == self._me:
                continue
            dials_first = (
                invites
                or (plans and not peer.complete)
                or (not seeding and (peer.complete or self._me < peer.id))
            )
            due_s = now + (first_s if dials_first else second_s)
            address = (peer.host, peer.port)
            self.book.learn(
                key, address, peer.id, peer.zone, source, due_s, now, seed=peer.complete
            )
        if part is None or part.origin or not seeding:
            self.looking.add(key)
        return True

    def forwarded(self, key: int, peer: Peer, address: tuple[str, int], now: float) -> None:
        """Add a second address for a peer that was just named. It may be behind a NAT, which
        forwards `address` to it."""
        if (peer.host, peer.port) in self.book.known.get(key, ()):
            due_s = now + FORWARDED_AFTER_S
            self.book.learn(key, address, peer.id, peer.zone, "tracker", due_s, now, peer.complete)

    def planned(self, key: int, members: Sequence[PlanMember], now: float) -> None:
        """Schedule dials to the machines that a plan has this node send chunks to."""
        for member in members:
            self.book.learn(key, (member.host, member.port), PeerId(member.id), "", PLAN, now, now)
        self.looking.add(key)

    def dial_ended(self, event: DialDone | DialFailed, now: float) -> None:
        address = (event.host, event.port)
        self._dialling.discard(address)
        self.book.resume(MESH, now)
        if isinstance(event, DialDone):
            self.book.reached(address, event.peer)
        else:
            self.book.failed(address, now, self._isolated)

    def choose(
        self, key: int, part: Participation | None, linked: Mapping[PeerId, OpenLink], now: float
    ) -> tuple[list[Dial], list[PeerId]]:
        """The peers to dial for a swarm now, and those of its peers that are linked already."""
        if part is not None and not (part.swarm.have.complete or part.swarm.neighbours):
            self._isolated.add(key)
        else:
            self._isolated.discard(key)
        missing = self._missing(key, part, linked) if self.book.known.get(key) else 0
        if part is not None and part.is_selective and part.swarm.is_pushed_to:
            missing = 0
        if missing <= 0 and not self._lacks_planned(key, part):
            self.looking.discard(key)
            return [], []
        # until there is a mesh, only the dials for a swarm connect a site
        awaits_mesh = self.keeps_mesh and not self.book.known.get(MESH)
        if part is not None and not awaits_mesh and (part.relies_on_plan(now) or part.plans_alone):
            missing = min(missing, PLANNED_NEIGHBOURS - len(part.joined))
        room = (min(missing, MESH_DIALS_MAX) if key == MESH else missing) - len(self._dialling)
        if part is not None and _is_strained(part):
            has_few = len(part.swarm.neighbours) - part.swarm.shunned_count < FEW_NEIGHBOURS
            is_needy = has_few or part.swarm.links_sites or part.is_starved(now)
            room = min(room, is_needy * STRAINED_DIALS_MAX - len(self._dialling))
        dials: list[Dial] = []
        found: list[PeerId] = []
        due = self.book.due(key, now)
        _identify(due, linked)
        if part is not None and part.origin:  # these are about to become neighbours
            room -= sum(peer.id in linked and peer.id not in part.joined for peer in due)
        for peer in due:
            peer.due_s = now + RECHECK_S
            address = (peer.host, peer.port)
            if peer.id in linked:
                if part is not None and part.swarm.have.complete and peer.id in part.joined:
                    peer.due_s = math.ceil(peer.due_s)  # one tick for all swarms of an idle origin
                if part is None or _is_joined(peer, part, len(found)):
                    found.append(peer.id)
                continue
            wanted = _is_needed(peer, part) or (room > 0 and len(self._dialling) < DIALS_MAX)
            if wanted and address not in self._dialling:
                room -= 1
                self._dialling.add(address)
                dials.append(Dial(*address))
            else:
                peer.postponed = address not in self._dialling
        if part is not None and not part.listed:
            known = self.book.known.get(key, {}).values()
            if all(peer.id in part.joined or peer.id in found for peer in known):
                self.looking.discard(key)  # no source names more unless an event says so
        return dials, found

    def _lacks_planned(self, key: int, part: Participation | None) -> bool:
        """Whether this node did not send its Join yet to machines that it needs."""
        if part is None or (part.swarm.have.complete and not part.swarm.awaited):
            return False
        known = self.book.known.get(key, {}).values()
        return any(_is_needed(p, part) and p.id not in part.joined for p in known)

    def _missing(self, key: int, part: Participation | None, linked: Collection[PeerId]) -> int:
        """The number of neighbours that the swarm is short of."""
        if part is None:
            known = self.book.known.get(key, {}).values() if self.expects(key) else ()
            linked_count = sum(p.id in linked for p in known)
            if key == MESH:
                return max(0, min(self._neighbours, len(known)) - linked_count)
            if self.book.known.get(MESH) and len(linked) >= EXPECTED_DIALS_MAX:
                return 0  # the manifest comes over these links
            return max(0, min(EXPECTED_DIALS_MAX, len(known)) - linked_count)
        if part.swarm.have.complete and not part.origin:
            return 0
        return self._neighbours - len(part.swarm.neighbours) + part.swarm.shunned_count


def _is_joined(peer: KnownPeer, part: Participation, found_count: int) -> bool:
    """Whether a named peer that is linked gets a Join now. While a plan reaches all, few do."""
    if peer.seed or _is_needed(peer, part):
        return True
    if part.plans_alone and part.listed:
        return len(part.joined) + found_count < ORIGIN_JOINS_MAX
    return not part.is_selective


def _is_strained(part: Participation) -> bool:
    """Whether further handshakes would take the time of chunks."""
    return part.swarm.silence_s > RECHECK_S and len(part.swarm.neighbours) >= PLANNED_NEIGHBOURS


def _identify(peers: Sequence[KnownPeer], linked: Mapping[PeerId, OpenLink]) -> None:
    """Give each peer the id of the node that is linked at its address. A link that this node has
    dialled counts for more than the id that a source has named, which may be that of a lost data
    folder: another dial would only replace that link. Others may share their address by NAT."""
    unlinked = [peer for peer in peers if peer.id not in linked]
    links = linked.items() if unlinked else ()
    by_address = {(link.host, link.port): other for other, link in links}
    for peer in unlinked:
        other = by_address.get((peer.host, peer.port))
        if other is not None and (not peer.id or linked[other].dialled):
            peer.id = other


def _is_needed(peer: KnownPeer, part: Participation | None) -> bool:
    """Whether a peer is dialled however many neighbours there are: a plan names it, or it fills
    this origin."""
    return peer.source == PLAN or (part is not None and part.is_filled_from((peer.host, peer.port)))
