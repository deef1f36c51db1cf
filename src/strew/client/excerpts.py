"""Downloads the selected files of an artifact (strew.content.excerpt).

No origin knows the excerpt, so its chunks are read over HTTP from machines that have the whole
artifact. Machines that want the same files form a swarm for it. Each reads in a random order, and
only what no neighbour has yet, as clients of BitTorrent use a web seed (BEP 19).
"""

from __future__ import annotations

import asyncio
import os
import random
from collections.abc import AsyncIterator, Iterable
from contextlib import AsyncExitStack, asynccontextmanager, closing
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any, Never

from msgspec import structs

from strew.client.chunk_sources import Accept, ChunkSources, chunk_sources, for_each
from strew.client.download import Job
from strew.client.listener import Listener, TransferState
from strew.client.temp_folder import temporary_folder
from strew.content.digest import Digest, digest_of
from strew.content.excerpt import Excerpt
from strew.content.selection import Selection
from strew.errors import IntegrityError
from strew.protocol.messages import ChunksFound, swarm_key_of
from strew.store.system.posix import as_disk_errors
from strew.tasks import Tasks, in_thread

if TYPE_CHECKING:
    from strew.agent.artifacts.transfer import Transfer
    from strew.agent.process import Process

STALLED_S = 3.0
"""Time without a chunk from neighbours until the rest is read over HTTP. Lower: machines that have
the whole artifact send more twice; higher: a neighbour that has left delays the others longer."""


@asynccontextmanager
async def narrowed(job: Job, selection: Selection, out: Listener) -> AsyncIterator[Job]:
    """The job that downloads the selected files of another one. Raises NotFoundError if nothing is
    selected, and what `ChunkSources.read` raises."""
    excerpt = await in_thread(Excerpt, job.manifest, selection)
    for warning in excerpt.warnings:
        out.warn(warning)
    if excerpt.is_whole:
        yield job
        return
    trimmed = await in_thread(excerpt.trimmed)
    need_bytes, settings = sum(map(excerpt.length, trimmed)), job.settings
    async with AsyncExitStack() as stack:
        sources = await stack.enter_async_context(chunk_sources(job))
        folder = stack.enter_context(
            temporary_folder(settings.data, need_bytes, settings.keep_free)
        )
        with as_disk_errors("create", folder):
            fd = os.open(folder / "trimmed", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        stack.callback(os.close, fd)
        supply = ExcerptSupply(excerpt, sources, fd, str(folder))
        with closing(out.progress()) as progress:

            async def keep(index: int) -> None:
                await supply.keep_trimmed(index)
                state = TransferState(supply.kept_bytes, need_bytes, note="selecting")
                progress.update(job.shown, state)

            await for_each(iter(trimmed), keep)
        manifest = await in_thread(excerpt.manifest, supply.digests)
        if (fleet := job.fleet) is not None:  # else the sharer would plan with this machine
            fleet = replace(fleet, settings=structs.replace(fleet.settings, follow=()))
            fleet = replace(fleet, confinement=replace(fleet.confinement, excerpt=manifest.id))
        yield replace(job, manifest=manifest, excerpt=supply, fleet=fleet)


class ExcerptSupply:
    """Gives the chunks of an excerpt. The trimmed ones are read before its manifest is known, and
    wait in a temporary file."""

    def __init__(self, excerpt: Excerpt, sources: ChunkSources, fd: int, folder: str) -> None:
        self._excerpt = excerpt
        self._sources = sources
        self._fd = fd
        self._folder = folder
        self._offsets: dict[int, int] = {}
        """Where each trimmed chunk is in the file."""
        self.digests: dict[int, Digest] = {}
        """Those of the trimmed chunks."""
        self.kept_bytes = 0

    @property
    def fetched_bytes(self) -> int:
        return self._sources.fetched_bytes

    @property
    def origin_bytes(self) -> int:
        return self._sources.origin_bytes

    async def keep_trimmed(self, index: int) -> None:
        """Read the source of a trimmed chunk, verify it, and keep what is selected of it."""
        source = self._excerpt.sources[index]
        offset_bytes = self._offsets[index] = self.kept_bytes
        self.kept_bytes += self._excerpt.length(index)

        def keep(data: bytes) -> None:
            if digest_of(data) != self._excerpt.whole.digest(source):
                raise IntegrityError(f"chunk {source} does not match its digest")
            chunk, done_bytes = self._excerpt.trim(index, data), 0
            self.digests[index] = digest_of(chunk)
            with as_disk_errors("write to", self._folder):
                while done_bytes < len(chunk):
                    done_bytes += os.pwrite(self._fd, chunk[done_bytes:], offset_bytes + done_bytes)

        await self._sources.read(source, keep)

    async def read(self, index: int, accept: Accept) -> None:
        """Give one chunk of the excerpt to `accept`."""
        if index not in self._offsets:
            await self._sources.read(self._excerpt.sources[index], accept)
            return
        with as_disk_errors("read from", self._folder):
            length_bytes = self._excerpt.length(index)
            chunk = await in_thread(os.pread, self._fd, length_bytes, self._offsets[index])
        await in_thread(accept, chunk)

    async def feed(self, agent: Process, transfer: Transfer) -> None:
        """Give a node the chunks that its swarm does not bring, until the transfer ends."""
        async with Tasks() as tasks:
            feeding = tasks.submit(self._feed(agent, transfer))
            ends: set[asyncio.Future[Any]] = {feeding, transfer.finished}
            await asyncio.wait(ends, return_when=asyncio.FIRST_COMPLETED)
            if transfer.is_running:
                feeding.result()

    async def _feed(self, agent: Process, transfer: Transfer) -> Never:
        swarms, artifact = agent.swarms, transfer.artifact
        self._sources.rate = agent.buckets.down  # one limit for both ways

        async def put(index: int) -> None:
            await self.read(index, partial(agent.store.put, artifact, index))
            agent.tell(ChunksFound(swarm_key_of(artifact), (index,)))

        async def put_all(indexes: Iterable[int]) -> None:
            await for_each((index for index in indexes if swarms.lacks(artifact, index)), put)

        while transfer.stage != "fetching":
            await transfer.changed()
        order = list(range(len(self._excerpt.sources)))
        random.SystemRandom().shuffle(order)  # all ranks of a job may have the same seed
        await put_all(self._offsets)
        await put_all(index for index in order if not swarms.is_only_at_peer(artifact, index))
        while True:
            had_chunks = swarms.traffic(artifact).get("have_chunks")
            await asyncio.sleep(STALLED_S)
            if swarms.traffic(artifact).get("have_chunks") == had_chunks:
                await put_all(order)
