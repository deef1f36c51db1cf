"""The routing table: many nodes near this one, and a few from each more distant part of the
network.

(Kademlia, sections 2.2 and 2.4.) Bucket i has up to k contacts whose ids share exactly i leading
bits with this node's id. The last bucket has all that share more, and is split when it is full. In
a network of N nodes there are about log2(N / k) buckets, and for any target each node knows a
contact that is at most half as far away.

Only contacts that answered from their address are added. Old contacts are preferred to new ones:
nodes that have run for long tend to continue (section 2.1), and invented contacts cannot replace
them. New ones wait as spares.

A contact that failed is not used until it answers again. After the second failure in a row a spare
or the next new contact replaces it. Until then it is kept, so that a node that was disconnected can
rejoin from its own table.
"""

import random
from collections.abc import Iterator

from msgspec import Struct, field

from strew.discovery.dht.contact import ID_BITS, Address, Contact, NodeId

BUCKET_CONTACTS_MAX = 8
"""k of Kademlia and BEP 5: contacts in a bucket, and nodes that store a key. Higher: more copies,
and more traffic for each answer and publication; BEP 5 nodes expect 8."""

BUCKET_SPARES_MAX = 8
"""Spares of a bucket: enough to replace all its contacts at once."""

FAILURES_MAX = 2
"""Failures in a row after which a contact is replaced. One can be a lost datagram."""

QUESTIONABLE_S = 300.0
"""Time without an answer after which a contact is pinged. Lower: more pings (a table of 80 contacts
now sends one every 4 s); higher: more dead contacts. With the 15 minutes of BEP 5 one contact in
eight would be dead if a tenth of the machines leaves every 10 minutes."""

REFRESH_S = 900.0
"""A bucket in which nothing was looked up for this long is refreshed by a lookup (BEP 5, "Routing
Table"; Kademlia has an hour)."""

NEVER_S = float("-inf")


class TableEntry(Struct):
    """A contact, the time of its last answer, and its failures in a row since."""

    contact: Contact
    seen_s: float
    failures: int = 0


class Bucket(Struct):
    """Contacts and spares, oldest first. `touched_s` is the time of the last lookup in this
    bucket."""

    touched_s: float
    entries: list[TableEntry] = field(default_factory=list)
    spares: list[TableEntry] = field(default_factory=list)

    def free_index(self) -> int | None:
        """The index for a new contact: after the others, or that of a failed one. None if the
        bucket is full."""
        if len(self.entries) < BUCKET_CONTACTS_MAX:
            return len(self.entries)
        for index, entry in enumerate(self.entries):
            if entry.failures >= FAILURES_MAX:
                return index
        return None

    def put(self, index: int, entry: TableEntry) -> None:
        """Put a contact at an index from `free_index`."""
        self.entries[index : index + 1] = [entry]

    def add_spare(self, entry: TableEntry) -> None:
        """Add a spare; if there are too many, the oldest is dropped."""
        self.spares = [kept for kept in self.spares if kept.contact.id != entry.contact.id]
        self.spares.append(entry)
        del self.spares[:-BUCKET_SPARES_MAX]


