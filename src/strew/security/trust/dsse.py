"""DSSE, Dead Simple Signing Envelope 1.0 (https://github.com/secure-systems-lab/dsse).

A signature covers PAE(type, payload), which has the lengths of both, so that one type of payload is
never taken for another. The JSON form is for exchange with other tools. It may have standard or
URL-safe base64, and signatures of other algorithms, which are ignored. After verifying the payload,
use exactly these bytes and do not parse them from elsewhere.
"""

import base64
import binascii
from typing import Annotated

import msgspec

from strew.errors import IntegrityError
from strew.protocol.publication import SIGNATURES_MAX, Signature
from strew.security.trust.anchors import KeyId, PublicKey
from strew.security.trust.keys import SigningKey, verifies

NAME_TYPE = "application/vnd.strew.name+json"
NOTICE_TYPE = "application/vnd.strew.notice+json"
MANIFEST_TYPE = "application/vnd.strew.manifest"


SIGNATURE_BYTES = 64
"""Size of an Ed25519 signature."""


class _Signed(msgspec.Struct, frozen=True):
    sig: str
    keyid: Annotated[str, msgspec.Meta(max_length=128)] = ""


class _Envelope(msgspec.Struct, frozen=True, rename={"kind": "payloadType"}):
    payload: str
    kind: Annotated[str, msgspec.Meta(max_length=255)]
    signatures: Annotated[
        tuple[_Signed, ...], msgspec.Meta(min_length=1, max_length=SIGNATURES_MAX)
    ]


class ParsedEnvelope(msgspec.Struct, frozen=True):
    """A parsed envelope. Nothing is verified yet."""

    kind: str
    payload: bytes
    signatures: tuple[Signature, ...]


_decoder = msgspec.json.Decoder(_Envelope)

_STANDARD = str.maketrans("-_", "+/")


def pae(kind: str, payload: bytes) -> bytes:
    """Pre-authentication encoding: the bytes that are signed."""
    type_bytes = kind.encode()
    return b"DSSEv1 %d %s %d %s" % (len(type_bytes), type_bytes, len(payload), payload)


def sign(key: SigningKey, kind: str, payload: bytes) -> Signature:
    """Sign a payload of this type."""
    return Signature(key.public.id, key.sign(pae(kind, payload)))


def holds(signature: Signature, key: PublicKey, kind: str, payload: bytes) -> bool:
    """Whether the signature is valid for this key, type and payload."""
    return verifies(key, signature.value, pae(kind, payload))


def envelope(kind: str, payload: bytes, signatures: tuple[Signature, ...]) -> bytes:
    """The JSON form of an envelope."""
    signed = tuple(_Signed(_text(signature.value), signature.key) for signature in signatures)
    return msgspec.json.encode(_Envelope(_text(payload), kind, signed))


def open_envelope(body: bytes) -> ParsedEnvelope:
    """Parse the JSON form without verifying signatures. Raises IntegrityError if it is malformed. A
    `keyid` in another format than ours matches no key."""
    try:
        read = _decoder.decode(body)
        payload = _bytes(read.payload)
        signed = [(KeyId(entry.keyid), _bytes(entry.sig)) for entry in read.signatures]
    except (msgspec.DecodeError, UnicodeError, binascii.Error, RecursionError) as error:
        raise IntegrityError(f"bad envelope: {error}") from None
    signatures = tuple(Signature(*entry) for entry in signed if len(entry[1]) == SIGNATURE_BYTES)
    if not signatures:
        raise IntegrityError("bad envelope: no signature has the length of Ed25519's")
    return ParsedEnvelope(read.kind, payload, signatures)


def _text(raw: bytes) -> str:
    return base64.b64encode(raw).decode()


def _bytes(text: str) -> bytes:
    """Decode base64 in either alphabet. Raises ValueError."""
    return base64.b64decode(text.translate(_STANDARD).encode("ascii"), validate=True)
