"""Finds the machines that leave a command's list on purpose. All others stay on it."""

import asyncio
import math
from collections.abc import Collection, Iterable
from typing import Final

from strew.api.client.client import NodeClient
from strew.api.formats.values import NodeReport, SwarmNode
from strew.protocol.messages import PeerId

LOOK_EVERY_S: Final = 2.0
LOOK_S_PER_NODE: Final = 0.005
"""Interval between two looks for retired machines, while a machine is missing in the reports."""


class Retirements:
    """Keeps the Departures of the machines that a command has seen. Its rollout `began_s`, by the
    clock of the event loop; by default, with its first list."""

    def __init__(self, began_s: float | None = None) -> None:
        self._began_s = began_s
        self._dead_before: set[PeerId] = set()
        self.retired: set[PeerId] = set()
        self.stopped: set[PeerId] = set()
        self._listed: set[PeerId] = set()
        self._looked_s = -math.inf

    def on_listed(self, machines: Iterable[NodeReport | SwarmNode]) -> None:
        """Note the machines that a process has just listed. A retired one that is back counts
        again."""
        if self._began_s is None:
            self._began_s = asyncio.get_running_loop().time()
        peers = {machine.id for machine in machines}
        self._listed |= peers
        self.retired -= peers

    async def update(
        self,
        client: NodeClient,
        machines: Collection[NodeReport] | Collection[SwarmNode],
        *,
        at_once: bool = False,
    ) -> None:
        """Apply the list of the machines that answer. If it lacks one that was listed before, ask
        why, but not at each call unless `at_once`. Raises UnavailableError."""
        self.on_listed(machines)
        now = asyncio.get_running_loop().time()
        absent = self._listed - {machine.id for machine in machines} - self.retired
        interval_s = max(LOOK_EVERY_S, LOOK_S_PER_NODE * len(machines))
        if absent and (at_once or now - self._looked_s >= interval_s):
            departures = await client.departures()
            self._looked_s, self.stopped = now, absent.intersection(departures.stopped)
            self.retired |= absent.intersection(departures.retired)
            age_s = asyncio.get_running_loop().time() - (self._began_s or 0.0)
            self._dead_before = {peer for peer in absent if departures.dead_s.get(peer, 0) > age_s}

    def on_given_up(self, peers: Iterable[PeerId]) -> None:
        """Retire the ephemeral machines among these that were dead before the rollout began. They
        were listed only because their lease had not ended."""
        self.retired |= self._dead_before.intersection(peers)
