"""Reads one content from its source: for the whole fleet while this node has the lease, or alone.

A large content goes into a provisional artifact, and spreads while it is read. A small one, or one
of unknown size, is written to a spool, and spreads when it is complete.
"""

from __future__ import annotations

import asyncio
import contextlib
import secrets
from collections.abc import Awaitable, Callable
from contextlib import aclosing
from typing import Any

from msgspec import structs

from strew.agent.artifacts.feeding import Feed
from strew.api.mirror_values import (
    READER_KEYS_MAX,
    ContentState,
    HeldContent,
    ReadingAct,
    SourceRecord,
)
from strew.content.manifest import Manifest
from strew.errors import (
    InputChangedError,
    IntegrityError,
    NotFoundError,
    OperatorError,
    StrewError,
    UnavailableError,
)
from strew.logs import Logger
from strew.mirrors.coordination.coordinator import CoordinatorAnswer
from strew.mirrors.coordination.leases import RENEW_S
from strew.mirrors.engine.intake import Intake, TooLargeError
from strew.mirrors.engine.stored import StoredContent
from strew.mirrors.sources.prefetch import Pieces
from strew.mirrors.sources.retries import BRIEF, ONCE, SourceRefused, is_outage
from strew.mirrors.sources.upstream import status_of

SPOOLED_BYTES_MAX = 1 << 20
"""Larger files spread while they are read. Lower: more files cost two swarms; higher: other nodes
wait longer for their first byte."""

ADMITTED_BYTES_MAX = 4 << 20
"""For a file of unknown size, room is made in steps that double up to this size."""

DESCRIBED_WITHIN_S = 45.0
"""For the first answer of a source, with all retries. Programs get no byte meanwhile."""

LEAVE_WITHIN_S = 3.0

CHECKED_WITHIN_S = 5.0
"""For the question whether a content has changed: clients give up after 10 s."""

Ask = Callable[..., Awaitable[CoordinatorAnswer]]
"""Sends a request with this act and these fields to the coordinator."""

_LOCAL_ERRORS = (OperatorError, TooLargeError, NotFoundError)
"""After these another node goes on. NotFoundError: the transfer was stopped here."""

_log = Logger(__name__)