class RoutingTable:
    """The contacts of one node, in buckets by their distance."""

    def __init__(self, me: NodeId, now: float) -> None:
        self._me = me
        self._buckets = [Bucket(now)]
        self._usable_now: list[Contact] | None = None
        """Contacts without failures; None after a change."""

    def __len__(self) -> int:
        """Number of contacts without failures."""
        return len(self._usable())

    def seen(self, contact: Contact, now: float) -> None:
        """Record that the contact answered from its address. If its id is known at another address,
        that address is kept until it fails: otherwise a node could replace another one by claiming
        its id."""
        if contact.id == self._me:
            return
        bucket = self._bucket_of(contact.id)
        for entry in bucket.entries:
            if entry.contact.id == contact.id:
                if entry.failures:
                    self._usable_now = None
                    entry.contact, entry.seen_s, entry.failures = contact, now, 0
                elif entry.contact == contact:
                    entry.seen_s = now
                return
        newcomer = TableEntry(contact, now)
        place = bucket.free_index()
        while place is None and bucket is self._buckets[-1] and self._split():
            bucket = self._bucket_of(contact.id)
            place = bucket.free_index()
        if place is None:
            bucket.add_spare(newcomer)
            return
        self._usable_now = None
        bucket.put(place, newcomer)
        bucket.spares = [spare for spare in bucket.spares if spare.contact.id != contact.id]

    def failed(self, contact: Contact) -> None:
        """Record that the contact did not answer in time."""
        bucket = self._bucket_of(contact.id)
        for index, entry in enumerate(bucket.entries):
            if entry.contact == contact:
                self._usable_now = None
                entry.failures += 1
                if entry.failures >= FAILURES_MAX and bucket.spares:
                    bucket.entries[index] = bucket.spares.pop()
                return
        bucket.spares = [spare for spare in bucket.spares if spare.contact != contact]

    def forget(self, contact: Contact) -> None:
        """Remove a contact, because another node answered at its address."""
        self._usable_now = None
        bucket = self._bucket_of(contact.id)
        bucket.entries = [entry for entry in bucket.entries if entry.contact != contact]
        bucket.spares = [spare for spare in bucket.spares if spare.contact != contact]

    def would_add(self, node: NodeId) -> bool:
        """Whether this node would be added, or restored after a failure, if it answered now."""
        if node == self._me:
            return False
        bucket = self._bucket_of(node)
        if any(entry.contact.id == node and not entry.failures for entry in bucket.entries):
            return False
        return bucket.free_index() is not None or bucket is self._buckets[-1]

    def closest(self, target: int, count: int = BUCKET_CONTACTS_MAX) -> list[Contact]:
        """The contacts without failures that are nearest to `target`, nearest first."""
        return sorted(self._usable(), key=lambda contact: contact.id ^ target)[:count]

    def questionable(self, now: float, count: int) -> list[Contact]:
        """Contacts to ping: those that failed once, then those whose last answer is oldest."""
        found = []
        for bucket in self._buckets:
            for entry in bucket.entries:
                if entry.failures:
                    is_questionable = entry.failures < FAILURES_MAX
                else:
                    is_questionable = now - entry.seen_s >= QUESTIONABLE_S
                if is_questionable:
                    found.append((-entry.failures, entry.seen_s, entry.contact))
        found.sort(key=lambda ranked: ranked[:2])
        return [contact for _, _, contact in found[:count]]

    def bad(self, count: int) -> list[Address]:
        """Addresses of contacts that failed, to try when no others are left."""
        failed = [entry.contact.address for entry in self._entries() if entry.failures]
        return failed[:count]

    def touch(self, target: int, now: float) -> None:
        """Count the bucket of `target` as refreshed, because a lookup starts there."""
        self._bucket_of(target).touched_s = now

    def stale(self, now: float, rng: random.Random) -> int | None:
        """A random target in the bucket that was refreshed longest ago, if it is due."""
        index = min(range(len(self._buckets)), key=lambda number: self._buckets[number].touched_s)
        if now - self._buckets[index].touched_s < REFRESH_S:
            return None
        return self._target_in(index, rng)

    def refresh_all(self, rng: random.Random, now: float, within_s: float) -> None:
        """Make each bucket due for a refresh at a random time within `within_s`."""
        for bucket in self._buckets:
            bucket.touched_s = now - REFRESH_S + rng.uniform(0.0, within_s)

    def sizes(self) -> tuple[int, ...]:
        """Number of contacts without failures in each bucket, farthest first."""
        return tuple(
            sum(1 for entry in bucket.entries if entry.failures == 0) for bucket in self._buckets
        )

    def _usable(self) -> list[Contact]:
        if self._usable_now is None:
            self._usable_now = [e.contact for e in self._entries() if e.failures == 0]
        return self._usable_now

    def _entries(self) -> Iterator[TableEntry]:
        for bucket in self._buckets:
            yield from bucket.entries

    def _bucket_of(self, target: int) -> Bucket:
        return self._buckets[min(self._shared_bits(target), len(self._buckets) - 1)]

    def _shared_bits(self, target: int) -> int:
        return ID_BITS - (self._me ^ target).bit_length()

    def _split(self) -> bool:
        """Split the last bucket; False if no bits are left. The far half may keep few contacts, so
        it is due for a refresh at once."""
        depth = len(self._buckets)
        if depth == ID_BITS:
            return False
        far = self._buckets[-1]  # without spares: a full last bucket is split instead
        near = Bucket(far.touched_s)
        for entry in far.entries:
            if self._shared_bits(entry.contact.id) >= depth:
                near.entries.append(entry)
        far.entries = [e for e in far.entries if self._shared_bits(e.contact.id) < depth]
        far.touched_s = NEVER_S
        self._buckets.append(near)
        return True

    def _target_in(self, index: int, rng: random.Random) -> int:
        """A random id that belongs to this bucket."""
        free = ID_BITS - index
        rest = rng.getrandbits(free)
        if index < len(self._buckets) - 1:
            flipped = 1 << (free - 1)
            rest = (rest & (flipped - 1)) | (~self._me & flipped)
        return (self._me >> free << free) | rest
