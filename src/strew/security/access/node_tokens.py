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
from strew.security.fleet_key import SECRET_BYTES, FleetKey

TOKEN_SALT: Final = "Token-Salt"

REASONS_MAX = 8
"""Records that come with a shared key. A node that has missed more gets them by gossip."""


ID_BYTES = 8
"""A shared key names an evicted machine by this much of its id."""

_Signature = Annotated[bytes, msgspec.Meta(max_length=256)]


class SharedKey(msgspec.Struct, frozen=True):
    """The key that all members share (strew.security.members.key_rotation). `authority` is the pin
    of its maker, and `number` the unix time of the newest eviction in milliseconds. `reasons` are
    the newest records of evictions. No member gives it to the machines in `withheld`.

    Without an `authority` it does not rotate, and `number` only ranks it among others."""

    authority: Annotated[bytes, msgspec.Meta(max_length=PIN_BYTES)]
    number: int
    secret: Annotated[bytes, msgspec.Meta(min_length=SECRET_BYTES, max_length=SECRET_BYTES)]
    reasons: Annotated[tuple[Publication, ...], msgspec.Meta(max_length=REASONS_MAX)] = ()
    withheld: bytes = b""
    signature: _Signature = b""

    def __repr__(self) -> str:
        return f"SharedKey(number={self.number})"

    @property
    def statement(self) -> bytes:
        """What the authority signs."""
        signed = "shared key", self.authority, self.number, self.secret, self.withheld
        return msgspec.json.encode(signed)

    def follows(self, other: SharedKey | None) -> bool:
        """Whether this key replaces another of its authority. An issuer that was restored from a
        backup may have an older one."""
        if other is None:
            return True
        rank = self.number, len(self.withheld), self.secret
        return rank > (other.number, len(other.withheld), other.secret)

    def withholds(self, machine: str) -> bool:
        """Whether the machine with this id was evicted when the key was made."""
        return bytes.fromhex(machine)[:ID_BYTES] in _ids_in(self.withheld)

    @property
    def salt(self) -> str:
        """32 hex digits, which are not secret."""
        return FleetKey(self.secret).proof(b"token salt").hex()[:32]


class ReadTokens(msgspec.Struct, frozen=True, omit_defaults=True):
    """The valid read tokens of one issuer. Trackers that share a database have the same `issuer`.
    `version` changes with the tokens, and with the `shared` key that they are derived with, and is
    empty if there is no such key yet. `made_ms` is higher for a later list."""

    issuer: str = ""
    version: str = ""
    tokens: Annotated[tuple[Record, ...], msgspec.Meta(max_length=TOKENS_MAX)] = ()
    shared: SharedKey | None = None
    made_ms: int = 0
    signature: _Signature = b""

    @property
    def statement(self) -> bytes:
        """What the authority signs."""
        salt = self.shared.salt if self.shared is not None else ""
        signed = "read tokens", self.issuer, self.version, self.made_ms, salt, self.tokens
        return msgspec.json.encode(signed)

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


def withheld_from(machines: Iterable[str], before: SharedKey | None) -> bytes:
    """`SharedKey.withheld` for the machines with these ids, and for those of the key `before`."""
    ids = {bytes.fromhex(machine)[:ID_BYTES] for machine in machines}
    return b"".join(sorted(ids | _ids_in(before.withheld if before is not None else b"")))


def _ids_in(packed: bytes) -> set[bytes]:
    return {packed[at : at + ID_BYTES] for at in range(0, len(packed), ID_BYTES)}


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


def readers_of(records: Iterable[Record], issuer: str, now: float, shared: SharedKey) -> ReadTokens:
    """What members get of an issuer's records."""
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
