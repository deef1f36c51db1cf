"""Follows the names of container images (strew.protocol.prefetches), and reports on each.

    state     entered when                                   left when
    fetching  a name is meant for this machine, and its      all layers are stored: seeding; an
              image was not fetched for this push before     error: failed
    seeding   the cache has all layers                       it has deleted one: failed
    failed    see above; or the name is not trusted          after an outage, a retry succeeds; a
                                                             pull brings deleted layers back

What was fetched is saved. So neither a restart nor the cache's limit makes a machine fetch an image
again; another push does. A restart repeats what has failed.
"""

from __future__ import annotations

import asyncio
import heapq
import math
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from itertools import count

import msgspec

from strew import clocks
from strew.agent.artifacts.disk.deleting import Deleter
from strew.agent.artifacts.running.runner import Artifacts
from strew.agent.artifacts.running.swarms import Swarms
from strew.agent.driver import Driver
from strew.agent.fleet.known_names import KnownNames, run_checks
from strew.agent.install.installer import HINTS_MAX, REFUSED_MAX, RETRY, START_WITHIN_S
from strew.content.digest import ArtifactId
from strew.discovery.announce.protocol import decoded, spread_of
from strew.discovery.announce.rate_limit import ANNOUNCE_EVERY_S
from strew.errors import IntegrityError, StrewError, UnavailableError
from strew.lifecycle.holds import HoldKind
from strew.limits.bounded import BoundedMap
from strew.logs import Logger
from strew.node import Obtain
from strew.protocol.messages import PeerId, StateChanged
from strew.protocol.name_index import NameIndex, rank
from strew.protocol.prefetches import (
    DELETED,
    STEPS,
    Group,
    Prefetch,
    is_image_name,
    is_meant,
    is_too_old,
    layers_id,
)
from strew.protocol.publication import ArtifactText, HoldingState, Publication, is_withdrawn
from strew.protocol.releases import Deployment, number_of
from strew.security.members.trusting import Trusting
from strew.settings.settings import Settings
from strew.store.disk import DiskStore
from strew.store.system.saved import SavedFile
from strew.store.values import CacheUsage
from strew.tasks import Tasks, in_thread, next_beat_when

PREFETCHED_FILE = "prefetched.json"

IMAGES_MAX = 256
"""A machine fetches and reports this many images, those that were pushed last. Each takes two of
the holdings of an announce."""

FETCHED_MAX = 2 * IMAGES_MAX
"""Fetched images that are remembered; those that are no longer published go first."""

AT_ONCE = 4
"""Images that are fetched at the same time."""

CHECK_EVERY_S, CHECK_S_PER_PART = 3.0, 0.002
"""Interval of the look for deleted layers. It grows with their number: each is a query."""

PROGRESS_EVERY_S = ANNOUNCE_EVERY_S
"""Lower: the rate limit of announces delays the report that an image is complete."""

FILE_BYTES_MAX = 4096

_log = Logger(__name__)
_decoder = msgspec.json.Decoder(Prefetch)


class ImageAttempt(msgspec.Struct):
    """One attempt at an image. `ratio` gives the share of it that is here, once that is known."""

    reference: str
    prefetch: Prefetch
    ratio: Callable[[], float] | None = None


FetchImage = Callable[[ImageAttempt], Awaitable[list[ArtifactId]]]
"""Brings an image into the cache, and returns the artifacts of its parts. Raises StrewError. After
an UnavailableError it is called again."""


class _Fetched(msgspec.Struct, frozen=True):
    """An image that was fetched completely."""

    parts: list[ArtifactText]


class _Job(msgspec.Struct):
    """An image that is meant for this machine. `since_s`: when its name became known."""

    record: Publication
    since_s: float
    task: asyncio.Task[None] | None = None
    attempt: ImageAttempt | None = None
    problem: str = ""
    is_looked_at: bool = False
    """Whether its parts were looked for in the cache."""


