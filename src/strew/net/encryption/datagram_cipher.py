"""Encryption of datagrams between members of a fleet, with protection against replay.

    label (1) | sender (16) | counter (8, big-endian) | ciphertext | authentication tag (16)

AES-256-GCM must never use a nonce twice with one key (NIST SP 800-38D), and the processes of a
fleet cannot agree on nonces. So each has its own key: it draws 16 random bytes at its start, its
*sender* id, and encrypts with proof("datagram", sender). Its nonce is a counter. Receivers derive
the same key from the shared key and the sender id in the datagram. Two processes get the same
sender id with a probability of 2^-32 after 2^48 starts, which is the limit for repeated nonces in
SP 800-38D, section 8.3.

The shared key rotates at each eviction (strew.security.members.key_rotation). For some seconds,
datagrams are then tried with several keys. A process without a key sends and accepts none.

The header is authenticated as associated data, so a gossip message cannot be replayed as one of the
distributed hash table.

Once a datagram was decrypted, its sender is remembered: its derived key, and a window of received
counters (RFC 6479), which rejects duplicates and allows any order. The number of senders is
limited; the one silent for longest is dropped. A node accepts a recorded datagram once if it does
not know the sender yet, or no longer. So datagrams must be harmless when they come late, twice, or
from another address. They are hints, with incarnations, versions and transaction ids of their own.
"""

from __future__ import annotations

import secrets
import struct
from enum import StrEnum
from typing import NamedTuple

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from strew.limits.bounded import BoundedMap
from strew.limits.token_bucket import TokenBucket
from strew.security.fleet_key import FleetKey

DATAGRAM_BYTES_MAX = 1400
"""Maximum size of a datagram. With 28 bytes of UDP and IP headers (48 with IPv6) it fits into a
frame of 1500 bytes, also through one tunnel. Higher: datagrams are fragmented, and lost with any
fragment; lower: less information for the same headers."""

SENDER_BYTES = 16
"""The length of a sender id. With 8 bytes, two senders would be equal with a probability of 2^-32
after 2^16 starts, a number that large fleets reach."""

_HEADER = struct.Struct(f">B{SENDER_BYTES}sQ")
_NONCE = struct.Struct(">4xQ")

CIPHER_OVERHEAD_BYTES = _HEADER.size + 16
"""Size of the header and the tag: 41 bytes."""

MESSAGE_BYTES_MAX = DATAGRAM_BYTES_MAX - CIPHER_OVERHEAD_BYTES
"""Maximum size of a message: 1359 bytes."""

WINDOW = 1024
"""Counters below the highest one that are accepted out of order. A sender has one counter for all
receivers: at `SENDER_PER_S` this is one second. Lower: a datagram that was overtaken counts as a
replay; higher: a longer integer to shift."""

_WINDOW_BITS = (1 << WINDOW) - 1

SENDERS_MAX = 32_768
"""Senders remembered, about 0.4 kB each: the 20,000 members of the largest fleet, and restarts.
Lower: in larger fleets recorded datagrams can be replayed; higher: memory."""

SENDER_PER_S = 1000
"""Rate limit and burst for one sender, in datagrams per second. Members usually send each other a
few; at this rate they cost 1 to 2 % of a core. Lower: lookups in a small fleet lose datagrams;
higher: a broken member costs more."""


class DatagramFault(StrEnum):
    """Why a datagram was dropped, or not sent."""

    LENGTH = "length"
    """Too short for an encrypted datagram, or longer than `DATAGRAM_BYTES_MAX`."""
    LABEL = "label"
    """Unknown first byte."""
    TAG = "tag"
    """From another fleet, damaged, or forged."""
    REPLAY = "replay"
    """Received before, older than the window, or sent by this process."""
    FLOOD = "flood"
    """Above the rate limit of its host or sender."""
    MALFORMED = "malformed"
    """The message is invalid."""
    ADDRESS = "address"
    """Not sent: invalid address."""
    QUEUE = "queue"
    """Not sent: the send queue is full."""


class ReplayWindow:
    """Received counters of one sender (RFC 6479): the highest one, and a bit for each below it."""

    __slots__ = ("_highest", "_received")

    def __init__(self) -> None:
        self._highest = -1
        self._received = 0

    def is_new(self, counter: int) -> bool:
        """Whether the counter was not received yet, and is not too old to tell."""
        behind = self._highest - counter
        return behind < 0 or (behind < WINDOW and not self._received >> behind & 1)

    def add(self, counter: int) -> None:
        """Mark a new counter as received. The datagram must have been decrypted: otherwise a forged
        one with a high counter would shut out its sender."""
        behind = self._highest - counter
        if behind >= 0:
            self._received |= 1 << behind
            return
        ahead = -behind
        self._received = ((self._received << ahead) & _WINDOW_BITS) | 1 if ahead < WINDOW else 1
        self._highest = counter


