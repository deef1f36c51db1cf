"""Ed25519 keys (RFC 8032) for signing and verifying.

A private key is a file as written by `openssl genpkey -algorithm ed25519`: PKCS#8 (RFC 8410) in
PEM. Public keys are in strew.security.trust.anchors. For truncated keys, `cryptography` raises
InternalError. Its module for PEM takes long to import, so it is imported only where a key file is
read or written.
"""

import contextlib
from dataclasses import dataclass, field
from functools import cached_property

from cryptography.exceptions import InternalError, InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey

from strew.errors import ConfigurationError, UsageError
from strew.security.fleet_key import FleetKey
from strew.security.trust.anchors import PublicKey


def public_key_from_pem(pem: bytes) -> PublicKey:
    """Read a public key in PEM. Raises UsageError."""
    from cryptography.hazmat.primitives.serialization import load_pem_public_key

    with contextlib.suppress(ValueError, UnsupportedAlgorithm, InternalError):
        key = load_pem_public_key(pem)
        if isinstance(key, Ed25519PublicKey):
            return PublicKey(key.public_bytes_raw())
    raise UsageError("not an Ed25519 key in PEM", hint="'strew key new FILE' makes one")


def verifies(key: PublicKey, signature: bytes, message: bytes) -> bool:
    """Whether the signature is valid for this key and these bytes."""
    try:
        Ed25519PublicKey.from_public_bytes(key.raw).verify(signature, message)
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
