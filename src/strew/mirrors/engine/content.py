"""The state of one content on this node, which all requests for it share.

    ARRIVING ---> VERIFIED ---> STORED
      |   |        |    ^
      |   |        v    |
      |   +----> UNCONFIRMED
      v
    FOUND ---> REUSED

Bytes can be read before they are verified, so whoever passes them on must withhold the last ones
until `verified` returns. A content can fail in any state, and then stays in that state.
"""

from __future__ import annotations

import asyncio
import contextlib
import enum
import hashlib
from collections.abc import Callable, Iterator
from contextlib import aclosing, contextmanager
from dataclasses import dataclass
from typing import Final, TypeVar

from msgspec import structs

from strew.api.formats.mirror_values import SourceRecord
from strew.content.digest import ArtifactId
from strew.errors import InputChangedError, IntegrityError, NotFoundError, StrewError
from strew.mirrors.engine.originals import END_BYTES, Original, description_of
from strew.mirrors.host import PIECE_BYTES, ContentHold, Download
from strew.mirrors.sources.reading.prefetch import Pieces
from strew.store.cache.spool import Spool
from strew.tasks import in_thread

_E = TypeVar("_E", bound=BaseException)


class ContentStage(enum.Enum):
    """How far a content is."""

    ARRIVING = enum.auto()
    """The content is being looked for, downloaded or hashed, or its digest is not known yet."""
    VERIFIED = enum.auto()
    """All bytes that programs can read are right."""
    UNCONFIRMED = enum.auto()
    """Programs may have read another copy than the one that is hashed: it is being converted, or
    read anew. That is checked when the final artifact is complete."""
    STORED = enum.auto()
    """The final artifact is complete, and its key is saved."""
    FOUND = enum.auto()
    """The store had the content. It is hashed unless this node has verified it before."""
    REUSED = enum.auto()
    """The store had the content, and it is right."""


_NEXT: Final[dict[ContentStage, set[ContentStage]]] = {
    ContentStage.ARRIVING: {ContentStage.VERIFIED, ContentStage.UNCONFIRMED, ContentStage.FOUND},
    ContentStage.VERIFIED: {ContentStage.UNCONFIRMED, ContentStage.STORED},
    ContentStage.UNCONFIRMED: {ContentStage.UNCONFIRMED, ContentStage.VERIFIED},
    ContentStage.STORED: set(),
    ContentStage.FOUND: {ContentStage.REUSED},
    ContentStage.REUSED: set(),
}

Copy = ContentHold | Spool
"""Where programs read the bytes of a content."""


@dataclass(slots=True, eq=False)
class Verdict:
    """What became of the bytes of one content. It is remembered for clients that got some."""

    is_right: bool = False
    is_wrong: bool = False


class Check:
    """Hashes a content from its first byte, in the caller's thread.

    It compares the digests that this node knows itself. Without these it computes the SHA-256 of a
    file that programs read, and compares that with the record, as soon as that has one. All methods
    raise IntegrityError if the content is wrong."""

    def __init__(self, original: Original, record: SourceRecord) -> None:
        self._verifier = original.verifier()
        self._record = record
        self._sha256 = hashlib.sha256() if original.is_streamed and not original.digest else None
        self._first = self._last = b""
        self.offset_bytes = 0

    def update(self, data: bytes) -> None:
        """Hash the next bytes. Wrong last bytes raise at once, so that no reader passes them on."""
        self._verifier.update(data)
        if self._sha256 is not None:
            self._sha256.update(data)
            self._first += data[: END_BYTES - len(self._first)]
            self._last = (self._last + data[-END_BYTES:])[-END_BYTES:]
        self.offset_bytes += len(data)
        if self.offset_bytes == self._record.size_bytes:
            self.finish()

    def finish(self) -> None:
        """Compare the digests, after the last byte."""
        self._verifier.finish()
        self.agrees(self._record)

    @property
    def sha256(self) -> str:
        """The digest of the bytes so far; empty if it is not computed."""
        return self._sha256.hexdigest() if self._sha256 is not None else ""

    @property
    def ends(self) -> tuple[str, ...]:
        """The digests for `SourceRecord.ends`; none if the source's validator needs no check."""
        if self._sha256 is None or description_of(self._record).is_resumable:
            return ()
        return tuple(hashlib.sha256(end).hexdigest() for end in (self._first, self._last))

    def agrees(self, record: SourceRecord) -> bool:
        """After `finish`: whether the content is right; False if the record does not tell yet."""
        is_other = bool(self.sha256 and record.sha256) and record.sha256 != self.sha256
        if is_other or record.size_bytes not in (None, self.offset_bytes):
            raise IntegrityError("the content does not have the digest that it should have")
        return not self.sha256 or bool(record.sha256)


