"""Whether a tracker is cut off from its fleet.

One of several trackers that hears neither the others nor a machine may have missed any change. So
it changes no name and confirms no result, and commands go to the next tracker. A cut may be only
seconds old, so each decision needs a new sign of life.
"""

from __future__ import annotations

import asyncio
import contextlib
import heapq
import math
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import Final, Never

from aiohttp import web

from strew import clocks
from strew.api.client.client import Clients
from strew.api.client.snapshots import snapshot_of
from strew.api.formats.values import DECIDING, NodeReport
from strew.api.server.gate import Handler, reference_of
from strew.content.reference import Address
from strew.discovery.announce.rate_limit import ANNOUNCE_EVERY_S
from strew.errors import CutOffError
from strew.logs import Logger
from strew.protocol.envelope import subject_in
from strew.protocol.messages import PeerId
from strew.protocol.records import Forgetting
from strew.protocol_number import MismatchError
from strew.tasks import Tasks, next_beat
from strew.tracker.sharing.exchange import BEAT_S, RowExchange
from strew.tracker.view.fleet import FleetView

CUT_OFF: Final = "this tracker hears neither the other trackers nor a machine"

FRESH_S: Final = 0.5
"""A sign of life counts for this long. Higher: a tracker may miss a change that is this recent."""

STEP_S: Final = 1.0
LAST_STEP_S: Final = ANNOUNCE_EVERY_S + 1.0
"""How long the other trackers have to answer, then the machines, and then those that can only be
made to announce, as behind NAT."""

ASKED_MAX: Final = 8
"""The number of machines that are asked for a sign of life, whatever the size of the fleet."""

_DECIDING: Final = ("check", "publish", "withdraw", "save-history", "history", "departures")

_log = Logger(__name__)


class Isolation:
    """Finds out whether a tracker is cut off. `recall` makes a node announce."""

    def __init__(
        self,
        fleet: FleetView,
        exchange: RowExchange,
        clients: Clients,
        recall: Callable[[PeerId], object],
    ) -> None:
        self._fleet, self._exchange, self._clients, self._recall = fleet, exchange, clients, recall
        self._heard = asyncio.Event()
        self._looking = asyncio.Lock()
        self._known_s = -math.inf
        """When it was last found out whether this tracker is cut off."""
        self._is_silent = False

    @property
    def is_cut_off(self) -> bool:
        """Whether nobody has been heard since a search for a sign of life has failed."""
        return self._is_silent and self._has_company()

    def _has_company(self) -> bool:
        """Whether this tracker knows both other trackers and machines that follow names."""
        return bool(self._fleet.followers.trackers()) and self._fleet.followers.has_any(
            but=self._fleet.own
        )

    def on_heard(self) -> None:
        """Note a sign of life from another tracker or from a machine."""
        self._known_s = clocks.monotonic_s()
        if self._is_silent:
            _log.info("this tracker hears its fleet again")
            self._is_silent, self._fleet.reconnected_s = False, self._known_s
        self._heard.set()

    def guards(self, handlers: Mapping[str, Handler]) -> dict[str, Handler]:
        """Wrappers of the handlers with which a tracker decides."""

        async def guarded(op: str, handler: Handler, request: web.Request) -> web.StreamResponse:
            if _decides(op, request):
                await self._require_contact()
            return await handler(request)

        return {op: partial(guarded, op, handlers[op]) for op in _DECIDING}

    async def _require_contact(self) -> None:
        """Raises CutOffError unless this tracker may decide."""
        await self._look()
        if self.is_cut_off:
            for build in self._fleet.followers.refused().values():
                mismatch = MismatchError(build, CUT_OFF)
                raise CutOffError(mismatch.message, hint=mismatch.hint)
            raise CutOffError(
                CUT_OFF,
                hint="name another tracker with --at; if the others are gone for good, remove "
                "them with 'strew forget HOST'",
            )

    async def watch(self) -> Never:
        """Look for a sign of life when the last tracker is lost, and after that whenever machines
        come or go. Runs until cancelled."""
        looked_at: int | None = None
        while True:
            await next_beat(BEAT_S)
            if self._exchange.is_in_touch:
                looked_at = None
            elif looked_at != (moves := self._fleet.followers.moves):
                looked_at = moves
                await self._look()

    async def _look(self) -> None:
        async with self._looking:
            if clocks.monotonic_s() - self._known_s < FRESH_S or not self._has_company():
                return
            if not await self._finds_anybody():
                if not self._is_silent:
                    _log.warning(f"{CUT_OFF}, so it changes no names")
                self._is_silent, self._known_s = True, clocks.monotonic_s()

    async def _finds_anybody(self) -> bool:
        self._heard.clear()
        self._exchange.ask_all()
        if self._exchange.is_in_touch and await self._hears_within(STEP_S):
            return True
        known = *self._fleet.nodes(), *self._fleet.away(returning=True)
        machines = _likeliest(node for node in known if node.id != self._fleet.own)
        async with Tasks() as tasks:
            for machine in machines:
                tasks.start(self._ask(machine))
            if await self._hears_within(STEP_S):
                return True
            for machine in machines:
                self._recall(machine.id)
            return await self._hears_within(LAST_STEP_S)

    async def _hears_within(self, seconds: float) -> bool:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await self._heard.wait()
        return self._heard.is_set()

    async def _ask(self, machine: NodeReport) -> None:
        """Count the answer of a machine, unless it shows that this tracker has missed a change."""
        snapshot = await snapshot_of(Address(machine.host, machine.port), self._clients)
        if snapshot is None or snapshot.id != machine.id:
            return
        index = self._fleet.index
        if all(
            any(record.version >= release.version for record in index.of_name(release.name))
            for release in (snapshot.deployment.releases if snapshot.deployment else ())
        ):
            self.on_heard()
        else:
            self._fleet.reconnected_s = clocks.monotonic_s()


def _decides(op: str, request: web.Request) -> bool:
    """Whether a request needs a tracker that is not cut off. A history may be looked at, and a lost
    tracker may be forgotten."""
    if op == "history":
        return DECIDING in request.query
    return op == "departures" or subject_in(Forgetting, reference_of(request)) is None


def _likeliest(nodes: Iterable[NodeReport]) -> list[NodeReport]:
    """The machines that follow names, and are the most likely to answer."""
    return heapq.nsmallest(
        ASKED_MAX,
        (node for node in nodes if node.follows),
        key=lambda node: (node.away_s, node.is_silent, not node.lease_s, node.heard_s),
    )
