"""Deletes artifacts from the store. No other module of the agent does.

Whoever wants an artifact gone has read the store earlier, so its reasons may be stale. Therefore
the artifact's state machine decides: it refuses if anything holds the artifact, or if the artifact
has changed since. The holds of names, peers and readers over HTTP are read in the same step. While
the files are deleted, new wishes wait.

Downloaders do not keep a version at its target. For them it gets a hidden name, and is a replaced
version from then on. If that is not possible, only peers hold it.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Container, Iterable
from itertools import islice
from pathlib import Path

from strew.agent.artifacts.running.runner import Artifacts, DeletionOrder, Owned
from strew.agent.artifacts.running.swarms import Swarms
from strew.agent.artifacts.running.transfer import Transfer
from strew.agent.install.places import has_own_folder, remove_empty_folder, remove_unused_folders
from strew.content.digest import ArtifactId
from strew.content.manifest import Manifest
from strew.errors import NotFoundError, StrewError
from strew.lifecycle.holds import HoldKind
from strew.lifecycle.messages import Serving, WorkDone
from strew.logs import Logger
from strew.store.disk import DiskStore
from strew.store.target import hidden
from strew.store.values import StoredArtifact
from strew.tasks import in_thread

AT_ONCE = 4
"""Artifacts that are deleted at the same time. Each takes one of the process's few threads."""

CACHE_HOLDS = (HoldKind.CACHE, HoldKind.READING, HoldKind.PROGRAM)
"""The holds on a cached artifact, which give way when it is damaged or a release needs its room."""

_DOWNLOADERS = (HoldKind.PEER, HoldKind.PROGRAM)
"""The holds of downloaders from this machine: peers in the swarm, and programs over HTTP."""

_log = Logger(__name__)


