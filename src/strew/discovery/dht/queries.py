"""Matches answers to pending queries, and handles their timeouts.

An answer must have the transaction id of its query and come from the address that was asked. There
are two timeouts. After the usual round-trip time a query is *late*, and the lookup continues with
another node. After one second it has failed, or later if answers take longer. An answer to a failed
query still measures the round trip: otherwise the queries of busy nodes would all fail, for ever.
"""

import random
from heapq import heappop, heappush

from msgspec import Struct

from strew.discovery.dht.contact import Address, Contact
from strew.discovery.dht.lookup import LookupCandidate, Search
from strew.discovery.round_trip import RoundTrip
from strew.limits.bounded import BoundedMap

TIMEOUT_S, TIMEOUT_MAX_S = 1.0, 10.0
"""Bounds of the timeout of a query. Round trips across the world take 0.4 s."""

FAILED_MAX = 64
"""Failed queries whose answers are still timed."""

LATE_MIN_S = 0.05
"""Minimum time until a query is late: a busy process may take this long to read a datagram. Lower:
unnecessary queries; higher: a dead node delays a lookup for longer."""

LATE_MAX_S = 0.5
"""Maximum time until a query is late, which grows with the timeout. Also applies before any round
trip was measured."""

PAUSE_S = 3.0
"""If a deadline is missed by more than this, the process was suspended. The queries then do not
count as failures of other nodes."""

_TRANSACTION_BITS = 32


SearchStep = tuple[Search, LookupCandidate]
"""A search, and the candidate that was asked."""


class PendingQuery(Struct, eq=False):
    """A query without an answer yet. `contact` is None if only the address is known. `step` is None
    if the query belongs to no search."""

    transaction: bytes
    address: Address
    contact: Contact | None
    sent_s: float
    step: SearchStep | None = None
    counts: bool = True
    """Whether the query's failure counts against the other node."""


class Queries:
    """The queries of one node that wait for an answer."""

    def __init__(self, rng: random.Random) -> None:
        self._rng = rng
        self._pending: dict[bytes, PendingQuery] = {}
        self._failed: BoundedMap[tuple[bytes, Address], float] = BoundedMap(FAILED_MAX)
        """When each was sent, by transaction id and address."""
        self._timers: list[tuple[float, int, PendingQuery]] = []
        self._timer_number = 0
        self.round_trip = RoundTrip()

    def __len__(self) -> int:
        """Queries in flight."""
        return len(self._pending)

    @property
    def slowness(self) -> float:
        """The factor by which slow answers have lengthened the timeout."""
        return min(max(TIMEOUT_S, 2.0 * self.round_trip.mean_s), TIMEOUT_MAX_S) / TIMEOUT_S

    def open(
        self,
        address: Address,
        contact: Contact | None,
        now: float,
        step: SearchStep | None = None,
    ) -> bytes:
        """Wait for the answer to a query that is sent now; returns its transaction id."""
        transaction = self._random_bytes()
        while transaction in self._pending:
            transaction = self._random_bytes()
        pending = PendingQuery(transaction, address, contact, now, step)
        self._pending[transaction] = pending
        late_s = LATE_MAX_S * self.slowness
        if self.round_trip.mean_s:
            late_s = self.round_trip.timeout_s(LATE_MIN_S, late_s)
        self._wake(now + late_s, pending)
        return transaction

    def close(self, transaction: bytes, address: Address, now: float) -> PendingQuery | None:
        """Remove the query that this answers; None if there is none."""
        pending = self._pending.get(transaction)
        if pending is None or pending.address != address:
            sent_s = self._failed.pop((transaction, address), None)
            if sent_s is not None and now - sent_s <= TIMEOUT_MAX_S:
                self.round_trip.add(now - sent_s)
            return None
        del self._pending[transaction]
        self.round_trip.add(max(0.0, now - pending.sent_s))
        return pending

    def awaits(self, address: Address) -> bool:
        """Whether an answer from this address is expected."""
        return any(pending.address == address for pending in self._pending.values())

    def overdue(self, now: float) -> list[PendingQuery]:
        """Queries that are late or failed now. Those that failed are no longer pending."""
        due = []
        while self._timers and self._timers[0][0] <= now:
            _, _, pending = heappop(self._timers)
            if not self.waits_for(pending):
                continue
            fails_s = pending.sent_s + TIMEOUT_S * self.slowness
            if now < fails_s:
                self._wake(fails_s, pending)
            else:
                del self._pending[pending.transaction]
                self._failed[pending.transaction, pending.address] = pending.sent_s
                pending.counts = now - fails_s < PAUSE_S
            due.append(pending)
        return due

    def waits_for(self, pending: PendingQuery) -> bool:
        """Whether a query is still pending."""
        return self._pending.get(pending.transaction) is pending

    def deadline(self) -> float | None:
        """When the next query becomes late or fails."""
        while self._timers and not self.waits_for(self._timers[0][2]):
            heappop(self._timers)
        return self._timers[0][0] if self._timers else None

    def _random_bytes(self) -> bytes:
        return self._rng.getrandbits(_TRANSACTION_BITS).to_bytes(_TRANSACTION_BITS // 8, "big")

    def _wake(self, at_s: float, pending: PendingQuery) -> None:
        self._timer_number += 1
        heappush(self._timers, (at_s, self._timer_number, pending))
