"""One download with a temporary node, by any way (strew.client.get.ways)."""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, closing, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import msgspec

from strew.client.get.download_folder import (
    download_folder,
    store_folder_for,
    target_lock,
    without_new_folders,
)
from strew.client.get.ways import POLL_S, Way
from strew.client.loading import without_collection
from strew.client.output.listener import Listener, TransferState
from strew.client.versions.records import installed_path, is_downloaded, remember_download
from strew.content.digest import ArtifactId
from strew.content.manifest import Manifest
from strew.errors import InUseError, StrewError
from strew.store.merge.rules import MERGING, Merged, MergeRules
from strew.store.system.mounts import is_below
from strew.store.system.posix import as_disk_errors
from strew.tasks import Tasks, in_thread, stoppable, uninterrupted

if TYPE_CHECKING:
    from strew.agent.artifacts.transfer import Transfer
    from strew.agent.process import Process
    from strew.store.disk import DiskStore
    from strew.store.merge.place import Place


class Downloaded(msgspec.Struct, frozen=True):
    """Result of a download, as printed by `strew get --json`."""

    artifact: ArtifactId
    path: str
    size_bytes: int
    fetched_bytes: int
    reused_bytes: int
    seconds: float
    from_origin_ratio: float
    notes: tuple[str, ...] = ()
    """Messages about files that were moved aside, or replaced under a running program."""
    saved_bytes: int = 0
    """The part of `fetched_bytes` that packing kept off the links."""
    merged: Merged | None = None
    """What was done at the target; None if a released version has made this result."""

    def facts(self) -> dict[str, Any]:
        """The fields for --json."""
        return dict(msgspec.to_builtins(self))


@dataclass(frozen=True, slots=True, kw_only=True)
class Job:
    """What to download, and to where. Without a target it stays in the download folder."""

    way: Way
    target: Path | None
    rules: MergeRules = MERGING
    """What happens to the files that are at the target."""
    stays: bool = False
    """Whether the job serves the artifact afterwards."""
    keeps_state: bool = True
    """Whether its store, its lock and its record are in the data folder. If not, a data folder that
    it creates stays only while it lists an unfinished download."""
    trusts_records: bool = False
    """Whether the unchanged files of an earlier download are taken without reading them."""


@asynccontextmanager
async def download(job: Job, out: Listener) -> AsyncIterator[Downloaded]:
    """Download; the node keeps uploading while the context is open.

    Raises UnavailableError if no peer is found, IntegrityError if peers only send corrupt chunks,
    DiskError."""
    with without_collection():
        from strew.client.get.predecessor import predecessor_of
        from strew.store.disk import DiskStore
        from strew.store.merge.store import MergingStore

    way, settings, manifest = job.way, job.way.access.settings, job.way.manifest
    place = store_folder_for(settings, job.target, manifest.id) if job.keeps_state else None
    async with AsyncExitStack() as stack:
        beside = await stack.enter_async_context(AsyncExitStack())
        await beside.enter_async_context(way.beside())
        at = await in_thread(target_of, job) if job.target is not None else None
        shared = Path(os.path.dirname(at.anchor), at.name) if at is not None else None
        turn = await stack.enter_async_context(target_lock(place, shared, out))
        if (outcome := await found_at_target(job)) is not None:
            yield outcome
            return
        need_bytes = manifest.size_bytes if job.target is None else 0
        own = place if turn.is_ours else None
        folder = stack.enter_context(
            download_folder(own, settings.data, need_bytes, keep_free=settings.keep_free)
        )
        # again, as the one whose turn it was may have created the target
        at = await in_thread(target_of, job) if job.target is not None else None
        store = (  # not in a thread: a cancellation would leave it open
            DiskStore(folder, keep_free=settings.keep_free)
            if at is None
            else MergingStore(folder, at, job.rules, settings.keep_free)
        )
        try:
            if settings.data is not None and at is not None:
                await _list_for_gc(job, settings.data, at, stack)
            base = None
            if isinstance(store, MergingStore) and not manifest.is_provisional:
                survey = await stoppable(partial(store.compare, manifest))
                base = await predecessor_of(survey, way.access)
            async with way.node(store, out) as agent:
                if base is not None:
                    await way.patch_against(base, agent)
                transfer = await _transfer(job, agent, out)
                await beside.aclose()
                assert transfer.manifest is not None
                merged = store.merged if isinstance(store, MergingStore) else Merged()
                outcome = _outcome(way, transfer, store.notes(transfer.artifact), merged)
                if job.keeps_state and at is not None:  # before those who wait have their turn
                    whole = way.supply.reader.manifest if way.supply is not None else None
                    await in_thread(
                        remember_download, settings.data, transfer.manifest, outcome.path, whole
                    )
                if job.stays:
                    turn.end()
                yield outcome
        finally:
            await uninterrupted(_close(store, settings.data, at))


async def found_at_target(job: Job) -> Downloaded | None:
    """The result of a job whose files an earlier one has recorded, if they are unchanged. A job
    that stays needs a node, which verifies the files before it serves them."""
    if job.target is None or job.stays or not job.trusts_records:
        return None
    return await recorded_at(job.target, job.way.manifest, job.way.access.settings.data)


async def recorded_at(target: Path, manifest: Manifest, data: Path | None) -> Downloaded | None:
    """The result of an earlier download whose files are unchanged."""
    if not await in_thread(is_downloaded, data, manifest, target):
        return None
    size_bytes, path = manifest.size_bytes, installed_path(target)
    return Downloaded(manifest.id, path, size_bytes, 0, size_bytes, 0.0, 0.0, merged=Merged())


