"""Reads one content from its source: in order, and one version from the first byte to the last.

Caches may ignore conditions (RFC 9110, section 13.1.1), so none is relied on. Every answer is
compared with the first one instead. Bytes of two answers are joined only if

- both are of one resource, and have the same strong validator, or
- a digest of the whole is known, which the caller compares (see `verifier`), or
- the later answer begins at the first byte, and repeats all that was given before.

A validator may be made of a time and a size, which another file can have too. Bytes that it has
joined are therefore compared with the source in samples at the end (see `kept`), and those of a URL
in full after an outage. A description that `is_resumable` needs only samples, after an outage.

A reading in ranges goes on with one request where ranges cannot work: see `OneRequest`.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import aclosing
from dataclasses import dataclass, replace
from functools import partial
from typing import Protocol

import msgspec
from blake3 import blake3

from strew import clocks
from strew.errors import InputChangedError, ProtocolError, UnavailableError
from strew.logs import Logger
from strew.mirrors.sources.reading.description import (
    NOTHING_KNOWN,
    VERSION_CHARS,
    Description,
    Expected,
)
from strew.mirrors.sources.reading.kept import Doubt, Peek, sample_ranges
from strew.mirrors.sources.reading.prefetch import Pieces, Segment, in_order
from strew.mirrors.sources.reading.request_scheduler import SHORT_BYTES, RequestScheduler
from strew.mirrors.sources.reading.retries import (
    BACKOFF,
    LONG,
    ONCE,
    Outages,
    Patience,
    Retries,
    SourceRefused,
    is_objection,
    is_outage,
    retried,
)

FIRST_RANGE_BYTES = 64 << 10
"""The range that shows whether a source has ranges. Smaller files need no second request."""

RANGE_BYTES_MAX = 4 << 20
"""The longest range in which a content is read. Lower: more requests; higher: a reading with 64
requests needs more memory."""

RANGES_PER_CONTENT = 512
"""The number of ranges to aim for in one content. Ranges that are read at once end at about the
same time, and only then can all of them spread. Lower: that takes a larger share of the time;
higher: more requests."""

_log = Logger(__name__)


def range_bytes_for(size_bytes: int) -> int:
    """The length of the ranges in which this many bytes are best read."""
    return max(SHORT_BYTES, min(RANGE_BYTES_MAX, size_bytes // RANGES_PER_CONTENT))


class SourceAnswer(msgspec.Struct, frozen=True):
    """An answer with content. `span` is its first and end offset, None if it has all of it.

    `body` raises UnavailableError if it breaks off. Without `has_framing` it cannot notice that,
    as the body ends with its connection. One that `is_stored` comes from this machine's store."""

    description: Description
    span: tuple[int, int] | None
    body: AsyncIterator[bytes]
    aclose: Callable[[], Awaitable[object]]
    has_framing: bool = True
    is_stored: bool = False


class Unchanged(msgspec.Struct, frozen=True):
    """An answer without content, which says that an earlier version is current."""

    description: Description


class Endpoint(Protocol):
    """Makes single requests for one content. `name` stands in messages, so it has no secret."""

    @property
    def name(self) -> str: ...

    async def get(self, first: int, end: int | None) -> SourceAnswer:
        """Request these bytes; `end` None means all that follow. The answer may have others.
        Raises UnavailableError if another try may help, else SourceRefused or a StrewError."""

    async def get_if_changed(
        self, earlier: Description, end: int | None
    ) -> SourceAnswer | Unchanged:
        """Like `get` from the first byte, unless the source says that `earlier` is current."""


class NoRanges(SourceRefused):
    """The source cannot send a part by itself, or does not say of which version it is."""

    def __init__(self, name: str) -> None:
        super().__init__(501, f"{name} does not send parts of this content")


def _is_forbidden(error: UnavailableError) -> bool:
    """Whether an error is a refusal with status 403. Some servers answer 403 to a connection too
    many, after they have sent the first bytes."""
    return isinstance(error, SourceRefused) and error.status == 403


def may_refuse_ranges(error: UnavailableError) -> bool:
    """Whether a request that has got this error may succeed without its range."""
    return isinstance(error, SourceRefused) and error.status in (400, 403)


