"""Reads a path or standard input into a temporary store, from which it is uploaded or shared."""

from __future__ import annotations

import hashlib
import os
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, BinaryIO

import msgspec

from strew.client.loading import without_collection
from strew.client.machine.kept import KEPT
from strew.client.machine.state_folder import state_folder
from strew.client.machine.temp_folder import BLOCK_BYTES, spool
from strew.client.output.listener import Listener, run_with_progress
from strew.client.output.text import counted
from strew.client.push.growth import Growth
from strew.client.push.request import Push
from strew.content.digest import ArtifactId
from strew.content.manifest import Manifest
from strew.errors import InputChangedError, IntegrityError
from strew.settings.config import default_data_folder
from strew.settings.settings import Settings
from strew.store.ingest.own_folders import OwnFolders
from strew.store.ingest.scanning import PLAIN, KeptAttributes, pattern_warnings
from strew.tasks import Step, Tasks, in_thread, stoppable

if TYPE_CHECKING:
    from strew.store.disk import DiskStore
    from strew.store.ingest.in_use import SourceInUse
    from strew.store.ingest.known import KnownDigests
    from strew.store.values import ProgressCallback


class LocalInput(msgspec.Struct, frozen=True):
    """A file or folder to publish. The store serves it from its original path."""

    manifest: Manifest
    store: DiskStore
    unfinished: tuple[str, ...] = ()
    """The files that were still being written when they were read."""


def without_own_folders(kept: KeptAttributes, settings: Settings) -> KeptAttributes:
    """Leave strew's own data folders out of what is read of a source."""
    default, data = default_data_folder(os.environ, "client"), settings.data
    folders = [default and default.parent, data, state_folder(data)]
    folders += [data and data / name for name in KEPT]  # the source may be the data folder
    return replace(kept, own_folders=OwnFolders(filter(None, folders)))


@asynccontextmanager
async def source_store(folder: Path) -> AsyncIterator[DiskStore]:
    """Open the temporary store that serves a source. Raises DiskError."""
    with without_collection():
        from strew.store.disk import DiskStore

    store = DiskStore(folder)
    try:
        yield store
    finally:
        await in_thread(store.close)


@asynccontextmanager
async def ingested(
    path: Path,
    store: DiskStore,
    out: Listener,
    kept: KeptAttributes = PLAIN,
    read: SourceInUse | None = None,
    known: KnownDigests | None = None,
    meanwhile: Callable[[Growth], Awaitable[None]] | None = None,
) -> AsyncIterator[LocalInput]:
    """Cut and hash a file or folder into a store, unless it is `read` already. `meanwhile` may send
    it, if that pays. Raises UsageError, InputChangedError, NotFoundError or DiskError."""
    from strew.store.ingest.writers import still_written

    unfinished, growth, progress = list[str](), Growth(), out.progress()

    def ingest(step: ProgressCallback) -> Manifest:
        return store.ingest(
            path,
            on_progress=step,
            kept=kept,
            known=known,
            on_listed=lambda source: unfinished.extend(still_written(source)),
            watch=growth.watch if meanwhile is not None else None,
        )

    try:
        if read is not None:
            manifest = await in_thread(store.add_source, read.scanned, read.manifest)
        else:
            async with Tasks() as tasks:
                reading = tasks.submit(run_with_progress(ingest, progress, path.name, "reading"))
                reading.add_done_callback(lambda _: growth.end())
                try:
                    if meanwhile is not None and await growth.pays():
                        await meanwhile(growth)
                finally:
                    growth.end()
                manifest = await reading
        store.unpin(manifest.id)  # only the origin pins the artifact
        progress.close()
        if read is None:
            await tell_of_reading(path, manifest, store.notes(manifest.id), kept, out)
            warn_of_unfinished(unfinished, out)
        if known is not None and known.failure:
            out.warn(
                f"cannot write {str(known.path)!r}: {known.failure}; the next push reads all files"
            )
        yield LocalInput(manifest, store, tuple(unfinished))
    except (InputChangedError, IntegrityError):
        if known is not None:  # a file may have changed without a new time
            known.forget()
        raise
    finally:
        progress.close()


async def tell_of_reading(
    path: Path,
    manifest: Manifest,
    notes: Iterable[str],
    kept: KeptAttributes,
    out: Listener,
    *,
    deletes: bool = False,
) -> None:
    """Say what of a source is not kept or left out, and which patterns match nothing."""
    for note in notes:
        out.warn(note)
    for own in sorted(kept.own_folders.found if kept.own_folders else ()):
        out.warn(f"{own!r} is left out: it is a data folder of strew")
    if kept.selection:
        for warning in await in_thread(pattern_warnings, path, manifest.name, kept):
            protects = deletes and warning.startswith("--exclude")
            out.warn(warning + "; what it matches on the hosts is not deleted" * protects)


def warn_of_unfinished(paths: Sequence[str], out: Listener) -> None:
    """Name the files that were open for writing when they were read."""
    if paths:
        out.warn(
            f"read {counted(len(paths), 'file')} that a program is still writing, and that may be "
            f"incomplete: {', '.join(map(repr, paths))}"
        )


async def require_unchanged(store: DiskStore, artifact: ArtifactId) -> None:
    """Check that a source still has all chunks of its artifact. Raises InputChangedError if a file
    was modified, and DiskError if one cannot be read any more."""
    if not store.bitfield(artifact).complete:
        await in_thread(store.require_source, artifact)
        raise InputChangedError(f"the stored copy of {artifact} was damaged", hint="try again")


async def spool_input(source: BinaryIO, path: Path, request: Push, settings: Settings) -> None:
    """Save standard input as a file. Raises DiskError, and IntegrityError if it is incomplete."""
    await stoppable(lambda step: spool(source, path, step, settings.keep_free))
    await stoppable(partial(_require_complete, path, request))


def _require_complete(path: Path, request: Push, step: Step) -> None:
    """Check standard input, which is in `path`, against the given size and digest. Nothing else
    tells its end from the death of the program that wrote it. Raises IntegrityError."""
    size_bytes = path.stat().st_size
    hint = "nothing was sent; check whether the program that wrote it was interrupted"
    if request.size_bytes not in (None, size_bytes):
        raise IntegrityError(
            f"standard input has {size_bytes} bytes, but --size is {request.size_bytes}", hint=hint
        )
    if request.sha256:
        digest = hashlib.sha256()
        with path.open("rb") as file:
            while block := file.read(BLOCK_BYTES):
                step()
                digest.update(block)
        if digest.hexdigest() != request.sha256:
            raise IntegrityError(
                f"the {size_bytes} bytes of standard input do not match --digest", hint=hint
            )
