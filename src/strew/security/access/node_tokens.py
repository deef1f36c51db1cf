"""Read tokens with a scope at nodes, so that a download needs no tracker.

A tracker gives its nodes the records of these tokens, with a *derived* verifier in place of the
real one. Trackers do not accept it, so a member cannot use a token there. It depends on the *salt*,
a public value of the fleet key, so it is useless once that key is replaced. A node names the salt
in its responses, and the holder of a token signs with the same derived verifier.
"""

from __future__ import annotations

import hashlib
import hmac
from collections.abc import Iterable
from typing import Annotated, Final

import msgspec

from strew.content.pattern import matches
from strew.fleet_key import FleetKey
from strew.security.access.reading import Limit
from strew.security.access.tokens import TOKENS_MAX, Record

TOKEN_SALT: Final = "Token-Salt"

DOWNLOADING: Final = frozenset(
    ("resolve", "names", "artifact", "manifest", "envelope", "swarm", "node", "files")
)
"""All that a tracker's token allows at a node, by `op` of strew.security.access.routes."""


class Readers(msgspec.Struct, frozen=True):
    """The valid read tokens with a scope of one tracker. Trackers that share a database have the
    same `issuer`. `version` changes with the tokens, and is empty if there are none."""

    issuer: str = ""
    version: str = ""
    tokens: Annotated[tuple[Record, ...], msgspec.Meta(max_length=TOKENS_MAX)] = ()

    def within(self, limit: Limit) -> Readers:
        """For a node whose certificate is limited: without the patterns of other names."""
        own = [pattern for patterns in limit.patterns for pattern in patterns]

        def overlaps(pattern: str) -> bool:
            return limit.has(pattern) or any(matches(pattern, other) for other in own)

        tokens = tuple(
            msgspec.structs.replace(record, scope=scope)
            for record in self.tokens
            if (scope := ",".join(filter(overlaps, record.scope.split(","))))
        )
        return Readers(self.issuer, self.version, tokens)


def salt_of(key: FleetKey) -> str:
    """32 hex digits, which are not secret."""
    return key.proof(b"token salt").hex()[:32]


def derive(verifier: bytes, salt: str) -> bytes:
    """The verifier of a token at nodes."""
    return hmac.digest(verifier, b"strew node 1" + salt.encode("ascii", "replace"), "sha256")


def readers_of(records: Iterable[Record], issuer: str, salt: str, now: float) -> Readers:
    """What nodes get of a tracker's records."""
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
    digest = hashlib.sha256(msgspec.json.encode((issuer, tokens))).hexdigest()
    return Readers(issuer, digest[:16] if tokens else "", tokens)
