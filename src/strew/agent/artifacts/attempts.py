"""One attempt at a transfer: open the store's copy, reuse what this machine has, get the rest from
the swarm, and put it in place."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path
from typing import Any, TypeVar

from strew.agent.artifacts.beginning import begin
from strew.agent.artifacts.retention import Retention
from strew.agent.artifacts.swarms import Swarms
from strew.agent.artifacts.transfer import GivenPath, Stage, Transfer
from strew.agent.driver import Driver
from strew.agent.observe.sampling import Sampler
from strew.content.bitfield import Bitfield
from strew.content.manifest import Manifest
from strew.errors import DiskError, NotFoundError, StrewError, UnavailableError, UsageError
from strew.node import PeersNamed, SourceNamed
from strew.protocol.messages import PeerId, StateChanged
from strew.store.store import ChunkStore
from strew.transfer.peer import PeerLink

PUBLISHER_GONE_S = 40.0
"""An upload whose publisher is not connected ends after this time. Lower: a short network failure
ends it; it must exceed the time for which `strew push` waits for the first chunk to be
requested."""

IDLE_S = 120.0
"""An early or cached download ends after this time without a chunk, its name or its conversion.
Lower: more machines wait for the name if an origin reuses or flushes for long; higher: a push that
was given up counts as a running download for longer."""

PUBLISHER_CHECK_S = 2.0
"""How often both are checked."""

OFFER_EVERY_S = 0.1
"""How often an origin tells its swarm of the chunks that it has reused."""

Result = TypeVar("Result")


class Attempts:
    """One for each agent. `links` are the open ones, live."""

    def __init__(
        self,
        driver: Driver,
        store: ChunkStore,
        swarms: Swarms,
        links: Mapping[PeerId, PeerLink],
        retention: Retention,
        sampler: Sampler,
    ) -> None:
        self._driver = driver
        self._store = store
        self._swarms = swarms
        self._links = links
        self._retention = retention
        self._sampler = sampler

    async def run(self, transfer: Transfer, manifest: Manifest) -> Path | StrewError:
        """The path of the finished artifact, or an error of the disk after which another attempt
        may succeed. Other errors are raised."""
        artifact = transfer.artifact
        transfer.disk_failed = None
        transfer.completed.clear()
        try:
            have = await self._prepare(transfer, manifest)
            self.enter(transfer, "fetching")
            self._sampler.on_found(transfer, have, manifest.lengths)
            self._join(transfer, manifest, have)
            if not have.complete:
                await self._all_chunks(transfer, manifest)
            if transfer.disk_failed is None and transfer.is_held_back:
                await self._hold_back(transfer, manifest)
            transfer.count(self._swarms.traffic(artifact))
            failed: StrewError | None = transfer.disk_failed
            if failed is None:
                self.enter(transfer, "finishing")
                return await self._work(transfer, self._store.finish, artifact)
        except DiskError as error:
            failed = error
        except UsageError as error:
            if transfer.stage != "finishing" or self._store.bitfield(artifact).complete:
                raise
            failed = error  # chunks were damaged since they were written
        if self._swarms.is_filling(artifact) or not self._swarms.serves_all(artifact):
            self._swarms.close(artifact)
        return failed

    async def _prepare(self, transfer: Transfer, manifest: Manifest) -> Bitfield:
        """Open the store's copy, and fill it with the chunks that are on this machine."""
        artifact = transfer.artifact
        self.enter(transfer, "reusing")  # creating half a million files takes minutes
        if transfer.notice is not None and transfer.is_filling:
            self.open_early(transfer)
        if not transfer.is_quiet:
            await self._report_resumed(transfer, manifest)
        have = await self._begin(transfer, manifest)
        if have.complete or manifest.is_provisional:
            return have

        def on_chunk(_index: int) -> None:
            if transfer.finished.done():
                raise NotFoundError(f"transfer of {artifact} was stopped")

        borrows = transfer.is_filling and not transfer.is_cached  # it is read through the store
        reuse = partial(self._store.reuse, artifact, on_chunk, borrows=borrows)
        reusing = _begin_work(transfer, reuse)
        while not (await asyncio.wait({reusing}, timeout=OFFER_EVERY_S))[0]:
            if transfer.is_filling and artifact in self._swarms:
                self._swarms.found(artifact, self._store.bitfield(artifact))
        transfer.reused_bytes += reusing.result()
        return self._store.bitfield(artifact)

    async def _begin(self, transfer: Transfer, manifest: Manifest) -> Bitfield:
        provisional = transfer.predecessor
        needs_room = transfer.is_cached and (provisional is None or not provisional.is_begun)
        async with contextlib.AsyncExitStack() as held:
            if needs_room and await asyncio.to_thread(self._store.find, manifest.id) is None:
                await held.enter_async_context(self._retention.admitting)
                await self._retention.admit_cached(manifest.size_bytes)
            have = await self._open_copy(transfer, manifest)
        transfer.is_begun, transfer.predecessor = True, None
        transfer.wake()
        if provisional is not None:
            provisional.is_abandoned = True
            self._retention.remove_folders_of(provisional)
            self._sampler.on_found(transfer, have, manifest.lengths)
        for key in transfer.reader_keys:
            self._store.accept_reader(transfer.artifact, key)
        return have

    async def _open_copy(self, transfer: Transfer, manifest: Manifest) -> Bitfield:
        """If the name comes meanwhile, what only a notice may not do is no error."""
        while True:
            place = transfer.place
            try:
                return await self._work(transfer, begin, self._store, transfer, manifest)
            except UsageError:
                if transfer.place is place:
                    raise

    def open_early(self, transfer: Transfer) -> None:
        """Open the swarm of a filling origin before it knows what it has, so that machines reuse
        their chunks while it reuses its own. It has no sources yet, and so requests nothing."""
        manifest = transfer.manifest
        assert manifest is not None
        if manifest.id not in self._swarms:
            nothing = Bitfield(manifest.chunk_count)
            self._swarms.open(manifest, nothing, origin=True, notice=transfer.notice)
            self._driver.tell(PeersNamed(manifest.id, transfer.peers))

    def _join(self, transfer: Transfer, manifest: Manifest, have: Bitfield) -> None:
        """Take part in the swarm, with the chunks that are here."""
        artifact = manifest.id
        if transfer.is_cached and have.complete and self._swarms.is_held(artifact):
            return  # it is here as a release, and in that swarm
        if transfer.is_filling and self._swarms.is_filling(artifact):
            self._swarms.found(artifact, have)
            for source in transfer.sources:
                self._driver.tell(SourceNamed(artifact, source))
        elif not (have.complete and self._swarms.serves_all(artifact)):
            only_sources = transfer.only_sources or transfer.is_beside_publisher
            self._swarms.open(
                *(manifest, have),
                origin=transfer.is_read,
                sources=() if have.complete else transfer.sources,
                only_sources=only_sources and not have.complete,
                notice=transfer.notice,
                listed=not transfer.is_cached,
                counters=transfer.carried,
            )
            transfer.carried = {}
            if transfer.peers:
                self._driver.tell(PeersNamed(artifact, transfer.peers))
        if have.complete:
            self._driver.tell(StateChanged(artifact, "fetching"))  # until the files are in place

    async def _report_resumed(self, transfer: Transfer, manifest: Manifest) -> None:
        """Report what an earlier run has left of a download: verifying it takes a while."""
        stored = await self._work(transfer, self._store.find, transfer.artifact)
        if stored is not None and stored.state == "partial" and stored.have_chunks:
            counts = stored.have_chunks, manifest.chunk_count
            reason = "verifying what an earlier run wrote"
            self._driver.tell(StateChanged(transfer.artifact, "fetching", reason, *counts))

    async def _all_chunks(self, transfer: Transfer, manifest: Manifest) -> None:
        """Wait until all chunks are here, or the disk fails. UnavailableError if the publisher of
        an upload is gone; the same push can resume it."""
        since_s = transfer.progress_s = self._driver.now()
        while not transfer.completed.is_set():
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(PUBLISHER_CHECK_S):
                    await transfer.completed.wait()
            self._require_progress(transfer)
            is_alone = transfer.is_beside_publisher and not self.linked_sources(transfer)
            if is_alone and not transfer.completed.is_set():
                self._leave_publisher(transfer)
                transfer.is_beside_publisher = False
                have = self._store.bitfield(manifest.id)
                self._join(transfer, manifest, have)
                if have.complete:
                    return
            now = self._driver.now()
            if not transfer.is_upload or self.linked_sources(transfer):
                since_s = now
            elif now - since_s > PUBLISHER_GONE_S:
                raise UnavailableError("the publisher is gone", hint="push it again to resume")

    async def _hold_back(self, transfer: Transfer, manifest: Manifest) -> None:
        """All chunks are here: flush them, and wait for the name or the conversion."""
        if transfer.is_beside_publisher:
            self._leave_publisher(transfer)
        if not transfer.is_provisional:
            await self._work(transfer, self._store.flush, transfer.artifact)
        transfer.progress_s = self._driver.now()
        while transfer.is_held_back:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(PUBLISHER_CHECK_S):
                    await transfer.changed()
            self._require_progress(transfer)
        if manifest.id not in self._swarms:
            self._join(transfer, manifest, self._store.bitfield(manifest.id))

    def _leave_publisher(self, transfer: Transfer) -> None:
        """Leave the swarm in which a publisher on this machine was the only peer."""
        transfer.carried, transfer.sources = self._swarms.counters(transfer.artifact), ()
        self._swarms.close(transfer.artifact)

    def _require_progress(self, transfer: Transfer) -> None:
        """UnavailableError if the origin of a quiet download seems to be gone. A command decides
        that by itself."""
        gives_up = transfer.is_quiet and not (
            transfer.is_read or isinstance(transfer.place, GivenPath)
        )
        if gives_up and self._driver.now() - transfer.progress_s > IDLE_S:
            raise UnavailableError(
                f"nothing of {transfer.artifact} has come for {IDLE_S:.0f} s", hint="try again"
            )

    def linked_sources(self, transfer: Transfer) -> int:
        """How many sources of a transfer are in its swarm."""
        links = map(self._links.get, self._swarms.neighbours(transfer.artifact))
        return sum(
            link is not None and (link.host, link.port) in transfer.sources for link in links
        )

    def enter(self, transfer: Transfer, stage: Stage) -> None:
        """Begin another stage."""
        transfer.enter(stage, self._driver.now())
        self._sampler.on_stage(transfer)

    async def _work(
        self, transfer: Transfer, work: Callable[..., Result], *arguments: Any
    ) -> Result:
        """Have the store work for a transfer, in a thread."""
        return await asyncio.shield(_begin_work(transfer, partial(work, *arguments)))


def _begin_work(transfer: Transfer, work: Callable[[], Result]) -> asyncio.Future[Result]:
    """Start work of the store in a thread. It goes on if the transfer is cancelled."""
    transfer.work = working = asyncio.ensure_future(asyncio.to_thread(work))
    # mark its exception as retrieved: the caller may be cancelled before it ends
    working.add_done_callback(lambda done: done.cancelled() or done.exception())
    return working