class Deleter:
    """Orders deletions, and carries out those that the state machines allow. `has_releases` says
    whether each version in the folder of followed names has a folder of its own."""

    def __init__(
        self,
        store: DiskStore,
        swarms: Swarms,
        artifacts: Artifacts,
        named: Container[StoredArtifact],
        *,
        has_releases: bool,
    ) -> None:
        self._store = store
        self._swarms = swarms
        self._artifacts = artifacts
        self._named = named
        self._has_releases = has_releases

    # --- orders ----------------------------------------------------------------------------------

    async def delete(
        self, stored: StoredArtifact, seen_s: float, why: str, *, cuts: bool = False
    ) -> bool:
        """Delete an artifact that the store listed at `seen_s`, unless it is held. With `cuts`,
        peers and readers over HTTP do not hold it. Files that were edited stay.

        Returns whether it was deleted; errors are only logged."""
        deletion = DeletionOrder(stored, seen_s, why)
        if stored not in self._named:
            await self._artifacts.end_weak_holds(stored.artifact)
        if stored not in self._named:  # a name may have come meanwhile
            self._artifacts.readers.close(stored.artifact)
            holds = self._holds(stored, () if cuts else _DOWNLOADERS)
            if _is_at_target(stored):
                deletion.downloaders, holds = holds, ()
            self._artifacts.delete(deletion, holds)
        await self._artifacts.until_deleted(stored.artifact)
        return deletion.is_done

    async def free(
        self,
        candidates: Iterable[StoredArtifact],
        seen_s: float,
        *,
        evicts: bool = False,
    ) -> list[StoredArtifact]:
        """Delete artifacts for their space, and return those that were deleted. Here a name holds
        only what is pinned or kept. With `evicts`, peers and readers over HTTP hold nothing, and
        the holds on cached artifacts are revoked."""
        spared = () if evicts else _DOWNLOADERS
        deletions = [DeletionOrder(stored, seen_s, "") for stored in candidates]
        waiting = iter(deletions)
        while batch := list(islice(waiting, AT_ONCE)):
            for deletion in batch:
                if evicts and deletion.stored.cached:
                    self._artifacts.revoke(deletion.stored.artifact, CACHE_HOLDS)
                    self._artifacts.stop_serving(deletion.stored.artifact, seen_s)
                await self._artifacts.end_weak_holds(deletion.stored.artifact)
                self._artifacts.delete(deletion, self._holds(deletion.stored, spared))
            for deletion in batch:
                await self._artifacts.until_deleted(deletion.stored.artifact)
        return [deletion.stored for deletion in deletions if deletion.is_done]

    def withhold_replaced(self, settled: ArtifactId | None = None) -> None:
        """Do not announce the replaced versions that are still held: if one is pushed again, the
        fleet would take it for installed. That lasts until its next download has `settled`."""
        returning = {one for one in self._swarms.withheld if one in self._artifacts.running}
        replaced = {stored.artifact for stored in self._store.replaced()}
        self._swarms.withhold(replaced | (returning - {settled}))

    def _holds(self, stored: StoredArtifact, spared: Iterable[HoldKind]) -> tuple[HoldKind, ...]:
        """The kinds of downloaders, among `spared`, that hold an artifact now."""
        artifact, is_complete = stored.artifact, stored.state == "complete"
        holds = {
            HoldKind.PEER: self._swarms.is_requested(artifact),
            HoldKind.PROGRAM: is_complete and artifact in self._artifacts.readers,
        }
        return tuple(kind for kind in spared if holds[kind])

    # --- the work --------------------------------------------------------------------------------

    async def remove(self, owned: Owned, *, only_incomplete: bool) -> WorkDone:
        """Delete the files of an artifact whose state machine has ordered it."""
        deletion, transfer = owned.deletion, owned.transfer
        if deletion is not None and deletion.downloaders and not only_incomplete:
            if await in_thread(self._hide, deletion) or HoldKind.PEER in deletion.downloaders:
                return WorkDone()
            self._artifacts.stop_serving(owned.artifact)
        stored = None
        try:
            if only_incomplete:
                stored = await in_thread(self._abandon, owned.artifact)
            else:
                assert deletion is not None
                stored = await in_thread(self._remove_listed, deletion)
        except StrewError as error:
            _log.warning("cannot delete an artifact", artifact=owned.artifact, reason=str(error))
        if stored is not None and (stored.state, stored.kind) == ("partial", "installed"):
            assert stored.path is not None
            self._remove_folders(stored.path)
        elif transfer is not None and only_incomplete:
            self.remove_folders_of(transfer)
        if stored is not None and (stored.state == "partial" or not only_incomplete):
            return WorkDone()
        return await self._remains(owned)

    async def set_aside(self, owned: Owned) -> WorkDone:
        """Keep the chunks of a download that has ended, as its state machine has ordered."""
        try:
            await in_thread(self._store.set_aside, owned.artifact)
        except NotFoundError:
            pass  # it ended before it had a place
        except StrewError as error:
            _log.warning("cannot close a download", artifact=owned.artifact, reason=str(error))
        if owned.transfer is not None:
            self.remove_folders_of(owned.transfer)
        return await self._remains(owned)

    async def _remains(self, owned: Owned) -> WorkDone:
        """The result of a deletion that may have left a complete copy."""
        remains = await in_thread(self._servable, owned.artifact)
        if remains is None:
            return WorkDone()
        owned.manifest, serving = remains
        return WorkDone(serving)

    def _abandon(self, artifact: ArtifactId) -> StoredArtifact | None:
        """Delete the incomplete data of an artifact. Returns what the store had of it."""
        stored = self._store.find(artifact)
        if stored is not None:
            self._store.abandon(artifact)
        return stored

    def _unchanged(self, listed: StoredArtifact) -> StoredArtifact | None:
        """What the store has of an artifact now; None if it was completed, installed, pinned or
        kept since it was listed."""
        stored = self._store.find(listed.artifact)
        if stored is None or (stored.state, stored.kind) != (listed.state, listed.kind):
            return None
        if stored.pinned > listed.pinned or stored.kept > listed.kept:
            return None
        return None if stored.replaced < listed.replaced else stored

    def _hide(self, deletion: DeletionOrder) -> bool:
        """Take a version from its target, and keep it for its downloaders. Returns False if it has
        to be deleted instead. The folder of a release of one file would stay behind."""
        try:
            stored = self._unchanged(deletion.stored)
            if stored is None or not _is_at_target(stored):
                return True
            assert stored.path is not None
            if has_own_folder(stored.path) and self._has_releases:
                return False
            if not self._store.hide(stored.artifact):
                return False
        except StrewError as error:
            _log.debug("cannot hide a version", name=deletion.stored.name, reason=str(error))
            return False
        _log.info(
            "hidden until its downloads end",
            artifact=stored.artifact,
            name=stored.name,
            why=deletion.why,
        )
        return True

    def _remove_listed(self, deletion: DeletionOrder) -> StoredArtifact | None:
        """Delete an artifact, unless it has changed since it was listed."""
        artifact, stored = deletion.stored.artifact, self._unchanged(deletion.stored)
        if stored is None:
            return None
        left: tuple[str, ...] = ()
        if stored.state == "partial":
            self._store.abandon(artifact)
        else:
            left = self._store.uninstall(artifact)
            if stored.path is not None:
                remove_empty_folder(stored.path)
        deletion.is_done = True
        if deletion.why:
            _log.info("deleted", artifact=artifact, name=stored.name, why=deletion.why)
        if left:
            _log.warning("edited files were not deleted", name=stored.name, files=", ".join(left))
        return stored

    def _servable(self, artifact: ArtifactId) -> tuple[Manifest, Serving] | None:
        """How to serve an artifact of which the store has an intact complete copy."""
        with contextlib.suppress(StrewError):
            stored = self._store.find(artifact)
            is_complete = stored is not None and stored.state == "complete" and not stored.cached
            if stored is not None and is_complete and self._store.bitfield(artifact).complete:
                return self._store.manifest(artifact), Serving(origin=stored.pinned)
        return None

    def remove_folders_of(self, transfer: Transfer) -> None:
        """Delete the empty folders that were made for a download that has ended."""
        if transfer.followed is not None and transfer.manifest is not None:
            self._remove_folders(transfer.followed.target(transfer.manifest))

    def _remove_folders(self, path: Path) -> None:
        """Delete the empty folders of a download to `path` that was given up, unless another one
        may be about to use them."""
        if not self._has_releases:
            return
        places = (transfer.followed for transfer in self._artifacts.running.values())
        in_use = {place.folder for place in places if place is not None}
        if not any(path.is_relative_to(folder.parent) for folder in in_use):
            remove_unused_folders(path)
        elif path.parent not in in_use:
            remove_empty_folder(path)


def _is_at_target(stored: StoredArtifact) -> bool:
    """Whether an artifact is installed where programs find it."""
    is_installed = (stored.kind, stored.state) == ("installed", "complete")
    return is_installed and stored.path is not None and not hidden.is_old(stored.path.name)


def is_only_installed(stored: StoredArtifact) -> bool:
    """Whether an artifact is here for followed names alone. An origin has pinned it, and keeps its
    one copy for all names."""
    return _is_at_target(stored) and not stored.pinned


def abandon_elsewhere(store: DiskStore, artifact: ArtifactId, target: Path | None) -> None:
    """Delete an interrupted download to another place than `target`, which the store would
    otherwise finish. None is the store's own folder. Only the step that opens a copy calls this."""
    stored = store.find(artifact)
    if stored is None or stored.state != "partial":
        return
    if target is None:
        is_there = stored.kind == "held"
    else:
        is_there = os.path.realpath(target) == os.path.realpath(stored.path or "")
    if not is_there:
        store.abandon(artifact)
