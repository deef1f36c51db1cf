"""The earlier version that a publisher makes patches against.

A publisher's link is often the slowest, and its earlier version has usually been overwritten. So a
push that succeeds, and was packed, leaves a copy in the data folder, one for each NAME:

    DATA/pushed/KEY      the length of the manifest (8 bytes), the manifest, then the content

Standard input is never kept: it may be a secret that its owner has kept off all disks.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import os
import secrets
import shutil
import time
from collections.abc import AsyncIterator
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, BinaryIO

from strew.client.kept import PUSHED
from strew.content.manifest import MANIFEST_BYTES_MAX, Manifest
from strew.content.sizes import format_size
from strew.errors import NotFoundError, StrewError
from strew.settings.settings import Settings
from strew.store.ingest.scanning import KeptAttributes, scan
from strew.store.system.private import make_private_folder
from strew.store.system.textfile import expanded
from strew.tasks import Step, Tasks, in_thread, stoppable

if TYPE_CHECKING:
    from strew.agent.packs.packs import Packs
    from strew.client.listener import Listener
    from strew.client.push import Push
    from strew.client.upload import LocalInput
    from strew.packing.bases import Base
    from strew.store.disk import DiskStore

KEPT_S = 14 * 86400.0
"""A push deletes the copies that are older, unless it is run with `--pack never`."""

DISK_SHARE = 0.1
"""All copies together take at most this share of their disk; the oldest are deleted first."""

_LENGTH_BYTES = 8


class LastPush:
    """Gives a publishing process its bases, and keeps a copy of `source` at `path` for the next
    push. Without a path nothing is kept. `out` is told of a copy that stays."""

    def __init__(
        self,
        source: LocalInput,
        path: Path | None,
        bases: list[Base],
        given: str | None,
        out: Listener | None = None,
    ) -> None:
        self.given = given
        """The path of `--base`."""
        self._source = source
        self._path = path
        self._part = path.with_suffix(f".{secrets.token_hex(4)}") if path is not None else None
        self._bases = bases
        self._out = out
        self._tasks = Tasks()
        self._has_packed = asyncio.Event()
        self._copying: asyncio.Task[None] | None = None

    def attach(self, packs: Packs) -> None:
        """The process with these packs sends the artifact. The copy begins with its first record,
        while a slow link leaves time for it."""
        packs.given.update((base.key, base) for base in self._bases)
        if self._copying is None and self._part is not None:
            self._has_packed = packs.has_packed
            self._copying = self._tasks.start(self._copy(self._part))

    async def keep(self) -> None:
        """The push has succeeded: its copy replaces the last one, if there is to be one."""
        if self._copying is not None and self._has_packed.is_set():
            assert self._part is not None and self._path is not None
            await self._copying
            try:
                await in_thread(self._part.replace, self._path)
            except OSError:
                return  # there was no room, or it is in place already
            if self._out is not None:
                self._out.note(
                    f"kept a copy ({format_size(self._source.manifest.size_bytes)}) in "
                    f"{self._path.parent}, to send the next version as patches; "
                    "'strew gc' deletes it"
                )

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
            await stoppable(partial(_write, part, self._source.manifest, self._source.store))


@contextlib.asynccontextmanager
async def last_push(
    settings: Settings,
    subject: str,
    source: LocalInput,
    request: Push,
    kept: KeptAttributes,
    out: Listener | None = None,
) -> AsyncIterator[LastPush]:
    """For the time in which an artifact is published. `subject` is what its versions have in
    common, such as their NAME. The path of `--base` in `request` is read as `kept` says.

    Raises NotFoundError, UsageError or DiskError if that path cannot be read."""
    base, is_piped = request.base, not isinstance(request.source, str)
    key = hashlib.sha256(subject.encode("utf-8", "surrogateescape")).hexdigest()[:32]
    path = settings.data / PUSHED / key if settings.data is not None else None
    with contextlib.ExitStack() as stack:
        bases = [await stoppable(partial(_read_base, expanded(base), kept))] if base else []
        if path is not None and settings.pack != "never":
            await in_thread(delete_old, path.parent)
            with contextlib.suppress(OSError, StrewError):
                bases.append(await in_thread(_kept_base, stack.enter_context(path.open("rb"))))

        last = LastPush(source, None if is_piped else path, bases, base, out)
        async with contextlib.aclosing(last):
            yield last
            await last.keep()


def delete_old(folder: Path, bytes_max: float = float("inf")) -> None:
    """Delete the copies that have expired, and the oldest ones beyond a total size."""
    with contextlib.suppress(OSError):
        found = [(path.stat(), path) for path in folder.iterdir()]
        for status, path in sorted(found, key=lambda pair: -pair[0].st_mtime):
            bytes_max -= status.st_size
            if bytes_max < 0 or time.time() - status.st_mtime > KEPT_S:
                path.unlink(missing_ok=True)


def _read_base(path: Path, kept: KeptAttributes, step: Step) -> Base:
    from strew.packing.bases import Base
    from strew.store.chunks.reader import range_reader
    from strew.store.ingest.ingest import read_manifest

    source = scan(path, None, kept)
    manifest = read_manifest(source, lambda done_bytes, size_bytes: step())
    return Base(manifest, range_reader(manifest, Path(source.root)))


def _kept_base(file: BinaryIO) -> Base:
    """Raises IntegrityError if the file is no copy."""
    from strew.packing.bases import Base

    length_bytes = min(int.from_bytes(file.read(_LENGTH_BYTES)), MANIFEST_BYTES_MAX)
    manifest = Manifest.parse(file.read(length_bytes))

    start_bytes = _LENGTH_BYTES + length_bytes

    def read(offset_bytes: int, wanted_bytes: int) -> bytes:
        with contextlib.suppress(OSError):
            data = os.pread(file.fileno(), wanted_bytes, start_bytes + offset_bytes)
            if len(data) == wanted_bytes:
                return data
        raise NotFoundError(f"the copy of the last push, {file.name!r}, is damaged")

    return Base(manifest, read)


def _write(part: Path, manifest: Manifest, store: DiskStore, step: Step) -> None:
    """Write a copy, if there is room for it. It is not flushed, because damage costs
    only some patches. Raises OSError or StrewError."""
    folder = part.parent
    make_private_folder(folder)
    bytes_left = DISK_SHARE * shutil.disk_usage(folder).total - manifest.size_bytes
    if bytes_left < 0:
        return
    delete_old(folder, bytes_left)
    if shutil.disk_usage(folder).free < 2 * manifest.size_bytes + store.keep_free_bytes(folder):
        return
    try:
        with part.open("xb") as file:
            file.write(len(manifest.raw).to_bytes(_LENGTH_BYTES) + manifest.raw)
            for index in range(manifest.chunk_count):
                step()
                file.write(store.read(manifest.id, index))
    except BaseException:
        part.unlink(missing_ok=True)
        raise