@dataclass(slots=True)
class OneRequest:
    """Lets a reading in ranges go on with one request: if ranges are refused or get other
    validators, and from `from_s` on (by the monotonic clock), as the link will expire. The reading
    notes its `reason`, which is empty while it has done no such thing.

    It `is_unconfirmed` if that answer had another validator than the description. Its bytes are
    then of one version, but perhaps not of the described one."""

    from_s: float = math.inf
    reason: str = ""
    is_unconfirmed: bool = False


class _Given:
    """The bytes that one reading has passed on, to be compared with a later answer. `before` gives
    those up to `start`, where it began."""

    def __init__(self, start: int, before: Callable[[], Pieces] | None) -> None:
        self.start = start
        self._before = before
        self._since_start = blake3()
        self.add = self._since_start.update
        self.repeat()

    @property
    def is_complete(self) -> bool:
        return not self.start or self._before is not None

    def repeat(self) -> None:
        """Begin to compare another answer, from the first byte."""
        self._repeated = (blake3(), blake3())

    def add_repeated(self, offset: int, piece: bytes) -> None:
        """Hash the next bytes of the repeated answer."""
        cut = max(0, self.start - offset)
        self._repeated[0].update(piece[:cut])
        self._repeated[1].update(piece[cut:])

    async def was_repeated(self) -> bool:
        """Whether the repeated answer had exactly the bytes given before."""
        before = blake3()
        if self.start and self._before is not None:
            async with aclosing(self._before()) as pieces:
                async for piece in pieces:
                    before.update(piece)
                    await asyncio.sleep(0)
        wanted = [before.digest(), self._since_start.digest()]
        return wanted == [hasher.digest() for hasher in self._repeated]


