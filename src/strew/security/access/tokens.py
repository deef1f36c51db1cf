"""Access tokens for users and programs: to publish, view, join a fleet, or manage tokens.

A token is `id.secret`. The id is public: it identifies the record, and appears in logs and lists.
The secret has 256 random bits, or 128 and the *pin*, a digest of the tracker's authority by which
the holder recognises the tracker (strew.security.certificates.authority). Only an HMAC of it is
stored, the *verifier* (RFC 2104, keyed by the secret, over the id). A machine proves its join
token with the verifier (strew.security.access.joining), so the records are secret too. Tokens can
be revoked, expire, and can be limited to some names.

This module has no clock and no random generator: callers pass unix time as `now`, and random bytes.
"""

from __future__ import annotations

import base64
import hashlib
import hmac
import re
from collections.abc import Iterable, Mapping, Sequence
from enum import StrEnum
from typing import TYPE_CHECKING, Annotated, Final, Literal

import msgspec

from strew.content.name_patterns import PATTERN_CHARS_MAX, any_matches, parse_pattern
from strew.errors import DeniedError, NotFoundError, UsageError, quoted
from strew.regexes import regex
from strew.security.fleet_key import Role

if TYPE_CHECKING:
    from strew.protocol.records import Spent

TokenRole = Literal["publish", "admin", "read", "join"]

ROLES: Final[dict[TokenRole, frozenset[Role]]] = {
    "publish": frozenset((Role.READ, Role.PUBLISH)),
    "admin": frozenset((Role.READ, Role.ADMIN)),
    "read": frozenset((Role.READ,)),
}
"""What tokens may do. A join token allows no request: joining has its own protocol."""

ID_BYTES = 8
"""The length of a token's id. Ids must be unique, not secret."""

_PUBLISHES = 0x80
"""This bit of an id's first byte is set for the role publish. It grants nothing, and only spares
other tokens a request. An id in which it is set may still have another role."""

SECRET_BYTES = 32

PIN_BYTES = 16
"""The end of the secret, if the token has a pin. The other 128 bits cannot be guessed either, so
wrong secrets need no rate limit."""

_PINNED = 0x40
"""The mark of a secret that has a pin. The 43 characters of a secret have two bits to spare. They
are 01 if it has a pin, else 00."""

USES_MAX = 100_000

TOKEN_TEXT = regex(r"([0-9a-f]{16})\.([A-Za-z0-9_-]{43})\Z", re.ASCII)

NAME_PATTERN: Final = r"^([A-Za-z0-9][A-Za-z0-9._@-]{0,31})?\Z"
"""The form of a token's name, which must fit into the history (strew.protocol.history_changes)."""

TokenName = Annotated[str, msgspec.Meta(pattern=NAME_PATTERN, max_length=32)]

HOUR_S = 3600.0
DAY_S = 24 * HOUR_S

LIFE_S: Final[dict[TokenRole, float]] = {
    "join": HOUR_S,
    "admin": DAY_S,
    "publish": 30 * DAY_S,
    "read": 365 * DAY_S,
}
"""Default lifetimes. Join tokens are for the machine being set up, admin tokens for a person, the
others for programs. Lower: they expire while in use; higher: a lost token stays valid longer."""

LIFE_MAX_S = 366 * DAY_S
JOIN_LIFE_MAX_S = 7 * DAY_S
"""The longest lifetime of a join token for one machine. It lets in a machine for good, so it
must not be valid for long. One for many machines may last as long as other tokens, because it is
built into their image."""

TOKENS_MAX = 1000
"""Maximum number of valid tokens; more is a mistake in a script. Those of the owners of data
folders do not count, because trackers that were replaced leave theirs in a database."""

ENDED_MAX = 1000
"""Records of ended tokens that are kept, each about 250 bytes. The whole file is written at each
change."""

SCOPE_CHARS_MAX = PATTERN_CHARS_MAX + 2
"""Total length of the patterns in a scope: one with the maximum length, and its tag."""

ENDED_KEPT_S = 7 * DAY_S
"""How long used, revoked and expired tokens are still listed."""

FLEET_KEY_TOKEN: Final = "0" * 16
"""The id of the join token that a fleet key can become (strew.migrations.access). A machine keeps
its id with it. Every machine from before it may have it, so it ends with an eviction of any."""

_DOMAIN = b"strew token 1"

_ED25519 = bytes.fromhex("302a300506032b6570032100")
"""What precedes such a key in the bytes that a pin is the digest of (RFC 8410, section 4)."""


