"""Reads small text files in common encodings (UTF-8 or UTF-16, with byte order mark, CRLF), and
expands paths."""

import codecs
import os
import re
from pathlib import Path

from strew.errors import UsageError

_VARIABLE = re.compile(r"\$(?:([A-Za-z_][A-Za-z0-9_]*)|\{([A-Za-z_][A-Za-z0-9_]*)\})(?=/|$)")

_MARKS = (
    (codecs.BOM_UTF8, "utf-8"),
    (codecs.BOM_UTF16_LE, "utf-16-le"),
    (codecs.BOM_UTF16_BE, "utf-16-be"),
)


def decode_text(raw: bytes) -> str:
    """Decode a text file, and convert line ends to newlines. Raises UnicodeDecodeError if the bytes
    are neither UTF-8 nor UTF-16."""
    mark, coding = next(
        ((mark, coding) for mark, coding in _MARKS if raw.startswith(mark)), (b"", _unmarked(raw))
    )
    text = raw[len(mark) :].decode(coding)
    return text.replace("\r\n", "\n").replace("\r", "\n")


def _unmarked(raw: bytes) -> str:
    """The encoding of a text without a byte order mark: UTF-16 if every second byte is 0, else
    UTF-8."""
    half = len(raw) // 2
    for first, coding in ((1, "utf-16-le"), (0, "utf-16-be")):
        if half and len(raw) % 2 == 0 and raw[first::2].count(0) == half:
            return coding
    return "utf-8"


def expanded(text: str) -> Path:
    """Replace a `~` or `$VARIABLE` at the start of a path, like a shell. Raises UsageError if the
    user or variable is unknown, or the path contains NUL."""
    if "\0" in text:
        raise UsageError(f"{text[:80]!r}: a path cannot contain NUL")
    variable = _VARIABLE.match(text)
    if variable is not None:
        name = variable[1] or variable[2]
        value = os.environ.get(name)
        if not value:
            raise UsageError(f"{text[:80]!r}: {name} is not set", hint="write the path out")
        return Path(value + text[variable.end() :])
    try:
        return Path(text).expanduser()
    except RuntimeError:
        raise UsageError(f"{text!r}: no home folder is known here", hint="write it out") from None
