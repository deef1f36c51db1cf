"""Sends the chunks of a large source while it is still cut and hashed.

For that time the source is a provisional artifact, whose manifest grows (strew.content.growing).
Only what the receiver lacks is sent. When the whole manifest is there, each machine renames its
files, and goes on with the ordinary download. That change of swarms leaves the links idle for a
moment, so a source that is read quickly is only sent afterwards.

The reading waits after its first step until a chunk has left. It would otherwise compete with the
start of the node, and push the first chunks out of the page cache before they are sent.
"""

from __future__ import annotations

import asyncio
import contextlib
import threading
from collections import deque
from collections.abc import Sequence
from typing import TYPE_CHECKING

from strew.content.growing import Cut
from strew.content.manifest import Manifest
from strew.store.ingest.cutting import OnCuts
from strew.store.ingest.scanning import ScannedInput
from strew.tasks import in_thread

if TYPE_CHECKING:
    from strew.agent.process import Process

LARGE_BYTES = 2 << 30
"""A source of which this much must be read is sent meanwhile."""

SLOW_BYTES, SLOW_S = 128 << 20, 1.0
"""So is one of this size, if its reading has taken this long, and is to take as long again."""

FILE_BYTES_MIN = 256 << 10
"""The smallest mean size of its files. Each machine creates all files of a provisional artifact,
also those that it could link to an earlier version."""

CHUNKS_MIN, NEW_RATIO_MIN = 3, 0.02
"""The sending begins when so many chunks are new, and they are this share of what was read. Each
machine reserves the space of the whole source for it, which a small update would not repay."""

HOLD_S = 10.0
"""The longest time for which the reading waits until a chunk has left."""

LOOK_S, HOLDING_LOOK_S = 0.25, 0.005
"""The pause between two looks at the transfer, and the same while the reading waits for it."""


class Receiver:
    """The machines to which a growing source is sent. Its methods may raise StrewError."""

    is_planned = False
    """Whether the sender is their origin, and so makes the plan."""

    async def has(self, digests: Sequence[bytes]) -> Sequence[bool]:
        """Say which of these chunks need not be sent."""
        return [False] * len(digests)

    async def begin(self, manifest: Manifest) -> None:
        """Have the download begin, as a chunk is ready."""
        raise NotImplementedError

    async def attend(self, manifest: Manifest) -> None:
        """Keep the download going. This is called regularly after `begin`."""


class Growth:
    """Passes the chunks of one reading on to a node. Give `watch` to the reading, and call `end`
    when that has ended or is to be cancelled."""

    def __init__(self) -> None:
        self.manifest: Manifest | None = None
        """The provisional manifest, once it is served."""
        self._loop = asyncio.get_running_loop()
        self._source: ScannedInput | None = None
        self._is_large = self._has_ended = False
        self._begun_s, self._read_bytes = 0.0, 0
        self._cuts: deque[Cut] = deque()
        self._changed, self._may_go_on = asyncio.Event(), threading.Event()

    # --- in the thread of the reading ------------------------------------------------------------

    def watch(self, source: ScannedInput, unread_bytes: int) -> OnCuts | None:
        """Implements strew.store.ingest.ingest.Watch. A second reading has other files."""
        if self._source is not None:
            self._loop.call_soon_threadsafe(self.end)
            return None
        if unread_bytes < SLOW_BYTES or source.size_bytes < FILE_BYTES_MIN * len(source.entries):
            return None
        self._is_large, self._begun_s = unread_bytes >= LARGE_BYTES, self._loop.time()
        self._source = source
        self._loop.call_soon_threadsafe(self._changed.set)
        return self._on_cuts

    def _on_cuts(self, cuts: list[Cut]) -> None:
        self._cuts.extend(cuts)
        self._read_bytes += sum(cut.length_bytes for cut in cuts)
        self._loop.call_soon_threadsafe(self._changed.set)
        if self._is_large:
            self._may_go_on.wait(HOLD_S)
        self._may_go_on.set()

    # --- on the event loop -----------------------------------------------------------------------

    def release(self) -> None:
        """Let the reading go on although no chunk has left."""
        self._may_go_on.set()

    def end(self) -> None:
        """Offer no more chunks."""
        self._has_ended = True
        self._changed.set()
        self.release()

    async def pays(self) -> bool:
        """Wait until it is known whether the source is to be sent while it is read."""
        while not (self._has_ended or self._is_large or self._is_slow()):
            await self._change(LOOK_S)
        return not self._has_ended

    def _is_slow(self) -> bool:
        if self._source is None or (taken_s := self._loop.time() - self._begun_s) < SLOW_S:
            return False
        return (self._source.size_bytes - self._read_bytes) * taken_s >= self._read_bytes * SLOW_S

    async def _change(self, within_s: float) -> None:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(within_s):
                await self._changed.wait()
        self._changed.clear()

    async def send(self, node: Process, receiver: Receiver) -> None:
        """Have a node offer the chunks until `end`, if that `pays`. Raises StrewError."""
        from strew.api.formats.values import CHECKED_DIGESTS_MAX
        from strew.store.chunks.batches import Batching, ReaderKey

        assert self._source is not None
        key = ReaderKey()
        copy = await in_thread(node.store.add_growing, self._source, key)
        manifest, needless, signed = copy.manifest, set[bytes](), 0
        batching = Batching(manifest, key)
        while not self._has_ended:
            cuts = [self._cuts.popleft() for _ in range(min(len(self._cuts), CHECKED_DIGESTS_MAX))]
            if cuts:
                has = await receiver.has([cut.digest for cut in cuts])
                needless.update(cut.digest for cut, is_had in zip(cuts, has, strict=True) if is_had)
                chunks = list(filter(None, map(batching.add, cuts)))
                signed += len(chunks)
                with copy.lock:  # a chunk with any needless cut waits for the whole manifest
                    copy.have.update(
                        index
                        for index, chunk in zip(batching.sign(chunks), chunks, strict=True)
                        if needless.isdisjoint(cut.digest for cut in chunk)
                    )
            if self.manifest is not None:
                node.swarms.offer(manifest.id, copy.have.copy())
                await receiver.attend(manifest)
            elif copy.have.count >= max(CHUNKS_MIN, NEW_RATIO_MIN * signed) and not self._has_ended:
                self.manifest = manifest
                node.artifacts.serve(manifest, origin=receiver.is_planned)
                await receiver.begin(manifest)
            if not self._cuts:
                has_left = node.swarms.traffic(manifest.id).get("sent_bytes")
                if has_left or (cuts and self.manifest is None):
                    self.release()
                await self._change(LOOK_S if self._may_go_on.is_set() else HOLDING_LOOK_S)
