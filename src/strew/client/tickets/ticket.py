"""The text of a ticket: all that a machine needs to fetch one artifact from the machine that shares
it. Whoever has a ticket can read the artifact, so no message repeats one.

It is `ticket+` and these bytes in base64url (RFC 4648, section 5):

    version     1 byte
    encrypts    1 byte
    key         32 bytes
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
from contextlib import suppress
from typing import BinaryIO, Final
from urllib.parse import unquote

import msgspec

from strew.content.digest import ARTIFACT_ID_PREFIX, ArtifactId
from strew.content.reference import TICKET_PREFIX, TICKET_START, Address, is_ticket
from strew.errors import UsageError, quoted
from strew.protocol_number import UNNUMBERED, MismatchError
from strew.regexes import regex
from strew.security.fleet_key import FleetKey
from strew.store.system.textfile import decode_text

PREFIX: Final = TICKET_PREFIX

INPUT_BYTES_MAX: Final = 4096
"""The most input that is read for a reference. It is far more than the longest reference."""

HOSTS_MAX: Final = 8
"""Addresses of the sharing machine in one ticket. Each makes it longer, and is tried by all."""

_VERSION: Final = 2
"""The holder of a ticket of another version cannot verify its sharer, and so cannot be told that
their protocols differ."""
_HEAD: Final = struct.Struct("!B?32s32sH")
_CHECKSUM_BYTES: Final = 4
_NOT_BASE64: Final = regex(r"[^A-Za-z0-9_-]")


class Ticket(msgspec.Struct, frozen=True):
    """The fields of a ticket. The key does not appear in its repr."""

    key: FleetKey
    artifact: ArtifactId
    hosts: tuple[str, ...]
    """IP addresses of the sharing machine, the most likely first."""
    port: int
    encrypts: bool
    """Whether chunks are encrypted. Everything else always is."""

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


def read_reference(stream: BinaryIO) -> str:
    """The reference or the ticket at the start of a stream. No line after it is read, as the
    stream may stay open. A damaged ticket ends at an empty line. Raises UsageError."""
    raw, text = b"", ""
    while line := stream.readline(INPUT_BYTES_MAX - len(raw)):
        raw += line
        before, text = text, decode_text(raw, "standard input", UsageError).strip()
        if text.strip("`") and (text == before or not is_ticket(text) or _is_whole(text)):
            break
        if len(raw) >= INPUT_BYTES_MAX:
            break
    return text


def _is_whole(text: str) -> bool:
    with suppress(UsageError):
        return bool(_parse(text.partition("/")[0]))
    return False


def parse_ticket(text: str) -> Ticket:
    """Read a ticket, which may be in quotes, wrapped over several lines or encoded as in a URL.
    Raises UsageError if it is damaged, was made by a newer version, or has a path after it."""
    word, _, path = text.partition("/")
    ticket = _parse(word)
    if path := path.strip():
        raise UsageError(
            "a ticket takes no path after it",
            hint=f"select files with --include {quoted('/' + path)}, or include= in Python",
        )
    return ticket


def _parse(text: str) -> Ticket:
    damaged = UsageError(
        "the ticket is incomplete or damaged", hint=f"copy all of it; it begins with {PREFIX}"
    )
    if (start := TICKET_START.match(text)) is None:
        raise damaged
    try:
        whole = base64.urlsafe_b64decode(_NOT_BASE64.sub("", unquote(text[start.end() :])) + "==")
    except binascii.Error:
        raise damaged from None
    raw = whole[:-_CHECKSUM_BYTES]
    if not (raw and whole.endswith(_checksum(raw))):
        raise damaged
    if raw[0] == 1:
        raise MismatchError(UNNUMBERED, "the machine that shares it")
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
