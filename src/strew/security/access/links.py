"""Short-lived tokens for printed dashboard addresses.

A browser keeps all visited addresses in its history, including the part after `#`. So the token in
such an address opens the dashboard for one day and allows nothing else. The page exchanges it at
once for a session token, which a tab keeps as long as it is open. That token can only read, and
expires after 30 days.
"""

from typing import Annotated

import msgspec

from strew.fleet_key import TOKEN_CHARS_MAX, FleetKey, same_text

LINK_S = 86_400.0
"""How long a printed address opens the dashboard. Lower: it has expired before someone scrolls back
to it; higher: whoever reads the browser's history later can use it."""

SESSION_S = 30 * 86_400.0
"""How long an open tab can read. Lower: wall screens need a new sign-in more often; higher: a token
copied from the network works for longer."""

LINK = "l."
SESSION = "s."
_LABELS = {LINK: b"link", SESSION: b"session"}


class SessionRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Body of POST /api/v1/session: the token of a printed address."""

    link: Annotated[str, msgspec.Meta(max_length=TOKEN_CHARS_MAX)]


class SessionAnswer(msgspec.Struct, frozen=True):
    """The session token."""

    token: str


def link_token(key: FleetKey, now_s: float) -> str:
    """A token for an address printed now. All processes of the fleet accept it."""
    return _until(key, LINK, int(now_s + LINK_S))


def session_token(key: FleetKey, now_s: float, life_s: float = SESSION_S) -> str:
    """A session token for a tab opened now, or for a program. All processes of the fleet accept
    it."""
    return _until(key, SESSION, int(now_s + life_s))


def is_open(key: FleetKey, kind: str, token: str, now_s: float) -> bool:
    """Whether `token` is a valid token of this fleet and kind (LINK or SESSION)."""
    if len(token) > TOKEN_CHARS_MAX:
        return False
    ends = token.removeprefix(kind).partition(".")[0]
    ends_s = int(ends) if ends.isascii() and ends.isdigit() else 0
    return same_text(token, _until(key, kind, ends_s)) and now_s < ends_s


def _until(key: FleetKey, kind: str, ends_s: int) -> str:
    return f"{kind}{ends_s}.{key.proof(_LABELS[kind], str(ends_s).encode()).hex()}"
