"""Keeps a slow disk of the tracker from delaying the fleet.

A name needs a whole copy on some disk. That is usually the tracker's. While the tracker still
flushes its copy, that of a machine which has downloaded by the notice is enough. The push then
publishes the name first, and waits for the tracker afterwards."""

import asyncio
from contextlib import closing

from strew.api.client.client import NodeClient
from strew.api.formats.values import TransferReport
from strew.client.fleet import waiting
from strew.client.output.listener import Listener, TransferState
from strew.client.push.notice import UploadNotice
from strew.content.digest import ArtifactId
from strew.content.manifest import Manifest
from strew.content.reference import Name
from strew.errors import NotFoundError, UnavailableError
from strew.limits.backoff import Backoff

ASK_EVERY_S = 0.1
"""How often the tracker is asked whether it would accept the name. A shorter flush costs no
request."""

PAUSES = Backoff(0.01, 0.1)

WRITING = "published, the origin writes its copy"


class FlushWatch:
    """Follows the reports of one upload."""

    def __init__(self, client: NodeClient, manifest: Manifest, notice: UploadNotice) -> None:
        self._client, self._manifest, self._notice = client, manifest, notice
        self._due_s: float | None = None
        self._has_manifest = False

    async def is_overtaken(self, report: TransferReport) -> bool:
        """Whether the origin only lacks its flush, and would accept the name all the same."""
        if report.stage != "finishing" or self._notice.given_s is None:
            return False
        now, manifest = asyncio.get_running_loop().time(), self._manifest
        self._due_s = self._due_s or now + ASK_EVERY_S
        if now < self._due_s:
            return False
        self._due_s = now + ASK_EVERY_S
        try:
            if not self._has_manifest:
                await self._client.put_manifest(manifest.id, manifest.raw)
                self._has_manifest = True
            await self._client.draft(self._notice.name, manifest.id)
        except UnavailableError:
            return False
        return True


async def is_flushed(
    tracker: NodeClient, artifact: ArtifactId, size_bytes: int, name: Name, out: Listener
) -> bool:
    """Wait for the end of a tracker's flush. Returns False if that has failed, or if the tracker
    has restarted."""
    reports = waiting.poll(lambda: tracker.transfer(artifact), lambda _: PAUSES, waiting.ONCE)
    row = TransferState(size_bytes, size_bytes, note=WRITING, stage="uploading")
    with closing(out.progress()) as progress:
        try:
            while (stage := (await anext(reports)).stage) == "finishing":
                progress.update(str(name), row)
        except NotFoundError:
            return False
    return stage == "done"
