"""Seeds what the store holds after a restart, and downloads again what was damaged or lost."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable

from strew.agent.artifacts.fetches import Fetches
from strew.agent.artifacts.swarms import Swarms
from strew.agent.driver import Driver
from strew.content.digest import ArtifactId
from strew.content.manifest import Manifest
from strew.errors import StrewError
from strew.logs import Logger
from strew.protocol.messages import ChunkRotten, StateChanged, swarm_key_of
from strew.store.store import ChunkStore, StoredArtifact

EDITED_NAMED_MAX = 5
"""Edited files listed in a message."""

_log = Logger(__name__)


class Repairs:
    """`on_damaged` is called for an artifact that lost chunks in the folder of followed names."""

    def __init__(
        self,
        driver: Driver,
        store: ChunkStore,
        swarms: Swarms,
        fetches: Fetches,
        on_damaged: Callable[[ArtifactId], None],
    ) -> None:
        self._driver = driver
        self._store = store
        self._swarms = swarms
        self._fetches = fetches
        self._on_damaged = on_damaged
        self._verifying: set[ArtifactId] = set()

    def resume(self, stored: StoredArtifact) -> None:
        """Seed an artifact that was complete before a restart, or repair it."""
        try:
            manifest = self._store.manifest(stored.artifact)
            intact = self._store.bitfield(stored.artifact).complete
        except StrewError as error:
            _log.warning(
                "cannot send stored content to other machines",
                name=stored.name,
                artifact=stored.artifact,
                reason=str(error),
            )
            if stored.kind == "held":
                self.fetch_again(stored)
            return
        if intact:
            self._swarms.seed(manifest, origin=stored.pinned)
            self._fetches.report_notes(stored.artifact)
        else:
            self._driver.spawn(self.repair(manifest))

    def fetch_again(self, stored: StoredArtifact) -> None:
        """Download what is missing of an artifact in the store, which may be its manifest alone."""
        earlier = self._fetches.transfers.get(stored.artifact)
        if earlier is None or earlier.outcome != "failed":  # otherwise it is tried again
            _log.warning(
                "published content is damaged or missing, asking other machines: push it again if "
                "none has it",
                name=stored.name,
                artifact=stored.artifact,
            )
        transfer = self._fetches.fetch(stored.artifact)
        transfer.becomes_origin |= stored.pinned  # it may be pushed again just now

    def verify(self, manifest: Manifest) -> None:
        """A chunk on this disk is damaged: verify all others of the artifact too, and download the
        damaged ones again."""
        if manifest.id not in self._verifying and not manifest.is_provisional:
            self._verifying.add(manifest.id)
            self._driver.spawn(self._verify(manifest))

    async def _verify(self, manifest: Manifest) -> None:
        try:
            missing = await asyncio.to_thread(self._store.verify, manifest.id)
            part = swarm_key_of(manifest.id)
            for index in missing:
                self._driver.tell(ChunkRotten(part, index))
            if missing:
                _log.warning("damaged files found", name=manifest.name, chunks=len(missing))
                await self.repair(manifest)
        except StrewError as error:
            _log.warning("cannot check installed files", artifact=manifest.id, reason=str(error))
        finally:
            self._verifying.discard(manifest.id)

    async def repair(self, manifest: Manifest) -> None:
        """Download missing chunks of an artifact that was complete. In the folder of followed names
        the follower does that. Edited files stay as they are until the next version."""
        transfer = self._fetches.find(manifest.id)
        if transfer is not None:
            if not transfer.is_placed:
                return  # the transfer finds what is missing
            await asyncio.wait({transfer.finished})
        stored = await asyncio.to_thread(self._store.find, manifest.id)
        if stored is None:
            return
        if stored.cached:  # its source is read again when somebody asks for it
            self._swarms.close(manifest.id)
            with contextlib.suppress(StrewError):
                await asyncio.to_thread(self._store.drop, manifest.id)
            return
        if stored.kind == "external":
            self._swarms.close(manifest.id)  # the publisher has edited its own files
            return
        edited: tuple[str, ...] = ()
        if stored.kind == "installed":
            edited = await asyncio.to_thread(self._store.edited, manifest.id)
        if edited:
            files = ", ".join(edited[:EDITED_NAMED_MAX]) + " ..." * (len(edited) > EDITED_NAMED_MAX)
            _log.warning(
                "edited on this machine, no longer seeded", name=manifest.name, files=files
            )
            self._swarms.close(manifest.id)
            count = manifest.chunk_count
            reason = f"edited on this machine: {files} (the next version keeps a copy)"
            self._driver.tell(StateChanged(manifest.id, "seeding", reason, count, count))
            return
        if stored.kind == "held":
            self.fetch_again(stored)
            return
        self._swarms.close(manifest.id)
        self._on_damaged(manifest.id)
