"""Ed25519 keys (RFC 8032) for signing and verifying.

A public key is written as `ed25519:` and 43 characters of base64url; its id is the first 16 hex
digits of its SHA-256. A private key is a file as written by `openssl genpkey -algorithm ed25519`:
PKCS#8 (RFC 8410) in PEM. For truncated keys, `cryptography` raises InternalError. Its module for
PEM takes long to import, so it is imported only where a key file is read or written.
"""

import base64
import contextlib
import re
from dataclasses import dataclass, field
from functools import cached_property
from hashlib import sha256
from typing import NewType

from cryptography.exceptions import InternalError, InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey

from strew.errors import ConfigurationError, UsageError, quoted
from strew.fleet_key import FleetKey

KeyId = NewType("KeyId", str)
"""16 lower case hex digits, for finding a key. Not a proof."""

KEY_BYTES = 32
PREFIX = "ed25519:"
KEY_ID_CHARS = 16

_TEXT = re.compile(r"ed25519:[A-Za-z0-9_-]{43}", re.ASCII)
_ID = re.compile(r"[0-9a-f]{16}", re.ASCII)


@dataclass(frozen=True)
class PublicKey:
    """An Ed25519 public key; equal if the bytes are."""

    raw: bytes

    @classmethod
    def parse(cls, text: str) -> "PublicKey":
        """Parse the text form. Raises UsageError."""
        raw = b""
        if _TEXT.fullmatch(text):
            raw = base64.urlsafe_b64decode(text.removeprefix(PREFIX) + "=")
        key = cls(raw)
        if (
            len(raw) != KEY_BYTES or key.text != text
        ):  # 43 characters encode two more bits than a key has
            raise UsageError(
                f"{quoted(text)} is not a public key: they consist of ed25519: and 43 characters",
                hint="'strew key show FILE' prints that of a key file, 'strew serve' its own",
            )
        return key

    @classmethod
    def from_pem(cls, pem: bytes) -> "PublicKey":
        """Read a public key in PEM. Raises UsageError."""
        from cryptography.hazmat.primitives.serialization import load_pem_public_key

        with contextlib.suppress(ValueError, UnsupportedAlgorithm, InternalError):
            key = load_pem_public_key(pem)
            if isinstance(key, Ed25519PublicKey):
                return cls(key.public_bytes_raw())
        raise UsageError("not an Ed25519 key in PEM", hint="'strew key new FILE' makes one")

    @cached_property
    def text(self) -> str:
        """The text form: `ed25519:` and 43 characters."""
        return PREFIX + base64.urlsafe_b64encode(self.raw).rstrip(b"=").decode()

    @cached_property
    def id(self) -> KeyId:
        """The id by which signatures refer to this key."""
        return KeyId(sha256(self.raw).hexdigest()[:KEY_ID_CHARS])

    def verifies(self, signature: bytes, message: bytes) -> bool:
        """Whether the signature is valid for these bytes."""
        try:
            Ed25519PublicKey.from_public_bytes(self.raw).verify(signature, message)
        except (InvalidSignature, ValueError):
            return False
        return True


@dataclass(frozen=True)
class SigningKey:
    """A private key. It is excluded from repr."""

    seed: bytes = field(repr=False)

    @classmethod
    def from_pem(cls, pem: bytes) -> "SigningKey":
        """Read a private key in PEM. Raises ConfigurationError."""
        from cryptography.hazmat.primitives.serialization import load_pem_private_key

        with contextlib.suppress(ValueError, TypeError, UnsupportedAlgorithm, InternalError):
            key = load_pem_private_key(pem, None)
            if isinstance(key, Ed25519PrivateKey):
                return cls(key.private_bytes_raw())
        raise ConfigurationError(
            "not an Ed25519 private key in PEM without a password",
            hint="'strew key new FILE' makes one",
        )

    @property
    def pem(self) -> bytes:
        """The key in PEM. Secret."""
        from cryptography.hazmat.primitives.serialization import (
            Encoding,
            NoEncryption,
            PrivateFormat,
        )

        return self._key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())

    @cached_property
    def _key(self) -> Ed25519PrivateKey:
        return Ed25519PrivateKey.from_private_bytes(self.seed)

    @cached_property
    def public(self) -> PublicKey:
        return PublicKey(self._key.public_key().public_bytes_raw())

    def sign(self, message: bytes) -> bytes:
        """Sign a message; deterministic, 64 bytes."""
        return self._key.sign(message)


def member_key(fleet: FleetKey) -> SigningKey:
    """The signing key that all members of the fleet share. Its signature only proves membership."""
    return SigningKey(fleet.proof(b"member signature"))


def is_key_id(text: str) -> bool:
    return _ID.fullmatch(text) is not None
