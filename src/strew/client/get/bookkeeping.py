"""What a download writes down on its machine, apart from the files at its target."""

from __future__ import annotations

import os
from contextlib import AsyncExitStack
from pathlib import Path
from typing import TYPE_CHECKING, Final

from strew.client.get.download_folder import store_folder_for
from strew.client.versions.records import remember_download
from strew.content.digest import ArtifactId
from strew.content.manifest import Manifest
from strew.settings.settings import Settings
from strew.store.merge.target_paths import without_new_folders
from strew.store.system.mounts import is_below
from strew.tasks import in_thread

if TYPE_CHECKING:
    from strew.store.merge.target_paths import TargetPaths


class Bookkeeping:
    """Keeps the store, the lock and the record of a download in the data folder."""

    def store_folder(
        self, settings: Settings, target: Path | None, artifact: ArtifactId
    ) -> Path | None:
        """Choose the folder for the store; None stands for a temporary one."""
        return store_folder_for(settings, target, artifact)

    async def list_unfinished(self, data: Path, target: TargetPaths, stack: AsyncExitStack) -> None:
        """List a target, so that `strew gc` finds its parts after a kill."""
        from strew.client.machine.unfinished import list_unfinished

        await in_thread(list_unfinished, data, target.anchor)

    async def record(
        self, data: Path | None, manifest: Manifest, path: str, whole: Manifest
    ) -> None:
        """Record a finished download, which may be an excerpt of `whole`."""
        await in_thread(remember_download, data, manifest, path, whole)


class _Temporary(Bookkeeping):
    """Leaves nothing behind. A data folder that it creates stays only while it lists an unfinished
    download."""

    def store_folder(self, settings: Settings, target: Path | None, artifact: ArtifactId) -> None:
        return None

    async def list_unfinished(self, data: Path, target: TargetPaths, stack: AsyncExitStack) -> None:
        if is_below(await in_thread(os.path.realpath, data), target.root):
            return  # the list would be taken for a user's file in the target
        stack.enter_context(without_new_folders(data, always=True))
        await super().list_unfinished(data, target, stack)

    async def record(
        self, data: Path | None, manifest: Manifest, path: str, whole: Manifest
    ) -> None:
        """Record nothing."""


IN_DATA_FOLDER: Final = Bookkeeping()
TEMPORARY: Final = _Temporary()
