"""The table of members, and the rules by which one claim about a member replaces another.

(SWIM: Das, Gupta, Motivala 2002.) Claims about a member are ordered by incarnation, then by state
(alive, suspect, dead, left). The highest one counts, so nodes that received the same claims agree,
whatever the order. Only a member increases its own incarnation: when it starts, and to refute a
claim. Dead members stay in the table for a while as tombstones, so that old rumours do not bring
them back; they return with a higher incarnation.

The influence of others' claims is limited. A member is a *stranger* until a datagram arrives from
its own address. Strangers get at most half of all probes and rumours, so that invented members do
not keep real ones from being probed. Others can increase a member's incarnation only by `LEAP_MAX`,
which the member can exceed. So nobody can silence a member permanently.

In a fleet that is larger than the table, each node must know different members: if all kept the
ones that they heard of first, the rest would get no rumours. So a new member replaces the stranger
that is farthest from this node (`distance`), if the new one is nearer. A member that sends a
datagram replaces any tombstone or stranger, and then keeps its place.

Members are *apart* if this node neither probes them nor sends them rumours: those that rest with a
living sponsor, and for a node behind NAT those that it cannot reach.

The table holds the received objects, without a record of its own, because simulations have
thousands of tables in one process.
"""

import heapq
import random
from collections.abc import Callable, Container, Iterable, Iterator
from typing import Any

from msgspec.structs import replace

from strew.discovery.gossip.digests import Sums, distance, member_digest, sums_of_living
from strew.discovery.gossip.protocol import (
    INCARNATION_MAX,
    Address,
    Member,
    MemberState,
    claim_of,
    version_of,
)
from strew.protocol.addresses import is_public, share_network
from strew.protocol.messages import Action, PeerId

MEMBERS_MAX = 20_000
"""Maximum number of entries, including tombstones: 10 MB."""

TOMBSTONE_S = 3600.0
"""How long dead members are kept, and pinged from time to time. After a partition of up to this
length the fleet reconnects without seeds. Higher: more memory, and more pings to removed
machines."""

TOMBSTONES_MAX = 4096
"""Maximum number of tombstones; the oldest is dropped. Protects against invented members."""

LEAP_MAX = 1 << 36
"""Maximum increase of an incarnation claimed by others: two years in milliseconds."""

STRANGERS_SHARE_MAX = 0.5
"""Maximum share of strangers in probes and random selections. Higher: invented members delay the
probes of real ones; lower: new members are contacted later."""

GONE = MemberState.DEAD
"""In this state and higher ones a member gets no rumours, and only an occasional ping."""


DRAWS_MAX = 16
"""Attempts to draw a valid member. If half of the ids are outdated, one draw in 65,000 fails."""

Find = Callable[[PeerId], Member | None]
"""Returns the member, or None if its id is outdated: it is dead, or belongs elsewhere."""


class Rotation:
    """Members in random order, for probing rounds and random draws.

    As in SWIM (section 4.3), each member has one turn per round, in a new random order. So each
    node probes a dead member within two rounds. Outdated ids are removed after each round."""

    __slots__ = ("_find", "_ids", "_position", "_rng")

    def __init__(self, ids: list[PeerId], rng: random.Random, find: Find) -> None:
        self._ids = ids
        self._rng = rng
        self._find = find
        self._position = 0
        """Position of the next turn; ids before it had theirs."""

    def add(self, peer: PeerId) -> None:
        self._ids.append(peer)
        if len(self._ids) > 2 * MEMBERS_MAX:
            self._begin_round()  # most of them are gone, or added again

    def next(self) -> Member | None:
        """The next member of the round; a new round starts after the last. None if there is no
        member."""
        for _ in range(len(self._ids) + 1):
            ids, position = self._ids, self._position
            if position >= len(ids):
                self._begin_round()
                continue
            drawn = position + int(self._rng.random() * (len(ids) - position))
            ids[position], ids[drawn] = ids[drawn], ids[position]
            self._position = position + 1
            member = self._find(ids[position])
            if member is not None:
                return member
        return None

    def draw(self) -> Member | None:
        """A random member; None if no valid one was found."""
        ids, find, random_ratio = self._ids, self._find, self._rng.random
        for _ in range(DRAWS_MAX if ids else 0):
            member = find(ids[int(random_ratio() * len(ids))])
            if member is not None:
                return member
        return None

    def sample(self, count: int) -> list[Member]:
        """This many different random members, or all. It looks at each member."""
        members = [member for peer in dict.fromkeys(self._ids) if (member := self._find(peer))]
        return self._rng.sample(members, min(count, len(members)))

    def _begin_round(self) -> None:
        self._ids = [peer for peer in dict.fromkeys(self._ids) if self._find(peer) is not None]
        self._position = 0


