"""Serves what the store has after a restart, and downloads again what was damaged or lost."""

from __future__ import annotations

import asyncio

from strew.agent.artifacts.disk.deleting import Deleter
from strew.agent.artifacts.downloads.reports import report_notes
from strew.agent.artifacts.running.runner import Artifacts
from strew.agent.artifacts.running.targets import FollowedFolder
from strew.agent.driver import Driver
from strew.content.digest import ArtifactId
from strew.content.manifest import Manifest
from strew.errors import StrewError
from strew.lifecycle.holds import HoldKind
from strew.logs import Logger
from strew.protocol.messages import ChunkRotten, StateChanged, swarm_key_of
from strew.store.disk import DiskStore
from strew.store.values import StoredArtifact
from strew.tasks import in_thread

EDITED_NAMED_MAX = 5
"""Edited files listed in a message."""

_log = Logger(__name__)


class Repairs:
    """Finds out what is damaged, and who is to bring it back."""

    def __init__(
        self,
        driver: Driver,
        store: DiskStore,
        artifacts: Artifacts,
        deleter: Deleter,
        folder: FollowedFolder,
    ) -> None:
        self._driver = driver
        self._store = store
        self._artifacts = artifacts
        self._deleter = deleter
        self._folder = folder
        self._verifying: dict[ArtifactId, asyncio.Task[bool]] = {}

    def resume(self, stored: StoredArtifact) -> None:
        """Serve an artifact that was complete before a restart, or repair it."""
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
            self._artifacts.serve(manifest, origin=stored.pinned)
            report_notes(self._driver, self._store, stored.artifact)
        else:
            self._driver.spawn(self.repair(manifest))

    def fetch_again(self, stored: StoredArtifact) -> None:
        """Download what is missing of an artifact in the store, which may be its manifest alone."""
        earlier = self._artifacts.transfers.get(stored.artifact)
        if earlier is None or earlier.outcome != "failed":  # otherwise it is tried again
            _log.warning(
                "published content is damaged or missing, asking other machines: push it again if "
                "none has it",
                name=stored.name,
                artifact=stored.artifact,
            )
        kind = HoldKind.REPAIR if stored.pinned else HoldKind.SPARE
        self._artifacts.want(stored.artifact, kind)

    def verify(self, manifest: Manifest) -> asyncio.Task[bool] | None:
        """Verify all chunks of an artifact, unless that is under way, and download the damaged ones
        again. The task says whether it was intact. There is none for a provisional artifact."""
        if manifest.id not in self._verifying and not manifest.is_provisional:
            self._verifying[manifest.id] = self._driver.spawn(self._verify(manifest))
        return self._verifying.get(manifest.id)

    async def _verify(self, manifest: Manifest) -> bool:
        try:
            missing = await in_thread(self._store.verify, manifest.id)
            part = swarm_key_of(manifest.id)
            for index in missing:
                self._driver.tell(ChunkRotten(part, index))
            if missing:
                _log.warning("damaged files found", name=manifest.name, chunks=len(missing))
                await self.repair(manifest)
        except StrewError as error:
            _log.warning("cannot check installed files", artifact=manifest.id, reason=str(error))
            return False
        finally:
            del self._verifying[manifest.id]
        return not missing

    async def repair(self, manifest: Manifest) -> None:
        """Download missing chunks of an artifact that was complete. In the folder of followed names
        the follower does that. Edited files stay as they are until the next version."""
        artifact = manifest.id
        transfer = self._artifacts.running.get(artifact)
        if transfer is not None:
            if transfer.path is None:
                return  # the transfer finds what is missing
            await asyncio.wait({transfer.finished})
        seen_s = self._driver.now()
        stored = await in_thread(self._store.find, artifact)
        if stored is None:
            return
        if stored.cached:  # its source is read again when somebody asks for it
            await self._deleter.free([stored], seen_s, evicts=True)
            return
        if stored.replaced:
            self._artifacts.stop_serving(artifact, seen_s)
            return
        edited = await in_thread(self._store.edited, artifact) if stored.kind == "installed" else ()
        if stored.kind == "held":  # its other chunks are served until the download begins
            self.fetch_again(stored)
            return
        self._artifacts.stop_serving(artifact, seen_s)
        if edited:
            self._report_edited(manifest, edited)
        elif stored.kind == "installed":  # otherwise the publisher has edited its own files
            self._folder.damaged(artifact)

    def _report_edited(self, manifest: Manifest, edited: tuple[str, ...]) -> None:
        files = ", ".join(edited[:EDITED_NAMED_MAX]) + " ..." * (len(edited) > EDITED_NAMED_MAX)
        _log.warning("edited on this machine, no longer seeded", name=manifest.name, files=files)
        count = manifest.chunk_count
        reason = f"edited on this machine: {files} (the next version keeps a copy)"
        self._driver.tell(StateChanged(manifest.id, "seeding", reason, count, count))
