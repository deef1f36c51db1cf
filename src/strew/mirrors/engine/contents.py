"""The contents from outside that are in use on this node, each with the task that brings it."""

from __future__ import annotations

import asyncio
import contextlib
import random
from collections.abc import Iterator
from contextlib import AsyncExitStack, contextmanager
from typing import Never

import msgspec

from strew.agent.artifacts.transfer import Transfer
from strew.agent.process import Process
from strew.api.mirror_values import HELD_MAX, HeldContent, ReadingRequest
from strew.content.manifest import Manifest
from strew.discovery.announce.protocol import CONTROL_BODY_BYTES_MAX
from strew.errors import (
    InputChangedError,
    IntegrityError,
    OperatorError,
    StrewError,
    UnavailableError,
)
from strew.limits.bounded import BoundedMap
from strew.logs import Logger
from strew.mirrors.compat.migration import Migration
from strew.mirrors.coordination.coordinator import Coordinator
from strew.mirrors.coordination.leases import CONTENTS_MAX, Leases
from strew.mirrors.engine.content import Content
from strew.mirrors.engine.external import Outside
from strew.mirrors.engine.fetch import Fetch
from strew.mirrors.engine.intake import Intake, Parts, TooLargeError
from strew.mirrors.engine.reading import SPOOLED_BYTES_MAX, Reading, first_error
from strew.mirrors.engine.stored import StoredContent, StoredContents

RUNNING_MAX = 1024
"""Contents that are in use at the same time."""

IDLE_S = 30.0
"""An unfinished content that nobody has waited for during this time is deleted. Lower: a client
that resumes has to wait for its beginning again; higher: more is read in vain."""

STOP_WITHIN_S = 3.0
"""For so long a node that stops waits until verified contents are stored."""

WATCH_S = 20.0
"""How often a node that has contents checks that the coordinator is still the same."""

BATCH_S = 0.05
"""Contents that are stored within this time are reported together."""

STAGGER_S = 0.3
"""A node that is getting a large content waits up to this time before it asks for another one, so
that the files of a model get different readers. Else the node that asks first reads them all."""

FAILED_KEYS_MAX = 10_000

_log = Logger(__name__)


