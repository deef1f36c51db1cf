"""Upload slots: the number of neighbours that a node sends to at once, in all its swarms."""

from __future__ import annotations

import math
from collections.abc import Container
from enum import Enum

SLOTS_DEFAULT = 3
"""Neighbours that are served requested chunks at once. With one, the uplink idles between
chunks."""


PIPELINE_MAX = 2
"""Requested chunks on one connection. The second fills the gap after the first."""

SOURCE_PIPELINE_MAX = 16
"""Requested chunks on the connection to a filling origin in the same site. They cover a round trip
of 12 ms with chunks of 1 MiB at 10 Gbit/s."""

FAR_PIPELINE_MAX = 1024
"""Requested chunks on a connection to another site. Half of them are 0.4 s at 10 Gbit/s with
chunks of 1 MiB."""

DETACHED_MAX_RATIO = 2
"""Slow sends without a slot, as a multiple of the slots for requested chunks."""


class Slot(Enum):
    """What a connection that is being sent to occupies."""

    NONE = 0
    SERVING = 1
    DETACHED = 2
    """No slot any more: the send is slow and goes on without one."""


class UploadSlots:
    """Counts that the swarms of one node share.

    A slot is a connection that is being sent to. `limit` neighbours are served chunks that they
    requested; streams take no slot. A send that takes far longer than others is *detached*:
    it goes on, and its slot is free, so that slow receivers never leave the uplink idle.
    """

    __slots__ = (
        "background",
        "detached",
        "foreground_bytes",
        "foreground_until_s",
        "limit",
        "serving",
    )

    def __init__(self, limit: int = SLOTS_DEFAULT) -> None:
        self.limit = limit
        self.serving = 0
        self.detached = 0
        self.background: Container[int] = ()
        """The keys of the background swarms, as a live view."""
        self.foreground_bytes = 0
        """What the streams of all other swarms have sent."""
        self.foreground_until_s = -math.inf
        """Until this time those streams count as flowing."""

    @property
    def free(self) -> int:
        """Slots left for requested chunks."""
        return self.limit - self.serving

    def take(self) -> Slot:
        """Occupy a slot."""
        self.serving += 1
        return Slot.SERVING

    def give_back(self, slot: Slot) -> None:
        """Release what a connection occupied."""
        if slot is Slot.SERVING:
            self.serving -= 1
        elif slot is Slot.DETACHED:
            self.detached -= 1
        assert self.serving >= 0 and self.detached >= 0

    def detach(self, slot: Slot) -> bool:
        """Release the slot of a slow send that goes on; False if there are too many of these."""
        if self.detached >= self.limit * DETACHED_MAX_RATIO:
            return False
        self.give_back(slot)
        self.detached += 1
        return True
