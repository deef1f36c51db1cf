"""Downloads for those who have a token for reading, but not the fleet key.

They cannot take part in a swarm. The process that made the token resolves the name, and gives the
token of the artifact's files, which all nodes accept. The chunks then come over HTTP, and the store
compares each with its digest.
"""

import secrets
from contextlib import AsyncExitStack, closing
from functools import partial

from strew import clocks
from strew.client.chunk_sources import Supply, chunk_sources, for_each
from strew.client.connection import (
    Found,
    connected,
    open_trust,
    resolve_download,
)
from strew.client.download import Downloaded, Job
from strew.client.listener import Listener, TransferState
from strew.content.manifest import Manifest
from strew.content.reference import Reference
from strew.fleet import SECRET_BYTES, FleetKey
from strew.settings.settings import Settings
from strew.store.disk import DiskStore
from strew.tasks import in_thread, stoppable


async def locate(settings: Settings, wanted: Reference) -> tuple[Found, Manifest]:
    """Resolve a reference, and get its manifest. Without a trusted key in the settings, the process
    that made the token is believed: signatures of members cannot be checked without the fleet key.
    Raises StrewError if that process or the signature is not accepted."""
    of_no_fleet = FleetKey(secrets.token_bytes(SECRET_BYTES))
    async with connected(settings, wanted, by_token=True) as client:
        with open_trust(settings, of_no_fleet) as trusting:
            checks = trusting if trusting.trust.anchors else None
            found = await resolve_download(client, wanted, checks)
        return found, await in_thread(Manifest.parse, await client.manifest(found.artifact))


async def download_by_token(job: Job, store: DiskStore, out: Listener) -> Downloaded:
    """Download and install an artifact. Raises DeniedError if the token does not open its files,
    UnavailableError if no node sends them, and IntegrityError if they send only wrong chunks."""
    manifest, artifact, began_s = job.manifest, job.manifest.id, clocks.monotonic_s()
    async with AsyncExitStack() as stack:
        supply: Supply
        if job.excerpt is not None:
            supply = job.excerpt
        else:
            supply = await stack.enter_async_context(chunk_sources(job))
        await in_thread(store.begin, manifest, job.target)
        await stoppable(lambda step: store.reuse(artifact, lambda _index: step()))
        have = await in_thread(store.bitfield, artifact)
        missing = list(have.missing())
        have_bytes = manifest.size_bytes - sum(map(manifest.length, missing))
        progress = stack.enter_context(closing(out.progress()))

        async def copy(index: int) -> None:
            nonlocal have_bytes
            await supply.read(index, partial(store.put, artifact, index))
            have_bytes += manifest.length(index)
            progress.update(job.shown, TransferState(have_bytes, manifest.size_bytes))

        await for_each(iter(missing), copy)
    path = await in_thread(store.finish, artifact)
    fetched_bytes = min(supply.fetched_bytes, manifest.size_bytes)
    return Downloaded(
        artifact=artifact,
        path=str(path),
        size_bytes=manifest.size_bytes,
        fetched_bytes=fetched_bytes,
        reused_bytes=manifest.size_bytes - fetched_bytes,
        seconds=clocks.monotonic_s() - began_s,
        from_origin_ratio=supply.origin_bytes / max(1, supply.fetched_bytes),
        notes=store.notes(artifact),
    )
