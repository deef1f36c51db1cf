"""Fleet: an origin with its tracker and N machines in a virtual network.

Time counts from the publication. Before it every machine has joined: it has announced itself and
follows the name. What a machine needs from then on (the event, its announce, the manifest, its
connections) takes time.

A fleet that gossips, with or without a tracker, starts `GATHER_S` earlier: its members know each
other, but have to join the hash table and to settle.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from strew.content.bitfield import Bitfield
from strew.content.chunker import MAX_OVER_AVERAGE, MIN_UNDER_AVERAGE, NORMALIZATION, params_for
from strew.content.digest import ArtifactId
from strew.discovery.announce.announcer import Nudge, SendAnnounce
from strew.discovery.announce.protocol import spread_of
from strew.discovery.announce.records import ArtifactFacts
from strew.discovery.gossip.exchange import AnswerExchange, Exchange
from strew.discovery.gossip.protocol import Member
from strew.node import Node, Obtain, Published, PublishedHere
from strew.node.dialling import NEIGHBOURS_DEFAULT
from strew.protocol.messages import Completed, Opened, PeerId, SendDatagram, StateChanged
from strew.protocol.publication import Publication
from strew.swarm.state.slots import SLOTS_DEFAULT
from strew_experiments.sim.datagrams import Datagrams
from strew_experiments.sim.manifests import Manifests, manifest_bytes_of
from strew_experiments.sim.network import Host, Network
from strew_experiments.sim.peers import DONE, Services, Shared, SimPeer
from strew_experiments.sim.processor import Costs
from strew_experiments.sim.topology import Sites, Topology, racks_topology, sites_topology
from strew_experiments.sim.tracker import ADDRESS, EPOCH_S, FEED_S, SimTracker
from strew_experiments.sim.world import World

ARTIFACT = ArtifactId("blake3:" + "5" * 64)
REFERENCE = "sim:input"
FOLLOWS = ("sim:*",)
PORT = 7301
MS_PER_S = 1000

GATHER_S = 20.0
"""Until a fleet that gossips has settled: all members have heard of each other and every routing
table is filled. Lower: that still goes on during the transfer."""

OPEN_S = 0.003
"""A store opens an artifact: the part file and its index."""

FINISH_S = 0.01
"""From the last chunk to the visible file: the rest of fsync, and a rename."""


MEAN_OVER_AVERAGE = 1.08
"""Mean length of chunks over the average they are cut with (measured, strew.content.chunker)."""

CHANGED_RATIO = 0.2
"""Share of a file's bytes that its previous version does not have."""

RARER = 2.0**NORMALIZATION
"""Below the average length cuts are this many times rarer than once in an average, above it this
many times more frequent."""


def chunks_of(size_bytes: int) -> int:
    """Into about how many chunks the product cuts a file of this size."""
    average_bytes = params_for(size_bytes).average_bytes
    return max(1, round(size_bytes / (MEAN_OVER_AVERAGE * average_bytes)))


def chunk_lengths(size_bytes: int, chunks: int, rng: random.Random) -> list[int]:
    """Lengths in bytes that add up to the size, as FastCDC cuts random bytes (Xia et al., IEEE TPDS
    2020, section 3.5)."""
    weights = [_length(rng) for _ in range(chunks)]
    scale = size_bytes / sum(weights)
    lengths = [max(1, int(weight * scale)) for weight in weights]
    lengths[-1] += size_bytes - sum(lengths)
    return lengths


def _length(rng: random.Random) -> float:
    """One length, in averages."""
    length = 1.0 / MIN_UNDER_AVERAGE + rng.expovariate(1.0 / RARER)
    if length > 1.0:
        length = 1.0 + rng.expovariate(RARER)
    return min(length, MAX_OVER_AVERAGE)


def unchanged_chunks(lengths: Sequence[int], rng: random.Random) -> Bitfield:
    """The chunks that the previous version has too: random ones, as long as `CHANGED_RATIO` of the
    bytes is left."""
    unchanged = Bitfield(len(lengths))
    room_bytes = (1.0 - CHANGED_RATIO) * sum(lengths)
    for index in rng.sample(range(len(lengths)), len(lengths)):
        if lengths[index] <= room_bytes:
            room_bytes -= lengths[index]
            unchanged.add(index)
    return unchanged


