"""The newest publication of each name.

A version is the publisher's time in milliseconds, or one more than the highest version it knows.
The highest version counts, and of equal ones the greater artifact id. So all nodes agree, whatever
the order in which publications arrive.

If two publishers use the same name for different artifacts within seconds, they did not know of
each other. The higher version counts; the other one is kept as a *conflict*, to show it to users.

To withdraw a name, a last publication is distributed that says so
(strew.protocol.publication.is_withdrawn). Members that were offline cannot bring the name back
then. If there are too many names, those with the lowest versions are deleted, so that no older
version can return."""

from collections.abc import Iterator

from strew.discovery.gossip.digests import Digests, named_digest
from strew.discovery.gossip.protocol import Holder, Named
from strew.limits.bounded import BoundedMap
from strew.protocol.envelope import is_lasting, takes_access
from strew.protocol.messages import Action
from strew.protocol.name_index import NameIndex, rank
from strew.protocol.publication import Admits, Publication, is_withdrawn

NAMES_MAX = 16_384
"""Maximum number of names, about 8 MB. Beyond it, the one with the lowest version is deleted."""

TOKEN_RECORD_MS = 367 * 86_400_000
"""How long the record of a revoked or used token is needed: longer than any token can be made for
(strew.security.access.tokens.LIFE_MAX_S)."""

CONFLICT_MS = 10_000
"""Maximum difference between conflicting versions. A rumour takes a few seconds, so a publisher
that comes later knew the other publication and replaced it on purpose."""

CONFLICTS_MAX = 256
"""Maximum number of conflicts; the oldest is deleted first."""


class NameUpdated(Action, frozen=True):
    """A name has a new publication. `holders` are nodes to download the artifact from."""

    publication: Publication
    holders: tuple[Holder, ...]


class Names:
    """The newest publications by name."""

    def __init__(self) -> None:
        self.by_reference: dict[str, Named] = {}
        self.index = NameIndex()
        """The publications of `by_reference`."""
        self.conflicts: BoundedMap[str, Named] = BoundedMap(CONFLICTS_MAX)
        """For each name in conflict, the publication that lost."""
        self.digests = Digests(named_digest)

    def apply(self, named: Named) -> bool:
        """Store a publication if it is the newest of its name; True if that changed anything. The
        known publication counts as new if it now has holders."""
        reference = named.publication.reference
        known = self.by_reference.get(reference)
        if known is None:
            if len(self.by_reference) >= NAMES_MAX and not self._free_capacity(named):
                return False
        elif rank(named.publication) <= rank(known.publication):
            if known.publication != named.publication or known.holders or not named.holders:
                return False
            self.digests.remove(known)
            self.digests.add(named)
            self.by_reference[reference] = named  # the same publication, now with holders
            return True
        else:
            self.digests.remove(known)
            self.conflicts.pop(reference, None)
            self.add_conflict(named, known)
        self.by_reference[reference] = named
        self.index.put_at(named.publication, named.publication.version)
        self.digests.add(named)
        return True

    def add_conflict(self, one: Named, other: Named) -> bool:
        """If two publications conflict, store the one with the lower version; True if that is
        new."""
        if not _conflict(one, other):
            return False
        loser = min(one, other, key=lambda named: rank(named.publication))
        reference = loser.publication.reference
        earlier = self.conflicts.get(reference)
        if earlier is not None and rank(earlier.publication) >= rank(loser.publication):
            return False
        self.conflicts[reference] = loser
        return True

    def keep_only(self, admits: Admits) -> None:
        """Delete publications that are no longer trusted."""
        for named in list(self.by_reference.values()):
            if not admits(named.publication):
                self._forget(named)
        for reference, lost in list(self.conflicts.items()):
            if reference not in self.by_reference or not admits(lost.publication):
                del self.conflicts[reference]

    def _free_capacity(self, named: Named) -> bool:
        """Delete the name with the lowest version. Records that take access away are old, but stay,
        and displace any name. Once they fill half of the table, those of tokens that have expired
        go first."""
        new, index = named.publication, self.index
        spare = NAMES_MAX // 2 - index.access_count()
        lowest = index.oldest_revocation() if spare < 0 else None
        if lowest is None or lowest.version + TOKEN_RECORD_MS > new.version:
            lowest = next((p for p in self._by_version() if not takes_access(p)), None)
        has_priority = is_lasting(new) or (takes_access(new) and spare > 0)
        if lowest is None or (rank(new) <= rank(lowest) and not has_priority):
            return False
        self._forget(self.by_reference[lowest.reference])
        self.conflicts.pop(lowest.reference, None)
        return True

    def _by_version(self) -> Iterator[Publication]:
        position = -1
        while positioned := self.index.positioned_since(position, 64):
            yield from (publication for _, publication in positioned)
            position = positioned[-1][0]

    def _forget(self, named: Named) -> None:
        reference = named.publication.reference
        self.digests.remove(named)
        self.index.remove(reference)
        del self.by_reference[reference]


def _conflict(one: Named, other: Named) -> bool:
    a, b = one.publication, other.publication
    if is_withdrawn(a) or is_withdrawn(b):
        return False
    if a.artifact == b.artifact or abs(a.version - b.version) > CONFLICT_MS:
        return False
    return a.version == b.version or _publisher(one) != _publisher(other)


def _publisher(named: Named) -> str:
    return named.holders[0].id if named.holders else ""
