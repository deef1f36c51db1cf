"""Lets the reader of a source outside the fleet be the origin of its content while it reads.

The content goes into a provisional artifact (strew.content.manifest), whose swarm this node fills.
At the end the reader has the final manifest, and converts its own copy like every other machine.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterable
from contextlib import aclosing, asynccontextmanager
from functools import partial

from strew.agent.artifacts.fetches import Fetches
from strew.agent.artifacts.swarms import Swarms
from strew.agent.artifacts.transfer import Transfer
from strew.agent.driver import Driver
from strew.content.listing import Entry
from strew.content.manifest import Manifest
from strew.protocol.messages import BecameOrigin, ChunksFound, swarm_key_of
from strew.store.chunks.intake import ProvisionalWriter
from strew.store.chunks.seals import Sealer
from strew.store.store import ChunkStore
from strew.swarm.layout import STAR_MAX

PEER_WITHIN_S = 2.0
"""A reader that takes over waits this long for each chunk that a peer has. Lower: the source sends
more twice; higher: a slow peer delays all others."""

LONG_CHUNK_BYTES_MAX, CHUNKS_PER_MACHINE = 256 << 10, 16
"""In a small fleet, provisional chunks are up to this long while there are so many for each
machine. Fewer chunks: less processor time, but the last machine is further behind the reader."""

Read = Callable[[int], AsyncGenerator[bytes, None]]
"""Gives the content from an offset to its end: the data of all files, in the order of the
manifest's entries."""

OnData = Callable[[bytes], object]