@dataclass(frozen=True, kw_only=True)
class SimConfig:
    """What is simulated. Rates are payload in bytes/s, each way; ratios are of
    `rate_bytes_per_s`."""

    nodes: int = 200
    size_bytes: int = 10**9
    chunks: int = 1000
    rate_bytes_per_s: float = 125e6
    origin_ratio: float = 1.0
    latency_s: float = 0.0001
    seed: int = 1
    racks: int = 1
    rack_ratio: float = 4.0
    """Oversubscription: what the machines of a rack could send over what its link to the core
    carries."""
    slots: int = SLOTS_DEFAULT
    neighbours: int = NEIGHBOURS_DEFAULT
    limit_s: float = 0.0
    """Timeout of a run in virtual seconds; 0 for what a single server would need."""
    trackerless: bool = False
    """No tracker: machines find each other and the artifact by gossip and the hash table."""
    gossip: bool = False
    """Gossip in addition to the tracker; without a tracker there always is."""
    loss: float = 0.0
    """Share of datagrams that is lost. TCP resends what connections lose."""
    source_ratio: float = 1.0
    """Rate of the publisher or source that fills the origin (sim.filling)."""
    sites: Sites = field(default_factory=Sites)
    """A network of sites, instead of `racks`."""
    processor: Costs = field(default_factory=Costs)

    @property
    def gossips(self) -> bool:
        """Whether there are datagrams at all."""
        return self.trackerless or self.gossip

    @property
    def rack_bytes_per_s(self) -> float:
        """Rate of the link to the core of each of `racks`."""
        return self.rate_bytes_per_s * self.nodes / self.racks / self.rack_ratio

    def topology(self) -> Topology:
        """The zones and their links, unused."""
        if self.sites.shape:
            return sites_topology(self.sites, self.rate_bytes_per_s, self.latency_s)
        if self.racks > 1:
            return racks_topology(self.racks, self.rack_bytes_per_s, self.latency_s)
        return Topology(self.latency_s)

    def machines(self) -> list[Machine]:
        """Equal machines, divided evenly among the racks, in the order in which they join."""
        sites = self.sites
        if not sites.shape:
            return [Machine(rack=number % self.racks) for number in range(self.nodes)]
        racks = [number * sites.racks // self.nodes for number in range(self.nodes)]
        return [Machine(rack=rack) for rack in sorted(racks, key=sites.turn_of)]


@dataclass
class Machine:
    """How one machine differs from the others: set by scenarios before the fleet is made."""

    up_ratio: float = 1.0
    down_ratio: float = 1.0
    starts_s: float = 0.0
    rack: int = 0
    """Its zone on the lowest level, counted through all sites."""
    corrupts: bool = False
    stalled: bool = False
    cut_off: bool = False
    cold: bool = False
    """It knows only the origin's address when it starts."""
    has_old_version: bool = False
    """It starts with the chunks that did not change (`unchanged_chunks`)."""


@dataclass(frozen=True, slots=True)
class _Identity:
    """A machine before its node exists."""

    host: Host
    member: Member
    rng: random.Random


@dataclass
class SimFleet:
    """`spread` publishes the artifact and lets time pass until all machines are done."""

    config: SimConfig
    machines: Sequence[Machine] = ()
    done: int = 0
    on_done: Callable[[SimPeer], None] | None = None
    peers: list[SimPeer] = field(default_factory=list)

    def __post_init__(self) -> None:
        config = self.config
        self.world = World(config.seed)
        rate = config.rate_bytes_per_s
        machines = self.machines or config.machines()
        self.machines = machines
        self.network = Network(self.world, config.latency_s, config.topology())
        self.datagrams = Datagrams(self.world, self.network, config.loss)
        if config.gossips:
            self.world.now = -GATHER_S
        self.lengths = chunk_lengths(config.size_bytes, config.chunks, self.world.rng)
        self._unchanged = unchanged_chunks(self.lengths, random.Random(config.seed))
        self._shared = Shared(self.network, self.lengths, config.processor)
        up = rate * config.origin_ratio
        origin = self._identity(self.network.host(up, up, 0))
        self.tracker = SimTracker(self.world, self.network, origin.host)
        self.tracker.alive = not config.trackerless
        self.manifests = Manifests(
            self.world,
            self.network,
            ARTIFACT,
            manifest_bytes_of(len(self.lengths)),
            None if config.trackerless else origin.host,
            self._shared.peers,
            self._located,
        )
        self._shared.services.update(self._services())
        identities = []
        for machine in machines:
            up, down = rate * machine.up_ratio, rate * machine.down_ratio
            identities.append(self._identity(self.network.host(up, down, machine.rack)))
        pairs = list(zip(machines, identities, strict=True))
        self._known = [origin.member]
        self._known += [identity.member for machine, identity in pairs if machine.starts_s <= 0.0]
        self.origin = self._peer(origin, Machine())
        self.tracker.own(self.origin)
        for machine, identity in pairs:
            peer = self._peer(identity, machine)
            peer.corrupts, peer.stalled = machine.corrupts, machine.stalled
            peer.started_s = machine.starts_s
            self.peers.append(peer)
        self.wanted = sum(not (m.corrupts or m.stalled) for m in machines)

    def _services(self) -> Services:
        return {
            Completed: self._completed,
            SendAnnounce: self.tracker.announce,
            Obtain: self.manifests.obtain,
            SendDatagram: self.datagrams.send,
            Exchange: self.datagrams.exchange,
            AnswerExchange: self.datagrams.answer,
        }

    def _identity(self, host: Host) -> _Identity:
        number, knows_zone = host.number, self.config.sites.zones
        has_zone = knows_zone == "all" or (knows_zone == "all but origin" and number > 0)
        network = (number >> 16 | self.config.sites.site_of(host.rack) << 1) & 255
        member = Member(
            PeerId(f"{self.world.rng.getrandbits(128):032x}"),
            f"10.{network}.{number >> 8 & 255}.{number & 255}",
            PORT,
            self.network.topology.name_of(host.rack) if has_zone else "",
            FOLLOWS,
            round(EPOCH_S * MS_PER_S),
        )
        return _Identity(host, member, random.Random(self.world.rng.getrandbits(64)))

    def _peer(self, identity: _Identity, machine: Machine) -> SimPeer:
        config, me = self.config, identity.member
        origin = self._known[0]
        node = Node(
            me.id,
            identity.rng,
            machine.starts_s if config.gossips and machine.starts_s > 0.0 else self.world.now,
            zone=me.zone,
            port=PORT,
            host=me.host,
            follows=FOLLOWS,
            trackers=() if config.trackerless else (ADDRESS,),
            slots=config.slots,
            neighbours=config.neighbours,
            limited=identity.host.number != 0,
            seeds=((origin.host, origin.port),) if config.gossips else None,
            reached_at=me.host,
            incarnation=me.incarnation,
            known=() if machine.cold else self._known,
        )
        is_behind_nat = config.sites.nat and config.sites.site_of(identity.host.rack) > 0
        node.is_confined = lambda: is_behind_nat  # a real node learns it from its seeds
        peer = SimPeer(self._shared, node, identity.host, (me.host, PORT))
        self._shared.peers[peer.address] = peer
        self.datagrams.listen(peer)
        return peer

    # --- the transfer ----------------------------------------------------------------------------

    def spread(self) -> None:
        """Publish at time 0 and run until every machine that can finish is done."""
        self.gather()
        if self.config.gossips:
            self.world.at(0.0, self.publish)
        else:
            self.publish()
        self.world.run(self._finished, self.config.limit_s or self._default_limit_s())

    def _default_limit_s(self) -> float:
        """A minute more than twice the time of a single server behind the slowest link, with one
        core."""
        config = self.config
        rates = [config.rate_bytes_per_s * min(1.0, config.origin_ratio, config.source_ratio)]
        if config.sites.shape:
            rates += [zone.bytes_per_s for zone in self.network.topology.zones]
            rates.append(config.sites.connection_bytes_per_s)
        work_s = config.processor.serial_s(config.size_bytes, config.chunks)
        return 60.0 + 2.0 * config.nodes * (config.size_bytes / min(rates) + work_s)

    def gather(self) -> None:
        """Let every machine join at its time."""
        for peer in (self.origin, *self.peers):
            if peer.started_s <= 0.0:
                self._arrive(peer)
            else:
                self.world.at(peer.started_s, self._arrive, peer)

    def publish(self) -> None:
        """The origin opens the artifact and publishes it under a name."""
        self._open(self.origin, Bitfield.full(len(self.lengths)), origin=True)
        self._give_name()

    def _give_name(self) -> None:
        """The origin has everything, and the machines hear of the name."""
        publication = self._named()
        if self.config.gossips:
            self.origin.handle(PublishedHere(publication))
        if self.config.trackerless:
            return
        self.origin.handle(Nudge())
        present = [p for p in self.peers if p.started_s <= 0.0]
        spread_s = spread_of(len(present) + 1)
        self.world.rng.shuffle(present)
        present.sort(key=lambda peer: self.config.sites.turn_of(peer.host.rack))
        for place, peer in enumerate(present):
            notified_s = self.network.route(self.origin.host, peer.host).latency_s + place * FEED_S
            self.world.at(notified_s, peer.handle, Published(publication, spread_s))

    def _named(self) -> Publication:
        """The publication, made by the tracker or, without one, by the origin."""
        size_bytes, chunks = self.config.size_bytes, len(self.lengths)
        if not self.config.trackerless:
            facts = ArtifactFacts(
                ARTIFACT, "input", False, size_bytes, chunks, manifest_bytes_of(chunks), EPOCH_S
            )
            return self.tracker.publish(REFERENCE, facts)
        return self.publication

    @property
    def publication(self) -> Publication:
        """The publication as the origin makes it, where there is no tracker."""
        return Publication(
            reference=REFERENCE,
            artifact=ARTIFACT,
            version=round(EPOCH_S * MS_PER_S),
            size_bytes=self.config.size_bytes,
            chunk_count=len(self.lengths),
            published_s=EPOCH_S,
            name="input",
        )

    def _finished(self) -> bool:
        return self.done >= self.wanted

    def _arrive(self, peer: SimPeer) -> None:
        """It announces itself; before the publication that takes no time."""
        peer.carry_out(peer.node.join_fleet(self.world.now))

    def _located(self, peer: SimPeer) -> None:
        """It has the manifest."""
        has_old_version = self.machines[peer.host.number - 1].has_old_version
        have = self._unchanged.copy() if has_old_version else Bitfield(len(self.lengths))
        self.world.at(self.world.now + OPEN_S, self._open, peer, have)

    def _open(self, peer: SimPeer, have: Bitfield, *, origin: bool = False) -> None:
        peer.handle(Opened(ARTIFACT, self.lengths, have, origin))

    def _completed(self, peer: SimPeer, _action: Completed) -> None:
        self.world.at(self.world.now + FINISH_S, self._visible, peer)

    def _visible(self, peer: SimPeer) -> None:
        if not peer.alive or peer.done_s is not None:
            return
        peer.done_s = self.world.now
        self.world.trace(DONE, peer.host.number, 0, 0)
        if not (peer.corrupts or peer.stalled):
            self.done += 1
        peer.handle(StateChanged(ARTIFACT, "seeding"))
        if self.on_done is not None:
            self.on_done(peer)

    def kill(self, peer: SimPeer, *, machine: bool = False) -> None:
        """End a process, or the whole machine; the run does not wait for it any more."""
        if not peer.alive:
            return
        if peer.done_s is None and peer is not self.origin and not (peer.corrupts or peer.stalled):
            self.wanted -= 1
        peer.kill(machine=machine)

    @property
    def sent_by_origin_bytes(self) -> int:
        """Payload that the origin sent."""
        return self.origin.sent_bytes

    @property
    def times_s(self) -> list[float]:
        """When each machine that is done was done, in the order of the machines."""
        return [p.done_s for p in self.peers if p.done_s is not None]
