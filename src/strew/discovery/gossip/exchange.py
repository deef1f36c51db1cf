"""Anti-entropy: two members compare their tables and repair the differences.

(Demers et al., Epidemic Algorithms for Replicated Database Maintenance, 1987, section 1.3.) Rumours
miss a few nodes, and all that are offline. An exchange with a random member every 30 s repairs
both.

`Schedule` decides when an exchange starts, and with which node. Only one is in progress at a time.
- At its start a node contacts its seeds at once, with backoff until one answers. Then it contacts
  each remaining seed that is not a known member, because that seed may belong to a separate part of
  the fleet.
- An exchange follows when no datagrams arrive, and when a dead member returns: it may come from the
  other side of a network partition.
- Every few exchanges go to a seed that is not a member. This reconnects partitions that have
  forgotten each other.

`TableSync` builds the messages. The tables of two nodes are mostly equal, so the first message has
only sums of digests, 32 per table (`Summary`). For each sum that differs, the other node answers
with the digests of the entries in that bucket (`Differences`): 8 bytes per entry instead of 80. The
first node then knows which entries each side lacks. It sends some and requests the others
(`Entries`); the response has the requested ones. If the tables are equal, the exchange ends after
the first response, with less than 1 kB each way.

Dead members are not part of the sums, because nodes delete them at different times. They are part
of the digests: otherwise an outdated entry would bring one back.

In a fleet that is larger than the table, nodes know different members on purpose. Comparing them
all would take megabytes each time. So a node with a full table only offers the members that are
nearest to the other node (`distance`), and no holdings."""

import math
import random
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain

from strew.discovery.gossip.digests import member_digest, packed, unpacked
from strew.discovery.gossip.holdings import Holdings
from strew.discovery.gossip.membership import Membership
from strew.discovery.gossip.names import Names
from strew.discovery.gossip.protocol import (
    BUCKETS,
    DIGEST_BYTES,
    EXCHANGE_BYTES_MAX,
    Address,
    Differences,
    Entries,
    ExchangeMessage,
    Member,
    Named,
    Rumour,
    Summary,
    encoded_bytes,
)
from strew.limits.backoff import Backoff
from strew.protocol.messages import Action, Event

PERIOD_S = 30.0
"""Interval between exchanges. Lower: missed rumours are repaired sooner, for 1 kB each time."""

TRACKED_PERIOD_S = 180.0
"""The interval while a tracker answers, if the last exchange found nothing to repair. Each
exchange needs a new TLS connection, which costs as much as a minute of probes."""

SECOND_S = 5.0
"""Delay of the second exchange: when a whole fleet starts, the first partner knows few members
yet."""

NEXT_SEED_S = 1.0
"""Approximate delay before the next seed that is not a member is contacted. Lower: a starting fleet
loads its seeds; higher: separate parts find each other later."""

JITTER_RATIO = 0.25
"""Intervals vary by this share, so that nodes that started together spread out."""

ANSWER_WITHIN_S = 10.0
"""Timeout of an exchange."""

BACKOFF = Backoff(1.0, 30.0)
"""Pauses after failed exchanges."""

SILENCE_S = 5.0
"""Time without any datagram after which an exchange starts; normally two arrive in 3 s."""

SEED_EVERY = 4
"""Every fourth exchange goes to a seed that is not a living member, if there is one."""


class Exchange(Action, frozen=True):
    """Send a message to a node; answered by ExchangeAnswered or ExchangeFailed."""

    host: str
    port: int
    message: ExchangeMessage


class AnswerExchange(Action, frozen=True):
    """The response to the ExchangeRequested with this token."""

    token: int
    message: ExchangeMessage


class ExchangeRequested(Event, frozen=True):
    """Another node's message. The AnswerExchange is among the returned actions. `seen` is the
    address from which it came, if that is in another site."""

    token: int
    message: ExchangeMessage
    seen: str = ""


class ExchangeAnswered(Event, frozen=True):
    """The other node has answered an exchange. `nat` is the address at which the other node has
    seen this one, if that is a router's."""

    host: str
    port: int
    message: ExchangeMessage
    nat: str = ""


