"""Keeps the link of a site quiet while nothing is transferred.

A node outside its tracker's site *rests*: it takes no part in gossip and the hash table, and closes
its idle links to other sites but one. The member at the other end of that link is its *sponsor*,
usually the tracker's node. The sponsor tells the fleet that the node lives and what it holds, and
sends it each new name. So no other member has a reason to contact it.

Resting is only a saving. In any doubt the node wakes and gossips like all others, beginning with
the *contacts* that its sponsor has named. A resting node downloads and serves as usual.
"""

from __future__ import annotations

import math
import random
from collections.abc import Collection, Iterable, Mapping

from strew.discovery.gossip.gossip import Compare, Gossip, Relayed, Sponsored, Unheard
from strew.discovery.gossip.membership import TOMBSTONE_S
from strew.discovery.gossip.protocol import (
    Entries,
    Member,
    MemberState,
    Named,
    Rumour,
    Rumours,
    decode_exchange,
    encode,
)
from strew.errors import ProtocolError
from strew.limits.backoff import Backoff
from strew.limits.bounded import BoundedMap
from strew.node.participation import ORIGIN_ASKS_S, Participation
from strew.node.peers import OpenLink
from strew.protocol.messages import Action, Dial, Disconnect, Event, PeerId, Send
from strew.protocol.resting import LinkRests, Rest, RestStep
from strew.protocol.sites import Sites
from strew.protocol.zones import are_apart

LOOK_EVERY_S = 1.0
"""How often a node compares its state with what it should be."""

BEAT_S, ANSWER_WITHIN_S = 25.0, 15.0
"""Interval and timeout of a heartbeat, which costs 270 bytes. A dead sponsor is noticed within
their sum, which must leave time to fetch a publication within a minute."""

SILENT_S = BEAT_S + ANSWER_WITHIN_S
"""A sponsor suspects a node that has sent no heartbeat for this long."""

SPONSORED_MAX = 256
"""Nodes of one sponsor: half of the links that it accepts. It refers others to its contacts."""

CONTACTS = 3
"""The contacts that a sponsor names. With fewer, a node more often finds all of them dead together
with its sponsor."""

ASK_AGAIN = Backoff(2.0, 120.0)
"""Pauses between attempts to find a sponsor."""

DIAL_AFTER_S = 8.0
"""Wait before a sponsor is dialled. Lower: this dial replaces the link that the mesh makes."""

IDLE_S = 5.0
"""A link to another site is closed when it has been idle for this long. Lower: its peer may be
about to join a swarm."""

AWAKE_S = 60.0
"""How long a node stays awake after it needed to know the fleet."""

PEERS_MAX = 4096
"""Peers of which something is remembered after their link has ended."""


class FleetWanted(Event, frozen=True):
    """Somebody asks this node about the fleet, of which it learns little while it rests."""


def rumours_in(message: Rest) -> Rumours:
    """The rumours of a message. Malformed ones are dropped, as in datagrams."""
    try:
        entries = decode_exchange(message.entries) if message.entries else None
    except ProtocolError:
        return ()
    return entries.rumours if isinstance(entries, Entries) else ()


def _message(step: RestStep, gossip: Gossip, rumours: Iterable[Rumour] = ()) -> Rest:
    listed = tuple(rumours)
    names = gossip.names_sum if step == RestStep.GRANT else 0
    return Rest(0, step, names, encode(Entries(gossip.me, listed)) if listed else b"")


