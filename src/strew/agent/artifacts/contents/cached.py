"""Sends cached artifacts to peers: contents from outside, of which there may be very many.

Their swarms are not listed: no tracker, gossip or hash table knows them, and the caller names the
peers. The swarm of a complete one is open only while somebody uses it. A peer's Join opens it
again.
"""

from __future__ import annotations

from typing import Never

from strew.agent.artifacts.running.runner import Artifacts
from strew.agent.artifacts.running.swarms import Swarms
from strew.agent.driver import Driver
from strew.content.digest import ArtifactId
from strew.content.manifest import Manifest
from strew.errors import StrewError
from strew.protocol.messages import Declined, Invited
from strew.store.disk import DiskStore
from strew.tasks import in_thread, next_beat_when

CLOSE_EVERY_S = 5.0
"""A swarm is closed when it was idle at two checks in a row. Lower: swarms are opened again more
often; higher: more are open, and each costs time at every new link."""

OPEN_MAX = 1024
"""With this many open swarms, no more are opened for peers."""


class CachedSwarms:
    """Serves a cached artifact when a peer asks for it; `run` stops that when it is idle."""

    def __init__(
        self, driver: Driver, store: DiskStore, swarms: Swarms, artifacts: Artifacts
    ) -> None:
        self._driver = driver
        self._store = store
        self._swarms = swarms
        self._artifacts = artifacts
        self._idle: set[ArtifactId] = set()

    async def on_invited(self, invited: Invited) -> None:
        """Serve a cached artifact that a peer asks for in an unlisted swarm, or decline."""
        artifact = invited.artifact
        with await self._artifacts.secure(artifact):
            has_room = len(self._swarms.unlisted) < OPEN_MAX
            manifest = await in_thread(self._complete, artifact) if has_room else None
            if artifact in self._swarms or artifact in self._artifacts.running:
                return
            if manifest is None:
                self._driver.tell(Declined(artifact))
            else:
                self._idle.discard(artifact)
                self._artifacts.serve(manifest, origin=False, listed=False)

    def _complete(self, artifact: ArtifactId) -> Manifest | None:
        """The manifest of a cached artifact that is all here. To be called in a thread."""
        try:
            stored = self._store.find(artifact)
            if stored is None or not stored.cached or stored.state != "complete":
                return None
            self._store.cache.touch(artifact)
            is_whole = self._store.bitfield(artifact).complete
            return self._store.manifest(artifact) if is_whole else None
        except StrewError:
            return None

    async def run(self) -> Never:
        """Close idle swarms, until cancelled."""
        while True:
            await next_beat_when(lambda: self._swarms.unlisted or self._idle, CLOSE_EVERY_S)
            self.close_idle()

    def close_idle(self) -> None:
        """Close the swarms that nobody needs now, and nobody needed at the last call."""
        unheld = self._swarms.unlisted - self._artifacts.held
        idle = {artifact for artifact in unheld if not self._swarms.is_requested(artifact)}
        for artifact in idle & self._idle:
            self._artifacts.stop_serving(artifact)
        self._idle = idle - self._idle
