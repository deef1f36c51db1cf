"""Chunks over HTTP from the machines that have an artifact, for downloads that cannot get them from
its swarm: those with a token for reading, and those of some of its files."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from typing import Protocol

import msgspec

from strew import clocks
from strew.api.client import NodeClient
from strew.api.connection import NoAnswerError
from strew.client.connection import connected, connected_by_token, member_clients
from strew.client.download import NO_PEER_S, Job
from strew.client.holders import closest_holders
from strew.content.manifest import Manifest
from strew.content.reference import Address
from strew.errors import DeniedError, IntegrityError, NotFoundError, PeerError, UnavailableError
from strew.settings.timetable import rate_now
from strew.tasks import in_thread, together
from strew.transfer.limits import ByteRate

REQUESTS_AT_ONCE = 8
"""Lower: the disk and the network wait for each other; higher: more chunks are held in memory."""

RETRY_S = 1.0
"""The pause after a round in which no node sent a chunk."""

FETCHING_S = 300.0
"""How long to wait for a chunk that a node is still downloading itself. Lower: in a large transfer,
those who wait turn to the origin; higher: a node that is stuck holds them up for longer."""

Accept = Callable[[bytes], object]
"""Verifies a chunk and keeps it, in a thread. Raises IntegrityError if it is wrong."""


class Supply(Protocol):
    """Gives the chunks of a download, and counts the bytes that came over the network."""

    @property
    def fetched_bytes(self) -> int: ...

    @property
    def origin_bytes(self) -> int: ...

    async def read(self, index: int, accept: Accept) -> None: ...


class ChunkSources:
    """Reads the chunks of one artifact. Each comes from the first source that sends it, and a
    source that fails moves to the end of the list."""

    def __init__(
        self, job: Job, token: str, sources: list[NodeClient], origins: set[Address]
    ) -> None:
        self._manifest: Manifest = job.manifest
        self._shown = job.shown
        self._token = token
        self._sources = sources
        self._origins = origins
        self.rate = ByteRate(rate_now(job.settings.rate_down_bytes_per_s), clocks.monotonic_s)
        self.fetched_bytes = self.origin_bytes = 0

    async def read(self, index: int, accept: Accept) -> None:
        """Give one chunk to `accept`. Raises UnavailableError if no node sends it, and
        IntegrityError if all send a wrong one."""
        self.rate.take(self._manifest.length(index))
        await asyncio.sleep(self.rate.wait_s())
        began_s = clocks.monotonic_s()
        while True:
            errors: dict[Address, PeerError | NotFoundError] = {}
            for source in list(self._sources):
                try:
                    chunk = await source.chunk(self._manifest, index, self._token)
                    await in_thread(accept, chunk)
                except (PeerError, NotFoundError) as error:
                    errors[source.address] = error
                    self._sources.remove(source)
                    self._sources.append(source)
                else:
                    self.fetched_bytes += len(chunk)
                    self.origin_bytes += len(chunk) if source.address in self._origins else 0
                    return
            self._give_up_if_hopeless(errors, clocks.monotonic_s() - began_s)
            await asyncio.sleep(RETRY_S)

    def _give_up_if_hopeless(
        self, errors: dict[Address, PeerError | NotFoundError], waited_s: float
    ) -> None:
        address, last = next(reversed(errors.items()))
        if all(isinstance(error, IntegrityError) for error in errors.values()):
            raise IntegrityError(
                f"{self._shown}: a chunk from {address} does not match its digest",
                hint="run 'strew verify --repair' there",
            )
        is_coming = any(
            isinstance(error, UnavailableError) and not isinstance(error, NoAnswerError)
            for error in errors.values()
        )
        if waited_s > (FETCHING_S if is_coming else NO_PEER_S):
            raise UnavailableError(
                f"{self._shown}: no node sent a part of it for {waited_s:.0f} s: {last.message}",
                hint="'strew status' shows which nodes have it; try again later",
            )


@asynccontextmanager
async def chunk_sources(job: Job) -> AsyncIterator[ChunkSources]:
    """The sources of a job, or else the closest machines that have its artifact. Raises DeniedError
    if the job's token does not open the files."""
    token, addresses, origins = await _find(job)
    async with AsyncExitStack() as stack:
        if job.key is None:
            sources = [
                await stack.enter_async_context(connected_by_token(job.settings, address))
                for address in addresses
            ]
        else:
            clients = await stack.enter_async_context(member_clients(job.settings, job.key))
            named = {*job.sources, *job.trackers}
            sources = [clients.at(address, named=address in named) for address in addresses]
        yield ChunkSources(job, token, sources, origins)


async def _find(job: Job) -> tuple[str, list[Address], set[Address]]:
    """The token that opens the files, the machines to ask, and the origins among them."""
    artifact, settings = job.manifest.id, msgspec.structs.replace(job.settings, at=job.trackers)
    if job.key is not None and job.sources:
        return job.key.read_token(artifact), list(job.sources), set(job.trackers)
    async with connected(settings, by_token=job.key is None) as tracker:
        if job.key is not None:
            token = job.key.read_token(artifact)
        elif not (token := (await tracker.artifact(artifact)).files_token):
            raise DeniedError(
                f"this token does not open the files of {job.shown}",
                hint="if it was made with 'strew token new --role read --scope PATTERN', "
                "serve is too old for that and must be upgraded; else make such a token",
            )
        holders, origins = list[Address](), {tracker.address}
        if not job.sources:
            with suppress(NotFoundError):  # the process has it, but knows of no swarm
                nodes = (await tracker.swarm(artifact)).nodes
                origins |= {Address(node.host, node.port) for node in nodes if node.origin}
                holders, _ = await closest_holders(nodes, tracker.address.host, settings.zone)
        return token, list(job.sources or (*holders, tracker.address)), origins


async def for_each(indexes: Iterator[int], work: Callable[[int], Awaitable[None]]) -> None:
    """Work on REQUESTS_AT_ONCE chunks at a time. An index is taken only when its work begins."""

    async def take_turns() -> None:
        for index in indexes:
            await work(index)

    await together(take_turns() for _ in range(REQUESTS_AT_ONCE))
