"""Decodes text files, and expands paths."""

import io
import os
from contextlib import suppress
from pathlib import Path

from strew.errors import ConfigurationError, StrewError, UsageError
from strew.regexes import regex

_VARIABLE = regex(r"\$(?:([A-Za-z_][A-Za-z0-9_]*)|\{([A-Za-z_][A-Za-z0-9_]*)\})(?=/|$)")


def decode_text(
    raw: bytes,
    file: object,
    error: type[StrewError] = ConfigurationError,
    *,
    newline: str | None = None,
) -> str:
    """Decode the content of `file` as UTF-8, with or without a byte order mark. `newline` is that
    of `open`. Raises `error` for anything else."""
    with suppress(UnicodeDecodeError):
        if b"\0" not in raw:  # UTF-16 without a mark is valid UTF-8, but full of NULs
            return io.TextIOWrapper(io.BytesIO(raw), "utf-8-sig", newline=newline).read()
    raise error(f"{file}: not a text file in UTF-8", hint="save it as UTF-8")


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
