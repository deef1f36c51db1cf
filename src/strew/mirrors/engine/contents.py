"""The contents that are in use on this node, each with the task that brings it."""

from __future__ import annotations

import asyncio
import math
import random
from collections.abc import Awaitable, Callable, Iterator
from contextlib import AsyncExitStack, contextmanager
from functools import partial

from strew.api.formats.mirror_values import CompleteContent, SourceRecord
from strew.content.manifest import Manifest
from strew.errors import (
    DiskError,
    InputChangedError,
    IntegrityError,
    OperatorError,
    StrewError,
    UnavailableError,
)
from strew.limits.bounded import BoundedMap
from strew.logs import Logger
from strew.mirrors.engine.content import Content, ContentStage, first_error
from strew.mirrors.engine.fetch import Fetch
from strew.mirrors.engine.intake import SPOOLED_BYTES_MAX, Intake, TooLargeError
from strew.mirrors.engine.originals import Original
from strew.mirrors.engine.reading import Reading
from strew.mirrors.engine.reports import ContentReports
from strew.mirrors.engine.stored import StoredContents
from strew.mirrors.host import Host
from strew.mirrors.sources.http.caching import UnsharedError
from strew.mirrors.sources.reading.retries import GONE, SourceRefused
from strew.tasks import Tasks

RUNNING_MAX = 1024
"""The most contents that are in use at the same time."""

IDLE_S = 30.0
"""An unfinished content that nobody has waited for during this time is no longer read. Lower: a
client that resumes waits while the beginning is hashed again; higher: more is read in vain."""

STOP_WITHIN_S = 3.0
"""How long a node that stops waits until verified contents are stored."""

STAGGER_S = 0.3
"""A node that is getting a large content waits up to this time before it asks for another one, so
that the files of a model get different readers. Else the node that asks first reads them all."""

FAILED_KEYS_MAX = 10_000

_Bring = Callable[[Intake], Awaitable[None]]

_log = Logger(__name__)