class Reading:
    """One turn of this node at the source. Without `ask` it reads alone. `earlier` is the version
    before, of a content that is to be published."""

    def __init__(self, intake: Intake, ask: Ask | None, earlier: Manifest | None = None) -> None:
        self._intake = intake
        self._content, self._process = intake.content, intake.process
        self._ask = ask
        self._earlier = earlier
        self._state: ContentState | None = None
        """What the coordinator is to know."""
        self._reporting = asyncio.Lock()
        self._unreported_bytes = 0

    async def run(
        self,
        offered: ContentState | None,
        held: StoredContent | None,
        resume: Callable[[], Awaitable[bool]] | None = None,
    ) -> None:
        """Bring the content, or find that the version is current which other nodes have
        (`offered`) or this one (`held`). `resume` says whether there is a provisional transfer to
        go on with. It also returns when another node has taken over. StrewError."""
        failure: StrewError | None = None
        try:
            async with asyncio.TaskGroup() as group:
                renewing = group.create_task(self._renew())
                if resume is not None and await resume():
                    assert self._intake.transfer is not None
                    await self._feed(self._process.feeds.take_over(self._intake.transfer))
                else:
                    await self._begin(offered, held)
                renewing.cancel()
        except* _LeaseLost:
            self._intake.start_checking()
        except* StrewError as errors:
            failure = first_error(errors)
        finally:
            refusal = await self._leave(failure)
        if failure is None:
            return
        if isinstance(failure, UnavailableError) and refusal is not None:
            raise refusal_in(refusal)  # so that all nodes answer the same
        raise failure

    async def _begin(self, offered: ContentState | None, held: StoredContent | None) -> None:
        intake, outside = self._intake, self._content.outside
        record = self._content.record if intake.has_begun else None
        if record is None:
            earlier = offered or (held.content if held is not None else None)
            record = await self._current(earlier.record if earlier is not None else None)
            if held is not None and held.content.record.version == record.version:
                await intake.use(held)
                await self._report_final()
                return
            if offered is not None and offered.record.version == record.version:
                await self._report(offered)
                return
        record = structs.replace(record, complete=False)
        size_bytes = record.size_bytes
        intake.give_up_final()
        if not intake.publishes:
            await intake.admit(size_bytes or 0)
        intake.describe(record)
        if outside.is_folder or (size_bytes or 0) > SPOOLED_BYTES_MAX:
            root, entries = outside.layout(size_bytes or 0)
            cached = not intake.publishes
            await self._feed(
                self._process.feeds.begin(root, entries, cached=cached, earlier=self._earlier)
            )
        else:
            await self._spool(record)

    async def _current(self, earlier: SourceRecord | None) -> SourceRecord:
        """What the source has now. An earlier content stays while the source does not answer."""
        outside = self._content.outside
        if earlier is None:
            try:
                async with asyncio.timeout(DESCRIBED_WITHIN_S):
                    return await outside.describe(None, BRIEF)
            except TimeoutError:
                raise UnavailableError(
                    f"the source has not answered within {DESCRIBED_WITHIN_S:.0f} s",
                    hint="try again later",
                ) from None
        try:
            async with asyncio.timeout(CHECKED_WITHIN_S):
                return await outside.describe(earlier, ONCE)
        except (UnavailableError, TimeoutError) as error:
            if not is_outage(error):
                raise
            _log.warning("a source does not answer, its last content is used", reason=str(error))
            return earlier

    # --- the bytes -------------------------------------------------------------------------------

    async def _read(self, offset: int) -> Pieces:
        content = self._content
        assert content.record is not None
        source = content.outside.read(content.record, offset, lambda: content.read(0, offset))
        async with aclosing(source) as pieces:
            async for piece in pieces:
                offset += len(piece)
                content.have_bytes = offset
                self._unreported_bytes += len(piece)
                yield piece

    async def _feed(self, opening: contextlib.AbstractAsyncContextManager[Feed]) -> None:
        """The feed stays open when the lease is lost: its chunks are still of use."""
        intake, content = self._intake, self._content
        feed = await intake.stack.enter_async_context(opening)
        intake.hold_provisional(feed.transfer)
        check = intake.new_check()
        assert content.record is not None
        keys = (*sorted(feed.transfer.reader_keys)[1 - READER_KEYS_MAX :], feed.key)
        feed.transfer.reader_keys.add(feed.key)
        state = ContentState(content.record, feed.manifest.id, keys)
        await self._report(state)
        await feed.fill(self._read, check.update)
        intake.checked(check)
        intake.describe(intake.complete_record())
        await self._report(structs.replace(state, record=content.record))
        await intake.linger()
        intake.transfer = final = await feed.finish()
        content.final = final.artifact
        content.wake()
        await asyncio.shield(final.finished)
        await intake.store(final.artifact)
        await self._report_final()

    async def _spool(self, record: SourceRecord) -> None:
        intake, content = self._intake, self._content
        name = content.outside.layout(0)[0].path
        spool = await asyncio.to_thread(self._process.store.cache.spool, name)
        intake.stack.callback(spool.close)
        intake.hold(spool)
        self._state, check = ContentState(record), intake.new_check()

        def write(piece: bytes) -> None:
            check.update(piece)
            spool.write(piece)

        admitted_bytes = record.size_bytes or 0
        async with aclosing(self._read(0)) as pieces:
            async for piece in pieces:
                if spool.size_bytes + len(piece) > admitted_bytes:
                    step_bytes = len(piece) + min(spool.size_bytes, ADMITTED_BYTES_MAX)
                    admitted_bytes = spool.size_bytes + step_bytes
                    intake.require_kept(spool.size_bytes + len(piece))
                    await self._process.retention.admit_cached(step_bytes)
                await asyncio.to_thread(write, piece)
                content.wake()
        intake.require_kept(spool.size_bytes)
        intake.checked(check)
        intake.describe(intake.complete_record())
        await intake.store((await asyncio.to_thread(spool.commit)).id)
        await self._report_final()
        await self._process.retention.keep_cache_limit()

    # --- the lease -------------------------------------------------------------------------------

    async def _renew(self) -> None:
        while self._ask is not None:
            await asyncio.sleep(RENEW_S)
            await self._report(None)

    async def _report_final(self) -> None:
        record, final = self._content.record, self._content.final
        assert record is not None and final is not None
        await self._report(ContentState(record, final=final))

    async def _report(self, state: ContentState | None) -> None:
        """Tell the coordinator a new state, or that this node still reads. One with a final
        artifact ends the lease. _LeaseLost."""
        async with self._reporting:
            self._state = state or self._state
            if self._ask is None:
                return
            answer = await self._tell("read")
            if self._state is not None and self._state.final is not None:
                self._ask = None
                return
            if not answer.report.reads:  # the table is new, or this node was silent for too long
                answer = await self._tell("claim")
                if not answer.report.reads:
                    self._on_replaced(answer.report.state)
                    return
                answer = await self._tell("read")
            if self._intake.transfer is not None:
                self._process.fetches.name_peers(self._intake.transfer, answer.peers)

    def _on_replaced(self, state: ContentState | None) -> None:
        """Another node has the lease. This one stops only if that one brings the same artifact:
        else programs here, and on nodes that follow this one, would have to wait for its end."""
        self._ask, provisional = None, self._content.provisional
        is_continued = state is not None and (state.final or state.provisional == provisional)
        if provisional is not None and is_continued and not self._intake.is_whole:
            raise _LeaseLost

    async def _tell(self, act: ReadingAct, **fields: Any) -> CoordinatorAnswer:
        assert self._ask is not None
        content, state = self._content, self._state
        if act != "claim":
            fields["read_bytes"], self._unreported_bytes = self._unreported_bytes, 0
        if act == "read":
            fields["state"] = state
        if act == "read" and content.is_stored and state is not None and state.final is not None:
            fields["held"] = (HeldContent(content.outside.key, state.record, state.final),)
        return await self._ask(act, **fields)

    async def _leave(self, failure: StrewError | None) -> SourceRecord | None:
        """End the lease, if this node has it. Returns the refusal that it has reported, if no other
        node could do better."""
        refusal, is_wrong = None, isinstance(failure, IntegrityError | InputChangedError)
        if self._ask is None:
            return None
        if isinstance(failure, SourceRefused):
            refusal = _refusal(failure.status, failure.message, failure.headers)
        elif failure is not None and not isinstance(failure, _LOCAL_ERRORS):
            refusal = _refusal(502 if is_wrong else status_of(failure), str(failure), {})
            _log.warning("cannot read a source", reason=failure.message)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(LEAVE_WITHIN_S):
                await self._tell("leave", refusal=refusal, is_wrong=is_wrong)
        return refusal


class _LeaseLost(Exception):
    pass


def _refusal(status: int, reason: str, headers: dict[str, str]) -> SourceRecord:
    return SourceRecord(secrets.token_hex(8), headers=headers, status=status, reason=reason[:300])


def refusal_in(record: SourceRecord) -> SourceRefused:
    """The error for a record without content."""
    return SourceRefused(max(400, record.status), record.reason, record.headers)


def first_error(errors: BaseExceptionGroup[StrewError]) -> StrewError:
    """The first error of a task group."""
    first = errors.exceptions[0]
    return first_error(first) if isinstance(first, BaseExceptionGroup) else first