class ExchangeFailed(Event, frozen=True):
    """The node rejected the exchange, or could not be reached."""

    host: str
    port: int
    reason: str


class Schedule:
    """Decides when the next exchange starts, and with which node."""

    def __init__(
        self, membership: Membership, seeds: Sequence[Address], rng: random.Random, now: float
    ) -> None:
        own = (membership.me.host, membership.me.port)
        self._membership = membership
        self._seeds = [seed for seed in dict.fromkeys(seeds) if seed != own]
        rng.shuffle(self._seeds)  # spreads the load when a whole fleet starts
        self._next_seed = 0
        self._untried = list(self._seeds)
        """Seeds that have neither answered nor failed since this node joined."""
        self._rng = rng
        self._due_s = now if self._seeds else now + PERIOD_S * rng.random()
        self._last_datagram_s = now
        self._partner: Address | None = None
        """The other node of the exchange in progress."""
        self._answer_by_s = now
        self._started = 0
        self._failures = 0
        self.joined = False
        """Whether any node has answered since the start."""
        self._returned: Address | None = None
        """A dead member that has returned, and is the next partner."""
        self._first: list[Address] = []
        """Partners to try without a pause, until one answers."""
        self.is_up_to_date = False
        """Whether an exchange has succeeded since the start or the last `catch_up`."""
        self.has_agreed = False
        """Whether the last exchange found nothing to repair."""
        self._is_tracked = False

    def set_tracked(self, now: float, *, is_tracked: bool) -> None:
        """Record whether a tracker answers. Its loss ends a long interval."""
        self._is_tracked = is_tracked
        if not is_tracked:
            self.hasten(now)

    def hasten(self, now: float) -> None:
        """Shorten a long interval to the usual one."""
        if self._due_s > now + PERIOD_S * (1 + JITTER_RATIO):
            self._due_s = now + PERIOD_S * self._rng.uniform(JITTER_RATIO, 1.0)

    def next_s(self) -> float:
        """When `advance` must be called."""
        if self._partner is not None:
            return self._answer_by_s
        if self._first:
            return self._due_s
        has_partner = self._membership.living or self._seeds or self._returned
        if self._membership.me.sponsor or not has_partner:
            return math.inf
        return min(self._due_s, self._last_datagram_s + SILENCE_S)

    def reset_silence(self, now: float) -> None:
        """Record that a datagram arrived. A node without seeds that was restarted may have missed
        names."""
        self._last_datagram_s = now
        if not (self.joined or self._seeds):
            self._due_s = min(self._due_s, now + NEXT_SEED_S)

    def returned(self, address: Address, now: float) -> None:
        """A dead member or a seed has returned: exchange with it next."""
        self._returned = address
        self._due_s = now

    def catch_up(self, partners: Iterable[Address], now: float) -> None:
        """Exchange now, with the first of these nodes that answers. A resting node begins no other
        exchanges."""
        self._first, self._due_s, self.is_up_to_date = list(partners), now, False

    def is_seed(self, address: Address) -> bool:
        """Whether this is the address of a seed."""
        return address in self._seeds

    def set_seeds(self, seeds: Sequence[Address], now: float) -> None:
        """Replace the seeds. New ones are contacted like those that were known at the start."""
        me, before = self._membership.me, self._seeds
        self._seeds = [seed for seed in dict.fromkeys(seeds) if seed != (me.host, me.port)]
        self._untried = [s for s in self._seeds if s in self._untried or s not in before]
        if self._untried:
            self._due_s = min(self._due_s, now)

    def start_now(self, now: float) -> None:
        """Start the next exchange now."""
        self._due_s = now

    def advance(self, now: float) -> Address | None:
        """The partner of an exchange that starts now, if any."""
        if self._partner is not None:
            if now < self._answer_by_s:
                return None
            self.failed(self._partner, now)
        if now < self.next_s():
            return None
        self._last_datagram_s = math.inf  # one exchange per silence; after that the backoff decides
        partner = self._choose_partner()
        if partner is None:
            self._due_s = now + PERIOD_S
            return None
        self._started += 1
        self._partner = partner
        self._answer_by_s = now + ANSWER_WITHIN_S
        return partner

    def _choose_partner(self) -> Address | None:
        if self._first:
            return self._first.pop(0)
        returned, self._returned = self._returned, None
        if returned is not None:
            return returned
        seeds = self._seeds
        if self.joined and (untried := self._not_members(self._untried)):
            return untried[0]
        if seeds and self.joined:
            seeds = self._not_members(self._seeds) if self._started % SEED_EVERY == 0 else []
        if seeds and (self._failures % 2 == 0 or not self._membership.living):
            return self._in_turn(seeds)
        for member in filter(self._membership.reaches, self._membership.pick(1)):
            return (member.host, member.port)
        return self._in_turn(self._seeds) if self._seeds else None

    def _in_turn(self, seeds: list[Address]) -> Address:
        self._next_seed += 1
        return seeds[self._next_seed % len(seeds)]

    def _not_members(self, seeds: list[Address]) -> list[Address]:
        """Seeds that are not living members."""
        if not seeds:
            return []
        known = {(member.host, member.port) for member in self._membership.alive()}
        return [seed for seed in seeds if seed not in known]

    def awaits(self, address: Address) -> bool:
        """Whether an answer from this address is expected."""
        return self._partner == address

    def extend(self, now: float) -> None:
        """Restart the timeout for the second message of the exchange."""
        self._answer_by_s = now + ANSWER_WITHIN_S

    def done(self, now: float) -> None:
        """End a successful exchange, and schedule the next."""
        period_s = TRACKED_PERIOD_S if self._is_tracked and self.has_agreed else PERIOD_S
        pause_s = period_s if self.joined else SECOND_S
        self._untried = self._not_members([s for s in self._untried if s != self._partner])
        self._partner = None
        self.joined = self.is_up_to_date = True
        self._first.clear()
        self._failures = 0
        if self._untried:
            pause_s = NEXT_SEED_S
        if self._returned is None:
            self._due_s = now + pause_s * self._rng.uniform(1 - JITTER_RATIO, 1 + JITTER_RATIO)

    def failed(self, address: Address, now: float) -> None:
        """End a failed exchange, and schedule the next. A node that has not joined tries the next
        seed at once, and waits only after a round in which none answered."""
        if self._partner != address:
            return
        self._partner = None
        self._failures += 1
        if self.joined:
            self._untried = [seed for seed in self._untried if seed != address]
        rounds, rest = divmod(self._failures, 1 if self.joined else max(1, len(self._seeds)))
        if rest or self._first:
            self._due_s = now
            return
        self._due_s = now + BACKOFF.pause_s(rounds, self._rng)


