"""Signed requests: authentication over plain HTTP without sending a secret.

A bearer token can be copied from the network and used. A signature (HTTP Message Signatures, RFC
9421, with HMAC-SHA256) is valid for one request only: it covers the method, the target and the
body. Its nonce comes from the server, in the header `Replay-Nonce` (RFC 8555) of every response, so
clocks do not matter. A nonce is valid for one to two minutes, and each signature is accepted once.
Nonces are random and new at each start, so a recorded request does not work after a restart.

There is one format, without negotiation:

    Content-Digest: sha-256=:BASE64:
    Signature-Input: strew=("@method" "@request-target" "content-digest");keyid="ID";nonce="N.R"
    Signature: strew=:BASE64:

N is the server's nonce. R is 16 random bytes in hex, which make equal requests different.
"""

from __future__ import annotations

import base64
import hashlib
import hmac
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from enum import Enum
from typing import Final, NamedTuple

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from strew.errors import DeniedError
from strew.fleet_key import LETTER, FleetKey, Role
from strew.security.access.tokens import id_of, verifier_of

REPLAY_NONCE: Final = "Replay-Nonce"
CONTENT_DIGEST: Final = "Content-Digest"
SIGNATURE_INPUT: Final = "Signature-Input"
SIGNATURE: Final = "Signature"

NONCE_S = 60.0
"""A nonce is valid for at least this long, and at most twice as long. Lower: nodes that announce
every 30 s need an extra request each time; higher: whoever can delay a request can deliver it
later, and more signatures are remembered."""

NONCE_USED_S = 0.75 * NONCE_S
"""A client gets a new nonce when its own is older."""

SEEN_MAX = 200_000
"""Signatures remembered per nonce, 0.1 kB each. Above this a new nonce begins early. Lower: on a
busy tracker clients must repeat requests more often; higher: memory."""

RANDOM_BYTES = 16

_COVERED = '("@method" "@request-target" "content-digest")'
_INPUT = re.compile(
    rf"strew=({re.escape(_COVERED)}"
    r';keyid="([0-9a-z]{1,16})";nonce="([0-9a-f]{32})\.[0-9a-f]{32}")',
    re.ASCII,
)
_DIGEST = re.compile(r"sha-256=:([A-Za-z0-9+/]{43}=):", re.ASCII)
_MAC = re.compile(r"strew=:([A-Za-z0-9+/]{43}=):", re.ASCII)
_GCM_NONCE = bytes(12)


@dataclass(frozen=True, slots=True)
class RequestKey:
    """A key for signing requests. `id` is public: the letter of a role, or the id of a token."""

    id: str
    secret: bytes = field(repr=False)

    @classmethod
    def from_fleet_key(cls, key: FleetKey, role: Role) -> RequestKey:
        """The key of all members for a role. It cannot be derived from the role's bearer token."""
        return cls(LETTER[role], key.request_secret(role))

    @classmethod
    def from_token(cls, token: str) -> RequestKey:
        """The key for an access token."""
        return cls(id_of(token), verifier_of(token))


class Signed(NamedTuple):
    """The headers of a signed request, not verified yet."""

    key_id: str
    nonce: str
    digest: bytes
    """SHA-256 of the body."""
    mac: bytes
    base: bytes

    def proves(self, secret: bytes) -> bool:
        """Whether the request was signed with this secret, in constant time."""
        return hmac.compare_digest(self.mac, _mac(secret, self.base))


def sign(
    key: RequestKey, method: str, target: str, body: bytes, nonce: str, random_bytes: bytes
) -> dict[str, str]:
    """Headers for a signed request. `target` is path and query as sent, `nonce` the server's,
    `random_bytes` are RANDOM_BYTES random bytes."""
    assert len(random_bytes) == RANDOM_BYTES
    digest = f"sha-256=:{_text(hashlib.sha256(body).digest())}:"
    params = f'{_COVERED};keyid="{key.id}";nonce="{nonce}.{random_bytes.hex()}"'
    mac = _mac(key.secret, _base(method, target, digest, params))
    return {
        CONTENT_DIGEST: digest,
        SIGNATURE_INPUT: f"strew={params}",
        SIGNATURE: f"strew=:{_text(mac)}:",
    }


