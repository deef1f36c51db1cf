"""How each kind of source reaches a tracker. Each is a `Deliver` once it has its arguments."""

import secrets
from collections.abc import AsyncIterator
from contextlib import aclosing, asynccontextmanager, closing
from functools import partial

from strew.api.client.client import NodeClient
from strew.api.client.failover import bound
from strew.api.formats.values import PriorityRequest
from strew.client.deadlines import Deadline
from strew.client.fleet.waiting import retrying
from strew.client.machine.temp_folder import size_of_input, temporary_folder
from strew.client.output.listener import Listener
from strew.client.push.destination import PushDestination, check_name
from strew.client.push.growing_upload import upload_growing
from strew.client.push.known_digests import known_digests
from strew.client.push.last_push import LastPush, last_push
from strew.client.push.local_input import (
    LocalInput,
    ingested,
    source_store,
    spool_input,
    without_own_folders,
)
from strew.client.push.notice import UploadNotice
from strew.client.push.request import Push
from strew.client.push.tracker_steps import Deliver, Delivered
from strew.client.push.unfinished import require_not_shorter
from strew.client.push.upload import PublishingNode, is_intact_at, upload
from strew.client.remote_sources import Import
from strew.content.digest import ArtifactId
from strew.content.image import Image
from strew.content.reference import Name
from strew.errors import NotFoundError
from strew.security.trust.signing import Signatory
from strew.settings.settings import Settings
from strew.store.system.textfile import expanded
from strew.tasks import in_detached_thread


async def deliver_stored(
    artifact: ArtifactId, out: Listener, tracker: NodeClient, notice: UploadNotice
) -> Delivered:
    """Check an artifact that the tracker knows already. Copies on other machines are enough. Raises
    NotFoundError if its files were deleted everywhere."""
    known = await tracker.artifact(artifact)
    if not await is_intact_at(tracker, known.artifact, known.size_bytes, notice.name, out):
        if (await tracker.artifact(artifact)).is_gone:
            raise NotFoundError(
                f"{known.artifact} has no name, and no machine has its files", hint="push the files"
            )
        out.warn(
            f"origin {tracker.address} has no intact copy of {known.artifact}: {notice.name} "
            "depends on the copies of other machines (push the files to give the origin a copy)"
        )
    return Delivered(known.artifact, await tracker.manifest(known.artifact), 0, is_by_id=True)


async def deliver_address(
    address: str,
    request: Push,
    signatory: Signatory | None,
    limit: Deadline,
    out: Listener,
    tracker: NodeClient,
    notice: UploadNotice,
) -> Delivered:
    """Have the tracker read the artifact from an address, and spread it meanwhile."""
    await check_name(tracker, notice.name, signatory)
    read = Import(
        tracker,
        address,
        name=notice.name,
        sha256=request.sha256,
        hf_cache=request.hf_cache,
        file_name=request.file_name or "",
        selection=request.kept.selection,
        is_patient=limit.within_s is not None,
        out=out,
    )
    limit.reached = read.reached
    with closing(out.progress()) as progress:
        while (artifact := read.artifact) is None:
            await read.poll(progress)
            is_due = read.report.provisional and notice.is_due(read.report.size_bytes)
            if is_due and (manifest := await read.provisional()) is not None:
                await notice.give(manifest)
    read.warn(out)
    new_bytes = read.report.size_bytes if read.report.is_new else 0
    return Delivered(artifact, await tracker.manifest(artifact), new_bytes)


class ImageSource:
    """Has the tracker describe a container image, whose layers the mirrors fetch by themselves."""

    def __init__(
        self, image: Image, second_name: Name | None, to: PushDestination, limit: Deadline
    ) -> None:
        self._image = image
        self._second_name = second_name
        self._to = to
        self._limit = limit
        self._push_id = secrets.token_hex(16)
        self.digest = ""
        """The digest of the image, once the tracker has described it."""

    async def __call__(self, tracker: NodeClient, notice: UploadNotice) -> Delivered:
        for name in filter(None, (notice.name, self._second_name)):
            await check_name(tracker, name, self._to.signatory)
        read = Import(
            tracker,
            f"oci://{self._image}",
            name=notice.name,
            file_name=self._push_id,
            is_patient=self._limit.within_s is not None,
            out=self._to.out,
        )
        artifact, self.digest = await read.finish(), read.report.digest
        return Delivered(artifact, await tracker.manifest(artifact), 0)


@asynccontextmanager
async def local_source(
    request: Push, settings: Settings, to: PushDestination
) -> AsyncIterator[Deliver]:
    """Read a path or standard input, which can be uploaded while the context is open."""
    tracker, name, signatory, out = to.tracker, to.name, to.signatory, to.out
    await retrying(partial(check_name, tracker, name, signatory), *to.restarts())
    source = request.source
    need_bytes = 0 if isinstance(source, str) else request.size_bytes or size_of_input(source)
    with temporary_folder(settings.data, need_bytes, settings.keep_free) as folder:
        if isinstance(source, str):
            path = expanded(source)
            known = await in_detached_thread(
                partial(known_digests, settings, path, reads_all=False)
            )
        else:
            path, known = folder / "input" / name.name.rpartition("/")[2], None
            await spool_input(source, path, request, settings)
        kept = await in_detached_thread(without_own_folders, request.kept, settings)
        priority = PriorityRequest(request.background, settings.pack)
        notice = UploadNotice(bound(tracker), name, signatory, priority)
        async with (
            source_store(folder / "store") as store,
            aclosing(PublishingNode(settings, store)) as node,
        ):
            # patches against a given base are worth more than an early start
            early = partial(upload_growing, node, notice, to) if request.base is None else None
            async with ingested(path, store, out, kept, known=known, meanwhile=early) as ingest:
                if ingest.unfinished:
                    require = partial(require_not_shorter, tracker, name, ingest)
                    await retrying(require, *to.restarts())
                async with last_push(settings, name.name, ingest, request, kept) as last:
                    yield partial(_deliver_local, node, ingest, last, notice.given_s, out)


async def _deliver_local(
    node: PublishingNode,
    source: LocalInput,
    last: LastPush,
    begun_s: float | None,
    out: Listener,
    tracker: NodeClient,
    notice: UploadNotice,
) -> Delivered:
    """Upload the artifact from this machine. `begun_s` is when it began to travel while it was
    read, by the event loop's clock."""
    uploaded = await upload(node, tracker, source, out, notice, last)
    notice.given_s = begun_s or notice.given_s
    return Delivered(source.manifest.id, source.manifest.raw, **uploaded._asdict())
