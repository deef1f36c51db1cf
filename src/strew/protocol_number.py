"""The number of the protocol, and the error for a process that has another one.

Processes work together only if their numbers are equal. "Compatibility" in protocol/README.md says
where the number travels, and what must stay as it is so that later protocols are refused clearly.
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple

import strew
from strew.errors import ProtocolError
from strew.regexes import regex

PROTOCOL: Final = 2
"""The number of all that passes between processes: links, HTTP, datagrams and the orders of cp."""

HEADER: Final = "Strew-Protocol"
"""The header with the `Build.text` of its sender, in strew's requests and in their responses."""

_TEXT: Final = regex(r"([0-9]{1,4}) ([A-Za-z0-9._+-]{0,64})", re.ASCII)


class Build(NamedTuple):
    """The protocol of a process, and its version of strew."""

    protocol: int
    version: str

    @property
    def text(self) -> str:
        """Both as they travel, such as `2 1.0.0`."""
        return f"{self.protocol} {self.version}"


OWN: Final = Build(PROTOCOL, getattr(strew, "__version__", ""))
"""This process. It has no version on a host that got its modules from `strew cp`."""

UNNUMBERED: Final = Build(1, "0.3.0 or older")
"""A strew that sends no number."""


def build_in(text: object) -> Build:
    """Read a `Build.text` from another process of strew. Anything else is UNNUMBERED."""
    found = _TEXT.fullmatch(text) if isinstance(text, str) else None
    return Build(int(found[1]), found[2]) if found else UNNUMBERED


class MismatchError(ProtocolError):
    """The process `who` has the protocol of `other`, which is not that of this one. The text reads
    the same on both sides."""

    def __init__(self, other: Build, who: str = "") -> None:
        older, newer = sorted((other, OWN))
        super().__init__(
            f"{who}{': ' if who else ''}strew {older.version} (protocol {older.protocol}) and "
            f"strew {newer.version} (protocol {newer.protocol}) do not work together",
            hint=f"upgrade the older one to {newer.version}",
        )
        self.other = other


def require_protocol(text: object, who: str) -> None:
    """Raises MismatchError unless a `Build.text` has the protocol of this process."""
    if (other := build_in(text)).protocol != PROTOCOL:
        raise MismatchError(other, who)
