"""Signs and verifies the batches by which a provisional manifest grows (strew.content.growing).

The signature is Ed25519 (RFC 8032), of the artifact's id and the batch. `cryptography` is imported
when it is needed: most commands that open a store never see a batch."""

import secrets
import threading
from collections.abc import Container, Iterable

import msgspec

from strew.content.growing import (
    BATCH_CHUNKS_MAX,
    KEY_BYTES,
    SIGNATURE_BYTES,
    Batch,
    Cut,
    GrowingTable,
    batch_in,
)
from strew.content.manifest import Manifest
from strew.errors import InputChangedError, ProtocolError

_PURPOSE = b"strew batch of digests 1\x00"

_ADDING = threading.Lock()
"""Batches arrive on the threads of several lanes."""


class ReaderKey:
    """A key for one reading of one source. It is never saved."""

    def __init__(self) -> None:
        from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

        self._private = Ed25519PrivateKey.from_private_bytes(secrets.token_bytes(32))
        self.public: bytes = self._private.public_key().public_bytes_raw()

    def sign(self, manifest: Manifest, batch: Batch) -> bytes:
        """A batch as it travels."""
        body = msgspec.msgpack.encode(batch)
        return self.public + self._private.sign(_statement(manifest, body)) + body


class Batching:
    """Makes a provisional manifest grow, at its reader. One thread may `add` the cuts of the
    content in order, while another one calls `sign`."""

    def __init__(self, manifest: Manifest, key: ReaderKey) -> None:
        assert manifest.growing is not None
        self._manifest, self._table, self._key = manifest, manifest.growing, key
        self._open: list[Cut] = []
        self._added = self._added_bytes = self._signed = 0

    def add(self, cut: Cut) -> tuple[Cut, ...]:
        """Take the next cut. Returns the cuts of the chunk that it completes, if it does."""
        self._open.append(cut)
        self._added_bytes += cut.length_bytes
        if not self._table.begins_chunk(self._added + 1, self._added_bytes):
            return ()
        cuts, self._open, self._added = tuple(self._open), [], self._added + 1
        return cuts

    def sign(self, chunks: list[tuple[Cut, ...]]) -> range:
        """Add the next chunks that `add` has returned to the manifest, and return their indexes.
        Raises InputChangedError if another reader has got other content."""
        manifest, indexes = self._manifest, range(self._signed, self._signed + len(chunks))
        for start in range(0, len(chunks), BATCH_CHUNKS_MAX):
            first, some = indexes[start], tuple(chunks[start : start + BATCH_CHUNKS_MAX])
            batch = Batch(first, manifest.offset(first), some)
            if not _add(self._table, self._key.sign(manifest, batch), batch):
                raise changed_while_read(manifest, "it is not what another reader got")
        self._signed = indexes.stop
        return indexes


def accept_batches(manifest: Manifest, batches: Iterable[bytes], others: Container[bytes]) -> bool:
    """Add the batches that a peer has sent. `others` are the keys of the readers after the first.

    Returns False if one is of an unknown reader, or contradicts another reader. The peer is not at
    fault then: it may have learnt of a new reader first. Raises ProtocolError if one is invalid.
    """
    if (table := manifest.growing) is None:
        raise ProtocolError("a batch of digests for an artifact that is not provisional")
    for signed in batches:
        try:
            batch = batch_in(signed)
        except msgspec.DecodeError as error:
            raise ProtocolError(f"a batch of digests cannot be read: {error}") from None
        if table.is_known(signed, batch):
            continue
        key = _signer_of(manifest, signed)
        if not all(table.begins_chunk(*at) for at in enumerate(batch.offsets(), batch.first)):
            raise ProtocolError("a batch of digests has a chunk at an impossible offset")
        if not ((key == manifest.reader_key or key in others) and _add(table, signed, batch)):
            return False
    return True


def changed_while_read(manifest: Manifest, how: str) -> InputChangedError:
    """The error for a source that does not fit its provisional manifest."""
    return InputChangedError(
        f"{manifest.name!r} changed while it was read: {how}", hint="try again"
    )


def _add(table: GrowingTable, signed: bytes, batch: Batch) -> bool:
    with _ADDING:
        return table.add(signed, batch)


def _signer_of(manifest: Manifest, signed: bytes) -> bytes:
    """The key that has signed a batch. Raises ProtocolError if the signature is not valid."""
    from cryptography.exceptions import InvalidSignature
    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey

    key, end = signed[:KEY_BYTES], KEY_BYTES + SIGNATURE_BYTES
    try:
        statement = _statement(manifest, signed[end:])
        Ed25519PublicKey.from_public_bytes(key).verify(signed[KEY_BYTES:end], statement)
    except (InvalidSignature, ValueError):
        raise ProtocolError("a batch of digests has an invalid signature") from None
    return key


def _statement(manifest: Manifest, body: bytes) -> bytes:
    return _PURPOSE + manifest.id.encode() + body
