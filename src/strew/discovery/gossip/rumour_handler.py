"""Applies rumours from other members to the tables, and forwards new ones.

The table decides whether a rumour is new. New rumours are queued for other members and reported to
the node. Some have further effects: a suspicion starts or shortens a timeout, a wrong claim about
this node is refuted, the holdings of a dead member are deleted, and a publication is sent to some
members at once.

Publications without a trusted signature (`admits`) are dropped first: a forged one with a high
version would hide the true one."""

from collections.abc import Container, Iterator

from strew.discovery.gossip.holdings import Holdings, OwnHoldings
from strew.discovery.gossip.membership import GONE, MemberGone, Membership
from strew.discovery.gossip.names import Names, NameUpdated
from strew.discovery.gossip.outbox import Outbox, RumourQueue, SendOrder
from strew.discovery.gossip.probing import Health, Suspicions
from strew.discovery.gossip.protocol import (
    RUMOUR_BYTES_MAX,
    Entries,
    Held,
    Member,
    MemberState,
    Named,
    Rumour,
    claim_of,
    wire_bytes,
)
from strew.protocol.messages import PeerId
from strew.protocol.publication import Admits

FANOUT = 3
"""Number of members that get each round of rumours, and each new publication at once. If every node
forwards once to 3 others, 94 % of the members are reached; later rounds reach the rest. Lower:
slower; higher: more duplicates."""

UNKNOWN_FORWARDED_MAX = 16
"""If an exchange brings more unknown entries than this, they are not forwarded as rumours. A few
are probably new to other members too; a whole table is not."""

APPLIED_AT_ONCE = 100
"""Entries of an exchange that are applied before anything else may happen: 5 ms. A new member of a
large fleet gets 20,000."""

HELD_AT_ONCE_MAX = 100
"""Up to this number of members, completed and deleted holdings are sent at once, for programs that
wait for all nodes. Higher: more datagrams when many nodes finish together; lower: programs wait
longer in more fleets."""

SMALL_FLEET, FIRST_HOLDERS = 12, 2
"""Among more members than this, a node that reports to a tracker tells only the first holders at
once that it is complete. A push waits at one of these, or at the tracker."""


