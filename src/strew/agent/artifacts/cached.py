"""Downloads and sends cached artifacts: contents from outside, of which there may be very many.

Their swarms are not listed: no tracker, gossip or hash table knows them, and the caller names the
peers. The swarm of a complete one is open only while somebody uses it. A peer's Join opens it
again.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from typing import Never

from strew.agent.artifacts.fetches import Fetches
from strew.agent.artifacts.swarms import Swarms
from strew.agent.artifacts.transfer import Transfer
from strew.agent.driver import Driver
from strew.content.bitfield import Bitfield
from strew.content.digest import ArtifactId
from strew.content.manifest import Manifest
from strew.discovery.announce.protocol import Peer
from strew.errors import StrewError
from strew.protocol.messages import Declined, Invited
from strew.store.store import ChunkStore

CLOSE_EVERY_S = 5.0
"""A swarm is closed when it was idle at two checks in a row. Lower: swarms are opened again more
often; higher: more are open, and each costs time at every new link."""

OPEN_MAX = 1024
"""With so many open swarms, no more are opened for peers."""


class CachedTransfers:
    """One for each agent; `run` closes idle swarms."""

    def __init__(self, driver: Driver, store: ChunkStore, swarms: Swarms, fetches: Fetches) -> None:
        self._driver = driver
        self._store = store
        self._swarms = swarms
        self._fetches = fetches
        self._idle: set[ArtifactId] = set()

    def fetch(self, artifact: ArtifactId, peers: Iterable[Peer], manifest: bytes = b"") -> Transfer:
        """Start (or find) the download of a provisional or final artifact into the cache. It and
        its manifest come from `peers`.

        It fails instead of pausing if there is no room, and when no chunk comes for
        `strew.agent.artifacts.attempts.IDLE_S`; its data is then deleted."""
        transfer = self._fetches.find(artifact) or self._fetches.start(
            Transfer(artifact, is_cached=True), manifest
        )
        self._fetches.name_peers(transfer, peers)
        return transfer

    async def on_invited(self, invited: Invited) -> None:
        """A peer looks for an artifact in a swarm that is not listed: send it, if it is here."""
        artifact, manifest = invited.artifact, None
        if len(self._swarms.unlisted) < OPEN_MAX:
            manifest = await asyncio.to_thread(self._complete, artifact)
        if artifact in self._swarms or self._fetches.find(artifact) is not None:
            return
        if manifest is None:
            self._driver.tell(Declined(artifact))
        else:
            self._idle.discard(artifact)
            self._swarms.open(manifest, Bitfield.full(manifest.chunk_count), listed=False)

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
        """Until cancelled."""
        while True:
            await asyncio.sleep(CLOSE_EVERY_S)
            self.close_idle()

    def close_idle(self) -> None:
        """Close the swarms that nobody needs now, and nobody needed at the last call."""
        idle = {
            artifact
            for artifact in self._swarms.unlisted
            if not self._swarms.is_requested(artifact) and self._fetches.find(artifact) is None
        }
        for artifact in idle & self._idle:
            self._swarms.close(artifact)
        self._idle = idle - self._idle
