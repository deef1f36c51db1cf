"""All errors that strew raises across packages, grouped by who can solve the problem.

There are three groups: `CallerError` (the request is wrong), `PeerError` (another machine failed or
cannot be reached) and `OperatorError` (this machine or its configuration prevents the work). Other
exceptions (OSError, sqlite3.Error, msgspec.ValidationError) are converted to one of these in the
package in which they occur.

Each class has the `code` that `--json` prints and the `exit_code` of commands. The docstring of a
class with a `code` of its own is for users: the manual and the manual page print it.

No message repeats a secret: `StrewError` hides the credentials in URLs, and `quoted`, for text that
somebody typed, also what may be a key or a token.
"""

import re
from typing import Any, ClassVar, Final

from strew.regexes import regex

HIDDEN: Final = "***"

QUOTED_MAX_CHARS: Final = 80

MANUAL: Final = "share/doc/strew"
"""Where the manual is installed: below /usr by packages and the image, below its prefix by pip."""

_CHECKED_CHARS_MAX: Final = 4096
"""The longest path, and longer than any URL with a password."""

_CREDENTIALS = regex(
    # user:password@ in a URL, or a token in place of both. A password may have a / that should have
    # been written %2F, but in //host:8080/path@1 nothing is secret.
    r"(?P<url>//|\w:/(?!/))"
    r"(?:[^\s/?#]{12,500}@|[^\s/?#:]{0,255}:[^\s/?#]{0,500}@|"
    r"(?![^\s:/]{0,255}:[0-9]{1,5}/)[^\s:/]{0,255}:\S{0,500}@)"
    r"|(?P<label>(?:password|passwd|token|secret|signature|api[_-]?key)=|authorization: *\w+ +)"
    r"[^\s&'\"]+",
    re.IGNORECASE,
)

_BREAK = r"(?:[\s>=]|\\{1,2}[nrt]?|%[0-3][0-9A-Fa-f]){1,20}"
"""What a terminal, a mail program, `repr` or a URL puts into a long word."""

_TICKET = regex(
    # The prefix, however its + was written. Without a prefix, the version byte or the length and
    # the mixed case of base64 show a ticket.
    r"(?:(?P<label>(?i:ticket)(?:\+|%(?:25){0,3}2[Bb]|&\#43;|\\u002[Bb]))"
    rf"(?:[\w-]{{16,}}|(?:{_BREAK})?A[\w-]*)"
    r"|(?:(?<![A-Za-z])|(?<=icket))AQ[A-H](?=[\w-]{0,40}[a-z])[\w-]{28,}"
    r"|(?<![\w-])(?=(?:[\w-]{0,60}?[a-z][A-Z]){3})(?=[\w-]{0,90}[0-9])[\w-]{72,})"
    # the further lines, which are neither words nor flags
    rf"(?:{_BREAK}(?=[a-z_-]{{0,40}}[A-Z0-9])[\w-]+)*",
    re.ASCII,
)

_SCHEME = regex(r"[a-z][a-z0-9+.-]{0,20}:?/{1,2}", re.IGNORECASE)
_HOST_AND_PORT = regex(r"[^\s:/]+:[0-9]{1,5}/")
_ONE_WORD = regex(r"[\w+=.:-]+", re.ASCII)
_LONG_WORD = regex(r"[0-9a-z]{24}|[0-9a-z]{16}[.][\w-]{30}", re.IGNORECASE)
_KEY_CHARS_MIN = 32
_PADDING = "\ufeff \t\r\n"


def without_credentials(text: str) -> str:
    """Hide the user and password of URLs, parameters such as `password=`, and tickets, in any
    text."""
    text = without_tickets(text)
    may_have_one = "@" in text or "=" in text or ": " in text
    return _CREDENTIALS.sub(_hidden, text) if may_have_one else text


def without_tickets(text: str) -> str:
    """Hide tickets in any text, also those that were wrapped, encoded or cut."""
    return _TICKET.sub(lambda found: f"{found['label'] or ''}{HIDDEN}", text)


def tickets_in(text: str) -> list[str]:
    """The parts of a text that `without_tickets` hides, with their prefixes."""
    return [found[0] for found in _TICKET.finditer(text)]


def _hidden(found: re.Match[str]) -> str:
    return f"{found['url']}{HIDDEN}@" if found["url"] else f"{found['label']}{HIDDEN}"


def without_login(text: str) -> str:
    """Hide the credentials in a text that is a URL as a whole. It may lack its scheme, or a part of
    that, and its password may have a space."""
    login, separator, rest = text.rpartition("@")
    scheme = _SCHEME.match(login)
    begin = scheme.end() if scheme is not None else 0
    if (
        separator
        and ":" in login[begin:]
        and not (rest.startswith("sha256:") or _HOST_AND_PORT.match(login, begin))
    ):
        text = f"{login[:begin]}{HIDDEN}@{rest}"
    return without_credentials(text)