ENTRIES_BYTES_MAX = EXCHANGE_BYTES_MAX // 2
"""Maximum size of the entries in a message; the other half is for digests. The rest follows in the
next exchange."""

WANTED_MAX = ENTRIES_BYTES_MAX // (2 * DIGEST_BYTES)
"""Maximum number of digests in a request."""

OFFER_BUCKET = BUCKETS
"""Bucket number under which a full table offers some members. No entry belongs to it. So the other
node requests the members that it lacks and sends none."""

HELD_COMPARED_MAX = 16_384
"""Holdings whose digests are sent in one exchange: 128 kB. During a transfer some differ in each
bucket, and a large fleet has 100,000. Lower: missed ones are repaired later."""

OFFERED_MAX = 1000
"""Members offered by a full table. Lower: nodes know the right members later; higher: more traffic,
8 bytes for each and 80 for a new one."""


class TableSync:
    """Creates the messages of an exchange from the three tables."""

    def __init__(self, membership: Membership, names: Names, holdings: Holdings) -> None:
        self._membership = membership
        self._names = names
        self._holdings = holdings
        self._first = 0
        """The bucket of holdings to compare first."""

    def summary(self) -> Summary:
        """The first message of an exchange."""
        return Summary(
            self._membership.me,
            self._membership.sums(),
            self._names.digests.sums(),
            self._holdings.digests.sums(),
        )

    def differences(self, theirs: Summary) -> Differences:
        """Digests of all entries in buckets whose sums differ."""
        ours = self.summary()
        names = self._names.digests.packed(_unequal(ours.names, theirs.names))
        if self._membership.is_full:
            offered = self._membership.nearest(theirs.sender.id, OFFERED_MAX)
            digests = packed(member_digest(member)[1] for member in offered)
            return Differences(ours.sender, {OFFER_BUCKET: digests}, names, {})
        return Differences(
            ours.sender,
            _digests_by_bucket(self._members(), _unequal(ours.members, theirs.members)),
            names,
            self._holdings.digests.packed(
                self._buckets_to_compare(_unequal(ours.holdings, theirs.holdings))
            ),
        )

    def _buckets_to_compare(self, buckets: set[int]) -> list[int]:
        """The buckets of holdings to compare now, of these; the others follow in later
        exchanges."""
        chosen: list[int] = []
        digests = 0
        for bucket in sorted(buckets, key=lambda bucket: (bucket - self._first) % BUCKETS):
            digests += self._holdings.digests.count(bucket)
            if chosen and digests > HELD_COMPARED_MAX:
                self._first = bucket
                break
            chosen.append(bucket)
        return chosen

    def entries(self, theirs: Differences) -> Entries:
        """The entries that the other node lacks, and the digests of those that this one lacks."""
        send: list[Rumour] = []
        names, wanted = self._names.digests.compare(theirs.names)
        members, unknown = _compare(self._members(), theirs.members)
        send += _newest_first(names)
        wanted += unknown
        if not self._membership.is_full:
            held, unknown = self._holdings.digests.compare(theirs.holdings)
            send += members
            send += held
            wanted += unknown
        elif members:  # the other node's table is not full
            offered = self._membership.nearest(theirs.sender.id, OFFERED_MAX)
            ids = {member.id for member in members}
            send += [member for member in offered if member.id in ids]
        return Entries(self._membership.me, _up_to_limit(send), packed(wanted[:WANTED_MAX]))

    def wanted(self, digests: bytes) -> Entries:
        """The requested entries."""
        wanted = set(unpacked(digests))
        if not wanted:
            return Entries(self._membership.me)
        found: Iterable[Rumour] = chain(
            _newest_first(self._names.digests.find(wanted)),
            (member for member in self._members() if member_digest(member)[1] in wanted),
            self._holdings.digests.find(wanted),
        )
        return Entries(self._membership.me, _up_to_limit(found))

    def _members(self) -> Iterator[Member]:
        yield self._membership.me
        yield from self._membership.table.values()


