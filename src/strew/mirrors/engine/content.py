"""The state of one content from outside on this node, for the requests that wait for it.

    described -> bytes can be read -> verified -> stored

strew.mirrors.engine.fetch moves it through these states. Bytes can be read before they are
verified, so whoever passes them on must hold back the last ones until `verified` returns.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Iterator
from contextlib import aclosing, contextmanager
from dataclasses import dataclass

from strew.agent.artifacts.streaming import PIECE_BYTES, Streams
from strew.agent.artifacts.transfer import Transfer
from strew.api.mirror_values import SourceRecord
from strew.content.digest import ArtifactId
from strew.errors import NotFoundError, StrewError
from strew.mirrors.engine.external import Outside
from strew.mirrors.sources.prefetch import Pieces
from strew.store.cache.spool import Spool

Holder = Transfer | ArtifactId | Spool
"""Where the bytes of a content are."""


@dataclass(slots=True, eq=False)
class Verdict:
    """What became of the bytes of one content. It is remembered for clients that got some."""

    is_right: bool = False
    is_wrong: bool = False


class Content:
    """All requests for one key share it. Methods that wait raise its `failure`."""

    def __init__(self, outside: Outside, streams: Streams) -> None:
        self.outside = outside
        self._streams = streams
        self.record: SourceRecord | None = None
        """Set when there is room for it. Its version never changes once bytes can be read."""
        self.holder: Holder | None = None
        self.have_bytes = 0
        """How much is here without a gap."""
        self.provisional: ArtifactId | None = None
        self.reader_keys: set[bytes] = set()
        """Of its readers. One that takes over is added without a change being signalled."""
        self.final: ArtifactId | None = None
        """Set when it is verified, and peers can get the manifest from this node."""
        self.is_verified = False
        """Whether all bytes that were read so far are right. False again during a conversion."""
        self.is_stored = False
        self.is_new = True
        """False if the store had it."""
        self.verdict = Verdict()
        self.relayed_bytes = 0
        """What was read from the source besides, for ranges that could not wait."""
        self.failure: StrewError | None = None
        self.users = 0
        self.left_s = asyncio.get_running_loop().time()
        """When the last user left."""
        self._changed = asyncio.Event()

    @contextmanager
    def used(self) -> Iterator[None]:
        """While somebody waits for the content, or reads it."""
        self.users += 1
        try:
            yield
        finally:
            self.users -= 1
            self.left_s = asyncio.get_running_loop().time()
            self.wake()

    def wake(self) -> None:
        """A field has changed."""
        self._changed.set()
        self._changed.clear()

    def fail(self, error: StrewError) -> None:
        """It cannot be had. The first error stays."""
        self.failure = self.failure or error
        self.wake()

    def raise_if_failed(self) -> None:
        """Raise its failure, if it has one."""
        if self.failure is not None:
            raise self.failure

    async def changed(self) -> None:
        """Wait for the next change of a field other than `have_bytes`."""
        await self._changed.wait()

    async def until(self, is_reached: Callable[[], object]) -> None:
        """Wait for a state."""
        while not is_reached():
            self.raise_if_failed()
            await self.changed()

    async def described(self) -> SourceRecord:
        """The record, as soon as size and headers are known."""
        await self.until(lambda: self.record)
        assert self.record is not None
        return self.record

    async def verified(self) -> None:
        """Wait until all bytes that `read` has given are known to be right."""
        await self.until(lambda: self.is_verified)

    async def stored(self) -> ArtifactId:
        """The final artifact, when all of it is on disk."""
        await self.until(lambda: self.is_stored)
        assert self.final is not None
        return self.final

    async def read(self, offset: int = 0, end: int | None = None) -> Pieces:
        """A range, or all that follows an offset, in order and as it arrives. To be closed."""
        while True:
            self.raise_if_failed()
            await self.until(lambda: self.holder is not None)
            holder, record = self.holder, await self.described()
            assert holder is not None
            end = record.size_bytes if end is None else end
            if end is not None and offset >= end:
                return
            try:
                async with aclosing(self._pieces(holder, offset, end)) as pieces:
                    async for piece in pieces:
                        offset += len(piece)
                        yield piece
            except StrewError as error:
                if self.holder == holder:
                    if isinstance(error, NotFoundError) and self.is_stored:
                        self.fail(error)  # it was damaged: the next request gets it anew
                    raise (self.failure or error) from None

    async def _pieces(self, holder: Holder, offset: int, end: int | None) -> Pieces:
        """Some of a range from one holder."""
        if isinstance(holder, Spool):
            await self.until(lambda: holder.size_bytes > offset or self.holder is not holder)
            length = PIECE_BYTES if end is None else min(PIECE_BYTES, end - offset)
            with contextlib.suppress(ValueError):  # it was closed, as the content has failed
                if piece := await asyncio.to_thread(holder.read, offset, length):
                    yield piece
            return
        assert end is not None
        async with aclosing(self._streams.read(holder, offset, end)) as pieces:
            async for piece in pieces:
                yield piece
