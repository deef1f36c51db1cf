"""The procedures around a download, of which each caller chooses one."""

from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Final

import msgspec

from strew.client.access import Access
from strew.client.connection import Found
from strew.client.get.download import Job, download, download_locked, locked
from strew.client.get.downloaded import Downloaded
from strew.client.output.listener import Listener
from strew.client.versions.finding import find_manifest, find_version
from strew.client.versions.records import installed_path, is_downloaded
from strew.content.manifest import Manifest
from strew.content.reference import Reference
from strew.errors import IntegrityError, UnavailableError
from strew.tasks import in_thread


class Procedure:
    """Downloads from this machine's node for as long as that sends, and else from others."""

    async def find(self, access: Access, reference: Reference) -> tuple[Found, Manifest]:
        """Find a published version and its manifest. Raises StrewError."""
        found = await find_version(access, reference)
        return found, await find_manifest(access, found)

    async def run(self, job: Job, out: Listener, running: AsyncExitStack) -> Downloaded:
        """Carry out a job. Its engine runs until the stack is closed. Raises as `download` does."""
        if (own := await job.method.from_own_node()) is not None:
            try:
                return await running.enter_async_context(
                    self._attempt(msgspec.structs.replace(job, method=own), out)
                )
            except (UnavailableError, IntegrityError):
                node, shown = own.access.sources[0], own.found.shown
                out.note(f"the node at {node} does not send {shown}: downloading from others")
        return await running.enter_async_context(self._attempt(job, out))

    def _attempt(self, job: Job, out: Listener) -> AbstractAsyncContextManager[Downloaded]:
        return download(job, out)


class _UnlessRecorded(Procedure):
    """Takes the unchanged files of an earlier download without reading them."""

    async def run(self, job: Job, out: Listener, running: AsyncExitStack) -> Downloaded:
        return await _recorded(job) or await super().run(job, out, running)

    @asynccontextmanager
    async def _attempt(self, job: Job, out: Listener) -> AsyncIterator[Downloaded]:
        async with locked(job, out) as ready:
            if outcome := await _recorded(job):  # by the process that had the lock
                yield outcome
            else:
                async with download_locked(ready, out) as outcome:
                    yield outcome


class _AndServe(Procedure):
    """Serves the artifact after the download. So it needs a certificate, verifies all files, and
    joins the swarm even if this machine's node has the artifact."""

    async def find(self, access: Access, reference: Reference) -> tuple[Found, Manifest]:
        await access.require_peer("to serve others")
        return await super().find(access, reference)

    async def run(self, job: Job, out: Listener, running: AsyncExitStack) -> Downloaded:
        ready = await running.enter_async_context(locked(job, out))
        outcome = await running.enter_async_context(download_locked(ready, out))
        ready.lock.end()
        return outcome


DOWNLOAD: Final = Procedure()
UNLESS_RECORDED: Final = _UnlessRecorded()
AND_SERVE: Final = _AndServe()


async def _recorded(job: Job) -> Downloaded | None:
    method = job.method
    if job.rules.owners != "none":  # the record does not tell whether they were given
        return None
    data = method.access.settings.data
    outcome = await recorded_at(job.target, method.manifest, data, is_private=job.rules.is_private)
    artifact = method.published(method.manifest).id
    return msgspec.structs.replace(outcome, artifact=artifact) if outcome else None


async def recorded_at(
    target: Path | None, manifest: Manifest, data: Path | None, *, is_private: bool = False
) -> Downloaded | None:
    """Return the result of an earlier download whose files are unchanged."""
    if target is None or not await in_thread(
        is_downloaded, data, manifest, target, may_read=is_private
    ):
        return None
    return Downloaded.already_at(installed_path(target), manifest)