def long_chunk_bytes(machines: int, size_bytes: int) -> int:
    """The longest provisional chunks that suit a fleet. 0 for one that needs trees, where a chunk
    waits at each level, and for a node that knows no other."""
    if not 1 < machines <= STAR_MAX:
        return 0
    wanted_bytes = min(size_bytes // (CHUNKS_PER_MACHINE * machines), LONG_CHUNK_BYTES_MAX)
    return 1 << wanted_bytes.bit_length() >> 1


class Feeds:
    """One for each agent. If the context of a feed ends before its `finish`, the provisional
    artifact is deleted, and programs that read it get an error."""

    def __init__(self, driver: Driver, store: ChunkStore, swarms: Swarms, fetches: Fetches) -> None:
        self._driver = driver
        self._store = store
        self._swarms = swarms
        self._fetches = fetches

    @asynccontextmanager
    async def begin(
        self,
        root: Entry,
        entries: Iterable[Entry] = (),
        *,
        cached: bool,
        earlier: Manifest | None = None,
    ) -> AsyncIterator[Feed]:
        """Begin to read a file, or a folder with these entries; see `Manifest.provisional`.

        Content that is not `cached` is to be published, and is kept like an upload. Chunks whose
        bytes `earlier` has are not sent: machines reuse them after converting. UsageError,
        DiskError."""
        sealer, node = Sealer(), self._driver.node
        machines = 1 + node.gossip.living if node is not None and node.gossip is not None else 1
        manifest = await asyncio.to_thread(
            Manifest.provisional, root, entries, sealer.key, partial(long_chunk_bytes, machines)
        )
        transfer = Transfer(manifest.id, manifest=manifest, is_cached=cached, is_read=True)
        async with self._feeding(
            self._fetches.start(transfer, manifest.raw), sealer, earlier
        ) as feed:
            yield feed

    @asynccontextmanager
    async def take_over(self, transfer: Transfer) -> AsyncIterator[Feed]:
        """Go on with a provisional transfer whose reader is gone. The other machines must accept
        `Feed.key` (`Fetches.accept_reader`). The error of the transfer, if it has ended."""
        async with self._feeding(transfer, Sealer(), None) as feed:
            yield feed

    @asynccontextmanager
    async def _feeding(
        self, transfer: Transfer, sealer: Sealer, earlier: Manifest | None
    ) -> AsyncIterator[Feed]:
        try:
            await transfer.joined()
            transfer.is_read = True
            self._driver.tell(BecameOrigin(transfer.artifact))
            self._fetches.name_peers(transfer, transfer.peers)
            intake = await asyncio.to_thread(
                self._store.open_intake, transfer.artifact, sealer, earlier
            )
            parts = (self._driver, self._store, self._swarms, self._fetches)
            yield Feed(*parts, transfer, intake, sealer.key)
        finally:
            if transfer.successor is None:
                self._fetches.drop(transfer)


class Feed:
    """One reading: `fill`, then the caller's checks of the whole, then `finish`."""

    def __init__(
        self,
        driver: Driver,
        store: ChunkStore,
        swarms: Swarms,
        fetches: Fetches,
        transfer: Transfer,
        intake: ProvisionalWriter,
        key: bytes,
    ) -> None:
        self._driver = driver
        self._store = store
        self._swarms = swarms
        self._fetches = fetches
        self._intake = intake
        self.transfer = transfer
        """The provisional one."""
        assert transfer.manifest is not None
        self.manifest = transfer.manifest
        self.key = key
        """The public key of this reader."""

    @property
    def offset_bytes(self) -> int:
        """How much of the content is stored."""
        return self._intake.offset_bytes

    async def fill(self, read: Read, on_data: OnData = lambda data: None) -> None:
        """Store and send out all of the content. `read` is called at most once, for what the fleet
        lacks. `on_data` gets all bytes from the first, in order and in a thread, to hash them.

        The errors of `read`; InputChangedError if it gives too much, or other bytes than an earlier
        reader got; DiskError. After an error of `read`, another call goes on."""
        await self._take_known(on_data)
        if self.offset_bytes == self.manifest.size_bytes:
            return
        chunk_bytes = self.manifest.params.average_bytes
        offset_bytes, pieces = self.offset_bytes, list[bytes]()
        writing: asyncio.Future[None] | None = None
        try:
            async with aclosing(read(offset_bytes)) as source:
                async for piece in source:
                    pieces.append(piece)
                    ends_chunk = offset_bytes % chunk_bytes + len(piece) >= chunk_bytes
                    offset_bytes += len(piece)
                    if ends_chunk:  # it is written while the next one is read
                        if writing is not None:
                            await asyncio.shield(writing)
                        writing = asyncio.ensure_future(self._write(pieces, on_data))
                        pieces = []
        finally:
            if writing is not None:
                await asyncio.shield(writing)
        await self._write(pieces, on_data)

    async def _take_known(self, on_data: OnData) -> None:
        """Go through what earlier readers got, as far as it is here or at a peer without a gap."""
        manifest, transfer = self.manifest, self.transfer
        while (offset_bytes := self.offset_bytes) < manifest.size_bytes:
            index = manifest.chunks_of(offset_bytes, 1)[0]
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(PEER_WITHIN_S):
                    while self._swarms.is_only_at_peer(manifest.id, index):
                        await transfer.changed()
            length_bytes = manifest.offset(index + 1) - offset_bytes
            data = await asyncio.to_thread(
                self._store.read_range, manifest.id, offset_bytes, length_bytes
            )
            if not data:
                return
            await self._write([data], on_data)

    async def _write(self, pieces: list[bytes], on_data: OnData) -> None:
        def write() -> list[int]:
            data = b"".join(pieces)
            on_data(data)
            return self._intake.write(data)

        self.transfer.require_running()
        ready = await asyncio.to_thread(write)
        if ready:
            self._driver.tell(ChunksFound(swarm_key_of(self.manifest.id), tuple(ready)))
        self.transfer.progress_s = self._driver.now()
        self.transfer.wake()

    async def finish(self) -> Transfer:
        """Convert to the final artifact, of which this node is the origin. Returns its transfer,
        whose manifest other machines can get from here now; it has `finished` when all is on disk.

        InputChangedError if content is missing; UsageError if it is too large; DiskError."""
        self.transfer.require_running()
        manifest = await asyncio.to_thread(self._intake.finish)
        final = await self._fetches.convert(self.transfer, manifest.id, manifest.raw)
        await final.joined()
        return final
