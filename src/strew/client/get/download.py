"""One download, by any method (strew.client.get.method)."""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, closing, suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

import msgspec

from strew.client.get.bookkeeping import IN_DATA_FOLDER, Bookkeeping
from strew.client.get.download_folder import TargetLock, download_folder, target_lock
from strew.client.get.downloaded import Downloaded
from strew.client.get.method import POLL_S, DownloadMethod, Received
from strew.client.loading import without_collection
from strew.client.output.listener import Listener, TransferState
from strew.client.versions.records import marked_manifest
from strew.errors import InUseError, StrewError
from strew.store.merge.rules import MERGING, Merged, MergeRules
from strew.store.system.posix import as_disk_errors
from strew.tasks import Tasks, in_thread, stoppable, uninterrupted

if TYPE_CHECKING:
    from strew.agent.artifacts.running.transfer import Transfer
    from strew.store.disk import DiskStore
    from strew.store.merge.chunk_survey import ChunkSurvey
    from strew.store.merge.target_paths import TargetPaths


class Job(msgspec.Struct, frozen=True, kw_only=True):
    """What to download, and to where. Without a target it stays in the download folder."""

    method: DownloadMethod[Any]
    target: Path | None
    rules: MergeRules = MERGING
    """What happens to the files that are at the target."""
    bookkeeping: Bookkeeping = IN_DATA_FOLDER


class LockedJob(NamedTuple):
    """A job that has waited for the other downloads to its target."""

    job: Job
    lock: TargetLock
    store_folder: Path | None
    background: AsyncExitStack
    """Holds the work of `DownloadMethod.in_background`."""


@asynccontextmanager
async def download(job: Job, out: Listener) -> AsyncIterator[Downloaded]:
    """Download; a node keeps uploading while the context is open.

    Raises UnavailableError if no peer is found, IntegrityError if peers only send corrupt chunks,
    DiskError."""
    async with locked(job, out) as ready, download_locked(ready, out) as outcome:
        yield outcome


@asynccontextmanager
async def locked(job: Job, out: Listener) -> AsyncIterator[LockedJob]:
    """Wait until no other process downloads to the target of a job, and lock it."""
    method = job.method
    folder = job.bookkeeping.store_folder(method.access.settings, job.target, method.manifest.id)
    async with AsyncExitStack() as background:
        await background.enter_async_context(method.in_background())
        at = await in_thread(target_of, job) if job.target is not None else None
        shared = Path(os.path.dirname(at.anchor), at.name) if at is not None else None
        async with target_lock(folder, shared, out) as lock:
            yield LockedJob(job, lock, folder if lock.is_ours else None, background)


async def find_installed(job: Job, survey: ChunkSurvey) -> None:
    """Give a survey the manifest with which files are compared if they may have been edited."""
    if survey.installed is None and survey.mark:
        data = job.method.access.settings.data
        survey.installed = await in_thread(marked_manifest, data, survey.mark)


@asynccontextmanager
async def download_locked(ready: LockedJob, out: Listener) -> AsyncIterator[Downloaded]:
    """Like `download`, for a job that has its lock."""
    with without_collection():
        from strew.client.get.predecessor import predecessor_of
        from strew.store.disk import DiskStore
        from strew.store.merge.store import MergingStore

    job, method = ready.job, ready.job.method
    settings, manifest = method.access.settings, method.manifest
    async with AsyncExitStack() as stack:
        need_bytes = manifest.size_bytes if job.target is None else 0
        folder = stack.enter_context(
            download_folder(
                ready.store_folder, settings.data, need_bytes, keep_free=settings.keep_free
            )
        )
        # again, as the process that had the lock may have created the target
        at = await in_thread(target_of, job) if job.target is not None else None
        store = (  # not in a thread: a cancellation would leave it open
            DiskStore(folder, keep_free=settings.keep_free)
            if at is None
            else MergingStore(folder, at, job.rules, settings.keep_free)
        )
        try:
            if settings.data is not None and at is not None:
                await job.bookkeeping.list_unfinished(settings.data, at, stack)
            base = None
            if isinstance(store, MergingStore) and not manifest.is_provisional:
                survey = await stoppable(partial(store.compare, manifest))
                await find_installed(job, survey)
                base = await predecessor_of(survey, method.access)
            async with method.start(store, out) as engine:
                if base is not None:
                    await method.patch_against(engine, base)
                transfer = await _transfer(job, engine, out)
                await ready.background.aclose()
                assert transfer.manifest is not None
                merged = store.merged if isinstance(store, MergingStore) else Merged()
                outcome = _outcome(method, transfer, store.notes(transfer.artifact), merged)
                if at is not None and not merged.failure:
                    whole = method.published(transfer.manifest)
                    await job.bookkeeping.record(
                        settings.data, transfer.manifest, outcome.path, whole
                    )
                yield outcome
        finally:
            await uninterrupted(_close(store, method, at))