def patterns_of(settings: Settings, peer: PeerId) -> tuple[str, ...]:
    """What a member announces in order to get the names of images; empty if it is no mirror."""
    group = Group(settings.zone, Deployment(labels=settings.label).wave)
    return group.patterns_for(number_of(peer)) if "oci" in settings.mirror else ()


class Prefetches:
    """Fetches the images that `patterns` match, and deletes the files of replaced names."""

    def __init__(
        self,
        settings: Settings,
        patterns: tuple[str, ...],
        driver: Driver,
        store: DiskStore,
        swarms: Swarms,
        artifacts: Artifacts,
        deleter: Deleter,
        names: KnownNames,
        trusting: Trusting,
    ) -> None:
        self._patterns = patterns
        path = settings.data_folder / PREFETCHED_FILE if patterns else None
        self._file = SavedFile(path, dict[ArtifactText, _Fetched])
        self._driver = driver
        self._store = store
        self._swarms = swarms
        self._artifacts = artifacts
        self._deleter = deleter
        self._names = names
        self._trusting = trusting
        self._due = asyncio.Event()
        self._semaphore = asyncio.Semaphore(AT_ONCE)
        self._revision: int | None = None
        self._records: dict[str, Publication] = {}
        """The names of images, whichever machines they are meant for."""
        self._jobs: dict[ArtifactId, _Job] = {}
        self._fetched: BoundedMap[ArtifactId, _Fetched] = BoundedMap(FETCHED_MAX)
        self._hints: BoundedMap[ArtifactId, Obtain] = BoundedMap(HINTS_MAX)
        self._refused: BoundedMap[str, Publication] = BoundedMap(REFUSED_MAX)
        self._reported: set[ArtifactId] = set()
        self._progress_s = -math.inf
        """When progress was reported last."""
        self._is_saved = True
        self._usage: CacheUsage | None = None
        """The usage of the cache at the last check for deleted layers."""
        self._look_s = -math.inf
        """The earliest time of the next check for deleted layers."""

    def __contains__(self, artifact: object) -> bool:
        return artifact in self._jobs

    # --- events ----------------------------------------------------------------------------------

    def on_name(self, obtain: Obtain) -> None:
        """Note that it is this node's turn to download the file of a name."""
        self._names.add(obtain.publication)
        self._hints[obtain.publication.artifact] = obtain
        self._due.set()

    def on_record(self, record: Publication, *, is_trusted: bool) -> None:
        """Start a check if a record names an image, and remember the record if it is refused."""
        if not is_image_name(record.reference):
            return
        known = self._refused.get(record.reference)
        is_newer = known is None or rank(known) < rank(record)
        if is_newer and not is_trusted and is_meant(self._patterns, record.reference):
            self._refused[record.reference] = record
        self._due.set()

    def follow(self, patterns: tuple[str, ...]) -> None:
        """Apply this machine's patterns, which change with its wave."""
        self._patterns = patterns
        self._refused.retain(lambda record: is_meant(patterns, record.reference))
        self._due.set()

    def trust_changed(self) -> None:
        """Forget the names that are no longer trusted, and check soon."""
        self._names.keep_trusted(self._trusting.admits)
        self._due.set()

    # --- checks ----------------------------------------------------------------------------------

    async def run(self, fetch: FetchImage) -> None:
        """Fetch what the names say, until cancelled."""
        saved = await in_thread(self._file.load)
        self._fetched.update(saved or {})
        await self._until_first_image()
        try:
            async with Tasks() as tasks:
                await run_checks(partial(self._check, fetch, tasks), self._due, CHECK_EVERY_S)
        finally:
            self._jobs.clear()

    async def _until_first_image(self) -> None:
        """Sleep until an image has a name. In most fleets none ever has."""

        def has_new_names() -> bool:
            return self._names.index().revision != self._revision

        while True:
            self._due.clear()
            self._read_names(self._names.index())
            if self._records or self._refused:
                return
            await next_beat_when(has_new_names, CHECK_EVERY_S, self._due)

    async def _check(self, fetch: FetchImage, tasks: Tasks) -> None:
        names, now = self._names.index(), self._driver.now()
        replaced = self._read_names(names)
        self._update_jobs(now)
        for artifact, job in reversed(self._jobs.items()):
            is_turn = artifact in self._hints or now - job.since_s >= START_WITHIN_S
            if job.task is None and artifact not in self._fetched and is_turn:
                job.task = tasks.start(self._run(job, fetch))
        refusals = self._refusals(names)
        for artifact, reason in refusals.items():
            self._report(artifact, "failed", reason)
        for artifact in self._reported - self._jobs.keys() - refusals.keys():
            self._reported.remove(artifact)
            self._swarms.withdraw_report(layers_id(artifact))
        self._report_progress(now)
        await self._report_fetched(now)
        for artifact in replaced:
            await self._delete(artifact)

    def _read_names(self, names: NameIndex) -> set[ArtifactId]:
        """Take over the changed names. Returns the artifacts that they named before."""
        changed = names.changed_since(self._revision) if self._revision is not None else None
        self._revision = names.revision
        if changed is None:
            changed = [*self._records, *(record.reference for record in names.of_file(""))]
        before = set()
        for reference in filter(is_image_name, changed):
            if reference in self._records:
                before.add(self._records.pop(reference).artifact)
            record = names.named(reference)
            if record is not None and not record.name:
                self._records[reference] = record
        return before

    def _update_jobs(self, now: float) -> None:
        """Have a job for each image that is meant for this machine, the newest last."""
        now_s = clocks.unix_s()
        meant = (
            record
            for record in self._records.values()
            if is_meant(self._patterns, record.reference)
            and not is_too_old(record.published_s, now_s)
        )
        before, self._jobs = self._jobs, {}
        for record in reversed(heapq.nlargest(IMAGES_MAX, meant, key=rank)):
            job = before.pop(record.artifact, None) or self._jobs.get(record.artifact)
            job = job or _Job(record, now)
            self._jobs[record.artifact], job.record = job, record
        for job in before.values():
            if job.task is not None:
                job.task.cancel()

    def _refusals(self, names: NameIndex) -> dict[ArtifactId, str]:
        """Why names are not trusted, unless they were replaced since."""
        reasons = {}
        for reference, record in self._refused.items():
            known = names.get(reference)
            is_current = known is None or rank(known) < rank(record)
            if is_current and not is_withdrawn(record) and record.artifact not in self._jobs:
                refusal = self._trusting.trust.refusal(record)
                if refusal is not None:
                    reasons[record.artifact] = refusal.message
        return reasons

    async def _delete(self, artifact: ArtifactId) -> None:
        """Delete the file of a push that another one has replaced. That of a withdrawn name goes as
        any artifact does (strew.agent.artifacts.retention.retention)."""
        seen_s = self._driver.now()
        stored = await in_thread(self._store.find, artifact)
        if stored is not None and not self._names.index().was_withdrawn(artifact):
            # if it is still held, it goes when the disk is full
            await self._deleter.delete(stored, seen_s, "another image was pushed")

    # --- one image -------------------------------------------------------------------------------

    async def _run(self, job: _Job, fetch: FetchImage) -> None:
        """Fetch an image; after an outage, again."""
        artifact, reference = job.record.artifact, job.record.reference
        self._report(artifact, "fetching")
        for failures in count(1):
            try:
                parts = await self._attempt(job, fetch)
                break
            except StrewError as error:
                if str(error) != job.problem:
                    _log.warning("image not fetched", reference=reference, reason=str(error))
                job.problem = str(error)
                self._report(artifact, "failed", job.problem)
                if not isinstance(error, UnavailableError):
                    return
            await asyncio.sleep(RETRY.pause_s(failures))
        _log.info("image fetched", reference=reference)
        self._fetched[artifact] = _Fetched(parts)
        self._is_saved = False
        self._due.set()

    async def _attempt(self, job: _Job, fetch: FetchImage) -> list[ArtifactId]:
        prefetch = await self._prefetch_in(job.record)
        async with self._semaphore:
            job.attempt = ImageAttempt(job.record.reference, prefetch)
            try:
                return await fetch(job.attempt)
            finally:
                job.attempt = None

    async def _prefetch_in(self, record: Publication) -> Prefetch:
        """The content of the file that a name names, from the fleet. Raises StrewError."""
        await in_thread(self._trusting.require, record, clocks.unix_s())
        artifact, hint = record.artifact, self._hints.get(record.artifact)
        with await self._artifacts.secure(artifact):
            if not self._swarms.serves_all(artifact):
                manifest, holder = (hint.manifest, hint.holder) if hint else (b"", None)
                kind = HoldKind.REQUEST
                try:
                    with self._artifacts.want(
                        artifact, kind, manifest=manifest, holder=holder
                    ) as wish:
                        await asyncio.shield(wish.finished)
                except IntegrityError:
                    raise
                except StrewError as error:  # the machines that have it may come back
                    raise UnavailableError(error.message, hint=error.hint) from None
            body = await in_thread(self._store.read_range, artifact, 0, FILE_BYTES_MAX)
        return decoded(body, _decoder, "description of an image")

    # --- reports ---------------------------------------------------------------------------------

    def _report(
        self, artifact: ArtifactId, state: HoldingState, reason: str = "", steps: int = 0
    ) -> None:
        self._reported.add(artifact)
        self._driver.tell(StateChanged(layers_id(artifact), state, reason, steps, STEPS))

    def _report_progress(self, now: float) -> None:
        """Report the progress of the images that are being fetched. Each report is an announce, so
        a large fleet sends them less often."""
        gossip = self._driver.node.gossip if self._driver.node is not None else None
        every_s = PROGRESS_EVERY_S * max(1.0, spread_of(gossip.living if gossip else 0))
        if now - self._progress_s < every_s:
            return
        for artifact, job in self._jobs.items():
            if job.attempt is not None and job.attempt.ratio is not None:
                self._progress_s = now
                steps = int(job.attempt.ratio() * STEPS)
                self._report(artifact, "fetching", steps=min(max(1, steps), STEPS - 1))

    async def _report_fetched(self, now: float) -> None:
        """Save and report the images that were fetched, by what the cache has of them now."""
        fetched = {known: self._fetched[known] for known in self._jobs if known in self._fetched}
        if not fetched:
            return
        if not self._is_saved:
            self._is_saved = True
            self._fetched.update(fetched)  # so that these are forgotten last
            await in_thread(self._file.save, dict(self._fetched))
        usage = await in_thread(self._store.cache.usage)
        if usage != self._usage and now >= self._look_s:
            count = sum(len(image.parts) for image in fetched.values())
            self._usage, self._look_s = usage, now + count * CHECK_S_PER_PART
        else:
            fetched = {key: fetched[key] for key in fetched if not self._jobs[key].is_looked_at}
        for artifact, is_here in (await in_thread(self._are_here, fetched)).items():
            self._jobs[artifact].is_looked_at = True
            if is_here:
                self._report(artifact, "seeding", steps=STEPS)
            else:
                self._report(artifact, "failed", DELETED)

    def _are_here(self, fetched: Mapping[ArtifactId, _Fetched]) -> dict[ArtifactId, bool]:
        """Whether the store has all parts of each image. To be called in a thread."""
        parts = {part for image in fetched.values() for part in image.parts}
        stored = filter(None, map(self._store.find, parts))
        here = {part.artifact for part in stored if part.state == "complete"}
        return {artifact: here.issuperset(image.parts) for artifact, image in fetched.items()}
