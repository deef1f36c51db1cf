"""Events for dashboards that are connected to a node which is no tracker.

Nothing sends telemetry to such a node. So once a second, while a client is connected, what gossip
knows is compared with the last events.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from typing import Final

import msgspec

from strew.api.formats.values import PublicationEvent, SwarmSummary
from strew.api.server.events import EventFeed
from strew.api.server.loop_turns import rare_full_collections
from strew.content.digest import ArtifactId
from strew.errors import StrewError
from strew.logs import Logger
from strew.tasks import Work, next_beat, running
from strew.tracker.boards.observer import MEMBERS_EVERY_S, LocalTelemetry, Observer
from strew.tracker.state.clock import SteadyClock, follow_system
from strew.tracker.view.fleet import FleetView

LOOK_EVERY_S: Final = 1.0
"""How often the state of gossip is compared; that takes some 10 ms for 1000 members."""

SWARMS_MAX: Final = 4
"""Artifacts whose summaries are sent each time, the newest of those that a client follows."""

_log = Logger(__name__)
_encoder = msgspec.json.Encoder()


class GossipEvents:
    """Sends events about what this node learns by gossip. `observer` answers the requests for the
    progress of transfers. `clock` is the clock of `fleet`, and follows the system's date while this
    runs."""

    def __init__(self, fleet: FleetView, clock: SteadyClock, telemetry: LocalTelemetry) -> None:
        self._fleet = fleet
        self._clock = clock
        self.feed = EventFeed()
        self.observer = Observer(
            fleet, self.feed, clock, only_watched=True, local_telemetry=telemetry
        )
        self._revision: int | None = None
        """The revision of the names up to which events were sent. None while nobody is
        connected."""
        self._sent: dict[ArtifactId, SwarmSummary] = {}

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Send events while this context lasts."""
        works: dict[str, Work] = {
            "node events": self._keep_sending,
            "date": partial(follow_system, self._clock, every_s=MEMBERS_EVERY_S),
        }
        try:
            with rare_full_collections():
                async with running(works), self.observer.running():
                    yield
        finally:
            self.feed.close()

    async def _keep_sending(self) -> None:
        while True:
            if self._revision is None and not self._sent:
                await self.feed.until_wanted("publication", "swarm")
            await next_beat(LOOK_EVERY_S)
            try:
                self._send_names()
                await self._send_swarms()
            except StrewError as error:
                _log.warning("cannot send dashboard updates", reason=str(error))

    def _send_names(self) -> None:
        if not self.feed.wanted("publication"):
            self._revision = None
            return
        names, before = self._fleet.index, self._revision
        self._revision = names.revision
        if before is None:
            return
        changed = names.changed_since(before)
        records = names.present() if changed is None else map(names.named, changed)
        for record in records:
            if record is not None:
                data = _encoder.encode(PublicationEvent(record))
                self.feed.publish("publication", data, self._clock())

    async def _send_swarms(self) -> None:
        if not self.feed.wanted("swarm"):
            self._sent.clear()
            return
        newest = self._fleet.index.newest(64)
        wanted = [artifact for artifact in newest if self.feed.wanted("swarm", artifact)]
        for artifact in wanted[:SWARMS_MAX]:
            summary = await self.observer.summary(artifact)
            if self._sent.get(artifact) != summary:
                self._sent[artifact] = summary
                self.feed.publish("swarm", _encoder.encode(summary), self._clock(), artifact)
