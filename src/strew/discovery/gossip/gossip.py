"""Gossip: membership, publications and holdings, spread from member to member.

Three things happen in parallel:
- *Probes* check whether members are alive (`probing`).
- *Rumours* about members, publications and holdings are piggybacked on probes (`outbox`). While
  urgent ones wait, they are also sent to random members every 0.2 s. A new publication is forwarded
  in the same call in which it arrives, so it reaches the whole fleet in a few round trips.
- *Exchanges* with random members repair what rumours missed (`exchange`).

Gossip only distributes information. The node gets members and names as actions, and decides what to
download and which peers to connect to.

If this process misses a deadline, the timeouts of suspects are extended by that time. If that is
seconds, it was suspended, and an exchange fetches what was missed.

While this node has a sponsor (strew.node.resting), it only answers. Its rumours leave as `News`.

A Ping from another address than its sender names is answered without rumours. If that sender is new
and has no `nat`, only an exchange or another member admits it.
"""

import math
import random
from collections import deque
from collections.abc import Callable, Container, Iterable, Iterator, Sequence

import msgspec

from strew.discovery.gossip.exchange import (
    AnswerExchange,
    Exchange,
    ExchangeAnswered,
    ExchangeFailed,
    ExchangeRequested,
    Schedule,
    TableSync,
)
from strew.discovery.gossip.holdings import Holdings, HoldingsUpdated, OwnHoldings
from strew.discovery.gossip.membership import GONE, Membership
from strew.discovery.gossip.names import Names
from strew.discovery.gossip.outbox import Outbox, RumourQueue, SendOrder
from strew.discovery.gossip.probing import LATE_S, PERIOD_S, Health, Prober, Suspicions
from strew.discovery.gossip.protocol import (
    Ack,
    Address,
    Differences,
    Entries,
    ExchangeMessage,
    Held,
    Holder,
    Member,
    MemberState,
    Message,
    Nack,
    Named,
    Ping,
    PingRequest,
    Rumours,
    Summary,
    Tidings,
    encoded_follows,
    named,
)
from strew.discovery.gossip.rumour_handler import APPLIED_AT_ONCE, FANOUT, RumourHandler
from strew.limits.bounded import BoundedMap
from strew.protocol.addresses import is_public
from strew.protocol.messages import (
    Action,
    Datagram,
    DatagramReceived,
    Event,
    Leaving,
    PeerId,
    SwarmKey,
    Tick,
)
from strew.protocol.name_index import NameIndex
from strew.protocol.publication import Admits, Publication, admit_all

RUMOUR_INTERVAL_S = 0.2
"""Interval for sending urgent rumours (memberlist: GossipInterval)."""

LEAVE_FANOUT = 64
"""Members that are notified directly when this node leaves. Lower: if most of a fleet leaves at
once, no member that stays hears of it; higher: more datagrams at each stop."""

MOVED_FANOUT = 8
"""Members that are notified directly of a new address."""

PING_DEAD_S = 10.0
"""Interval for pinging a dead member, in case it has returned."""

PING_DEAD_PER_MEMBER_S = 0.1
"""The interval grows with the fleet, so that a dead member gets at most ten pings per second from
all members together."""

_DONE = object()
"""Returned in place of a step when all entries of an exchange are applied."""

RESTART_LEAP = 100
"""A restart raises an incarnation by more than this, as that is a time in milliseconds."""

SEEDS_MAX = 64
"""Seeds whose ids are remembered."""

PAUSE_S = 2.0
"""If a deadline is missed by more than this, the process was suspended."""


class PublicationAdded(Event, frozen=True):
    """Distribute a publication; can be repeated. `is_told`: it has come from a tracker."""

    publication: Publication
    holders: tuple[Holder, ...]
    is_told: bool = False


class TrustChanged(Event, frozen=True):
    """The trusted keys changed: check all names again, and fetch those that were rejected."""


