"""The earlier version that a publisher makes patches against.

A publisher's link is often the slowest, and its earlier version has usually been overwritten. So a
push that succeeds, and was packed, leaves a copy in `DATA/pushed`, one for each NAME.

Standard input is never kept: it may be a secret that its owner has kept off all disks.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import os
import secrets
import shutil
from collections.abc import AsyncIterator, Callable
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from strew import clocks
from strew.client.machine.kept import PUSHED
from strew.client.push.last_push_file import GROWTH_MAX, PushedCopy, ReadChunk, whole
from strew.client.push.local_input import LocalInput
from strew.client.push.request import Push
from strew.content.manifest import Manifest
from strew.content.sizes import format_size
from strew.errors import StrewError
from strew.settings.settings import Settings
from strew.store.ingest.scanning import KeptAttributes, scan
from strew.store.system.private import make_private_folder
from strew.store.system.room import Room
from strew.store.system.signatures import signature_of
from strew.store.system.textfile import expanded
from strew.tasks import Step, Tasks, in_thread, stoppable

if TYPE_CHECKING:
    from strew.agent.packs.packs import Packs
    from strew.client.output.listener import Listener
    from strew.packing.bases import Base

KEPT_S = 14 * 86400.0
"""A push deletes the copies that are older than this, unless it is run with `--pack never`."""

DISK_SHARE = 0.1
"""All copies together take at most this share of their disk; the oldest are deleted first."""


class _Source(NamedTuple):
    manifest: Manifest
    read_chunk: ReadChunk
    keep_free_bytes: Callable[[Path], int]


class LastPush:
    """Gives a publishing process its bases, and keeps a copy of `source` at `path` for the next
    push. Without a path nothing is kept. `out` is told of a copy that stays. `earlier` is the
    one at that path, which is extended if little has changed."""

    def __init__(
        self,
        source: _Source,
        path: Path | None,
        bases: list[Base],
        given: str | None,
        out: Listener | None = None,
        earlier: PushedCopy | None = None,
    ) -> None:
        self.given = given
        """The path of `--base`."""
        self.has_bases = bool(bases)
        self._source = source
        self._path = path
        self._part = path.with_suffix(f".{secrets.token_hex(4)}") if path is not None else None
        self._bases = bases
        self._out = out
        self._earlier = earlier
        self._tasks = Tasks()
        self._has_packed = asyncio.Event()
        self._copying: asyncio.Task[None] | None = None

    def attach(self, packs: Packs) -> None:
        """Give the bases to the packs of the process that sends the artifact. The copy begins with
        its first record, while a slow link leaves time for it."""
        packs.given.update((base.key, base) for base in self._bases)
        if self._copying is None and self._part is not None:
            self._has_packed = packs.has_packed
            self._copying = self._tasks.start(self._copy(self._part))

    async def keep(self) -> None:
        """Replace the last copy with the new one, if there is one. Call this when the push has
        succeeded."""
        if self._copying is not None and self._has_packed.is_set():
            assert self._part is not None and self._path is not None
            await self._copying
            try:
                await in_thread(self._put, self._part, self._path)
            except OSError:
                return  # the disk was too full, or the copy is kept already
            if self._out is not None:
                self._out.note(
                    f"kept a copy ({format_size(self._source.manifest.size_bytes)}) in "
                    f"{self._path.parent}, to send the next version as patches; "
                    "'strew gc' deletes it"
                )

    def keep_now(self, step: Step) -> None:
        """Replace the last copy although nothing was packed. Raises OSError or StrewError."""
        assert self._part is not None and self._path is not None
        self._write(self._part, step)
        self._put(self._part, self._path)

    async def aclose(self) -> None:
        """Delete the copy, unless it is kept."""
        try:
            await self._tasks.aclose()
        finally:
            if self._part is not None:
                with contextlib.suppress(OSError):
                    self._part.unlink()

    async def _copy(self, part: Path) -> None:
        await self._has_packed.wait()
        with contextlib.suppress(OSError, StrewError):  # the next push is then only compressed
            await stoppable(partial(self._write, part))

    def _write(self, part: Path, step: Step) -> None:
        """Write a copy, or what extends the earlier one. Raises OSError or StrewError."""
        manifest, read_chunk, _ = self._source
        pieces = self._earlier.update(manifest, read_chunk) if self._earlier else None
        if pieces is None:
            self._earlier, pieces = None, whole(manifest, read_chunk)
        make_private_folder(part.parent)
        if not _free_disk_space(part.parent, self._source, is_new=self._earlier is None):
            return
        try:
            with part.open("xb") as file:
                for piece in pieces:
                    step()
                    file.write(piece)
        except BaseException:
            part.unlink(missing_ok=True)
            raise

    def _put(self, part: Path, path: Path) -> None:
        """Rename a new copy to `path`, or append an update to the last one. Raises OSError if there
        is no part, or the earlier copy has gone."""
        if self._earlier is None:
            part.replace(path)
            return
        with part.open("rb") as update, path.open("r+b") as file:
            if signature_of(os.fstat(file.fileno())) != signature_of(self._earlier.status):
                raise FileExistsError("another push has replaced it")
            file.seek(0, os.SEEK_END)
            shutil.copyfileobj(update, file)
        part.unlink()


@contextlib.asynccontextmanager
async def last_push(
    settings: Settings,
    subject: str,
    source: LocalInput,
    request: Push,
    kept: KeptAttributes,
    out: Listener | None = None,
) -> AsyncIterator[LastPush]:
    """Provide the `LastPush` of an artifact while it is published. `subject` is what its versions
    have in common, such as their NAME. The path of `--base` in `request` is read as `kept` says.

    Raises NotFoundError, UsageError or DiskError if that path cannot be read."""
    base, is_piped = request.base, not isinstance(request.source, str)
    path, manifest, store = _path_for(settings, subject), source.manifest, source.store
    chunks = _Source(manifest, partial(store.read, manifest.id), store.keep_free_bytes)
    with contextlib.ExitStack() as stack:
        bases = [await stoppable(partial(_read_base, expanded(base), kept))] if base else []
        earlier = None
        if path is not None and settings.pack != "never":
            await in_thread(delete_old, path.parent)
            with contextlib.suppress(OSError, StrewError):
                earlier = await in_thread(PushedCopy, stack.enter_context(path.open("rb")))
                bases.append(await in_thread(_as_base, earlier))

        last = LastPush(chunks, None if is_piped else path, bases, base, out, earlier)
        async with contextlib.aclosing(last):
            yield last
            await last.keep()


async def update_last_push(
    settings: Settings, subject: str, manifest: Manifest, read_chunk: ReadChunk
) -> None:
    """Bring a kept copy up to a version that was sent without a node. Patches need a base that the
    receivers have."""
    if (path := _path_for(settings, subject)) is None or settings.pack == "never":
        return
    room = Room(settings.keep_free)
    source = _Source(manifest, read_chunk, lambda folder: room.keep_free_bytes(str(folder)))
    with contextlib.suppress(OSError, StrewError), path.open("rb") as file:
        earlier = await in_thread(PushedCopy, file)
        if earlier.manifest.id != manifest.id:
            async with contextlib.aclosing(LastPush(source, path, [], None, None, earlier)) as last:
                await stoppable(last.keep_now)


def subject_of_share(manifest: Manifest) -> str:
    """What the versions of a source without a NAME have in common. No NAME begins with a slash."""
    return f"/{manifest.name}"


def _path_for(settings: Settings, subject: str) -> Path | None:
    key = hashlib.sha256(subject.encode("utf-8", "surrogateescape")).hexdigest()[:32]
    return settings.data / PUSHED / key if settings.data is not None else None


def delete_old(folder: Path, bytes_max: float = float("inf")) -> None:
    """Delete the copies that have expired, and the oldest ones beyond a total size."""
    with contextlib.suppress(OSError):
        found = [(path.stat(), path) for path in folder.iterdir()]
        for status, path in sorted(found, key=lambda pair: -pair[0].st_mtime):
            bytes_max -= status.st_size
            if bytes_max < 0 or clocks.unix_s() - status.st_mtime > KEPT_S:
                path.unlink(missing_ok=True)


def _read_base(path: Path, kept: KeptAttributes, step: Step) -> Base:
    from strew.packing.bases import Base
    from strew.store.chunks.reader import range_reader
    from strew.store.ingest.ingest import read_manifest

    source = scan(path, None, kept)
    manifest = read_manifest(source, lambda done_bytes, size_bytes: step())
    return Base(manifest, range_reader(manifest, Path(source.root)))


def _as_base(copy: PushedCopy) -> Base:
    from strew.packing.bases import Base

    return Base(copy.manifest, copy.read)


def _free_disk_space(folder: Path, source: _Source, *, is_new: bool) -> bool:
    """Delete older copies for a new one. Returns whether the copy or its update may be written."""
    manifest = source.manifest
    need_bytes = (2 if is_new else GROWTH_MAX - 1) * manifest.size_bytes
    if is_new:
        bytes_left = DISK_SHARE * shutil.disk_usage(folder).total - manifest.size_bytes
        if bytes_left < 0:
            return False
        delete_old(folder, bytes_left)
    return shutil.disk_usage(folder).free >= need_bytes + source.keep_free_bytes(folder)