class Sponsoring:
    """The sponsor's side. Methods return actions of gossip too."""

    def __init__(self, gossip: Gossip, sites: Sites) -> None:
        self._gossip = gossip
        self._sites = sites
        self.silent_s: dict[PeerId, float] = {}
        """For each sponsored node, how long this process has waited for its next heartbeat."""
        self._contacts: list[Member] = []
        self._looked_s = -math.inf

    def on_ask(self, peer: PeerId, *, may_grant: bool) -> list[Action]:
        """A node wants to rest, or sends its heartbeat."""
        gossip, is_new = self._gossip, peer not in self.silent_s
        member = gossip.member(peer)
        if member is None or not may_grant:
            return [Send(peer, Rest(0, RestStep.END))]
        if is_new and len(self.silent_s) >= SPONSORED_MAX:
            return [Send(peer, _message(RestStep.END, gossip, self._draw_contacts()))]
        self.silent_s[peer], gossip.tells_news = 0.0, True
        claims = [member] if member.state != MemberState.ALIVE else []
        grant = Send(peer, _message(RestStep.GRANT, gossip, claims + self._contacts * is_new))
        return [grant, LinkRests(peer, True)] if is_new else [grant]

    def end(self, peer: PeerId, now: float) -> list[Action]:
        """Stop sponsoring a node. It becomes a suspect unless it has said that it is awake."""
        self.silent_s.pop(peer, None)
        return [LinkRests(peer, False), *self._gossip.handle(Unheard(peer), now)]

    def on_news(self, rumours: Rumours) -> list[Action]:
        """Send new names to all sponsored nodes, and an accusation to the accused."""
        actions: list[Action] = []
        for rumour in rumours if self.silent_s else ():
            if isinstance(rumour, Named):
                actions += self._tell(self.silent_s, (rumour,))
            elif isinstance(rumour, Member) and rumour.state and rumour.id in self.silent_s:
                actions += self._tell((rumour.id,), (rumour,))
        return actions

    def look(self, now: float) -> list[Action]:
        """Give up nodes that are silent, also those of an earlier run, and keep the contacts
        valid. The time by which this process is late counts against nobody."""
        passed_s, self._looked_s = min(now - self._looked_s, 2 * LOOK_EVERY_S), now
        actions: list[Action] = []
        for peer in dict.fromkeys((*self.silent_s, *self._gossip.sponsored)):
            self.silent_s[peer] = self.silent_s.get(peer, math.inf) + passed_s
            if self.silent_s[peer] > SILENT_S:
                actions += [Send(peer, Rest(0, RestStep.END)), *self.end(peer, now)]
        return actions + self._keep_contacts() if self.silent_s else actions

    def _keep_contacts(self) -> list[Action]:
        present = (self._gossip.member(contact.id) for contact in self._contacts)
        contacts = [member for member in present if member and self._is_contact(member)]
        if len(contacts) < CONTACTS:
            contacts = list(dict.fromkeys(contacts + self._draw_contacts()))[:CONTACTS]
        before = {(member.id, member.host, member.port) for member in self._contacts}
        self._contacts = contacts
        if all((member.id, member.host, member.port) in before for member in contacts):
            return []
        return self._tell(self.silent_s, contacts)

    def _draw_contacts(self) -> list[Member]:
        return list(filter(self._is_contact, self._gossip.pick(CONTACTS)))

    def _is_contact(self, member: Member) -> bool:
        is_away = member.sponsor or member.nat or self._sites.is_far(member.id)
        return member.state == MemberState.ALIVE and not is_away

    def _tell(self, peers: Iterable[PeerId], rumours: Iterable[Rumour]) -> list[Action]:
        message = _message(RestStep.NEWS, self._gossip, rumours)
        return [Send(peer, message) for peer in peers]


