"""Finds an artifact and the path for it, and downloads it there."""

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from functools import partial
from typing import Any, NamedTuple

from strew.client.access import Access
from strew.client.chunks.reader import FETCHING_S, chunk_reader
from strew.client.connection import Found, may_restart
from strew.client.deadlines import Deadline
from strew.client.fleet.patience import no_answer
from strew.client.fleet.waiting import RESTART_S, retrying
from strew.client.get.download import Job
from strew.client.get.downloaded import Downloaded
from strew.client.get.http_method import HttpMethod
from strew.client.get.method import DownloadMethod
from strew.client.get.procedures import UNLESS_RECORDED, recorded_at
from strew.client.get.request import Get, target_for
from strew.client.machine.state_folder import short_digest
from strew.client.output.listener import Listener
from strew.client.tickets.ticket import parse_ticket
from strew.client.versions.finding import outage_of
from strew.client.versions.records import remember_name, remembered_manifest
from strew.content.manifest import Manifest
from strew.content.reference import Link, Name, is_ticket, parse_reference
from strew.content.selection import EVERYTHING
from strew.errors import UsageError
from strew.settings.settings import Settings
from strew.store.merge.rules import MergeRules, failure_of
from strew.store.merge.target_paths import without_new_folders
from strew.store.system.textfile import expanded
from strew.tasks import in_thread

_Finder = Callable[[Get, Settings, Listener, AsyncExitStack], Awaitable[DownloadMethod[Any]]]
"""Finds what one kind of reference names. The stack keeps its connections open."""


class Got(NamedTuple):
    """A download that has ended. `shown` names it in messages; `reference` is its NAME:TAG, if it
    has one."""

    outcome: Downloaded
    shown: str
    reference: str = ""

    def facts(self) -> dict[str, Any]:
        """The fields for --json."""
        return {"reference": self.reference, **self.outcome.facts()}


@asynccontextmanager
async def getting(request: Get, settings: Settings, out: Listener) -> AsyncIterator[Got]:
    """Download; other nodes are served while the context is open. Raises StrewError."""
    find = _finder_for(request)
    async with AsyncExitStack() as running:
        running.enter_context(without_new_folders(expanded(request.output or ".")))
        method = await find(request, settings, out, running)
        if path := method.source_at_target:
            yield Got(Downloaded.already_at(path, method.manifest), method.found.shown)
        else:
            got = await running.enter_async_context(getting_by(method, request, out))
            if failure := got.outcome.merged.failure:
                for note in got.outcome.notes:
                    out.warn(note)
                raise failure_of(failure)
            yield got


@asynccontextmanager
async def getting_patiently(
    request: Get, settings: Settings, out: Listener, limit: Deadline | None = None
) -> AsyncIterator[Got]:
    """Like `getting`, but outlast an outage of the tracker."""
    request = replace(request, has_deadline=limit is not None and limit.within_s is not None)
    async with AsyncExitStack() as running:
        yield await retrying(
            lambda: running.enter_async_context(getting(request, settings, out)),
            outage_of(settings.at, limit),
        )


@asynccontextmanager
async def getting_unless_recorded(
    request: Get, settings: Settings, out: Listener, limit: Deadline | None = None
) -> AsyncIterator[Got]:
    """Like `getting_patiently`, but take the unchanged files of an earlier download unread."""
    request = replace(request, procedure=UNLESS_RECORDED)
    with without_new_folders(expanded(request.output or ".")):
        if got := await _recorded_for_ticket(request, settings):
            yield got
        else:
            async with getting_patiently(request, settings, out, limit) as got:
                yield got


@asynccontextmanager
async def getting_by(
    method: DownloadMethod[Any], request: Get, out: Listener
) -> AsyncIterator[Got]:
    """Like `getting`, for what was found already."""
    found, access = method.found, method.access
    async with AsyncExitStack() as running:
        running.enter_context(without_new_folders(expanded(request.output or ".")))
        target, rules = target_for(request, method.manifest), _rules_for(request, found)
        if selection := method.left_to_select(request.selection):
            from strew.client.get.excerpts import narrowed

            method = await running.enter_async_context(narrowed(method, selection, out))
        job = Job(method=method, target=target, rules=rules, bookkeeping=request.bookkeeping)
        if rules.is_dry_run:
            from strew.client.get.dry_run import dry_run

            outcome = await dry_run(job)
        else:
            outcome = await request.procedure.run(job, out, running)
            if (publication := found.publication) is not None:
                await in_thread(remember_name, access.settings.data, access.fleet, publication)
        yield Got(outcome, found.shown, found.reference if found.publication else "")


def _finder_for(request: Get) -> _Finder:
    """Choose the finder by the syntax of the reference, and import only that one."""
    if request.is_model:
        from strew.client.get.model_method import find_model

        return find_model
    if request.hf_cache:
        raise UsageError("--hf-cache is for models: strew get hf://org/model --hf-cache")
    if is_ticket(request.reference):
        from strew.client.get.ticket_method import find_shared

        return find_shared
    return _find_published


async def _find_published(
    request: Get, settings: Settings, out: Listener, running: AsyncExitStack
) -> DownloadMethod[Any]:
    """Find a name or an id. Raises ConfigurationError if the token is not enough."""
    reference = parse_reference(request.reference)
    access = replace(Access.of(settings, reference), sources=request.sources, keeper=running)
    find = partial(request.procedure.find, access, reference)
    is_name = isinstance(reference, Name | Link)
    if request.waits_for_restart and is_name and any(map(may_restart, access.settings.at)):
        find = partial(retrying, find, no_answer(out, RESTART_S))
    found, manifest = await find()
    return await running.enter_async_context(method_for(access, found, manifest))


@asynccontextmanager
async def method_for(
    access: Access, found: Found, manifest: Manifest, *, intact_copy_within_s: float = FETCHING_S
) -> AsyncIterator[DownloadMethod[Any]]:
    """Open the method for a published artifact: its swarm, or HTTP without a certificate."""
    if not access.is_peer:
        async with chunk_reader(access, found, manifest) as reader:
            yield HttpMethod(access=access, found=found, manifest=manifest, supply=reader)
    else:
        from strew.client.get.swarm_methods import SwarmMethod

        yield SwarmMethod(
            access=access, found=found, manifest=manifest, intact_copy_within_s=intact_copy_within_s
        )


async def _recorded_for_ticket(request: Get, settings: Settings) -> Got | None:
    """Return the result if the target has the artifact of a ticket, without asking the sharer. It
    may have gone by the time the last rank of a job asks."""
    if not is_ticket(request.reference) or request.selection or request.hf_cache:
        return None
    artifact = parse_ticket(request.reference).artifact
    if (raw := await in_thread(remembered_manifest, settings.data, artifact)) is None:
        return None
    manifest = await in_thread(Manifest.parse, raw)
    target = target_for(request, manifest)
    outcome = await recorded_at(target, manifest, settings.data)
    return Got(outcome, manifest.name) if outcome is not None else None


def _rules_for(request: Get, found: Found) -> MergeRules:
    name = found.reference.partition(":")[0] if found.publication is not None else ""
    if request.is_model:
        from strew.client.source_addresses import unversioned

        name = unversioned(request.reference)
    selection = EVERYTHING if request.hf_cache else request.selection  # a cache has other paths
    return replace(
        request.rules,
        name_digest=name and short_digest(name),
        replaces=request.replace,
        selection=selection or request.rules.selection,
    )