class Contents:
    """One for each process. `report` must run beside it; to be closed."""

    def __init__(self, process: Process, leases: Leases) -> None:
        self._process = process
        self.held = StoredContents(process.store)
        self.migration = Migration(process, self.held, self._on_stored)
        self._parts = Parts(process, self.held, asyncio.Event(), self._is_needed)
        self.coordinator = Coordinator(process, leases, self._on_table)
        self._latest: dict[tuple[str, bool], Content] = {}
        """By key, and whether it is to be published."""
        self._tasks: dict[Content, asyncio.Task[None]] = {}
        self._failed_keys: BoundedMap[str, None] = BoundedMap(FAILED_KEYS_MAX)
        """Keys whose download from other nodes has failed: the next one is read from the source."""
        self._unreported: BoundedMap[str, HeldContent] = BoundedMap(CONTENTS_MAX)
        self._is_table_new = False
        self._due = asyncio.Event()

    @contextmanager
    def open(
        self, outside: Outside, *, publishes: bool = False, earlier: Manifest | None = None
    ) -> Iterator[Content]:
        """A content, which is brought here unless that is under way. UnavailableError.

        One that the caller `publishes` is read by this node alone, and is not cached. Chunks of the
        `earlier` version of it are left out of its provisional swarm."""
        content = self.find(outside.key, publishes=publishes)
        if (
            content is None
            or (content.is_stored and not outside.is_fixed)
            or content.outside.digest != outside.digest  # a file of the hub, requested as a URL
        ):
            if len(self._tasks) >= RUNNING_MAX:
                raise UnavailableError("too many downloads at once", hint="try again later")
            content = Content(outside, self._process.streams)
            self._latest[outside.key, publishes] = content
            self._tasks[content] = asyncio.create_task(self._run(content, publishes, earlier))
        with content.used():
            yield content

    def find(self, key: str, *, publishes: bool = False) -> Content | None:
        """The content under a key, if it is in use."""
        content = self._latest.get((key, publishes))
        return content if content is not None and content.failure is None else None

    def has_failed_in_fleet(self, key: str) -> bool:
        """Whether the download from other nodes has failed, so that the next uses the source."""
        return key in self._failed_keys

    async def close(self) -> None:
        """End all contents, and the leases of this node."""
        self._parts.stopping.set()
        ending = [task for content, task in self._tasks.items() if content.verdict.is_right]
        if ending:
            await asyncio.wait(ending, timeout=STOP_WITHIN_S)
        for task in self._tasks.values():
            task.cancel()
        await asyncio.gather(*self._tasks.values(), return_exceptions=True)

    def _is_needed(self, transfer: Transfer) -> bool:
        """Two keys may name one artifact."""
        return any(
            content.holder is transfer and content.failure is None for content in self._tasks
        )

    # --- one content -----------------------------------------------------------------------------

    async def _run(self, content: Content, publishes: bool, earlier: Manifest | None) -> None:
        try:
            async with AsyncExitStack() as stack:
                stack.push_async_callback(content.outside.aclose)
                await self._serve(content, stack, publishes, earlier)
        finally:
            del self._tasks[content]
            if self._latest.get((content.outside.key, publishes)) is content:
                del self._latest[content.outside.key, publishes]

    async def _serve(
        self, content: Content, stack: AsyncExitStack, publishes: bool, earlier: Manifest | None
    ) -> None:
        """Bring a content, and keep it while it has users. It has a failure afterwards."""
        try:
            async with asyncio.TaskGroup() as group:
                intake = Intake(content, self._parts, group, stack, publishes=publishes)
                watching = group.create_task(self._watch_users(intake))
                await self._bring(intake, earlier)
                watching.cancel()
            await content.outside.aclose()
            await content.until(lambda: not content.users)
        except* StrewError as errors:
            error = first_error(errors)
            is_wrong = isinstance(error, IntegrityError | InputChangedError)
            content.verdict.is_wrong = is_wrong and content.holder is not None
            content.fail(error)
        except* Exception as errors:
            _log.error("cannot get a content: internal error", exc_info=errors)
            content.fail(StrewError("internal error", hint="see the log of the node"))
        finally:
            content.fail(UnavailableError("the download was stopped", hint="try again"))

    async def _bring(self, intake: Intake, earlier: Manifest | None) -> None:
        content, outside = intake.content, intake.content.outside
        await self.migration.take(outside.key)
        held = await asyncio.to_thread(self.held.find, outside.key)
        # other nodes could not tell whether a folder without digests is right
        is_alone = intake.publishes or (outside.is_folder and not outside.digest)
        try:
            if held is not None and outside.is_fixed:
                await intake.use(held)
            elif is_alone or outside.key in self._failed_keys:
                await Reading(intake, None, earlier).run(None, held)
                self._failed_keys.pop(outside.key, None)
            else:
                await self._through_fleet(intake, held)
        except IntegrityError:
            if not content.is_new:
                await asyncio.to_thread(self._process.store.cache.forget, outside.key)
            raise
        if not intake.publishes:
            assert content.record is not None and content.final is not None
            self._on_stored(HeldContent(outside.key, content.record, content.final))

    async def _through_fleet(self, intake: Intake, held: StoredContent | None) -> None:
        """After wrong bytes from other nodes this one reads the source itself; in profile strict
        after any failure that it has not seen at the source."""
        fetch, content = Fetch(intake, self.coordinator, held), intake.content
        if _is_large(content) and any(map(_is_large, self._tasks.keys() - {content})):
            await asyncio.sleep(random.uniform(0.0, STAGGER_S))
        try:
            await fetch.run()
        except (OperatorError, TooLargeError):
            raise
        except StrewError as error:
            is_strict = self._process.settings.profile == "strict"
            if fetch.is_reading or not (is_strict or isinstance(error, IntegrityError)):
                raise
            if content.record is not None:
                self._failed_keys[content.outside.key] = None
                raise
            await Reading(intake, None).run(None, held)

    async def _watch_users(self, intake: Intake) -> None:
        """Raise when nobody needs the content: no program here, nor a node that this one feeds."""
        content, needed_s = intake.content, 0.0
        while not content.verdict.is_right:
            await asyncio.sleep(1.0)
            now, transfer = self._process.now(), intake.transfer
            feeds = transfer is not None and transfer.is_read and not intake.publishes
            if content.users or (feeds and intake.neighbours()):
                needed_s = now
            elif now - max(needed_s, content.left_s) > IDLE_S:
                raise UnavailableError("nobody waited for this content any more")

    # --- telling the coordinator -----------------------------------------------------------------

    def _on_stored(self, held: HeldContent) -> None:
        self._unreported[held.key] = held
        self._due.set()

    def _on_table(self) -> None:
        self._is_table_new = True
        self._due.set()

    async def report(self) -> Never:
        """Keep the coordinator informed of the contents that are here, until cancelled."""
        while True:
            mark = self.coordinator.mark()
            await asyncio.sleep(BATCH_S)
            self._due.clear()
            count, self._is_table_new = CONTENTS_MAX if self._is_table_new else 1, False
            if count > 1 or not self._unreported:
                for held in reversed(await asyncio.to_thread(self.held.recent, count)):
                    self._unreported[held.key] = held
            while self._unreported:
                request = ReadingRequest(self.coordinator.me, "have", held=self._next_batch())
                await self.coordinator.ask(request)
            await self._until_due(mark)

    async def _until_due(self, mark: object) -> None:
        """Wait for something to report, for another coordinator, or for the regular check."""
        now = self._process.now
        end_s = now() + WATCH_S * random.uniform(0.5, 1.5)
        while not self._due.is_set() and self.coordinator.mark() == mark and now() < end_s:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(1.0):
                    await self._due.wait()

    def _next_batch(self) -> tuple[HeldContent, ...]:
        batch, room_bytes = list[HeldContent](), CONTROL_BODY_BYTES_MAX // 2
        while self._unreported and len(batch) < HELD_MAX and room_bytes > 0:
            batch.append(self._unreported.popitem(last=False)[1])
            room_bytes -= len(msgspec.json.encode(batch[-1]))
        return tuple(batch)


def _is_large(content: Content) -> bool:
    """Whether it is known to be large, and still on its way."""
    return not content.is_verified and (content.outside.size_bytes or 0) > SPOOLED_BYTES_MAX
