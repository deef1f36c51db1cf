"""Fleets whose origin sends chunks out while it still receives them.

Time counts from the moment at which the origin has the manifest and nothing else. These classes do
what the agents of the product do: they answer invitations, name peers and give the name.
"""

from __future__ import annotations

from strew.content.bitfield import Bitfield
from strew.discovery.announce.protocol import Peer
from strew.node import Node, Obtain, PeersNamed
from strew.protocol.messages import (
    BecameOrigin,
    ChunksFound,
    ChunksWanted,
    Completed,
    Invited,
    NoticeChanged,
    Opened,
    StateChanged,
    swarm_key_of,
)
from strew_experiments.sim.fleet import ARTIFACT, FINISH_S, PORT, REFERENCE, SimFleet
from strew_experiments.sim.network import Host
from strew_experiments.sim.peers import Services, SimPeer

KEY = swarm_key_of(ARTIFACT)

NOTICE = bytes(400)
"""As long as a signed notice."""

TAKEOVER_S = 0.05
"""From the end of a reader's process until another machine reads on. The wait for the lease
(strew.mirrors.coordination.leases.SUSPECT_S) is not simulated; `strew lab --kill reader` includes
it."""


class FillingFleet(SimFleet):
    """What uploads and mirrors share. `source` is the machine that fills the origin."""

    def __post_init__(self) -> None:
        super().__post_init__()
        rate = self.config.rate_bytes_per_s * self.config.source_ratio
        self.source: Host = self.network.host(rate, rate)

    def _services(self) -> Services:
        return {**super()._services(), Invited: self._invited}

    def _invited(self, peer: SimPeer, action: Invited) -> None:
        self.manifests.fetch(peer, action.address)


class UploadFleet(FillingFleet):
    """A publisher uploads to the origin. Machines learn of it by the notice, and are done when they
    have all chunks and the name."""

    def __post_init__(self) -> None:
        super().__post_init__()
        identity = self._identity(self.source)
        me = identity.member
        node = Node(me.id, identity.rng, self.world.now, port=PORT, host=me.host)
        self.publisher = SimPeer(self._shared, node, self.source, (me.host, PORT))
        self._shared.peers[self.publisher.address] = self.publisher
        self._has_name: set[SimPeer] = set()

    def _services(self) -> Services:
        return {**super()._services(), Obtain: self._obtain}

    def publish(self) -> None:
        """The upload begins. The tracker, if there is one, knows who follows the name."""
        self.tracker.published = True
        chunks = len(self.lengths)
        self.publisher.handle(Opened(ARTIFACT, self.lengths, Bitfield.full(chunks)))
        opened = Opened(
            ARTIFACT,
            self.lengths,
            Bitfield(chunks),
            origin=True,
            sources=(self.publisher.address,),
            notice=NOTICE,
            reference=REFERENCE,
        )
        self.origin.handle(opened)
        if not self.config.trackerless:
            followers = tuple(_named(peer) for peer in self.peers if peer.started_s <= 0.0)
            self.origin.handle(PeersNamed(ARTIFACT, followers))

    def _open(self, peer: SimPeer, have: Bitfield, *, origin: bool = False) -> None:
        notice, reference = (b"", "") if peer in self._has_name else (NOTICE, REFERENCE)
        peer.handle(Opened(ARTIFACT, self.lengths, have, notice=notice, reference=reference))

    def _completed(self, peer: SimPeer, action: Completed) -> None:
        if peer is self.origin:
            self.world.at(self.world.now + FINISH_S, self._uploaded)
        elif peer in self._has_name:
            super()._completed(peer, action)

    def _uploaded(self) -> None:
        self.origin.handle(StateChanged(ARTIFACT, "seeding"))
        self.origin.handle(NoticeChanged(ARTIFACT))
        self._name_when_announced()

    def _name_when_announced(self) -> None:
        if self.config.trackerless or self.tracker.has_seed(ARTIFACT):
            self._give_name()
        else:
            self.world.at(self.world.now + FINISH_S, self._name_when_announced)

    def _obtain(self, peer: SimPeer, action: Obtain) -> None:
        if peer in self._has_name or peer is self.origin:
            return
        self._has_name.add(peer)
        part = peer.node.participations.get(KEY)
        if part is None:
            self.manifests.obtain(peer, action)
            return
        self.world.at(self.world.now, peer.handle, NoticeChanged(ARTIFACT))
        if part.swarm.have.complete:
            self._completed(peer, Completed(KEY))


