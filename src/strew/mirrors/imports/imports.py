"""Reads what is at an address into the store of this process: to be published, or for `strew get`.

Each request belongs to a job, and repeating it tells how far that is. Requests for an address that
is being read share one job, but each push looks up what is there now. The reading itself is a
content (strew.mirrors.engine.contents), which spreads meanwhile, and is not read again while it is
known to be the same.

A source that goes away during the reading is waited for, and for a patient caller also one that is
away from the start. The caller is told why.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple

from msgspec import structs

from strew.api.formats.mirror_values import PART_OF_MAX, ImportReport, ImportRequest
from strew.content.digest import ArtifactId
from strew.content.image import is_image_address
from strew.content.selection import Selection
from strew.errors import (
    DeniedError,
    InputChangedError,
    IntegrityError,
    StrewError,
    UnavailableError,
)
from strew.limits.bounded import BoundedMap
from strew.logs import Logger
from strew.mirrors.engine.content import Content, ContentStage
from strew.mirrors.engine.contents import Contents
from strew.mirrors.engine.originals import OUTAGE_S, AtRemote
from strew.mirrors.host import ContentHold, Host
from strew.mirrors.imports.stored_files import remember_files
from strew.mirrors.oci.prefetch import Prefetcher
from strew.mirrors.sources.addresses import Sources, lasting_part
from strew.mirrors.sources.login_policy import LoginPolicy
from strew.mirrors.sources.reading.remote import Remote
from strew.mirrors.sources.reading.retries import Outages, Patience, SourceRefused, retried
from strew.tasks import Tasks, in_thread

WAIT_S, PUBLISHER_WAIT_S = 1.0, 0.25
"""A request waits this long for news. Thousands of machines may ask for a model; one publishes."""

UNWANTED_S = 45.0
"""A job ends when nobody has asked for it for this long. Lower: a command that is started again
waits while all that was read is hashed again; higher: a source is read for nobody."""

JOBS_MAX = 256
"""Jobs that read at one time."""

CALLERS_MAX = 10_000

_WITHOUT_LOGINS = (
    "a token with a scope gets none of the logins that are named to that process: for a private "
    "source use a token without a scope, or download the files and push them"
)

_log = Logger(__name__)


class _What(NamedTuple):
    """What is read, how and for whom: requests that are alike in this share a job."""

    address: str
    sha256: str
    hf_cache: bool
    file_name: str
    selection: Selection
    reference: str
    """The name that the artifact is to get. Only with one are the credentials of this machine
    used."""
    policy: LoginPolicy
    is_direct: bool
    """See strew.api.formats.values.DIRECT."""
    only_for: str
    """The command that has this job to itself; empty if it is shared."""


@dataclass(eq=False)
class _Job:
    what: _What
    wanted_s: float
    """When the job was last asked for."""
    report: ImportReport = field(default_factory=ImportReport)
    content: Content | None = None
    """The content, while it is being read."""
    outages: Outages = field(default_factory=lambda: Outages(0.0))
    """The outages of the search for the files, and then those of the content."""
    changed: asyncio.Event = field(default_factory=asyncio.Event)

    @property
    def has_result(self) -> bool:
        return self.report.stage in ("done", "failed")

    def update(self, **fields: object) -> None:
        """Change the report, and wake the requests that wait if that is news."""
        before, self.report = self.report, structs.replace(self.report, **fields)
        if self.report != before:
            self.changed.set()
            self.changed = asyncio.Event()


@dataclass(slots=True)
class _Caller:
    """One command, with the report that it got last."""

    job: _Job
    report: ImportReport


class Imports:
    """Runs the jobs of one process. The caller closes it."""

    def __init__(
        self,
        host: Host,
        sources: Sources,
        prefetcher: Prefetcher,
        contents: Contents,
        policy: LoginPolicy,
    ) -> None:
        self._policy = policy
        self._host = host
        self._sources = sources
        self._prefetcher = prefetcher
        self._contents = contents
        self._callers: BoundedMap[str, _Caller] = BoundedMap(CALLERS_MAX)
        self._reading: dict[_What, _Job] = {}
        self._tasks = Tasks()

    async def close(self) -> None:
        """End all jobs."""
        await self._tasks.aclose()

    async def ask(
        self,
        request: ImportRequest,
        *,
        reference: str = "",
        has_scope: bool = False,
        is_direct: bool = False,
        is_patient: bool = False,
    ) -> ImportReport:
        """Begin a job, or tell how far it is. With `reference` the caller may publish under that
        name; if its token `has_scope`, it gets only what the source gives to everybody. Raises
        UnavailableError if too many jobs run, and UsageError for a bad pattern."""
        what = _What(
            request.address,
            request.sha256,
            request.hf_cache,
            request.file_name,
            Selection.of(request.include, request.exclude),
            reference,
            LoginPolicy.ANONYMOUS if has_scope else self._policy,
            is_direct,
            request.job if reference else "",  # the source may have changed since another job
        )
        caller = self._callers.get(request.job)
        if caller is None or caller.job.what != what:
            job = self._reading.get(what) or self._begin(what)
            caller = self._callers[request.job] = _Caller(job, ImportReport())
        job = caller.job
        job.wanted_s = self._host.now()
        if is_patient:
            job.outages.extend(UNWANTED_S)
        if not job.has_result and job.report == caller.report:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(PUBLISHER_WAIT_S if reference else WAIT_S):
                    await job.changed.wait()
        caller.report = job.report
        if job.has_result:
            return job.report
        report = structs.replace(job.report, outage=job.outages.reason)
        if job.content is None:
            return report
        provisional = job.content.provisional
        readers = tuple(provisional.reader_keys) if provisional is not None else ()
        return structs.replace(report, have_bytes=job.content.have_bytes, readers=readers)

    def _begin(self, what: _What) -> _Job:
        if len(self._reading) >= JOBS_MAX:
            raise UnavailableError("too many addresses are being read", hint="try again later")
        job = self._reading[what] = _Job(what, self._host.now())
        self._tasks.start(self._run(job))
        return job

    async def _run(self, job: _Job) -> None:
        """Do a job for as long as somebody wants it."""
        async with Tasks() as tasks:
            working = tasks.start(self._work(job))
            try:
                while not working.done():
                    left_s = job.wanted_s + UNWANTED_S - self._host.now()
                    if left_s <= 0:
                        break
                    await asyncio.wait({working}, timeout=left_s)
            finally:
                if not job.has_result:
                    self._fail(job, UnavailableError("the reading was given up", hint="try again"))

    async def _work(self, job: _Job) -> None:
        try:
            remote = await retried(partial(self._remote, job), Patience(1, 0.0, job.outages))
            with contextlib.ExitStack() as holds:
                async with contextlib.aclosing(remote):
                    artifact, is_new = await self._store(job, remote, holds)
                job.update(warnings=job.report.warnings + remote.warnings_of_reading)
                del remote  # it may list 500,000 files
                await self._offer(job, artifact, is_new=is_new)
        except StrewError as error:
            self._fail(job, error)
        except Exception:
            _log.error("cannot read an address: internal error", exc_info=True)
            self._fail(job, StrewError("internal error", hint="see its log"))

    async def _remote(self, job: _Job) -> Remote:
        """What is to be read. Of an image that is only its description."""
        what = job.what
        if what.reference and is_image_address(what.address):
            remote, prefetch = await self._prefetcher.remote(
                what.address, what.reference, what.file_name, what.policy
            )
            job.update(digest=prefetch.digest)
            return remote
        if what.address.startswith("hf://"):
            job.update(hub=self._sources.repositories.base)
        remote = await self._sources.remote(
            what.address,
            publishes=bool(what.reference),
            is_anonymous=what.policy is LoginPolicy.ANONYMOUS,
            sha256=what.sha256,
            file_name=what.file_name,
            hf_cache=what.hf_cache,
            selection=what.selection,
        )
        job.update(left_out=remote.left_out, warnings=remote.warnings)
        return await _named(remote, what.file_name)

    async def _store(
        self, job: _Job, remote: Remote, holds: contextlib.ExitStack
    ) -> tuple[ArtifactId, bool]:
        """The complete artifact, and whether it had to be read. It is held until `holds` ends."""
        hold, is_new = await self._read(job, remote)
        artifact, store = holds.enter_context(hold).artifact, self._host.store
        with contextlib.suppress(StrewError):  # then the next version reads these files again
            await in_thread(remember_files, store, artifact, remote)
        return artifact, is_new

    async def _read(self, job: _Job, remote: Remote) -> tuple[ContentHold, bool]:
        reference = job.what.reference
        key = hashlib.sha256(f"{remote.name}/{remote.mark}".encode()).hexdigest()
        part_of = "" if reference else job.what.address[:PART_OF_MAX]
        original = await in_thread(AtRemote, remote, key, _address_key(job.what), part_of)
        try:
            return await self._bring(job, original)
        except StrewError:
            if reference or not self._contents.has_failed_in_fleet(key):
                raise
        return await self._bring(job, original)  # other nodes have failed: this one reads it itself

    async def _bring(self, job: _Job, original: AtRemote) -> tuple[ContentHold, bool]:
        reference = job.what.reference
        earlier = await self._host.latest_version(reference) if reference else None
        with self._contents.open(original, publishes=bool(reference), earlier=earlier) as content:
            assert isinstance(content.original, AtRemote)
            job.content, job.outages = content, content.original.outages
            job.outages.extend(OUTAGE_S)  # it may have waited for an earlier command
            job.update(stage="reading", size_bytes=original.size_bytes or 0, provisional=None)
            try:
                await content.until(lambda: content.provisional or content.is_stored)
                if content.provisional is not None and not content.is_stored:
                    with contextlib.suppress(StrewError):  # the content says what that means
                        await content.provisional.joined()
                        job.update(provisional=content.provisional.artifact)
                return await self._host.hold(
                    await content.stored()
                ), content.stage is ContentStage.STORED
            finally:
                job.content = None

    async def _offer(self, job: _Job, artifact: ArtifactId, *, is_new: bool) -> None:
        """Be the origin of the result. For direct callers it stays in the cache, and this lasts
        until it is cancelled: a swarm that is not listed is closed when nobody holds it."""
        manifest = await in_thread(self._host.store.manifest, artifact)
        if job.what.is_direct:
            self._host.serve_from_cache(manifest)
        else:
            await self._host.serve_as_origin(manifest)
        self._end(
            job,
            stage="done",
            size_bytes=manifest.size_bytes,
            have_bytes=manifest.size_bytes,
            artifact=artifact,
            is_new=is_new,
        )
        if job.what.is_direct:
            await asyncio.Event().wait()

    def _fail(self, job: _Job, error: StrewError) -> None:
        if isinstance(error, SourceRefused):
            error = error.for_command()
        elif isinstance(error, IntegrityError) and job.what.address.startswith("http"):
            error = InputChangedError(error.message)  # the documented code of a wrong --digest
        hint = error.hint or ""
        if isinstance(error, DeniedError) and job.what.policy is LoginPolicy.ANONYMOUS:
            hint = "; ".join(filter(None, (hint, _WITHOUT_LOGINS)))
        if (
            isinstance(error, UnavailableError)
            and job.report.stage == "reading"
            and job.outages.reason
        ):
            hint = "; ".join(
                filter(None, (hint, "with --deadline, the source is waited for longer"))
            )
        self._end(job, stage="failed", code=error.code, reason=error.message, hint=hint)

    def _end(self, job: _Job, **result: object) -> None:
        if not job.has_result:
            del self._reading[job.what]
            job.update(provisional=None, **result)


def _address_key(what: _What) -> str:
    """A key that is the same for all versions of what a job reads. Each reading replaces the
    remnant of the last one with this key."""
    selection = what.selection
    facts = lasting_part(what.address), selection.include, selection.exclude, bool(what.reference)
    apart = "anonymous" if what.policy is LoginPolicy.ANONYMOUS else ""
    return hashlib.sha256(f"{facts!a}{apart}".encode()).hexdigest()


async def _named(remote: Remote, name: str) -> Remote:
    """The same content under a name, if one is given. It is closed after an error."""
    try:
        return await in_thread(remote.named, name or remote.name)
    except BaseException:
        await remote.aclose()
        raise
