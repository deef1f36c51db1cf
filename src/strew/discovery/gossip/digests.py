"""Digests of table entries, and sums of digests, by which two nodes compare their tables.

The digest of an entry is a 64-bit number calculated from its id and version. Equal tables have
equal sums, and a sum for each of 32 buckets locates the differences. The version is multiplied by
the id, so that one newer and one older entry do not cancel out. The digests are not cryptographic:
a forged collision hides an entry from exchanges, but not from rumours."""

import struct
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import lru_cache
from typing import Generic, TypeVar

from strew.content.digest import digest_of
from strew.discovery.gossip.protocol import BUCKETS, DIGEST_BYTES, Held, Member, MemberState, Named

E = TypeVar("E")

_MASK = (1 << 64) - 1


@lru_cache(maxsize=1 << 15)
def _bucket_and_factor(identity: str) -> tuple[int, int]:
    """The bucket of a node's id, and its factor for digests. Both come from the last 64 bits of the
    id, which are random. The factor is odd."""
    low = int(identity[16:], 16)
    return low % BUCKETS, low | 1


def distance(one: str, other: str) -> int:
    """A number below 2^64, random for each pair of nodes and the same in both directions."""
    return _bucket_and_factor(one)[1] * _bucket_and_factor(other)[1] & _MASK


def member_digest(member: Member) -> tuple[int, int]:
    """Bucket and digest of a member. Suspects count as alive, because suspicions are temporary."""
    bucket, factor = _bucket_and_factor(member.id)
    state = member.state
    version = member.incarnation << 2 | (0 if state == MemberState.SUSPECT else state)
    return bucket, (version + 1) * factor & _MASK


def named_digest(named: Named) -> tuple[int, int]:
    """Bucket and digest of a publication, regardless of its holders."""
    publication = named.publication
    text = f"{publication.reference}\n{publication.version}\n{publication.artifact}"
    digest = int.from_bytes(digest_of(text.encode())[:DIGEST_BYTES], "big")
    return digest % BUCKETS, digest


def held_digest(held: Held) -> tuple[int, int]:
    """Bucket and digest of a node's holding of one artifact."""
    bucket, factor = _bucket_and_factor(held.id)
    swarm = held.swarm & _MASK
    return (bucket ^ swarm) % BUCKETS, (held.sequence + 1) * (factor ^ swarm << 1) & _MASK


class Sums:
    """The sum of the digests in each bucket."""

    __slots__ = ("_sums",)

    def __init__(self, sums: list[int] | None = None) -> None:
        self._sums = sums or [0] * BUCKETS

    def add(self, bucket: int, digest: int) -> None:
        self._sums[bucket] += digest

    def remove(self, bucket: int, digest: int) -> None:
        self._sums[bucket] -= digest

    def read(self) -> tuple[int, ...]:
        """All sums, modulo 2^64."""
        return tuple([value & _MASK for value in self._sums])


class Digests(Generic[E]):
    """The entries of a table by bucket and digest: an exchange reads only buckets that differ."""

    def __init__(self, digest_of: Callable[[E], tuple[int, int]]) -> None:
        self._digest_of = digest_of
        self._buckets: list[dict[int, E]] = [{} for _ in range(BUCKETS)]
        self._sums = Sums()

    def add(self, entry: E) -> None:
        bucket, digest = self._digest_of(entry)
        self._buckets[bucket][digest] = entry
        self._sums.add(bucket, digest)

    def remove(self, entry: E) -> None:
        bucket, digest = self._digest_of(entry)
        self._buckets[bucket].pop(digest, None)  # a forged one with the same digest may have left
        self._sums.remove(bucket, digest)

    def sums(self) -> tuple[int, ...]:
        """The sum of the digests in each bucket, modulo 2^64."""
        return self._sums.read()

    def count(self, bucket: int) -> int:
        """The number of entries in a bucket."""
        return len(self._buckets[bucket])

    def packed(self, buckets: Iterable[int]) -> dict[int, bytes]:
        """All digests in these buckets."""
        return {bucket: packed(self._buckets[bucket]) for bucket in buckets}

    def compare(self, theirs: Mapping[int, bytes]) -> tuple[list[E], list[int]]:
        """For the buckets in `theirs`, the entries that only this node has, and the digests that
        only the other node has."""
        entries: list[E] = []
        lacking: list[int] = []
        for bucket, digests in theirs.items():
            ours = self._buckets[bucket] if bucket in range(BUCKETS) else {}
            their_digests = unpacked(digests)
            unknown = [digest for digest in their_digests if digest not in ours]
            lacking += unknown
            if len(their_digests) - len(unknown) < len(ours):
                known = set(their_digests)
                entries += [entry for digest, entry in ours.items() if digest not in known]
        return entries, lacking

    def find(self, digests: set[int]) -> Iterator[E]:
        """The entries with these digests."""
        for ours in self._buckets:
            for digest in ours.keys() & digests:
                yield ours[digest]


def sums_of_living(members: Iterable[Member]) -> Sums:
    """The sums of `member_digest` of living members. Inlined, because simulations run this loop a
    hundred million times."""
    sums = [0] * BUCKETS
    for member in members:
        bucket, factor = _bucket_and_factor(member.id)
        sums[bucket] += (member.incarnation * 4 + 1) * factor
    return Sums(sums)


def packed(digests: Iterable[int]) -> bytes:
    listed = list(digests)
    return struct.pack(f">{len(listed)}Q", *listed)


def unpacked(data: bytes) -> tuple[int, ...]:
    return struct.unpack(f">{len(data) // DIGEST_BYTES}Q", data)
