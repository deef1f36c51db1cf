"""Tokens for addresses that are given to browsers and other programs.

    KIND MAKER "." END "." MAC

The process that serves an address makes its token, with a secret that no other process has. The
token names the credential that asked for it, the *maker*, and is valid only as long as that is.

A browser keeps all visited addresses in its history, including the part after `#`. So the token in
the address of the dashboard is valid for one day, and allows nothing but to get a session token.
The page does that at once, and a tab keeps the session token as long as it is open.
"""

import hmac
import re
from typing import Annotated, Final, Protocol

import msgspec

from strew.regexes import regex

LINK_S = 86_400.0
"""How long a printed address opens the dashboard. Lower: it has expired before someone scrolls back
to it; higher: whoever reads the browser's history later can use it."""

SESSION_S = 30 * 86_400.0
"""How long an open tab can read. Lower: wall screens need a new sign-in more often; higher: a
copied token works for longer."""

LINK, SESSION = "l.", "s."
"""The kinds for the dashboard. A session can look at everything, and opens no files."""

BY_TOKEN, BY_CERTIFICATE = "t.", "c."
"""The kinds that open the files of one artifact, by the credential of their maker."""

_TOKEN: Final = regex(r"[a-z]\.([0-9a-f]{16,32})\.([0-9]{1,12})\.[0-9a-f]{32}", re.ASCII)


class Secrets(Protocol):
    """Has the secrets of a process: strew.security.certificates.keyring.Keyring."""

    @property
    def files(self) -> object:
        """None while the process has no certificate, and so no secrets."""

    def secret(self, label: bytes) -> bytes: ...


class SessionRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Body of POST /api/v1/session: the token of a printed address."""

    link: Annotated[str, msgspec.Meta(max_length=128)]


class SessionAnswer(msgspec.Struct, frozen=True):
    """The session token."""

    token: str


def make_link(keyring: Secrets, kind: str, maker: str, ends_s: float, about: bytes = b"") -> str:
    """A token that ends at a unix time; with 0, only its maker ends it. It is valid only together
    with `about`."""
    said = f"{kind}{maker}.{int(ends_s)}."
    mac = hmac.digest(keyring.secret(b"addresses"), said.encode() + about, "sha256")
    return said + mac.hex()[:32]


def maker_in(token: str) -> str:
    """The maker that a token claims, which is not checked; empty if the text has another form."""
    return found[1] if (found := _TOKEN.fullmatch(token)) else ""


def is_open(keyring: Secrets, kind: str, token: str, now_s: float, about: bytes = b"") -> bool:
    """Whether this process has made a token of this kind, and it has not expired."""
    found = _TOKEN.fullmatch(token)
    if found is None or keyring.files is None:
        return False
    ends_s = int(found[2])
    is_right = hmac.compare_digest(token, make_link(keyring, kind, found[1], ends_s, about))
    return is_right and not 0 < ends_s <= now_s
