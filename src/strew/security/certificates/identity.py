"""The identity in a certificate: the issuer decides which node id it is valid for.

A node's certificate has its node id as a URI in the subject alternative names, `strew:node:` and 32
hex digits (RFC 5280, section 4.2.1.6). A user's certificate has `strew:user:` and 16 hex digits,
the first half of an id: each command is a node for a short time, and several may run at once. Other
CAs need not know this. Without such a URI the node id is a digest of the subject, which the CA must
then give to one machine only.

URIs with `strew:read:` and a percent-encoded pattern limit which names the holder can read
(strew.security.access.reading). With `strew:publish`, the holder may also publish those names.

A certificate that a tracker has issued by itself also has `strew:zone:` and the percent-encoded
zone of its machine, `strew:enrolled:` with its `Enrolment`, and perhaps `strew:ephemeral`. If the
machine came with a join token, `strew:use:` has the number of that use.
"""

from __future__ import annotations

import asyncio
import datetime
import hashlib
import secrets
import ssl
from typing import TYPE_CHECKING, Any
from urllib.parse import quote

import msgspec

from strew.errors import DeniedError
from strew.protocol.messages import PeerId

if TYPE_CHECKING:
    from cryptography import x509

CERTIFIED = "strew certified"
"""Extra info of a transport with the peer's identity."""

NODE_URI = "strew:node:"
USER_URI = "strew:user:"
READ_URI = "strew:read:"
ZONE_URI = "strew:zone:"
ENROLLED_URI = "strew:enrolled:"
EPHEMERAL_URI = "strew:ephemeral"
USE_URI = "strew:use:"
PUBLISH_URI = "strew:publish"
SIGNER_URI = "strew:signer:"

NODE_HOST = "node.strew.internal"
TRACKER_HOST = "tracker.strew.internal"
"""Host names that stand for any address: of an enrolled machine, and of a tracker that has the key
of the authority. No name server knows them."""

NODE_DIGITS = 32
"""A whole node id: 128 bits."""

USER_DIGITS = 16
"""Half a node id: 64 bits for the user, and 64 to distinguish the user's commands."""

COMMAND_DIGITS = 8
"""The random start of the id of a command that shows its machine's certificate. The other 96 bits
are a digest of that start and the machine's id, so no machine can reach the id of another."""

EVICTED_BACK_S = 1.0
"""Evictions are dated back by this time, so that a certificate issued right afterwards is valid.
Certificates begin before they are issued, so none is missed."""

LASTING = datetime.timedelta(days=365_000)
"""The certificate of an enrolled machine or an issuer is valid from 1970 until this long after its
issue. So it works with any clock and for as long as all issuers are off, also for curl. Only an
eviction or a new authority ends it."""

TERM, TERM_BEGINS_EARLY = datetime.timedelta(days=7), datetime.timedelta(minutes=5)
"""A machine still renews such a certificate within this time. That tells the issuer that it is
there, and the machine the issuer's date. The second is for clocks that differ."""

RENEW_AT_RATIO = 2 / 3
"""Share of its lifetime after which a certificate is renewed. Lower: more renewals; higher: less
time to fix what prevents it (for a week's certificate it is two days and eight hours)."""


class Enrolment(msgspec.Struct, frozen=True):
    """How a certificate was first earned. Renewals keep it, so they cannot undo an eviction."""

    at_ms: int
    """The unix time of the enrolment."""
    holder: str
    """The id of the node or token whose eviction ends the certificate."""
    token: str = ""
    """The id of the join token; empty if the fleet key was shown."""

    @property
    def uri(self) -> str:
        """The enrolment as the URI that is written in the certificate."""
        return f"{ENROLLED_URI}{self.at_ms}:{self.holder}:{self.token}"