class Source:
    """One version of a content: `known`, or else that of the first answer. The caller closes it.

    `on_bytes` is called with what the source sends. All methods raise InputChangedError if the
    source has another version, ProtocolError if that has more than `bytes_max`, and SourceRefused
    or another StrewError if it cannot be read."""

    def __init__(
        self,
        endpoint: Endpoint,
        on_bytes: Callable[[int], None],
        *,
        expected: Expected = NOTHING_KNOWN,
        known: Description | None = None,
        bytes_max: int | None = None,
        one_request: OneRequest | None = None,
    ) -> None:
        self._one_request = one_request
        self._ignores_validators = False
        """True if the validators have contradicted each other, so only a comparison of the bytes
        decides."""
        self._bytes_max = bytes_max
        self._endpoint = endpoint
        self._on_bytes = on_bytes
        self._expected = expected
        self._known = known
        self.size_bytes = expected.size_bytes if known is None else known.size_bytes
        """None until an answer says it, or the end was read."""
        self.confirmation: Description | None = None
        """The answer by which `describe` has found an earlier version current."""
        self._unread: SourceAnswer | None = None
        """The answer that described the content; `read` goes on with it."""
        self._must_compare = False
        """True if an answer did not say which version it has."""
        self._refuses_ranges = False
        self._rank = 0
        self._answers = 0
        """The number of answers from which bytes were taken."""
        self._has_other_time = False
        """True if an answer had another Last-Modified than the description."""
        self._samples: list[tuple[int, bytes]] = []
        """Bytes that were passed on, with their offsets, to be compared at the end."""

    async def aclose(self) -> None:
        """Close the answer that was not read."""
        unread, self._unread = self._unread, None
        if unread is not None:
            await unread.aclose()

    async def describe(
        self,
        earlier: Description | None = None,
        *,
        first_bytes: int | None = None,
        patience: Patience = LONG,
    ) -> Description:
        """Request the content, or its `first_bytes`, and describe it. With `earlier` the request is
        conditional, and that same object is returned if it is still current."""
        request: Callable[[], Awaitable[SourceAnswer | Unchanged]]
        if earlier is None:
            request = partial(self._endpoint.get, 0, first_bytes)
        else:
            request = partial(self._endpoint.get_if_changed, earlier, first_bytes)
        await self.aclose()
        answer = await retried(request, patience)
        self._unread = answer if isinstance(answer, SourceAnswer) else None
        if earlier is not None and (not self._unread or earlier.has_same_bytes(answer.description)):
            self.confirmation = answer.description
            self._known, self.size_bytes = earlier, earlier.size_bytes
            return earlier
        self._check(answer.description)
        assert self._known is not None
        version = self._expected.digest[:VERSION_CHARS] or self._known.version
        return replace(answer.description, version=version, size_bytes=self.size_bytes)

    async def beginning(self, length_bytes: int) -> bytes:
        """The first bytes of the answer to `describe`, as far as they arrive. A later reading gets
        them too, and the error if the answer has broken off."""
        answer, taken = self._unread, b""
        if answer is None:
            return taken
        body = answer.body
        failure: UnavailableError | None = None
        try:
            while len(taken) < length_bytes and (piece := await anext(body, b"")):
                taken += piece
        except UnavailableError as error:
            failure = error

        async def again() -> AsyncIterator[bytes]:
            if taken:
                yield taken
            if failure is not None:
                raise failure
            async for later in body:
                yield later

        self._unread = msgspec.structs.replace(answer, body=again())
        return taken[:length_bytes]

    async def read(
        self,
        offset: int = 0,
        *,
        range_bytes: int = 0,
        scheduler: RequestScheduler | None = None,
        before: Callable[[], Pieces] | None = None,
        patience: Patience = LONG,
        rank: int = 0,
    ) -> Pieces:
        """All bytes from `offset` on: with one request, or in ranges of `range_bytes`, several at
        once in `scheduler`, where it has this `rank`. `before` gives the bytes up to `offset`, for
        a source without a validator. If samples are compared, the last bytes come only after
        that."""
        scheduler, self._rank = scheduler or RequestScheduler(), rank
        outages, size_bytes = patience.outages or Outages(0.0), self.size_bytes
        async with aclosing(self._read(offset, range_bytes, scheduler, before, patience)) as pieces:
            if not size_bytes or self._expected.digest:
                async for piece in pieces:
                    yield piece
                return
            ended, positions, last = outages.ended, sample_ranges(size_bytes), b""
            if positions[-1][0]:  # the beginning was read first, so a change is likeliest there
                positions.append((0, positions[0][1] - positions[0][0]))
            async for piece in pieces:
                first, offset = offset, offset + len(piece)
                while positions and positions[-1][0] < offset:
                    one, two = positions.pop()
                    if one >= first and outages.ended == ended:
                        self._samples.append((one, piece[one - first : two - first]))
                if offset < size_bytes:
                    yield piece
                else:
                    last += piece
        samples, self._samples = self._samples, []
        is_doubtful = outages.ended > ended or (self._answers > 1 and not self._is_resumable)
        if is_doubtful and not self._must_compare:  # else all bytes were compared
            if (doubt := await self._doubt(samples, scheduler, patience)) is Doubt.BYTES:
                raise self._changed()
            if doubt is not None:
                name = self._endpoint.name
                _log.warning("cannot compare samples of a file with its source", source=name)
        if last:
            yield last

    async def compare(
        self,
        kept_bytes: int,
        peek: Peek,
        *,
        scheduler: RequestScheduler | None = None,
        patience: Patience = LONG,
        rank: int = 0,
    ) -> Doubt | None:
        """Compare samples of the first `kept_bytes`, which an earlier reading has left, with the
        source. Returns why they cannot be used, and logs that; None if they can."""
        positions, unread, self._rank = sample_ranges(kept_bytes), self._unread, rank
        if unread is not None and unread.span is None:
            doubt: Doubt | None = Doubt.NO_RANGES
        else:
            if unread is not None and unread.span is not None:  # these bytes come anyway
                positions.insert(0, (0, min(kept_bytes, unread.span[1], FIRST_RANGE_BYTES)))
            samples = [(first, await peek(first, end)) for first, end in positions]
            doubt = await self._doubt(samples, scheduler or RequestScheduler(), patience)
            doubt = doubt or (Doubt.VERSION if self._has_other_time else None)
            if doubt is None and kept_bytes != self.size_bytes:
                self._samples = samples
        if doubt is not None:
            name = self._endpoint.name
            _log.warning(
                "a file is read from its first byte again", source=name, reason=doubt.value
            )
        return doubt

    async def _doubt(
        self, samples: list[tuple[int, bytes]], scheduler: RequestScheduler, patience: Patience
    ) -> Doubt | None:
        """Request the bytes of these samples. Returns None if the source has the same."""
        try:
            for first, sample in samples:
                span = self._span(first, first + len(sample), None, patience, scheduler)
                async with aclosing(span) as pieces:
                    if b"".join([piece async for piece in pieces]) != sample:
                        return Doubt.BYTES
        except InputChangedError:
            return Doubt.VERSION
        except NoRanges:
            return Doubt.NO_RANGES
        except SourceRefused as refusal:
            if not may_refuse_ranges(refusal):
                raise
            return Doubt.REFUSED
        return None

    async def _read(
        self,
        offset: int,
        range_bytes: int,
        scheduler: RequestScheduler,
        before: Callable[[], Pieces] | None,
        patience: Patience,
    ) -> Pieces:
        is_long = self.size_bytes is None or self.size_bytes - offset > range_bytes
        given = None if self._expected.digest else _Given(offset, before)
        try:
            if range_bytes and (is_long or self._one_request):
                try:
                    ranges = self._in_ranges(offset, range_bytes, scheduler, patience)
                    async with aclosing(ranges) as pieces:
                        async for piece in pieces:
                            offset += len(piece)
                            if given is not None and self._one_request:
                                given.add(piece)
                            yield piece
                except (SourceRefused, InputChangedError) as error:
                    if not self._goes_on_after(error):
                        raise
                if given is not None and not self._one_request and offset > given.start:
                    given = _Given(offset, None)  # hashing the ranges would only have cost time
            # it waits for the files before it, so it must not have one of their permits
            if is_long:
                scheduler = RequestScheduler()
            async with aclosing(self._span(offset, None, given, patience, scheduler)) as pieces:
                async for piece in pieces:
                    yield piece
        finally:
            await self.aclose()

    def read_range(self, first: int, end: int, patience: Patience = LONG) -> Pieces:
        """The bytes from `first` to `end`, or to the end of the content. They are not compared with
        any digest. Raises NoRanges if the source does not send parts."""
        return self._span(first, end, None, patience, RequestScheduler())

    # --- several ranges at once ------------------------------------------------------------------

    async def _in_ranges(
        self, offset: int, range_bytes: int, scheduler: RequestScheduler, patience: Patience
    ) -> Pieces:
        """The bytes from `offset` on, as far as they are to be read in ranges."""
        if await self._has_ranges(offset, scheduler, patience):
            ranges = self._ranges(offset, range_bytes, scheduler, patience)
            async with aclosing(in_order(ranges, scheduler, range_bytes)) as pieces:
                async for piece in pieces:
                    yield piece

    def _goes_on_after(self, error: SourceRefused | InputChangedError) -> bool:
        """Whether one request may get what a range has not."""
        name = self._endpoint.name
        if self._one_request is None:
            return isinstance(error, NoRanges)
        if isinstance(error, NoRanges):
            self._note_one_request(f"{name} did not send each range from the same file")
        elif isinstance(error, InputChangedError):
            self._ignores_validators = True
            self._must_compare |= not self._expected.digest
            self._note_one_request(f"{name} gave ranges of the file different ETags or times")
        elif error.is_outage:
            return False
        else:
            self._must_compare |= not self._expected.digest  # so that the request has no range
            self._note_one_request(f"{error.message} to a range")
        return True

    def _note_one_request(self, reason: str) -> None:
        assert self._one_request is not None
        if not self._one_request.reason:
            self._one_request.reason = f"{reason}, so it was read with one request"
            _log.warning("a file is read with one request", reason=reason)

    async def _has_ranges(
        self, offset: int, scheduler: RequestScheduler, patience: Patience
    ) -> bool:
        """Whether the source sends parts, and these can be joined."""
        if self._unread is None:
            request = partial(self._endpoint.get, offset, offset + FIRST_RANGE_BYTES)
            async with scheduler.permit(scheduler.next_position(self._rank)):
                self._unread = await retried(request, patience)
        is_same = self._check(self._unread.description)
        return is_same and self._unread.span is not None and self.size_bytes is not None

    def _ranges(
        self, offset: int, range_bytes: int, scheduler: RequestScheduler, patience: Patience
    ) -> Iterator[Segment]:
        assert self._unread is not None and self._unread.span and self.size_bytes is not None
        end = max(offset, min(self._unread.span[1], offset + range_bytes))
        while offset < self.size_bytes:
            yield Segment(end - offset, partial(self._span, offset, end, None, patience, scheduler))
            length_bytes = min(range_bytes, SHORT_BYTES) if scheduler.is_starting else range_bytes
            offset, end = end, min(end + length_bytes, self.size_bytes)
            is_late = self._one_request and clocks.monotonic_s() >= self._one_request.from_s
            if is_late and end < self.size_bytes:
                self._note_one_request(f"the link to {self._endpoint.name} expires soon")
                return

    # --- one request after the other -------------------------------------------------------------

    async def _span(
        self,
        offset: int,
        end: int | None,
        given: _Given | None,
        patience: Patience,
        scheduler: RequestScheduler,
    ) -> Pieces:
        """These bytes, with as many requests as it takes. A permit includes the pause after a
        failed request, so that no other request goes to a busy source in its place."""
        retries, position = Retries(patience), scheduler.next_position(self._rank)
        while not self._has_ended(offset, end):
            before, is_whole = offset, self._needs_all
            async with scheduler.permit(position) as on_objection:
                try:
                    async with aclosing(await self._answer(offset, end, given)) as answer:
                        async with aclosing(self._body(answer, offset, end, given)) as pieces:
                            async for piece in pieces:
                                offset += len(piece)
                                retries.reset()
                                scheduler.on_arrived(len(piece))
                                yield piece
                        if self.size_bytes is None and not self._has_ended(offset, end):
                            await self._learn_size(answer, offset)
                    if offset == before and not self._has_ended(offset, end):
                        name = self._endpoint.name
                        raise UnavailableError(f"{name} sends less than it announces")
                except UnavailableError as error:
                    if is_objection(error):
                        on_objection()
                    elif offset and _is_forbidden(error) and on_objection():
                        await asyncio.sleep(BACKOFF.first_s)
                        continue
                    elif offset and end is None and may_refuse_ranges(error) and not is_whole:
                        self._refuses_ranges = True
                        continue
                    await retries.wait(error)
                    if offset and patience.outages is not None and patience.outages.reason:
                        self._on_outage()

    def _on_outage(self) -> None:
        """Have all bytes of a URL compared, unless its validator outlasts a pause."""
        if self._one_request is not None and not self._is_resumable:
            self._must_compare = True
            self._note_one_request(
                f"{self._endpoint.name} was away, and may have replaced the file"
            )

    def _has_ended(self, offset: int, end: int | None) -> bool:
        return any(limit is not None and offset >= limit for limit in (end, self.size_bytes))

    async def _answer(self, offset: int, end: int | None, given: _Given | None) -> SourceAnswer:
        """An answer from which the bytes at `offset` may be taken."""
        is_foreign = self._known is None and end is None  # bytes before `offset` have no version
        self._must_compare |= is_foreign and offset > 0 and not self._expected.digest
        self._must_compare |= self._known is not None and not self._can_resume
        from_start = self._needs_all and end is None
        first = 0 if from_start else offset
        answer = self._unread
        if answer is not None and first == (answer.span or (0,))[0]:
            self._unread = None
        else:
            if end is None:
                await self.aclose()
            answer = await self._endpoint.get(first, end)
        try:
            is_same = self._check(answer.description)
            self._must_compare |= not is_same
            if self._one_request is not None and self._can_resume and not is_same:
                self._one_request.is_unconfirmed = True
            if answer.span is not None and answer.span[0] > first:
                raise UnavailableError(f"{self._endpoint.name} sent another part than requested")
            if offset and end is not None and (answer.span is None or self._must_compare):
                raise NoRanges(self._endpoint.name)
            if offset and self._must_compare and (given is None or not given.is_complete):
                raise InputChangedError(
                    f"{self._endpoint.name} does not say whether the content is still the same",
                    hint="try again",
                )
        except BaseException:
            await answer.aclose()
            raise
        if self._must_compare and answer.span is not None and answer.span[0]:
            await answer.aclose()
            return await self._answer(offset, end, given)  # from the start, this time
        is_noted = self._one_request is not None and self._one_request.reason
        if offset and not (answer.span and answer.span[0]) and not is_noted:
            _log.warning(
                "a file is read from its first byte again",
                source=self._endpoint.name,
                reason="it has no validator" if self._must_compare else "it has no ranges",
            )
        return answer

    async def _body(
        self, answer: SourceAnswer, offset: int, end: int | None, given: _Given | None
    ) -> Pieces:
        """What an answer has of these bytes."""
        self._answers += 1
        position = answer.span[0] if answer.span else 0
        compared = given if self._must_compare and offset else None
        if compared is not None:
            compared.repeat()
        async for piece in answer.body:
            if not answer.is_stored:
                self._on_bytes(len(piece))
            first, position = position, position + len(piece)
            if self.size_bytes is not None and position > self.size_bytes:
                raise self._changed()
            self._check_size(position)
            if compared is not None:
                compared.add_repeated(first, piece[: offset - first])
                if position >= offset:
                    if not await compared.was_repeated():
                        raise self._changed()
                    compared = None
            if position > offset:
                new = piece[max(0, offset - first) : None if end is None else end - first]
                if given is not None:
                    given.add(new)
                yield new
            if end is not None and position >= end:
                return
        is_short = position < max(offset, self.size_bytes or 0)
        if is_short and answer.span is None:
            if answer.has_framing:
                raise self._changed()
            raise UnavailableError(f"{self._endpoint.name} broke off")

    async def _learn_size(self, answer: SourceAnswer, offset: int) -> None:
        """Set the size after an answer without a length has ended. If a cut connection would look
        the same, request a range to learn the size."""
        if not answer.has_framing and self._can_resume and offset:
            try:
                probe = await retried(partial(self._endpoint.get, 0, 1), ONCE)
            except UnavailableError as error:
                if is_outage(error) and not self._expected.digest:
                    raise  # the answer may have ended because the source went away
            else:
                await probe.aclose()
                self._check(probe.description)
        if self.size_bytes is None:
            self.size_bytes = offset

    # --- versions --------------------------------------------------------------------------------

    @property
    def _needs_all(self) -> bool:
        """Whether a request for the rest of the content must begin at its first byte."""
        return self._must_compare or self._refuses_ranges

    @property
    def _can_resume(self) -> bool:
        return bool(self._expected.digest) or (
            self._known is not None and self._known.has_validator
        )

    @property
    def _is_resumable(self) -> bool:
        return bool(self._expected.digest) or (self._known is not None and self._known.is_resumable)

    def _check(self, found: Description) -> bool:
        """Whether an answer is certain to be of this version. Raises InputChangedError if it is
        certain to be of another."""
        if self._known is None:
            self._known = found
        if self.size_bytes is None:
            self.size_bytes = found.size_bytes
        if found.size_bytes not in (None, self.size_bytes):
            raise self._changed()
        self._check_size(self.size_bytes or 0)
        if self._expected.digest:  # the stores behind a hub each have their own validators
            return True
        self._has_other_time |= len({found.modified, self._known.modified} - {""}) > 1
        if self._ignores_validators and not found.is_modified_since(
            self.confirmation or self._known
        ):
            return self._known.has_same_bytes(found)
        if self._known.has_validator and self._known.contradicts(found):
            raise self._changed()
        return self._known.has_same_bytes(found)

    def _check_size(self, size_bytes: int) -> None:
        if self._bytes_max is not None and size_bytes > self._bytes_max:
            raise ProtocolError(
                f"the answer of {self._endpoint.name} has more than {self._bytes_max} bytes"
            )

    def _changed(self) -> InputChangedError:
        return InputChangedError(
            f"the content at {self._endpoint.name} changed while it was read", hint="try again"
        )
