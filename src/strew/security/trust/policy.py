"""Decides which publications are trusted.

The operator configures *anchors*: public keys, each for the names that match a pattern. A
publication is trusted if it has a valid signature by a key that is trusted for its name, and is not
older than the last accepted version of that name (the *floor*), because replaying an old record is
as harmful as forging one. A machine that is given no anchors inherits those of an issuer, and also
trusts the *member key*, which follows from a fleet key while that counts. A revoked key is never
trusted.

Floors are kept per key, and apply only while that key is trusted. A stolen key may have signed a
version near the end of the number range; after it is revoked, the publisher's next version is
accepted.

Checking a signature takes 0.3 ms, and each one arrives many times, so results are cached.
"""

from collections.abc import Collection, Iterable
from datetime import UTC, datetime
from hashlib import sha256
from typing import Literal, NamedTuple

import msgspec

from strew.content.digest import ArtifactId
from strew.content.name_patterns import matches
from strew.content.reference import RECORD_NAMES
from strew.limits.bounded import BoundedMap
from strew.protocol.name_index import rank
from strew.protocol.publication import Publication, Signature, is_withdrawn
from strew.security.trust import dsse
from strew.security.trust.anchors import Anchor, KeyId, PublicKey
from strew.security.trust.record import payload_of

CHECKED_MAX = 32_768
"""Maximum number of cached results, about 100 bytes each: two signatures for each of 16,384 names.
Lower: signatures of large fleets are checked repeatedly; higher: forged ones can fill more
memory."""

_LAST_S = 253_402_300_799.0
"""The end of the year 9999, the last one that Python has."""

RefusalKind = Literal["unsigned", "untrusted", "older", "expired"]
"""unsigned: no signature. untrusted: no valid signature by a key that is trusted for the name.
older: than a version accepted before. expired: starts no new downloads."""


class Floor(NamedTuple):
    """The newest accepted version of a name, for a key that signed it."""

    reference: str
    key: KeyId
    version: int
    artifact: ArtifactId


class Refusal(msgspec.Struct, frozen=True):
    """Why a publication is not trusted, in one line with its name."""

    kind: RefusalKind
    message: str


