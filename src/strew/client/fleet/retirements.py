"""Finds the machines that leave a command's list on purpose. All others stay on it."""

import asyncio
import math
from collections.abc import Collection, Iterable
from typing import Final, NamedTuple

from strew.api.client.client import NodeClient
from strew.api.formats.values import Departures, NodeReport, SwarmNode
from strew.client.fleet.addresses import address_of
from strew.content.reference import Address
from strew.errors import NotFoundError
from strew.protocol.messages import PeerId

LOOK_EVERY_S: Final = 2.0
LOOK_S_PER_NODE: Final = 0.005
"""Interval between two looks for retired machines, while a machine is missing in the reports."""


class _Listing(NamedTuple):
    """A `process` has listed a machine with this `address`."""

    process: Address
    at_s: float
    address: str


class Retirements:
    """Keeps the Departures of the machines that a command has seen. Its rollout `began_s`, by the
    clock of the event loop; by default, with its first list."""

    def __init__(self, began_s: float | None = None) -> None:
        self._began_s = began_s
        self._dead_before: set[PeerId] = set()
        self.retired: set[PeerId] = set()
        self.stopped: set[PeerId] = set()
        self._listed: dict[PeerId, _Listing] = {}
        self._looked_s = -math.inf
        self._released: set[Address] = set()
        """The processes that do not tell their departures."""

    def on_listed(self, client: NodeClient, machines: Iterable[NodeReport | SwarmNode]) -> None:
        """Note the machines that the process has just listed. A retired one that is back counts
        again."""
        process, now = client.address, asyncio.get_running_loop().time()
        self._began_s = now if self._began_s is None else self._began_s
        for machine in machines:
            self._listed[machine.id] = _Listing(process, now, address_of(machine))
            self.retired.discard(machine.id)

    async def update(
        self,
        client: NodeClient,
        machines: Collection[NodeReport] | Collection[SwarmNode],
        *,
        at_once: bool = False,
    ) -> None:
        """Apply the list of the machines that answer. If it lacks one that was listed before, ask
        why, but not at each call unless `at_once`. Raises UnavailableError."""
        self.on_listed(client, machines)
        now = asyncio.get_running_loop().time()
        absent = self._listed.keys() - {machine.id for machine in machines} - self.retired
        interval_s = max(LOOK_EVERY_S, LOOK_S_PER_NODE * len(machines))
        if absent and (at_once or now - self._looked_s >= interval_s):
            departures = await self._departures(client, absent)
            self._looked_s, self.stopped = now, absent.intersection(departures.stopped)
            self.retired |= absent.intersection(departures.retired)
            age_s = asyncio.get_running_loop().time() - (self._began_s or 0.0)
            self._dead_before = {peer for peer in absent if departures.dead_s.get(peer, 0) > age_s}

    def on_given_up(self, peers: Iterable[PeerId]) -> None:
        """Retire the ephemeral machines among these that were dead before the rollout began. They
        were listed only because their lease had not ended."""
        self.retired |= self._dead_before.intersection(peers)

    async def _departures(self, client: NodeClient, absent: set[PeerId]) -> Departures:
        if client.address not in self._released:
            try:
                return await client.departures()
            except NotFoundError:
                self._released.add(client.address)
        return Departures(retired=await self._dropped_by_released(client, absent))

    async def _dropped_by_released(
        self, client: NodeClient, absent: set[PeerId]
    ) -> tuple[PeerId, ...]:
        """The machines that a released process has listed since its start, and lists neither as
        living nor as away. A new id at the same address is the same machine."""
        away = [machine for machine in await client.away(returning=True) if machine.id in absent]
        self.on_listed(client, away)
        living = {node.id: node for node in await client.nodes()}
        answered_s, taken = asyncio.get_running_loop().time(), set(map(address_of, living.values()))
        unknown = absent - {machine.id for machine in away} - living.keys()
        own = living.get(PeerId((await client.node()).id)) if unknown else None
        if own is None or not await client.remembers_away():
            return ()
        return tuple(
            peer
            for peer, (process, at_s, address) in self._listed.items()
            if peer in unknown and address not in taken
            if process == client.address and at_s >= answered_s - own.up_s
        )
