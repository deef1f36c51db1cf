"""One machine: its swarms, its links to peers, and its sources of peers.

A node takes part in any number of swarms over one link to each peer. It joins and leaves swarms,
passes events to them, and bans peers. `Discovery` finds its peers, and reports to trackers and
gossip what it has. The agent and the simulator run the same class.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Collection, Sequence
from typing import Any, get_args

from strew.content.bitfield import Bitfield
from strew.content.digest import ArtifactId
from strew.discovery.gossip.gossip import Gossip
from strew.discovery.gossip.protocol import Member
from strew.errors import ProtocolError
from strew.node.bans import IDLE, ONLY_SOURCE, USUAL
from strew.node.dialling import NEIGHBOURS_DEFAULT
from strew.node.discovery import DISCOVERY_EVENTS, Discovery, JoinPeer, PlanWith
from strew.node.mesh import SAMPLED, SUCCESSORS
from strew.node.participation import Participation
from strew.node.peers import Address, PeerBook
from strew.node.pending import SourceNamed
from strew.node.sources import PeerSources
from strew.protocol.gateways import InletIsSlow, OriginWanted
from strew.protocol.hidden import NewName
from strew.protocol.messages import (
    Action,
    Ban,
    Banned,
    BecameOrigin,
    ChunkArriving,
    ChunkEvent,
    ChunkSent,
    ChunkStored,
    Closed,
    Completed,
    DialFailed,
    Discard,
    Disconnect,
    Distance,
    DistanceChanged,
    Drop,
    Event,
    Join,
    Leave,
    Leaving,
    LinkLost,
    LinkUp,
    Meet,
    MessageReceived,
    NeighbourJoined,
    NeighbourLeft,
    NoticeChanged,
    Opened,
    PeerFault,
    PeerId,
    Retiring,
    Role,
    RoundTripFell,
    Send,
    SourceFound,
    StateChanged,
    Tick,
    Voided,
    Withheld,
    swarm_key_of,
)
from strew.protocol.packing import BasesKnown
from strew.protocol.publication import Admits, admit_all
from strew.protocol.resting import Rest
from strew.protocol.sites import Sites
from strew.protocol.zones import canonical
from strew.swarm.pull.pull import CREDIT_DEFAULT, STALL_DEFAULT_S
from strew.swarm.state.slots import SLOTS_DEFAULT, UploadSlots
from strew.swarm.swarm import Swarm

LINKS_MAX = 512
"""Links that other nodes may open."""

DIALLED_MAX = 128
"""Links that this node may open beyond `LINKS_MAX`. A node must reach its children in a plan,
however many others are connected."""

IDLE_LINKS_MAX, IDLE_AFTER_S = 64, 10.0
"""Links kept although neither side lacks anything: the next push begins sooner. A new link is not
idle before this time, because its peer may be about to join a swarm."""

SPARE_LINKS_MAX = 4
"""In a large fleet: the idle links within its site that a node has dialled, and keeps beside those
of the mesh. Others are left from earlier pushes, or from when the fleet was small."""

FIRST_JOINS = 4
"""The linked peers that a node joins while it relies on a plan. They get the manifest from it."""

_BAN_FOR = {PeerFault.TOO_SLOW: Ban.STALLED, PeerFault.BREACH: Ban.BREACH}
"""Bans for peers whose link ended by their own fault."""

_HANDLED_HERE = frozenset((Meet, Drop, InletIsSlow, OriginWanted, Completed))
"""Actions of swarms that the node handles. It passes on all others."""


class Node:
    """One machine. `follows` and `trackers` are what the user configured; `now` the start.

    `host` is this node's address for trackers; by default the one that they see. `reached_at` is
    its address for members. `incarnation` must grow from one run of the node to the next. `admits`
    says which publications are trusted. With `keeps_mesh` it makes links for later publications.
    `seeds`, `is_member`, `has_dht` and `known`: see strew.node.sources.
    """

    def __init__(
        self,
        me: PeerId,
        rng: random.Random,
        now: float,
        *,
        zone: str = "",
        port: int = 0,
        host: str = "",
        follows: Sequence[str] = (),
        trackers: Sequence[str] = (),
        slots: int = SLOTS_DEFAULT,
        credit: int = CREDIT_DEFAULT,
        stall_s: float = STALL_DEFAULT_S,
        neighbours: int = NEIGHBOURS_DEFAULT,
        limited: bool = True,
        seeds: Sequence[tuple[str, int]] | None = None,
        is_member: bool = True,
        has_dht: bool = True,
        keeps_mesh: bool = True,
        reached_at: str = "",
        incarnation: int = 0,
        known: Sequence[Member] = (),
        admits: Admits = admit_all,
    ) -> None:
        self.me = me
        self.zone = zone
        self.sites = Sites(canonical(zone))
        """Which peers are in other sites; to be read only."""
        self.is_confined: Callable[[], bool] = lambda: False
        """Whether a setting or a tunnel limits this node's links to other sites."""
        self.participations: dict[int, Participation] = {}
        self._undecided: dict[int, None] = {}
        """Swarms to which an event was passed since the last `decide`."""
        self._ticking: dict[int, None] = {}
        """Swarms that have a deadline: of a thousand, few are busy."""
        self._rng = rng
        self.slots = UploadSlots(slots)
        self._credit = credit
        self._stall_s = stall_s
        sources = PeerSources(
            Member(me, reached_at or host, port, zone, tuple(follows), incarnation),
            rng,
            now,
            host=host,
            trackers=trackers,
            limited=limited,
            seeds=seeds,
            is_member=is_member,
            has_dht=has_dht,
            known=known,
            admits=admits,
        )
        self._discovery = Discovery(
            me, rng, sources, neighbours, admits, self.sites, keeps_mesh=keeps_mesh
        )
        self._discovery_due_s: float | None = None
        """The last result of `Discovery.deadline`, which is too slow to call for each chunk."""
        self.needs_decision = True
        """Whether `decide` must follow the last event."""
        self._out: list[Action] = []
        self._out_last: list[Action] = []
        """The actions of `Discovery`. They follow those of the swarms, which are more urgent."""
        self._frequent: dict[type, Callable[[Any, float], None]] = {
            **dict.fromkeys(get_args(ChunkEvent), self._on_chunk),
            **dict.fromkeys((ChunkArriving, ChunkStored, ChunkSent), self._on_payload),
            MessageReceived: self._on_message,
            BasesKnown: lambda known, now: self._to_swarm(known.swarm, known, now),
            Tick: self._on_tick,
        }

    # --- events in, actions out ------------------------------------------------------------------

    def handle(self, event: Event, now: float) -> list[Action]:
        """Apply an event. Returns what must be done at once, in order. `decide` must follow if
        `needs_decision` says so, once for all events that came together."""
        self._out, self.needs_decision = [], True
        self._frequent.get(type(event), self._on_other)(event, now)
        return self._take()

    def decide(self, now: float) -> list[Action]:
        """What to send and to request, after all events so far."""
        self._out = []
        undecided, self._undecided = self._undecided, {}
        for key in undecided:
            part = self.participations.get(key)
            if part is not None:
                self._pass_on(key, part.swarm.decide(now), now)
                self._note_deadline(key, part)
        return self._take()

    def _take(self) -> list[Action]:
        if self._out_last:
            self._out += self._out_last
            self._out_last.clear()
        return self._out

    def _from_discovery(self, actions: list[Action], now: float) -> None:
        """Do what `Discovery` returned, or pass it on."""
        for action in actions:
            if type(action) is JoinPeer:
                self._join(action.swarm, action.peer, now)
            elif type(action) is PlanWith:
                near_only = self._is_apart(action.swarm, now)
                members = self.sites.placed(action.event.members, near_only=near_only)
                self._to_swarm(action.swarm, members, now)
            else:
                self._out_last.append(action)

    def _is_apart(self, key: int, now: float) -> bool:
        """Whether no stream of a swarm may pass between this site and another."""
        gossip = self.gossip
        return (
            self.is_confined()
            or key in self.slots.background
            or self.sites.is_slow(now)
            or bool(gossip is not None and gossip.me.nat)
        )

    def _from_sites(self, actions: list[Action], now: float) -> None:
        """Pass on what `Sites` returned, and tell the swarms of links that are far or near now."""
        self._out += actions
        for peer in [action.peer for action in actions if type(action) is DistanceChanged]:
            for key, part in self.participations.items():
                self._on_moved(key, part, peer, now)

    def _on_moved(self, key: int, part: Participation, peer: PeerId, now: float) -> None:
        neighbour = part.swarm.neighbours.get(peer)
        if neighbour is not None:
            joined = NeighbourJoined(
                peer,
                neighbour.have,
                neighbour.zone,
                neighbour.publishes,
                neighbour.fit,
                is_apart=neighbour.is_apart,
            )
            self._meet(key, joined, now)

    def _on_other(self, event: Event, now: float) -> None:
        match event:
            case LinkUp():
                self._on_link(event, now)
            case RoundTripFell():
                self._from_sites(self.sites.on_round_trip(event.peer, event.rtt_s, now), now)
            case LinkLost():
                self._on_lost(event, now)
            case Opened():
                self._on_opened(event, now)
            case BecameOrigin() | NoticeChanged() | SourceNamed():
                self._on_change(event, now)
            case StateChanged():
                self._from_discovery(self._discovery.on_state(event, now), now)
            case Withheld():
                self._from_discovery(self._discovery.on_withheld(event, now), now)
            case Closed():
                self._on_closed(event, now)
            case Retiring():
                for key in list(self.participations):
                    self._to_swarm(key, event, now)
            case Leaving():
                self._from_discovery(self._discovery.report(now, leaving=True), now)
            case _ if isinstance(event, DISCOVERY_EVENTS):
                self._from_discovery(self._discovery.handle(event, now), now)
                for key in list(self._ticking) if type(event) is DialFailed else ():
                    self._to_swarm(key, event, now)
            case _:
                raise AssertionError(f"not an event for a node: {type(event).__name__}")
        self._look_ahead()

    @property
    def owed(self) -> int:
        """The number of chunks that only this node has and that a neighbour could take."""
        return sum(part.swarm.owed for part in self.participations.values())

    def is_hidden(self, peer: PeerId) -> bool:
        """Whether a linked peer is behind the NAT of another site, so that only its link reaches
        it."""
        return self.sites.is_far(peer) and self._discovery.is_behind_nat(peer)

    def joined_early(self, key: int) -> list[PeerId]:
        """The linked peers that have joined a swarm which this node is not in yet."""
        return [peer for peer, link in self._discovery.links.items() if key in link.early_joins]

    @property
    def book(self) -> PeerBook:
        """The peers that this node knows; to be read only."""
        return self._discovery.book

    @property
    def gossip(self) -> Gossip | None:
        """What this node knows by gossip; to be read only."""
        return self._discovery.sources.gossip

    @property
    def lookups(self) -> tuple[int, float]:
        """See `PeerSources.lookups`."""
        return self._discovery.sources.lookups

    def deadline(self) -> float | None:
        """When the node wants its next `Tick`."""
        due_s = self._discovery_due_s
        for key in self._ticking:
            swarm_due_s = self.participations[key].swarm.deadline()
            if swarm_due_s is not None and (due_s is None or swarm_due_s < due_s):
                due_s = swarm_due_s
        return due_s

    def _look_ahead(self) -> None:
        """Find out when anything but a swarm is due. Chunks and most messages do not change it."""
        self._discovery_due_s = self._discovery.deadline()

    def snapshot(self, now: float, only: ArtifactId | None = None) -> dict[str, Any]:
        """Plain data for status and dashboard, with all swarms or `only` that of an artifact."""
        parts = self.participations
        return {
            "id": self.me,
            "zone": self.zone,
            "links": len(self._discovery.links),
            **(self._discovery.sources.snapshot(now) if only is None else {}),
            "bans": self.book.bans(now),
            "swarms": {
                p.artifact: {"state": p.state, "reason": p.reason, **p.swarm.snapshot()}
                for p in filter(None, [parts.get(swarm_key_of(only))] if only else parts.values())
            },
            "inactive": {
                holding.artifact: {"state": holding.state, "reason": holding.reason}
                for holding in self._discovery.inactive()
            },
        }

    def join_fleet(self, now: float) -> list[Action]:
        """Announce this node. To be called once, when its port is open."""
        self._out = []
        self._from_discovery(self._discovery.report(now, urgent=True), now)
        self._look_ahead()
        return self._take()

    # --- time ------------------------------------------------------------------------------------

    def _on_tick(self, event: Tick, now: float) -> None:
        """Pass a tick to the swarms that are due, and to discovery if it is. Swarms need many ticks
        a second, everything else a few."""
        for key in list(self._ticking):
            due = self.participations[key].swarm.deadline()
            if due is not None and due <= now:
                self._to_swarm(key, event, now)
        if self._discovery_due_s is not None and self._discovery_due_s <= now:
            self._close_idle(now)
            self._from_discovery(self._discovery.tick(now), now)
            self._look_ahead()

    def _close_idle(self, now: float) -> None:
        """Close idle links beyond the limit."""
        links = self._discovery.links
        surplus = len(links) - len(self._discovery.sponsored) - IDLE_LINKS_MAX
        spare = self._spare_links()
        if surplus <= 0 and not spare:
            return
        busy = {peer for peer, link in links.items() if link.since_s > now - IDLE_AFTER_S}
        busy.update(filter(self._discovery.keeps_link, links))
        for part in self.participations.values():
            if part.opened_s > now - IDLE_AFTER_S:  # these may be about to answer
                busy.update(part.joined)
            for peer, neighbour in part.swarm.neighbours.items():
                if not (part.swarm.have.complete and neighbour.have.complete):
                    busy.add(peer)
        idle = [peer for peer in links if peer not in busy]
        for number, peer in enumerate(idle):
            if number < surplus or peer in spare:
                self._out.append(Disconnect(peer, "idle"))

    def _spare_links(self) -> list[PeerId]:
        """The links beyond `SPARE_LINKS_MAX`. One that its peer dialled may be in its mesh.
        None is spare during a transfer."""
        discovery = self._discovery
        dialled = [peer for peer, link in discovery.links.items() if link.dialled]
        if (
            self._ticking
            or len(dialled) <= SPARE_LINKS_MAX + SUCCESSORS + SAMPLED
            or not discovery.sample
        ):
            return []
        spare = [p for p in dialled if not (discovery.keeps_link(p) or self.sites.is_far(p))]
        return spare[:-SPARE_LINKS_MAX]

    # --- swarms ----------------------------------------------------------------------------------

    def _on_chunk(self, event: ChunkEvent, now: float) -> None:
        self._to_swarm(event.swarm, event, now)

    def _on_payload(self, event: ChunkArriving | ChunkStored | ChunkSent, now: float) -> None:
        """The runs of a stream are relayed without a decision."""
        key = event.swarm
        part = self.participations.get(key)
        if part is None or event.role != Role.STREAMED or part.settled:
            self._to_swarm(key, event, now)
            return
        self._pass_on(key, part.swarm.handle(event, now), now)
        if part.swarm.relays_alone:
            self.needs_decision = False
        else:
            self._undecided[key] = None

    def _to_swarm(self, key: int, event: Event, now: float) -> None:
        part = self.participations.get(key)
        if part is None:
            if isinstance(event, ChunkArriving):
                self._out.append(Discard(event.peer, event.swarm, event.index))
            return
        self._undecided[key] = part.settled = None
        self._pass_on(key, part.swarm.handle(event, now), now)

    def _note_deadline(self, key: int, part: Participation) -> None:
        """Record whether a swarm has a deadline, after it has decided."""
        if part.swarm.deadline() is None:
            self._ticking.pop(key, None)
        else:
            self._ticking[key] = None

    def _pass_on(self, key: int, actions: list[Action], now: float) -> None:
        for action in actions:
            if type(action) not in _HANDLED_HERE:
                self._out.append(action)
            elif isinstance(action, Meet):
                self._from_discovery(self._discovery.connect_planned(action, now), now)
                self._look_ahead()
            elif isinstance(action, OriginWanted):
                self._from_discovery(self._discovery.connect_trackers(key, now), now)
                self._look_ahead()
            elif isinstance(action, InletIsSlow) and action.is_of_zone:
                self._from_sites(self.sites.set_apart(now), now)
            elif isinstance(action, InletIsSlow):
                self.sites.set_slow(now)
            elif isinstance(action, Drop):
                if self._ban(action.peer, action.ban, action.reason, now):
                    self._out.append(Disconnect(action.peer, action.reason))
            else:
                self._out.append(action)
                self._discovery.on_completed(key)
                self._look_ahead()

    def _on_opened(self, event: Opened, now: float) -> None:
        key = swarm_key_of(event.artifact)
        earlier = self.participations.get(key)
        self._leave(key, now)
        self._from_sites(self.sites.review(now), now)
        swarm = Swarm(
            key,
            self.me,
            event.lengths,
            event.have,
            self.slots,
            random.Random(self._rng.getrandbits(64)),
            zone=canonical(self.zone),
            origin=event.origin,
            fit=not event.only_sources,
            takes_over=not event.listed
            or (earlier is not None and not earlier.origin and earlier.swarm.fit),
            credit=self._credit,
            stall_s=self._stall_s,
        )
        swarm.earlier_traffic = event.traffic
        part = self.participations[key] = Participation(swarm, event, now)
        chosen = self._first_neighbours(part)
        for peer in chosen if part.listed and not part.only_sources else ():
            self._join(key, peer, now)  # before discovery, which would dial others instead
        self._from_discovery(self._discovery.on_opened(part, event, now), now)
        for peer in self._discovery.links:
            early = self._discovery.take_early_join(key, peer)
            was_joined = earlier is not None and peer in earlier.joined
            if early is not None or (peer in chosen if part.listed else was_joined):
                self._join(key, peer, now)
            if early is not None:
                self._admit(key, peer, early, now)
        if not part.listed:
            return
        alone = not swarm.have.complete and not self.book.known.get(key)
        urgent = event.origin or (alone and not event.only_sources)
        self._from_discovery(self._discovery.report(now, urgent=urgent), now)

    def _first_neighbours(self, part: Participation) -> Collection[PeerId]:
        """The linked peers that a listed swarm joins at once. A few suffice if a push has reached
        this node, unless it must find the gateway of a site."""
        links, key = self._discovery.links, part.swarm.key
        if part.swarm.have.complete:
            return ()
        is_pushed = any(self.joined_early(key))
        is_special = part.origin or part.only_sources or any(self.sites.peers(far=True))
        if is_special or not (is_pushed and part.listed) or len(links) <= FIRST_JOINS:
            return links
        part.is_selective = True
        return self._rng.sample(list(links), FIRST_JOINS)

    def _on_change(self, event: BecameOrigin | NoticeChanged | SourceNamed, now: float) -> None:
        """The agent changes something about a swarm, which stays open."""
        key = swarm_key_of(event.artifact)
        part = self.participations.get(key)
        if part is None:
            return
        if isinstance(event, SourceNamed):
            part.sources[event.address] = None
            for peer in list(part.swarm.neighbours):
                if part.is_filled_from(self._address_of(peer)):
                    self._to_swarm(key, SourceFound(peer), now)
            self._from_discovery(self._discovery.dial_sources(part, now), now)
            return
        if isinstance(event, NoticeChanged):
            if not part.change_notice(event, now):
                return
            self._undecided[key] = None
            for peer in [
                peer for peer in part.joined if event.notice and peer not in part.swarm.neighbours
            ]:
                del part.joined[peer]  # its answer, if any, is to the earlier Join
                self._join(key, peer, now)
        elif part.origin:
            return
        else:
            self._become_origin(part, event, now)
        self._from_discovery(self._discovery.on_changed(part, now), now)

    def _become_origin(self, part: Participation, event: BecameOrigin, now: float) -> None:
        """Make this node the origin of a swarm, and tell its peers by a second Join. Sources are
        not told: they would drop what they send."""
        key = part.swarm.key
        part.become_origin(now)
        self._to_swarm(key, event, now)
        for peer in list(part.joined):
            if not part.is_filled_from(self._address_of(peer)):
                del part.joined[peer]
                self._join(key, peer, now)
        for peer in list(part.swarm.neighbours):
            if part.is_filled_from(self._address_of(peer)):
                self._to_swarm(key, SourceFound(peer), now)

    def _on_closed(self, event: Closed, now: float) -> None:
        key = swarm_key_of(event.artifact)
        self._leave(key, now, is_void=event.is_void)
        self._from_discovery(self._discovery.on_closed(key, now), now)

    def _leave(self, key: int, now: float, *, is_void: bool = False) -> None:
        """Leave a swarm, if this node is in it."""
        part = self.participations.get(key)
        if part is None:
            return
        for peer in list(part.swarm.neighbours):
            self._to_swarm(key, NeighbourLeft(peer, "closed"), now)
        for peer in [*part.joined, *sorted(part.ignored)]:
            self._out.append(Send(peer, Leave(key, is_void)))
        del self.participations[key]
        self._undecided.pop(key, None)
        self._ticking.pop(key, None)

    # --- links -----------------------------------------------------------------------------------

    def _on_link(self, event: LinkUp, now: float) -> None:
        links_max = LINKS_MAX + DIALLED_MAX * event.dialled
        if self.book.banned.until_s(event.peer) > now or len(self._discovery.links) >= links_max:
            self._out.append(Disconnect(event.peer, "banned or too many links"))
            return
        self._discovery.on_link_up(event, now)
        zone, sample = canonical(event.zone), self._discovery.sample
        self._from_sites(
            self.sites.on_link(event.peer, zone, event.rtt_s, now, sample, event.host), now
        )
        for key, part in self.participations.items():
            if part.settled:
                continue
            lacks = not part.swarm.have.complete
            is_wanted = (lacks and part.listed) or event.peer in part.swarm.awaited
            if is_wanted or ((lacks or part.origin) and self._is_named(key, event)):
                self._join(key, event.peer, now)

    def _is_named(self, key: int, link: LinkUp) -> bool:
        """Whether the peer of a link was named for a swarm."""
        known, address = self.book.known.get(key, {}), (link.host, link.port)
        is_source = address in self.participations[key].sources
        return is_source or any(peer.id == link.peer for peer in known.values())

    def _address_of(self, peer: PeerId) -> Address:
        link = self._discovery.links[peer]
        return link.host, link.port

    def _ban(self, peer: PeerId, ban: Ban, reason: str, now: float) -> bool:
        """Ban a peer. False if it stays, because this node needs it or lacks nothing."""
        if self.book.banned.until_s(peer) > now:
            return True  # already: this was still under way
        fetching = [p.swarm for p in self.participations.values() if not p.swarm.have.complete]
        durations = USUAL if fetching else IDLE
        if any(swarm.needs(peer) for swarm in fetching):
            durations = ONLY_SOURCE
        for_s = self.book.banned.begin(peer, ban, reason, now, durations)
        if for_s > 0.0:
            link = self._discovery.links.get(peer)
            self._out.append(Banned(peer, link.host if link else "", ban, reason, for_s))
        return for_s > 0.0

    def _on_lost(self, event: LinkLost, now: float) -> None:
        if event.fault in _BAN_FOR:
            self._ban(event.peer, _BAN_FOR[event.fault], event.reason, now)
        self.sites.on_lost(event.peer)
        self._from_discovery(self._discovery.on_link_lost(event.peer, now), now)
        for key, part in self.participations.items():
            if part.settled and event.peer not in part.joined:
                continue
            part.joined.pop(event.peer, None)
            part.ignored.discard(event.peer)
            if event.peer in part.swarm.neighbours:
                self._to_swarm(key, NeighbourLeft(event.peer, event.reason), now)
            if not part.swarm.have.complete:
                self._from_discovery(self._discovery.look_for_peers(key, now), now)

    def _on_message(self, event: MessageReceived, now: float) -> None:
        message = event.message
        if type(message) is Join:
            self._on_join(event.peer, message, now)
            self._look_ahead()
        elif type(message) is Leave:
            part = self.participations.get(message.swarm)
            if message.is_void and part is not None and event.peer in part.swarm.neighbours:
                self._out.append(Voided(part.artifact))
            self._on_leave(event, now)
        elif type(message) is Rest:
            self._from_discovery(self._discovery.on_rest(event.peer, message, now), now)
            self._look_ahead()
        elif type(message) is NewName:
            self._from_discovery(self._discovery.on_new_name(message.publication, now), now)
            self._look_ahead()
        elif type(message) is Distance:
            self._from_sites(self.sites.on_distance(event.peer, message, now), now)
        else:
            self._to_swarm(message.swarm, event, now)

    def _on_join(self, peer: PeerId, join: Join, now: float) -> None:
        if peer not in self._discovery.links:
            return  # its link was refused
        if join.swarm in self.participations:
            self._join(join.swarm, peer, now)
            self._admit(join.swarm, peer, join, now)
        else:
            self._from_discovery(self._discovery.on_early_join(peer, join, now), now)

    def _on_leave(self, event: MessageReceived, now: float) -> None:
        """A peer left a swarm, or is not in it. If it joins later over the same link, it gets a new
        Join."""
        peer, key = event.peer, event.message.swarm
        self._discovery.on_peer_left(key, peer, now)
        part = self.participations.get(key)
        if part is None:
            return
        part.joined.pop(peer, None)
        part.ignored.discard(peer)
        self._to_swarm(key, event, now)
        if not part.swarm.have.complete or (part.origin and part.invites):
            self._from_discovery(self._discovery.look_for_peers(key, now), now)
            self._look_ahead()

    def _join(self, key: int, peer: PeerId, now: float) -> None:
        """Tell a peer that this node takes part in a swarm, once for each link."""
        part = self.participations[key]
        if peer in part.joined or not self._is_allowed(key, peer):
            return
        if peer in part.ignored:
            part.ignored.remove(peer)
            self._out.append(Send(peer, Leave(key)))
        part.joined[peer] = part.swarm.have.bits
        is_apart = self._is_apart(key, now)
        self._out.append(Send(peer, part.join_message(self.zone, self._address_of(peer), is_apart)))

    def _is_allowed(self, key: int, peer: PeerId) -> bool:
        """Whether a peer may take part in a swarm: a fetch from named sources uses no others."""
        part = self.participations[key]
        if not part.only_sources or part.swarm.have.complete:
            return True
        known = self.book.known.get(key, {})
        # A source that is named by a host name or a forwarded port has another address on its link.
        return self._address_of(peer) in known or any(
            address in known and known[address].id == peer for address in part.sources
        )

    def _admit(self, key: int, peer: PeerId, join: Join, now: float) -> None:
        """Make a linked peer a neighbour, if it is allowed and its Join fits the artifact."""
        part = self.participations[key]
        if not self._is_allowed(key, peer):
            part.ignored.add(peer)
            return
        if join.artifact != part.artifact or join.chunk_count != part.chunk_count:
            return
        try:
            have = Bitfield.from_wire(join.have, part.chunk_count)
        except ProtocolError:
            reason = "bitfield that does not fit the artifact"
            self._ban(peer, Ban.BREACH, reason, now)
            self._out.append(Disconnect(peer, reason))
            return
        joined = NeighbourJoined(
            peer, have, canonical(join.zone), join.origin, join.fit, is_apart=join.is_apart
        )
        self._meet(key, joined, now)
        self._out += [Send(peer, have) for have in part.missed_haves(peer)]

    def _meet(self, key: int, joined: NeighbourJoined, now: float) -> None:
        """Tell a swarm of a neighbour that is new, or has become far or near, and of its link."""
        peer, zone = joined.peer, joined.zone
        part, link = self.participations[key], self._discovery.links[peer]
        is_far = self.sites.is_far(peer)
        is_apart = is_far and (joined.is_apart or self._is_apart(key, now) or self.is_hidden(peer))
        event = NeighbourJoined(
            *(peer, joined.have, zone, joined.origin, joined.fit, link.dialled),
            *(link.host, link.port, is_far, self.sites.rtt_s(peer), is_apart),
        )
        self._to_swarm(key, event, now)
        if part.is_filled_from((link.host, link.port)):
            self._to_swarm(key, SourceFound(peer), now)
