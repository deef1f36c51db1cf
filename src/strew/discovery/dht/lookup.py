"""Finds the nodes nearest to a target.

Each node that is asked returns the nearest nodes that it knows. These are asked next, nearest
first, until the k nearest have answered (Kademlia, section 2.3).

A lookup uses disjoint paths (Baumgart and Mies, "S/Kademlia", ICPADS 2007, section 4.4). Each path
has its own candidates, which come from the nodes asked on that path, and no candidate is asked
twice. So a misbehaving node misleads only one path. This does not protect against a group of nodes
that choose ids next to a key. Most lookups still find the key's existing records on the way, but
that group gets the new ones.

A candidate that does not answer in time is *late*: the lookup continues with others, but still
accepts its answer. A path is done when its k nearest candidates have answered, not counting late
and failed ones. If it has fewer than k, it waits for the late ones.

Candidates are identified by address, so a machine that is returned under many ids is asked once.
Addresses whose ids are unknown are asked first.
"""

from collections.abc import Iterable
from enum import Enum

from msgspec import Struct, field

from strew.discovery.dht.contact import Address, Contact, Key, NodeId
from strew.discovery.dht.routing import BUCKET_CONTACTS_MAX

PATHS = 2
"""Disjoint paths (d of S/Kademlia). In a simulation with 150 nodes, of which a fifth is such a
group, 94 of 100 lookups find a key with two paths and 89 with one, with four queries in flight in
both cases. A third path gains one more, but has a single query in flight, and so waits for each
dead node."""

PARALLEL_PER_PATH = 2
"""Queries in flight on a path: alpha = 4 in all (Kademlia: 3). Lower: dead nodes delay a lookup;
higher: more unnecessary queries."""

QUERIES_MAX = 64
"""Queries of one lookup. Limits what nodes can cause that invent ever nearer ones. A lookup needs
about 15 queries in a network of 1000 nodes, and 25 in one of 10^6."""

CANDIDATES_MAX = 32
"""Candidates kept on a path, nearest first: four times the k that must answer."""


class CandidateState(Enum):
    FRESH = 1
    QUERIED = 2
    LATE = 3
    ANSWERED = 4
    FAILED = 5


class LookupCandidate(Struct, eq=False):
    """A node that may be asked. `distance` is 0 while its id is unknown. `hop` is 1 for the nodes
    with which the lookup started."""

    contact: Contact | None
    address: Address
    distance: int
    hop: int
    state: CandidateState = CandidateState.FRESH
    path: int = 0
    """The path on which the candidate was asked."""
    token: bytes = b""
    """The candidate's write token."""