def read(method: str, target: str, headers: Mapping[str, str]) -> Signed | None:
    """Parse the headers of a signed request; None if they are malformed."""
    params = _INPUT.fullmatch(headers.get(SIGNATURE_INPUT, ""))
    digest = _DIGEST.fullmatch(headers.get(CONTENT_DIGEST, ""))
    mac = _MAC.fullmatch(headers.get(SIGNATURE, ""))
    if params is None or digest is None or mac is None:
        return None
    base = _base(method, target, digest[0], params[1])
    return Signed(params[2], params[3], base64.b64decode(digest[1]), base64.b64decode(mac[1]), base)


class Freshness(Enum):
    """Whether the nonce of a signed request is valid."""

    FRESH = "fresh"
    STALE = "stale"
    REPEATED = "repeated"


class _Period:
    """The time in which clients get one nonce."""

    def __init__(self, nonce: str, since_s: float) -> None:
        self.nonce = nonce
        self.since_s = since_s
        self.seen: set[bytes] = set()


class Nonces:
    """The nonces of a server, and the signatures received with them. `draw` returns 32 random hex
    digits; `now` is a monotonic clock in seconds."""

    def __init__(self, draw: Callable[[], str], now: float) -> None:
        self._draw = draw
        self._periods = [_Period(draw(), now)]

    def current(self, now: float) -> str:
        """The nonce for new requests."""
        last = self._periods[-1]
        if now - last.since_s >= NONCE_S or len(last.seen) >= SEEN_MAX:
            self._periods = [last, _Period(self._draw(), now)]
        return self._periods[-1].nonce

    def take(self, signed: Signed, now: float) -> Freshness:
        """Check the nonce of a request whose signature is valid, and remember the signature."""
        self.current(now)
        for period in self._periods:
            if period.nonce == signed.nonce and now - period.since_s < 2 * NONCE_S:
                if signed.mac in period.seen:
                    return Freshness.REPEATED
                period.seen.add(signed.mac)
                return Freshness.FRESH
        return Freshness.STALE


def encrypt_secret(secret: bytes, mac: bytes, text: str) -> bytes:
    """Encrypt a secret in the response to a signed request. Each signature is accepted once and has
    its own AES key, so GCM's nonce may be fixed."""
    return AESGCM(_encryption_key(secret, mac)).encrypt(_GCM_NONCE, text.encode(), None)


def decrypt_secret(key: RequestKey, headers: Mapping[str, str], sealed: bytes) -> str:
    """Decrypt the response to a request with these headers. Raises DeniedError if the process that
    sent it does not know the key."""
    mac = _MAC.fullmatch(headers.get(SIGNATURE, ""))
    try:
        opened = AESGCM(_encryption_key(key.secret, base64.b64decode(mac[1] if mac else "")))
        return opened.decrypt(_GCM_NONCE, sealed, None).decode()
    except (InvalidTag, ValueError):
        raise DeniedError(
            "the response is not from the process that issued this token",
            hint="check the address, and whether a proxy changes responses",
        ) from None


def _base(method: str, target: str, digest: str, params: str) -> bytes:
    """The signature base of RFC 9421, section 2.5."""
    return (
        f'"@method": {method}\n"@request-target": {target}\n"content-digest": {digest}\n'
        f'"@signature-params": {params}'
    ).encode("utf-8", "surrogatepass")


def _mac(secret: bytes, base: bytes) -> bytes:
    return hmac.digest(secret, base, "sha256")


def _encryption_key(secret: bytes, mac: bytes) -> bytes:
    return hmac.digest(secret, b"strew answer 1" + mac, "sha256")


def _text(raw: bytes) -> str:
    return base64.b64encode(raw).decode()
