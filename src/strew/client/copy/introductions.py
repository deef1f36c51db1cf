"""The sender's part in connecting hosts: it tells each one of a few others.

A host that cannot reach the sender says `cut-off`, and is told of hosts whose nodes run. If there
is none yet, the first is told of nobody, and so uses its tunnel; the others wait for its node. Each
host says `serving` when its node runs, is told of others again, and says whether it has `met` one.
The hosts' part is strew.client.copy.joining.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from itertools import count, islice
from typing import Final

from strew.client.copy.messages import HostAddresses, Introduction
from strew.client.copy.roster import Host

NEWEST_NAMED: Final = 2
"""A host is told of the oldest node, and of this many of the newest: the oldest may be in another
network."""

SCOUT_WITHIN_S: Final = 30.0
"""How long the others wait for the node of the host that goes first. It fetches the manifest."""

SINGLE_SCOUTS: Final = 2
"""After this many hosts that went first have failed, two go for each that fails: the cause may be
the same on all hosts."""


class Introductions:
    """The nodes of one copy."""

    def __init__(self) -> None:
        self._nodes: dict[Host, HostAddresses] = {}
        """The running nodes, the oldest first."""
        self._scouts = asyncio.Semaphore()
        self._failed_scouts = 0
        self._ranks = count()

    async def on_cut_off(self, host: Host, send: Callable[[Introduction], None]) -> None:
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
                        await host.has_arrived.wait()
            finally:
                self._failed_scouts += not self._nodes
                if self._failed_scouts > SINGLE_SCOUTS and not self._nodes:
                    self._scouts.release()

    def on_serving(self, host: Host, node: HostAddresses) -> Introduction:
        """Note that the node of a host runs, and introduce other hosts to it."""
        others = self._some()
        self._nodes[host], host.told_of = node, list(others)
        host.has_arrived.set()
        return Introduction(tuple(others.values()))

    def on_left(self, host: Host) -> None:
        self._nodes.pop(host, None)

    def _some(self) -> dict[Host, HostAddresses]:
        nodes = self._nodes.items()
        return dict((*islice(nodes, 1), *islice(reversed(nodes), NEWEST_NAMED)))