class Lookup:
    """One lookup of a target. The caller calls `start` once and sends a query to each candidate
    that `next` returns. It reports the end of each query with `on_answer` or `on_failure`, and
    calls `on_late` before that if the answer takes long."""

    def __init__(self, me: NodeId, target: int) -> None:
        self.target = target
        self.queries = 0
        self._me = me
        self._paths: list[list[LookupCandidate]] = [[] for _ in range(PATHS)]
        self._known: dict[Address, LookupCandidate] = {}

    def start(self, contacts: Iterable[Contact], addresses: Iterable[Address] = ()) -> None:
        """Start with `contacts`, and with `addresses` whose ids are unknown."""
        start = [LookupCandidate(None, address, 0, 1) for address in addresses]
        start += [self._candidate(contact, 1) for contact in contacts]
        self._distribute(start)

    @property
    def done(self) -> bool:
        """Whether there is nothing left to ask or to wait for."""
        return all(self._path_done(path) for path in self._paths)

    @property
    def hops(self) -> int:
        """Length of the longest chain of answers that led to one of the nearest nodes."""
        return max((candidate.hop for candidate in self.closest()), default=0)

    def next(self) -> list[LookupCandidate]:
        """The candidates to ask now."""
        chosen: list[LookupCandidate] = []
        if self.done:
            return chosen
        for index, path in enumerate(self._paths):
            running = sum(1 for c in path if c.state is CandidateState.QUERIED and c.path == index)
            for candidate in self._nearest(path):
                if running >= PARALLEL_PER_PATH or self.queries >= QUERIES_MAX:
                    break
                if candidate.state is CandidateState.FRESH:
                    candidate.state, candidate.path = CandidateState.QUERIED, index
                    self.queries += 1
                    running += 1
                    chosen.append(candidate)
        return chosen

    def on_answer(
        self, candidate: LookupCandidate, sender: NodeId, nodes: Iterable[Contact], token: bytes
    ) -> None:
        """A candidate answered, with the id `sender`, and returned `nodes`."""
        candidate.state = CandidateState.ANSWERED
        candidate.token = token
        candidate.distance = sender ^ self.target
        if candidate.contact is None or candidate.contact.id != sender:
            candidate.contact = Contact(sender, *candidate.address)
        new = []
        for contact in nodes:
            known = self._known.get(contact.address)
            if known is not None:
                self._add_known(known, contact, candidate.path)
            elif contact.id != self._me:
                new.append(self._candidate(contact, candidate.hop + 1))
        if all(self._paths):
            self._add(candidate.path, new)
        else:
            self._distribute(new)
        for path in self._paths:
            path.sort(key=_distance)

    def on_late(self, candidate: LookupCandidate) -> None:
        """Do not wait for a candidate's answer."""
        if candidate.state is CandidateState.QUERIED:
            candidate.state = CandidateState.LATE

    def on_failure(self, candidate: LookupCandidate) -> None:
        """A candidate did not answer, or refused."""
        candidate.state = CandidateState.FAILED

    def closest(self) -> list[LookupCandidate]:
        """The k nearest candidates that answered, nearest first."""
        answered = [c for c in self._known.values() if c.state is CandidateState.ANSWERED]
        return sorted(answered, key=_distance)[:BUCKET_CONTACTS_MAX]

    def _candidate(self, contact: Contact, hop: int) -> LookupCandidate:
        return LookupCandidate(contact, contact.address, contact.id ^ self.target, hop)

    def _distribute(self, candidates: list[LookupCandidate]) -> None:
        """Distribute candidates over the paths, nearest first."""
        candidates.sort(key=_distance)
        first = min(range(PATHS), key=lambda index: len(self._paths[index]))
        for index in range(PATHS):
            self._add((first + index) % PATHS, candidates[index::PATHS])

    def _add(self, index: int, candidates: list[LookupCandidate]) -> None:
        path = self._paths[index]
        for candidate in candidates:
            if candidate.address not in self._known:
                self._known[candidate.address] = candidate
                path.append(candidate)
        path.sort(key=_distance)
        for dropped in [c for c in path[CANDIDATES_MAX:] if c.state is CandidateState.FRESH]:
            path.remove(dropped)

    def _add_known(self, candidate: LookupCandidate, contact: Contact, index: int) -> None:
        """Add a known candidate, returned as `contact`, to this path too. The first path that needs
        it asks it, and both count its answer. Of two ids the nearer one is used, so that nobody can
        hide a node by returning it with a distant id."""
        if candidate.contact is None:
            return
        if (
            candidate.state is CandidateState.FRESH
            and contact.id ^ self.target < candidate.distance
        ):
            candidate.contact, candidate.distance = contact, contact.id ^ self.target
        path = self._paths[index]
        if candidate not in path:
            path.append(candidate)

    def _nearest(self, path: list[LookupCandidate]) -> list[LookupCandidate]:
        """The k nearest of a path that are neither late nor failed."""
        nearest = []
        for candidate in path:
            if (
                candidate.state is not CandidateState.LATE
                and candidate.state is not CandidateState.FAILED
            ):
                nearest.append(candidate)
                if len(nearest) == BUCKET_CONTACTS_MAX:
                    break
        return nearest

    def _path_done(self, path: list[LookupCandidate]) -> bool:
        spent = self.queries >= QUERIES_MAX
        nearest = self._nearest(path)
        for candidate in nearest:
            if candidate.state is CandidateState.QUERIED or (
                candidate.state is CandidateState.FRESH and not spent
            ):
                return False
        if len(nearest) >= BUCKET_CONTACTS_MAX:
            return True
        return not any(candidate.state is CandidateState.LATE for candidate in path)


def _distance(candidate: LookupCandidate) -> int:
    return candidate.distance


class Purpose(Enum):
    """Why a lookup runs."""

    JOIN = "join"
    """Find the nodes nearest to this one, and become known to them."""
    REFRESH = "refresh"
    """Refresh a bucket of the routing table."""
    FIND = "find"
    """Find the providers of a key."""
    PROVIDE = "provide"
    """Announce this node as a provider of a key."""


class SearchRecord(Struct, frozen=True):
    """A finished search, for status and measurements. `hops`: as in Lookup. `answered`: how many of
    the k nearest nodes answered. `found`: number of providers."""

    purpose: str
    target: int
    seconds: float
    first_s: float | None
    hops: int
    queries: int
    answered: int
    found: int


class Search(Struct, eq=False):
    """A waiting or running lookup, with the providers that it found so far."""

    purpose: Purpose
    lookup: Lookup
    requested_s: float
    found: set[Address] = field(default_factory=set)
    first_s: float | None = None
    """Seconds until the first provider was found."""

    @property
    def target(self) -> int:
        return self.lookup.target

    @property
    def key(self) -> Key:
        """The target of a search for providers."""
        return Key(self.lookup.target)

    @property
    def for_peers(self) -> bool:
        """Whether the search asks for providers, and not only for nodes."""
        return self.purpose in (Purpose.FIND, Purpose.PROVIDE)

    def record(self, now: float) -> SearchRecord:
        """The summary of the finished search."""
        return SearchRecord(
            purpose=self.purpose.value,
            target=self.target,
            seconds=now - self.requested_s,
            first_s=self.first_s,
            hops=self.lookup.hops,
            queries=self.lookup.queries,
            answered=len(self.lookup.closest()),
            found=len(self.found),
        )