class MemberUpdated(Action, frozen=True):
    """A member is new, has returned, or has changed."""

    member: Member


class MemberGone(Action, frozen=True):
    """A member died, left, or was removed from a full table (as `DEAD`)."""

    id: PeerId
    state: MemberState


class Membership:
    """The table of members, without this node."""

    def __init__(self, me: Member, rng: random.Random, known: Iterable[Member] = ()) -> None:
        """`known` are members of an earlier run. They count as alive and are not reported."""
        self.me = me
        self._rng = rng
        self.table: dict[PeerId, Member] = {
            member.id: member for member in known if member.id != me.id and member.state < GONE
        }
        self.living = len(self.table)
        """Number of members that are alive or suspect, without this node."""
        self.changes: list[Action] = []
        """Changes to report to the node; the caller takes them out."""
        self._sums: Sums | None = None
        """Sums of the digests of living members and this node. None until they are needed."""
        self.refutations = 0
        """Wrong claims about this node that it refuted."""
        self.refused = 0
        """Rejected claims: table full, or incarnation too high."""
        self._evicted: dict[PeerId, int] = {}
        """Evicted members, each with the incarnation from which it may come back."""
        self._died_s: dict[PeerId, float] = {}
        """For each tombstone the time at which the member was declared dead, oldest first."""
        self.strangers: dict[PeerId, None] = {}
        """Living members that have not sent a datagram yet, oldest first."""
        self._far: list[tuple[int, PeerId]] | None = None
        """A heap of strangers, the farthest first. Some may be outdated. None until needed."""
        self._met = Rotation(list(self.table), rng, self._find_met)
        self._unmet = Rotation([], rng, self._find_stranger)
        self._ring: tuple[PeerId, ...] | None = None
        """The result of `ring`. None until it is needed."""
        self.seeds_nat = ""
        """The address behind which the site of the seeds is hidden from this node, if it is."""
        self._apart: set[PeerId] = set()
        self._heard_at: dict[PeerId, str] = {}
        self.sponsored: dict[str, dict[PeerId, None]] = {}
        """The resting members, by their sponsor."""
        self._quiet: dict[Address, int] = {}
        """The number of members at each address that `is_quiet`. A router has the port 0."""

    # --- addresses ------------------------------------------------------------------------------

    def reaches(self, member: Member) -> bool:
        """Whether the address of a member may be tried. A private address of another site belongs
        to some other machine here."""
        nat, me = member.nat or self.seeds_nat, self.me
        if not nat or is_public(member.host) or share_network(nat, member.zone, me.nat, me.zone):
            return True
        return member.id == me.id or self._heard_at.get(member.id) == member.host

    def hear(self, member: Member) -> None:
        """Record that a member has sent something from its own address, so that address leads to
        it."""
        if member.id in self.table and not self.reaches(member):
            self._heard_at[member.id] = member.host
            self._sort(self.table[member.id])

    def is_apart(self, peer: PeerId) -> bool:
        """Whether this node does not probe a member."""
        return peer in self._apart

    def is_quiet(self, host: str, port: int) -> bool:
        """Whether an address is that of a resting member, or of the router of a member."""
        return (host, port) in self._quiet or (host, 0) in self._quiet

    def locate(self, nat: str, seeds_nat: str) -> bool:
        """Set the routers between this node and its seeds; False if its entry is unchanged."""
        if (nat, seeds_nat) == (self.me.nat, self.seeds_nat):
            return False
        self.seeds_nat, has_changed = seeds_nat, self.change(nat=nat)
        for member in self.alive():
            self._sort(member)
        return has_changed

    def _sort(self, member: Member) -> None:
        """Decide whether a member is apart."""
        self._ring = None
        sponsor = self.me if member.by == self.me.id else self.table.get(PeerId(member.by))
        rests = bool(member.sponsor) and sponsor is not None and sponsor.state < GONE
        if rests or (self.me.nat and not self.reaches(member)):
            self._apart.add(member.id)
        elif member.id in self._apart:
            self._apart.remove(member.id)
            (self._unmet if member.id in self.strangers else self._met).add(member.id)

    def _index(self, member: Member, step: int) -> None:
        """Update the indexes for an entry that was added to the table (1) or removed from it
        (-1)."""
        if member.sponsor or member.nat:
            address = (member.nat, 0) if member.nat else (member.host, member.port)
            if count := self._quiet.pop(address, 0) + step:
                self._quiet[address] = count
        if member.sponsor and step > 0:
            self.sponsored.setdefault(member.by, {})[member.id] = None
        elif member.by in self.sponsored:
            self.sponsored[member.by].pop(member.id, None)
            if not self.sponsored[member.by]:
                del self.sponsored[member.by]

    def _on_entry(self, peer: PeerId, before: Member | None) -> None:
        """Update sums and indexes after a member's entry was changed or removed."""
        after, self._ring = self.table.get(peer), None
        self._count(before, after)
        if before is not None:
            self._index(before, -1)
        if after is None:
            self._apart.discard(peer)
            self._heard_at.pop(peer, None)
        else:
            self._index(after, 1)
            self._sort(after)
        for other in self.sponsored.get(peer, ()):
            self._sort(self.table[other])

    # --- claims ---------------------------------------------------------------------------------

    def apply(self, claim: Member, now: float, *, direct: bool = False) -> bool:
        """Apply a claim; True if it is new. `direct`: sent by the member from its own address.

        A wrong claim about this node is refuted instead, by a higher `me.incarnation`."""
        known = self.table.get(claim.id)
        if known is claim or self.is_evicted(claim):
            return False
        if known is None:
            if claim.id == self.me.id:
                return self._refute(claim)
            return claim.state < GONE and self._admit(claim, direct=direct)
        if version_of(claim) <= version_of(known):
            return False
        if claim.incarnation == known.incarnation:
            if claim.host != known.host or claim.port != known.port:
                self.refused += 1
                return False
        elif claim.incarnation > known.incarnation + LEAP_MAX and not direct:
            self.refused += 1
            return False
        self._replace(known, claim, now, direct=direct)
        return True

    def evict(self, peer: PeerId, since: int) -> None:
        """Delete a member, and ignore it and what others say of it, until it has an incarnation of
        `since` or higher."""
        self._evicted[peer] = since
        known = self.table.get(peer)
        if known is None or not self.is_evicted(known):
            return
        del self.table[peer]
        self._on_entry(peer, known)
        self.strangers.pop(peer, None)
        if self._died_s.pop(peer, None) is None:
            self.living -= 1
            self.changes.append(MemberGone(peer, MemberState.LEFT))

    def is_evicted(self, member: Member) -> bool:
        """Whether a member was evicted, and has not started again since."""
        return bool(self._evicted) and member.incarnation < self._evicted.get(member.id, 0)

    def meet(self, peer: PeerId) -> None:
        """Record that a stranger sent a datagram from its own address."""
        del self.strangers[peer]
        self._met.add(peer)

    def _admit(self, claim: Member, *, direct: bool) -> bool:
        if self.is_full and not (self._free_capacity() if direct else self._displace(claim.id)):
            self.refused += 1
            return False
        self.table[claim.id] = claim
        self.living += 1
        self._on_entry(claim.id, None)
        self._place(claim.id, direct=direct)
        self.changes.append(MemberUpdated(claim))
        return True

    def _place(self, peer: PeerId, *, direct: bool) -> None:
        if direct:
            self._met.add(peer)
        else:
            self.strangers[peer] = None
            self._unmet.add(peer)
            if self._far is not None:
                heapq.heappush(self._far, (-distance(self.me.id, peer), peer))
                if len(self._far) > 2 * MEMBERS_MAX:
                    self._far = None  # most of it is outdated

    def _replace(self, known: Member, claim: Member, now: float, *, direct: bool) -> None:
        self.table[claim.id] = claim
        self._on_entry(claim.id, known)
        if claim.state >= GONE:
            if known.state < GONE:
                self.living -= 1
                self.strangers.pop(claim.id, None)
                self.changes.append(MemberGone(claim.id, claim.state))
            self._add_tombstone(claim.id, now)
            return
        if known.state >= GONE:
            self.living += 1
            del self._died_s[claim.id]
            self._place(claim.id, direct=direct)
            self.changes.append(MemberUpdated(claim))
        elif _facts(claim) != _facts(known) or claim.nat != known.nat:
            self.changes.append(MemberUpdated(claim))

    def _refute(self, claim: Member) -> bool:
        """If a claim about this node is wrong, exceed its incarnation; True if it was wrong."""
        me = self.me
        if claim.state == MemberState.ALIVE and _facts(claim) == _facts(me):
            wrong = claim.incarnation > me.incarnation
        else:
            wrong = claim.incarnation >= me.incarnation
        if not wrong or me.state == MemberState.LEFT:
            return False
        if claim.incarnation > min(me.incarnation + LEAP_MAX, INCARNATION_MAX - 1):
            self.refused += 1  # other nodes reject this claim as well
            return False
        self.refutations += 1
        self.me = replace(me, incarnation=claim.incarnation + 1)
        self._count(me, self.me)
        return True

    def move(self, host: str) -> bool:
        """Set this node's address; False if it is unchanged."""
        return self.change(host=host)

    def follow(self, follows: tuple[str, ...]) -> bool:
        """Set the patterns that this node follows; False if they are unchanged."""
        return self.change(follows=follows)

    def change(self, **fields: Any) -> bool:
        """Set fields of this node's entry; False if they are unchanged."""
        me = self.me
        if replace(me, **fields) == me or me.state == MemberState.LEFT:
            return False
        self.me = replace(me, incarnation=me.incarnation + 1, **fields)
        self._count(me, self.me)
        return True

    def leave(self) -> None:
        """Set this node's state to LEFT."""
        self.me = claim_of(self.me, MemberState.LEFT, self.me.id)

    # --- comparison -----------------------------------------------------------------------------

    def sums(self) -> tuple[int, ...]:
        """Sums of the digests of all living members and this node."""
        if self._sums is None:
            self._sums = sums_of_living(self.alive())
            self._sums.add(*member_digest(self.me))
        return self._sums.read()

    def _count(self, before: Member | None, after: Member | None) -> None:
        """Update the sums for a changed entry."""
        if self._sums is not None:
            if before is not None and before.state < GONE:
                self._sums.remove(*member_digest(before))
            if after is not None and after.state < GONE:
                self._sums.add(*member_digest(after))

    # --- tombstones and limits ------------------------------------------------------------------

    def _add_tombstone(self, peer: PeerId, now: float) -> None:
        self._died_s.pop(peer, None)
        self._died_s[peer] = now
        if len(self._died_s) > TOMBSTONES_MAX:
            self._forget_oldest_tombstone()

    def forget_old(self, now: float) -> None:
        """Delete expired tombstones."""
        while self._died_s and next(iter(self._died_s.values())) <= now - TOMBSTONE_S:
            self._forget_oldest_tombstone()

    def _forget_oldest_tombstone(self) -> None:
        peer = next(iter(self._died_s))
        del self._died_s[peer]
        self._on_entry(peer, self.table.pop(peer))

    def _free_capacity(self) -> bool:
        if self._died_s:
            self._forget_oldest_tombstone()
        elif self.strangers:
            self._drop(next(iter(self.strangers)))
        else:
            return False
        return True

    def _displace(self, peer: PeerId) -> bool:
        """Make room for a member by dropping the farthest stranger, if the member is nearer."""
        if self._far is None:
            self._far = [(-distance(self.me.id, stranger), stranger) for stranger in self.strangers]
            heapq.heapify(self._far)
        while self._far and self._far[0][1] not in self.strangers:
            heapq.heappop(self._far)
        if not self._far or distance(self.me.id, peer) >= -self._far[0][0]:
            return False
        self._drop(heapq.heappop(self._far)[1])
        return True

    def keep_only(self, peers: Container[str]) -> None:
        """Forget all other living members."""
        for member in [member for member in self.alive() if member.id not in peers]:
            self._drop(member.id)

    def _drop(self, peer: PeerId) -> None:
        self.strangers.pop(peer, None)
        self._on_entry(peer, self.table.pop(peer))
        self.living -= 1
        self.changes.append(MemberGone(peer, MemberState.DEAD))

    # --- selection ------------------------------------------------------------------------------

    def _find_met(self, peer: PeerId) -> Member | None:
        member = self.table.get(peer)
        if member is None or member.state >= GONE or peer in self.strangers or peer in self._apart:
            return None
        return member

    def _find_stranger(self, peer: PeerId) -> Member | None:
        return self.table.get(peer) if peer in self.strangers and peer not in self._apart else None

    def _rotations(self) -> tuple[Rotation, Rotation]:
        """The rotation to use now, and the alternative if it is empty. The share of strangers is
        that in the table, with a limit."""
        if self.strangers:
            share = min(STRANGERS_SHARE_MAX, len(self.strangers) / self.living)
            if self._rng.random() < share:
                return self._unmet, self._met
        return self._met, self._unmet

    def ring(self) -> tuple[PeerId, ...]:
        """The next and the previous member in the order of ids, among those that are probed. The
        result is empty with NAT or a full table, because others may see another ring. It is also
        empty while most members are strangers, which random probes must meet first."""
        is_new = len(self.strangers) > STRANGERS_SHARE_MAX * self.living
        if self.me.nat or self.is_full or (is_new and not self.strangers.keys() <= self._apart):
            return ()
        if self._ring is None:
            probed = [member for member in self.alive() if member.id not in self._apart]
            places = [(member.id < self.me.id, member.id) for member in probed]
            is_shared = probed and not any(member.nat for member in probed)
            self._ring = (min(places)[1], max(places)[1]) if is_shared else ()
        return self._ring

    def next_to_probe(self) -> Member | None:
        """The next living member of the probing round."""
        first, second = self._rotations()
        return first.next() or second.next()

    def pick(self, count: int, but: PeerId | str = "", *, met: bool = False) -> list[Member]:
        """Up to `count` different random living members, except `but`. `met`: prefer members that
        are not strangers."""
        picked: list[Member] = []
        if not self.living:
            return picked
        for _ in range(2 * count):
            first, second = (self._met, self._unmet) if met else self._rotations()
            member = first.draw() or second.draw()
            if member is not None and member.id != but and member not in picked:
                picked.append(member)
                if len(picked) == count:
                    break
        return picked

    def pick_many(self, count: int) -> list[Member]:
        """This many different living members, or all, where `pick` would miss some. Strangers come
        last."""
        met = self._met.sample(count)
        return met + self._unmet.sample(count - len(met))

    def pick_dead(self) -> Member | None:
        """A random member that died or left, to check whether it has returned. A tracker that is
        restarted knows no member by itself."""
        if not self._died_s:
            return None
        gone = list(self._died_s)
        return self.table[gone[int(self._rng.random() * len(gone))]]

    def sample(self, count: int, zone: str, wanted: Callable[[Member], bool]) -> list[Member]:
        """Up to `count` random living members for which `wanted` is true, two thirds of them from
        `zone` if possible."""
        near: list[Member] = []
        far: list[Member] = []
        for member in self.alive():
            if wanted(member):
                (near if member.zone == zone else far).append(member)
        far_count = min(len(far), max(count - len(near), count // 3))
        near_count = min(len(near), count - far_count)
        picked = self._rng.sample(near, near_count) + self._rng.sample(far, far_count)
        self._rng.shuffle(picked)
        return picked

    def alive(self) -> Iterator[Member]:
        """Other members that are alive or suspect."""
        return (member for member in self.table.values() if member.state < GONE)

    def nearest(self, peer: PeerId, count: int) -> list[Member]:
        """The living members nearest to another node: those it should know if it cannot know
        all."""
        return heapq.nsmallest(count, self.alive(), key=lambda member: distance(peer, member.id))

    @property
    def is_full(self) -> bool:
        """Whether the fleet may be larger than the table."""
        return len(self.table) >= MEMBERS_MAX

    @property
    def tombstones(self) -> int:
        return len(self._died_s)


def _facts(member: Member) -> tuple[str, int, str, tuple[str, ...]]:
    """What a member says about itself, besides its state."""
    return (member.host, member.port, member.zone, member.follows)
