"""Encrypts the frames of a data connection after its TLS handshake; without I/O.

TLS has records of 16 KiB, and Python needs a call and several copies for each. These records are
protected as in TLS 1.3 (RFC 8446, sections 5.2, 5.3 and 7.2), but one holds a header or a whole
slice: AES-128-GCM, a key for each direction, the record's number as its nonce, and a new key before
the old one is worn. No length is sent, as each header gives that of its slice.

The keys come from the random numbers of both Hellos, which travel inside TLS.
"""

from __future__ import annotations

import struct
from typing import NamedTuple

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.ciphers import AEADDecryptionContext, Cipher, algorithms, modes
from cryptography.hazmat.primitives.ciphers import AEADEncryptionContext as Encryption
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from strew.errors import UnavailableError
from strew.protocol.codec import CHUNK_HEADER_BYTES, unpack_chunk_header

TAG_BYTES = 16

KEY_BYTES = 16

BYTES_PER_KEY = 1 << 36
"""The first header after this many bytes has the next key. RFC 8446, section 5.5, allows 2^38.5."""

_NONCE = struct.Struct(">4xQ")


class Secrets(NamedTuple):
    """What one end of a connection derives its keys from."""

    sending: bytes
    receiving: bytes

    @classmethod
    def of(cls, own_nonce: bytes, peer_nonce: bytes, *, dialled: bool) -> Secrets:
        """Make the secrets of both directions from the nonces. The role is part of each, so the two
        differ even if a peer repeats a nonce."""
        both = own_nonce + peer_nonce if dialled else peer_nonce + own_nonce
        pair = b"dialler" + both, b"listener" + both
        return cls(*pair) if dialled else cls(*reversed(pair))


class _Records:
    """The key and the nonces of one direction."""

    def __init__(self, secret: bytes) -> None:
        self._rotate_key(secret)

    def _rotate_key(self, secret: bytes) -> None:
        derived = HKDF(hashes.SHA256(), 32 + KEY_BYTES, None, b"strew slices").derive(secret)
        self._next_secret, key = derived[:32], derived[32:]
        self._whole, self._algorithm = AESGCM(key), algorithms.AES(key)
        self._count = self._bytes = 0

    def _nonce(self, length_bytes: int) -> bytes:
        self._bytes += length_bytes
        self._count += 1
        return _NONCE.pack(self._count - 1)

    def _header_nonce(self) -> bytes:
        if self._bytes >= BYTES_PER_KEY:
            self._rotate_key(self._next_secret)
        return self._nonce(CHUNK_HEADER_BYTES)


class SliceEncryptor(_Records):
    """Encrypts the frames that are sent, in pieces of any size."""

    def __init__(self, secret: bytes) -> None:
        super().__init__(secret)
        self._head = b""
        self._slice: Encryption | None = None
        self._left_bytes = 0

    def encrypt(self, data: memoryview, out: memoryview) -> int:
        """Write what is to be sent for `data` to `out`, and return its length. `out` needs room for
        a header more, and for two tags for each frame."""
        filled = 0
        while data:
            if self._slice is None:
                count = CHUNK_HEADER_BYTES - len(self._head)
                self._head += data[:count]
                end = self._encrypt_header() if len(self._head) == CHUNK_HEADER_BYTES else b""
            else:
                count = min(len(data), self._left_bytes)
                filled += self._slice.update_into(data[:count], out[filled:])
                self._left_bytes -= count
                end = b""
                if not self._left_bytes:
                    end, self._slice = self._slice.finalize() + self._slice.tag, None
            out[filled : filled + len(end)] = end
            filled += len(end)
            data = data[count:]
        return filled

    def encrypt_frame(self, head: bytes, payload: memoryview, out: memoryview) -> int:
        """Like `encrypt`, for exactly one header and all of its slice, which is not empty. It needs
        no context for parts, which after a sleep takes as long to make as 100 KB to encrypt."""
        assert self._slice is None and not self._head
        start = CHUNK_HEADER_BYTES + TAG_BYTES
        end = start + len(payload) + TAG_BYTES
        nonce = self._header_nonce()  # first, as it may rotate the key
        self._whole.encrypt_into(nonce, head, None, out[:start])
        self._whole.encrypt_into(self._nonce(len(payload)), payload, None, out[start:end])
        return end

    def _encrypt_header(self) -> bytes:
        head, self._head = self._head, b""
        nonce = self._header_nonce()
        encrypted = self._whole.encrypt(nonce, head, None)
        self._left_bytes = unpack_chunk_header(head).slice_bytes
        if self._left_bytes:
            mode = modes.GCM(self._nonce(self._left_bytes))
            self._slice = Cipher(self._algorithm, mode).encryptor()
        return encrypted


class SliceDecryptor(_Records):
    """Decrypts the frames that are received. Raises UnavailableError for one that was changed: the
    peer is not to blame for that."""

    def __init__(self, secret: bytes) -> None:
        super().__init__(secret)
        self._slice_nonce = b""
        self._slice: AEADDecryptionContext | None = None
        """Set once a part of the slice is decrypted."""

    def decrypt_header(self, encrypted: bytes) -> bytes:
        nonce = self._header_nonce()
        try:
            return self._whole.decrypt(nonce, encrypted, None)
        except InvalidTag:
            raise _changed() from None

    def begin_slice(self, length_bytes: int) -> None:
        """Take the nonce of the next slice. Must follow each header that has a slice, also one that
        is not opened."""
        self._slice_nonce, self._slice = self._nonce(length_bytes), None

    def decrypt_part(self, encrypted: memoryview, out: memoryview) -> None:
        """Decrypt the next bytes of the slice. Only `decrypt_rest` proves them."""
        if self._slice is None:
            self._slice = Cipher(self._algorithm, modes.GCM(self._slice_nonce)).decryptor()
        self._slice.update_into(encrypted, out)

    def decrypt_rest(self, encrypted: memoryview, out: memoryview) -> None:
        """Decrypt all that is left of the slice, and check the tag with which `encrypted` ends."""
        length_bytes = len(encrypted) - TAG_BYTES
        try:
            if self._slice is None:
                self._whole.decrypt_into(self._slice_nonce, encrypted, None, out[:length_bytes])
            else:
                self.decrypt_part(encrypted[:length_bytes], out)
                assert self._slice is not None
                self._slice.finalize_with_tag(bytes(encrypted[length_bytes:]))
        except InvalidTag:
            raise _changed() from None


def _changed() -> UnavailableError:
    return UnavailableError("data connection: encrypted data was changed on the way")