class Fault(StrEnum):
    """Why a credential is rejected. Except for `UNKNOWN`, only callers with the right secret are
    told."""

    UNKNOWN = "unknown"
    EXPIRED = "expired"
    REVOKED = "revoked"
    JOINS = "joins"
    """A join token, which allows no request."""


class Grant(msgspec.Struct, frozen=True):
    """What a credential allows. `by` is the id of a token, or that in a certificate. `kind` is the
    role of a token, or else says what the certificate is. `scope` has the patterns of the names
    that it may read and publish, and is empty for all names."""

    roles: frozenset[Role]
    kind: str
    by: str
    scope: str = ""
    downloads: bool = False
    """Whether it opens the files of artifacts."""

    def may_name(self, reference: str) -> bool:
        """Whether this NAME:TAG is within the scope."""
        return not self.scope or any_matches(self.patterns, reference)

    @property
    def patterns(self) -> tuple[str, ...]:
        """The patterns of the scope."""
        return tuple(self.scope.split(",")) if self.scope else ()


class Record(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What is stored of a token. Times are unix seconds; 0 means never."""

    id: Annotated[str, msgspec.Meta(pattern=r"^[0-9a-f]{16}\Z")]
    role: TokenRole
    verifier: Annotated[bytes, msgspec.Meta(min_length=32, max_length=32)]
    made_s: float
    name: TokenName = ""
    """What people call the token, such as its holder. Several tokens may have one name."""
    made_by: Annotated[str, msgspec.Meta(max_length=16)] = ""
    """The admin token it was made with; empty for the owner's own, and if not recorded."""
    expires_s: float = 0.0
    scope: Annotated[str, msgspec.Meta(max_length=SCOPE_CHARS_MAX)] = ""
    """Patterns of the names that it may publish or read."""
    revoked_s: float = 0.0
    uses: int = 1
    """How many machines a join token lets in."""
    joined: int = 0
    """The highest count of its machines so far; see strew.security.certificates.uses."""
    used_s: float = 0.0
    """When the last machine used the token up."""
    used_from: Annotated[str, msgspec.Meta(max_length=64)] = ""
    pinned: bool = False
    """Whether the token pins an authority."""
    pinned_key: Annotated[bytes, msgspec.Meta(max_length=32)] = b""
    """The Ed25519 key that it pins instead, if any; see `proof_for`."""
    owner: Annotated[str, msgspec.Meta(max_length=32)] = ""
    """The id of the process that has the token in `admin.token`."""
    tracker: bool = False
    """Whether a join token lets in trackers, which get all secrets of the fleet."""
    ephemeral: bool = False
    """Whether a join token lets in instances of an image, which are not expected back."""
    was_shown: bool = False
    """Whether a request has come with the token. This is noted only if an earlier token has the
    same name and role, whose expiry is announced until then."""

    @property
    def is_owners(self) -> bool:
        """Whether the token was made for the owner of a data folder. No other token lasts for
        ever."""
        return self.role == "admin" and not (self.expires_s or self.made_by)

    def merged(self, other: Record | None) -> Record:
        """This record, with what another one of its token has besides: that the token has ended or
        was used since, or has got its owner. No field that is set ever returns to its default."""
        if other is None or other == self or other.verifier != self.verifier:
            return self
        fields = {
            field.name: getattr(other, field.name)
            for field in msgspec.structs.fields(Record)
            if getattr(self, field.name) == field.default
        }
        if other.joined > self.joined:
            fields["joined"] = other.joined
            if not self.used_s:
                fields["used_from"] = other.used_from
        return msgspec.structs.replace(self, **fields)

    def state(self, now: float) -> Literal["live", "used", "revoked", "expired"]:
        """Whether the token is valid, or why not."""
        if self.revoked_s:
            return "revoked"
        if self.used_s:
            return "used"
        return "expired" if 0 < self.expires_s <= now else "live"

    def grant(self, now: float) -> Grant | Fault:
        """What the holder of the token may do now. Monitoring needs no files, so a read token
        downloads only if it has a scope."""
        if self.role == "join":
            return Fault.JOINS
        if (state := self.state(now)) != "live":
            return Fault.REVOKED if state == "revoked" else Fault.EXPIRED
        downloads = self.role == "publish" or bool(self.scope)
        return Grant(ROLES[self.role], self.role, self.id, self.scope, downloads)

    def ended_s(self, now: float) -> float:
        """When the token became invalid; `now` if it is valid."""
        return self.revoked_s or self.used_s or (self.expires_s if self.expires_s else now)


def quota_used(records: Iterable[Record], now: float) -> int:
    """The number of tokens that count towards TOKENS_MAX."""
    return sum(each.state(now) == "live" and not each.is_owners for each in records)


def is_token(text: str) -> bool:
    """Whether a text has the form of a token."""
    return TOKEN_TEXT.match(text) is not None


def parse_token(text: str) -> str:
    """Check a token entered by a user. The UsageError does not contain it."""
    if not is_token(text.strip()):
        raise UsageError(
            f"not a token ({len(text.strip())} characters)",
            hint="'strew token new' prints one: 16 hex digits, a dot, 43 characters",
        )
    return text.strip()


def parse_scope(text: str) -> str:
    """Parse patterns of names, separated by commas. Raises UsageError."""
    scope = ",".join(parse_pattern(pattern.strip()) for pattern in text.split(","))
    if len(scope) > SCOPE_CHARS_MAX:
        raise UsageError(
            f"the scope has {len(scope)} characters; the maximum is {SCOPE_CHARS_MAX}",
            hint="use wider patterns, or several tokens",
        )
    return scope


def check_name(name: str) -> None:
    """Raises UsageError unless a token can have this name. The message does not repeat the name."""
    if not re.match(NAME_PATTERN, name):
        raise UsageError(
            "the name of a token has at most 32 letters, digits and . _ @ -",
            hint="begin it with a letter or digit, as in --name ci-web",
        )


def check_uses(role: TokenRole, uses: int) -> None:
    """Raises UsageError unless a token of this role can have this many uses."""
    if uses != 1 and role != "join":
        raise UsageError(
            f"tokens with role {role} can be used any number of times",
            hint="use --uses with --role join",
        )
    if not 1 <= uses <= USES_MAX:
        raise UsageError(f"--uses must be from 1 to {USES_MAX}, not {uses}")


def _check_for_tracker(role: TokenRole, maker: Record | None) -> None:
    """Check that a token for a tracker may be made. A tracker gets more than an admin token allows.
    So only the token of a tracker's data folder, whose holder can read all that anyway, lets one
    in."""
    if role != "join":
        raise UsageError("only a join token can be for a tracker", hint="use --role join")
    if maker is not None and not maker.is_owners:
        raise DeniedError(
            "an admin token cannot let in a tracker, which gets all secrets of the fleet",
            hint="run this on a tracker's machine, without --token",
        )


def id_of(token: str) -> str:
    """The id of a token, which is its public part."""
    return token.partition(".")[0]


def may_publish(token: str) -> bool:
    """Whether it is worth asking for a certificate with a token."""
    return is_token(token) and bool(int(token[:2], 16) & _PUBLISHES)


def pin_of(token: str) -> bytes:
    """The pin in a token; empty if its issuer has no authority, or if it is no token."""
    if not is_token(token):
        return b""
    raw = base64.urlsafe_b64decode(token.partition(".")[2] + "A")
    return raw[SECRET_BYTES - PIN_BYTES : SECRET_BYTES] if raw[-1] == _PINNED else b""


def verifier_of(token: str) -> bytes:
    """What the issuer stores of a token; 32 bytes."""
    token_id, _, secret = token.partition(".")
    return hmac.new(secret.encode(), _DOMAIN + token_id.encode(), hashlib.sha256).digest()


def proof_for(record: Record, pin: bytes) -> bytes:
    """How the issuer whose authority has a pin proves itself to the holder of a token that pins no
    authority: only those two know the verifier. Empty for any other token."""
    return b"" if record.pinned or not pin else _proof(record.verifier, pin) + record.pinned_key


def is_proved(token: str, pin: bytes, proof: bytes) -> bool:
    """Whether a proof is that of the authority with a pin. None counts for a token that pins an
    authority, or one holder could pose as the issuer to another. No authority has an Ed25519 key,
    so a token with the pin of one pins no authority."""
    mac, key = proof[:SECRET_BYTES], proof[SECRET_BYTES:]
    pins_none = pin_of(token) in (b"", hashlib.sha256(_ED25519 + key).digest()[:PIN_BYTES])
    return pins_none and hmac.compare_digest(mac, _proof(verifier_of(token), pin))


def _proof(verifier: bytes, pin: bytes) -> bytes:
    return hmac.digest(verifier, b"strew authority 1" + pin, "sha256")


class Tokens:
    """The tokens of one process."""

    def __init__(self, records: Iterable[Record] = ()) -> None:
        self._records = {record.id: record for record in records}

    def records(self) -> list[Record]:
        """All records, oldest first."""
        return list(self._records.values())

    def record(self, token_id: str) -> Record | None:
        """The record of a token."""
        return self._records.get(token_id)

    # --- making ----------------------------------------------------------------------------------

    def make(
        self,
        role: TokenRole,
        now: float,
        random_bytes: bytes,
        *,
        name: str = "",
        scope: str = "",
        life_s: float | None = None,
        made_by: str = "",
        uses: int = 1,
        pin: bytes = b"",
        is_owners: bool = False,
        tracker: bool = False,
        ephemeral: bool = False,
    ) -> tuple[Record, str]:
        """Create a token. Returns its record and its text, which is stored nowhere.

        `random_bytes` are ID_BYTES + SECRET_BYTES bytes. With `life_s` of 0 it does not expire.
        No limit applies to the token that `is_owners`, because others are revoked with it.
        UsageError: invalid name, scope, lifetime or uses. DeniedError: too many valid tokens, or
        the token in `made_by` is not valid.
        """
        assert len(random_bytes) == ID_BYTES + SECRET_BYTES
        if scope:
            if role not in ("publish", "read"):
                raise UsageError(
                    f"tokens with role {role} cannot have a scope",
                    hint="use --scope with --role publish or --role read",
                )
            scope = parse_scope(scope)
        check_name(name)
        check_uses(role, uses)
        if ephemeral and (role != "join" or tracker):
            raise UsageError(
                "only a join token for nodes can be ephemeral",
                hint="use --ephemeral with --role join, and without --tracker",
            )
        lasts_s = LIFE_S[role] if life_s is None else life_s
        most_s = JOIN_LIFE_MAX_S if role == "join" and uses == 1 else LIFE_MAX_S
        if not 0 <= lasts_s <= most_s:
            raise UsageError(
                f"tokens with role {role} are valid for at most {most_s / DAY_S:.0f} days",
                hint="use a shorter --for",
            )
        maker = self._records.get(made_by)
        if maker is not None and maker.state(now) != "live":
            raise DeniedError(
                f"token {made_by} has expired or was revoked", hint="ask for another one"
            )
        if tracker:
            _check_for_tracker(role, maker)
        self.forget(now)
        if quota_used(self.records(), now) >= TOKENS_MAX and not is_owners:
            raise DeniedError(
                f"the limit of {TOKENS_MAX} valid tokens is reached",
                hint="revoke some: 'strew token ls' lists them",
            )
        first = random_bytes[0] & ~_PUBLISHES | _PUBLISHES * (role == "publish")
        token_id = f"{first:02x}{random_bytes[1:ID_BYTES].hex()}"
        assert len(pin) in (0, PIN_BYTES)
        secret = random_bytes[ID_BYTES:]
        if pin:
            secret = secret[:-PIN_BYTES] + pin + bytes([_PINNED])
        text = f"{token_id}.{base64.urlsafe_b64encode(secret)[:43].decode()}"
        record = Record(
            id=token_id,
            role=role,
            verifier=verifier_of(text),
            made_s=now,
            name=name,
            made_by=made_by,
            expires_s=now + lasts_s if lasts_s else 0.0,
            scope=scope,
            uses=uses,
            pinned=bool(pin),
            tracker=tracker,
            ephemeral=ephemeral,
        )
        self._records[token_id] = record
        return record, text

    def own(self, token_id: str, owner: str) -> None:
        """Record which process has a token in its `admin.token`."""
        self._records[token_id] = msgspec.structs.replace(self._records[token_id], owner=owner)

    def unused_successors(self) -> set[str]:
        """The ids of the unshown tokens that have the name and role of an earlier one."""
        found, earlier = set[str](), set[tuple[str, str]]()
        for record in sorted(self.records(), key=lambda record: record.made_s):
            if record.name and not record.was_shown and (record.name, record.role) in earlier:
                found.add(record.id)
            earlier.add((record.name, record.role))
        return found

    def note_shown(self, token_id: str) -> None:
        """Record that a request has come with a token."""
        self._records[token_id] = msgspec.structs.replace(self._records[token_id], was_shown=True)

    # --- checking --------------------------------------------------------------------------------

    def check(self, text: str, now: float) -> Grant | Fault:
        """Check a bearer token, in constant time."""
        if not is_token(text):
            return Fault.UNKNOWN
        return self.check_verifier(id_of(text), verifier_of(text), now)

    def check_verifier(self, token_id: str, shown: bytes, now: float) -> Grant | Fault:
        """Check a token by its id and its verifier, in constant time."""
        record = self._records.get(token_id)
        is_right = hmac.compare_digest(shown, record.verifier if record is not None else bytes(32))
        return record.grant(now) if record is not None and is_right else Fault.UNKNOWN

    # --- revoking --------------------------------------------------------------------------------

    def revoke(self, token_id: str, now: float) -> Record:
        """Revoke a token, if it is not revoked yet. Raises NotFoundError."""
        record = self._records.get(token_id)
        if record is None:
            raise NotFoundError(
                f"unknown token {quoted(token_id)}", hint="'strew token ls' lists them"
            )
        if not record.revoked_s:
            record = msgspec.structs.replace(record, revoked_s=now)
            self._records[token_id] = record
        return record

    def made_with(self, token_id: str, now: float, state: str = "live") -> list[Record]:
        """The tokens in a state that were made with this one, directly or indirectly."""
        makers, found = {token_id}, []
        for record in self._records.values():  # oldest first: a token comes after its maker
            if record.made_by in makers:
                makers.add(record.id)
                if record.state(now) == state:
                    found.append(record)
        return found

    def use(self, token_id: str, now: float, source: str) -> None:
        """Count a machine that joined with a token. After the last one it is no longer valid."""
        record = self._records[token_id]
        assert record.role == "join" and record.state(now) == "live"
        joined = record.joined + 1
        self._records[token_id] = msgspec.structs.replace(
            record, joined=joined, used_s=now if joined >= record.uses else 0.0, used_from=source
        )

    def spend(self, token_id: str, spent: Spent, at_s: float, now: float) -> list[Record]:
        """Take over what had happened to a token by `at_s`, and return the tokens that this
        revokes. A revoked one takes along those that were made with it afterwards."""
        record = self._records.get(token_id)
        if record is None:
            return []
        if spent.is_revoked:
            later = [made.id for made in self.made_with(token_id, now) if made.made_s > at_s]
            return [self.revoke(token_id, at_s), *(self.revoke(made, now) for made in later)]
        joined = max(record.joined, spent.joined)
        used_s = record.used_s or (at_s if joined >= record.uses else 0.0)
        self._records[token_id] = msgspec.structs.replace(record, joined=joined, used_s=used_s)
        return []

    def merge(self, others: Sequence[Record], spent: Mapping[str, Spent], now: float) -> list[str]:
        """Take over the tokens of another tracker, and what has happened to them there. Returns the
        ids that this revokes. `spent` is what the fleet knows of them: the other tracker may have
        been off since before a revocation that is no longer listed here."""
        revoked, makers = [], {other.made_by for other in others}
        for other in others:
            known = self._records.get(other.id)
            is_old = now - other.ended_s(now) > ENDED_KEPT_S and other.id not in makers
            if known is None and is_old and other.state(now) != "expired":
                continue
            self._records[other.id] = known.merged(other) if known is not None else other
            if known is None and other.state(now) == "live" and other.id in spent:
                self.spend(other.id, spent[other.id], now, now)
            elif known is not None and other.revoked_s and not known.revoked_s:
                revoked.append(other.id)
        self._trim(now)
        return revoked

    def listed(self, now: float) -> list[Record]:
        """The records that lists show, oldest first: all but those that became invalid long ago.
        Those with which listed ones were made stay: if one turns out to be stolen, the others can
        still be revoked."""
        makers, found = set[str](), []
        for record in reversed(self.records()):  # a token comes before its maker
            if now - record.ended_s(now) <= ENDED_KEPT_S or record.id in makers:
                makers.add(record.made_by)
                found.append(record)
        return found[::-1]

    def forget(self, now: float) -> None:
        """Remove the records that are not listed and were revoked or used, and those beyond
        ENDED_MAX. A token without a record is refused. So one that has only expired stays until
        that limit, as the clock may be wrong."""
        kept = {record.id for record in self.listed(now)}
        for record in reversed(self.records()):
            if record.id in kept or record.state(now) == "expired":
                kept.add(record.made_by)
            else:
                del self._records[record.id]
        self._trim(now)

    def _trim(self, now: float) -> None:
        """Remove the oldest ended records beyond ENDED_MAX. Expired ones go first, because a backup
        or a replica of the database cannot revive them. Makers of valid tokens go last."""
        makers: set[str] = set()
        ended = []
        for record in reversed(self.records()):
            is_live = record.state(now) == "live"
            if is_live or record.id in makers:
                makers.add(record.made_by)
            if not is_live:
                is_expired = 0 < record.expires_s <= now
                ended.append((record.id in makers, not is_expired, record.ended_s(now), record.id))
        for *_, token_id in sorted(ended, reverse=True)[ENDED_MAX:]:
            del self._records[token_id]