class Resting:
    """Decides whether a member rests. `links`, `parts` and `trackers`, the ids of the trackers' own
    nodes, are live views. Methods return actions of gossip too."""

    def __init__(
        self,
        gossip: Gossip,
        sites: Sites,
        links: Mapping[PeerId, OpenLink],
        parts: Collection[Participation],
        trackers: Collection[str],
        rng: random.Random,
    ) -> None:
        self._gossip = gossip
        self._sites = sites
        self._links = links
        self._parts = parts
        self._trackers = trackers
        self._rng = rng
        self.sponsoring = Sponsoring(gossip, sites)
        self.sponsor: PeerId | None = None
        self._asked: PeerId | None = None
        self._referred: PeerId | None = None
        """The member to ask next, because the last one was full."""
        self._dialled: PeerId | None = None
        self._contacts: tuple[PeerId, ...] = ()
        self._attempts = 0
        self._look_s = self._ask_s = self._awake_until_s = -math.inf
        self._dial_s = self._answer_by_s = math.inf
        self._fresh_s = math.inf
        """When the table of members was last known to be right; infinite while awake."""
        self._was_far: BoundedMap[PeerId, bool] = BoundedMap(PEERS_MAX)
        """The last verdict on each peer, also after its link has ended."""
        self._busy_s: dict[PeerId, float] = {}
        """When each link to another site was last in use."""
        self._closed_s: BoundedMap[PeerId, float] = BoundedMap(PEERS_MAX)

    def deadline(self) -> float | None:
        """When `look` must be called. Otherwise the ticks of gossip are enough."""
        return self._look_s if self.sponsor or self.sponsoring.silent_s else None

    def spares(self, peer: PeerId) -> bool:
        """Whether a peer is dialled only for a transfer: it is in another site, and one of the two
        rests."""
        me, member = self._gossip.me, self._gossip.member(peer)
        if member is None or not (self.sponsor or member.sponsor):
            return bool(self.sponsor) and self._was_far.get(peer, False)
        seems_far = are_apart(me.zone, member.zone) or bool(me.nat) != bool(member.nat)
        return self._was_far.get(peer, seems_far)

    # --- events ----------------------------------------------------------------------------------

    def on_message(self, peer: PeerId, message: Rest, now: float) -> list[Action]:
        """Process a message of a sponsor, or of a node that wants or has this one as its own."""
        if message.step == RestStep.ASK:
            return self.sponsoring.on_ask(peer, may_grant=not (self.sponsor or self._asked))
        if peer in self.sponsoring.silent_s:
            actions = self._gossip.handle(Relayed(rumours_in(message)), now)
            has_woken = message.step == RestStep.END
            return actions + self.sponsoring.end(peer, now) if has_woken else actions
        return self._from_sponsor(peer, message, now) if peer in (self.sponsor, self._asked) else []

    def _from_sponsor(self, peer: PeerId, message: Rest, now: float) -> list[Action]:
        gossip, rumours = self._gossip, rumours_in(message)
        actions = gossip.handle(Relayed(rumours), now)
        named = [r.id for r in rumours if isinstance(r, Member) and r.id != gossip.me.id][:CONTACTS]
        self._contacts = tuple(named) or self._contacts
        if message.step == RestStep.END:
            self._asked, self._referred, self._dialled = None, next(iter(named), None), None
            return actions + self._wake(now)
        if message.step != RestStep.GRANT:
            return actions
        if self.sponsor is None:
            self.sponsor, self._asked, self._attempts, self._fresh_s = peer, None, 0, now
            gossip.tells_news = True
            actions += [LinkRests(peer, True), *gossip.handle(Sponsored(peer), now)]
        self._ask_s, self._answer_by_s = now + BEAT_S, math.inf
        if gossip.may_lack_names(message.names):
            self.forget_stale(now)
            actions += gossip.handle(Compare(peer, message.names), now)
        return actions

    def on_news(self, rumours: Rumours) -> list[Action]:
        """Gossip has new rumours. A sponsor gets the names, and what is about this node."""
        if self.sponsor is None:
            return self.sponsoring.on_news(rumours)
        me = self._gossip.me.id
        own = [rumour for rumour in rumours if isinstance(rumour, Named) or rumour.id == me]
        return [Send(self.sponsor, _message(RestStep.NEWS, self._gossip, own))] if own else []

    def on_link_lost(self, peer: PeerId, now: float) -> list[Action]:
        """Wake, or stop sponsoring the peer, if the lost link was a resting one. Both ends of a
        resting link take its loss for the death of the other."""
        if peer in self.sponsoring.silent_s:
            return self.sponsoring.end(peer, now)
        if peer == self._asked:  # it may have restarted
            self._asked, self._attempts, self._ask_s = None, 0, now
        return self._wake(now) if peer == self.sponsor else []

    def stay_awake(self, now: float, for_s: float = AWAKE_S) -> list[Action]:
        """Take part in gossip, for at least this long."""
        self._awake_until_s = max(self._awake_until_s, now + for_s)
        return self._wake(now)

    def forget_stale(self, now: float) -> None:
        """After a long rest, forget all members but linked ones, contacts and trackers. To be
        called before an exchange, which would otherwise bring back the members that died so long
        ago that the fleet has forgotten them."""
        if now - self._fresh_s > TOMBSTONE_S / 2:
            self._fresh_s = now
            self._gossip.keep_only({*self._links, *self._contacts, *self._trackers})

    def _wake(self, now: float) -> list[Action]:
        peer = self.sponsor or self._asked
        if peer is None:
            return []
        actions: list[Action] = []
        if self.sponsor is not None:
            self.forget_stale(now)
            is_alive = peer in self._links and now < self._answer_by_s
            partners = (peer, *self._contacts) if is_alive else self._contacts
            actions += [LinkRests(peer, False), *self._gossip.handle(Sponsored("", partners), now)]
        self.sponsor = self._asked = None
        self._ask_s = now + ASK_AGAIN.first_s
        self._fresh_s = self._answer_by_s = math.inf
        return [Send(peer, _message(RestStep.END, self._gossip, (self._gossip.me,))), *actions]

    # --- time ------------------------------------------------------------------------------------

    def look(self, now: float, sample: Collection[PeerId]) -> list[Action]:
        """Rest, wake, or go on. `sample` are the random members of a large fleet's mesh."""
        has_part = self._trackers or self.sponsoring.silent_s or self._gossip.sponsored
        if now < self._look_s or not has_part:
            return []
        if self.sponsor is not None:
            self._answer_by_s += now - self._look_s  # a late process has not read the answer yet
        self._look_s = now + LOOK_EVERY_S
        for is_far in (False, True):
            for peer in self._sites.peers(far=is_far):
                self._was_far[peer] = is_far
        actions = self.sponsoring.look(now)
        if not self._may_rest(now, sample) or now >= self._answer_by_s:
            return actions + self._wake(now)
        if any(self._needs_fleet(part, now) for part in self._parts):
            return actions + self.stay_awake(now)
        if self.sponsor is None:
            return actions + self._seek_sponsor(now)
        if now >= self._ask_s:
            self._ask_s, self._answer_by_s = math.inf, now + ANSWER_WITHIN_S
            actions.append(Send(self.sponsor, Rest(0, RestStep.ASK)))
        return actions + self._close_idle(now)

    def _may_rest(self, now: float, sample: Collection[PeerId]) -> bool:
        """Whether this node may rest. A site that has a tracker, or most of a large fleet, keeps
        gossip going."""
        if now < self._awake_until_s or self.sponsoring.silent_s or not self._trackers:
            return False
        if not all(self._was_far.get(PeerId(tracker), True) for tracker in self._trackers):
            return False
        if self._gossip.me.nat:
            return True
        near = sum(not self._was_far.get(peer, True) for peer in sample)
        return 2 * near <= len(sample) and bool(self._sites.peers(far=True))

    def _needs_fleet(self, part: Participation, now: float) -> bool:
        """Whether a swarm needs this node to be awake. An origin must find its followers, and
        behind NAT later ones can only use its links. A download that has a `reason` lacks a peer
        with some of its chunks."""
        if part.origin:
            is_hidden = part.listed and bool(self._gossip.me.nat)
            return is_hidden or now < part.opened_s + ORIGIN_ASKS_S or part.wants_peers(now)
        return part.state == "fetching" and not part.swarm.have.complete and bool(part.reason)

    def _seek_sponsor(self, now: float) -> list[Action]:
        if not self._gossip.is_up_to_date:
            return []
        candidates = [self._referred] if self._referred else list(map(PeerId, self._trackers))
        linked = [peer for peer in candidates if self._sites.is_far(peer)]
        self._dial_s = math.inf if linked else min(self._dial_s, now + DIAL_AFTER_S)
        if now < (self._ask_s if linked else self._dial_s):
            return []
        self._attempts += 1
        again_s = now + ASK_AGAIN.pause_s(self._attempts, self._rng)
        peer = self._rng.choice(linked or candidates)
        if linked:
            self._asked, self._referred, self._ask_s = peer, None, again_s
            return [Send(peer, Rest(0, RestStep.ASK))]
        if peer == self._dialled:  # in vain
            self._referred = None
        self._dialled, self._dial_s = peer, again_s + DIAL_AFTER_S
        address = self._gossip.address_of(peer)
        return [Dial(*address)] if address and peer not in self._links else []

    def _close_idle(self, now: float) -> list[Action]:
        far = [peer for peer in self._sites.peers(far=True) if peer != self.sponsor]
        before = self._busy_s
        self._busy_s = {p: now if self._is_busy(p) else before.get(p, now) for p in far}
        idle = [peer for peer in far if now - self._busy_s[peer] >= IDLE_S]
        for peer in idle:
            self._closed_s[peer] = now
        return [Disconnect(peer, "idle") for peer in idle]

    def _is_busy(self, peer: PeerId) -> bool:
        """Whether the link to a peer must stay open: either end lacks chunks, or the peer has
        dialled again at once without a new transfer, which costs more than an open link."""
        link, closed_s = self._links[peer], self._closed_s.get(peer, -math.inf)
        is_back = link.since_s < closed_s + IDLE_S and not link.dialled
        if is_back and all(part.opened_s < closed_s for part in self._parts):
            return True
        for part in self._parts:
            neighbour = part.swarm.neighbours.get(peer)
            if not part.swarm.have.complete or (neighbour and not neighbour.have.complete):
                return True
        return False
