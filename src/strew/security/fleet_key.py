"""The secret of an operator or of a ticket, and the roles of HTTP.

Each derived value is an HMAC-SHA256 (RFC 2104) with its own label, so neither the key nor another
value can be computed from it. Each part of the input is preceded by its length, so that different
parts never give the same input.
"""

import hashlib
import hmac
from dataclasses import dataclass, field
from enum import IntEnum

from strew.errors import ConfigurationError
from strew.regexes import regex

SECRET_BYTES = 32
"""256 bits, the security level of HMAC-SHA256."""

_DOMAIN = b"strew fleet 1"
_SECRET_TEXT = regex(r"[0-9a-f]{64}\Z")
_HOW_TO_MAKE = "use the key of this fleet; 'openssl rand -hex 32' makes one for a new fleet"


class Role(IntEnum):
    """What a credential allows on HTTP. Roles do not include each other: a credential has several,
    and a route needs one."""

    READ = 1
    """Read status. For dashboards and monitoring."""
    GUEST = 2
    """Take part in a transfer. Every certificate has this role, and no token."""
    NODE = 3
    """Be a member: gossip, and get what members share. Only a machine's certificate has it."""
    PUBLISH = 4
    """Upload manifests and publish names."""
    ADMIN = 5
    """Create and revoke tokens, and evict machines."""


@dataclass(frozen=True, slots=True)
class FleetKey:
    """A secret from which an authority follows. It does not appear in a repr."""

    secret: bytes = field(repr=False)

    def __post_init__(self) -> None:
        """Raises ConfigurationError if the secret is not 32 bytes."""
        if len(self.secret) != SECRET_BYTES:
            raise ConfigurationError(
                f"fleet key has {len(self.secret)} bytes; it must have {SECRET_BYTES}",
                hint=_HOW_TO_MAKE,
            )

    @classmethod
    def parse(cls, text: str) -> "FleetKey":
        """Parse 64 hex digits; surrounding blanks are allowed.

        Raises ConfigurationError that tells the length found, never the text itself.
        """
        digits = text.strip().lower()
        if _SECRET_TEXT.match(digits) is None:
            raise ConfigurationError(
                f"fleet key of {len(digits)} characters; it must be 64 hex digits",
                hint=_HOW_TO_MAKE,
            )
        return cls(bytes.fromhex(digits))

    @property
    def text(self) -> str:
        """64 lower-case hex digits. Secret."""
        return self.secret.hex()

    def fingerprint(self) -> str:
        """16 hex digits that identify the key and may be shown and logged."""
        return self.proof(b"fingerprint").hex()[:16]

    def proof(self, role: bytes, *parts: bytes) -> bytes:
        """HMAC-SHA256 of `parts` under the label `role`, 32 bytes."""
        mac = hmac.new(self.secret, _DOMAIN, hashlib.sha256)
        for part in (role, *parts):
            mac.update(len(part).to_bytes(8, "big"))
            mac.update(part)
        return mac.digest()


def bearer_of(authorization: str) -> str:
    """The token in an ``Authorization: Bearer`` header (RFC 6750, section 2.1), "" if there is
    none."""
    scheme, _, token = authorization.partition(" ")
    return token.strip() if scheme.lower() == "bearer" else ""