class Certified(msgspec.Struct, frozen=True):
    """The identity in a certificate. `digits` are a node id, or the first half of a user's ids.
    `reads` are patterns of readable names; empty for all names."""

    digits: str
    reads: tuple[str, ...] = ()
    zone: str | None = None
    """The zone of the machine; None if the certificate names none."""
    enrolment: Enrolment | None = None
    is_ephemeral: bool = False
    use: int = 0
    """Which use of its join token the machine was; see strew.security.certificates.uses."""
    publishes: bool = False
    """Whether the holder has shown a publish token, or has the fleet key."""
    is_issuer: bool = False
    """Whether the certificate has TRACKER_HOST. `Authority.certify` takes that from its hosts."""

    @property
    def is_node(self) -> bool:
        """Whether the certificate belongs to one node, and not to a user."""
        return len(self.digits) == NODE_DIGITS

    @property
    def token(self) -> str:
        """The id of the token for which a user has got the certificate; empty for all others."""
        return self.enrolment.token if self.enrolment is not None and not self.is_node else ""

    def owns(self, peer: str) -> bool:
        """Whether the holder may use the node id `peer`."""
        is_own = peer.startswith(self.digits) or peer == self._command_id(peer[:COMMAND_DIGITS])
        return len(peer) == NODE_DIGITS and is_own

    def command_id(self) -> PeerId:
        """A node id for a command that shows this certificate, which differs from that of the node
        itself."""
        if not self.is_node:
            return self.peer_id()
        return self._command_id(secrets.token_hex(COMMAND_DIGITS // 2))

    def _command_id(self, start: str) -> PeerId:
        digest = digits_of(b"command", self.digits.encode(), start.encode(errors="replace"))
        return PeerId(start + digest[COMMAND_DIGITS:])

    def peer_id(self) -> PeerId:
        """The node id to use. A user gets a random one each time."""
        return PeerId(self.digits + secrets.token_hex((NODE_DIGITS - len(self.digits)) // 2))

    def require(self, peer: str) -> None:
        """Raises DeniedError unless the holder may use the node id `peer`."""
        if not self.owns(peer):
            raise DeniedError(
                f"the certificate of {self.digits} is not valid for peer {peer[:NODE_DIGITS]!a}",
                hint="each node needs a certificate of its own: strew key issue NAME --ca DIR",
            )


def is_valid(certificate: x509.Certificate, now: datetime.datetime) -> bool:
    """Whether a time lies within the dates of a certificate."""
    return certificate.not_valid_before_utc <= now < certificate.not_valid_after_utc


def is_lasting(certificate: x509.Certificate) -> bool:
    """Whether a certificate is that of a machine which no date ends; see LASTING."""
    return certificate.not_valid_before_utc.timestamp() == 0


def term_of(certificate: x509.Certificate) -> tuple[datetime.datetime, datetime.datetime]:
    """The time within which a certificate is to be renewed. That of a machine is its first week."""
    since, until = certificate.not_valid_before_utc, certificate.not_valid_after_utc
    if not is_lasting(certificate):
        return since, until
    issued = until - LASTING
    return issued - TERM_BEGINS_EARLY, issued + TERM


def is_due(certificate: x509.Certificate, now: datetime.datetime) -> bool:
    """Whether to renew a certificate. One that is not valid yet may have been made by a clock that
    was ahead."""
    since, until = term_of(certificate)
    return not since <= now < since + RENEW_AT_RATIO * (until - since)


def expiry_of(tls: ssl.SSLObject) -> float:
    """The unix time at which the certificate of a connection's peer expires."""
    shown: Any = tls.getpeercert()
    return ssl.cert_time_to_seconds(shown["notAfter"])


def certified_zone(transport: asyncio.BaseTransport | None) -> str | None:
    """The zone in the certificate of a machine, which counts in place of the one that it claims."""
    certified = transport.get_extra_info(CERTIFIED) if transport is not None else None
    return certified.zone if isinstance(certified, Certified) and certified.is_node else None


def require_certified(transport: asyncio.BaseTransport | None, peer: str) -> None:
    """Raises DeniedError unless a connection has a certificate that belongs to `peer`."""
    certified = transport.get_extra_info(CERTIFIED) if transport is not None else None
    if not isinstance(certified, Certified):
        raise DeniedError(f"peer {peer[:NODE_DIGITS]!a} has shown no certificate")
    certified.require(peer)


def read_uri(pattern: str) -> str:
    """The URI in a certificate that allows its holder to read names matching a pattern."""
    return READ_URI + quote(pattern, safe=":/*!")


def zone_uri(zone: str) -> str:
    """The URI in a certificate with the zone of its machine, which may be empty."""
    return ZONE_URI + quote(zone)


def digits_of(label: bytes, *parts: bytes) -> str:
    """A node id derived from data that the issuer knows. Each part is preceded by its length, so
    that different parts never give the same input."""
    digest = hashlib.sha256(b"strew peer id\0" + label)
    for part in parts:
        digest.update(len(part).to_bytes(8, "big") + part)
    return digest.hexdigest()[:NODE_DIGITS]