def quoted(text: str, chars_max: int = QUOTED_MAX_CHARS) -> str:
    """Quote user input for an error: on one line, of bounded length, and without secrets."""
    if may_be_key(text):
        return f"a text of {len(text.strip(_PADDING))} characters"
    words = without_login(text[:_CHECKED_CHARS_MAX]).split(" ")
    text = " ".join(HIDDEN if may_be_key(word) else word for word in words)
    shown = text if len(text) <= chars_max else text[: chars_max - 1] + "…"
    return repr(shown) if shown.isprintable() else ascii(shown)


def may_be_key(text: str) -> bool:
    """Whether a text looks like a key or a token, also a mistyped one: they are long and have no
    words. Public keys and digests begin with their kind, such as `blake3:`."""
    typed = text[:_CHECKED_CHARS_MAX].strip(_PADDING)
    if "-----BEGIN" in typed:  # PEM
        return True
    if len(typed) < _KEY_CHARS_MIN or not _ONE_WORD.fullmatch(typed):
        return False
    word = _LONG_WORD.search(typed.partition(":")[0])
    return word is not None and not word[0].isalpha()


def see_manual(page: str, heading: str) -> str:
    """A hint that names a section of the manual. `page` is its path in the repository.

    The text does not depend on this installation, as hints are also sent to other machines.
    """
    return f"see '{heading}' in /usr/{MANUAL}/{page}, or with pip in VENV/{MANUAL}"


class StrewError(Exception):
    """Base class. `message` is one line with the input and the problem, `hint` a one-line remedy or
    empty."""

    code: ClassVar[str] = "error"
    exit_code: ClassVar[int] = 1

    def __init__(self, message: str, *, hint: str = "") -> None:
        self.message = without_credentials(message)
        self.hint = without_credentials(hint)
        super().__init__(self.message)

    def __str__(self) -> str:
        return f"{self.message} ({self.hint})" if self.hint else self.message

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickle it without a call of `__init__`, whose arguments differ between subclasses."""
        return _unpickled, (type(self), self.args), vars(self)


def _unpickled(kind: type[StrewError], args: tuple[object, ...]) -> StrewError:
    error = kind.__new__(kind)
    error.args = args
    return error


class CallerError(StrewError):
    """The caller must change the request: repeating it fails again."""


class UsageError(CallerError):
    """An argument, path or reference is invalid."""

    code = "usage"
    exit_code = 2


class NotFoundError(CallerError):
    """The name, artifact or machine does not exist."""

    code = "not-found"
    exit_code = 3


class ConfigurationError(CallerError):
    """A setting is unknown, missing or invalid, or contradicts another one."""

    code = "configuration"
    exit_code = 9


class InputChangedError(CallerError):
    """A file was modified while it was being read."""

    code = "changed"
    exit_code = 1


class PeerError(StrewError):
    """Another machine failed. A different one may work."""


class IntegrityError(PeerError):
    """Data does not match its digest, or a name is untrusted, too old or expired."""

    code = "integrity"
    exit_code = 4


class ProtocolError(PeerError):
    """A message is malformed, too large or unexpected, or its sender has another protocol."""

    code = "protocol"
    exit_code = 1


class UnavailableError(PeerError):
    """No tracker or peer can be reached. For a service: its address or port is not available, or
    its certificate is not valid by this machine's date."""

    code = "unavailable"
    exit_code = 5


STOPPING = "this process is stopping"
"""The message of an UnavailableError by which clients know that the process is stopping."""


class DatabaseAwayError(UnavailableError):
    """The trackers' shared database does not answer."""

    code = "database"


class CutOffError(UnavailableError):
    """A tracker hears neither another tracker nor a machine, so it may have missed a change."""

    code = "cut-off"


class DeniedError(PeerError):
    """The fleet key, token or certificate was rejected, or its role does not allow this."""

    code = "denied"
    exit_code = 6


class OperatorError(StrewError):
    """This machine or its configuration prevents the work. A user must solve the problem."""


class DiskError(OperatorError):
    """A disk is full, read-only or failing, a folder is in use, or file descriptors are used up."""

    code = "disk"
    exit_code = 7


class NoRoomError(DiskError):
    """A disk or quota is full. `need_bytes` must be free at `folder` to continue. If it
    `lacks_bytes`, the free bytes of the disk explain it; otherwise a quota or the inodes do."""

    def __init__(
        self,
        message: str,
        *,
        hint: str = "",
        need_bytes: int,
        folder: str,
        lacks_bytes: bool = True,
    ) -> None:
        super().__init__(message, hint=hint)
        self.need_bytes = need_bytes
        self.folder = folder
        self.lacks_bytes = lacks_bytes


class InUseError(DiskError):
    """Another strew process works on the same file, or in the same folder. This one can go on when
    that has ended."""


class PartialError(OperatorError):
    """Some machines failed or are refused, none was reached, or with --fail-if-away some are
    away."""

    code = "partial"
    exit_code = 8


class DeadlineExceededError(OperatorError):
    """The time of --deadline has passed."""

    code = "deadline"
    exit_code = 10
