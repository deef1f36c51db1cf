"""Gives the fleet key to a machine with a join token, over a connection that others may read.

    machine -> issuer   id, nonce
    issuer  -> machine  challenge
    machine -> issuer   id, nonce, challenge, proof
    issuer  -> machine  the fleet key, encrypted

    proof     = HMAC(verifier, "proof", id, nonce, challenge)
    encrypted = AES-256-GCM under HMAC(verifier, "seal", id, nonce, challenge)

Neither the token's secret nor the fleet key is sent in the clear. Both sides know the verifier, an
HMAC of the secret (strew.security.access.tokens): the issuer stores it, and the machine computes
it. The secret has 256 random bits, so an eavesdropper cannot guess it. Another process cannot
answer in the issuer's place, because it cannot encrypt. A recorded proof is useless, because the
token is used up before the answer is sent. For the same reason each AES key encrypts once only, so
GCM's nonce may be fixed (NIST SP 800-38D, section 8).

The issuer stores nothing between the two requests: a challenge contains its time and the issuer's
MAC. So nobody can fill the issuer's memory with open challenges.
"""

from __future__ import annotations

import hashlib
import hmac
from typing import Annotated

import msgspec
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from strew.errors import DeniedError

NONCE_BYTES = 32
_RANDOM_BYTES = 16
_MARK_BYTES = 32
CHALLENGE_BYTES = _RANDOM_BYTES + 8 + _MARK_BYTES

CHALLENGE_S = 30.0
"""How long a challenge is valid. Lower: joining over a slow link fails; higher: no benefit."""

WELCOME_BYTES_MAX = 64 << 10
"""A fleet key, and trust anchors of some 60 bytes each."""

TRUST_MAX = 256
"""Maximum number of trust anchors in a welcome."""

_GCM_NONCE = bytes(12)

TokenId = Annotated[str, msgspec.Meta(pattern=r"^[0-9a-f]{16}\Z", max_length=16)]
Nonce = Annotated[bytes, msgspec.Meta(min_length=NONCE_BYTES, max_length=NONCE_BYTES)]
Challenge = Annotated[bytes, msgspec.Meta(min_length=CHALLENGE_BYTES, max_length=CHALLENGE_BYTES)]


class ChallengeRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Body of POST /api/v1/join/challenge; bytes are base64."""

    id: TokenId
    nonce: Nonce


class ChallengeAnswer(msgspec.Struct, frozen=True):
    """The response. Unknown ids get a challenge too."""

    challenge: Challenge


class JoinRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Body of POST /api/v1/join."""

    id: TokenId
    nonce: Nonce
    challenge: Challenge
    proof: Annotated[bytes, msgspec.Meta(min_length=32, max_length=32)]


class JoinAnswer(msgspec.Struct, frozen=True):
    """The response: an encrypted Welcome."""

    sealed: Annotated[bytes, msgspec.Meta(max_length=WELCOME_BYTES_MAX)]


class Welcome(msgspec.Struct, frozen=True):
    """What a machine needs to join. `trust`: public keys of publishers, as text."""

    fleet_key: Annotated[str, msgspec.Meta(pattern=r"^[0-9a-f]{64}\Z")]
    trust: Annotated[tuple[str, ...], msgspec.Meta(max_length=TRUST_MAX)] = ()


_welcome_decoder = msgspec.json.Decoder(Welcome)


class Challenges:
    """Makes and checks challenges, for the issuer. `key` is secret and random, and new at each
    start."""

    def __init__(self, key: bytes) -> None:
        self._key = key

    def make(self, request: ChallengeRequest, now: float, random_bytes: bytes) -> bytes:
        """The challenge for a request. `random_bytes` are 16 random bytes, `now` is a monotonic
        clock."""
        assert len(random_bytes) == _RANDOM_BYTES
        head = random_bytes + int(now * 1000).to_bytes(8, "big")
        return head + self._mark(head, request.id, request.nonce)

    def holds(self, request: JoinRequest, now: float) -> bool:
        """Whether a challenge was made here for this id and nonce, and has not expired."""
        head, mark = request.challenge[:-_MARK_BYTES], request.challenge[-_MARK_BYTES:]
        if not hmac.compare_digest(mark, self._mark(head, request.id, request.nonce)):
            return False
        return 0 <= now - int.from_bytes(head[_RANDOM_BYTES:], "big") / 1000 + 0.001 <= CHALLENGE_S

    def _mark(self, head: bytes, token_id: str, nonce: bytes) -> bytes:
        return _mac(self._key, b"challenge", head, token_id.encode(), nonce)


def prove(verifier: bytes, request: ChallengeRequest, challenge: bytes) -> JoinRequest:
    """Make the second request."""
    proof = _mac(verifier, b"proof", request.id.encode(), request.nonce, challenge)
    return JoinRequest(request.id, request.nonce, challenge, proof)


def proves(verifier: bytes, request: JoinRequest) -> bool:
    """Whether the sender has the token, in constant time."""
    expected = _mac(verifier, b"proof", request.id.encode(), request.nonce, request.challenge)
    return hmac.compare_digest(request.proof, expected)


def seal(verifier: bytes, request: JoinRequest, welcome: Welcome) -> bytes:
    """Encrypt the response. The token must be used up before, so that this happens once."""
    key, context = _key_of(verifier, request)
    return AESGCM(key).encrypt(_GCM_NONCE, msgspec.json.encode(welcome), context)


def unseal(verifier: bytes, request: JoinRequest, sealed: bytes) -> Welcome:
    """Decrypt the response. Raises DeniedError if the process that sent it does not know the
    token."""
    key, context = _key_of(verifier, request)
    try:
        return _welcome_decoder.decode(AESGCM(key).decrypt(_GCM_NONCE, sealed, context))
    except (InvalidTag, ValueError, msgspec.DecodeError):
        raise DeniedError(
            "the process that answered did not issue this join token",
            hint="use the --join address that 'strew token new' printed",
        ) from None


def _key_of(verifier: bytes, request: JoinRequest) -> tuple[bytes, bytes]:
    """The key for a response, and its associated data."""
    key = _mac(verifier, b"seal", request.id.encode(), request.nonce, request.challenge)
    return key, request.id.encode() + request.nonce + request.challenge


def _mac(key: bytes, label: bytes, *parts: bytes) -> bytes:
    mac = hmac.new(key, b"strew join 1", hashlib.sha256)
    for part in (label, *parts):
        mac.update(len(part).to_bytes(8, "big"))
        mac.update(part)
    return mac.digest()
