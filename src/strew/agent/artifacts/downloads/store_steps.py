"""The work of a download that needs only a store (strew.lifecycle.messages.Work).

A step that is cancelled returns only when the store's thread no longer works for it.
"""

from __future__ import annotations

import asyncio
import contextlib
from pathlib import Path

from strew.agent.artifacts.running.holds import Wish
from strew.agent.artifacts.running.runner import Clock, Owned
from strew.agent.artifacts.running.targets import GivenPath
from strew.agent.artifacts.running.transfer import Transfer
from strew.content.bitfield import Bitfield
from strew.content.digest import ArtifactId
from strew.content.manifest import Manifest
from strew.errors import DiskError, IntegrityError, NotFoundError, UsageError
from strew.lifecycle.holds import Inside
from strew.lifecycle.messages import (
    Begin,
    Delete,
    Finish,
    Flush,
    Locate,
    Located,
    MakeRoom,
    Prepared,
    Reuse,
    RoomMade,
    Serving,
    SetAside,
    Settle,
    Work,
    WorkDone,
    WorkFailed,
    WorkResult,
)
from strew.logs import Logger
from strew.store.disk import DiskStore
from strew.store.reuse.copying import OnContent
from strew.tasks import Step, in_thread, stoppable

_log = Logger(__name__)


class StoreSteps:
    """The worker of the runner for a store with one artifact, whose wish brings the manifest.
    strew.agent.artifacts.downloads.steps extends it for a node."""

    def __init__(self, clock: Clock, store: DiskStore) -> None:
        self._clock = clock
        self._store = store

    async def run(self, owned: Owned, work: Work) -> WorkResult:
        """Do one piece of work. Raises StrewError if another attempt would fail too."""
        assert not isinstance(work, Delete), "only a node deletes artifacts"
        transfer = owned.transfer
        assert transfer is not None
        try:
            match work:
                case Locate():
                    return await self._locate(owned, transfer)
                case Begin():
                    if (lead := owned.wishes.get(work.lead)) is None:
                        raise UsageError("this download was cancelled")
                    return Prepared((await self._begin(owned, transfer, work, lead)).complete)
                case Reuse():
                    return Prepared((await self._reuse(transfer)).complete)
                case Flush():
                    await self._flush(transfer)
                case Finish():
                    return await self._finish(transfer)
                case Settle():
                    await self._settle(transfer, work)
                case MakeRoom():
                    return RoomMade(await self._free_space(work))
                case SetAside():
                    with contextlib.suppress(NotFoundError):  # it ended before its copy was opened
                        await in_thread(self._store.set_aside, owned.artifact)
        except DiskError as error:
            return WorkFailed(error, is_passing=True)
        return WorkDone()

    async def _locate(self, owned: Owned, transfer: Transfer) -> Located:
        manifest = owned.manifest or transfer.manifest or await self._find_manifest(owned, transfer)
        if manifest.id != owned.artifact:
            raise IntegrityError(f"manifest of {owned.artifact} has another digest")
        owned.manifest = manifest
        transfer.locate(manifest)
        return Located(manifest.is_provisional)

    async def _find_manifest(self, owned: Owned, transfer: Transfer) -> Manifest:
        """Find the manifest that no wish has brought. Raises NotFoundError."""
        return await in_thread(self._store.manifest, owned.artifact)

    async def _begin(self, owned: Owned, transfer: Transfer, begin: Begin, lead: Wish) -> Bitfield:
        """Begin a download for its leading wish. Returns the chunks that it has."""
        return await self._open_copy(transfer, lead, None)

    async def _open_copy(
        self, transfer: Transfer, wish: Wish, provisional: ArtifactId | None
    ) -> Bitfield:
        """Open the store's copy at the target of a wish, and return the chunks that it has. Raises
        UsageError if the wish may not write there, and DiskError."""
        manifest, is_cached = transfer.manifest, wish.place is Inside.CACHE
        assert manifest is not None

        def open_copy() -> Bitfield:
            target = self._prepare_target(manifest, wish)
            return self._store.begin(manifest, target, provisional=provisional, cached=is_cached)

        return await in_thread(open_copy)

    def _prepare_target(self, manifest: Manifest, wish: Wish) -> Path | None:
        """Return the path that a wish downloads to; None is the store. To be called in a thread."""
        return wish.place.path if isinstance(wish.place, GivenPath) else None

    async def _reuse(self, transfer: Transfer) -> Bitfield:
        """Give a download what this machine has of it. Returns the chunks that it then has."""
        await self._copy_known_chunks(transfer, lambda manifest, path: None)
        return self._store.bitfield(transfer.artifact)

    async def _copy_known_chunks(self, transfer: Transfer, on_content: OnContent) -> None:
        # only the store reads such a copy
        borrows = transfer.demand.is_filling and transfer.demand.lead.place is Inside.STORE

        def reuse(step: Step) -> int:
            return self._store.reuse(
                transfer.artifact, lambda index: step(), borrows=borrows, on_content=on_content
            )

        transfer.reused_bytes += await stoppable(reuse)

    async def _flush(self, transfer: Transfer) -> None:
        await in_thread(self._store.flush, transfer.artifact)

    async def _finish(self, transfer: Transfer) -> WorkResult:
        def finish() -> None:
            transfer.path = self._store.finish(transfer.artifact, leaves_replaced=True)

        is_cached = transfer.demand.lead.place is Inside.CACHE
        try:
            await in_thread(finish)
        except asyncio.CancelledError:
            if transfer.path is None or is_cached:
                raise
            log_notes(self._store, transfer.artifact)  # its end was reported before they were made
            return WorkDone(remains=Serving())  # the thread has put it in place all the same
        except UsageError as error:
            if self._store.bitfield(transfer.artifact).complete:
                raise
            return WorkFailed(error, is_passing=True)  # chunks were damaged since they were written
        transfer.ended_s = self._clock.now()
        return WorkDone()

    async def _settle(self, transfer: Transfer, settle: Settle) -> None:
        """Adapt the other artifacts to one that was installed. This store has no others."""

    async def _free_space(self, work: MakeRoom) -> bool:
        """Delete other artifacts for a download. Returns whether another attempt may succeed."""
        return False


def log_notes(store: DiskStore, artifact: ArtifactId) -> tuple[str, ...]:
    """Log and return the store's warnings about files that were put in place."""
    notes = store.notes(artifact)
    for note in notes:
        _log.warning("installed, with a message about its files", artifact=artifact, message=note)
    return notes
