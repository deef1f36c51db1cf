"""Seals: what chunks of a provisional artifact are verified by, as its manifest has no digests.

A seal follows the data of its chunk: the public key of the reader (32 bytes), then its Ed25519
signature (64 bytes, RFC 8032) of artifact id, index and digest of the data.

`cryptography` is imported when it is needed: most commands that open a store never see a seal."""

import secrets

from strew.content.digest import ArtifactId, Digest
from strew.content.manifest import READER_KEY_BYTES
from strew.errors import PeerError

_PURPOSE = b"strew chunk seal 1\x00"


class UnknownReaderError(PeerError):
    """A seal is valid, but its key was not accepted. The sender may have learnt of a new reader
    before this machine did, so it is not at fault."""


class Sealer:
    """A key for one reading of one source. It is never saved."""

    def __init__(self) -> None:
        from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

        self._private_key = Ed25519PrivateKey.from_private_bytes(secrets.token_bytes(32))
        self.key: bytes = self._private_key.public_key().public_bytes_raw()
        """The public key."""

    def seal(self, artifact: ArtifactId, index: int, digest: Digest) -> bytes:
        """The seal of a chunk whose data has this digest."""
        return self.key + self._private_key.sign(_statement(artifact, index, digest))


def signer_of(seal: bytes, artifact: ArtifactId, index: int, digest: Digest) -> bytes | None:
    """The key that made a seal for this chunk; None if the seal is not valid for it."""
    from cryptography.exceptions import InvalidSignature
    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey

    key, signature = seal[:READER_KEY_BYTES], seal[READER_KEY_BYTES:]
    try:
        public_key = Ed25519PublicKey.from_public_bytes(key)
        public_key.verify(signature, _statement(artifact, index, digest))
    except (InvalidSignature, ValueError):
        return None
    return key


def _statement(artifact: ArtifactId, index: int, digest: Digest) -> bytes:
    return _PURPOSE + artifact.encode() + index.to_bytes(4, "little") + digest
