"""Lets the reader of a source outside the fleet be the origin of its content while it reads.

The content goes into a provisional artifact (strew.content.manifest), whose swarm this node fills.
At the end the reader has the final manifest, and converts its own copy like every other machine.

The swarms of cached artifacts are not listed, because 100,000 mirrored files would push releases
out of announces and gossip.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterable
from contextlib import aclosing, asynccontextmanager

from strew.agent.artifacts.contents.resuming import Resuming
from strew.agent.artifacts.running.holds import Wish
from strew.agent.artifacts.running.runner import Artifacts
from strew.agent.artifacts.running.swarms import Swarms
from strew.agent.artifacts.running.transfer import Transfer
from strew.agent.driver import Driver
from strew.content.listing import Entry
from strew.content.manifest import Manifest
from strew.lifecycle.holds import HoldKind, Inside
from strew.protocol.messages import ChunksFound, swarm_key_of
from strew.store.chunks.batches import ReaderKey
from strew.store.chunks.intake import ProvisionalWriter
from strew.store.disk import DiskStore
from strew.store.reuse.remnants import KeptBytes
from strew.store.values import SourceKeys
from strew.tasks import ReadAhead, Tasks, in_thread

PEER_WITHIN_S = 2.0
"""A reader that takes over waits this long for each chunk that a peer has. Lower: the source sends
more twice; higher: a slow peer delays all others."""

LONG_CHUNK_BYTES_MAX, CHUNKS_MIN = 128 << 10, 192
"""Provisional chunks are cut for this average while there would be this many. Fewer chunks: fewer
batches to verify, but the fleet is further behind the reader."""

STEP_BYTES = 2 << 20
"""How many bytes may wait before each step of a feed. Lower: threads wake more often; higher:
memory."""

Read = Callable[[int], AsyncGenerator[bytes, None]]
"""Gives the content from an offset to its end: the data of all files, in the order of the
manifest's entries."""

OnData = Callable[[bytes], object]


