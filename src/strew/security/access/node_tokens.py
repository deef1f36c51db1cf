"""Read tokens with a scope at nodes, so that a download needs no tracker.

A tracker gives its nodes the records of these tokens, with a *derived* verifier in place of the
real one. Trackers do not accept it, so a member cannot use a token there. It depends on the *salt*,
a public value of the fleet key, so it is useless once that key is replaced. In a locked fleet it
follows the shared key instead, which rotates at each eviction, and comes with the records. A node
names the salt in its responses, and the holder of a token signs with the same derived verifier.
"""

from __future__ import annotations

import hashlib
import hmac
from collections.abc import Iterable
from typing import Annotated, Final

import msgspec

from strew.content.name_patterns import matches
from strew.fleet_key import SECRET_BYTES, FleetKey
from strew.protocol.publication import Publication
from strew.security.access.reading import Limit
from strew.security.access.tokens import PIN_BYTES, TOKENS_MAX, Record

TOKEN_SALT: Final = "Token-Salt"

DOWNLOADING: Final = frozenset(
    ("resolve", "names", "artifact", "manifest", "envelope", "swarm", "node", "files", "fleet-key")
)
"""All that a tracker's token allows at a node, by `op` of strew.security.access.routes."""


REASONS_MAX = 8
"""Records that come with a shared key. A node that has missed more gets them by gossip."""


class SharedKey(msgspec.Struct, frozen=True):
    """The key of a locked fleet that rotates (strew.agent.trust.key_rotation). `authority` is the
    pin of its maker, and `number` the unix time of the newest eviction in milliseconds. `reasons`
    are the newest records of evictions and of the lock."""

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
        return salt_of(FleetKey(self.secret))


class ReadTokens(msgspec.Struct, frozen=True, omit_defaults=True):
    """The valid read tokens with a scope of one tracker. Trackers that share a database have the
    same `issuer`. `version` changes with the tokens, and with the `shared` key that they are
    derived with, and is empty if there is neither."""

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


def salt_of(key: FleetKey) -> str:
    """The salt of a key: 32 hex digits, which are not secret."""
    return key.proof(b"token salt").hex()[:32]


def derive(verifier: bytes, salt: str) -> bytes:
    """The verifier of a token at nodes."""
    return hmac.digest(verifier, b"strew node 1" + salt.encode("ascii", "replace"), "sha256")


def readers_of(
    records: Iterable[Record], issuer: str, salt: str, now: float, shared: SharedKey | None = None
) -> ReadTokens:
    """What nodes get of a tracker's records. `salt` is that of the fleet key."""
    salt = shared.salt if shared is not None else salt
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
        if record.role == "read" and record.scope and record.state(now) == "live"
    )
    digest = hashlib.sha256(
        msgspec.json.encode((issuer, tokens, *[salt] * bool(shared)))
    ).hexdigest()
    return ReadTokens(issuer, digest[:16] if tokens or shared else "", tokens, shared)
