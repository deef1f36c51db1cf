"""How one tracker gives another all that it needs to carry the fleet alone.

    tracker -> fellow   its id, a certificate request, a nonce and a cursor, signed with its own key
    fellow  -> tracker  a one-time public key, and the encrypted `Copy`, signed by the authority

The copy is encrypted with AES-256-GCM, under a key that follows from the one-time key and the
tracker's own (ECDH on P-256, then HKDF, RFC 5869). So only the machine that the fellow has in its
list can read it, and a tracker that was evicted gets no new authority although it has the old one.
Neither side needs a valid certificate or a right clock.
"""

from __future__ import annotations

import secrets
from typing import Annotated

import msgspec
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from strew.errors import DeniedError, ProtocolError
from strew.security.access.joining import NONCE_BYTES, Cursor, FellowAnswer, FellowRequest
from strew.security.access.tokens import Record
from strew.security.certificates.authority import (
    Applicant,
    Authority,
    applicant_in,
    is_signed_by,
    request_of,
)
from strew.security.certificates.holders import Holder
from strew.security.certificates.parsing import UNREADABLE
from strew.security.certificates.uses import TokenUse

HOLDERS_AT_ONCE = 5000
"""Machines in one copy, about 1 MB. The next request brings the next ones."""

_GCM_NONCE = bytes(12)
"""The nonce for AES-GCM. It can be fixed, because each key encrypts only once."""


class Copy(msgspec.Struct, frozen=True):
    """What has changed after the cursor of a request. `authority` and `signing_key` are in PEM.
    `tokens` are all of them, and `is_whole` says that no further `holders` are waiting."""

    node: str
    cursor: Cursor
    authority: bytes
    signing_key: bytes
    tokens: tuple[Record, ...] = ()
    holders: Annotated[tuple[Holder, ...], msgspec.Meta(max_length=HOLDERS_AT_ONCE)] = ()
    is_whole: bool = True
    use: int | None = None
    """The number of the granted use. The answer to such a request has only the one token."""

    def __repr__(self) -> str:
        return f"Copy({self.node})"


_copy_decoder = msgspec.json.Decoder(Copy)


def request_copy(
    node: str, key: bytes, cursor: Cursor, authority: Authority | None, use: TokenUse | None = None
) -> FellowRequest:
    """Make the request of the tracker with this private key in PEM. With an `authority`, it also
    proves that it has the key of that."""
    nonce = secrets.token_bytes(NONCE_BYTES)
    wanted = msgspec.json.encode(use) if use is not None else b""
    asked = FellowRequest(node, request_of(key).decode(), nonce, cursor, b"", use=wanted)
    signature = _private(key).sign(_statement(asked), ec.ECDSA(hashes.SHA256()))
    proof = authority.sign(_statement(asked)) if authority is not None else b""
    return msgspec.structs.replace(asked, signature=signature, proof=proof)


def applicant_of(asked: FellowRequest) -> Applicant:
    """Who has signed a request. Raises DeniedError or UsageError."""
    applicant = applicant_in(asked.request.encode())
    try:
        if not isinstance(applicant.public, ec.EllipticCurvePublicKey):
            raise ValueError("no key of a tracker")
        applicant.public.verify(asked.signature, _statement(asked), ec.ECDSA(hashes.SHA256()))
    except UNREADABLE:
        raise DeniedError("the request is not signed by its key") from None
    return applicant


def proves_authority(asked: FellowRequest, authority: Authority) -> bool:
    """Whether the sender of a request has the key of this authority."""
    return is_signed_by(authority.certificate, _statement(asked), asked.proof)


def encrypt_copy(
    asked: FellowRequest, applicant: Applicant, authority: Authority, copy: Copy
) -> FellowAnswer:
    """Encrypt a copy for the sender of a request, and sign it."""
    assert isinstance(applicant.public, ec.EllipticCurvePublicKey)
    once = ec.generate_private_key(applicant.public.curve)
    public = once.public_key().public_bytes(
        serialization.Encoding.X962, serialization.PublicFormat.UncompressedPoint
    )
    cipher = _cipher(once.exchange(ec.ECDH(), applicant.public), asked)
    sealed = cipher.encrypt(_GCM_NONCE, msgspec.json.encode(copy), public)
    return FellowAnswer(public, sealed, authority.sign(b"copy" + asked.nonce + public + sealed))


def open_copy(asked: FellowRequest, key: bytes, answer: FellowAnswer) -> Copy:
    """Decrypt a copy. Its sender is not checked yet: see `is_from`. Raises ProtocolError."""
    private = _private(key)
    try:
        once = ec.EllipticCurvePublicKey.from_encoded_point(private.curve, answer.public)
        cipher = _cipher(private.exchange(ec.ECDH(), once), asked)
        return _copy_decoder.decode(cipher.decrypt(_GCM_NONCE, answer.sealed, answer.public))
    except (InvalidTag, msgspec.DecodeError, *UNREADABLE):
        raise ProtocolError("the answer of the other tracker cannot be read") from None


def is_from(asked: FellowRequest, answer: FellowAnswer, authority: Authority) -> bool:
    """Whether an authority has signed the answer to this request."""
    statement = b"copy" + asked.nonce + answer.public + answer.sealed
    return is_signed_by(authority.certificate, statement, answer.signature)


def _statement(asked: FellowRequest) -> bytes:
    said = asked.node, asked.request, asked.nonce, asked.cursor
    return b"strew copy 1\0" + msgspec.json.encode(said) + asked.use


def _cipher(shared: bytes, asked: FellowRequest) -> AESGCM:
    return AESGCM(HKDF(hashes.SHA256(), 32, asked.nonce, b"strew copy 1").derive(shared))


def _private(key: bytes) -> ec.EllipticCurvePrivateKey:
    private = serialization.load_pem_private_key(key, None)
    assert isinstance(private, ec.EllipticCurvePrivateKey), "strew makes the keys of machines"
    return private
