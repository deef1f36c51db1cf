"""Signs names and manifests with the keys of a process."""

from collections.abc import Sequence

import msgspec

from strew.content.manifest import Manifest
from strew.protocol.publication import SIGNATURES_MAX, TAKEN_BACK_S, Publication, Signature
from strew.security.trust import dsse
from strew.security.trust.anchors import PublicKey
from strew.security.trust.keys import SigningKey
from strew.security.trust.notice import NOTICE_LIFE_S
from strew.security.trust.record import payload_of, signed

RENEWED_BELOW = 0.5
"""Remaining share of its lifetime below which a tracker signs a name again. Higher: more renewals;
lower: a tracker that is off, or cannot write, has less time before the name expires."""


class Signatory:
    """Signs with all keys of a process. `life_s`: lifetime of names."""

    def __init__(self, keys: Sequence[SigningKey], life_s: float) -> None:
        self._keys = tuple(keys)
        self.life_s = life_s

    @property
    def keys(self) -> tuple[PublicKey, ...]:
        """The public keys."""
        return tuple(key.public for key in self._keys)

    def sign(self, publication: Publication, now_s: float) -> Publication:
        """Replace all signatures by those of this process, valid from `now_s` (unix time) for the
        lifetime of names."""
        if not self._keys:
            return publication
        return signed(publication, self._keys, now_s + self.life_s)

    def sign_withdrawal(self, withdrawal: Publication) -> Publication:
        """Sign a withdrawal, which never expires."""
        return signed(withdrawal, self._keys, TAKEN_BACK_S)

    def sign_notice(
        self, reference: str, manifest: Manifest, version: int, now_s: float
    ) -> Publication:
        """The notice that an artifact is about to be published (strew.security.trust.notice)."""
        notice = Publication(
            reference=reference,
            artifact=manifest.id,
            version=version,
            size_bytes=manifest.size_bytes,
            chunk_count=manifest.chunk_count,
            published_s=now_s,
            name=manifest.name,
        )
        return signed(notice, self._keys, now_s + NOTICE_LIFE_S, dsse.NOTICE_TYPE)

    def countersign(self, publication: Publication) -> Publication:
        """Add the signatures of this process to a record of another one, if there is room."""
        payload = payload_of(publication)
        if payload is None:
            return publication
        own = [dsse.sign(key, dsse.NAME_TYPE, payload) for key in self._keys]
        signatures = tuple(dict.fromkeys((*publication.signatures, *own)))
        if len(signatures) > SIGNATURES_MAX:
            return publication
        return msgspec.structs.replace(publication, signatures=signatures)

    def sign_manifest(self, manifest: bytes) -> tuple[Signature, ...]:
        """Sign the exact bytes of a manifest."""
        return tuple(dsse.sign(key, dsse.MANIFEST_TYPE, manifest) for key in self._keys)

    def vouches(self, publication: Publication) -> bool:
        """Whether one of these keys signed the publication. Ed25519 is deterministic."""
        payload = payload_of(publication)
        return payload is not None and any(
            dsse.sign(key, dsse.NAME_TYPE, payload) in publication.signatures for key in self._keys
        )

    def signed_first(self, publication: Publication) -> bool:
        """Whether the first signature of a publication was made with one of these keys. That is the
        publisher's: the member key and other trackers add theirs after it."""
        payload, first = payload_of(publication), publication.signatures[:1]
        return payload is not None and any(
            signature.key == key.public.id and signature == dsse.sign(key, dsse.NAME_TYPE, payload)
            for signature in first
            for key in self._keys
        )

    def is_current(self, publication: Publication, now_s: float) -> bool:
        """Whether a name needs no new signature: it is signed by all keys, and expires late
        enough."""
        signers = {signature.key for signature in publication.signatures}
        left_s = publication.expires_s - now_s if publication.expires_s else self.life_s
        has_time = not self._keys or left_s > RENEWED_BELOW * self.life_s
        return has_time and signers >= {key.public.id for key in self._keys}


UNSIGNED = Signatory((), 0.0)
"""Signs nothing; for simulations, and processes that do not publish."""
