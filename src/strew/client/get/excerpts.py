"""Downloads the selected files of an artifact (strew.content.excerpt).

No origin knows the excerpt, so its chunks are read over HTTP from machines that have the whole
artifact. Machines that want the same files form a swarm for it. Each reads in a random order, and
only what no neighbour has yet.
"""

from __future__ import annotations

import os
import random
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, closing
from typing import Any

from strew.client.chunks.reader import Accept, ChunkReader, chunk_reader
from strew.client.get.method import DownloadMethod
from strew.client.machine.temp_folder import temporary_folder
from strew.client.output.listener import Listener, TransferState
from strew.content.digest import Digest, digest_of
from strew.content.excerpt import Excerpt
from strew.content.selection import Selection
from strew.store.system.posix import as_disk_errors
from strew.tasks import in_thread


@asynccontextmanager
async def narrowed(
    method: DownloadMethod[Any], selection: Selection, out: Listener
) -> AsyncIterator[DownloadMethod[Any]]:
    """Open the method for the selected files. Raises NotFoundError if nothing is selected, and what
    `ChunkReader.read` raises."""
    excerpt = await in_thread(Excerpt, method.manifest, selection)
    for warning in excerpt.warnings:
        out.warn(warning)
    if excerpt.is_whole:
        yield method
        return
    trimmed = await in_thread(excerpt.trimmed)
    need_bytes, settings = sum(map(excerpt.length, trimmed)), method.access.settings
    async with AsyncExitStack() as stack:
        reader = await stack.enter_async_context(
            chunk_reader(method.access, method.found, method.manifest)
        )
        folder = stack.enter_context(
            temporary_folder(settings.data, need_bytes, settings.keep_free)
        )
        with as_disk_errors("create", folder):
            fd = os.open(folder / "trimmed", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        stack.callback(os.close, fd)
        supply = ExcerptSupply(excerpt, reader, fd, str(folder))
        with closing(out.progress()) as progress:

            async def keep(index: int) -> None:
                await supply.keep_trimmed(index)
                state = TransferState(supply.kept_bytes, need_bytes, note="selecting")
                progress.update(method.found.shown, state)

            await reader.for_each(trimmed, keep)
        yield method.for_excerpt(await in_thread(excerpt.manifest, supply.digests), supply)


class ExcerptSupply:
    """Gives the chunks of an excerpt. The trimmed ones are read before its manifest is known, and
    wait in a temporary file."""

    def __init__(self, excerpt: Excerpt, reader: ChunkReader, fd: int, folder: str) -> None:
        self._excerpt = excerpt
        self.reader = reader
        self._fd = fd
        self._folder = folder
        self._offsets: dict[int, int] = {}
        """Where each trimmed chunk is in the file."""
        self.digests: dict[int, Digest] = {}
        """The digests of the trimmed chunks."""
        self.kept_bytes = 0

    def order(self) -> list[int]:
        """The trimmed chunks, which are here already, and then the others at random."""
        order = list(range(len(self._excerpt.sources)))
        random.SystemRandom().shuffle(order)  # all ranks of a job may have the same seed
        return sorted(order, key=lambda index: index not in self._offsets)

    async def keep_trimmed(self, index: int) -> None:
        """Read the source of a trimmed chunk, verify it, and keep what is selected of it."""
        source = self._excerpt.sources[index]
        offset_bytes = self._offsets[index] = self.kept_bytes
        self.kept_bytes += self._excerpt.length(index)

        def keep(data: bytes) -> None:
            self.reader.require_digest(source, data)
            chunk, done_bytes = self._excerpt.trim(index, data), 0
            self.digests[index] = digest_of(chunk)
            with as_disk_errors("write to", self._folder):
                while done_bytes < len(chunk):
                    done_bytes += os.pwrite(self._fd, chunk[done_bytes:], offset_bytes + done_bytes)

        await self.reader.read(source, keep, self._excerpt.length(index))

    async def read(self, index: int, accept: Accept) -> None:
        """Give one chunk of the excerpt to `accept`."""
        if index not in self._offsets:
            await self.reader.read(self._excerpt.sources[index], accept)
            return
        with as_disk_errors("read from", self._folder):
            length_bytes = self._excerpt.length(index)
            chunk = await in_thread(os.pread, self._fd, length_bytes, self._offsets[index])
        await in_thread(accept, chunk)
