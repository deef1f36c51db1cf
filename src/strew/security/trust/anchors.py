"""Public keys, and the names for which they are trusted.

A public key is written as `ed25519:` and 43 characters of base64url; its id is the first 16 hex
digits of its SHA-256. Every command reads these values with its settings, so whatever needs
`cryptography` is in strew.security.trust.keys.
"""

import base64
import re
from dataclasses import dataclass
from functools import cached_property
from hashlib import sha256
from typing import NewType

import msgspec

from strew.content.name_patterns import parse_pattern
from strew.errors import UsageError, quoted
from strew.regexes import regex

KeyId = NewType("KeyId", str)
"""16 lower case hex digits, for finding a key. Not a proof."""

KEY_BYTES = 32
PREFIX = "ed25519:"
KEY_ID_CHARS = 16

EVERY_NAME = "*"

_TEXT = regex(r"ed25519:[A-Za-z0-9_-]{43}", re.ASCII)
_ID = regex(r"[0-9a-f]{16}", re.ASCII)


@dataclass(frozen=True)
class PublicKey:
    """An Ed25519 public key; equal if the bytes are."""

    raw: bytes

    @classmethod
    def parse(cls, text: str) -> "PublicKey":
        """Parse the text form. Raises UsageError."""
        raw = b""
        if _TEXT.fullmatch(text):
            raw = base64.urlsafe_b64decode(text.removeprefix(PREFIX) + "=")
        key = cls(raw)
        if (
            len(raw) != KEY_BYTES or key.text != text
        ):  # 43 characters encode two more bits than a key has
            raise UsageError(
                f"{quoted(text)} is not a public key: they consist of ed25519: and 43 characters",
                hint="'strew key show FILE' prints that of a key file, 'strew serve' its own",
            )
        return key

    @cached_property
    def text(self) -> str:
        """The text form: `ed25519:` and 43 characters."""
        return PREFIX + base64.urlsafe_b64encode(self.raw).rstrip(b"=").decode()

    @cached_property
    def id(self) -> KeyId:
        """The id by which signatures refer to this key."""
        return KeyId(sha256(self.raw).hexdigest()[:KEY_ID_CHARS])


def is_key_id(text: str) -> bool:
    return _ID.fullmatch(text) is not None


class Anchor(msgspec.Struct, frozen=True):
    """A key that is trusted for names matching `pattern`."""

    key: PublicKey
    pattern: str = EVERY_NAME

    def __str__(self) -> str:
        return self.key.text if self.pattern == EVERY_NAME else f"{self.key.text}={self.pattern}"


def parse_anchor(text: str) -> Anchor:
    """Parse `KEY` or `KEY=PATTERN`. Raises UsageError."""
    key, _, pattern = text.partition("=")
    if not pattern and text.endswith("="):
        raise UsageError(f"{quoted(text)}: the pattern is empty", hint="for example KEY='app:*'")
    return Anchor(PublicKey.parse(key), parse_pattern(pattern) if pattern else EVERY_NAME)