def target_of(job: Job) -> TargetPaths:
    """Where the files of a job with a target go. Raises UsageError or DiskError."""
    with without_collection():
        from strew.store.merge.target_paths import TargetPaths

    assert job.target is not None
    with as_disk_errors("prepare", job.target):
        return TargetPaths.of(job.target, is_tree=job.method.manifest.is_tree)


async def _close(store: DiskStore, method: DownloadMethod[Any], at: TargetPaths | None) -> None:
    """Close the store of a download, and delete what cannot be resumed, or has no chunk."""
    data = method.access.settings.data

    def abandon_useless() -> None:
        for stored in store.artifacts():
            if stored.state == "partial" and (
                not stored.have_chunks
                or (store.manifest(stored.artifact).is_provisional and not method.keeps_provisional)
            ):
                store.abandon(stored.artifact)

    with suppress(StrewError):
        await in_thread(abandon_useless)
    await in_thread(store.close)
    if data is not None and at is not None:
        from strew.client.machine.unfinished import update_unfinished

        await in_thread(update_unfinished, data, at.anchor)


async def _transfer(job: Job, engine: object, out: Listener) -> Transfer:
    """Wish for the artifact, and show the progress until it is in place. Raises StrewError if that
    fails or cannot continue."""
    from strew.agent.artifacts.running.targets import GivenPath
    from strew.lifecycle.holds import Inside

    method, is_waiting = job.method, False

    def show(transfer: Transfer) -> None:
        nonlocal is_waiting
        progress.update(method.found.shown, _row(method, transfer, engine))
        if transfer.stage == "paused" and (error := transfer.error) is not None:
            if not isinstance(error, InUseError):
                raise error
            if not is_waiting:  # it is tried again every few seconds
                out.note(f"{error.message}: waiting for it")
                is_waiting = True

    with closing(out.progress()) as progress:
        target = GivenPath(job.target) if job.target is not None else Inside.STORE
        transfer = (await method.wish(engine, target, show)).transfer
        async with Tasks() as tasks:
            attending = tasks.submit(method.attend(engine, transfer))
            ends: set[asyncio.Future[Any]] = {attending, transfer.finished}
            while not transfer.finished.done():
                if attending.done():
                    attending.result()
                await asyncio.wait(ends, timeout=POLL_S, return_when=asyncio.FIRST_COMPLETED)
                show(transfer)
    transfer.finished.result()
    for fallback in await method.fallbacks(engine):
        out.warn(f"{fallback.cause} ({fallback.remedy})")
    return transfer


def _row(method: DownloadMethod[Any], transfer: Transfer, engine: object) -> TransferState:
    traffic, size_bytes = method.traffic(engine, transfer.artifact), method.manifest.size_bytes
    ratio = traffic.get("have_chunks", 0) / max(1, traffic.get("chunk_count", 0))
    received = method.received(
        Received(traffic.get("received_bytes", 0), traffic.get("received_origin_bytes", 0))
    )
    return TransferState(
        int(ratio * size_bytes),
        size_bytes,
        neighbours=traffic.get("neighbours"),
        origin_ratio=received.origin_ratio if received.size_bytes else None,
        note="" if transfer.stage == "fetching" else transfer.stage,
    )


def _outcome(
    method: DownloadMethod[Any], transfer: Transfer, notes: tuple[str, ...], merged: Merged
) -> Downloaded:
    assert transfer.manifest is not None
    size_bytes = transfer.manifest.size_bytes
    received = method.received(
        Received(transfer.fetched_bytes, transfer.fetched_origin_bytes, transfer.saved_bytes)
    )
    fetched_bytes = min(received.size_bytes, size_bytes)  # provisional chunks may be in vain
    return Downloaded(
        artifact=method.published(transfer.manifest).id,
        path=str(transfer.finished.result()),
        size_bytes=size_bytes,
        fetched_bytes=fetched_bytes,
        reused_bytes=size_bytes - fetched_bytes,
        seconds=(transfer.ended_s or transfer.started_s) - transfer.started_s,
        from_origin_ratio=received.origin_ratio,
        notes=notes,
        saved_bytes=max(0, min(received.saved_bytes, fetched_bytes)),
        merged=merged,
    )
