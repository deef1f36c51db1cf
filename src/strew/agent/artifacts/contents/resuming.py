"""Passes what a reading of a source has left to the next one (strew.store.reuse.remnants).

A remnant stays until a reading has taken its files, its content has come in another way, or its
room is needed (strew.agent.artifacts.disk.space). One that no reading could use is deleted at once.
"""

from __future__ import annotations

import contextlib
from collections.abc import Mapping

from strew.agent.artifacts.running.runner import Artifacts
from strew.content.digest import ArtifactId
from strew.content.manifest import Manifest
from strew.errors import DiskError
from strew.logs import Logger
from strew.store.disk import DiskStore
from strew.store.reuse.remnants import Remnant
from strew.store.values import SourceKeys
from strew.tasks import in_thread

_log = Logger(__name__)


class Resuming:
    """Holds remnants while their files are taken, and has those deleted that are of no use."""

    def __init__(self, store: DiskStore, artifacts: Artifacts) -> None:
        self._remnants = store.remnants
        self._artifacts = artifacts

    async def inherit(self, manifest: Manifest, keys: SourceKeys, *, cached: bool) -> int | None:
        """Give a new provisional artifact, which the caller holds, the files that remnants have
        under these keys. Returns the space that they take; None if no remnant has any. Raises
        DiskError if its `.part` cannot be made."""
        found, taken_bytes = await in_thread(self._remnants.find, keys), None
        if any(remnant.files for remnant in found.values()):
            with contextlib.ExitStack() as holds:
                for artifact in found:
                    holds.enter_context(await self._artifacts.secure(artifact))
                running = found.keys() & self._artifacts.running.keys()
                taken_bytes = await in_thread(
                    self._remnants.inherit, manifest, keys, found, running=running, cached=cached
                )
        await self._give_up(found)
        return taken_bytes

    async def supersede(self, keys: SourceKeys, spared: ArtifactId | None = None) -> None:
        """Give up what remnants have under these keys, as it comes in another way. Raises DiskError
        if the index cannot be used."""
        found = await in_thread(self._remnants.find, keys)
        await self._give_up({key: remnant for key, remnant in found.items() if key != spared})

    async def _give_up(self, remnants: Mapping[ArtifactId, Remnant]) -> None:
        """Delete the remnants that are replaced or have nothing else, and wait for their room."""
        for artifact, remnant in remnants.items():
            if artifact in self._artifacts.running:
                continue  # its own reading looks at it when that ends
            if remnant.is_replaced:
                self._artifacts.abandon(artifact)
            else:
                await in_thread(self._remnants.disown, artifact, remnant)
                await self.delete_if_useless(artifact)
            await self._artifacts.until_deleted(artifact)

    async def delete_if_useless(self, artifact: ArtifactId) -> None:
        """Delete a provisional artifact whose reading has ended, unless the next one can use it."""
        try:
            if await in_thread(self._remnants.is_of_use, artifact):
                return
        except DiskError as error:
            _log.warning("cannot keep what was read of a source", reason=str(error))
        self._artifacts.abandon(artifact)
