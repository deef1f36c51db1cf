"""Notices that UDP is blocked: exchanges over TCP succeed, but no datagram arrives.

Silence alone proves nothing, because the other members may be dead. Nor does one exchange: its
partner may have died right after it. So there must be two exchanges, some seconds apart, and no
datagram from the first one until a while after the second. Living members ping each other every
few seconds.
"""

import math

APART_S = 3.0
"""Minimum time between the two exchanges. A node that has joined starts its second exchange after
about 5 s."""

WAIT_S = 15.0
"""Wait for a datagram after the second exchange. Lower: a false warning after heavy loss, when
pings are up to 9 s apart; higher: the warning comes later."""

WARN_EVERY_S = 6 * 3600.0
"""Minimum time between two warnings: a fleet with a tracker may do without UDP on purpose."""


class UdpCheck:
    """Decides when a node warns that UDP is blocked."""

    def __init__(self) -> None:
        self._first_s = math.inf
        """When the first exchange since the last datagram took place."""
        self._due_s = math.inf
        """When to warn, unless a datagram arrives."""
        self._warned_s = -math.inf

    def on_datagram(self) -> None:
        self._first_s = self._due_s = math.inf

    def on_exchange(self, now: float) -> float | None:
        """Note an exchange with another member. Returns when to call `take_warning`, if this
        exchange is the second one."""
        self._first_s = min(self._first_s, now)
        earliest_s = max(self._first_s + APART_S, self._warned_s + WARN_EVERY_S)
        if now < earliest_s or self._due_s != math.inf:
            return None
        self._due_s = now + WAIT_S
        return self._due_s

    def take_warning(self, now: float) -> bool:
        """Whether to warn now."""
        if now < self._due_s:
            return False
        self._warned_s = now
        self._first_s = self._due_s = math.inf
        return True
