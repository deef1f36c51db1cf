"""Gives a certificate to a machine with a join token, over a connection that it cannot verify yet.

    machine -> issuer   id, nonce
    issuer  -> machine  challenge
    machine -> issuer   id, nonce, challenge, proof, certificate request
    issuer  -> machine  a welcome with the certificate, encrypted and signed

    proof     = HMAC(verifier, "proof", id, nonce, challenge, certificate request)
    encrypted = AES-256-GCM under HMAC(verifier, "seal", id, nonce, challenge)

The token's secret is never sent. Both sides know the verifier, an
HMAC of the secret (strew.security.access.tokens): the issuer stores it, and the machine computes
it. The secret has at least 128 random bits, so an eavesdropper cannot guess it. Another process
cannot answer in the issuer's place, because it cannot encrypt. A recorded proof is useless, because
the issuer takes each challenge once. For the same reason each AES key encrypts once only, so GCM's
nonce may be fixed (NIST SP 800-38D, section 8).

The issuer stores nothing between the two requests: a challenge contains its time and the issuer's
MAC. So nobody can fill the issuer's memory with open challenges.

Many machines may have one token, so the answer is also signed by the authority, which the token
pins. A *renewal* has no secret in it: the request is signed by the key of the earlier certificate.
"""

from __future__ import annotations

import hashlib
import hmac
from typing import Annotated

import msgspec
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from strew.errors import DeniedError
from strew.limits.bounded import BoundedMap
from strew.protocol.messages import ZoneText

NONCE_BYTES = 32
_RANDOM_BYTES = 16
_MARK_BYTES = 32
CHALLENGE_BYTES = _RANDOM_BYTES + 8 + _MARK_BYTES

CHALLENGE_S = 30.0
"""How long a challenge is valid. Lower: joining over a slow link fails; higher: no benefit."""

WELCOME_BYTES_MAX = 64 << 10
"""The longest welcome. It has certificates, and trust anchors of some 60 bytes each."""

TRUST_MAX = 256
"""Maximum number of trust anchors in a welcome."""

TAKEN_MAX = 50_000
"""Challenges remembered after a right proof: more than a tracker answers within CHALLENGE_S."""

NOT_ENROLLED = "this certificate was not enrolled here"
"""What an issuer says to a machine that it does not know."""

COPY_HELD_S = 20.0
"""How long a tracker keeps the request of another one waiting for a change."""

COPY_BYTES_MAX = 8 << 20

_GCM_NONCE = bytes(12)

TokenId = Annotated[str, msgspec.Meta(pattern=r"^[0-9a-f]{16}\Z", max_length=16)]
Pem = Annotated[str, msgspec.Meta(max_length=4096)]
Lineage = Annotated[str, msgspec.Meta(max_length=16_384)]
NodeId = Annotated[str, msgspec.Meta(pattern=r"^[0-9a-f]{32}\Z", max_length=32)]
Anchors = Annotated[tuple[str, ...], msgspec.Meta(max_length=TRUST_MAX)]
Signature = Annotated[bytes, msgspec.Meta(max_length=256)]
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
    """The proof of a token."""

    id: TokenId
    nonce: Nonce
    challenge: Challenge
    proof: Annotated[bytes, msgspec.Meta(min_length=32, max_length=32)]


