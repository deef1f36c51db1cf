"""Runs the transfers of an agent (strew.agent.artifacts.transfer): starts, retries, cancels and
ends them."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Iterable
from pathlib import Path

from strew.agent.artifacts.attempts import Attempts
from strew.agent.artifacts.retention import Retention
from strew.agent.artifacts.swarms import Swarms
from strew.agent.artifacts.transfer import Followed, Outcome, Place, Transfer, running
from strew.agent.driver import Driver
from strew.agent.fleet.trackers import Trackers
from strew.agent.observe.metrics import AgentMetrics
from strew.agent.observe.sampling import Sampler
from strew.agent.observe.tracing import Tracing
from strew.agent.trust.manifest_signatures import fetch_signatures
from strew.agent.trust.trusting import Trusting
from strew.api.arriving import Arriving
from strew.api.values import SOURCES_MAX
from strew.content.digest import ArtifactId
from strew.content.manifest import Manifest
from strew.discovery.announce.protocol import PEERS_MAX, Peer
from strew.errors import (
    DiskError,
    IntegrityError,
    NoRoomError,
    NotFoundError,
    StrewError,
)
from strew.logs import Logger
from strew.node import PeersNamed, SourceNamed
from strew.protocol.messages import BecameOrigin, Declined, StateChanged
from strew.protocol.publication import Publication
from strew.security.trust.notice import Notice
from strew.store.index import manifests
from strew.store.store import ChunkStore

DISK_RETRY_S = 4.0
"""Interval of retries while a disk is full or failing (promise: resumes within 10 s)."""

_log = Logger(__name__)


class Fetches:
    """Each transfer is a task, `_run`."""

    def __init__(
        self,
        driver: Driver,
        store: ChunkStore,
        swarms: Swarms,
        transfers: dict[ArtifactId, Transfer],
        *,
        attempts: Attempts,
        trackers: Trackers,
        trusting: Trusting,
        retention: Retention,
        sampler: Sampler,
        metrics: AgentMetrics,
        tracing: Tracing | None,
        on_transfer: Callable[[Transfer], None],
        on_installed: Callable[[Publication, Path], bool],
    ) -> None:
        """`on_transfer` is called for each new transfer that is not quiet. `on_installed` is called
        for an artifact that was put into the folder of followed names, and returns whether the
        caller need not report that."""
        self.transfers = transfers
        """The running ones, and the last of each artifact that was not quiet."""
        self._driver = driver
        self._store = store
        self._swarms = swarms
        self._attempts = attempts
        self._trackers = trackers
        self._trusting = trusting
        self._retention = retention
        self._sampler = sampler
        self._metrics = metrics
        self._tracing = tracing
        self._on_installed = on_installed
        self._on_transfer = on_transfer
        self._leaving: dict[asyncio.Task[None], Transfer] = {}
        """Cancelled transfers whose data is not deleted yet."""

    @property
    def running(self) -> dict[ArtifactId, Transfer]:
        """The transfers that have not ended."""
        return running(self.transfers)

    @property
    def is_cancelling(self) -> bool:
        """Whether the store still works for a cancelled transfer, and may put it in place."""
        return any(not transfer.is_quiet for transfer in self._leaving.values())

    async def manifest(self, artifact: ArtifactId, within_s: float) -> bytes:
        """The exact bytes of the manifest of a running transfer. NotFoundError if there is none, or
        it does not come in time."""
        transfer = self.transfers.get(artifact)
        if transfer is not None:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(within_s):
                    await transfer.located.wait()
            if transfer.manifest is not None:
                return transfer.manifest.raw
        raise NotFoundError(f"no manifest of {artifact} is kept here")

    def arriving(self, artifact: ArtifactId) -> Arriving | None:
        """The manifest of a running transfer while it is on its way."""
        transfer = self.transfers.get(artifact)
        return transfer.arriving if transfer is not None else None

    # --- starting --------------------------------------------------------------------------------

    def fetch(
        self,
        artifact: ArtifactId,
        place: Place | None = None,
        *,
        manifest: bytes = b"",
        sources: tuple[tuple[str, int], ...] = (),
        only_sources: bool = False,
        holder: tuple[str, int] | None = None,
        converts: Transfer | None = None,
    ) -> Transfer:
        """Start (or find) the transfer of an artifact to `place`; None keeps it in the store.

        `holder` is asked for the manifest before any tracker. `converts` is a provisional transfer
        of the same content: it ends, and this one takes its data over.
        """
        known = self.find(artifact)
        if known is not None and not (known.is_early and isinstance(place, Followed)):
            return known
        if known is not None and isinstance(place, Followed) and self._take_name(known, place):
            return known
        transfer = Transfer(
            artifact,
            place=place,
            sources=sources,
            only_sources=only_sources,
            holder=holder,
            predecessor=converts,
        )
        if isinstance(place, Followed):
            transfer.name(place)
        return self.start(transfer, manifest)

    def start(self, transfer: Transfer, manifest: bytes = b"") -> Transfer:
        """Run a new transfer. Another one of the same artifact is cancelled."""
        known = self.find(transfer.artifact)
        if known is not None:
            self.drop(known)
        now, predecessor = self._driver.now(), transfer.predecessor
        transfer.started_s = predecessor.started_s if predecessor is not None else now
        if predecessor is not None:
            predecessor.successor = transfer
            predecessor.wake()
        transfer.enter("locating", now)
        self.transfers[transfer.artifact] = transfer
        self._sampler.on_begin(transfer)
        if not transfer.is_quiet:
            self._on_transfer(transfer)
        transfer.task = self._driver.spawn(self._run(transfer, manifest))
        transfer.task.add_done_callback(lambda _: self._stopped(transfer))
        return transfer

    async def convert(
        self, provisional: Transfer, artifact: ArtifactId, manifest: bytes = b""
    ) -> Transfer:
        """Start (or find) the transfer of the final artifact that takes over a provisional one,
        with its place and peers. If another one downloads that artifact, it ends first."""
        while provisional.successor is None and (other := self.find(artifact)) is not None:
            await asyncio.wait({other.finished})
        if provisional.successor is not None:
            return provisional.successor
        final = Transfer(
            artifact,
            place=provisional.place,
            sources=provisional.sources,
            only_sources=provisional.only_sources,
            peers=provisional.peers,
            is_cached=provisional.is_cached,
            is_read=provisional.is_read,
            predecessor=provisional,
        )
        return self.start(final, manifest)

    def name_peers(self, transfer: Transfer, peers: Iterable[Peer]) -> None:
        """These machines take part in a transfer, or are to; an origin plans with them."""
        named = tuple(peers)
        by_id = {peer.id: peer for peer in (*transfer.peers, *named)}
        transfer.peers = tuple(by_id.values())[:PEERS_MAX]
        if named and transfer.artifact in self._swarms:
            self._driver.tell(PeersNamed(transfer.artifact, named))

    def accept_reader(self, transfer: Transfer, key: bytes) -> None:
        """Another reader goes on with a provisional transfer: accept its seals."""
        transfer.reader_keys.add(key)
        transfer.progress_s = self._driver.now()
        if transfer.is_begun and not transfer.finished.done():
            self._store.accept_reader(transfer.artifact, key)

    def find(self, artifact: ArtifactId) -> Transfer | None:
        """The running transfer of an artifact."""
        transfer = self.transfers.get(artifact)
        return transfer if transfer is not None and not transfer.finished.done() else None

    def _take_name(self, transfer: Transfer, place: Followed) -> bool:
        """The name of an early download has come: it goes on as any other. False if it belongs in
        another folder."""
        if transfer.followed is None or transfer.followed.folder != place.folder:
            return False
        transfer.name(place)
        self._swarms.set_notice(transfer.artifact, None)
        self._on_transfer(transfer)
        return True

    def publish_from(self, manifest: Manifest, publisher: tuple[str, int]) -> Transfer:
        """Download an artifact from the process that publishes it, and become its origin.

        If it is being downloaded already, the publisher is added to its sources.
        """
        transfer = self.find(manifest.id)
        if transfer is None or transfer.is_quiet:
            upload = Transfer(
                manifest.id, sources=(publisher,), only_sources=True, becomes_origin=True
            )
            return self.start(upload, manifest.raw)
        if publisher not in transfer.sources:
            transfer.sources = (publisher, *transfer.sources)[:SOURCES_MAX]
            if transfer.stage == "fetching":
                self._driver.tell(SourceNamed(manifest.id, publisher))
        transfer.becomes_origin = True
        return transfer

    def spread(self, transfer: Transfer, notice: Notice) -> None:
        """Send out what a filling origin receives, to the machines that accept the notice."""
        transfer.notice = notice
        if transfer.artifact in self._swarms:
            self._swarms.set_notice(transfer.artifact, notice)
            self._driver.tell(BecameOrigin(transfer.artifact))
            self._driver.tell(PeersNamed(transfer.artifact, transfer.peers))
        elif transfer.stage == "reusing":
            self._attempts.open_early(transfer)

    def found(self, publication: Publication, manifest: Manifest, path: Path) -> None:
        """An artifact is in place, but no transfer has reported it: report one that is done."""
        transfer = Transfer(publication.artifact, publication.reference)
        transfer.version = publication.version
        transfer.started_s = transfer.ended_s = self._driver.now()
        transfer.locate(manifest)
        transfer.outcome = "done"
        self.transfers[publication.artifact] = transfer
        self._on_transfer(transfer)
        transfer.end(path, None)
        self._metrics.transfer_ended(transfer)
        self._on_installed(publication, path)

    # --- cancelling ------------------------------------------------------------------------------

    def abandon(self, artifact: ArtifactId) -> None:
        """Cancel the running transfer of an artifact, and delete its incomplete data."""
        transfer = self.find(artifact)
        if transfer is not None:
            self.drop(transfer)

    def drop(self, transfer: Transfer, *, is_void: bool = False) -> None:
        """The same for a transfer that may have ended, unless another one uses its data now. With
        `is_void`, machines that download it by a notice delete it too."""
        if transfer.is_abandoned or self.find(transfer.artifact) not in (None, transfer):
            return
        transfer.is_abandoned = True
        if not transfer.finished.done():
            self._cancel(transfer, is_void=is_void)
        leaving = self._driver.spawn(self._leave(transfer))
        self._leaving[leaving] = transfer
        leaving.add_done_callback(self._leaving.pop)

    def _cancel(self, transfer: Transfer, *, is_void: bool = False) -> None:
        """End a running transfer; its data stays."""
        assert transfer.task is not None
        transfer.task.cancel()
        self._leave_swarm(transfer, is_void=is_void)
        self._stopped(transfer)

    def _leave_swarm(self, transfer: Transfer, *, is_void: bool = False) -> None:
        """Unless the transfer was for the cache, and its artifact is here as a release."""
        if not (transfer.is_cached and self._swarms.is_held(transfer.artifact)):
            is_void |= transfer.is_read and transfer.is_provisional and transfer.successor is None
            self._swarms.close(transfer.artifact, is_void=is_void)

    async def _leave(self, transfer: Transfer) -> None:
        """Delete the data of a cancelled transfer, once the store's thread no longer works on
        it."""
        if transfer.work is not None:
            await asyncio.wait({transfer.work})
        try:
            await asyncio.to_thread(self._store.abandon, transfer.artifact)
        except NotFoundError:
            pass  # it had not begun
        except StrewError as error:
            _log.warning("cannot delete an artifact", artifact=transfer.artifact, reason=str(error))
        self._retention.remove_folders_of(transfer)

    async def _await_leaving(self, transfer: Transfer) -> None:
        """Wait for cancelled transfers that have the same data, or that could still put an older
        version in the same place."""
        in_the_way = [
            leaving
            for leaving, other in self._leaving.items()
            if other.artifact == transfer.artifact or not other.is_quiet
        ]
        if in_the_way:
            await asyncio.wait(in_the_way)

    # --- the course of a transfer ----------------------------------------------------------------

    async def _run(self, transfer: Transfer, raw: bytes) -> None:
        """Run a transfer; sets `finished`, unless it is cancelled."""
        try:
            if not raw:
                raw = await asyncio.to_thread(self._known_manifest, transfer)
                raw = raw or await self._trackers.manifest(transfer)
            manifest = await manifests.parse(raw)
            if manifest.id != transfer.artifact:
                raise IntegrityError(f"manifest of {transfer.artifact} has another digest")
            transfer.locate(manifest)
            await self._end_predecessor(transfer)
            while True:
                await self._await_leaving(transfer)
                path = await self._attempts.run(transfer, manifest)
                if isinstance(path, Path):
                    break
                await self._pause(transfer, path)
            transfer.ended_s = self._driver.now()
            transfer.is_placed = True
            await self._placed(transfer, manifest, path)
            self._end(transfer, path, None, "done")
            if transfer.reference:
                self._driver.spawn(fetch_signatures(self._trusting, self._trackers, transfer))
        except StrewError as error:
            self._fail(transfer, error)
        except Exception as error:  # a bug: `finished` must be set all the same
            _log.error("transfer failed: internal error", artifact=transfer.artifact, exc_info=True)
            message = f"transfer of {transfer.artifact} failed with an internal error: {error!r}"
            self._fail(transfer, StrewError(message))

    async def _end_predecessor(self, transfer: Transfer) -> None:
        """Leave the provisional swarm. What came there counts for this transfer."""
        provisional = transfer.predecessor
        if provisional is None:
            return
        if transfer.is_provisional:  # another reading: nothing says that it has the same bytes
            transfer.predecessor = provisional.successor = None
            self.drop(provisional)
            if self._leaving:
                await asyncio.wait(self._leaving)  # its disk space is needed
            return
        if not provisional.finished.done():
            self._sampler.on_conversion(provisional.artifact, transfer.artifact)
            transfer.carried = self._swarms.counters(provisional.artifact)
            self._cancel(provisional)
        if provisional.work is not None:
            await asyncio.wait({provisional.work})

    async def _placed(self, transfer: Transfer, manifest: Manifest, path: Path) -> None:
        """The files are in place: keep the limits of the store, and tell the fleet."""
        if transfer.is_cached:
            if transfer.artifact in self._swarms.unlisted:
                self._driver.tell(StateChanged(transfer.artifact, "seeding"))
            with self._swarms.use(transfer.artifact):
                await self._retention.keep_cache_limit()
            return
        if transfer.is_upload or transfer.is_read:
            await self._retention.pushed(transfer.artifact)
        elif transfer.becomes_origin:
            await asyncio.to_thread(self._store.pin, transfer.artifact)
        await self._retention.keep_limit()
        # first, so that one announce has both changes
        own = await asyncio.to_thread(self._store.find, transfer.artifact)
        if transfer.artifact not in await self._leave_replaced():
            own = None
        is_origin = transfer.becomes_origin or (own is not None and own.pinned)
        if is_origin and not self._swarms.serves_all(transfer.artifact):
            self._swarms.seed(manifest, origin=True)
        followed = transfer.followed
        if followed is not None and own is None:
            pass  # a newer version has taken its place meanwhile
        elif followed is None or not self._on_installed(followed.publication, path):
            self._driver.tell(StateChanged(transfer.artifact, "seeding"))
            self.report_notes(transfer.artifact)
        await self._retention.arrived()

    def _fail(self, transfer: Transfer, error: StrewError) -> None:
        """End a transfer with an error, and tell those concerned."""
        artifact = transfer.artifact
        if transfer.is_early:
            _log.info("early download ended", artifact=artifact, reason=str(error))
            self._swarms.close(artifact)
            self._driver.tell(Declined(artifact))
            self._retention.given_up(transfer)
        elif transfer.is_quiet or transfer.is_read:  # whoever waits for it gets the error
            self._leave_swarm(transfer)
        elif transfer.is_upload:  # only the publisher has to know, and does
            _log.warning("upload ended", artifact=artifact, reason=str(error))
            self._swarms.close(artifact)
        else:
            self._report_state(transfer, "failed", str(error))
        self._end(transfer, None, error, "stopped" if transfer.is_early else "failed")
        if transfer.is_early:
            self._retention.remove_folders_of(transfer)
        elif transfer.is_quiet or transfer.is_read:  # nobody resumes these
            self.drop(transfer)

    def _stopped(self, transfer: Transfer) -> None:
        """The task of a transfer has ended. If it was cancelled, perhaps before its first step,
        `finished` is still to be set."""
        if not transfer.finished.done():
            stopped = NotFoundError(f"transfer of {transfer.artifact} was stopped")
            self._end(transfer, None, stopped, "stopped")

    def _end(
        self,
        transfer: Transfer,
        path: Path | None,
        error: StrewError | None,
        outcome: Outcome = "failed",
    ) -> None:
        """Set `finished`, and count the transfer."""
        transfer.ended_s = transfer.ended_s or self._driver.now()
        transfer.outcome = outcome
        transfer.bytes_by_source = self._sampler.bytes_by_source(transfer.artifact)
        transfer.end(path, error)
        if outcome == "stopped":
            self._sampler.forget(transfer.artifact)
        else:
            self._sampler.on_end(transfer)
        if transfer.predecessor is not None and transfer.predecessor.finished.done():
            self.drop(transfer.predecessor)  # it was not taken over
        if transfer.is_quiet:
            del self.transfers[transfer.artifact]
        if not transfer.is_held_back:
            self._metrics.transfer_ended(transfer)
        if self._tracing is not None and not transfer.is_quiet:
            self._tracing.transfer_ended(transfer, self._driver.now())

    def _known_manifest(self, transfer: Transfer) -> bytes:
        """The manifest of a transfer that was begun before a restart; empty if there is none."""
        try:
            return self._store.manifest(transfer.artifact).raw
        except StrewError:
            return b""

    def disk_failed(self, artifact: ArtifactId, error: DiskError) -> None:
        """A received chunk could not be written: its transfer is paused."""
        transfer = self.transfers.get(artifact)
        if transfer is not None and transfer.disk_failed is None:
            transfer.disk_failed = error
            transfer.completed.set()

    async def _pause(self, transfer: Transfer, error: DiskError | StrewError) -> None:
        """Pause for a disk error, unless deleting other artifacts makes enough space. Early and
        cached downloads end instead, and so does what is read from outside."""
        if (
            transfer.is_early
            and isinstance(error, NoRoomError)
            and await self._retention.make_room_early(error)
        ):
            return
        if transfer.is_early or transfer.is_cached:
            raise error
        if isinstance(error, NoRoomError) and await self._make_room(error):
            return
        if transfer.is_read:
            raise error
        is_first = all(stage != "paused" for stage, _ in transfer.stages)
        transfer.reason = error.message
        self._attempts.enter(transfer, "paused")
        transfer.disk_failed = error
        self._report_state(transfer, "paused", str(error))
        if is_first:  # it is retried every few seconds, perhaps for days
            _log.warning("paused", artifact=transfer.artifact, reason=str(error))
        await asyncio.sleep(DISK_RETRY_S)

    async def _make_room(self, error: NoRoomError) -> bool:
        """Whether anything was deleted that may help. Early downloads go first."""
        for transfer in self.running.values():
            if transfer.is_early:
                self.drop(transfer)
        if self._leaving:
            await asyncio.wait(self._leaving)
            return True
        return await self._retention.make_room(error, self._cancel_cached)

    async def _cancel_cached(self) -> bool:
        """End the largest download into the cache, and delete its data. False if there is none."""
        cached = [
            (transfer.manifest.size_bytes, transfer)
            for transfer in self.running.values()
            if transfer.is_cached and transfer.manifest is not None
        ]
        if not cached:
            return False
        _, transfer = max(cached, key=lambda sized: sized[0])
        _log.info("download cancelled: a release needs its space", artifact=transfer.artifact)
        self.drop(transfer)
        if self._leaving:
            await asyncio.wait(self._leaving)
        return transfer.finished.done()

    def _report_state(self, transfer: Transfer, state: str, reason: str) -> None:
        """Report to the fleet why a transfer is paused or failed, also before it joined the
        swarm."""
        manifest = transfer.manifest
        count = manifest.chunk_count if manifest is not None else transfer.chunk_count
        have = 0
        with contextlib.suppress(StrewError):  # the store may not know it yet
            have = self._store.bitfield(transfer.artifact).count
        self._driver.tell(StateChanged(transfer.artifact, state, reason, have, count))

    def report_notes(self, artifact: ArtifactId) -> None:
        """Log and report the store's warnings about files that were put in place."""
        notes = self._store.notes(artifact)
        for note in notes:
            _log.warning(
                "installed, with a message about its files", artifact=artifact, message=note
            )
        if notes:
            self._driver.tell(StateChanged(artifact, "seeding", "; ".join(notes)))

    async def _leave_replaced(self) -> set[ArtifactId]:
        """Leave the swarms of artifacts that a newer version has replaced. Returns what is in the
        store."""
        assert self._driver.node is not None
        # those that are joined while the store is asked may not be in its answer
        joined = {part.artifact for part in self._driver.node.participations.values()}
        stored = await asyncio.to_thread(self._store.ids)
        under_way = {
            transfer.artifact for transfer in self.running.values() if not transfer.is_placed
        }
        for artifact in joined - stored - under_way - self._swarms.unlisted:
            self._swarms.close(artifact)
        return stored