def _newest_first(names: Iterable[Named]) -> list[Named]:
    """The other node acts on the first names before it has the rest. In any other order it would
    install an old version for a moment."""
    return sorted(names, key=lambda named: named.publication.version, reverse=True)


def _unequal(ours: tuple[int, ...], theirs: tuple[int, ...]) -> set[int]:
    """Buckets with different sums."""
    return {bucket for bucket, value in enumerate(ours) if value != theirs[bucket]}


def _digests_by_bucket(members: Iterable[Member], buckets: set[int]) -> dict[int, bytes]:
    if not buckets:
        return {}
    digests: dict[int, list[int]] = {bucket: [] for bucket in buckets}
    for member in members:
        bucket, digest = member_digest(member)
        if bucket in buckets:
            digests[bucket].append(digest)
    return {bucket: packed(listed) for bucket, listed in digests.items()}


def _compare(members: Iterable[Member], theirs: dict[int, bytes]) -> tuple[list[Member], list[int]]:
    """The members that only this node has, and the digests that only the other node has."""
    if not theirs:
        return [], []
    only_ours: list[Member] = []
    only_theirs = {digest for digests in theirs.values() for digest in unpacked(digests)}
    for member in members:
        bucket, digest = member_digest(member)
        if digest in only_theirs:
            only_theirs.discard(digest)
        elif bucket in theirs:
            only_ours.append(member)
    return only_ours, sorted(only_theirs)


def _up_to_limit(rumours: Iterable[Rumour]) -> tuple[Rumour, ...]:
    taken: list[Rumour] = []
    room_bytes = ENTRIES_BYTES_MAX
    for rumour in rumours:
        room_bytes -= encoded_bytes(rumour)
        if room_bytes < 0:
            break
        taken.append(rumour)
    return tuple(taken)