class FollowsChanged(Event, frozen=True):
    """This node follows other patterns of names from now on."""

    follows: tuple[str, ...]


class Moved(Event, frozen=True):
    """This node's address changed."""

    host: str


class SeedsResolved(Event, frozen=True):
    """The addresses of all seeds, after a lookup of their names has changed them."""

    seeds: tuple[Address, ...]


class SeedReturned(Event, frozen=True):
    """A seed answers again, and may not understand datagrams until it has had an exchange."""

    host: str
    port: int


class Evicted(Event, frozen=True):
    """A member was evicted: ignore it while its process started before `since_ms`, unix time."""

    peer: PeerId
    since_ms: int


class Tracked(Event, frozen=True):
    """Whether a tracker gets this node's progress and sends it names. Gossip then saves traffic on
    both."""

    is_tracked: bool


class Sponsored(Event, frozen=True):
    """This node rests with a sponsor. Without one it wakes, and turns to `partners` first."""

    sponsor: str
    partners: tuple[PeerId, ...] = ()


class Relayed(Event, frozen=True):
    """Rumours have come over the link between a resting node and its sponsor."""

    rumours: Rumours


class Unheard(Event, frozen=True):
    """This node is no longer the sponsor of a member."""

    peer: PeerId


class Compare(Event, frozen=True):
    """Begin an exchange with a member, which has another `names_sum`."""

    peer: PeerId
    names_sum: int


class News(Action, frozen=True):
    """New rumours, for links between resting nodes and their sponsors."""

    rumours: Rumours


GossipEvent = (
    DatagramReceived
    | Tracked
    | Sponsored
    | Relayed
    | Unheard
    | Compare
    | ExchangeRequested
    | ExchangeAnswered
    | ExchangeFailed
    | PublicationAdded
    | HoldingsUpdated
    | TrustChanged
    | FollowsChanged
    | Moved
    | SeedsResolved
    | Evicted
    | SeedReturned
    | Leaving
    | Tick
)


class GossipSnapshot(msgspec.Struct, frozen=True):
    """The state of a `Gossip`, for the dashboard, metrics and tests. `strangers`: living members
    known only from others. `health`: 0 is good. `conflicts`: publications that lost against one by
    another publisher."""

    me: Member
    joined: bool
    living: int
    strangers: int
    suspects: int
    tombstones: int
    health: int
    rtt_s: float
    refutations: int
    refused: int
    rumours: int
    names: int
    holdings: int
    conflicts: tuple[Publication, ...]


