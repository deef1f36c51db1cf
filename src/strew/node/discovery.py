"""Finds peers for the swarms of a node, and the publications that it is to fetch.

The sources (`sources`) name peers, which are remembered (`peers`) and dialled (`dialling`).
Publications wait for a peer that has them (`pending`). The sources get reports of what this node
has.
"""

from __future__ import annotations

import math
import random
from collections.abc import Collection, Sequence
from itertools import islice

from strew.content.digest import ArtifactId
from strew.content.reference import parse_address
from strew.discovery.announce.announcer import AnnounceAnswered, AnnounceFailed, Nudge
from strew.discovery.announce.protocol import Handout, Holding, Peer
from strew.discovery.dht.contact import swarm_of
from strew.discovery.dht.messages import ProvidersFound
from strew.discovery.gossip.exchange import ExchangeAnswered, ExchangeFailed, ExchangeRequested
from strew.discovery.gossip.gossip import (
    Evicted,
    FollowsChanged,
    Moved,
    News,
    SeedReturned,
    SeedsResolved,
    TrustChanged,
)
from strew.discovery.gossip.membership import MemberGone, MemberUpdated
from strew.discovery.gossip.names import NameUpdated
from strew.discovery.gossip.protocol import Holder, Member
from strew.limits.bounded import BoundedMap
from strew.node.dialling import FEW_NEIGHBOURS, MESH, MESH_MEMBERS_MAX, Dialler
from strew.node.invitations import PER_LINK_MAX, Invitations, invites, terms_of
from strew.node.mesh import Mesh
from strew.node.participation import (
    PLAN_WITHIN_S,
    PLANNED_NEIGHBOURS,
    Participation,
    inactive_holding,
)
from strew.node.peers import Address, OpenLink, PeerBook
from strew.node.pending import (
    PEERS_WITHIN_S,
    Obtain,
    PeersNamed,
    PendingPublications,
    Published,
    PublishedHere,
    Remembered,
    Withdrawn,
)
from strew.node.resting import FleetWanted, Resting
from strew.node.sources import RECENT_MAX, SAMPLE, PeerSources
from strew.protocol.hidden import NewName
from strew.protocol.messages import (
    NOTICE_BYTES_MAX,
    Action,
    DatagramReceived,
    Declined,
    DialDone,
    DialFailed,
    Event,
    Join,
    Leave,
    LinkUp,
    Meet,
    MembersNamed,
    Opened,
    PeerId,
    PlanMember,
    Send,
    StateChanged,
    Tick,
    Withheld,
    swarm_key_of,
)
from strew.protocol.publication import Admits, Publication, is_withdrawn
from strew.protocol.releases import DeploymentChanged
from strew.protocol.resting import LinkRests, Rest
from strew.protocol.sites import Sites
from strew.protocol.zones import canonical

DISCOVERY_EVENTS = (
    AnnounceAnswered,
    AnnounceFailed,
    Nudge,
    Published,
    PublishedHere,
    Remembered,
    PeersNamed,
    Declined,
    TrustChanged,
    FollowsChanged,
    Moved,
    SeedsResolved,
    SeedReturned,
    Evicted,
    DeploymentChanged,
    DialDone,
    DialFailed,
    DatagramReceived,
    ExchangeRequested,
    ExchangeAnswered,
    ExchangeFailed,
    FleetWanted,
)
"""The events that `Discovery.handle` takes."""

ORIGINS_MAX = 8
"""An origin connects to new members for the artifacts that it opened last. For all others they
connect to it: with a thousand artifacts it would know each member a thousand times."""

SEEKING_MAX = 32
"""An origin looks for peers only for this many of its last artifacts, so that a push does not cost
more for each earlier one. Machines that lack an older artifact find the origin."""

CONSIDERED_MAX = 2000
"""Known peers that are considered at one time: 5 ms."""

LINKED_WITHIN_S = 0.3
"""In a small fleet, the origin's Join is expected within this time of its publication."""

ASKS_PER_FOLLOWER_S, ASKS_WITHIN_S = 0.12, 15.0
"""Followers that no peer has reached ask within this time for each of them, and in all."""

NEW_NAMES_MAX = 16
"""More names at once are no news but a member's whole list, and are not passed on over links."""

