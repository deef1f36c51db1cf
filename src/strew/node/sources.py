"""The sources of peers: trackers, gossip and the distributed hash table, used side by side.

A fallback would start late, at a different moment on each node, and without data.

The node reports to all of them what it holds, and takes peers from all. Any may be missing or fail;
the peers that it named stay known.

* **Trackers** (strew.discovery.announce) know which nodes follow a name and which have the
  artifact.
* **Gossip** (strew.discovery.gossip) knows every member and the names that it follows, so a
  publisher knows at once who will take part. It also spreads new publications, and what each member
  has.
* **The hash table** (strew.discovery.dht) is asked while no peer is connected. It needs one known
  address.
"""

from __future__ import annotations

import math
import random
from collections.abc import Callable, Collection, Iterable, Sequence
from itertools import filterfalse
from typing import TYPE_CHECKING, Any

import msgspec
from blake3 import blake3

from strew.content.bitfield import Bitfield
from strew.content.digest import ArtifactId
from strew.discovery.announce.announcer import (
    AnnounceAnswered,
    AnnounceFailed,
    Announcer,
    AnnouncerEvent,
    CatalogueForgotten,
    HoldingsChanged,
    Nudge,
)
from strew.discovery.announce.patterns import follower_of, follows
from strew.discovery.announce.protocol import (
    HOLDINGS_MAX,
    NEIGHBOURS,
    WANTS_MAX,
    Announce,
    Holding,
    Peer,
    spread_of,
)
from strew.discovery.dht.contact import key_of, node_id_of
from strew.discovery.dht.krpc import Krpc, Query
from strew.discovery.dht.messages import ContactNamed, DhtEvent, Find, Provide, Withdraw
from strew.discovery.gossip.gossip import (
    FollowsChanged,
    Gossip,
    Moved,
    PublicationAdded,
    Tracked,
    TrustChanged,
)
from strew.discovery.gossip.holdings import OWN_MAX, HoldingsUpdated
from strew.discovery.gossip.membership import MemberUpdated
from strew.discovery.gossip.protocol import Held, Holder, Member, encoded_follows
from strew.limits.bounded import BoundedMap
from strew.node.participation import Participation
from strew.node.peers import Address
from strew.protocol.addresses import is_public, share_network
from strew.protocol.messages import (
    Action,
    DatagramReceived,
    Event,
    Leaving,
    PeerId,
    SendDatagram,
    Tick,
    swarm_key_of,
)
from strew.protocol.publication import Admits, Publication, admit_all
from strew.protocol.releases import Deployment

if TYPE_CHECKING:
    from strew.discovery.dht.dht import Dht, DhtSnapshot

SAMPLE = NEIGHBOURS
"""Members chosen for one swarm: as many as a tracker names. Two thirds of them are in this zone."""

HOLDERS_NAMED = 12
"""Complete machines chosen in addition: a late node must not find incomplete ones only."""

PROVIDERS_PER_S = 0.5
"""Machines that enter themselves into the hash table for one artifact, each second. A whole fleet
may complete it at once, and the same few nodes keep all entries. A search needs only a few of them,
and an origin enters itself at once."""

BOOTSTRAP_MAX = 12
"""Peers of the previous run that are used as bootstrap nodes of the hash table in addition to the
seeds, to spread the load."""

REPORTED_AT_ONCE, REPORT_S_PER_ARTIFACT = 16, 0.0001
"""Changes are reported at once, if the node has few artifacts. With more there is a pause between
two reports, many times as long as making one takes."""

RECENT_MAX = 8
"""All artifacts but the last this many are old: their entry in a report is reused, and they are in
the hash table only while no tracker answers. Higher: an idle node costs more."""

FIND_EVERY_S = 5.0
"""How often the hash table is asked for one artifact while no peer is connected."""

SEARCHED_MAX = 1024
"""Artifacts whose last search is remembered. A node fetches only a few at a time."""

_FOR_TRACKERS = (AnnounceAnswered, AnnounceFailed, Nudge)