class Trust:
    """The trusted keys and the floors of a process. `own`: its keys, which are always trusted;
    `member`: the member key, None if it must not be used."""

    def __init__(
        self,
        anchors: Iterable[Anchor] = (),
        *,
        member: PublicKey | None = None,
        own: Iterable[PublicKey] = (),
        revoked: Collection[KeyId] = (),
    ) -> None:
        self.member = member
        self.own = tuple(own)
        self.kept: frozenset[Publication] = frozenset()
        """Records that this machine has accepted for a key that no longer counts. They stay valid
        here, unless one of their keys is revoked, but are not passed on."""
        self._floors: dict[str, dict[KeyId, tuple[int, ArtifactId]]] = {}
        self._checked: BoundedMap[bytes, bool] = BoundedMap(CHECKED_MAX)
        self.anchors: tuple[Anchor, ...] = ()
        self.revoked: frozenset[KeyId] = frozenset()
        self.change(anchors, revoked)

    def change(
        self, anchors: Iterable[Anchor], revoked: Collection[KeyId], *, is_inherited: bool = False
    ) -> None:
        """Set the anchors and revoked keys. Anchors that are not inherited replace the member
        key."""
        self.anchors = tuple(anchors)
        self.is_chosen = bool(self.anchors) and not is_inherited
        """Whether the operator has named the trusted keys."""
        self.revoked = frozenset(revoked)
        trusted = [*self.anchors, *map(Anchor, self.own)]
        if not self.is_chosen and self.member is not None:
            trusted.append(Anchor(self.member))
        self._by_id: dict[str, list[Anchor]] = {}
        for anchor in trusted:
            if anchor.key.id not in self.revoked:
                self._by_id.setdefault(anchor.key.id, []).append(anchor)

    # --- decisions -------------------------------------------------------------------------------

    def admits(self, publication: Publication) -> bool:
        """Whether a publication is trusted; implements strew.protocol.publication.Admits."""
        return self.refusal(publication) is None

    def refusal(self, publication: Publication) -> Refusal | None:
        """Why a publication is not trusted; None if it is."""
        return self._refusal(publication, dsse.NAME_TYPE)

    def notice_refusal(self, notice: Publication) -> Refusal | None:
        """Like `refusal`, for a notice (strew.security.trust.notice)."""
        return self._refusal(notice, dsse.NOTICE_TYPE)

    def _refusal(self, publication: Publication, kind: str) -> Refusal | None:
        reference = publication.reference
        reserved_for = RECORD_NAMES.get(reference.partition(":")[0])
        if reserved_for and not is_withdrawn(publication):  # it would replace the record
            return Refusal("untrusted", f"{reference} is reserved for {reserved_for}")
        if not publication.signatures:
            return Refusal("unsigned", f"{reference} is not signed")
        if not (self.signers(publication, kind) or self._is_kept(publication)):
            key_ids = ", ".join(signature.key for signature in publication.signatures)
            return Refusal(
                "untrusted",
                f"{reference} is not signed by a key that is trusted for it; signed by {key_ids}",
            )
        floor = self._floor_of(reference)
        if floor is not None and rank(publication) < floor:
            return Refusal(
                "older",
                f"{reference} in version {publication.version} is older than {floor[0]}, "
                "which was accepted before",
            )
        return None

    def _is_kept(self, record: Publication) -> bool:
        return record in self.kept and all(s.key not in self.revoked for s in record.signatures)

    def is_only_kept(self, record: Publication) -> bool:
        """Whether a record is in `kept`, and has no trusted signature."""
        return bool(self.kept) and record in self.kept and not self.signers(record)

    @property
    def trusts_members(self) -> bool:
        """Whether every holder of the fleet key may sign names."""
        return self.member is not None and not self.is_chosen

    @property
    def key_ids(self) -> tuple[KeyId, ...]:
        """The keys that are trusted for at least one name."""
        return tuple(map(KeyId, self._by_id))

    def expiry(self, publication: Publication, now_s: float) -> Refusal | None:
        """Why the name starts no downloads at that unix time; None if it does."""
        if not publication.expires_s or now_s < publication.expires_s:
            return None
        if is_withdrawn(publication):
            return Refusal("expired", f"{publication.reference} was withdrawn by its publisher")
        return Refusal(
            "expired",
            f"{publication.reference} in version {publication.version} expired on "
            f"{datetime.fromtimestamp(min(publication.expires_s, _LAST_S), UTC):%Y-%m-%d}",
        )

    def signers(self, publication: Publication, kind: str = dsse.NAME_TYPE) -> tuple[KeyId, ...]:
        """Keys with a valid signature that are trusted for the name."""
        payload = payload_of(publication)
        if payload is None:
            return ()
        return self._good(publication.signatures, kind, payload, reference=publication.reference)

    def manifest_signers(
        self, signatures: Iterable[Signature], manifest: bytes
    ) -> tuple[KeyId, ...]:
        """Trusted keys with a valid signature of a manifest, for any name."""
        return self._good(signatures, dsse.MANIFEST_TYPE, manifest, reference=None)

    def _good(
        self, signatures: Iterable[Signature], kind: str, payload: bytes, *, reference: str | None
    ) -> tuple[KeyId, ...]:
        found: dict[KeyId, None] = {}
        for signature in signatures:
            for anchor in self._by_id.get(signature.key, ()):
                applies = reference is None or matches(anchor.pattern, reference)
                if applies and self._holds(signature, anchor.key, kind, payload):
                    found[anchor.key.id] = None
        return tuple(found)

    def _holds(self, signature: Signature, key: PublicKey, kind: str, payload: bytes) -> bool:
        cache_key = sha256(key.raw + signature.value + dsse.pae(kind, payload)).digest()
        known = self._checked.get(cache_key)
        if known is None:
            known = dsse.holds(signature, key, kind, payload)
            self._checked[cache_key] = known
        return known

    def trusts(self, key: KeyId, reference: str) -> bool:
        """Whether a key is trusted for a name."""
        return any(matches(anchor.pattern, reference) for anchor in self._by_id.get(key, ()))

    # --- floors ----------------------------------------------------------------------------------

    def floors_of(self, publication: Publication) -> list[Floor]:
        """Floors that accepting this publication raises. They must be saved to disk before a
        download starts, and then be passed to `recall`."""
        version, artifact = rank(publication)
        by_key = self._floors.get(publication.reference, {})
        return [
            Floor(publication.reference, key, version, artifact)
            for key in self.signers(publication)
            if key not in by_key or by_key[key] < (version, artifact)
        ]

    def has_accepted(self, publication: Publication) -> bool:
        """Whether a publication is the floor of its name for some key, trusted or not."""
        return rank(publication) in self._floors.get(publication.reference, {}).values()

    def recall(self, floors: Iterable[Floor]) -> None:
        """Reject everything older than these floors from now on."""
        for floor in floors:
            by_key = self._floors.setdefault(floor.reference, {})
            lowest = (floor.version, floor.artifact)
            by_key[floor.key] = max(lowest, by_key.get(floor.key, lowest))

    def _floor_of(self, reference: str) -> tuple[int, ArtifactId] | None:
        by_key = self._floors.get(reference, {})
        return max((floor for key, floor in by_key.items() if key in self._by_id), default=None)