class MirrorFleet(FillingFleet):
    """The origin reads a source outside the fleet, in order. A program on each machine asks for the
    content as soon as the machine runs, and reads it in order. The swarm is unlisted: each machine
    is told who came before it."""

    def __post_init__(self) -> None:
        super().__post_init__()
        self.reader = self.origin
        self.holes = Bitfield(len(self.lengths))
        """Chunks that are read and not spread."""
        self._participants = [_named(self.origin)]

    def publish(self) -> None:
        """The origin begins to read."""
        self.tracker.published = True
        self.origin.handle(
            Opened(ARTIFACT, self.lengths, Bitfield(len(self.lengths)), True, listed=False)
        )
        self._read(self.origin, 0)
        for peer in self.peers:
            self.world.at(peer.started_s, self._ask, peer)

    def _ask(self, peer: SimPeer) -> None:
        self.manifests.fetch(peer, self.reader.address)

    def _open(self, peer: SimPeer, have: Bitfield, *, origin: bool = False) -> None:
        peer.handle(Opened(ARTIFACT, self.lengths, have, listed=False))
        peer.handle(ChunksWanted(KEY, (0,)))
        others = self._participants[1:][-self.config.neighbours :]
        peer.handle(PeersNamed(ARTIFACT, (_named(self.reader), *others)))
        self._participants.append(_named(peer))

    def _read(self, reader: SimPeer, index: int) -> None:
        """The source sends this chunk and all that follow."""
        if index < len(self.lengths) and reader.alive:
            length_bytes = self.lengths[index]
            self.network.start(
                self.source, reader.host, length_bytes, lambda flow: self._was_read(reader, index)
            )

    def _was_read(self, reader: SimPeer, index: int) -> None:
        if index not in self.holes:
            self.world.at(self.world.now, reader.handle, ChunksFound(KEY, (index,)))
        self._read(reader, index + 1)

    def replace_reader(self, successor: SimPeer) -> None:
        """The origin has died: this machine goes on, from the first chunk that no machine has."""
        self.world.at(self.world.now + TAKEOVER_S, self._take_over, successor)

    def _take_over(self, successor: SimPeer) -> None:
        together = Bitfield(len(self.lengths))
        for peer in self.peers:
            for part in peer.node.participations.values():
                together.include(part.swarm.have.bits)
        self.reader = successor
        successor.count_anew()
        successor.handle(BecameOrigin(ARTIFACT))
        successor.handle(PeersNamed(ARTIFACT, tuple(self._participants[1:])))
        self._read(successor, next(together.missing(), len(self.lengths)))

    def _completed(self, peer: SimPeer, action: Completed) -> None:
        if peer is not self.origin:
            super()._completed(peer, action)

    @property
    def sent_by_origin_bytes(self) -> int:
        """Payload that the origin sent, and that its successor began to send after it took over."""
        return sum(peer.sent_bytes for peer in {self.origin, self.reader})


class SparseMirrorFleet(MirrorFleet):
    """The chunks that the previous version has are holes. A machine is done when it has all others,
    among which is the last one."""

    def __post_init__(self) -> None:
        super().__post_init__()
        self.holes = self._unchanged.copy()
        self.holes.discard(len(self.lengths) - 1)
        for peer in self.peers:
            peer.on_stored = self._stored

    def _stored(self, peer: SimPeer) -> None:
        if peer.node.participations[KEY].swarm.have.count + self.holes.count == len(self.lengths):
            self._completed(peer, Completed(KEY))


def _named(peer: SimPeer) -> Peer:
    return Peer(peer.id, *peer.address, peer.node.zone)