def _key_of(shared: FleetKey, sender: bytes) -> bytes:
    return shared.proof(b"datagram", sender)


class KnownSender:
    """A process of the fleet, known by its datagrams. The cipher is made for each datagram, which
    takes a microsecond; keeping it would take 2.5 kB."""

    __slots__ = ("key", "rate_limit", "window")

    def __init__(self, shared: FleetKey, name: bytes, now: float) -> None:
        self.key = _key_of(shared, name)
        self.window = ReplayWindow()
        self.rate_limit = TokenBucket.full(SENDER_PER_S, SENDER_PER_S, now)


class _Accepted(NamedTuple):
    """A key of the fleet, and the senders that have used it. Each key has its own replay windows,
    because an evicted machine can forge counters with the old one."""

    key: FleetKey
    senders: BoundedMap[bytes, KnownSender]


class DatagramCipher:
    """Encrypts as one sender, and decrypts datagrams of all others.

    Create one for each process. A copy would reuse nonces.
    """

    def __init__(self, key: FleetKey | None = None) -> None:
        self._accepted: list[_Accepted] = []
        """The keys of the fleet, newest first."""
        self._own = secrets.token_bytes(SENDER_BYTES)
        self._cipher: AESGCM | None = None
        self._counter = 0
        if key is not None:
            self.accept(key)
            self.send_with(key)

    @property
    def has_key(self) -> bool:
        """Whether datagrams can be encrypted."""
        return self._cipher is not None

    def accept(self, key: FleetKey) -> None:
        """Also open datagrams that have this new key."""
        same = [each for each in self._accepted if each.key == key]
        others = [each for each in self._accepted if each.key != key]
        self._accepted = (same or [_Accepted(key, BoundedMap(SENDERS_MAX))]) + others

    def send_with(self, key: FleetKey) -> None:
        """Encrypt with another key. The counter goes on, so no nonce repeats if a key returns."""
        self._cipher = AESGCM(_key_of(key, self._own))

    def drop_before(self, key: FleetKey) -> None:
        """No longer accept the keys that came before this one."""
        keys = [each.key for each in self._accepted]
        if key in keys:
            del self._accepted[keys.index(key) + 1 :]

    def encrypt(self, label: int, message: bytes) -> bytes:
        """Encrypt a message of at most `MESSAGE_BYTES_MAX`."""
        assert len(message) <= MESSAGE_BYTES_MAX, f"a message of {len(message)} bytes"
        assert self._cipher is not None
        counter = self._counter
        self._counter = counter + 1
        header = _HEADER.pack(label, self._own, counter)
        return header + self._cipher.encrypt(_NONCE.pack(counter), message, header)

    def knows(self, datagram: bytes) -> bool:
        """Whether a datagram claims to be from a known sender. This is no proof."""
        name = datagram[1 : 1 + SENDER_BYTES]
        return any(name in each.senders for each in self._accepted)

    def open(self, datagram: bytes, now: float) -> bytes | DatagramFault:
        """Decrypt a datagram; a Fault if it is rejected. `now` is in seconds."""
        if not CIPHER_OVERHEAD_BYTES <= len(datagram) <= DATAGRAM_BYTES_MAX:
            return DatagramFault.LENGTH
        header = datagram[: _HEADER.size]
        _, name, counter = _HEADER.unpack(header)
        if name == self._own:
            return DatagramFault.REPLAY
        fault = DatagramFault.TAG
        for shared, senders in self._accepted:
            sender = senders.get(name) or KnownSender(shared, name, now)
            if not sender.window.is_new(counter):
                fault = DatagramFault.REPLAY
                continue
            try:
                message = AESGCM(sender.key).decrypt(
                    _NONCE.pack(counter), datagram[_HEADER.size :], header
                )
                break
            except InvalidTag:
                continue
        else:
            return fault
        sender.window.add(counter)
        senders[name] = sender
        if sender.rate_limit.wait_s(now):
            return DatagramFault.FLOOD
        sender.rate_limit = sender.rate_limit.spent(now)
        return message
