"""The sender's part in connecting hosts: it tells each one of a few others.

A host that cannot reach the sender says `cut-off`, and is told of hosts whose nodes run. If there
is none yet, the first is told of nobody, and so uses its tunnel; the others wait for its node. Each
host says `serving` when its node runs, is told of others again, and says whether it has `met` one.
The hosts' part is strew.client.copy.joining.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import count, islice
from typing import Final

from strew.client.copy.messages import HostAddresses, Introduction
from strew.client.copy.results import Host

NEWEST_NAMED: Final = 2
"""A host is told of the oldest node, and of this many of the newest: the oldest may be in another
network."""

SCOUT_WITHIN_S: Final = 30.0
"""How long the others wait for the node of the host that goes first. It fetches the manifest."""

SINGLE_SCOUTS: Final = 2
"""After this many hosts that went first have failed, two go for each that fails: the cause may be
the same on all hosts."""

UNSHARED: Final = (
    "no connection to the other hosts, so this machine sent all that it needed (open a port "
    "between the hosts for TCP and UDP, and give --listen :PORT)"
)


@dataclass(slots=True, eq=False)
class Guest:
    """What is known of the connections of one host."""

    host: Host
    has_arrived: asyncio.Event = field(default_factory=asyncio.Event)
    """Set when its node runs, or it has the files."""
    told_of: list["Guest"] = field(default_factory=list)
    has_met: bool | None = None
    """Whether the host has reached another host or was reached by one; None if that was not
    tried."""

    def on_met(self, index: object) -> None:
        """Note that the host has reached the node at this index of its introduction. None means
        that it has reached no node."""
        if isinstance(index, int) and 0 <= index < len(self.told_of):
            self.has_met = self.told_of[index].has_met = True
            return
        for guest in (self, *self.told_of):
            guest.has_met = bool(guest.has_met)

    @property
    def could_not_share(self) -> bool:
        """Whether the host got everything from the sender, because it reaches no other host."""
        outcome = self.host.outcome
        return self.has_met is False and outcome is not None and outcome.from_origin_ratio > 0.9


class Introductions:
    """The nodes of one copy."""

    def __init__(self) -> None:
        self._nodes: dict[Guest, HostAddresses] = {}
        """The running nodes, the oldest first."""
        self._scouts = asyncio.Semaphore()
        self._failed_scouts = 0
        self._ranks = count()

    async def on_cut_off(self, guest: Guest, send: Callable[[Introduction], None]) -> None:
        """Introduce a host as soon as a node runs, or it may go first. To be cancelled
        when the host ends."""
        async with self._scouts:
            nodes = self._some()
            send(Introduction(tuple(nodes.values()), next(self._ranks)))
            if nodes:
                return
            try:
                with suppress(TimeoutError):
                    async with asyncio.timeout(SCOUT_WITHIN_S):
                        await guest.has_arrived.wait()
            finally:
                self._failed_scouts += not self._nodes
                if self._failed_scouts > SINGLE_SCOUTS and not self._nodes:
                    self._scouts.release()

    def on_serving(self, guest: Guest, node: HostAddresses) -> Introduction:
        """Note that the node of a host runs, and introduce other hosts to it."""
        others = self._some()
        self._nodes[guest], guest.told_of = node, list(others)
        guest.has_arrived.set()
        return Introduction(tuple(others.values()))

    def on_left(self, guest: Guest) -> None:
        self._nodes.pop(guest, None)

    def _some(self) -> dict[Guest, HostAddresses]:
        nodes = self._nodes.items()
        return dict((*islice(nodes, 1), *islice(reversed(nodes), NEWEST_NAMED)))