class Machine(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """What a machine wants certified. `request` is PKCS #10 in PEM."""

    node: NodeId
    zone: ZoneText
    request: Pem

    @property
    def covered(self) -> bytes:
        """These fields as the bytes that the proof covers."""
        return f"{self.node} {self.zone} {self.request}".encode()


class EnrolRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Body of POST /api/v1/enrolments."""

    join: JoinRequest
    machine: Machine


class EnrolAnswer(msgspec.Struct, frozen=True):
    """The response: an encrypted Welcome, and the authority's signature of it."""

    sealed: Annotated[bytes, msgspec.Meta(max_length=WELCOME_BYTES_MAX)]
    signature: Signature


class RenewRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Body of POST /api/v1/renewals: a certificate, and a request signed by its key. The
    certificate is empty if its file was lost."""

    certificate: Pem
    request: Pem


class RenewAnswer(msgspec.Struct, frozen=True, omit_defaults=True):
    """The response: the next certificate, or the same while it is young, with its authority and
    that one's lineage (strew.security.certificates.authority). `trust` is as in a Welcome, and
    `signature` is the authority's; see `renewal_statement`."""

    certificate: Pem
    authority: Pem
    signature: Signature
    lineage: Lineage = ""
    trust: Anchors = ()


class Cursor(msgspec.Struct, frozen=True):
    """How much a tracker has of another one: in this `run` of it, all up to a `revision`, and the
    enrolled machines up to a `serial`."""

    run: Annotated[str, msgspec.Meta(max_length=16)] = ""
    revision: int = -1
    serial: int = 0


class FellowRequest(msgspec.Struct, frozen=True):
    """Body of POST /api/v1/fellows; see strew.security.certificates.copying. With `use`, a tracker
    asks for one use of a join token."""

    node: NodeId
    request: Pem
    nonce: Nonce
    cursor: Cursor
    signature: Signature
    proof: Signature = b""
    use: Annotated[bytes, msgspec.Meta(max_length=4096)] = b""


class FellowAnswer(msgspec.Struct, frozen=True):
    """The response: a one-time public key, the encrypted copy, and the authority's signature."""

    public: Signature
    sealed: Annotated[bytes, msgspec.Meta(max_length=COPY_BYTES_MAX)]
    signature: Signature


class Welcome(msgspec.Struct, frozen=True, omit_defaults=True):
    """What a machine needs to join: the certificates of the authority and of the machine, and the
    keys to `trust`, as text. The first of these is the issuer's own."""

    authority: Pem
    certificate: Pem
    trust: Anchors = ()
    lineage: Lineage = ""
    proof: Signature = b""
    """See strew.security.access.tokens.proof_for."""

    @property
    def chain(self) -> bytes:
        """The certificate of the machine, and the lineage of its authority."""
        return (self.certificate + self.lineage).encode()


_welcome_decoder = msgspec.json.Decoder(Welcome)


class Challenges:
    """Makes and checks challenges, for the issuer. `key` is secret and random, and new at each
    start."""

    def __init__(self, key: bytes) -> None:
        self._key = key
        self._taken: BoundedMap[bytes, None] = BoundedMap(TAKEN_MAX)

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

    def take(self, request: JoinRequest, now: float) -> bool:
        """Whether a challenge holds and comes for the first time. Check the proof before."""
        head = request.challenge[:_RANDOM_BYTES]
        if head in self._taken or not self.holds(request, now):
            return False
        self._taken[head] = None
        return True

    def _mark(self, head: bytes, token_id: str, nonce: bytes) -> bytes:
        return _mac(self._key, b"challenge", head, token_id.encode(), nonce)


def prove(
    verifier: bytes, request: ChallengeRequest, challenge: bytes, covered: bytes
) -> JoinRequest:
    """Make the second request. The proof also covers `covered`."""
    proof = _proof(verifier, request.id, request.nonce, challenge, covered)
    return JoinRequest(request.id, request.nonce, challenge, proof)


def proves(verifier: bytes, request: JoinRequest, covered: bytes) -> bool:
    """Whether the sender has the token, in constant time."""
    expected = _proof(verifier, request.id, request.nonce, request.challenge, covered)
    return hmac.compare_digest(request.proof, expected)


def _proof(verifier: bytes, token_id: str, nonce: bytes, challenge: bytes, covered: bytes) -> bytes:
    return _mac(verifier, b"proof", token_id.encode(), nonce, challenge, covered)


def statement_of(request: JoinRequest, sealed: bytes) -> bytes:
    """What the authority signs of its answer to one request."""
    return b"welcome" + request.nonce + request.challenge + sealed


def renewal_statement(request: RenewRequest, trust: tuple[str, ...]) -> bytes:
    """What the authority signs of its answer to a renewal. No two requests are alike, because their
    signatures are random."""
    return b"renewal" + msgspec.json.encode((request.request, trust))


def encrypt_welcome(verifier: bytes, request: JoinRequest, welcome: Welcome) -> bytes:
    """Encrypt the response. The challenge must be taken before, so that this happens once."""
    key, context = _key_of(verifier, request)
    return AESGCM(key).encrypt(_GCM_NONCE, msgspec.json.encode(welcome), context)


def decrypt_welcome(verifier: bytes, request: JoinRequest, sealed: bytes) -> Welcome:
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
