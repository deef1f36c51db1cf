"""Whether this tracker alone has lost the database that it shares with others.

Then it hears of no new name, and can publish none, but the others can. So it sends its nodes to
them: it ends their event streams and refuses their announces. A node that comes back soon after
that knows no other tracker which answers, and may stay. While the database is away for all
trackers, none does so.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import Final

from strew.api.client.client import Clients
from strew.content.reference import Address
from strew.logs import Logger
from strew.protocol.messages import PeerId
from strew.tasks import together

LOOK_EVERY_S: Final = 5.0

SURE_AFTER_S: Final = 15.0
"""When the database is away for all, others notice it within this time
(strew.tracker.postgres.database). Lower: nodes are sent away by mistake; higher: they hear of new
names later."""

COMES_BACK_S: Final = 30.0
"""A node that was sent away and knows no other tracker is back within this time. A node that found
another one tries this one again after a minute (strew.discovery.announce.announcer)."""

_log = Logger(__name__)


class CutOff:
    """Sends nodes to other trackers while only this one lacks the database. `away_s` returns for
    how long the database has not answered here, None if it does; `others` where the other trackers
    were when it last did; `clock` gives seconds."""

    def __init__(
        self,
        clients: Clients,
        away_s: Callable[[], float | None],
        others: Callable[[], Sequence[Address]],
        clock: Callable[[], float],
    ) -> None:
        self._clients = clients
        self._away_s = away_s
        self._others = others
        self._clock = clock
        self._is_alone = False
        self._sent_away_s: dict[PeerId, float] = {}
        self._staying: set[PeerId] = set()

    async def watch(self, end_streams: Callable[[], None]) -> None:
        """Check whether this tracker alone has lost the database, until cancelled. `end_streams`
        ends the event streams of nodes."""
        while True:
            await asyncio.sleep(LOOK_EVERY_S)
            was_alone, self._is_alone = self._is_alone, await self._others_have_it()
            if self._is_alone and not was_alone:
                _log.warning(
                    "the database answers other trackers, not this one: sending nodes there"
                )
                end_streams()

    @property
    def is_alone(self) -> bool:
        """Whether the database answers another tracker, and not this one."""
        return self._is_alone and self._away_s() is not None

    async def _others_have_it(self) -> bool:
        away_s = self._away_s()
        if away_s is None:
            self._sent_away_s.clear()
            self._staying.clear()
            return False
        if away_s < SURE_AFTER_S:
            return False
        found = await together(self._clients.at(other).has_database() for other in self._others())
        return any(found) and self._away_s() is not None  # it may be back meanwhile

    def sends_away(self, node: PeerId) -> bool:
        """Whether a node that announces is to ask another tracker."""
        if not self.is_alone or node in self._staying:
            return False
        now = self._clock()
        if now - self._sent_away_s.get(node, -COMES_BACK_S) < COMES_BACK_S:
            self._staying.add(node)
            return False
        self._sent_away_s[node] = now
        return True
