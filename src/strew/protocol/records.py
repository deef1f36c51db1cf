"""The fleet's records: what it signs, spreads and saves beside the names of artifacts.

strew.protocol.envelope turns them into the publications that are sent and stored, and back. The
NameIndex finds them by kind. Of two records about one subject, that with the higher version counts.
"""

from __future__ import annotations

from typing import Final, Generic, Literal, NamedTuple, TypeVar

import msgspec

from strew.content.digest import ArtifactId
from strew.content.reference import Address
from strew.protocol.history import SavedHistory
from strew.protocol.publication import Publication
from strew.protocol.tags import SavedTags

ID_DIGITS: Final = 12
"""The digits of an artifact's id in a record: as many as commands show. Nothing is decided by
them."""

Action = Literal["published", "activated", "rolled back", "removed"]


class Successor(NamedTuple):
    """The record that has replaced a withdrawn version; see strew.protocol.successors."""

    tag: str
    version: int


class Withdrawal(msgspec.Struct, frozen=True):
    """The end of a name, with the artifact that it named last."""

    reference: str
    artifact: ArtifactId
    size_bytes: int
    chunk_count: int
    successor: Successor | None = None

    @classmethod
    def of(cls, name: Publication, successor: Successor | None = None) -> Withdrawal:
        return cls(name.reference, name.artifact, name.size_bytes, name.chunk_count, successor)


class Author(msgspec.Struct, frozen=True, kw_only=True):
    """Who made a change. A request came from the address `source`, with a `token` (its id) or else
    with the fleet key. A `token_name` without a token is `tracker`: it also showed the certificate
    of an issuer. Without a source, only the id of the signing `key` is known."""

    token: str = ""
    token_name: str = ""
    source: str = ""
    key: str = ""


class NameChange(msgspec.Struct, frozen=True, kw_only=True):
    """At `at_s`, in unix time, the name with this `tag` was changed. An activation has the tag of
    its pointer, and a rollback none. `artifact` is the beginning of an id, for a rollback that of
    the version that was left. `version` is the tag of the version, if that is known."""

    action: Action
    at_s: int
    artifact: str
    tag: str = ""
    version: str = ""
    by: Author = Author()


class Page(msgspec.Struct, frozen=True):
    """Some changes of a NAME, the oldest first; see strew.protocol.history_changes."""

    name: str
    number: int
    changes: tuple[NameChange, ...]


class Spent(NamedTuple):
    """How far a token has come towards its end. It only ever grows."""

    is_revoked: bool = False
    joined: int = 0

    def exceeds(self, other: Spent) -> bool:
        """Whether this says more than `other`. The uses of a revoked token do not matter."""
        return not other.is_revoked and (self.is_revoked or self.joined > other.joined)


class Revocation(msgspec.Struct, frozen=True):
    """A token was revoked or used. A tracker whose backup was restored learns it from this.
    It ignores a record that only the member key has signed."""

    token: str
    spent: Spent


class Eviction(msgspec.Struct, frozen=True):
    """The certificates of a peer end; see strew.security.certificates.eviction. The id of an
    enrolled machine ends `for_good`."""

    peer: str
    for_good: bool = False


class Issuing(msgspec.Struct, frozen=True):
    """The tracker `peer` has the fleet's authority, and renews certificates at this address.
    Until it is evicted, machines also renew there, and other trackers ask it for its secrets."""

    peer: str
    address: Address


class Forgetting(msgspec.Struct, frozen=True):
    """A machine is retired; see strew.protocol.forgotten. `incarnation` is its last one: 0 if
    gossip never knew it, and None if the record's text is empty."""

    peer: str
    incarnation: int | None = None


class Unknown(msgspec.Struct, frozen=True):
    """A record of an unknown kind, such as `strew.fleet:locked-KEY`, or a damaged one. It is kept
    and relayed, and has no effect."""

    reference: str
    text: str = ""


FleetRecord = (
    Withdrawal
    | SavedHistory
    | SavedTags
    | Page
    | Revocation
    | Eviction
    | Issuing
    | Forgetting
    | Unknown
)

R = TypeVar("R", bound=FleetRecord)


class Signed(NamedTuple, Generic[R]):
    """A record, and the publication that has its version, time and signatures."""

    record: R
    envelope: Publication
