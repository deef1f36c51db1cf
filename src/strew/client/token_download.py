"""Downloads for those who have a token for reading, but not the fleet key.

They cannot take part in a swarm. The process that made the token resolves the name, and gives the
token of the artifact's files, which all nodes accept. The chunks then come over HTTP, and the store
compares each with its digest.
"""

import asyncio
import secrets
import time
from collections.abc import Iterator
from contextlib import AsyncExitStack, closing

import msgspec

from strew.api.client import NodeClient
from strew.api.connection import NoAnswerError
from strew.client.connection import (
    Found,
    connected,
    connected_by_token,
    open_trust,
    resolve_download,
)
from strew.client.download import NO_PEER_S, Downloaded, Job
from strew.client.holders import closest_holders
from strew.client.listener import Listener, TransferListener, TransferState
from strew.content.manifest import Manifest
from strew.content.reference import Address, Reference
from strew.errors import DeniedError, IntegrityError, NotFoundError, PeerError, UnavailableError
from strew.fleet import SECRET_BYTES, FleetKey
from strew.settings.settings import Settings
from strew.settings.timetable import rate_now
from strew.store.disk import DiskStore
from strew.tasks import in_thread, stoppable, together
from strew.transfer.limits import ByteRate

REQUESTS_AT_ONCE = 8
"""Lower: the disk and the network wait for each other; higher: more chunks are held in memory."""

RETRY_S = 1.0
"""The pause after a round in which no node sent a chunk."""

FETCHING_S = 300.0
"""How long to wait for a chunk that a node is still downloading itself. Lower: in a large transfer,
those who wait turn to the origin; higher: a node that is stuck holds them up for longer."""


async def locate(settings: Settings, wanted: Reference) -> tuple[Found, Manifest]:
    """Resolve a reference, and get its manifest. Without a trusted key in the settings, the process
    that made the token is believed: signatures of members cannot be checked without the fleet key.
    Raises StrewError if that process or the signature is not accepted."""
    of_no_fleet = FleetKey(secrets.token_bytes(SECRET_BYTES))
    async with connected(settings, wanted, by_token=True) as client:
        with open_trust(settings, of_no_fleet) as trusting:
            checks = trusting if trusting.trust.anchors else None
            found = await resolve_download(client, wanted, checks)
        return found, await in_thread(Manifest.parse, await client.manifest(found.artifact))


async def download_by_token(job: Job, store: DiskStore, out: Listener) -> Downloaded:
    """Download and install an artifact. Raises DeniedError if the token does not open its files,
    UnavailableError if no node sends them, and IntegrityError if they send only wrong chunks."""
    manifest, artifact, began_s = job.manifest, job.manifest.id, time.monotonic()
    settings = msgspec.structs.replace(job.settings, at=job.trackers)
    async with connected(settings, by_token=True) as tracker:
        token = (await tracker.artifact(artifact)).files_token
        if not token:
            raise DeniedError(
                f"this token does not open the files of {job.shown}",
                hint="if it was made with 'strew token new --role read --scope PATTERN', "
                "serve is too old for that and must be upgraded; else make such a token",
            )
        addresses, origins = list(job.sources), {tracker.address}
        if not addresses:
            nodes = (await tracker.swarm(artifact)).nodes
            origins |= {Address(node.host, node.port) for node in nodes if node.origin}
            holders, _ = await closest_holders(nodes, tracker.address.host, job.settings.zone)
            addresses = [*holders, tracker.address]
    await in_thread(store.begin, manifest, job.target)
    await stoppable(lambda step: store.reuse(artifact, lambda _index: step()))
    async with AsyncExitStack() as stack:
        sources = [
            await stack.enter_async_context(connected_by_token(job.settings, address))
            for address in addresses
        ]
        progress = stack.enter_context(closing(out.progress()))
        copying = _Copying(job, store, token, sources, progress)
        await copying.run()
    path = await in_thread(store.finish, artifact)
    fetched_bytes = sum(copying.bytes_from.values())
    origin_bytes = sum(copying.bytes_from.get(address, 0) for address in origins)
    return Downloaded(
        artifact=artifact,
        path=str(path),
        size_bytes=manifest.size_bytes,
        fetched_bytes=fetched_bytes,
        reused_bytes=manifest.size_bytes - fetched_bytes,
        seconds=time.monotonic() - began_s,
        from_origin_ratio=origin_bytes / max(1, fetched_bytes),
        notes=store.notes(artifact),
    )


class _Copying:
    """Puts the missing chunks into a store. Each comes from the first source that sends it, and a
    source that fails moves to the end of the list."""

    def __init__(
        self,
        job: Job,
        store: DiskStore,
        token: str,
        sources: list[NodeClient],
        progress: TransferListener,
    ) -> None:
        self._job = job
        self._store = store
        self._token = token
        self._sources = sources
        self._progress = progress
        self._rate = ByteRate(rate_now(job.settings.rate_down_bytes_per_s), time.monotonic)
        self._left_bytes = 0
        self.bytes_from: dict[Address, int] = {}

    async def run(self) -> None:
        manifest = self._job.manifest
        have = await in_thread(self._store.bitfield, manifest.id)
        missing = [index for index in range(manifest.chunk_count) if index not in have]
        self._left_bytes = sum(map(manifest.length, missing))
        shared = iter(missing)
        await together(self._work(shared) for _ in range(REQUESTS_AT_ONCE))

    async def _work(self, missing: Iterator[int]) -> None:
        manifest = self._job.manifest
        for index in missing:
            self._rate.take(manifest.length(index))
            await asyncio.sleep(self._rate.wait_s())
            address = await self._copy(index)
            self.bytes_from[address] = self.bytes_from.get(address, 0) + manifest.length(index)
            self._left_bytes -= manifest.length(index)
            state = TransferState(manifest.size_bytes - self._left_bytes, manifest.size_bytes)
            self._progress.update(self._job.shown, state)

    async def _copy(self, index: int) -> Address:
        """Store one chunk, and return who sent it."""
        manifest, began_s = self._job.manifest, time.monotonic()
        while True:
            errors: dict[Address, PeerError | NotFoundError] = {}
            for source in list(self._sources):
                try:
                    chunk = await source.chunk(manifest, index, self._token)
                    await in_thread(self._store.put, manifest.id, index, chunk)
                except (PeerError, NotFoundError) as error:
                    errors[source.address] = error
                    self._sources.remove(source)
                    self._sources.append(source)
                else:
                    return source.address
            self._give_up_if_hopeless(errors, time.monotonic() - began_s)
            await asyncio.sleep(RETRY_S)

    def _give_up_if_hopeless(
        self, errors: dict[Address, PeerError | NotFoundError], waited_s: float
    ) -> None:
        shown = self._job.shown
        address, last = next(reversed(errors.items()))
        if all(isinstance(error, IntegrityError) for error in errors.values()):
            raise IntegrityError(
                f"{shown}: a chunk from {address} does not match its digest",
                hint="run 'strew verify --repair' there",
            )
        is_coming = any(
            isinstance(error, UnavailableError) and not isinstance(error, NoAnswerError)
            for error in errors.values()
        )
        if waited_s > (FETCHING_S if is_coming else NO_PEER_S):
            raise UnavailableError(
                f"{shown}: no node sent a part of it for {waited_s:.0f} s: {last.message}",
                hint="'strew status' shows which nodes have it; try again later",
            )