class Gossip:
    """One member of the fleet, with its tables of members, publications and holdings."""

    def __init__(
        self,
        me: Member,
        rng: random.Random,
        now: float,
        seeds: Sequence[Address],
        known: Iterable[Member] = (),
        admits: Admits = admit_all,
    ) -> None:
        """`me.incarnation` must exceed that of earlier runs, as unix milliseconds do. `known` are
        members from an earlier run; `admits` decides which publications are trusted."""
        self._rng = rng
        self._membership = Membership(me, rng, known)
        self._names = Names()
        self._holdings = Holdings()
        self._own = OwnHoldings(me.id, me.incarnation)
        self._queue = RumourQueue()
        self._outbox = Outbox(self._membership, self._queue)
        self._suspicions = Suspicions(PERIOD_S)
        self._health = Health()
        self._prober = Prober(self._membership, self._outbox, self._health, rng, now)
        self._rumour_handler = RumourHandler(
            self._membership,
            self._names,
            self._holdings,
            self._own,
            self._suspicions,
            self._health,
            self._queue,
            self._outbox,
            admits,
        )
        self._schedule = Schedule(self._membership, seeds, rng, now)
        self._table_sync = TableSync(self._membership, self._names, self._holdings)
        self._send_s = math.inf
        """When to send urgent rumours, if any are waiting."""
        self._ping_dead_s = now + PING_DEAD_S
        self._left = False
        self._unapplied: deque[Iterator[None]] = deque()
        """Exchanges of which not all entries are applied."""
        self._told_by: BoundedMap[PeerId, None] = BoundedMap(SEEDS_MAX)
        self._early_names: deque[Named] = deque(maxlen=APPLIED_AT_ONCE)
        """Names from the partner of the first exchange, which wait for its end. A seed that was
        alone still has old ones to tell, and this node would install the first that it hears of."""
        self.tells_news = False
        """Whether `News` are among the actions."""
        self._compared: tuple[int, int] | None = None
        """Both sums of names at the last `Compare`."""
        self._seed_addresses: BoundedMap[PeerId, Address] = BoundedMap(SEEDS_MAX)
        self._located_by: Address | None = None
        """The seed that has seen this node behind NAT."""
        self._queue.push(me.id, me, SendOrder.FIRST)
        self._due_s = self._next_s(now)

    # --- events ---------------------------------------------------------------------------------

    def handle(self, event: GossipEvent, now: float) -> list[Action]:
        """Process an event; returns messages to send and changes for the node."""
        if self._left:
            return []
        if now - self._due_s > PAUSE_S:
            self._after_pause(now - self._due_s, now)
        elif now - self._due_s > LATE_S:
            self._suspicions.pause(now - self._due_s)
        match event:
            case DatagramReceived(host=host, port=port, message=message):
                self._on_datagram(host, port, message, now)
            case Tick():
                self._apply_more()
            case ExchangeRequested():
                self._on_exchange_request(event, now)
            case ExchangeAnswered():
                self._on_exchange_answer(event, now)
            case ExchangeFailed(host=host, port=port):
                self._schedule.failed((host, port), now)
            case PublicationAdded(publication=publication, holders=holders):
                self._rumour_handler.apply_named(
                    named(publication, holders), own=True, is_told=event.is_told
                )
            case HoldingsUpdated(holdings=holdings):
                self._on_holdings(holdings, now)
            case TrustChanged():
                self._rumour_handler.check_trust()
                self._compared = None
                self._schedule.start_now(now)
            case FollowsChanged(follows=follows):
                if self._membership.follow(encoded_follows(follows)):
                    self._queue.push(self.me.id, self.me, SendOrder.FIRST)
            case Moved(host=host):
                self._on_moved(host, now)
            case SeedsResolved(seeds=seeds):
                self._schedule.set_seeds(seeds, now)
            case SeedReturned(host=host, port=port):
                self._schedule.returned((host, port), now)
            case Evicted(peer=peer, since_ms=since_ms):
                self._rumour_handler.evict(peer, since_ms)
            case Tracked(is_tracked=is_tracked):
                self._own.is_tracked = is_tracked
                self._schedule.set_tracked(now, is_tracked=is_tracked)
                self._due_s = min(self._due_s, now)
            case Leaving():
                return self._leave()
            case _:
                self._on_rest(event, now)
        if now >= min(self._due_s, self._ping_dead_s):
            self._advance(now)
        self._due_s = self._next_s(now)
        return self._take()

    def _on_holdings(self, holdings: Sequence[Held], now: float) -> None:
        changed = self._own.update(holdings, self._membership.living, now)
        for held in changed:
            was = self._holdings.by_node.get(held.id, {}).get(held.swarm)
            has_ended = held.whole and was is not None and was.state == "fetching"
            self._rumour_handler.send_own(held, to_all=has_ended and len(changed) == 1)
            if held.state != "fetching":
                self._schedule.hasten(now)

    def _take(self) -> list[Action]:
        if news := self._queue.news:
            if self.tells_news:
                self._outbox.actions.append(News(tuple(news)))
            news.clear()
            if self.me.sponsor:
                self._queue.clear()
        return self._outbox.take()

    def keep_only(self, peers: Container[str]) -> None:
        """Forget all other living members. The actions come with those of the next event."""
        self._rumour_handler.keep_only(peers)

    def deadline(self) -> float | None:
        """When a Tick is needed, if at all."""
        return None if self._left or self._due_s == math.inf else self._due_s

    def snapshot(self) -> GossipSnapshot:
        return GossipSnapshot(
            me=self.me,
            joined=self._schedule.joined,
            living=self._membership.living,
            strangers=len(self._membership.strangers),
            suspects=0 if self.me.sponsor else len(self._suspicions),
            tombstones=self._membership.tombstones,
            health=self._health.score,
            rtt_s=self._prober.rtt_s,
            refutations=self._membership.refutations,
            refused=self._membership.refused,
            rumours=len(self._queue),
            names=len(self._names.by_reference),
            holdings=self._holdings.count,
            conflicts=tuple(lost.publication for lost in self._names.conflicts.values()),
        )

    # --- queries --------------------------------------------------------------------------------

    @property
    def me(self) -> Member:
        """This node's own entry. Its incarnation increases."""
        return self._membership.me

    @property
    def living(self) -> int:
        """Number of other members that are alive or suspect."""
        return self._membership.living

    def members(self) -> list[Member]:
        """Other members that are alive or suspect."""
        return list(self._membership.alive())

    def all_members(self) -> list[Member]:
        """All other members, including dead ones."""
        return list(self._membership.table.values())

    @property
    def strangers(self) -> frozenset[PeerId]:
        """Living members from which no datagram has arrived yet."""
        return frozenset(self._membership.strangers)

    def member(self, peer: PeerId) -> Member | None:
        """The entry of a member, even if dead."""
        return self._membership.table.get(peer)

    def reaches(self, member: Member) -> bool:
        """Whether the address that a member gives may be tried from here."""
        return self._membership.reaches(member)

    def address_of(self, peer: PeerId) -> Address | None:
        """Where a member can be dialled, if anywhere. A seed may have a forwarded port."""
        member = self.member(peer)
        if member is not None and self.reaches(member):
            return member.host, member.port
        return self._seed_addresses.get(peer)

    @property
    def seeds_nat(self) -> str:
        """The address behind which the site of the seeds is hidden from this node, if it is."""
        return self._membership.seeds_nat

    def is_quiet(self, host: str, port: int) -> bool:
        """Whether an address is that of a resting member, or of the router of a member."""
        return self._membership.is_quiet(host, port)

    def pick(self, count: int) -> list[Member]:
        """Up to `count` random members of those that this node gossips with."""
        return self._membership.pick(count)

    @property
    def sponsored(self) -> list[PeerId]:
        """The members that name this node as their sponsor."""
        return list(self._membership.sponsored.get(self.me.id, ()))

    @property
    def is_up_to_date(self) -> bool:
        """Whether an exchange has succeeded since this node started or woke."""
        return self._schedule.is_up_to_date

    @property
    def told_by(self) -> list[PeerId]:
        """The last members that have begun an exchange, and whose names this node has since."""
        return [] if self._unapplied else list(self._told_by)

    @property
    def names_sum(self) -> int:
        """The sum of the digests of all names, modulo 2^63."""
        return sum(self._names.digests.sums()) % (1 << 63)

    def may_lack_names(self, names_sum: int) -> bool:
        """Whether an exchange with a member that has this sum can change anything. The sums of
        members that trust different keys never agree."""
        is_known = self._compared == (names_sum, self.names_sum) and self.is_up_to_date
        return names_sum != self.names_sum and not is_known

    def holdings(self, swarm: SwarmKey) -> list[Held]:
        """What each node has of an artifact, including this one."""
        return self._holdings.in_swarm(swarm)

    def holdings_of(self, peer: PeerId) -> list[Held]:
        """What one node has of each artifact."""
        known = self._holdings.by_node.get(peer, {})
        return [held for held in known.values() if not held.is_deleted]

    def holders(self, swarm: SwarmKey) -> list[tuple[Member, Held]]:
        """Living members that have chunks of an artifact, or all of an empty one."""
        table = self._membership.table
        return [
            (member, held)
            for held in self._holdings.in_swarm(swarm)
            if (held.have_chunks or held.whole)
            and (member := table.get(held.id)) is not None
            and member.state < GONE
        ]

    def names(self) -> list[Named]:
        """The newest publication of each name."""
        return list(self._names.by_reference.values())

    def named(self, reference: str) -> Named | None:
        """The newest publication of one name."""
        return self._names.by_reference.get(reference)

    @property
    def index(self) -> NameIndex:
        """All publications without their holders, to find names by artifact."""
        return self._names.index

    def sample(
        self, count: int, zone: str, wanted: Callable[[Member], bool] = lambda _: True
    ) -> list[Member]:
        """Up to `count` random living members for which `wanted` is true, two thirds of them from
        `zone` if possible."""
        return self._membership.sample(count, zone, wanted)

    # --- time -----------------------------------------------------------------------------------

    def _next_s(self, now: float) -> float:
        if self._send_s == math.inf and self._queue.has_urgent and self._membership.living:
            self._send_s = now + RUMOUR_INTERVAL_S * self._rng.random()
        if self._unapplied:
            return now
        if self.me.sponsor:
            return min(self._schedule.next_s(), self._own.next_s(self._membership.living))
        has_work = len(self._queue) or len(self._suspicions) or self._health.score
        self._prober.set_calm(now, is_calm=not has_work)
        return min(
            self._send_s,
            self._ping_dead_s if self._membership.tombstones else math.inf,
            self._prober.next_s(),
            self._suspicions.next_s(),
            self._schedule.next_s(),
            self._own.next_s(self._membership.living),
        )

    def _advance(self, now: float) -> None:
        """Run all timers that are due."""
        is_awake = not self.me.sponsor
        if is_awake:
            self._probe_and_send(now)
        for held in self._own.due(self._membership.living, now):
            self._rumour_handler.send_own(held)
        if is_awake and now >= self._ping_dead_s:
            self._ping_dead(now)
        self._begin_exchange(now)

    def _probe_and_send(self, now: float) -> None:
        failed = self._prober.advance(now)
        if failed is not None and not self._membership.is_apart(failed.id):
            self._rumour_handler.accuse(failed.id, MemberState.SUSPECT, now)
        for peer, is_dead in self._suspicions.due(now):
            suspect = self._membership.table[peer]
            if is_dead:
                self._rumour_handler.accuse(peer, MemberState.DEAD, now)
            else:
                self._outbox.ping(suspect, self._prober.number())
        if now >= self._send_s:
            receivers = self._membership.pick(FANOUT)
            self._outbox.send_queued(receivers)
            if not receivers and 0 < self.living == len(self.sponsored):
                self._queue.clear()  # nobody waits for them
            has_more = self._queue.has_urgent and self._membership.living
            self._send_s = now + RUMOUR_INTERVAL_S if has_more else math.inf

    def _on_moved(self, host: str, now: float) -> None:
        """Send the new address to some members at once, before others declare this node dead."""
        if self._membership.move(host):
            self._queue.push(self.me.id, self.me, SendOrder.FIRST)
            self._outbox.send(self._membership.pick(MOVED_FANOUT), (self.me,))
            self._schedule.start_now(now)
            if self._located_by is not None:
                self._schedule.returned(self._located_by, now)

    def _ping_dead(self, now: float) -> None:
        self._membership.forget_old(now)
        pause_s = max(PING_DEAD_S, PING_DEAD_PER_MEMBER_S * self._membership.living)
        self._ping_dead_s = now + pause_s * self._rng.uniform(0.5, 1.5)
        dead = self._membership.pick_dead()
        if dead is not None:
            self._outbox.ping(dead, self._prober.number())

    def _after_pause(self, paused_s: float, now: float) -> None:
        """Catch up after a pause. A node that is often late is busy, and has missed nothing."""
        if paused_s > PAUSE_S * self._health.multiplier:
            self._schedule.start_now(now)
        self._health.worsen()
        self._suspicions.pause(paused_s)
        self._prober.pause(now)

    # --- resting --------------------------------------------------------------------------------

    def _on_rest(self, event: Sponsored | Relayed | Unheard | Compare, now: float) -> None:
        match event:
            case Sponsored():
                self._on_sponsored(event, now)
            case Relayed(rumours=rumours):
                for rumour in rumours:
                    if isinstance(rumour, Named):  # it need not go back to the sponsor
                        self._rumour_handler.apply_named(rumour, forward=not self.me.sponsor)
                    else:
                        self._rumour_handler.apply(rumour, now)
            case Unheard(peer=peer):
                if peer in self._membership.sponsored.get(self.me.id, ()):
                    self._rumour_handler.accuse(peer, MemberState.SUSPECT, now)
            case Compare(peer=peer, names_sum=names_sum):
                self._compared = names_sum, self.names_sum
                self._catch_up((peer,), now)

    def _on_sponsored(self, event: Sponsored, now: float) -> None:
        self._membership.change(by=event.sponsor)
        self._queue.push(self.me.id, self.me, SendOrder.FIRST)
        self._prober.pause(now)
        self._health.score = 0
        if event.sponsor:
            self._queue.news += self._own.sent.values()
        else:
            self._suspicions.restart(now)
            self._send_s, self._ping_dead_s = now, now + PING_DEAD_S
            self._catch_up(event.partners, now)

    def _catch_up(self, partners: Iterable[PeerId], now: float) -> None:
        addresses = (self._seed_addresses.get(p) or self.address_of(p) for p in partners)
        self._schedule.catch_up(filter(None, addresses), now)

    # --- datagrams ------------------------------------------------------------------------------

    def _on_datagram(self, host: str, port: int, message: Datagram, now: float) -> None:
        assert isinstance(message, Message)
        sender = message.sender
        if sender.id == self._membership.me.id:
            return  # a reflected datagram, or another process with the same id
        if self._membership.is_evicted(sender):
            return
        self._schedule.reset_silence(now)
        self._prober.hear(sender.id, now)
        membership = self._membership
        rumours = message.rumours
        if host != sender.host and self._is_unplaced(sender):  # its exchange will admit it
            rumours = tuple(rumour for rumour in rumours if rumour != sender)
        elif membership.table.get(sender.id) is not sender:
            self._update_sender(sender, (host, port), now)
        if sender.id in membership.strangers and (host, port) == (sender.host, sender.port):
            membership.meet(sender.id)
        if not self._schedule.joined and self._schedule.awaits((host, port)):
            self._early_names += (rumour for rumour in rumours if type(rumour) is Named)
            rumours = tuple(rumour for rumour in rumours if type(rumour) is not Named)
        match message:
            case Tidings(rumours=[Held() as held]) if held.id == sender.id:
                self._rumour_handler.apply_held(held, all_know=True)
            case _:
                for rumour in rumours:
                    self._rumour_handler.apply(rumour, now)
        match message:
            case Ping():
                self._outbox.ack(host, port, message.number, sender)
            case Ack():
                self._prober.on_ack(message, now)
            case PingRequest():
                self._prober.ping_for(host, port, message, now)
            case Nack():
                self._prober.on_nack(message)

    def _is_unplaced(self, sender: Member) -> bool:
        """Whether a member may have just started behind NAT, which it does not know then."""
        known = self.member(sender.id)
        if known is None or sender.nat:
            return not sender.nat
        return bool(known.nat) and sender.incarnation > known.incarnation + RESTART_LEAP

    def _update_sender(self, sender: Member, source: Address, now: float) -> None:
        """Apply the sender's claim about itself, which counts more if it comes from its address."""
        known = self._membership.table.get(sender.id)
        direct = source == (sender.host, sender.port)
        self._rumour_handler.apply_member(sender, now, direct=direct)
        if direct:
            self._membership.hear(sender)
        was_dead = known is not None and known.state >= GONE
        if was_dead and direct and self._membership.table.get(sender.id) is sender:
            self._schedule.returned((sender.host, sender.port), now)

    # --- exchanges ------------------------------------------------------------------------------

    def _begin_exchange(self, now: float) -> None:
        partner = self._schedule.advance(now)
        if partner is None:
            return
        self._outbox.actions.append(Exchange(*partner, self._table_sync.summary()))
        if not self._schedule.joined:
            self._outbox.ping_address(*partner, self._prober.number())

    def _on_exchange_request(self, event: ExchangeRequested, now: float) -> None:
        message, sender = event.message, event.message.sender
        if event.seen not in ("", sender.host) and self._is_unplaced(sender):
            sender = msgspec.structs.replace(sender, nat=event.seen)
        self._rumour_handler.apply_member(sender, now)
        answer: ExchangeMessage
        if self._membership.is_evicted(message.sender):
            answer = Entries(self.me)
        elif isinstance(message, Summary):
            answer = msgspec.structs.replace(self._table_sync.differences(message), seen=event.seen)
            if not answer.names:
                self._told_by[sender.id] = None
        elif isinstance(message, Entries):
            self._apply(message, now)
            self._told_by[sender.id] = None
            answer = self._table_sync.wanted(message.wanted)
        else:
            answer = Entries(self.me)  # Differences is a response, and needs none
        self._outbox.actions.append(AnswerExchange(event.token, answer))

    def _on_exchange_answer(self, event: ExchangeAnswered, now: float) -> None:
        source, message = (event.host, event.port), event.message
        if not self._schedule.awaits(source):
            return
        if isinstance(message, Differences) and self._schedule.is_seed(source):
            self._locate(source, message.sender, event.nat)
        self._update_sender(message.sender, source, now)
        if isinstance(message, Differences):
            # holdings always differ during a transfer, so they are repaired after it
            is_fetching = any(held.state == "fetching" for held in self._own.sent.values())
            differs = message.members or message.names or (message.holdings and not is_fetching)
            self._schedule.has_agreed = not differs
        if isinstance(message, Summary):
            self._schedule.failed(source, now)
        elif isinstance(message, Differences) and not message.none:
            self._schedule.extend(now)
            self._outbox.actions.append(Exchange(*source, self._table_sync.entries(message)))
        else:
            if isinstance(message, Entries):
                self._apply(message, now)
            if self._early_names:
                self._apply(Entries(message.sender, tuple(self._early_names)), now)
                self._early_names.clear()
            self._schedule.done(now)

    def _locate(self, address: Address, seed: Member, nat: str) -> None:
        """Apply what a seed has said about whether this node is behind NAT. A seed in the same site
        cannot see that. If the way there also leads over the internet or a forwarded port, the
        private addresses of its site mean nothing here."""
        self._seed_addresses[seed.id] = address
        if nat or address == self._located_by:
            self._located_by, host = address, address[0]
            is_hidden = bool(nat) and (host != seed.host or is_public(host))
            if self._membership.locate(nat, host if is_hidden else ""):
                self._queue.push(self.me.id, self.me, SendOrder.FIRST)

    def _apply(self, entries: Entries, now: float) -> None:
        """Apply the first entries now, and the rest when time passes."""
        self._unapplied.append(self._rumour_handler.apply_entries(entries, now))
        self._apply_more()

    def _apply_more(self) -> None:
        if self._unapplied and next(self._unapplied[0], _DONE) is _DONE:
            self._unapplied.popleft()

    # --- leaving --------------------------------------------------------------------------------

    def _leave(self) -> list[Action]:
        self._membership.leave()
        self._outbox.send(self._membership.pick_many(LEAVE_FANOUT), (self.me,))
        self._left = True
        self._queue.news.append(self.me)
        return self._take()