class PeerSources:
    """The trackers, gossip and hash table of one node. `seeds` are the addresses of bootstrap
    nodes; with None there is neither gossip nor hash table. A process that runs for one transfer is
    not a member: it uses the hash table alone, and only to search. A member can do without the
    hash table (`has_dht`)."""

    def __init__(
        self,
        me: Member,
        rng: random.Random,
        now: float,
        *,
        host: str,
        trackers: Sequence[str],
        limited: bool,
        seeds: Sequence[Address] | None,
        is_member: bool = True,
        has_dht: bool = True,
        known: Sequence[Member] = (),
        admits: Admits = admit_all,
    ) -> None:
        """`me` is what members get to know of this node. `host` is its address for trackers; empty:
        the one that they see. `known` are the members of the previous run."""
        self._me = me
        self._host = host
        self._follows = me.follows
        self._rng = rng
        self._announcer = Announcer(tuple(trackers), rng, now, limited=limited)
        self._announce_due_s = self._announcer.deadline()
        self._has_one_tracker, self._is_tracked = len(trackers) == 1, False
        self.gossip: Gossip | None = None
        """This node's gossip, if it is a member; to be read only."""
        self._dht: Dht | None = None
        if seeds is not None:
            own_rng = random.Random(rng.getrandbits(64))
            earlier = own_rng.sample(known, min(BOOTSTRAP_MAX, len(known)))
            bootstrap = (*seeds, *((member.host, member.port) for member in earlier))
            if has_dht:
                from strew.discovery.dht.dht import Dht  # the node of a ticket starts without it

                node_id = node_id_of(me.id)
                self._dht = Dht(node_id, own_rng, now, me.port, bootstrap, read_only=not is_member)
            if is_member:
                member = Member(
                    me.id, me.host, me.port, me.zone, encoded_follows(me.follows), me.incarnation
                )
                own_rng = random.Random(rng.getrandbits(64))
                self.gossip = Gossip(member, own_rng, now, seeds, known, admits)
        self.deployment: Deployment | None = None
        """The deployment that is reported to trackers; None in a process that installs nothing."""
        self._parts: Collection[Participation] = ()
        self._inactive: Collection[Holding] = ()
        """The arguments of the last `report`: they change with the node."""
        self._reported_s: float | None = None
        self._report_due_s: float | None = None
        """When to report what has changed since."""
        self._is_urgent = False
        self._provided: dict[ArtifactId, bool] = {}
        """The artifacts for which this node belongs into the hash table."""
        self._provide_s: dict[ArtifactId, float] = {}
        """When it is to be entered for those for which it is not yet."""
        self._next_find_s: BoundedMap[ArtifactId, float] = BoundedMap(SEARCHED_MAX)
        self._followers: dict[tuple[ArtifactId, str], Callable[[tuple[str, ...]], bool]] = {}
        """Results of `follower_of` since the last change of a name."""
        self._followers_revision = 0

    # --- events ----------------------------------------------------------------------------------

    def handle(self, event: Event, now: float) -> list[Action]:
        """Pass an event, such as an answer or a tick, to the sources that it concerns."""
        if isinstance(event, _FOR_TRACKERS):
            late = self._report_all(now) if self._report_due_s is not None else []
            return late + self._to_announcer(event, now) + self._track(event, now)
        actions: list[Action] = []
        if isinstance(event, Moved):
            me = self._me
            self._me = Member(me.id, event.host, me.port, me.zone, me.follows, me.incarnation)
            actions += self._to_announcer(Nudge(), now)  # the tracker sees where it comes from
        if isinstance(event, FollowsChanged):
            self._follows = event.follows
        if isinstance(event, Tick):
            actions += self._to_announcer(event, now)
            actions += self._provide(now)
        elif isinstance(event, DatagramReceived) and isinstance(event.message, Krpc):
            return self._to_dht(event, now)
        if self.gossip is not None:
            actions += self.gossip.handle(event, now)  # type: ignore[arg-type]
        if self._dht is not None:
            for action in [a for a in actions if isinstance(a, MemberUpdated)]:
                if not action.member.nat:
                    actions += self._to_dht(
                        ContactNamed(action.member.host, action.member.port), now
                    )
            if isinstance(event, Tick):
                actions += self._to_dht(event, now)
        return actions

    def _track(self, event: Event, now: float) -> list[Action]:
        """Tell gossip when the only tracker begins or ceases to answer. Several trackers may depend
        on gossip for each other's nodes."""
        is_tracked = self._has_one_tracker and isinstance(event, AnnounceAnswered)
        if self.gossip is None or isinstance(event, Nudge) or is_tracked == self._is_tracked:
            return []
        self._is_tracked = is_tracked
        return self.gossip.handle(Tracked(is_tracked), now)

    def _to_dht(self, event: DhtEvent, now: float) -> list[Action]:
        """Pass an event to the hash table. Members that rest or are behind NAT stay out of it. So
        it sends them nothing, and does not spread their private addresses."""
        dht, gossip = self._dht, self.gossip
        if dht is None or gossip is None:
            return dht.handle(event, now) if dht is not None else []
        dht.is_passive = bool(gossip.me.sponsor or gossip.me.nat)
        return [action for action in dht.handle(event, now) if self._is_welcome(action, gossip)]

    def _is_welcome(self, action: Action, gossip: Gossip) -> bool:
        if not (isinstance(action, SendDatagram) and isinstance(action.message, Query)):
            return True
        if gossip.is_quiet(action.host, action.port):
            return False
        return self.may_try(Peer(PeerId(""), action.host, action.port))

    def _to_announcer(self, event: AnnouncerEvent, now: float) -> list[Action]:
        self._announcer.members = self.members
        actions = self._announcer.handle(event, now)
        self._announce_due_s = self._announcer.deadline()
        return actions

    def announce_due_s(self) -> float | None:
        """When the next announce is due. The node passes its newest state just before."""
        due = (self._report_due_s, self._announce_due_s)
        return min([due_s for due_s in due if due_s is not None], default=None)

    def deadline(self) -> float | None:
        """When any source wants a Tick."""
        due = [self.announce_due_s(), *self._provide_s.values()]
        if self.gossip is not None:
            due.append(self.gossip.deadline())
        if self._dht is not None and (dht_due_s := self._dht.deadline()) < math.inf:
            due.append(dht_due_s)
        return min([due_s for due_s in due if due_s is not None], default=None)

    def snapshot(self, now: float) -> dict[str, Any]:
        """Plain data for status and dashboard."""
        facts: dict[str, Any] = {
            "announcer": self._announcer.snapshot(now),
            "deployment": self.deployment,
        }
        if self.gossip is not None:
            facts["gossip"] = self.gossip.snapshot()
        if self._dht is not None:
            facts["dht"] = _in_hex(self._dht.snapshot())
        return facts

    # --- reports --------------------------------------------------------------------------------

    def report(
        self,
        parts: Collection[Participation],
        inactive: Collection[Holding],
        now: float,
        *,
        urgent: bool = False,
        leaving: bool = False,
    ) -> list[Action]:
        """Report to all sources what this node has and wants. `inactive` are artifacts in no
        swarm."""
        self._parts, self._inactive = parts, inactive
        self._is_urgent |= urgent
        pause_s = REPORT_S_PER_ARTIFACT * max(0, min(len(parts), HOLDINGS_MAX) - REPORTED_AT_ONCE)
        if leaving or self._reported_s is None or now >= self._reported_s + pause_s:
            return self._report_all(now, leaving=leaving)
        self._report_due_s = self._reported_s + pause_s
        return []

    def _report_all(self, now: float, *, leaving: bool = False) -> list[Action]:
        """Report everything to trackers, the hash table and the members."""
        newest, others = _last_of(self._parts, self._inactive, HOLDINGS_MAX)
        announce = Announce(
            node=self._me.id,
            port=self._me.port,
            zone=self._me.zone,
            host=self._host,
            follows=self._follows,
            holdings=(*others, *[part.settled or part.holding() for part in newest]),
            wants=tuple(
                part.artifact for part in newest if not part.settled and part.wants_peers(now)
            )[-WANTS_MAX:],
            leaving=leaving,
            deployment=self.deployment,
            rests=self.gossip is not None and bool(self.gossip.me.sponsor),
        )
        is_urgent, self._is_urgent = self._is_urgent, False
        self._reported_s, self._report_due_s = now, None
        actions = self._to_announcer(HoldingsChanged(announce, is_urgent), now)
        if self._dht is not None:
            actions += self._keep_provided(
                newest[-RECENT_MAX:] if self._is_tracked else newest, now
            )
        if self.gossip is not None:
            newest, others = _last_of(self._parts, self._inactive, OWN_MAX)
            held = HoldingsUpdated((*map(self._held_inactive, others), *map(self._held, newest)))
            actions += self.gossip.handle(Leaving() if leaving else held, now)
        return actions

    def spread(
        self,
        publication: Publication,
        now: float,
        holders: tuple[Holder, ...] = (),
        *,
        is_told: bool = False,
    ) -> list[Action]:
        """Send a publication to all members. `holders` have the artifact."""
        if self.gossip is None:
            return []
        return self.gossip.handle(PublicationAdded(publication, holders, is_told), now)

    def trust_changed(self, now: float) -> list[Action]:
        """Ask for all names again, because other keys are trusted than before."""
        actions = self._to_announcer(CatalogueForgotten(), now)
        if self.gossip is not None:
            actions += self.gossip.handle(TrustChanged(), now)
        return actions

    def _held(self, part: Participation) -> Held:
        """What members get to know of one artifact."""
        state, count = part.reported
        digest = _digest_of(part.swarm.have)
        return Held(self._me.id, part.swarm.key, count, part.chunk_count, digest, 0, state)

    def _held_inactive(self, holding: Holding) -> Held:
        """What members get to know of an artifact whose fetch is paused or failed."""
        key, have, count = swarm_key_of(holding.artifact), holding.have_chunks, holding.chunk_count
        digest = b"" if count else _digest_of(Bitfield(0))  # see Held.is_deleted
        return Held(self._me.id, key, have, count, digest, 0, holding.state)

    @property
    def own_holder(self) -> Holder:
        """This node, as the holder of an artifact."""
        return Holder(self._me.id, self._me.host, self._me.port)

    def _keep_provided(self, parts: Iterable[Participation], now: float) -> list[Action]:
        """Keep this node in the hash table for exactly the artifacts that are complete here."""
        assert self._dht is not None
        complete = {
            part.artifact: part.origin for part in parts if part.settled or part.swarm.have.complete
        }
        before, self._provided = self._provided, complete
        for artifact in filterfalse(before.__contains__, complete):
            spread_s = 0.0 if complete[artifact] else self.members / PROVIDERS_PER_S
            self._provide_s[artifact] = now + self._rng.uniform(0.0, spread_s)
        actions: list[Action] = []
        for artifact in filterfalse(complete.__contains__, before):
            self._provide_s.pop(artifact, None)
            actions += self._to_dht(Withdraw(key_of(artifact)), now)
        return actions

    def _provide(self, now: float) -> list[Action]:
        actions: list[Action] = []
        for artifact, due_s in list(self._provide_s.items()):
            if due_s <= now:
                assert self._dht is not None
                del self._provide_s[artifact]
                actions += self._to_dht(Provide(key_of(artifact), self._me.port), now)
        return actions

    # --- queries --------------------------------------------------------------------------------

    @property
    def lookups(self) -> tuple[int, float]:
        """The number of searches of the hash table that ended, and the seconds that they took in
        all."""
        if self._dht is None:
            return 0, 0.0
        table = self._dht.snapshot()
        return table.ended, table.ended_s

    @property
    def members(self) -> int:
        """The number of other members that are alive."""
        return self.gossip.living if self.gossip is not None else 0

    @property
    def spread_s(self) -> float:
        """The seconds over which members should spread their requests for one manifest."""
        return spread_of(self.members)

    def follows(self, reference: str) -> bool:
        """Whether this node follows the reference."""
        return follows(self._follows, reference)

    def follower_count(self, reference: str, sample: Collection[PeerId]) -> float:
        """Estimate how many members follow a name, from a sample of them."""
        if self.gossip is None or not sample:
            return 0.0
        is_follower, members = follower_of((reference,)), map(self.gossip.member, sample)
        count = sum([is_follower(member.follows) for member in members if member is not None])
        return self.members * count / len(sample)

    def peers(
        self, artifact: ArtifactId, upcoming: str = "", *, all_members: bool = False
    ) -> tuple[Peer, ...]:
        """Members that have some of an artifact, or follow one of its names or its `upcoming` one:
        a random sample, or `all_members`, which an origin needs for its plan."""
        if self.gossip is None:
            return ()
        key = swarm_key_of(artifact)
        held = {member.id: (member, holding) for member, holding in self.gossip.holders(key)}
        is_follower = self.follower_of(artifact, upcoming)

        def takes_part(member: Member) -> bool:
            return member.id in held or is_follower(member.follows)

        if all_members:
            chosen = {member.id: member for member in self.gossip.members() if takes_part(member)}
        else:
            sample = self.gossip.sample(SAMPLE, self._me.zone, takes_part)
            chosen = {member.id: member for member in sample}
            complete = [member for member, holding in held.values() if holding.whole]
            for member in self._rng.sample(complete, min(HOLDERS_NAMED, len(complete))):
                chosen[member.id] = member
        return tuple(
            Peer(m.id, m.host, m.port, m.zone, complete=m.id in held and held[m.id][1].whole)
            for m in chosen.values()
        )

    def references(self, artifact: ArtifactId) -> list[str]:
        """The names of an artifact, as far as gossip knows them."""
        if self.gossip is None:
            return []
        return [known.reference for known in self.gossip.index.of_artifact(artifact)]

    def follower_of(
        self, artifact: ArtifactId, upcoming: str = ""
    ) -> Callable[[tuple[str, ...]], bool]:
        """Returns whether patterns match any name of an artifact, or its `upcoming` one; see
        `patterns.follower_of`."""
        revision = self.gossip.index.revision if self.gossip is not None else 0
        if self._followers_revision != revision:
            self._followers_revision = revision
            self._followers.clear()
        if (artifact, upcoming) not in self._followers:
            references = filter(None, (*self.references(artifact), upcoming))
            self._followers[artifact, upcoming] = follower_of(references)
        return self._followers[artifact, upcoming]

    def find(self, artifact: ArtifactId, now: float) -> list[Action]:
        """Search the hash table for peers that have an artifact, at most every few seconds."""
        if self._dht is None or now < self._next_find_s.get(artifact, 0.0):
            return []
        self._next_find_s[artifact] = now + FIND_EVERY_S
        return self._to_dht(Find(key_of(artifact)), now)

    def may_try(self, peer: Peer) -> bool:
        """Whether an address may be tried, whichever source has named it: it is no private address
        of another site."""
        gossip = self.gossip
        if gossip is None or peer.others[-1:] == (gossip.me.nat,):  # see hosts_for
            return True
        me, member, nat = gossip.me, gossip.member(peer.id), gossip.seeds_nat
        if member is not None and member.host == peer.host:
            return gossip.reaches(member)
        if nat in ("", peer.host) or is_public(peer.host):
            return True
        return share_network(nat, peer.zone, me.nat, me.zone)

    def dialable(self, peers: Iterable[Peer]) -> list[Peer]:
        """The peers that `may_try`. A seed behind NAT gets the address at which it has answered."""
        found = []
        for peer in peers:
            if self.may_try(peer):
                found.append(peer)
            elif self.gossip is not None and (address := self.gossip.address_of(peer.id)):
                found.append(Peer(peer.id, *address, peer.zone, peer.complete))
        return found

    def is_here(self, address: Address) -> bool:
        """Whether this is the node's own address."""
        return address == (self._me.host, self._me.port)


def _last_of(
    parts: Collection[Participation], inactive: Collection[Holding], limit: int
) -> tuple[list[Participation], list[Holding]]:
    """What fits into a report: the last of each kind, which both may have half of the places."""
    others = list(inactive)[-max(limit // 2, limit - len(parts)) :]
    return list(parts)[len(others) - limit :] if len(others) < limit else [], others


def _in_hex(table: DhtSnapshot) -> dict[str, Any]:
    """The snapshot with keys as text: many readers of JSON have no integers of 160 bits."""
    facts: dict[str, Any] = msgspec.to_builtins(table)
    facts["provided"] = [(f"{key:040x}", kept_by) for key, kept_by in table.provided]
    for record in facts["records"]:
        record["target"] = f"{record['target']:040x}"
    return facts


def _digest_of(have: Bitfield) -> bytes:
    """The `digest` of a holding."""
    return blake3(have.to_wire()).digest(8)