class Content:
    """One version of an original on this node. Methods that wait raise its `failure`."""

    def __init__(self, original: Original) -> None:
        self.original = original
        self.stage = ContentStage.ARRIVING
        self.record: SourceRecord | None = None
        """What the source says of the content; set when there is room for the content. Its version
        never changes once bytes can be read."""
        self.copy: Copy | None = None
        self.provisional: Download | None = None
        """The provisional artifact in which it spreads or has spread, if there is one."""
        self.have_bytes = 0
        """How much is here without a gap."""
        self.verdict = Verdict()
        self.relayed_bytes = 0
        """What was read from the source besides, for ranges that could not wait."""
        self.failure: StrewError | None = None
        self.users = 0
        self.left_s = asyncio.get_running_loop().time()
        """When the last user left."""
        self.is_awaited = True
        """False if the content's last user has turned to another content, and so will not resume
        this one."""
        self._check: Check | None = None
        """The check of the content, once it has seen all bytes."""
        self._changed = asyncio.Event()

    @property
    def is_verified(self) -> bool:
        """Whether all bytes that programs can read are right."""
        return self.stage is ContentStage.VERIFIED or self.is_stored

    @property
    def is_stored(self) -> bool:
        """Whether the content is right, and the store has all of it under its key."""
        return self.stage in (ContentStage.STORED, ContentStage.REUSED)

    @property
    def is_hashed(self) -> bool:
        """Whether all bytes were hashed."""
        return self._check is not None

    @property
    def has_begun(self) -> bool:
        """Whether programs may have got bytes."""
        return self.copy is not None or self.stage is not ContentStage.ARRIVING

    # --- for requests ----------------------------------------------------------------------------

    @contextmanager
    def used(self) -> Iterator[None]:
        """Count the caller as a user of the content. The content and its holds last until the last
        user has left."""
        self.users += 1
        self.is_awaited = True
        try:
            yield
        finally:
            self.users -= 1
            self.left_s = asyncio.get_running_loop().time()
            self.wake()

    def raise_if_failed(self) -> None:
        """Raise the content's failure, if it has one."""
        if self.failure is not None:
            raise self.failure

    async def until(self, is_reached: Callable[[], object]) -> None:
        """Wait for a condition on its fields, except on `have_bytes`."""
        while not is_reached():
            self.raise_if_failed()
            await self._changed.wait()

    async def described(self) -> SourceRecord:
        """The record, as soon as size and headers are known."""
        await self.until(lambda: self.record)
        assert self.record is not None
        return self.record

    async def verified(self) -> None:
        """Wait until all bytes that `read` has given are known to be right."""
        await self.until(lambda: self.is_verified)

    async def stored(self) -> ArtifactId:
        """The final artifact, when all of it is on disk. It is held while the content has users."""
        await self.until(lambda: self.is_stored)
        assert isinstance(self.copy, ContentHold)
        return self.copy.artifact

    async def read(self, offset: int = 0, end: int | None = None) -> Pieces:
        """A range, or all that follows an offset, in order and as it arrives. The caller closes the
        generator."""
        while True:
            self.raise_if_failed()
            await self.until(lambda: self.copy is not None)
            copy, record = self.copy, await self.described()
            assert copy is not None
            end = record.size_bytes if end is None else end
            if end is not None and offset >= end:
                return
            try:
                async with aclosing(self._pieces(copy, offset, end)) as pieces:
                    async for piece in pieces:
                        offset += len(piece)
                        yield piece
            except StrewError as error:
                if self.copy is copy:
                    if isinstance(error, NotFoundError) and self.is_stored:
                        self.fail(error)  # it was damaged: the next request gets it anew
                    raise (self.failure or error) from None

    async def _pieces(self, copy: Copy, offset: int, end: int | None) -> Pieces:
        """The beginning of a range, or all of it, from one copy."""
        if isinstance(copy, Spool):
            await self.until(lambda: copy.size_bytes > offset or self.copy is not copy)
            length, piece = PIECE_BYTES if end is None else min(PIECE_BYTES, end - offset), b""
            with contextlib.suppress(ValueError):  # the spool is closed
                piece = await in_thread(copy.read, offset, length)
            self.raise_if_failed()  # if it was closed meanwhile, the piece may be of another file
            if piece:
                yield piece
            return
        assert end is not None
        async with aclosing(copy.read(offset, end)) as pieces:
            async for piece in pieces:
                yield piece

    # --- for the task that brings it -------------------------------------------------------------

    def enter(self, stage: ContentStage) -> None:
        """Go to another stage. Raises RuntimeError if the table does not allow that."""
        if stage not in _NEXT[self.stage]:
            raise RuntimeError(f"a content cannot go from {self.stage.name} to {stage.name}")
        self.stage = stage
        self.verdict.is_right |= self.is_verified
        self.wake()

    def wake(self) -> None:
        """Let the waiting requests look again, as a field has changed."""
        self._changed.set()
        self._changed.clear()

    def fail(self, error: StrewError) -> None:
        """End all waits with an error. The first error stays."""
        self.failure = self.failure or error
        self.wake()

    def read_from(self, copy: Copy | None) -> None:
        """Let programs read this copy from now on. With None they wait for another."""
        self.copy = copy
        self.wake()

    def describe(self, record: SourceRecord) -> None:
        """Take over what the fleet knows of the content. Raises InputChangedError if programs were
        told of another version, and IntegrityError if the record contradicts the bytes."""
        known = self.record
        if self.original.size_bytes not in (None, record.size_bytes):
            raise IntegrityError("the content does not have the size that it should have")
        if known is not None and not self._fits(known, record):
            raise InputChangedError(
                "the content changed at its source while it was downloaded", hint="try again"
            )
        if known is None or not (known.complete and self.has_begun):
            self.record = record
        self._judge()

    def _fits(self, known: SourceRecord, record: SourceRecord) -> bool:
        """Whether a new record fits all that programs have got. Sources without a validator give
        each reader another version."""
        if self.original.digest:
            return True
        if known.version == record.version:
            return known.size_bytes in (None, record.size_bytes)
        return not (self.has_begun or description_of(known).contradicts(description_of(record)))

    def new_check(self) -> Check:
        """A check that is to get all bytes, and is then given to `hashed`."""
        assert self.record is not None
        return Check(self.original, self.record)

    def hashed(self, check: Check) -> None:
        """Take a check that has seen all bytes. Raises IntegrityError if they are wrong."""
        check.finish()
        self._check = check
        self._judge()

    def _is_right(self) -> bool:
        return bool(self._check and self.record and self._check.agrees(self.record))

    def _judge(self) -> None:
        if self._is_right() and self.stage is ContentStage.ARRIVING:
            self.enter(ContentStage.VERIFIED)
        self.wake()

    def complete_record(self) -> SourceRecord:
        """The record, with the size and the digest that hashing has found."""
        record, check = self.record, self._check
        assert record is not None and check is not None
        sha256 = check.sha256 or record.sha256
        return structs.replace(
            record, size_bytes=check.offset_bytes, sha256=sha256, ends=check.ends, complete=True
        )

    def settle(self) -> SourceRecord:
        """Complete the record, as nothing more will be learnt, and return it. Raises IntegrityError
        unless the bytes are known to be right."""
        if not self._is_right():
            raise IntegrityError("the reader of the content did not name its digest")
        self.record = self.complete_record()
        return self.record


def first_error(errors: BaseExceptionGroup[_E]) -> _E:
    """The first error of a task group."""
    first = errors.exceptions[0]
    return first_error(first) if isinstance(first, BaseExceptionGroup) else first