def long_chunk_bytes(size_bytes: int) -> int:
    """The longest provisional chunks that suit a content."""
    wanted_bytes = min(size_bytes // CHUNKS_MIN, LONG_CHUNK_BYTES_MAX)
    return 1 << wanted_bytes.bit_length() >> 1


class Feeds:
    """Opens feeds. If the context of a feed ends before its `finish`, programs that read it get an
    error. Its provisional artifact stays if it has other wishes, or as a remnant."""

    def __init__(
        self, driver: Driver, store: DiskStore, swarms: Swarms, artifacts: Artifacts
    ) -> None:
        self._driver = driver
        self._store = store
        self._swarms = swarms
        self._artifacts = artifacts
        self.resuming = Resuming(store, artifacts)

    @asynccontextmanager
    async def begin(
        self,
        root: Entry,
        entries: Iterable[Entry] = (),
        *,
        cached: bool,
        earlier: Manifest | None = None,
        keys: SourceKeys | None = None,
        admit: Callable[[int], Awaitable[None]] | None = None,
    ) -> AsyncIterator[Feed]:
        """Begin to read a file, or a folder with these entries; see `Manifest.provisional`.

        Content that is not `cached` is to be published, and is kept like an upload. Chunks whose
        bytes `earlier` has are not sent: machines reuse them after converting. With `keys` it takes
        over the files of remnants, calls `admit` with the space that it needs besides, and may
        become a remnant itself. Raises UsageError if the content is too large, and DiskError."""
        key = ReaderKey()
        manifest = await in_thread(
            Manifest.provisional, root, entries, key.public, long_chunk_bytes
        )
        place = Inside.CACHE if cached else Inside.STORE
        async with contextlib.AsyncExitStack() as stack:
            stack.push_async_callback(self.resuming.delete_if_useless, manifest.id)
            with self._artifacts.hold(manifest.id):
                if keys is not None:
                    taken_bytes = await self.resuming.inherit(manifest, keys, cached=cached)
                    if taken_bytes is not None and admit is not None:
                        await admit(max(0, manifest.size_bytes - taken_bytes))
                wish = self._artifacts.want(manifest.id, HoldKind.READING, place, manifest=manifest)
            stack.enter_context(wish)
            yield await self._open(wish, key, earlier, keys)

    @asynccontextmanager
    async def take_over(self, download: Wish) -> AsyncIterator[Feed]:
        """Go on with a provisional download whose reader is gone. The other machines must accept
        `Feed.key` (`accept_reader`). Raises the error of the download, if it has ended."""
        await download.joined()
        with self._artifacts.want(download.artifact, HoldKind.READING, download.place) as wish:
            self._artifacts.name_peers(wish.transfer, wish.transfer.peers)  # for the new origin
            yield await self._open(wish, ReaderKey(), None)

    async def _open(
        self, wish: Wish, key: ReaderKey, earlier: Manifest | None, keys: SourceKeys | None = None
    ) -> Feed:
        await wish.joined()
        store, kept = self._store, None
        if keys is not None and keys.is_resumable:
            kept = await in_thread(store.remnants.record, wish.artifact, keys)
        writer = await in_thread(store.open_intake, wish.artifact, key, earlier, kept)
        return Feed(
            self._driver, store, self._swarms, self._artifacts, wish, writer, key.public, kept
        )

    def accept_reader(self, transfer: Transfer, key: bytes) -> None:
        """Accept the batches of another reader, which continues a provisional transfer."""
        transfer.reader_keys.add(key)
        transfer.progress_s = self._driver.now()


class Feed:
    """One reading: `fill`, then the caller's checks of the whole, then `finish`."""

    def __init__(
        self,
        driver: Driver,
        store: DiskStore,
        swarms: Swarms,
        artifacts: Artifacts,
        wish: Wish,
        writer: ProvisionalWriter,
        key: bytes,
        kept: KeptBytes | None,
    ) -> None:
        self._driver = driver
        self._store = store
        self._swarms = swarms
        self._artifacts = artifacts
        self._writer = writer
        self._kept = kept
        self.wish = wish
        """The hold on the provisional artifact."""
        self.transfer = wish.transfer
        assert self.transfer.manifest is not None
        self.manifest = self.transfer.manifest
        self.key = key
        """The public key of this reader."""

    @property
    def offset_bytes(self) -> int:
        """How much of the content the feed has got."""
        return self._writer.offset_bytes

    async def read_kept(self, offset_bytes: int, end_bytes: int) -> AsyncGenerator[bytes, None]:
        """What an earlier reading has left of a file, from its first byte, which is at this offset
        of the content, up to `end_bytes` or the first gap. The `read` of `fill` must pass it on."""
        kept = self._kept
        while kept is not None and offset_bytes < end_bytes and kept.has(offset_bytes):
            if not (data := await in_thread(kept.read, offset_bytes)):
                return
            yield data[: end_bytes - offset_bytes]
            offset_bytes += len(data)

    async def measure_kept(self, offset_bytes: int, end_bytes: int) -> int:
        """At most how many bytes `read_kept` gives."""
        if self._kept is None or not self._kept.has(offset_bytes):
            return 0
        return await in_thread(self._kept.measure, offset_bytes, end_bytes)

    async def peek_kept(self, offset_bytes: int, end_bytes: int) -> bytes:
        """Kept bytes of one file that need not be passed on; fewer where they are damaged."""
        return await in_thread(self._kept.peek, offset_bytes, end_bytes) if self._kept else b""

    async def drop_kept(self, offset_bytes: int, end_bytes: int) -> None:
        """Let no later reading use what is kept of a file. Raises DiskError if that fails."""
        if self._kept is not None:
            await in_thread(self._kept.drop, offset_bytes, end_bytes)

    async def fill(self, read: Read, on_data: OnData = lambda data: None) -> None:
        """Store and send out all of the content. `read` is called at most once, for what the fleet
        lacks. `on_data` gets all bytes from the first, in order and in a thread, to hash them.

        Raises the errors of `read`, after which another call goes on. Raises InputChangedError if
        it gives too much, or other bytes than an earlier reader got, and DiskError."""

        def hash_and_cut(data: bytes) -> None:
            on_data(data)
            self._writer.cut(data)

        await self._take_known(hash_and_cut)
        if self.offset_bytes == self.manifest.size_bytes:
            return
        async with Tasks() as tasks:
            arrived = ReadAhead(tasks, self._by_chunks(read), STEP_BYTES)
            while pieces := await arrived.take():
                await self._store_after(hash_and_cut, pieces)
                if arrived.is_full:  # one thread is too slow, so each step gets its own
                    break
            verified = ReadAhead(tasks, _through(on_data, arrived), STEP_BYTES)
            cut = ReadAhead(tasks, _through(self._writer.cut, verified), STEP_BYTES)
            while await cut.take():
                await self._store_after(on_data, [])

    async def _by_chunks(self, read: Read) -> AsyncGenerator[bytes, None]:
        """The rest of the content. Pieces wait until they may complete a chunk, so that a slow
        source does not wake the threads for each packet."""
        chunk_bytes = self.manifest.params.average_bytes
        offset_bytes, pieces = self.offset_bytes, list[bytes]()
        async with aclosing(read(offset_bytes)) as source:
            async for piece in source:
                pieces.append(piece)
                ends_chunk = offset_bytes % chunk_bytes + len(piece) >= chunk_bytes
                offset_bytes += len(piece)
                if ends_chunk:
                    yield b"".join(pieces)
                    pieces.clear()
        if pieces:
            yield b"".join(pieces)

    async def _take_known(self, step: OnData) -> None:
        """Go through what earlier readers got, as far as it is here or at a peer without a gap."""
        manifest, transfer = self.manifest, self.transfer
        while (offset_bytes := self.offset_bytes) < manifest.size_bytes:
            index = manifest.chunks_of(offset_bytes, 1)[0]
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(PEER_WITHIN_S):
                    while self._swarms.is_only_at_peer(manifest.id, index):
                        await transfer.changed()
            length_bytes = manifest.offset(index + 1) - offset_bytes
            data = await in_thread(self._store.read_range, manifest.id, offset_bytes, length_bytes)
            if not data:
                return
            await self._store_after(step, [data])

    async def _store_after(self, step: OnData, pieces: list[bytes]) -> None:
        """Give pieces to `step`, and store and offer all that is cut by then."""

        def store() -> list[int]:
            for piece in pieces:
                step(piece)
            return self._writer.store()

        self.wish.require_running()
        if ready := await in_thread(store):
            self._driver.tell(ChunksFound(swarm_key_of(self.manifest.id), tuple(ready)))
        self.transfer.progress_s = self._driver.now()
        self.transfer.wake()

    async def finish(self) -> Wish:
        """Convert to the final artifact, of which this node is the origin. Other machines can get
        its manifest from here now. The caller releases the returned wish, which is `finished` when
        all is on the disk.

        Raises InputChangedError if content is missing, UsageError if it is too large, and
        DiskError."""
        self.wish.require_running()
        manifest = await in_thread(self._writer.finish)
        with contextlib.ExitStack() as unless_joined:
            final = self._artifacts.convert(self.wish, manifest.id, manifest)
            await unless_joined.enter_context(final).joined()
            unless_joined.pop_all()
        return final


async def _through(step: OnData, source: ReadAhead) -> AsyncGenerator[bytes, None]:
    """The pieces of a source, each after `step` has had it in a thread."""
    while pieces := await source.take():
        await in_thread(lambda: [step(piece) for piece in pieces])
        for piece in pieces:
            yield piece