class RumourHandler:
    """Applies rumours to the tables of one node, and queues the new ones for other members."""

    def __init__(
        self,
        membership: Membership,
        names: Names,
        holdings: Holdings,
        own: OwnHoldings,
        suspicions: Suspicions,
        health: Health,
        queue: RumourQueue,
        outbox: Outbox,
        admits: Admits,
    ) -> None:
        self._membership = membership
        self._names = names
        self._holdings = holdings
        self._own = own
        self._suspicions = suspicions
        self._health = health
        self._queue = queue
        self._outbox = outbox
        self._admits = admits

    def apply(self, rumour: Rumour, now: float) -> None:
        """Apply a rumour from a datagram."""
        if type(rumour) is Member:
            self.apply_member(rumour, now)
        elif type(rumour) is Named:
            self.apply_named(rumour)
        elif type(rumour) is Held:
            self.apply_held(rumour)

    # --- members --------------------------------------------------------------------------------

    def apply_member(
        self, claim: Member, now: float, *, direct: bool = False, forward: bool = True
    ) -> None:
        """Apply a claim about a member. `direct`: sent by the member from its own address.
        `forward`: if it is new, send it to other members."""
        membership = self._membership
        known = membership.table.get(claim.id)
        if known is claim:
            return
        is_stranger = known is None or claim.id in membership.strangers
        if membership.apply(claim, now, direct=direct):
            if claim.id == membership.me.id:
                self._send_refutation(claim, now)
                return
            if claim.state == MemberState.SUSPECT:
                self._suspect(claim, now)
            else:
                self._suspicions.clear(claim.id)
        elif not self._confirms(claim, known, now):
            return
        if forward:
            self._queue.push(claim.id, claim, SendOrder.SOON if is_stranger else SendOrder.FIRST)
        if membership.changes:
            self._take_changes()

    def accuse(self, peer: PeerId, state: MemberState, now: float) -> None:
        """Declare a member suspect or dead."""
        known = self._membership.table.get(peer)
        if known is not None and known.state < GONE:
            self.apply_member(claim_of(known, state, self._membership.me.id), now)

    def evict(self, peer: PeerId, since: int) -> None:
        """Delete an evicted member. Other members get the eviction from its own record."""
        self._membership.evict(peer, since)
        self._take_changes()

    def keep_only(self, peers: Container[str]) -> None:
        """Forget all other living members, with their holdings."""
        self._membership.keep_only(peers)
        self._take_changes()

    def _suspect(self, claim: Member, now: float) -> bool:
        living = self._membership.living
        return self._suspicions.accuse(claim.id, claim.incarnation, claim.by, living, now)

    def _confirms(self, claim: Member, known: Member | None, now: float) -> bool:
        """Whether the claim adds an accuser to a known suspicion, and should be forwarded."""
        return (
            claim.state == MemberState.SUSPECT
            and known is not None
            and known.state == MemberState.SUSPECT
            and known.incarnation == claim.incarnation
            and self._suspect(claim, now)
        )

    def _send_refutation(self, claim: Member, now: float) -> None:
        """A wrong claim about this node was refuted: send the new incarnation. Others that declared
        this node dead have deleted its holdings, so send these again."""
        me = self._membership.me
        self._queue.push(me.id, me, SendOrder.FIRST)
        self._health.worsen()
        if claim.state >= GONE:
            for held in self._own.resend(now):
                self.send_own(held)

    def _take_changes(self) -> None:
        for change in self._membership.changes:
            if isinstance(change, MemberGone):
                self._holdings.forget(change.id)
                self._suspicions.clear(change.id)
            self._outbox.actions.append(change)
        self._membership.changes.clear()

    # --- names and holdings ---------------------------------------------------------------------

    def apply_named(
        self, named: Named, *, own: bool = False, forward: bool = True, is_told: bool = False
    ) -> None:
        """Apply a publication. `own`: it comes from this node, and is not reported to it.
        `is_told`: a tracker tells it, so it needs no datagrams while its transfer begins."""
        reference = named.publication.reference
        known = self._names.by_reference.get(reference)
        is_same = known is not None and known.publication == named.publication
        if not is_same and not self._admits(named.publication):
            return
        if is_same and is_told:
            self._queue.postpone(f"name {reference}")
        if self._names.apply(named):
            if not own:
                self._outbox.actions.append(NameUpdated(named.publication, named.holders))
            if forward and (is_told or (is_same and self._own.is_tracked and not own)):
                self._queue.push(f"name {reference}", named, SendOrder.TOLD)
            elif forward:
                fits = wire_bytes(named) <= RUMOUR_BYTES_MAX
                others = self._membership.pick(FANOUT) if fits else []
                self._queue.push(f"name {reference}", named, SendOrder.NAMES, sent=len(others))
                self._outbox.send(others, (named,))
            return
        if known is not None and self._names.add_conflict(named, known):
            self._queue.push(f"conflict {reference}", named, SendOrder.NAMES)

    def check_trust(self) -> None:
        """Delete publications that are no longer trusted."""
        self._names.keep_only(self._admits)

    def apply_held(self, held: Held, *, forward: bool = True, all_know: bool = False) -> None:
        """Apply a member's holding; ignored for unknown and dead members. `all_know` means that it
        was probably sent to all members. One that missed it spreads it as urgent again."""
        if held.id == self._membership.me.id:
            if self._holdings.is_newer(held):
                self._correct(held)
            return
        member = self._membership.table.get(held.id)
        if member is None or member.state >= GONE:
            return
        if self._holdings.apply(held) and forward:
            self._queue_held(held, all_know=all_know)

    @property
    def _is_sparing(self) -> bool:
        return self._own.is_tracked and self._membership.living > SMALL_FLEET

    def _correct(self, claimed: Held) -> None:
        """Correct a holding of this node that others know, but this run has not reported."""
        corrected = self._own.correct(claimed)
        if corrected is claimed:
            self._holdings.apply(claimed)
        elif corrected is not None:
            self.send_own(corrected)

    def send_own(self, held: Held, *, to_all: bool = False) -> None:
        """Send a change of this node's own holdings. With `to_all`, each member of a small fleet
        gets it directly, which takes a fifth of the datagrams of an urgent rumour."""
        membership = self._membership
        self._holdings.apply(held)
        to_all = to_all and membership.living <= HELD_AT_ONCE_MAX and not membership.me.nat
        if to_all:
            self._outbox.send(self._waiting_for(held), (held,))
        self._queue_held(held, all_know=to_all)

    def _waiting_for(self, held: Held) -> list[Member]:
        """The members that may wait for the end of this node's download."""
        membership, table = self._membership, self._membership.table
        whole = [h.id for h in self._holdings.in_swarm(held.swarm) if h.whole and h.id in table]
        if whole and self._is_sparing:
            return [table[peer] for peer in whole[:FIRST_HOLDERS]]
        return membership.pick_many(HELD_AT_ONCE_MAX)

    def _queue_held(self, held: Held, *, all_know: bool) -> None:
        priority, is_own = SendOrder.LAZY, held.id == self._membership.me.id
        if self._membership.living <= HELD_AT_ONCE_MAX:
            if held.whole and self._is_sparing and (all_know or not is_own):
                priority = SendOrder.TOLD
            elif (held.whole or held.is_deleted) and not all_know:
                priority = SendOrder.SOON
        self._queue.push(f"{held.id}{held.swarm:x}", held, priority)

    # --- exchanges ------------------------------------------------------------------------------

    def apply_entries(self, entries: Entries, now: float) -> Iterator[None]:
        """Apply the entries of an exchange in steps of APPLIED_AT_ONCE. A member that is dead for
        the other node only becomes a suspect and can refute that, because the other node may have
        been disconnected."""
        table = self._membership.table
        members = [rumour for rumour in entries.rumours if type(rumour) is Member]
        names = [rumour for rumour in entries.rumours if type(rumour) is Named]
        holdings = [rumour for rumour in entries.rumours if type(rumour) is Held]
        new_members = sum(1 for member in members if member.id not in table)
        new_names = sum(1 for n in names if n.publication.reference not in self._names.by_reference)
        for number, rumour in enumerate((*members, *names, *holdings), 1):
            if type(rumour) is Member:
                known = table.get(rumour.id)
                claim = rumour
                if rumour.state == MemberState.DEAD and known is not None and known.state < GONE:
                    claim = claim_of(rumour, MemberState.SUSPECT, entries.sender.id)
                is_news = known is not None or new_members <= UNKNOWN_FORWARDED_MAX
                self.apply_member(claim, now, forward=is_news)
            elif type(rumour) is Named:
                self.apply_named(rumour, forward=new_names <= UNKNOWN_FORWARDED_MAX)
            elif type(rumour) is Held:
                self.apply_held(rumour, forward=False)
            if number % APPLIED_AT_ONCE == 0:
                yield
