"""Reads secrets: a fleet key, a token or the URL of a database, given directly or as a file.

Each is read as people save it: with spaces, line ends, quotes or a byte order mark around it. No
error repeats what was given, unless it is clearly the name of a file.
"""

import os
import re
from collections.abc import Callable
from pathlib import Path
from typing import Final

from strew.errors import ConfigurationError, UsageError
from strew.regexes import regex
from strew.security.access.tokens import is_token, parse_token
from strew.settings.setting import parse_database
from strew.store.system.textfile import decode_text, expanded

SECRET_FILE_MAX_BYTES: Final = 4096
"""64 digits, a newline and perhaps a comment; a larger one is probably the wrong file."""

FLEET_KEY_DIGITS: Final = 64

_KEY_HINT: Final = "give the whole key that the fleet was set up with, or use a token in its place"

_HEX_KEY = regex(r"[0-9a-fA-F]{64}", re.ASCII)
_AROUND: Final = " \t\r\n\"'\u00a0\u200b\u2018\u2019\u201c\u201d\ufeff"
"""Quotes stay when Docker reads --env-file; the others come with copied text."""

_FILE_NAME = regex(
    r"(?:~|\$\{?\w+\}?|\.{0,2})/[^@:]*|[\w.-]+\.(?:key|token|pem|txt|url|conf)", re.ASCII
)
"""What is repeated in an error as the name of a file."""

_RANDOM = regex(r"(?=[^/]*[0-9])(?=[^/]*[A-Za-z])[0-9A-Za-z+=_-]{20}")
"""A part of a key, which can begin with a slash if it is in Base64."""


def read_fleet_key(text: str) -> str:
    """The 64 hex digits in lower case. Raises UsageError or ConfigurationError."""
    typed = text.strip(_AROUND)
    if _HEX_KEY.fullmatch(typed):
        return typed.lower()
    content, path = _content(text, "key file", lambda: _no_fleet_key(typed))
    if not _HEX_KEY.fullmatch(content):
        raise UsageError(
            f"file {str(path)!r} does not hold 64 hex digits",
            hint=_KEY_HINT,
        )
    return content.lower()


def read_token(text: str) -> str:
    """A token, given directly or as a file. Raises UsageError or ConfigurationError."""
    typed = text.strip(_AROUND)
    if is_token(typed):
        return typed
    content, _ = _content(text, "token file", lambda: _no_token(typed))
    return parse_token(content)


def is_missing_file(text: str) -> bool:
    """Whether a text is clearly the name of a file, and that does not exist."""
    named = text.strip("\r\n")
    try:
        os.lstat(expanded(named))
    except FileNotFoundError:
        return _is_file_name(named)
    except (UsageError, OSError, ValueError):
        pass
    return False


def _is_file_name(text: str) -> bool:
    return _FILE_NAME.fullmatch(text) is not None and not _RANDOM.search(text)


def read_database(text: str) -> str:
    """The URL of a database, given directly or as a file. Raises UsageError or
    ConfigurationError."""
    typed = text.strip(_AROUND)
    if "://" in typed:
        return parse_database(typed)
    content, _ = _content(text, "file with a URL", lambda: _no_database(typed))
    return parse_database(content)


def read_secret(path: Path, label: str) -> str:
    """The content of a file with one line. Raises ConfigurationError."""
    return read_small(path, SECRET_FILE_MAX_BYTES, label).strip(_AROUND)


def read_small(path: Path, max_bytes: int, label: str) -> str:
    """The text of a file that exists. Raises ConfigurationError."""
    try:
        if not path.is_file():
            rule = "is not a file" if path.exists() else "does not exist"
            raise ConfigurationError(f"{label} {str(path)!r} {rule}")
        with path.open("rb") as file:
            raw = file.read(max_bytes + 1)
    except OSError as error:
        reason = error.strerror or "cannot be read"
        hint = "it can hold secrets, so only root and the service read it: use sudo"
        is_denied = isinstance(error, PermissionError)
        raise ConfigurationError(
            f"{label} {str(path)!r}: {reason}", hint=hint if is_denied else ""
        ) from None
    if len(raw) > max_bytes:
        raise ConfigurationError(f"{label} {str(path)!r} is larger than {max_bytes} bytes")
    return decode_text(raw, path)


def _content(text: str, label: str, unknown: Callable[[], UsageError]) -> tuple[str, Path]:
    """The content and the path of the named file. Raises `unknown()` if there is none and the text
    may be a mistyped secret."""
    named = text.strip("\r\n")
    try:
        path = expanded(named)
        exists = os.path.lexists(path)
    except (UsageError, OSError, ValueError):
        exists = False
    if not exists and not _is_file_name(named):
        raise unknown()
    return read_secret(expanded(named), label), path


def _no_fleet_key(typed: str) -> UsageError:
    wrong = next(
        (position for position, c in enumerate(typed, 1) if not re.match("[0-9a-fA-F]", c)), 0
    )
    found = f"this has {len(typed)} characters"
    if wrong and len(typed) == FLEET_KEY_DIGITS:
        found = f"character {wrong} is not one"
    return UsageError(
        f"neither a fleet key nor a file: a fleet key has {FLEET_KEY_DIGITS} hex digits, {found}",
        hint=_KEY_HINT,
    )


def _no_token(typed: str) -> UsageError:
    """The error of `parse_token`."""
    try:
        parse_token(typed)
    except UsageError as error:
        return error
    raise AssertionError("not called for a token")


def _no_database(typed: str) -> UsageError:
    return UsageError(
        f"neither the URL of a PostgreSQL database nor a file ({len(typed)} characters)",
        hint="for example postgresql://strew@db.example.org/strew",
    )
