"""Lets a large file travel while `strew push` still cuts and hashes it.

For that time the file is uploaded as a provisional artifact. The ordinary upload follows, in which
the origin and the machines take over the bytes that they have, and verify them.

A provisional upload reuses nothing, so it is only for files of which the origin has no version.
"""

from __future__ import annotations

import asyncio
import stat
from contextlib import AsyncExitStack
from pathlib import Path

from strew.client.loading import without_collection
from strew.client.push.notice import UploadNotice
from strew.client.push.upload import is_elsewhere, publishing_process
from strew.errors import StrewError
from strew.logs import Logger
from strew.protocol.messages import Dial
from strew.settings.settings import Settings
from strew.store.ingest.scanning import KeptAttributes
from strew.store.system.cores import available_cores
from strew.store.system.room import allocated_bytes
from strew.tasks import in_thread

LARGE_BYTES = 2 << 30
"""The smallest file that gets a head start. Smaller files are hashed before a second swarm would
pay."""

SHARED_CORES_MIN = 4
"""The cores that a head start needs if the origin is on the same machine. Each process hashes those
bytes twice, so on two cores a push of 5 GiB took 15 % longer with it."""

RENEWAL_CHECK_S = 5.0

_log = Logger(__name__)


def single_file_bytes(path: Path) -> int:
    """The size of a file without its holes. It is 0 for anything else, and for a path that cannot
    be looked at, whose reading then fails with a better message."""
    try:
        status = path.stat()
    except OSError:
        return 0
    return min(status.st_size, allocated_bytes(status)) if stat.S_ISREG(status.st_mode) else 0


async def upload_unhashed(
    settings: Settings, notice: UploadNotice, path: Path, kept: KeptAttributes, folder: Path
) -> None:
    """Upload a file to the process of a notice until this is cancelled, with a store in `folder`.
    It ends at any error: the ordinary upload meets that too, and reports it."""
    origin = notice.client
    if available_cores() < SHARED_CORES_MIN and not await is_elsewhere(origin.address):
        return
    with without_collection():
        from strew.store.disk import DiskStore

    try:
        async with AsyncExitStack() as stack:
            store = DiskStore(folder)
            stack.push_async_callback(in_thread, store.close)
            manifest = await in_thread(store.offer_unhashed, path, kept)
            await notice.before_sending(manifest.id)
            agent = await stack.enter_async_context(publishing_process(settings, origin, store))
            agent.artifacts.serve(manifest, origin=False)
            await origin.upload(manifest, agent.address[1], notice.name)
            agent.driver.carry_out([Dial(*origin.address)])
            while True:
                if notice.is_due(manifest.size_bytes):
                    await notice.give(manifest)
                await asyncio.sleep(RENEWAL_CHECK_S)
    except StrewError as error:
        _log.warning("the upload waits until the file is hashed", reason=error.message)
