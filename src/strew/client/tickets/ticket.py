"""The text of a ticket: all that a machine needs to fetch one artifact from the machine that shares
it. Whoever has a ticket can read the artifact, so no message repeats one.

It is `ticket+` and these bytes in base64url (RFC 4648, section 5):

    version     1 byte
    encrypts    1 byte
    fleet key   32 bytes
    artifact    32 bytes
    port        2 bytes
    addresses   each a byte with its length, and an IPv4 or IPv6 address
    checksum    4 bytes, the CRC-32 of all before it
"""

import base64
import binascii
import ipaddress
import struct
import zlib
from dataclasses import dataclass
from typing import Final

from strew.content.digest import ARTIFACT_ID_PREFIX, ArtifactId
from strew.content.reference import Address
from strew.errors import UsageError
from strew.fleet import FleetKey

PREFIX: Final = "ticket+"
"""No name contains a plus sign, so no other reference begins like this."""

HOSTS_MAX: Final = 8
"""Addresses of the sharing machine in one ticket. Each makes it longer, and is tried by all."""

_VERSION: Final = 1
_HEAD: Final = struct.Struct("!B?32s32sH")
_CHECKSUM_BYTES: Final = 4


@dataclass(frozen=True, slots=True)
class Ticket:
    """The fields of a ticket. The key does not appear in its repr."""

    key: FleetKey
    artifact: ArtifactId
    hosts: tuple[str, ...]
    """IP addresses of the sharing machine, the most likely first."""
    port: int
    encrypts: bool

    @property
    def addresses(self) -> tuple[Address, ...]:
        return tuple(Address(host, self.port) for host in self.hosts)

    @property
    def text(self) -> str:
        """The ticket as it is passed on. Secret."""
        digest = bytes.fromhex(self.artifact.removeprefix(ARTIFACT_ID_PREFIX))
        raw = _HEAD.pack(_VERSION, self.encrypts, self.key.secret, digest, self.port)
        for host in self.hosts:
            packed = ipaddress.ip_address(host).packed
            raw += bytes([len(packed)]) + packed
        return PREFIX + base64.urlsafe_b64encode(raw + _checksum(raw)).decode().rstrip("=")


def is_ticket(text: str) -> bool:
    """Whether a reference is meant to be a ticket."""
    return text.lstrip().startswith(PREFIX)


def parse_ticket(text: str) -> Ticket:
    """Read a ticket, which may have been wrapped over several lines. Raises UsageError if it is
    damaged, or was made by a newer version."""
    damaged = UsageError(
        "the ticket is incomplete or damaged", hint=f"copy all of it; it begins with {PREFIX}"
    )
    try:
        whole = base64.urlsafe_b64decode("".join(text.split()).removeprefix(PREFIX) + "==")
    except (binascii.Error, ValueError):
        raise damaged from None
    raw = whole[:-_CHECKSUM_BYTES]
    if not (is_ticket(text) and raw and whole.endswith(_checksum(raw))):
        raise damaged
    if raw[0] != _VERSION:
        raise UsageError("the ticket is from a newer version of strew", hint="update strew here")
    try:
        _, encrypts, secret, digest, port = _HEAD.unpack_from(raw)
        hosts: list[str] = []
        rest = raw[_HEAD.size :]
        while rest and len(hosts) < HOSTS_MAX:
            hosts.append(str(ipaddress.ip_address(rest[1 : 1 + rest[0]])))
            rest = rest[1 + rest[0] :]
    except (struct.error, ValueError):
        raise damaged from None
    if rest or not (hosts and port):
        raise damaged
    artifact = ArtifactId(ARTIFACT_ID_PREFIX + digest.hex())
    return Ticket(FleetKey(secret), artifact, tuple(hosts), port, encrypts)


def _checksum(raw: bytes) -> bytes:
    return zlib.crc32(raw).to_bytes(_CHECKSUM_BYTES, "big")
