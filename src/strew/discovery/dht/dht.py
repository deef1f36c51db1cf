"""A node of the distributed hash table: sends and answers queries, and maintains its routing table.

A node joins by looking up its own id, starting from the addresses that it was given, with backoff
until one answers. Then each bucket of its table is refreshed once. `Find` looks up a key and
reports providers as they are found. `Provide` looks up a key and announces this node to the k
nearest nodes, repeatedly until `Withdraw`. BEP 5 has no message to delete a record, so records
expire.

The sender of a query is not added to the table at once, as its address may be forged. If the table
has room, the node pings it, and adds it when it answers. The node treats addresses from other
sources (`ContactNamed`) in the same way while its table is small. Every few minutes it looks up its
own id again, each time also starting from one such address. So two tables merge again after a
network partition.

The hash table only supplies addresses: a peer proves its membership when a connection is opened.
"""

import math
import random
from collections import deque
from collections.abc import Iterable

from msgspec import Struct

from strew.discovery.dht import krpc
from strew.discovery.dht.answers import Answers
from strew.discovery.dht.contact import Address, Contact, Key, NodeId, reachable
from strew.discovery.dht.krpc import (
    AnnouncePeer,
    Answer,
    Failure,
    FindNode,
    GetPeers,
    Krpc,
    Ping,
    Query,
    UnknownQuery,
)
from strew.discovery.dht.lookup import Lookup, LookupCandidate, Purpose, Search, SearchRecord
from strew.discovery.dht.messages import (
    ContactNamed,
    DhtEvent,
    Find,
    Provide,
    ProvidersFound,
    Withdraw,
)
from strew.discovery.dht.providers import Providers, Publishing
from strew.discovery.dht.queries import PendingQuery, Queries
from strew.discovery.dht.routing import RoutingTable
from strew.limits.backoff import Backoff
from strew.limits.bounded import BoundedMap
from strew.protocol.messages import Action, DatagramReceived, SendDatagram, Tick

SEEDS_MAX = 16
"""Maximum number of bootstrap addresses."""

NAMED_MAX = 64
"""Addresses from other sources that are kept, the newest ones."""

ENOUGH_CONTACTS = 16
"""With this many contacts, addresses from other sources are no longer pinged at once: gossip
reports every machine of the fleet."""

PINGED_MAX = ENOUGH_CONTACTS
"""With this many queries in flight, addresses from other sources are not pinged."""

REJOIN = Backoff(1.0, 30.0)
"""Pauses between failed attempts to join."""

SPREAD_S = 60.0
"""Period over which the buckets are refreshed after joining."""

SETTLE_S = 5.0
"""Delay until a node that joined looks up its own id again: nodes that started at the same time did
not know each other before."""

UPKEEP_S = 10.0
"""Interval for maintaining the table. Lower: failed contacts are tried again sooner; higher: less
CPU time."""

UPKEEP_PINGS_MAX = 4
"""Contacts pinged each time: at most one ping in 2.5 s."""

SELF_LOOKUP_S = 300.0
"""Maximum interval at which a node looks up its own id, so that new nodes near it know it. The
interval grows with the time since it joined. Each lookup costs 10 kB of traffic."""

SELF_LOOKUP_GROWTH = 6.0
"""The interval as a multiple of the time since joining: three lookups in the first five minutes."""

FINDS_PARALLEL_MAX = 16
"""Simultaneous searches for providers; further ones wait."""

FINDS_WAITING_MAX = 1024
"""Waiting searches; further ones end at once without a result."""

BACKGROUND_EVERY_S = 0.1
"""Minimum interval between background lookups, which refresh buckets and announce keys: a node that
starts with a thousand artifacts must not flood the few nodes that it knows."""

NEWCOMERS_PENDING_MAX = 64
"""With this many queries in flight, unknown senders are not pinged."""

GREETED_MAX = 1024
"""Unknown senders that are remembered as pinged."""

FOUND_MAX = 1000
"""Providers reported for one search: as many as a node stores for a key."""

RECORDS_MAX = 32
"""Finished searches kept for `snapshot`."""


class DhtSnapshot(Struct, frozen=True):
    """The state of a `Dht`, for status, `strew doctor` and measurements. `buckets`: number of
    contacts without failures in each bucket, farthest first. `stored_*`: what this node stores for
    others. `provided`: the keys that it provides, with the number of nodes that store each.
    `records`: the last searches. `ended` and `ended_s`: number and total duration of all finished
    searches."""

    size: int
    buckets: tuple[int, ...]
    joined: bool
    stored_keys: int
    stored_providers: int
    provided: tuple[tuple[Key, int], ...]
    queries: int
    searches: int
    round_trip_s: float | None
    records: tuple[SearchRecord, ...]
    ended: int
    ended_s: float


