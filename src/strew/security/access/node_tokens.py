"""Read tokens at nodes, so that a download needs no tracker.

An issuer gives the members the records of these tokens, with a *derived* verifier in place of the
real one. A client shows a node only that value, as the *node form* of its token. Trackers do not
accept it, and it gives a member nothing that it lacks. It depends on the *salt*, a public value of
the shared key, so an evicted machine cannot use it. A node names the salt in its responses.
"""

from __future__ import annotations

import base64
import hashlib
import hmac
from collections.abc import Iterable
from typing import Annotated, Final

import msgspec

from strew.content.name_patterns import matches
from strew.fleet_key import SECRET_BYTES, FleetKey
from strew.protocol.publication import Publication
from strew.security.access.reading import Limit
from strew.security.access.tokens import (
    PIN_BYTES,
    TOKENS_MAX,
    Fault,
    Grant,
    Record,
    Tokens,
    id_of,
    verifier_of,
)

TOKEN_SALT: Final = "Token-Salt"

REASONS_MAX = 8
"""Records that come with a shared key. A node that has missed more gets them by gossip."""


class SharedKey(msgspec.Struct, frozen=True):
    """The key that all members share (strew.agent.trust.key_rotation). `authority` is the
    pin of its maker, and `number` the unix time of the newest eviction in milliseconds. `reasons`
    are the newest records of evictions."""

    authority: Annotated[bytes, msgspec.Meta(max_length=PIN_BYTES)]
    number: int
    secret: Annotated[bytes, msgspec.Meta(min_length=SECRET_BYTES, max_length=SECRET_BYTES)]
    reasons: Annotated[tuple[Publication, ...], msgspec.Meta(max_length=REASONS_MAX)] = ()

    def __repr__(self) -> str:
        return f"SharedKey(number={self.number})"

    def follows(self, other: SharedKey | None) -> bool:
        """Whether this key replaces another. A tracker that was restored may have an older one."""
        return other is None or other.authority != self.authority or other.number < self.number

    @property
    def salt(self) -> str:
        """32 hex digits, which are not secret."""
        return FleetKey(self.secret).proof(b"token salt").hex()[:32]


class ReadTokens(msgspec.Struct, frozen=True, omit_defaults=True):
    """The valid read tokens of one issuer. Trackers that share a database have the same `issuer`.
    `version` changes with the tokens, and with the `shared` key that they are derived with, and is
    empty if there is no such key yet."""

    issuer: str = ""
    version: str = ""
    tokens: Annotated[tuple[Record, ...], msgspec.Meta(max_length=TOKENS_MAX)] = ()
    shared: SharedKey | None = None

    def within(self, limit: Limit) -> ReadTokens:
        """This list without the patterns of other names, for a node whose certificate is
        limited."""
        own = [pattern for patterns in limit.patterns for pattern in patterns]

        def overlaps(pattern: str) -> bool:
            return limit.has(pattern) or any(matches(pattern, other) for other in own)

        tokens = tuple(
            msgspec.structs.replace(record, scope=scope)
            for record in self.tokens
            if (scope := ",".join(filter(overlaps, record.scope.split(","))))
        )
        return msgspec.structs.replace(self, tokens=tokens)


def derive(verifier: bytes, salt: str) -> bytes:
    """The verifier of a token at nodes."""
    return hmac.digest(verifier, b"strew node 1" + salt.encode("ascii", "replace"), "sha256")


def node_form(token: str, salt: str) -> str:
    """What the holder of a read token shows to a node that has named this salt."""
    derived = base64.urlsafe_b64encode(derive(verifier_of(token), salt))
    return f"{id_of(token)}.{derived[:43].decode()}"


def check_at_node(readers: Tokens, token: str, salt: str, now: float) -> Grant | Fault:
    """Check a text with the form of a token, which is a read token or its node form."""
    token_id, _, secret = token.partition(".")
    found = readers.check_verifier(token_id, base64.urlsafe_b64decode(secret + "="), now)
    if found is not Fault.UNKNOWN:
        return found
    return readers.check_verifier(token_id, derive(verifier_of(token), salt), now)


def readers_of(
    records: Iterable[Record], issuer: str, now: float, shared: SharedKey | None
) -> ReadTokens:
    """What members get of an issuer's records."""
    if shared is None:
        return ReadTokens(issuer)
    salt = shared.salt
    tokens = tuple(
        Record(
            id=record.id,
            role="read",
            verifier=derive(record.verifier, salt),
            made_s=0.0,
            expires_s=record.expires_s,
            scope=record.scope,
        )
        for record in records
        if record.role == "read" and record.state(now) == "live"
    )
    digest = hashlib.sha256(msgspec.json.encode((issuer, tokens, salt))).hexdigest()
    return ReadTokens(issuer, digest[:16], tokens, shared)
