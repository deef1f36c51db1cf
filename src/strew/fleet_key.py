"""The fleet key, a secret shared by all processes of a fleet, and the credentials derived from it.

Each derived value is an HMAC-SHA256 (RFC 2104) with its own label, so neither the key nor another
value can be computed from it. Each part of the input is preceded by its length, so that different
parts never give the same input.
"""

import hashlib
import hmac
import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import IntEnum

from strew.content.digest import ArtifactId
from strew.errors import ConfigurationError

SECRET_BYTES = 32
"""256 bits, the security level of HMAC-SHA256."""

TOKEN_CHARS_MAX = 128
"""Longer credentials are rejected without comparing them. Valid ones have 66 to 72 characters."""

_DOMAIN = b"strew fleet 1"
_SECRET_TEXT = re.compile(r"[0-9a-f]{64}\Z")


class Role(IntEnum):
    """What a credential allows on HTTP. Roles do not include each other: each route lists the roles
    it admits."""

    READ = 1
    """Read status. For dashboards and monitoring."""
    NODE = 2
    """Be a node: announce, listen, and control the node's own process."""
    PUBLISH = 3
    """Upload manifests and publish names."""
    ADMIN = 4
    """Create and revoke tokens. Not derived from the fleet key; see
    strew.security.access.tokens."""
    JOIN = 5
    """Get the fleet key, once. No route admits it: joining has its own protocol."""


LETTER: Mapping[Role, str] = {Role.READ: "r", Role.NODE: "n", Role.PUBLISH: "p"}
"""Roles derived from the fleet key, as written in tokens and signatures."""


@dataclass(frozen=True, slots=True)
class FleetKey:
    """The secret of a fleet. It does not appear in a repr."""

    secret: bytes = field(repr=False)
    _tokens: dict[Role, str] = field(init=False, repr=False, compare=False)

    def __post_init__(self) -> None:
        """Derive the role tokens once: they are compared on every request.

        Raises ConfigurationError if the secret is not 32 bytes.
        """
        if len(self.secret) != SECRET_BYTES:
            raise ConfigurationError(
                f"fleet key has {len(self.secret)} bytes; it must have {SECRET_BYTES}",
                hint="use the key that `strew serve` printed",
            )
        tokens = {
            role: f"{letter}." + self.proof(b"token", letter.encode()).hex()
            for role, letter in LETTER.items()
        }
        object.__setattr__(self, "_tokens", tokens)

    @classmethod
    def parse(cls, text: str) -> "FleetKey":
        """Parse 64 hex digits; surrounding blanks are allowed.

        Raises ConfigurationError that tells the length found, never the text itself.
        """
        digits = text.strip().lower()
        if _SECRET_TEXT.match(digits) is None:
            raise ConfigurationError(
                f"fleet key of {len(digits)} characters; it must be 64 hex digits",
                hint="use the key that `strew serve` printed, or its key file",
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
        """HMAC-SHA256 of `parts` under the label `role`, 32 bytes.

        In a challenge, the parts must contain both nonces and the direction. Otherwise a side's
        answer could be replayed to it.
        """
        mac = hmac.new(self.secret, _DOMAIN, hashlib.sha256)
        for part in (role, *parts):
            mac.update(len(part).to_bytes(8, "big"))
            mac.update(part)
        return mac.digest()

    def proves(self, claimed: bytes, role: bytes, *parts: bytes) -> bool:
        """Whether `claimed` is the proof of `parts`, in constant time."""
        return hmac.compare_digest(claimed, self.proof(role, *parts))

    def viewer_token(self) -> str:
        """Bearer token of Role.READ."""
        return self._tokens[Role.READ]

    def node_token(self) -> str:
        """Bearer token of Role.NODE."""
        return self._tokens[Role.NODE]

    def publish_token(self) -> str:
        """Bearer token of Role.PUBLISH."""
        return self._tokens[Role.PUBLISH]

    def request_secret(self, role: Role) -> bytes:
        """The key with which members sign requests for a role; see
        strew.security.access.signing."""
        return self.proof(b"request", LETTER[role].encode())

    def read_token(self, artifact: ArtifactId) -> str:
        """A token that can read only the files of this artifact, for links to them."""
        return "f." + self.proof(b"files", artifact.encode()).hex()

    def reads(self, token: str, artifact: ArtifactId) -> bool:
        """Whether a token can read the files of an artifact: its read token, or a node's token."""
        own = same_text(token, self.read_token(artifact))
        node = same_text(token, self._tokens[Role.NODE])
        return own or node

    def role_of(self, token: str) -> Role | None:
        """The role of a bearer token, if it has one. Compares with all of them, in constant
        time."""
        found: Role | None = None
        for role, expected in self._tokens.items():
            if same_text(token, expected):
                found = role
        return found


def same_text(given: str, expected: str) -> bool:
    """Compare a credential in constant time."""
    if len(given) > TOKEN_CHARS_MAX:
        return False
    return hmac.compare_digest(given.encode("utf-8", "surrogatepass"), expected.encode())


def bearer_of(authorization: str) -> str:
    """The token in an ``Authorization: Bearer`` header (RFC 6750, section 2.1), "" if there is
    none."""
    scheme, _, token = authorization.partition(" ")
    return token.strip() if scheme.lower() == "bearer" else ""