class Dht:
    """One node of the hash table, with its routing table, records and searches."""

    def __init__(
        self,
        me: NodeId,
        rng: random.Random,
        now: float,
        port: int,
        seeds: Iterable[Address] = (),
        *,
        read_only: bool = False,
    ) -> None:
        """`port` is this node's own. `seeds` are addresses of bootstrap nodes, and may include this
        node's. `read_only` is for short-lived processes, which only send queries. `rng` also
        creates secrets, so it must be cryptographic in production."""
        self._me = me
        self._rng = rng
        self._port = port
        self._read_only = read_only
        self.is_passive = False
        """Set while other nodes should not know this one. It then only searches, and answers only
        read-only nodes, which pass no addresses on."""
        self._seeds = [seed for seed in seeds if reachable(*seed)][:SEEDS_MAX]
        self._named: BoundedMap[Address, None] = BoundedMap(NAMED_MAX)
        self._greeted: BoundedMap[Address, None] = BoundedMap(GREETED_MAX)
        """Unknown senders that were pinged since the last upkeep. Two nodes whose answers come too
        late would otherwise answer each ping with a ping, without end."""
        self._table = RoutingTable(me, now)
        self._providers = Providers(rng)
        self._publishing = Publishing(rng)
        self._answers = Answers(me, self._table, self._providers, self._publishing.ports)
        self._queries = Queries(rng)
        self._running: list[Search] = []
        self._finds: deque[Search] = deque()
        self._background: deque[Search] = deque()
        self._background_s = now
        self._joined = False
        self._joined_s = now
        self._join_s = now
        self._join_failures = 0
        self._upkeep_s = now + rng.uniform(0.0, UPKEEP_S)
        self._self_lookup_s = now
        self._records: deque[SearchRecord] = deque(maxlen=RECORDS_MAX)
        self._ended = 0
        self._ended_s = 0.0
        self._actions: list[Action] = []

    def handle(self, event: DhtEvent, now: float) -> list[Action]:
        """Process an event. The node joins with the first one."""
        match event:
            case DatagramReceived():
                if isinstance(event.message, Krpc) and reachable(event.host, event.port):
                    self._receive(event.message, (event.host, event.port), now)
            case ContactNamed():
                self._add_address((event.host, event.port), now)
            case Provide():
                self._publishing.provide(event.key, event.port, now)
                self._publish_due(now)
            case Withdraw():
                self._publishing.withdraw(event.key)
            case Find():
                self._find(event.key, now)
            case Tick():
                pass
        self._advance(now)
        actions, self._actions = self._actions, []
        return actions

    def deadline(self) -> float:
        """When a Tick is needed."""
        if self.is_passive:
            return self._queries.deadline() or math.inf
        deadline_s = self._upkeep_s
        if self._joined:
            deadline_s = min(deadline_s, self._self_lookup_s)
        elif not self._joining():
            deadline_s = min(deadline_s, self._join_s)
        if self._background:
            deadline_s = min(deadline_s, self._background_s)
        query_s = self._queries.deadline()
        return deadline_s if query_s is None else min(deadline_s, query_s)

    def snapshot(self) -> DhtSnapshot:
        return DhtSnapshot(
            size=len(self._table),
            buckets=self._table.sizes(),
            joined=self._joined,
            stored_keys=self._providers.keys,
            stored_providers=len(self._providers),
            provided=tuple((k, self._publishing.kept_by.get(k, 0)) for k in self._publishing.ports),
            queries=len(self._queries),
            searches=len(self._running) + len(self._finds) + len(self._background),
            round_trip_s=self._queries.round_trip.mean_s or None,
            records=tuple(self._records),
            ended=self._ended,
            ended_s=self._ended_s,
        )

    # --- events ---------------------------------------------------------------------------------

    def _receive(self, message: Krpc, address: Address, now: float) -> None:
        match message:
            case Query() | UnknownQuery() if self._read_only:
                pass  # others then do not add this node (BEP 43)
            case Query(read_only=False) if self.is_passive:
                pass
            case Query():
                self._answer(message, address, now)
            case UnknownQuery():
                refusal = Failure(message.transaction, krpc.METHOD_UNKNOWN, "Method Unknown")
                self._send(address, refusal)
            case Answer():
                self._on_answer(message, address, now)
            case Failure():
                self._on_failure(message, address, now)

    def _answer(self, query: Query, address: Address, now: float) -> None:
        ping = None
        if (
            not query.read_only
            and len(self._queries) < NEWCOMERS_PENDING_MAX / self._queries.slowness
            and self._table.would_add(query.sender)
            and not (self._queries.awaits(address) or address in self._greeted)
        ):
            self._greeted[address] = None
            transaction = self._queries.open(address, None, now)
            ping = Ping(transaction, sender=self._me)
        extra_bytes = len(krpc.encode(ping)) if ping else 0
        self._send(address, self._answers.reply(query, address, now, extra_bytes))
        if ping:
            self._send(address, ping)

    def _on_answer(self, answer: Answer, address: Address, now: float) -> None:
        pending = self._queries.close(answer.transaction, address, now)
        if pending is None:
            return
        if answer.sender == self._me:
            self._on_own_id(pending, now)
            return
        self._answers.verify(address, now)
        contact = pending.contact
        if contact is None or contact.id != answer.sender:
            if contact is not None:
                self._table.forget(contact)
            contact = Contact(answer.sender, *address)
        self._table.seen(contact, now)
        if not self._joined and not self._joining():
            self._join_s = now
        if pending.step is None or pending.step[0] not in self._running:
            return
        search, candidate = pending.step
        if search.purpose is Purpose.FIND:
            sender = [(address[0], answer.provides)] if answer.provides else []
            self._report_found(search, [*sender, *answer.peers], now)
        search.lookup.on_answer(candidate, answer.sender, answer.nodes or (), answer.token)
        self._continue(search, now)

    def _on_own_id(self, pending: PendingQuery, now: float) -> None:
        """Handle an answer that has this node's id: its own address was asked, or another node has
        the same id."""
        if pending.contact is not None:
            self._table.forget(pending.contact)
        if pending.address in self._seeds:
            self._seeds.remove(pending.address)
        self._named.pop(pending.address, None)
        self._give_up(pending, now)

    def _on_failure(self, failure: Failure, address: Address, now: float) -> None:
        pending = self._queries.close(failure.transaction, address, now)
        if pending is not None:
            self._answers.verify(address, now)
            self._give_up(pending, now)

    def _give_up(self, pending: PendingQuery, now: float) -> None:
        """Continue a search without a query that has failed."""
        if pending.step is not None and pending.step[0] in self._running:
            search, candidate = pending.step
            search.lookup.on_failure(candidate)
            self._continue(search, now)

    def _report_found(self, search: Search, addresses: Iterable[Address], now: float) -> None:
        new = [address for address in dict.fromkeys(addresses) if address not in search.found]
        new = new[: FOUND_MAX - len(search.found)]
        if not new:
            return
        if not search.found:
            search.first_s = now - search.requested_s
        search.found.update(new)
        self._actions.append(ProvidersFound(search.key, tuple(new), done=False))

    def _add_address(self, address: Address, now: float) -> None:
        if not reachable(*address):
            return
        self._named[address] = None
        is_busy = self.is_passive or len(self._queries) >= PINGED_MAX
        if len(self._table) < ENOUGH_CONTACTS and not (is_busy or self._queries.awaits(address)):
            self._ping(address, None, now)

    def _find(self, key: Key, now: float) -> None:
        for search in (*self._running, *self._finds):
            if search.purpose is Purpose.FIND and search.target == key:
                return
        if len(self._finds) >= FINDS_WAITING_MAX:
            self._actions.append(ProvidersFound(key, (), done=True))
            return
        search = self._search(Purpose.FIND, key, now)
        self._finds.append(search)
        self._report_found(search, self._providers.sample(key, FOUND_MAX, now), now)

    # --- time -----------------------------------------------------------------------------------

    def _advance(self, now: float) -> None:
        for pending in self._queries.overdue(now):
            self._on_overdue(pending, now)
        if not self.is_passive:
            self._maintain(now)
        while self._finds and self._count(Purpose.FIND) < FINDS_PARALLEL_MAX:
            self._begin(self._finds.popleft(), now)
        if self._background and now >= self._background_s and not self.is_passive:
            self._background_s = now + BACKGROUND_EVERY_S
            self._begin(self._background.popleft(), now)

    def _maintain(self, now: float) -> None:
        if not self._joined and now >= self._join_s and not self._joining():
            self._begin(self._search(Purpose.JOIN, self._me, now), now)
        if now >= self._upkeep_s:
            self._upkeep(now)
        if self._joined and now >= self._self_lookup_s:
            self._schedule_self_lookup(now)
            self._background.append(self._search(Purpose.JOIN, self._me, now))
            self._providers.expire_all(now)

    def _on_overdue(self, pending: PendingQuery, now: float) -> None:
        """Handle a query that is late, or has failed."""
        if not self._queries.waits_for(pending):
            if pending.contact is not None and pending.counts:
                self._table.failed(pending.contact)
            self._give_up(pending, now)
        elif pending.step is not None and pending.step[0] in self._running:
            search, candidate = pending.step
            search.lookup.on_late(candidate)
            self._continue(search, now)

    def _upkeep(self, now: float) -> None:
        self._upkeep_s = now + UPKEEP_S * self._queries.slowness
        self._greeted.clear()
        for contact in self._table.questionable(now, UPKEEP_PINGS_MAX):
            self._ping(contact.address, contact, now)
        if not self._joined:
            return
        if not len(self._table):
            self._joined = False
            self._join_s = now
            return
        target = self._table.stale(now, self._rng)
        if target is not None:
            self._table.touch(target, now)
            self._background.append(self._search(Purpose.REFRESH, target, now))
        self._publish_due(now)

    def _schedule_self_lookup(self, now: float) -> None:
        """Set when this node looks up its own id again."""
        wait_s = max(SETTLE_S, SELF_LOOKUP_GROWTH * (now - self._joined_s))
        wait_s = min(SELF_LOOKUP_S, wait_s * self._queries.slowness)
        self._self_lookup_s = now + wait_s * self._rng.uniform(0.5, 1.0)

    def _publish_due(self, now: float) -> None:
        if not self._joined or self.is_passive:
            return
        for key in self._publishing.take_due(now):
            self._background.append(self._search(Purpose.PROVIDE, key, now))

    # --- lookups --------------------------------------------------------------------------------

    def _search(self, purpose: Purpose, target: int, now: float) -> Search:
        return Search(purpose, Lookup(self._me, target), now)

    def _count(self, purpose: Purpose) -> int:
        return sum(1 for search in self._running if search.purpose is purpose)

    def _joining(self) -> bool:
        return self._count(Purpose.JOIN) > 0

    def _begin(self, search: Search, now: float) -> None:
        self._table.touch(search.target, now)
        contacts = self._table.closest(search.target)
        addresses: list[Address] = []
        if not self._joined or self.is_passive:
            addresses = self._bootstrap_addresses()
        elif search.purpose is Purpose.JOIN:
            known = list(self._named) or self._seeds  # seeds last: every node uses them
            addresses = [self._rng.choice(known)] if known else []
        taken = {contact.address for contact in contacts}
        addresses = [address for address in addresses if address not in taken]
        search.lookup.start(contacts, addresses)
        self._running.append(search)
        self._continue(search, now)

    def _bootstrap_addresses(self) -> list[Address]:
        """Addresses from which to join: seeds, addresses from other sources, and contacts that
        failed."""
        named = list(self._named)[-SEEDS_MAX:]
        return list(dict.fromkeys([*self._seeds, *named, *self._table.bad(SEEDS_MAX)]))

    def _continue(self, search: Search, now: float) -> None:
        """Send the next queries of a search, or end it."""
        for candidate in search.lookup.next():
            self._send_query(search, candidate, now)
        if search.lookup.done:
            self._running.remove(search)
            self._finish(search, now)

    def _send_query(self, search: Search, candidate: LookupCandidate, now: float) -> None:
        address = candidate.address
        transaction = self._queries.open(address, candidate.contact, now, (search, candidate))
        query: Query
        if search.for_peers:
            query = GetPeers(transaction, search.key, sender=self._me, read_only=self._read_only)
        else:
            query = FindNode(transaction, search.target, sender=self._me, read_only=self._read_only)
        self._send(address, query)

    def _finish(self, search: Search, now: float) -> None:
        closest = search.lookup.closest()
        match search.purpose:
            case Purpose.FIND:
                self._actions.append(ProvidersFound(search.key, (), done=True))
            case Purpose.JOIN:
                self._finish_join(len(closest), now)
            case Purpose.PROVIDE:
                self._announce(search.key, closest, now)
            case Purpose.REFRESH:
                pass
        record = search.record(now)
        self._records.append(record)
        self._ended += 1
        self._ended_s += record.seconds

    def _finish_join(self, answered: int, now: float) -> None:
        if self._joined:
            return
        if answered:
            self._joined = True
            self._join_failures = 0
            self._table.refresh_all(self._rng, now, SPREAD_S)
            self._joined_s = now
            self._schedule_self_lookup(now)
            self._publish_due(now)
            return
        self._join_failures += 1
        self._join_s = now + REJOIN.pause_s(self._join_failures, self._rng)

    def _announce(self, key: Key, closest: list[LookupCandidate], now: float) -> None:
        port = self._publishing.ports.get(key)
        if port is None:
            return  # withdrawn meanwhile
        with_token = [candidate for candidate in closest if candidate.token]
        for node in with_token:
            transaction = self._queries.open(node.address, node.contact, now)
            announce = AnnouncePeer(
                transaction,
                key,
                port,
                node.token,
                port == self._port,
                sender=self._me,
                read_only=self._read_only,
            )
            self._send(node.address, announce)
        self._publishing.announced(key, len(with_token), now - self._joined_s, now)

    # --- datagrams ------------------------------------------------------------------------------

    def _ping(self, address: Address, contact: Contact | None, now: float) -> None:
        transaction = self._queries.open(address, contact, now)
        self._send(address, Ping(transaction, sender=self._me, read_only=self._read_only))

    def _send(self, address: Address, message: Krpc) -> None:
        self._actions.append(SendDatagram(*address, message))
