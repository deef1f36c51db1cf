"""Remembers the HTTP clients that a lock would shut out, so that `strew lock` can list them.

They are known by their address and program. This module has no clock: callers pass `now`.
"""

from collections.abc import Container
from typing import Final, Literal

from strew.limits.bounded import BoundedMap

RECENT_S: Final = 3600.0
"""How long a client is listed after its last request. Lower: a client that comes seldom is missed;
higher: one that is gone is listed for longer."""

CALLERS_MAX: Final = 8192

OWN_PROGRAM: Final = "strew"
"""Nodes and commands cannot be told apart by their requests."""

AccessMethod = Literal["plain", "key", "publishes", "token"]
"""How a client has come: without TLS; over TLS with the fleet key; the same, to publish; over TLS
with a token."""


class Callers:
    """When each client last used each access method."""

    def __init__(self) -> None:
        self._last_s: BoundedMap[tuple[str, str, AccessMethod], float] = BoundedMap(CALLERS_MAX)

    def note(self, host: str, program: str, method: AccessMethod, now: float) -> None:
        """Note a request that was admitted."""
        self._last_s.pop((host, program, method), None)
        self._last_s[host, program, method] = now

    def forget_node(self, host: str) -> None:
        """Forget the requests that may have been those of a node which has left this address."""
        self._last_s.pop((host, OWN_PROGRAM, "key"), None)

    def shut_out(self, now: float, nodes: Container[str]) -> list[tuple[str, str, AccessMethod]]:
        """The address, program and method of each client that a lock would shut out. Commands at
        the addresses of `nodes` can use the certificates there."""
        found = []
        for (host, program, method), at_s in self._last_s.items():
            token_s = self._last_s.get((host, program, "token"), -RECENT_S)
            if method == "key":  # a command that has a token reads with the fleet key
                is_mended = host in nodes or now - token_s < RECENT_S
            else:
                is_mended = token_s >= at_s
            if not is_mended and now - at_s < RECENT_S:
                found.append((host, program, method))
        return found
