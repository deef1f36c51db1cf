"""Reads one content from its source: for the whole fleet while this node has the lease, or alone.

A large content goes into a provisional artifact, and spreads while it is read. A small one, or one
of unknown size, is written to a spool, and spreads when it is complete.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import secrets
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import aclosing
from functools import partial
from typing import Any

from msgspec import structs
from yarl import URL

from strew import clocks
from strew.api.formats.mirror_values import (
    READER_KEYS_MAX,
    CompleteContent,
    ContentState,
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
from strew.mirrors.engine.content import first_error
from strew.mirrors.engine.intake import SPOOLED_BYTES_MAX, Intake, TooLargeError
from strew.mirrors.engine.originals import AtLocation, AtRemote, Original
from strew.mirrors.host import Feeding
from strew.mirrors.sources.http.caching import UnsharedError, may_be_stale
from strew.mirrors.sources.http.silence import SilentHosts
from strew.mirrors.sources.http.upstream import status_of
from strew.mirrors.sources.reading.kept import Kept
from strew.mirrors.sources.reading.prefetch import Pieces
from strew.mirrors.sources.reading.retries import BRIEF, ONCE, SourceRefused, is_limited, is_outage
from strew.tasks import in_thread

ADMITTED_BYTES_MAX = 4 << 20
"""For a file of unknown size, room is made in steps that double up to this size."""

DESCRIBED_WITHIN_S = 45.0
"""The timeout for the first answer of a source, with all retries. Programs get no byte
meanwhile."""

LEAVE_WITHIN_S = 3.0

CHECKED_WITHIN_S = 7.0
"""The timeout for the question whether a content has changed: clients give up after 10 s."""

SILENT_WITHIN_S = 0.5
"""The timeout at a host that has just been silent, if a copy may be used instead. Lower: a far host
is not heard when it is back; higher: a program that needs many cached files waits longer."""

Ask = Callable[..., Awaitable[CoordinatorAnswer]]
"""Sends a request with this act and these fields to the coordinator."""

_LOCAL_ERRORS = (OperatorError, TooLargeError, NotFoundError, UnsharedError)
"""Errors of this node, after which another node goes on reading. NotFoundError: the download was
stopped here."""

_log = Logger(__name__)


class Reading:
    """One turn of this node at the source. Without `ask` it reads alone. `earlier` is the version
    before, of a content that is to be published."""

    def __init__(self, intake: Intake, ask: Ask | None, earlier: Manifest | None = None) -> None:
        self._intake = intake
        self._content, self._host = intake.content, intake.host
        self._ask = ask
        self._earlier = earlier
        self._state: ContentState | None = None
        """What the coordinator is to know."""
        self._reporting = asyncio.Lock()
        self._unreported_bytes = 0
        self.is_unanswered = False
        """Whether the source was away, or out of this node's reach, when it was to describe the
        content."""

    async def run(
        self,
        offered: ContentState | None = None,
        resume: Callable[[], Awaitable[bool]] | None = None,
    ) -> None:
        """Bring the content, or find that the version is current which other nodes have
        (`offered`) or which the store has. `resume` says whether there is a provisional download to
        go on with. It also returns when another node has taken over, and when the source does not
        answer and other nodes have the last version. Raises StrewError if the content cannot be
        had."""
        failure: StrewError | None = None
        try:
            async with asyncio.TaskGroup() as group:
                renewing = group.create_task(self._renew())
                if resume is not None and await resume():
                    assert self._intake.download is not None
                    await self._feed(self._intake.download.taken_over())
                else:
                    await self._begin(offered)
                renewing.cancel()
        except* _LeaseLost:
            self._intake.follow_next_reader()
        except* StrewError as errors:
            failure = first_error(errors)
        finally:
            refusal = await self._leave(failure)
        if failure is None:
            return
        if isinstance(failure, SourceRefused) and failure.reply is not None:
            raise failure
        if isinstance(failure, UnavailableError) and refusal is not None:
            raise refusal_in(refusal)  # so that all nodes answer the same
        raise failure

    async def _begin(self, offered: ContentState | None) -> None:
        intake, content = self._intake, self._content
        if content.has_begun and content.record is not None:
            await self.bring(content.record)
            return
        stored = intake.found.content if intake.found is not None else None
        known = [version.record for version in (offered, stored) if version is not None]
        record = await self._current(known)
        if record is None:
            async with self._reporting:
                await self._leave(None)
            record = known[0]
        if intake.has_version(record):
            await intake.reuse(record)
            await self._report_final()
        elif offered and offered.record.version == record.version:
            await self._report(structs.replace(offered, record=record))
        else:
            await self.bring(record)

    async def bring(self, record: SourceRecord) -> None:
        """Read and store this version. Raises StrewError if it cannot be had."""
        intake, original = self._intake, self._content.original
        record = structs.replace(record, complete=False)
        size_bytes = record.size_bytes
        is_fed = original.is_folder or (size_bytes or 0) > SPOOLED_BYTES_MAX
        intake.give_up_final()
        if intake.publishes:
            intake.release_found()
        else:
            await intake.admit(size_bytes or 0, may_resume=is_fed)
        self._content.describe(record)
        if is_fed:
            root, entries = original.layout(size_bytes or 0)
            cached, keys = not intake.publishes, original.keys(record)
            await self._feed(
                self._host.feed(root, entries, cached=cached, earlier=self._earlier, keys=keys)
            )
        else:
            await self._spool(record)

    async def _current(self, known: list[SourceRecord]) -> SourceRecord | None:
        """What the source has now, with the time of its answer. None if it does not answer, and the
        first of the `known` versions is to be used."""
        original, earlier = self._content.original, known[0] if known else None
        within_s = CHECKED_WITHIN_S if known else DESCRIBED_WITHIN_S
        try:
            record = await describe_within(
                original,
                earlier,
                within_s,
                self._host.silent_hosts,
                is_begun=bool(self._intake.remnants),
            )
        except UnavailableError as error:
            # a rate limit is passed on to all nodes that have nothing else, to spare the source
            self.is_unanswered = is_outage(error) and bool(known or not is_limited(error))
            if not (known and is_outage(error)):
                raise
            _log.warning("a source does not answer, its last content is used", reason=str(error))
            return None
        if original.is_fixed:
            return record
        # later than the answers that it replaces, whatever the clocks of their readers said
        replaced_s = max((each.checked_unix_s for each in known), default=0.0)
        checked_unix_s = max(clocks.unix_s(), math.nextafter(replaced_s, math.inf))
        return structs.replace(record, checked_unix_s=checked_unix_s)

    # --- the bytes -------------------------------------------------------------------------------

    async def _read(self, offset: int, kept: Kept | None = None) -> Pieces:
        content, original, is_trusted = self._content, self._content.original, True
        assert content.record is not None
        self._host.on_source_read()
        uncounted = kept._replace(read=partial(self._uncounted, kept)) if kept is not None else None
        source = original.read(content.record, offset, lambda: content.read(0, offset), uncounted)
        async with aclosing(source) as pieces:
            async for piece in pieces:
                if is_trusted and isinstance(original, AtRemote) and original.is_unconfirmed:
                    is_trusted = False  # these bytes may not be of the version that its key names
                    await self._intake.distrust()
                offset += len(piece)
                content.have_bytes = offset
                self._unreported_bytes += len(piece)
                yield piece

    async def _uncounted(self, kept: Kept, offset: int, end: int) -> Pieces:
        """Kept bytes, which are not reported as read from the source."""
        async with aclosing(kept.read(offset, end)) as pieces:
            async for piece in pieces:
                self._unreported_bytes -= len(piece)
                yield piece

    async def _feed(self, opening: contextlib.AbstractAsyncContextManager[Feeding]) -> None:
        """Read the source into a provisional artifact, which spreads meanwhile."""
        intake, content = self._intake, self._content
        feeding, check = await intake.open_feed(opening)
        assert content.record is not None
        others = sorted(feeding.download.reader_keys - {feeding.key})
        keys = (*others[1 - READER_KEYS_MAX :], feeding.key)
        state = ContentState(content.record, feeding.download.artifact, keys)
        await self._report(state)
        await feeding.fill(partial(self._read, kept=feeding.kept), check.update)
        content.hashed(check)
        content.describe(content.complete_record())
        await self._report(structs.replace(state, record=content.record))
        await intake.linger()
        await intake.store_feed(feeding)
        await self._report_final()

    async def _spool(self, record: SourceRecord) -> None:
        """Read the source into a spool, which spreads when it is complete."""
        intake, content = self._intake, self._content
        spool, check = await intake.open_spool()
        self._state = ContentState(record)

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
                    await self._host.admit(step_bytes)
                await in_thread(write, piece)
                content.wake()
        intake.require_kept(spool.size_bytes)
        content.hashed(check)
        content.describe(content.complete_record())
        await intake.store_spool(spool)
        await self._report_final()
        await self._host.keep_cache_limit()

    # --- the lease -------------------------------------------------------------------------------

    async def _renew(self) -> None:
        while self._ask is not None:
            await asyncio.sleep(RENEW_S)
            await self._report(None)

    async def _report_final(self) -> None:
        record, final = await self._content.described(), await self._content.stored()
        await self._report(ContentState(record, final=final))

    async def _report(self, state: ContentState | None) -> None:
        """Tell the coordinator a new state, or that this node still reads. One with a final
        artifact ends the lease. Raises _LeaseLost if another node goes on with this artifact."""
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
            if self._intake.download is not None:
                self._intake.download.name_peers(answer.peers)

    def _on_replaced(self, state: ContentState | None) -> None:
        """Handle the loss of the lease to another node. This node stops only if the other brings
        the same artifact: else programs here, and on nodes that follow this one, would have to wait
        for its end."""
        self._ask, provisional = None, self._content.provisional
        if state is None or provisional is None or self._content.is_hashed:
            return
        if state.final or state.provisional == provisional.artifact:
            raise _LeaseLost

    async def _tell(self, act: ReadingAct, **fields: Any) -> CoordinatorAnswer:
        assert self._ask is not None
        content, state = self._content, self._state
        if act != "claim":
            fields["read_bytes"] = max(0, self._unreported_bytes)
            self._unreported_bytes -= fields["read_bytes"]
        if act == "read":
            fields["state"] = state
        if act == "read" and content.is_stored and state is not None and state.final is not None:
            fields["held"] = (CompleteContent(content.original.key, state.record, state.final),)
        return await self._ask(act, **fields)

    async def _leave(self, failure: StrewError | None) -> SourceRecord | None:
        """End the lease, if this node has it. Returns the refusal that it has reported, if no other
        node could do better."""
        refusal, is_wrong = None, isinstance(failure, IntegrityError | InputChangedError)
        if self._ask is None:
            return None
        if isinstance(failure, SourceRefused):
            refusal = _refusal(failure.status, failure.message, failure.headers)
            if not failure.is_reply_secret:
                refusal = structs.replace(refusal, reply=failure.reply)
        elif failure is not None and not isinstance(failure, _LOCAL_ERRORS):
            refusal = _refusal(502 if is_wrong else status_of(failure), str(failure), {})
            _log.warning("cannot read a source", reason=failure.message)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(LEAVE_WITHIN_S):
                await self._tell(
                    "leave",
                    refusal=refusal,
                    is_wrong=is_wrong,
                    is_unanswered=self.is_unanswered,
                    is_unshared=isinstance(failure, UnsharedError),
                )
        self._ask = None
        return refusal


async def describe_within(
    original: Original,
    earlier: SourceRecord | None,
    within_s: float,
    silent_hosts: SilentHosts,
    *,
    is_begun: bool = False,
) -> SourceRecord:
    """What the source has now. Raises UnavailableError if it does not answer in time, and
    StrewError if it refuses."""
    url = original.location.url if isinstance(original, AtLocation) else None
    async with answered_within(within_s, url, silent_hosts, earlier):
        patience = BRIEF if earlier is None else ONCE
        return await original.describe(earlier, patience, is_begun=is_begun)


@contextlib.asynccontextmanager
async def answered_within(
    within_s: float, url: URL | None, silent_hosts: SilentHosts, copy: SourceRecord | None = None
) -> AsyncIterator[None]:
    """Limit the wait for a source, and remember whether its host was silent. A host that has just
    been silent gets only a moment if a `copy` may be used instead. Raises UnavailableError when the
    time is over."""
    is_away = url is not None and url in silent_hosts
    if is_brief := is_away and copy is not None and may_be_stale(copy.headers):
        within_s = SILENT_WITHIN_S
    try:
        async with asyncio.timeout(within_s):
            yield
    except TimeoutError:
        if url is not None and not is_brief:
            silent_hosts.add(url)
        raise UnavailableError(
            f"{url.host if url else 'the source'} has not answered within {round(within_s, 1):g} s",
            hint="try again later",
        ) from None
    if url is not None:
        silent_hosts.discard(url)


class _LeaseLost(Exception):
    """Another node has the lease, and brings the same artifact."""


def _refusal(status: int, reason: str, headers: dict[str, str]) -> SourceRecord:
    return SourceRecord(secrets.token_hex(8), headers=headers, status=status, reason=reason[:300])


def refusal_in(record: SourceRecord) -> SourceRefused:
    """The error for a record without content."""
    refusal = SourceRefused(max(400, record.status), record.reason, record.headers)
    refusal.reply = record.reply
    return refusal