REFRESH_S, STEADY_REFRESH_S = 1.0, 3.0
"""How often a node that fetches looks at its progress, and how often if streams feed it."""

EARLY_JOINS_MAX = 16
"""Joins kept for each peer, for swarms that this node is not in yet. It may learn of them a moment
later."""

EARLY_HAVE_BYTES_MAX = 128 << 10
"""Longest bitfield of an early join: 2^20 chunks."""


class JoinPeer(Action, frozen=True):
    """For the node: send a linked peer the Join of a swarm."""

    swarm: int
    peer: PeerId


class PlanWith(Action, frozen=True):
    """For the node: pass the members that a source named to a swarm of which it is the origin."""

    swarm: int
    event: MembersNamed


class Discovery:
    """Finds the peers and publications of one node. The node passes it the links and swarms that
    come and go. Its methods return what the node must do. Publications that `admits` rejects are
    ignored, whatever their source."""

    def __init__(
        self,
        me: PeerId,
        rng: random.Random,
        sources: PeerSources,
        neighbours: int,
        admits: Admits,
        sites: Sites,
        *,
        keeps_mesh: bool = True,
    ) -> None:
        self.sources = sources
        self.links: dict[PeerId, OpenLink] = {}
        """The open links by peer; to be read only."""
        self._me = me
        self._rng = rng
        self._admits = admits
        self._dialler = Dialler(me, neighbours, keeps_mesh=keeps_mesh)
        self._mesh: Mesh | None = None
        """The members that the mesh is reduced to; None while the fleet is small."""
        self._pending = PendingPublications()
        self._parts: dict[int, Participation] = {}
        """The swarms between `on_opened` and `on_closed`, the newest last."""
        self._listed: dict[int, Participation] = {}
        """The swarms of `_parts` that are reported."""
        self._invitations = Invitations()
        self._inactive: dict[int, Holding] = {}
        """Artifacts in no swarm, because their fetch is paused or failed."""
        self._tracker_nodes: dict[str, str] = {}
        """The id of each tracker's own node."""
        self._origins: BoundedMap[int, None] = BoundedMap(ORIGINS_MAX)
        """Swarms of which this node is an origin and for which it connects to new members."""
        self._seeking: dict[int, None] = {}
        """Swarms of which this node is an origin and for which it looks for peers."""
        self._refresh_s: float | None = None
        """When to look at the fetches again; None without any."""
        self._reports_progress = False
        """A listed swarm has been fetching since the last look."""
        self._resting: Resting | None = None
        """Decides whether this node rests; None without gossip."""
        if sources.gossip is not None:
            parts, trackers = self._parts.values(), self._tracker_nodes.values()
            self._resting = Resting(sources.gossip, sites, self.links, parts, trackers, rng)
        self._rests = False

    @property
    def book(self) -> PeerBook:
        """The peers that this node knows."""
        return self._dialler.book

    def handle(self, event: Event, now: float) -> list[Action]:
        """Process one of `DISCOVERY_EVENTS`."""
        match event:
            case AnnounceAnswered():
                actions = self._take(self.sources.handle(event, now), now)
                return actions + self._on_handout(event.handout, event.tracker, now)
            case Published() | PublishedHere() | Remembered():
                return self._on_publication(event, now) if self._admits(event.publication) else []
            case PeersNamed():
                key = swarm_key_of(event.artifact)
                return self._on_peers(key, event.peers, "agent", now) if key in self._parts else []
            case Declined():
                return self._decline(swarm_key_of(event.artifact), now)
            case TrustChanged():
                self._pending.keep_only(self._admits)
                return self._take(self.sources.trust_changed(now), now)
            case FollowsChanged():
                return self._on_follows(event, now)
            case DeploymentChanged():
                self.sources.deployment = event.deployment
                return self.report(now, urgent=event.urgent)
            case DialDone() | DialFailed():
                self._dialler.dial_ended(event, now)
                return self._connect_all(now)
            case FleetWanted():
                return self._take(self._resting.stay_awake(now), now) if self._resting else []
            case _:
                if self._resting is not None and isinstance(event, ExchangeRequested):
                    self._resting.forget_stale(now)
                return self._take(self.sources.handle(event, now), now)

    def report(self, now: float, *, urgent: bool = False, leaving: bool = False) -> list[Action]:
        """Report to all sources what this node has."""
        parts, inactive = self._listed.values(), self._inactive.values()
        reports = self.sources.report(parts, inactive, now, urgent=urgent, leaving=leaving)
        return self._take(reports, now)

    # --- time ------------------------------------------------------------------------------------

    def deadline(self) -> float | None:
        """When `tick` should be called."""
        due = (
            self._refresh_s,
            self.sources.deadline(),
            self._dialler.next_due_s(),
            self._pending.next_due_s(),
            self._invitations.next_due_s(),
            self._resting.deadline() if self._resting is not None else None,
        )
        return min([due_s for due_s in due if due_s is not None], default=None)

    def tick(self, now: float) -> list[Action]:
        """Do what is due: reports, dials, the timers of sources, and pending publications."""
        actions: list[Action] = []
        if self._refresh_s is not None and self._refresh_s <= now:
            actions += self._refresh(now)
        due_s = self.sources.announce_due_s()
        if due_s is not None and due_s <= now:
            actions += self.report(now)  # with the newest state
        actions += self._connect_all(now)
        actions += self._take(self.sources.handle(Tick(), now), now)
        if self._resting is not None:
            actions += self._take(self._resting.look(now, self.sample), now)
        for key in self._invitations.unanswered(now):
            actions += self._decline(key, now)
        return actions + self._pending.due(now)

    def _refresh(self, now: float) -> list[Action]:
        """Report the progress of fetches. Ask gossip for more peers where one has few, and also the
        hash table where it has none."""
        actions: list[Action] = []
        fetching = [part for part in self._parts.values() if part.state == "fetching"]
        for part in fetching:
            part.check_progress(now)
        if any(part.is_starved(now) for part in fetching) and self.book.banned.shorten(now):
            for part in fetching:
                actions += self.look_for_peers(part.swarm.key, now)
        is_steady = all(part.swarm.is_pushed_to for part in fetching)
        every_s = STEADY_REFRESH_S if is_steady else REFRESH_S
        self._refresh_s = now + every_s if fetching else None
        any_listed = any(part.listed for part in fetching)
        if any_listed or self._reports_progress:
            actions += self.report(now)
        self._reports_progress = any_listed
        for part in fetching:
            known = self.book.known.get(part.swarm.key, ())
            if part.is_filling and any(source not in known for source in part.sources):
                actions += self.dial_sources(part, now)  # however often that has failed
        for part in self._listed.values():
            if part.settled or part.swarm.have.complete or part.only_sources:
                continue
            if part.is_selective and not part.relies_on_plan(now):
                part.is_selective = False
                actions += [JoinPeer(part.swarm.key, peer) for peer in self.links]
                actions += self.look_for_peers(part.swarm.key, now)
            is_fed = part.swarm.is_pushed_to and part.relies_on_plan(now)
            if len(part.swarm.neighbours) < (PLANNED_NEIGHBOURS if is_fed else FEW_NEIGHBOURS):
                actions += self._name_members(part.artifact, now)
            if not (part.swarm.neighbours or part.origin):
                actions += self._take(self.sources.find(part.artifact, now), now)
        return actions

    # --- swarms ----------------------------------------------------------------------------------

    def on_opened(self, part: Participation, event: Opened, now: float) -> list[Action]:
        """This node takes part in a swarm, perhaps anew. `report` must follow if it is listed."""
        key, is_complete = part.swarm.key, event.have.complete
        self._forget(key)
        self._parts[key] = part
        self._invitations.accept(key)
        if part.listed:
            self._listed[key] = part
            self._reports_progress |= not is_complete
            if event.origin:
                self._note_origin(key)
            old = next(islice(reversed(self._listed.values()), RECENT_MAX, None), None)
            if old is not None and not old.origin:
                old.stop_asking()
        if not is_complete:
            self._refresh_s = min(self._refresh_s or math.inf, now + REFRESH_S)
        self._dialler.opened(key, event.sources, now)
        if is_complete and not event.origin:
            return []
        actions = self.look_for_peers(key, now)
        if part.listed and not event.only_sources:
            if event.origin or len(self.book.known.get(key, ())) < SAMPLE:
                actions += self._name_members(event.artifact, now)
            if not (event.origin or self.book.known.get(key)):
                actions += self._take(self.sources.find(event.artifact, now), now)
        return actions

    def _note_origin(self, key: int) -> None:
        """Look for the peers of a swarm, and no longer for those of the oldest idle ones."""
        self._seeking.pop(key, None)
        self._origins[key] = self._seeking[key] = None
        for old in list(self._seeking)[:-SEEKING_MAX]:
            part = self._parts[old]
            if part.swarm.have.complete and not part.is_lacked:
                del self._seeking[old]
                part.stop_asking()
                self._dialler.closed(old)

    @property
    def sample(self) -> list[PeerId]:
        """The random members to which a node of a large fleet keeps links."""
        return [member.id for member in self._mesh.sample] if self._mesh is not None else []

    @property
    def sponsored(self) -> Collection[PeerId]:
        """The peers that rest with this node as their sponsor."""
        return self._resting.sponsoring.silent_s if self._resting is not None else ()

    def keeps_link(self, peer: PeerId) -> bool:
        """Whether a link of a large fleet would be dialled again if it ended."""
        if self._resting and (peer == self._resting.sponsor or peer in self.sponsored):
            return True
        return self._mesh is not None and peer in self._mesh

    def dial_sources(self, part: Participation, now: float) -> list[Action]:
        """Connect to the named sources of a swarm."""
        self._dialler.opened(part.swarm.key, tuple(part.sources), now)
        return self.look_for_peers(part.swarm.key, now)

    def on_changed(self, part: Participation, now: float) -> list[Action]:
        """This node has become the origin of a swarm, or its notice has changed: an origin turns to
        all its peers again."""
        key = part.swarm.key
        actions: list[Action] = []
        if part.origin:
            part.settled = None
            if part.listed:
                self._note_origin(key)
            self.book.retry_all(key, now)
            actions += self._name_members(part.artifact, now)
            actions += self.look_for_peers(key, now)
        return actions + self.report(now, urgent=part.origin) if part.listed else actions

    def inactive(self) -> list[Holding]:
        """What is reported of fetches that have no swarm: refused, paused, or not begun yet."""
        return list(self._inactive.values())

    def on_state(self, event: StateChanged, now: float) -> list[Action]:
        """Record the state of a fetch, and report it if it is new."""
        key = swarm_key_of(event.artifact)
        part = self._parts.get(key)
        if part is None:
            holding = inactive_holding(event)
            if holding is None or holding == self._inactive.get(key):
                return []
            self._inactive[key] = holding
        elif not (part.enter(event) and part.listed):
            return []
        return self.report(now, urgent=True)

    def on_withheld(self, event: Withheld, now: float) -> list[Action]:
        """A listed swarm is left out of reports, or is in them again."""
        key = swarm_key_of(event.artifact)
        part = self._parts.get(key)
        if part is None or not part.listed or event.is_withheld != (key in self._listed):
            return []
        if event.is_withheld:
            del self._listed[key]
        else:
            self._listed[key] = part
        return self.report(now, urgent=not event.is_withheld)

    def on_completed(self, key: int) -> None:
        """This node has all chunks of a swarm."""
        self._dialler.looking.discard(key)

    def on_closed(self, key: int, now: float) -> list[Action]:
        """This node no longer has or wants an artifact."""
        if key not in self._parts and key not in self._inactive:
            return []
        was_reported = key in self._listed or key in self._inactive
        self._forget(key)
        self._dialler.closed(key)
        return self.report(now) if was_reported else []

    def _forget(self, key: int) -> None:
        self._parts.pop(key, None)
        self._listed.pop(key, None)
        self._inactive.pop(key, None)
        self._origins.pop(key, None)
        self._seeking.pop(key, None)

    # --- links -----------------------------------------------------------------------------------

    def on_link_up(self, event: LinkUp, now: float) -> None:
        self.links[event.peer] = OpenLink(event.host, event.port, event.dialled, now)

    def on_link_lost(self, peer: PeerId, now: float) -> list[Action]:
        """A link ended. One of the mesh is replaced."""
        self.links.pop(peer, None)
        self.book.lost(peer, now)
        actions = self._take(self._resting.on_link_lost(peer, now), now) if self._resting else []
        for key in self.book.known if self._spares(peer) else ():
            if key not in self._parts or self._parts[key].swarm.have.complete:
                self.book.drop(key, peer)
        return actions + self.look_for_peers(MESH, now)

    def on_rest(self, peer: PeerId, message: Rest, now: float) -> list[Action]:
        """A resting node or a sponsor has sent a message."""
        if self._resting is None or peer not in self.links:
            return []
        return self._take(self._resting.on_message(peer, message, now), now)

    def _spares(self, peer: PeerId) -> bool:
        return self._resting is not None and self._resting.spares(peer)

    def _keep_rest(self, now: float) -> list[Action]:
        """Renew the mesh and the lease if this node has woken or begun to rest."""
        gossip = self.sources.gossip
        if gossip is None or self._rests == bool(gossip.me.sponsor):
            return []
        self._rests, self._mesh = not self._rests, None
        self.book.forget(MESH)
        return self._keep_mesh(gossip.members(), now) + self.report(now, urgent=True)

    def is_behind_nat(self, peer: PeerId) -> bool:
        """Whether a peer has connected from another address than it gives in gossip."""
        link, gossip = self.links.get(peer), self.sources.gossip
        member = gossip.member(peer) if gossip is not None else None
        return bool(link and member and not link.dialled and member.host != link.host)

    def _tell_behind_nat(self, publications: Sequence[Publication]) -> list[Action]:
        """Send new names over the links to peers behind NAT. Gossip would reach these peers only
        when they ask."""
        if not 0 < len(publications) <= NEW_NAMES_MAX:
            return []
        hidden = [p for p in self.links if self.is_behind_nat(p) and p not in self.sponsored]
        return [Send(peer, NewName(0, named)) for named in publications for peer in hidden]

    def on_new_name(self, publication: Publication, now: float) -> list[Action]:
        """A linked peer passes a name on, because this node is behind NAT."""
        gossip = self.sources.gossip
        if gossip is None or not self._admits(publication):
            return []
        known = gossip.named(publication.reference)
        if known is not None and known.publication.version >= publication.version:
            return []
        if is_withdrawn(publication) or self.sources.follows(publication.reference):
            actions = self._spread(publication, now)  # at once, because no tracker has told it
            return actions + self._on_publication(Published(publication), now)
        return self._spread(publication, now)

    def on_early_join(self, peer: PeerId, join: Join, now: float) -> list[Action]:
        """A linked peer takes part in a swarm that this node is not in. If the publication is
        pending, it can be fetched now."""
        link = self.links[peer]
        # after a Leave the peer answers this node's Join with a new one
        leave = Send(peer, Leave(join.swarm))
        if len(join.have) > EARLY_HAVE_BYTES_MAX or len(join.notice) > NOTICE_BYTES_MAX:
            return [leave]
        if invites(join) and not self._dialler.expects(join.swarm):
            return self._on_invitation(peer, join, now)
        if len(link.early_joins) >= EARLY_JOINS_MAX or not join.listed:
            return [leave]
        link.early_joins[join.swarm] = join
        actions = self._obtain_from(join.swarm, link)
        return actions if self._dialler.expects(join.swarm) else [leave, *actions]

    def _on_invitation(self, peer: PeerId, join: Join, now: float) -> list[Action]:
        """Keep the Join until the agent has decided, or refuse it."""
        link, key = self.links[peer], join.swarm
        link.early_joins.pop(key, None)
        if len(link.early_joins) < EARLY_JOINS_MAX + PER_LINK_MAX:
            invited = None if key in self._invitations else self._invitations.add(join, link, now)
            if key in self._invitations:
                link.early_joins[key] = join
                return [invited] if invited else []
        return [Send(peer, Leave(key))]

    def _decline(self, key: int, now: float) -> list[Action]:
        """Answer the peers that wait with this invitation. One with other terms is the next."""
        terms = self._invitations.decline(key, now)
        actions: list[Action] = []
        for peer, link in self.links.items() if terms else ():
            join = link.early_joins.get(key)
            if join is not None and terms_of(join) == terms:
                del link.early_joins[key]
                actions.append(Send(peer, Leave(key)))
            elif join is not None and invites(join):
                actions += self._on_invitation(peer, join, now)
        return actions

    def take_early_join(self, key: int, peer: PeerId) -> Join | None:
        """Remove and return the Join that a peer sent before this node was in the swarm."""
        link = self.links.get(peer)
        return link.early_joins.pop(key, None) if link is not None else None

    def on_peer_left(self, key: int, peer: PeerId, now: float) -> None:
        """A peer left a swarm, or is not in it."""
        self.book.left(key, peer, now)
        self.take_early_join(key, peer)

    # --- dialling --------------------------------------------------------------------------------

    def connect_planned(self, meet: Meet, now: float) -> list[Action]:
        """Connect to the machines to which a plan has this node send chunks."""
        self._dialler.planned(meet.swarm, meet.members, now)
        return self._connect(meet.swarm, now)

    def connect_trackers(self, key: int, now: float) -> list[Action]:
        """Connect to the trackers' own nodes, which a large fleet names to few machines."""
        named = {str(peer.id): address for address, peer in self.book.known.get(key, {}).items()}
        members = tuple(
            PlanMember(node, *(named.get(node) or parse_address(tracker)))
            for tracker, node in self._tracker_nodes.items()
            if node not in self.links
        )
        return self.connect_planned(Meet(key, members), now)

    def look_for_peers(self, key: int, now: float) -> list[Action]:
        """Look for another neighbour for a swarm."""
        self._dialler.looking.add(key)
        return self._connect(key, now)

    def _connect(self, key: int, now: float) -> list[Action]:
        """Dial known peers of the swarm until it has enough neighbours."""
        part = self._parts.get(key)
        dials, linked = self._dialler.choose(key, part, self.links, now)
        return [*dials, *(JoinPeer(key, peer) for peer in linked if part is not None)]

    def _connect_all(self, now: float) -> list[Action]:
        """Connect each swarm that looks for peers; in a large fleet some of them, and the others
        with the next tick."""
        actions: list[Action] = []
        considered = 0
        for key in list(self._dialler.looking):
            due_s = self.book.next_due_s(key)
            if due_s is not None and due_s <= now:
                considered += len(self.book.known[key])
            actions += self._connect(key, now)
            if considered > CONSIDERED_MAX:
                break
        return actions

    # --- publications ----------------------------------------------------------------------------

    def _on_publication(
        self, event: Published | PublishedHere | Remembered, now: float
    ) -> list[Action]:
        publication, me = event.publication, self.sources.own_holder
        if isinstance(event, Remembered):
            holders = tuple(me if holder.id == me.id else holder for holder in event.holders)
            actions = self._spread(publication, now, holders)
            return actions + self._on_name(NameUpdated(publication, event.holders), now)
        news = self._tell_behind_nat((publication,)) if isinstance(event, PublishedHere) else []
        if is_withdrawn(publication):
            return [*news, *self._spread(publication, now), Withdrawn(publication)]
        if isinstance(event, Published):
            nudge = Nudge(event.spread_s, self._peer_within_s(publication))
            due_s = now + nudge.after_s + nudge.spread_s + PEERS_WITHIN_S
            actions = self._expect(publication, None, due_s)
            actions += self._spread(publication, now, is_told=True)
            return actions + self._take(self.sources.handle(nudge, now), now)
        actions = news + self._spread(publication, now, (me,))
        actions += self._name_members(publication.artifact, now)
        if self.sources.follows(publication.reference):
            actions.append(Obtain(publication, b""))
        return actions

    def _peer_within_s(self, publication: Publication) -> float:
        """How long a node waits for a peer to bring a new artifact, before it asks the origin or a
        tracker. The answers to a large fleet would fill the link that its first chunks need. So
        most wait longer: the few that ask first bring it to the others."""
        if self._mesh is None and len(self.links) < FEW_NEIGHBOURS:
            return LINKED_WITHIN_S * (len(self.links) > 1)
        if len(self.links) < PLANNED_NEIGHBOURS:
            return PLAN_WITHIN_S
        followers = self.sources.follower_count(publication.reference, self.links)
        lot = random.Random(f"{self._me} {publication.artifact}").random()
        return PLAN_WITHIN_S + min(ASKS_WITHIN_S, ASKS_PER_FOLLOWER_S * followers) * math.cbrt(lot)

    def _on_follows(self, event: FollowsChanged, now: float) -> list[Action]:
        """Tell all sources the new patterns, and fetch the known names that only these match."""
        gossip, follows = self.sources.gossip, self.sources.follows
        known = gossip.names() if gossip is not None else []
        others = [named for named in known if not follows(named.publication.reference)]
        actions = self._take(self.sources.handle(event, now), now)
        self._pending.keep_only(lambda publication: follows(publication.reference))
        for named in others:
            if follows(named.publication.reference) and not is_withdrawn(named.publication):
                actions += self._on_name(NameUpdated(named.publication, named.holders), now)
        return actions + self.report(now, urgent=True)

    def _spread(
        self,
        publication: Publication,
        now: float,
        holders: tuple[Holder, ...] = (),
        *,
        is_told: bool = False,
    ) -> list[Action]:
        return self._take(self.sources.spread(publication, now, holders, is_told=is_told), now)

    def _expect(
        self, publication: Publication, holder: Address | None, due_s: float
    ) -> list[Action]:
        """Fetch a publication from the first peer that connects to send it, or from `holder` once
        it is due."""
        key = swarm_key_of(publication.artifact)
        if key in self._parts:
            return [Obtain(publication, b"", holder)]
        self._pending.add(publication, holder, due_s)
        self._dialler.expect(key)
        joined = (link for link in self.links.values() if key in link.early_joins)
        return [action for link in joined for action in self._obtain_from(key, link)]

    def _obtain_from(self, key: int, link: OpenLink) -> list[Action]:
        return self._pending.obtain_from(key, (link.host, link.port)) if link.port else []

    def _on_handout(self, handout: Handout, tracker: str, now: float) -> list[Action]:
        actions: list[Action] = []
        if handout.node and handout.node != self._me:
            self._tracker_nodes[tracker] = handout.node
        elif handout.node and self._resting is not None:  # this process is a tracker
            actions += self._take(self._resting.stay_awake(now, math.inf), now)
        for publication in filter(self._admits, handout.publications):
            if is_withdrawn(publication):
                actions += [*self._spread(publication, now), Withdrawn(publication)]
                continue
            key = swarm_key_of(publication.artifact)
            self._pending.remove(key)
            if key not in self._parts:
                self._dialler.expect(key)
            actions.append(Obtain(publication, handout.manifests.get(publication.artifact, b"")))
            actions += self._spread(publication, now, is_told=True)
        for artifact, peers in handout.peers.items():
            key = swarm_key_of(artifact)
            if key in self._parts and key not in self._listed:
                continue
            actions += self._on_peers(key, peers, "tracker", now)
            own = next((peer for peer in peers if peer.id == handout.node), None)
            if own is not None:  # it knows only its private address, if it is behind a NAT
                address = parse_address(tracker)
                self._dialler.forwarded(key, own, (address.host, address.port), now)
        return actions

    # --- gossip and the hash table ---------------------------------------------------------------

    def _take(self, from_sources: Sequence[Action], now: float) -> list[Action]:
        """Handle what sources found. Their other actions are passed on to be carried out."""
        members = [action.member for action in from_sources if isinstance(action, MemberUpdated)]
        actions = self._on_members(members, now) if members else []
        actions += self._tell_behind_nat(
            [a.publication for a in from_sources if isinstance(a, NameUpdated)]
        )
        for action in from_sources:
            match action:
                case NameUpdated():
                    actions += self._on_name(action, now)
                case MemberUpdated():
                    pass  # done
                case News():
                    actions += self._resting.on_news(action.rumours) if self._resting else []
                case LinkRests():
                    actions += [action, *self._keep_rest(now)]
                case ProvidersFound():
                    actions += self._on_providers(action, now)
                case MemberGone() if self._mesh and action.id in self._mesh:
                    self._mesh = None
                    actions += self._keep_mesh((), now)
                case MemberGone():
                    pass  # gossip may be wrong; the link tells whether it is gone
                case _:
                    actions.append(action)
        return actions

    def _on_name(self, update: NameUpdated, now: float) -> list[Action]:
        """Gossip has a new publication. To spread the load, each node waits for a random time
        before it asks a holder."""
        publication = update.publication
        if is_withdrawn(publication):
            return [Withdrawn(publication)]
        actions: list[Action] = []
        if self.sources.follows(publication.reference):
            holders = (Peer(h.id, h.host, h.port) for h in update.holders if h.id != self._me)
            others = self.sources.dialable(holders)
            holder = (others[0].host, others[0].port) if others else None
            wait_s = self._peer_within_s(publication)
            wait_s += self._rng.uniform(0.0, self.sources.spread_s)
            actions += self._expect(publication, holder, now + wait_s)
            actions += self._pending.due(now)
        return actions + self._name_members(publication.artifact, now)

    def _on_members(self, members: Sequence[Member], now: float) -> list[Action]:
        """Add new members to the mesh, and to the swarms that they follow of which this node is the
        origin."""
        actions = self._keep_mesh(members, now)
        for key in self._origins:
            part = self._parts[key]
            if part.wants_peers(now):
                is_follower = self.sources.follower_of(part.artifact, part.reference)
                peers = tuple(_peer_of(member) for member in members if is_follower(member.follows))
                actions += self._on_peers(key, peers, "gossip", now)
        return actions

    def _keep_mesh(self, members: Sequence[Member], now: float) -> list[Action]:
        """Link to all new members of a small fleet, and to a few of a large one."""
        gossip = self.sources.gossip
        if not self._dialler.keeps_mesh:
            return []
        if gossip is None or gossip.living <= MESH_MEMBERS_MAX:
            self._mesh = None
            return self._on_peers(MESH, tuple(map(_peer_of, members)), "gossip", now)
        if self._mesh is None:
            self._mesh = Mesh(gossip.me)
            self._mesh.consider(filter(gossip.reaches, gossip.members()))
        elif not self._mesh.consider(filter(gossip.reaches, members)):
            return []
        self.book.forget(MESH)
        return self._on_peers(MESH, tuple(map(_peer_of, self._mesh.members)), "gossip", now)

    def _on_providers(self, found: ProvidersFound, now: float) -> list[Action]:
        peers = [
            Peer(PeerId(""), *address, complete=True)
            for address in found.addresses
            if not self.sources.is_here(address)
        ]
        return self._on_peers(swarm_of(found.key), peers, "dht", now)

    def _name_members(self, artifact: ArtifactId, now: float) -> list[Action]:
        """Take peers of a swarm from gossip, if this node needs any: the search goes through the
        whole fleet."""
        key = swarm_key_of(artifact)
        part = self._parts.get(key)
        if part is None:
            lacks, all_members = self._dialler.expects(key), False
        else:
            lacks, all_members = part.listed and not part.swarm.have.complete, key in self._origins
        if not (lacks or all_members):
            return []
        peers = self.sources.peers(
            artifact, part.reference if part else "", all_members=all_members
        )
        return self._on_peers(key, peers, "gossip", now)

    def _on_peers(self, key: int, peers: Sequence[Peer], source: str, now: float) -> list[Action]:
        """A source names peers of a swarm that this node is in, or will be in soon."""
        part = self._parts.get(key)
        peers = self.sources.dialable(peers)
        if key == MESH:
            peers = [peer for peer in peers if not self._spares(peer.id)]
        elif part is not None and part.swarm.have.complete:
            peers = [peer for peer in peers if not (peer.complete and self._spares(peer.id))]
        if not peers or not self._dialler.named(key, part, peers, source, now):
            return []
        if part is None or not part.origin:
            return self._connect(key, now)
        members = tuple(
            (PlanMember(p.id, p.host, p.port), canonical(p.zone))
            for p in peers
            if p.id not in ("", self._me)
            and not (p.complete or part.is_filled_from((p.host, p.port)))
        )
        return [PlanWith(key, MembersNamed(members)), *self._connect(key, now)]


def _peer_of(member: Member) -> Peer:
    """A member of gossip as a peer."""
    return Peer(member.id, member.host, member.port, member.zone)
