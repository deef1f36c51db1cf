"""Finds out which of the machines that are away run another protocol.

A refused machine calls only the addresses of its `--join`. Any other process must ask it, or a
command would take it for switched off. Nothing is asked until a client wants to know who is away.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from typing import Final

from strew.agent.driver import Driver
from strew.api.client.client import Clients
from strew.api.client.snapshots import AT_ONCE
from strew.api.formats.values import NodeReport
from strew.api.server.other_protocols import RefusedMachine
from strew.content.reference import Address
from strew.discovery.announce.protocol import Peer
from strew.errors import StrewError
from strew.limits.bounded import BoundedMap
from strew.protocol.messages import PeerId
from strew.protocol_number import MismatchError
from strew.tasks import together
from strew.tracker.view.followers import AWAY_MAX, Followers

ASK_AGAIN_S: Final = 30.0
"""The shortest pause before a silent machine is asked again. The dashboard asks every 5 s."""

WAIT_S: Final = 1.0
"""How long a client waits for the answers. It never waits for a machine that was silent before, so
one that is switched off delays only one command."""


class MismatchSearch:
    """Asks the absent `followers`, and calls `on_found` for each that has another protocol."""

    def __init__(
        self,
        driver: Driver,
        clients: Clients,
        followers: Followers,
        on_found: Callable[[RefusedMachine], None],
    ) -> None:
        self._driver, self._clients = driver, clients
        self._followers, self._on_found = followers, on_found
        self._asked_s: BoundedMap[PeerId, float] = BoundedMap(AWAY_MAX)
        """When machines were asked that did not answer with another protocol."""
        self._asking: asyncio.Task[None] | None = None
        self._waited_until_s = 0.0

    async def look(self) -> None:
        """Ask the machines that are due, and wait a moment for them."""
        now = self._driver.now()
        if self._asking is None or self._asking.done():
            due = [
                node
                for node in self._followers.away(returning=True)
                if not node.is_refused and now - self._last_s(node) >= ASK_AGAIN_S
            ]
            if not due:
                return
            due.sort(key=self._last_s)
            self._waited_until_s = now if due[0].id in self._asked_s else now + WAIT_S
            self._asking = self._driver.spawn(self._ask_all(due))
        if now < self._waited_until_s:
            await asyncio.wait({self._asking}, timeout=self._waited_until_s - now)

    def _last_s(self, node: NodeReport) -> float:
        return self._asked_s.get(node.id, -math.inf)

    async def _ask_all(self, nodes: list[NodeReport]) -> None:
        unasked = iter(nodes)

        async def ask_in_turn() -> None:
            for node in unasked:
                await self._ask(node)

        await together(ask_in_turn() for _ in nodes[:AT_ONCE])

    async def _ask(self, node: NodeReport) -> None:
        """Ask one machine. TLS proves that the answer comes from the fleet."""
        self._asked_s[node.id] = self._driver.now()
        try:
            await self._clients.at(Address(node.host, node.port)).greet()
        except MismatchError as error:
            self._asked_s.pop(node.id, None)
            peer = Peer(node.id, node.host, node.port, node.zone)
            self._on_found(RefusedMachine(peer, node.follows, "", error.other))
        except StrewError:
            pass  # it is away
