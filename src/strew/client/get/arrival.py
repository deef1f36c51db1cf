"""Waits until this machine has what a name means, and holds it (strew.client.get.held_versions)."""

import asyncio
import math
import os
from collections.abc import Awaitable, Callable
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

from strew.api.client.client import NodeClient
from strew.api.formats.error_codes import error_kind
from strew.api.formats.places import signature_of
from strew.client.access import OUTAGE, Access
from strew.client.connection import Found
from strew.client.deadlines import Deadline, Reached
from strew.client.fleet.waiting import START_S, Retry, retrying
from strew.client.get.download_folder import store_folder_for, target_lock
from strew.client.get.get import getting_unless_recorded
from strew.client.get.held_versions import HeldVersion
from strew.client.get.request import Get
from strew.client.local_nodes import OnDisk, place_at
from strew.client.output.listener import Listener, TransferListener, TransferState
from strew.client.versions.finding import find_manifest, outage_of
from strew.client.versions.records import (
    is_downloaded,
    is_unchanged,
    remember_download,
    remember_name,
)
from strew.content.manifest import Manifest
from strew.content.reference import Reference
from strew.discovery.announce.patterns import follows, name_of
from strew.errors import InputChangedError, NotFoundError, UnavailableError
from strew.limits.backoff import Backoff
from strew.settings.settings import Settings
from strew.store.merge.rules import MergeRules
from strew.store.system.posix import as_disk_errors
from strew.store.target.mark import mark_at
from strew.tasks import in_thread

NAME_PAUSES = Backoff(0.05, 1.0)
"""The pauses between two questions to the tracker; a whole fleet may wait for the same name."""

NODE_PAUSE_S = 0.1


class Arrival(NamedTuple):
    """A version on this machine. `release` ends the hold. If the files could not be held, it raises
    InputChangedError if they were replaced meanwhile."""

    found: Found
    path: Path
    release: Callable[[], None]


async def published(
    find: Callable[[], Awaitable[tuple[Reference, Found]]],
    is_wanted: Callable[[Found], bool],
    *,
    outlasts_outages: bool,
) -> tuple[Reference, Found]:
    """Call `find` until it gives a version that is wanted."""

    async def wanted() -> tuple[Reference, Found]:
        reference, found = await find()
        if not is_wanted(found):
            raise NotFoundError(f"{found.shown} is not the version that is waited for")
        return reference, found

    errors = (NotFoundError, *OUTAGE) if outlasts_outages else (NotFoundError,)
    return await retrying(wanted, Retry(errors, math.inf, pauses=NAME_PAUSES))


async def arrival(
    reference: Reference, found: Found, settings: Settings, out: Listener, limit: Deadline
) -> Arrival:
    """Wait until a node of this machine has installed a version, or download it if none follows its
    name. Raises StrewError."""
    access = Access.of(settings, reference)
    settings = access.settings
    limit.reached = lambda: Reached(f"{found.shown} has not arrived")
    finding = partial(find_manifest, access, found)
    manifest = await retrying(finding, outage_of(settings.at, limit))
    held = HeldVersion(settings, name_of(found.reference), manifest)
    try:
        with as_disk_errors("keep a version at", held.root):
            await in_thread(held.hold)
            unheld = await _fill(held, found, manifest, access, out)
        if found.publication is not None:
            await in_thread(remember_name, settings.data, access.fleet, found.publication)
    except BaseException:
        await in_thread(held.release)
        raise
    await in_thread(held.delete_others)
    if unheld is None:
        return Arrival(found, held.root, held.release)
    await in_thread(held.release)
    return Arrival(found, Path(unheld.path), partial(_require_in_place, unheld, found))


async def _fill(
    held: HeldVersion, found: Found, manifest: Manifest, access: Access, out: Listener
) -> OnDisk | None:
    """Put a version at its held path. If the files of a node cannot be linked, they are not
    copied, as they may be too large for the data folder: their path is returned then."""
    settings = access.settings
    is_there = partial(is_downloaded, settings.data, manifest, held.root, may_read=True)
    if await in_thread(is_there):
        return None
    installed = await _at_follower(found, access, out)
    async with target_lock(store_folder_for(settings, held.stem, manifest.id), held.stem, out):
        if await in_thread(is_there):
            return None
        try:
            is_linked = installed is not None and await in_thread(_link, held, manifest, installed)
        except OSError as error:
            assert installed is not None
            out.warn(
                f"{found.shown} is not held, as {installed.path!r} cannot be linked: "
                f"{error.strerror} (set STREW_DATA to a folder on that disk, and run as its owner)"
            )
            return installed
        if not is_linked:
            await _download(held, found, settings, out)
        await in_thread(remember_download, settings.data, manifest, str(held.root))
    return None


def _link(held: HeldVersion, manifest: Manifest, installed: OnDisk) -> bool:
    """Link the installed files to the held path. Returns False if the files were edited or
    replaced. Raises OSError if they cannot be linked."""
    mark = mark_at(installed.path)
    if not _is_in_place(installed):  # the mark may be that of the next version
        return False
    if mark is None:
        raise PermissionError(0, "its mark cannot be read")
    is_intact = is_unchanged(manifest, installed.path, mark, may_read=True)
    return is_intact and held.link(installed.path, mark, may_copy=False)


async def _download(held: HeldVersion, found: Found, settings: Settings, out: Listener) -> None:
    output = str(held.working_copy)
    rules = MergeRules(deletes="all", reads_all=True, is_private=True)
    request = Get(reference=found.artifact, output=output, replace=True, rules=rules)
    async with getting_unless_recorded(request, settings, out):
        mark = await in_thread(mark_at, output)
        if mark is None or not await in_thread(held.link, output, mark, may_copy=True):
            raise InputChangedError(f"{output!r} was changed after its download", hint="try again")


def _is_in_place(installed: OnDisk) -> bool:
    with suppress(FileNotFoundError, NotADirectoryError):
        return signature_of(os.lstat(installed.path)) == installed.signature
    return False


def _require_in_place(installed: OnDisk, found: Found) -> None:
    with as_disk_errors("read", installed.path):
        is_in_place = _is_in_place(installed)
    if not is_in_place:
        raise InputChangedError(
            f"{found.shown} at {installed.path!r} was replaced while it was in use",
            hint="load the next version, or start the node with --layout releases",
        )


async def _at_follower(found: Found, access: Access, out: Listener) -> OnDisk | None:
    """Where a node of this machine that follows the name has installed it."""
    if not access.is_peer or found.publication is None:
        return None
    references = found.reference, found.publication.reference
    async with access.clients() as clients:
        for node, state in await access.snapshots(clients):
            if any(follows(state.follows, reference) for reference in references):
                with closing(out.progress()) as progress:
                    if (on_disk := await _installed(node, found, progress)) is not None:
                        return on_disk
    return None


async def _installed(node: NodeClient, found: Found, progress: TransferListener) -> OnDisk | None:
    """Wait until a node has installed a version, and return its path. None if the node does not
    install it where this process sees it: it has a newer version, does not begin, or is in a
    container."""
    size_bytes = found.publication.size_bytes if found.publication is not None else 0
    now = asyncio.get_running_loop().time
    until_s, is_over = now() + START_S, False
    while (on_disk := await place_at([node], found.artifact, "")) is None:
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
    return on_disk


async def _has_newer(node: NodeClient, found: Found) -> bool:
    """Whether a node that keeps one version of each file is to install a later one instead."""
    with suppress(NotFoundError, UnavailableError):
        deployment = (await node.node()).deployment
        if deployment is None or deployment.layout == "flat":
            return bool((await node.swarm(found.artifact)).newer)
    return False