def target_of(job: Job) -> Place:
    """Where the files of a job with a target go. Raises UsageError or DiskError."""
    with without_collection():
        from strew.store.merge.place import Place

    assert job.target is not None
    with as_disk_errors("prepare", job.target):
        return Place.of(job.target, is_tree=job.way.manifest.is_tree)


async def _list_for_gc(job: Job, data: Path, at: Place, stack: AsyncExitStack) -> None:
    """List a target, so that `strew gc` finds its parts after a kill. `_close` ends that."""
    from strew.client.machine.unfinished import list_unfinished

    if not job.keeps_state:
        if is_below(await in_thread(os.path.realpath, data), at.root):
            return  # the list would be taken for a user's file in the target
        stack.enter_context(without_new_folders(data, always=True))
    await in_thread(list_unfinished, data, at.anchor)


async def _close(store: DiskStore, data: Path | None, at: Place | None) -> None:
    """Close the store of a download, and delete what cannot be resumed, or has no chunk."""

    def abandon_useless() -> None:
        for stored in store.artifacts():
            if stored.state == "partial" and (
                not stored.have_chunks or store.manifest(stored.artifact).is_provisional
            ):
                store.abandon(stored.artifact)

    with suppress(StrewError):
        await in_thread(abandon_useless)
    await in_thread(store.close)
    if data is not None and at is not None:
        from strew.client.machine.unfinished import update_unfinished

        await in_thread(update_unfinished, data, at.anchor)


async def _transfer(job: Job, agent: Process, out: Listener) -> Transfer:
    """Wish for the artifact, and show the progress until it is in place. Raises StrewError if that
    fails or cannot continue."""
    from strew.agent.artifacts.targets import GivenPath
    from strew.lifecycle.holds import Inside

    way, is_waiting = job.way, False

    def show(transfer: Transfer) -> None:
        nonlocal is_waiting
        progress.update(way.found.shown, _row(way, transfer, agent))
        if transfer.stage == "paused" and (error := transfer.error) is not None:
            if not isinstance(error, InUseError):
                raise error
            if not is_waiting:  # it is tried again every few seconds
                out.note(f"{error.message}: waiting for it")
                is_waiting = True

    with closing(out.progress()) as progress:
        place = GivenPath(job.target) if job.target is not None else Inside.STORE
        transfer = (await way.wish(agent, place, show)).transfer
        async with Tasks() as tasks:
            attending = tasks.submit(way.attend(agent, transfer))
            ends: set[asyncio.Future[Any]] = {attending, transfer.finished}
            while not transfer.finished.done():
                if attending.done():
                    attending.result()
                await asyncio.wait(ends, timeout=POLL_S, return_when=asyncio.FIRST_COMPLETED)
                show(transfer)
    transfer.finished.result()
    await _warn_of_fallbacks(way, agent, out)
    return transfer


async def _warn_of_fallbacks(way: Way, agent: Process, out: Listener) -> None:
    """Warn of the fallbacks of the download's node. BBR is left out, because it matters only to a
    sender."""
    from strew.agent.links.watch import NO_BBR
    from strew.agent.packs.packs import NO_SENDER

    if way.supply is not None and await way.supply.reader.has_missed_patches():
        agent.fallbacks.begin(NO_SENDER, way.manifest.name)
    for fallback in agent.fallbacks:
        if fallback != NO_BBR:
            out.warn(f"{fallback.cause} ({fallback.remedy})")


def _received(way: Way, received_bytes: int, origin_bytes: int) -> tuple[int, float]:
    """Add what came over HTTP to what peers have sent. Returns that, and the origin's share."""
    if way.supply is not None:
        received_bytes += way.supply.reader.fetched_bytes
        origin_bytes += way.supply.reader.origin_bytes
    return received_bytes, origin_bytes / max(1, received_bytes)


def _row(way: Way, transfer: Transfer, agent: Process) -> TransferState:
    traffic, size_bytes = agent.swarms.traffic(transfer.artifact), way.manifest.size_bytes
    ratio = traffic.get("have_chunks", 0) / max(1, traffic.get("chunk_count", 0))
    received_bytes, origin_ratio = _received(
        way, traffic.get("received_bytes", 0), traffic.get("received_origin_bytes", 0)
    )
    neighbours = traffic.get("neighbours")
    return TransferState(
        int(ratio * size_bytes),
        size_bytes,
        neighbours=neighbours if neighbours or way.supply is None else None,
        origin_ratio=origin_ratio if received_bytes else None,
        note="" if transfer.stage == "fetching" else transfer.stage,
    )


def _outcome(way: Way, transfer: Transfer, notes: tuple[str, ...], merged: Merged) -> Downloaded:
    assert transfer.manifest is not None
    size_bytes = transfer.manifest.size_bytes
    received_bytes, origin_ratio = _received(
        way, transfer.fetched_bytes, transfer.fetched_origin_bytes
    )
    fetched_bytes = min(received_bytes, size_bytes)  # without the seals of provisional chunks
    saved_bytes = transfer.saved_bytes
    if way.supply is not None:  # bytes of files that are not selected may have travelled too
        saved_bytes += fetched_bytes - transfer.fetched_bytes - way.supply.reader.link_bytes
    return Downloaded(
        artifact=transfer.artifact,
        path=str(transfer.finished.result()),
        size_bytes=size_bytes,
        fetched_bytes=fetched_bytes,
        reused_bytes=size_bytes - fetched_bytes,
        seconds=(transfer.ended_s or transfer.started_s) - transfer.started_s,
        from_origin_ratio=origin_ratio,
        notes=notes,
        saved_bytes=max(0, min(saved_bytes, fetched_bytes)),
        merged=merged,
    )