class Contents:
    """Lets all requests for one key share one content. The caller closes it."""

    def __init__(self, host: Host, reports: ContentReports) -> None:
        self.coordinator = reports.coordinator
        self.silent_hosts = host.silent_hosts
        self._host = host
        self._reports = reports
        self._tasks = Tasks()
        self._running: dict[Content, asyncio.Task[None]] = {}
        self._latest: dict[tuple[str, bool], Content] = {}
        """The latest content, by its key and by whether it is to be published."""
        self._failed_keys: BoundedMap[str, None] = BoundedMap(FAILED_KEYS_MAX)
        """Keys whose download from other nodes has failed: the next one is read from the source."""
        self._unanswered_s: BoundedMap[str, float] = BoundedMap(FAILED_KEYS_MAX)
        """When this node has last asked a source in vain whether a content has changed. It waits as
        long with its next question as after an answer."""
        self._stopping = asyncio.Event()

    @contextmanager
    def open(
        self,
        original: Original,
        *,
        publishes: bool = False,
        earlier: Manifest | None = None,
    ) -> Iterator[Content]:
        """Use a content, which is brought here unless that is under way. Raises UnavailableError if
        too many are.

        One that the caller `publishes` is read by this node alone, and is not cached. Chunks of the
        `earlier` version of it are left out of its provisional swarm."""
        content = self.find(original.key, publishes=publishes)
        if content is None or not _may_share(content, original):
            if len(self._running) >= RUNNING_MAX:
                raise UnavailableError("too many downloads at once", hint="try again later")
            content = self._latest[original.key, publishes] = Content(original)
            bring = partial(self._bring, earlier=earlier)
            self._running[content] = self._tasks.start(self._run(content, publishes, bring))
        with content.used():
            yield content

    def find(self, key: str, *, publishes: bool = False) -> Content | None:
        """The content under a key, if it is in use. The caller must become its user at once."""
        content = self._latest.get((key, publishes))
        return content if content is not None and content.failure is None else None

    async def record(self, key: str) -> SourceRecord | None:
        """The record of a content that this node has or is getting. It starts no download."""
        if (content := self.find(key)) is not None and content.record is not None:
            return content.record
        found = await StoredContents(self._host).find(key)
        if found is None:
            return None
        with found.hold:
            return found.content.record

    def has_failed_in_fleet(self, key: str) -> bool:
        """Whether the download from other nodes has failed, so that the next uses the source."""
        return key in self._failed_keys

    def on_answered(self, key: str) -> None:
        """Note that the source of a content answers this node again."""
        self._unanswered_s.pop(key, None)

    async def close(self) -> None:
        """End all contents, and the leases of this node."""
        self._stopping.set()
        ending = [task for content, task in self._running.items() if content.verdict.is_right]
        if ending:
            await asyncio.wait(ending, timeout=STOP_WITHIN_S)
        await self._tasks.aclose()

    # --- one content -----------------------------------------------------------------------------

    async def _run(self, content: Content, publishes: bool, bring: _Bring) -> None:
        try:
            async with AsyncExitStack() as stack:
                stack.push_async_callback(content.original.aclose)
                await self._serve(content, stack, publishes, bring)
        finally:
            del self._running[content]
            if self._latest.get((content.original.key, publishes)) is content:
                del self._latest[content.original.key, publishes]

    async def _serve(
        self, content: Content, stack: AsyncExitStack, publishes: bool, bring: _Bring
    ) -> None:
        """Bring a content, and keep it while it has users. It has a failure afterwards, so that
        nobody finds or reads it once `stack` releases its holds."""
        try:
            async with asyncio.TaskGroup() as group:
                intake = Intake(
                    content, self._host, self._stopping, group, stack, publishes=publishes
                )
                watching = group.create_task(self._watch_users(intake))
                await bring(intake)
                watching.cancel()
            await content.original.aclose()
            await _tidy(intake.supersede_remnants())
            await content.until(lambda: not content.users)
        except* StrewError as errors:
            error = first_error(errors)
            is_wrong = isinstance(error, IntegrityError | InputChangedError)
            content.verdict.is_wrong = is_wrong and content.copy is not None
            await _tidy(intake.on_failure(error))  # before anybody can try again
            content.fail(error)
        except* Exception as errors:
            _log.error("cannot get a content: internal error", exc_info=errors)
            content.fail(StrewError("internal error", hint="see the log of the node"))
        finally:
            content.fail(UnavailableError("the download was stopped", hint="try again"))

    async def _bring(self, intake: Intake, *, earlier: Manifest | None) -> None:
        content, original = intake.content, intake.content.original
        await intake.look_up()
        # other nodes could not tell whether a folder without digests is right
        is_alone = intake.publishes or not (original.is_streamed or original.digest)
        try:
            if intake.found is not None and original.is_fixed:
                await intake.reuse()
            elif is_alone or original.key in self._failed_keys:
                await Reading(intake, None, earlier).run()
                self._failed_keys.pop(original.key, None)
            else:
                await self._through_fleet(intake)
        except IntegrityError:
            if content.stage is ContentStage.FOUND:
                await StoredContents(self._host).forget(original.key)
            raise
        except (UnsharedError, SourceRefused) as error:
            is_withdrawn = isinstance(error, UnsharedError) or error.status in GONE
            if is_withdrawn and intake.found is not None:
                await StoredContents(self._host).forget(original.key)
            raise
        if not intake.publishes:
            record, final = await content.described(), await content.stored()
            self._reports.add(CompleteContent(original.key, record, final))

    async def _through_fleet(self, intake: Intake) -> None:
        """Get a content through the fleet. After any failure that it has not seen at the source,
        this node reads the source itself."""
        fetch, content = Fetch(intake, self.coordinator), intake.content
        if _is_large(content) and any(map(_is_large, self._running.keys() - {content})):
            await asyncio.sleep(random.uniform(0.0, STAGGER_S))
        key, fresh_s = content.original.key, content.original.fresh_s
        unanswered_for_s = self._host.now() - self._unanswered_s.get(key, -math.inf)
        try:
            await fetch.run(takes_outdated=unanswered_for_s < fresh_s)
        except (OperatorError, TooLargeError, UnsharedError):
            raise
        except StrewError:
            if fetch.is_reading:
                raise
            if content.record is not None:
                self._failed_keys[key] = None
                raise
            await Reading(intake, None).run()
        finally:
            if fetch.is_unanswered:
                self._unanswered_s[key] = self._host.now()

    async def _watch_users(self, intake: Intake) -> None:
        """Raise UnavailableError when nobody needs the content any more: no program here, nor a
        node that this one feeds."""
        content, needed_s = intake.content, 0.0
        while not content.verdict.is_right:
            await asyncio.sleep(1.0)
            now, download = self._host.now(), None if intake.publishes else intake.download
            if content.users or (download and download.is_fed and download.neighbours()):
                needed_s = now
            elif not content.is_awaited or now - max(needed_s, content.left_s) > IDLE_S:
                raise UnavailableError("nobody waited for this content any more")


async def _tidy(work: Awaitable[None]) -> None:
    """Wait for work on remnants, whose failure is not that of the content."""
    try:
        await work
    except DiskError as error:
        _log.warning("cannot give up what an earlier reading has left", reason=str(error))


def _may_share(content: Content, wanted: Original) -> bool:
    """Whether a running content is as current, and as well verified, as a request wants it."""
    running = content.original
    if running.digest != wanted.digest:  # a file of the hub, requested as a URL
        return False
    return wanted.is_fixed or (not content.is_stored and running.fresh_s <= wanted.fresh_s)


def _is_large(content: Content) -> bool:
    """Whether a content is known to be large, and still on its way."""
    return not content.is_verified and (content.original.size_bytes or 0) > SPOOLED_BYTES_MAX
