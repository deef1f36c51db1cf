"""Lets a large file travel while `strew push` still cuts and hashes it.

For that time the file is uploaded as a provisional artifact. The ordinary upload follows, in which
the origin and the machines take over the bytes that they have, and verify them.

A provisional upload reuses nothing, so it is only for files of which the origin has no version.
"""

from __future__ import annotations

import asyncio
from pathlib import Path

from strew.api.client.client import NodeClient
from strew.client.loading import without_collection
from strew.client.push.notice import UploadNotice
from strew.client.push.upload import Uploaded, publishing_process
from strew.errors import StrewError
from strew.logs import Logger
from strew.protocol.messages import Dial
from strew.settings.settings import Settings
from strew.store.ingest.scanning import KeptAttributes
from strew.tasks import in_thread

LARGE_BYTES = 2 << 30
"""Smaller files are hashed before a second swarm would pay."""

RENEWAL_CHECK_S = 5.0

_log = Logger(__name__)


class HeadStart:
    """One provisional upload. `uploaded` is what it has sent, once it has ended."""

    def __init__(self, settings: Settings, client: NodeClient, notice: UploadNotice) -> None:
        self._settings = settings
        self._client = client
        self.notice = notice
        self.uploaded = Uploaded()

    async def run(self, path: Path, kept: KeptAttributes, folder: Path) -> None:
        """Upload a file until this is cancelled, with a store in `folder`. It ends at any error:
        the ordinary upload meets that too, and reports it."""
        try:
            await self._upload(path, kept, folder)
        except StrewError as error:
            _log.warning("the upload waits until the file is hashed", reason=error.message)

    async def _upload(self, path: Path, kept: KeptAttributes, folder: Path) -> None:
        with without_collection():
            from strew.store.disk import DiskStore

        client, notice, store = self._client, self.notice, DiskStore(folder)
        try:
            manifest = await in_thread(store.offer_unhashed, path, kept)
            await notice.before_sending(manifest.id)
            async with publishing_process(self._settings, client, store) as agent:
                agent.artifacts.serve(manifest, origin=False)
                await client.upload(manifest, agent.address[1], notice.name)
                agent.driver.carry_out([Dial(*client.address)])
                try:
                    while True:
                        if notice.is_due(manifest.size_bytes):
                            await notice.give(manifest)
                        await asyncio.sleep(RENEWAL_CHECK_S)
                finally:
                    sent = agent.swarms.traffic(manifest.id)
                    self.uploaded = Uploaded(
                        sent.get("sent_bytes", 0), sent.get("sent_saved_bytes", 0)
                    )
        finally:
            await in_thread(store.close)
