"""Reads what is at an address into the store of this process: to be published, or for `strew get`.

Each request belongs to a job, and repeating it tells how far that is. Requests for an address that
is being read share one job. The reading itself is a content (strew.mirrors.engine.contents), which
spreads meanwhile, and is not read again while it is the same.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import NamedTuple

import msgspec
from aiohttp import web
from msgspec import structs

from strew.agent.artifacts.transfer import Transfer
from strew.agent.process import Process
from strew.api.bodies import body_of
from strew.api.gate import Handler, named_in
from strew.api.mirror_values import PART_OF_MAX, ImportReport, ImportRequest
from strew.api.responses import json_response
from strew.api.values import DIRECT
from strew.content.bitfield import Bitfield
from strew.content.digest import ArtifactId
from strew.content.manifest import Manifest
from strew.discovery.announce.patterns import name_of
from strew.discovery.announce.protocol import CONTROL_BODY_BYTES_MAX, decoded
from strew.errors import (
    DeniedError,
    InputChangedError,
    IntegrityError,
    StrewError,
    UnavailableError,
    UsageError,
)
from strew.limits.bounded import BoundedMap
from strew.logs import Logger
from strew.mirrors.compat import imports as released_imports
from strew.mirrors.engine.content import Content
from strew.mirrors.engine.contents import Contents
from strew.mirrors.engine.external import AtRemote
from strew.mirrors.imports.stored_files import remember_files
from strew.mirrors.oci.prefetch import Prefetcher
from strew.mirrors.sources.addresses import Sources
from strew.mirrors.sources.remote import Remote
from strew.mirrors.sources.retries import SourceRefused
from strew.protocol.prefetches import is_image_address
from strew.protocol.publication import is_withdrawn

WAIT_S, PUBLISHER_WAIT_S = 1.0, 0.25
"""A request waits so long for news. Thousands of machines may ask for a model; one publishes."""

UNWANTED_S = 45.0
"""A job ends when nobody has asked for it for so long. Lower: a command that is started again
begins at the first byte; higher: a source is read for nobody."""

JOBS_MAX = 256
"""Jobs that read at one time."""

CALLERS_MAX = 10_000

_log = Logger(__name__)


class _What(NamedTuple):
    """What is read, how and for whom: requests that are alike in this share a job."""

    address: str
    sha256: str
    hf_cache: bool
    file_name: str
    reference: str
    """The name that it is to get. Only with one are the credentials of this machine used."""
    is_direct: bool
    """See strew.api.values.DIRECT."""


@dataclass(eq=False)
class _Job:
    what: _What
    wanted_s: float
    """When it was last asked for."""
    report: ImportReport = field(default_factory=ImportReport)
    content: Content | None = None
    """While it is being read."""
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
    """The jobs of one process."""

    def __init__(
        self, process: Process, sources: Sources, prefetcher: Prefetcher, contents: Contents
    ) -> None:
        self._process = process
        self._sources = sources
        self._prefetcher = prefetcher
        self._contents = contents
        self._callers: BoundedMap[str, _Caller] = BoundedMap(CALLERS_MAX)
        self._reading: dict[_What, _Job] = {}
        self._tasks: set[asyncio.Task[None]] = set()

    def open(self) -> None:
        """Take over what an earlier release left. To be called in a thread."""
        released_imports.take_over(self._process.store, self._process.settings.data_folder)

    async def close(self) -> None:
        """End all jobs."""
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    async def ask(
        self, request: ImportRequest, *, reference: str = "", is_direct: bool = False
    ) -> ImportReport:
        """Begin a job, or tell how far it is. With `reference` the caller may publish under that
        name. UnavailableError."""
        what = _What(
            *(request.address, request.sha256, request.hf_cache, request.file_name),
            *(reference, is_direct),
        )
        caller = self._callers.get(request.job)
        if caller is None or caller.job.what != what:
            job = self._reading.get(what) or self._begin(what)
            caller = self._callers[request.job] = _Caller(job, ImportReport())
        job = caller.job
        job.wanted_s = self._process.now()
        if not job.has_result and job.report == caller.report:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(PUBLISHER_WAIT_S if reference else WAIT_S):
                    await job.changed.wait()
        caller.report = job.report
        if job.content is None:
            return job.report
        readers = tuple(job.content.reader_keys)
        return structs.replace(job.report, have_bytes=job.content.have_bytes, readers=readers)

    def _begin(self, what: _What) -> _Job:
        if len(self._reading) >= JOBS_MAX:
            raise UnavailableError("too many addresses are being read", hint="try again later")
        job = self._reading[what] = _Job(what, self._process.now())
        task = asyncio.create_task(self._run(job))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return job

    async def _run(self, job: _Job) -> None:
        """Do a job for as long as somebody wants it."""
        working = asyncio.create_task(self._work(job))
        try:
            while not working.done():
                left_s = job.wanted_s + UNWANTED_S - self._process.now()
                if left_s <= 0:
                    break
                await asyncio.wait({working}, timeout=left_s)
        finally:
            if not job.has_result:
                self._fail(job, UnavailableError("the reading was given up", hint="try again"))
            working.cancel()
            await asyncio.wait({working})

    async def _work(self, job: _Job) -> None:
        try:
            remote = await self._remote(job)
            with contextlib.ExitStack() as protected:
                async with contextlib.aclosing(remote):
                    artifact, is_new = await self._store(job, remote, protected)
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
                what.address, what.reference, what.file_name
            )
            job.update(digest=prefetch.digest)
            return remote
        remote = await self._sources.remote(
            what.address, publishes=bool(what.reference), sha256=what.sha256, hf_cache=what.hf_cache
        )
        return await _named(remote, what.file_name)

    async def _store(
        self, job: _Job, remote: Remote, protected: contextlib.ExitStack
    ) -> tuple[ArtifactId, bool]:
        """The complete artifact, and whether it had to be read. It is not deleted for space until
        `protected` ends."""
        what, store = job.what, self._process.store
        artifact = await asyncio.to_thread(
            released_imports.find, store, what.address, remote, hf_cache=what.hf_cache
        )
        is_new = False
        if artifact is None:
            artifact, is_new = await self._read(job, remote)
        protected.enter_context(self._process.swarms.use(artifact))
        with contextlib.suppress(StrewError):  # then the next version reads these files again
            await asyncio.to_thread(remember_files, store, artifact, remote)
        return artifact, is_new

    async def _read(self, job: _Job, remote: Remote) -> tuple[ArtifactId, bool]:
        reference = job.what.reference
        key = hashlib.sha256(f"{remote.name}/{remote.mark}".encode()).hexdigest()
        part_of = "" if reference else job.what.address[:PART_OF_MAX]
        outside = await asyncio.to_thread(AtRemote, remote, key, part_of)
        try:
            return await self._bring(job, outside)
        except StrewError:
            if reference or not self._contents.has_failed_in_fleet(key):
                raise
        return await self._bring(job, outside)  # other nodes have failed: this one reads it itself

    async def _bring(self, job: _Job, outside: AtRemote) -> tuple[ArtifactId, bool]:
        reference = job.what.reference
        earlier = await self._earlier(reference) if reference else None
        with self._contents.open(outside, publishes=bool(reference), earlier=earlier) as content:
            job.content = content
            job.update(stage="reading", size_bytes=outside.size_bytes or 0, provisional=None)
            try:
                await content.until(lambda: content.provisional or content.is_stored)
                if isinstance(content.holder, Transfer) and not content.is_stored:
                    with contextlib.suppress(StrewError):  # the content says what that means
                        await content.holder.joined()
                        job.update(provisional=content.provisional)
                return await content.stored(), content.is_new
            finally:
                job.content = None

    async def _earlier(self, reference: str) -> Manifest | None:
        """The version that machines have if they follow this name, as far as it is held here."""
        records = self._process.names.index().of_name(name_of(reference))
        latest = max(
            (record for record in records if not is_withdrawn(record)),
            key=lambda record: (record.reference == reference, record.version),
            default=None,
        )
        if latest is not None:
            with contextlib.suppress(StrewError):
                return await asyncio.to_thread(self._process.store.manifest, latest.artifact)
        return None

    async def _offer(self, job: _Job, artifact: ArtifactId, *, is_new: bool) -> None:
        """Be the origin of the result. For direct callers it stays in the cache, and this lasts
        until it is cancelled: a swarm that is not listed is closed when nobody uses it."""
        swarms = self._process.swarms
        manifest = await asyncio.to_thread(self._process.store.manifest, artifact)
        if not job.what.is_direct:
            await self._process.retention.pushed(artifact)
            if not swarms.serves_all(artifact):
                swarms.seed(manifest, origin=True)
        elif artifact not in swarms:
            swarms.open(manifest, Bitfield.full(manifest.chunk_count), origin=True, listed=False)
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
            error = InputChangedError(error.message)  # the released code of a wrong --digest
        self._end(job, stage="failed", code=error.code, reason=error.message, hint=error.hint or "")

    def _end(self, job: _Job, **result: object) -> None:
        if not job.has_result:
            del self._reading[job.what]
            job.update(provisional=None, **result)


class ImportHandlers:
    """The routes. `imports` gives those of the running process."""

    def __init__(self, imports: Callable[[], Imports]) -> None:
        self._imports = imports

    def handlers(self) -> dict[str, Handler]:
        """By op of strew.security.access.routes."""
        return {"import": self._import, "import-model": self._import_model}

    async def _import(self, request: web.Request) -> web.Response:
        reference = named_in(request)  # which the gate compares with the caller's token
        if reference is None:
            raise UsageError("the request does not say under which name it is to be published")
        wanted = await _request_in(request)
        return json_response(await self._imports().ask(wanted, reference=reference))

    async def _import_model(self, request: web.Request) -> web.Response:
        """For a caller that may not publish: what a hub gives to everybody."""
        wanted = await _request_in(request)
        if not wanted.address.startswith("hf://"):
            raise DeniedError("only models of the hub can be read without the right to publish")
        return json_response(await self._imports().ask(wanted, is_direct=DIRECT in request.query))


async def _named(remote: Remote, name: str) -> Remote:
    """The same content under a name, if one is given. It is closed after an error."""
    try:
        return await asyncio.to_thread(remote.named, name or remote.name)
    except BaseException:
        await remote.aclose()
        raise


async def _request_in(request: web.Request) -> ImportRequest:
    return decoded(await body_of(request, CONTROL_BODY_BYTES_MAX), _decoder, "import")


_decoder = msgspec.json.Decoder(ImportRequest)
