"""Waits until this machine has what a name means."""

import asyncio
from contextlib import closing, suppress
from pathlib import Path

from strew.api.client import NodeClient
from strew.api.problem import error_kind
from strew.client.connection import (
    Deadline,
    Found,
    Reached,
    connected,
    member_clients,
    resolve_trusted,
    trackers_of,
)
from strew.client.fleetkey import fleet_key
from strew.client.get import Get, getting
from strew.client.listener import Listener, TransferListener, TransferState
from strew.client.this_machine import place_at, snapshots
from strew.client.waiting import START_S, retrying
from strew.content.reference import Reference, parse_reference
from strew.discovery.announce.patterns import follows
from strew.errors import NotFoundError, UnavailableError
from strew.fleet import FleetKey
from strew.limits.backoff import Backoff
from strew.settings.settings import Settings

NAME_PAUSES = Backoff(0.05, 1.0)
"""Between two questions to the tracker; a whole fleet may wait for the same name."""

NODE_PAUSE_S = 0.1


async def arrival(text: str, settings: Settings, out: Listener, limit: Deadline) -> Path:
    """The path at which a node of this machine has installed it, once it is published. If none
    follows the name, it is downloaded into the data folder. Raises StrewError."""
    reference = parse_reference(text)
    key = fleet_key(settings, *trackers_of(settings, reference))
    limit.reached = lambda: Reached(f"{text} is not published")
    found = await _published(reference, settings, key)
    limit.reached = lambda: Reached(f"{found.shown} has not arrived")
    async with member_clients(settings, key) as clients:
        for node, state in await snapshots(clients, key):
            if found.reference and follows(state.follows, found.reference):
                with closing(out.progress()) as progress:
                    if (path := await _installed(node, found, key, progress)) is not None:
                        return path
    folder = settings.data_folder / "files" / (found.reference or found.artifact)
    request = Get(reference=text, output=f"{folder}/", replace=True, is_embedded=True)
    async with getting(request, settings, out) as got:
        return Path(got.outcome.path)


async def _published(reference: Reference, settings: Settings, key: FleetKey) -> Found:
    async with connected(settings, reference) as client:
        tries = 0
        with suppress(NotFoundError):  # a wrong address fails at once, a later outage does not
            return await resolve_trusted(client, reference, settings, key)
        while True:
            tries += 1
            await asyncio.sleep(NAME_PAUSES.pause_s(tries))
            with suppress(NotFoundError):
                return await retrying(lambda: resolve_trusted(client, reference, settings, key))


async def _installed(
    node: NodeClient, found: Found, key: FleetKey, progress: TransferListener
) -> Path | None:
    """None if the node does not install it where this process sees it: it has a newer version, does
    not begin, or is in a container."""
    size_bytes = found.publication.size_bytes if found.publication is not None else 0
    now = asyncio.get_running_loop().time
    until_s, is_over = now() + START_S, False
    while (place := await place_at([node], key, found.artifact, "")) is None:
        if is_over or now() > until_s:
            return None
        try:
            report = await node.transfer(found.artifact)
        except NotFoundError:
            is_over = await _has_newer(node, found)
        except UnavailableError:
            pass  # it may be restarting
        else:
            if report.stage == "failed" and report.code != NotFoundError.code:
                raise error_kind(report.code)(f"node {node.address}: {report.reason}")
            until_s, is_over = now() + START_S, report.stage in ("done", "failed")
            done_bytes = size_bytes * report.have_chunks // max(1, report.chunk_count)
            progress.update(found.shown, TransferState(done_bytes, size_bytes))
        await asyncio.sleep(NODE_PAUSE_S)
    progress.update(found.shown, TransferState(size_bytes, size_bytes))
    return Path(place.path)


async def _has_newer(node: NodeClient, found: Found) -> bool:
    """Whether a node that keeps one version of each file is to install a later one instead."""
    with suppress(NotFoundError, UnavailableError):
        deployment = (await node.node()).deployment
        if deployment is None or deployment.layout == "flat":
            return bool((await node.swarm(found.artifact)).newer)
    return False
