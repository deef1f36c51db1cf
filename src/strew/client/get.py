"""Finds an artifact and the path for it, and downloads it there."""

import os
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack, asynccontextmanager, closing, contextmanager, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

import msgspec

from strew.api.connection import NoAnswerError
from strew.client.connection import (
    Deadline,
    Found,
    connected,
    connected_to,
    member_clients,
    resolve_trusted,
    trackers_of,
)
from strew.client.download import Downloaded, Job, download, found_at_target
from strew.client.downloads import remember_name, remembered_manifest
from strew.client.finding import find_manifest, find_version, patiently
from strew.client.fleetkey import fleet_key
from strew.client.listener import Listener
from strew.client.remote_sources import Import, is_address, unversioned
from strew.client.state_folder import short_digest
from strew.client.this_machine import node_with
from strew.client.tickets.ticket import Ticket, parse_ticket
from strew.content.digest import ArtifactId
from strew.content.manifest import Manifest
from strew.content.reference import (
    Address,
    Reference,
    is_ticket,
    parse_reference,
)
from strew.content.selection import EVERYTHING, Selection
from strew.errors import (
    ConfigurationError,
    DeniedError,
    IntegrityError,
    NotFoundError,
    StrewError,
    UnavailableError,
    UsageError,
)
from strew.fleet import FleetKey
from strew.settings.settings import Settings
from strew.store.merge.rules import MergeRules
from strew.store.system.textfile import expanded
from strew.tasks import in_thread

if TYPE_CHECKING:
    from strew.client.tickets.fleet import TicketFleet

STANDARD_OUTPUT = "-"

OWN_NODE_S = 10.0
"""Time without a chunk from this machine's node until others are asked. It is longer than
`chunk-stall`, within which that node replaces a dead peer."""

TICKET_IDLE_S = 60.0
"""Time without a chunk until the download of a ticket fails. Once its sharer has gone, the machines
that are left may all lack the same chunks."""


class Wording(NamedTuple):
    """How messages name the arguments of the command or function that downloads."""

    output: str
    replace: str


FLAGS = Wording("--output", "--replace")

REPAIRING = MergeRules(reads_all=True)
"""A download reads all that is at its target, so that it also repairs damaged files."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Get:
    """The flags of `strew get`. With STANDARD_OUTPUT the file is kept in the download folder."""

    reference: str = field(repr=False)
    """It may be a ticket, which is secret."""
    output: str | None = None
    replace: bool = False
    rules: MergeRules = REPAIRING
    hf_cache: bool = False
    selection: Selection = EVERYTHING
    is_selected: bool = False
    """The sharer has applied `selection` already."""
    sources: tuple[Address, ...] = ()
    stays: bool = False
    joined: "tuple[TicketFleet, Manifest] | None" = None
    """The fleet and the manifest of the ticket, if the caller has them already."""
    leaves_nothing: bool = False
    """It keeps no store, and if it fails, no empty folder that it has made for the target."""
    is_embedded: bool = False
    """It is for a program: it outlasts an outage of the tracker, copies from this machine's node if
    that has it, and its files are recorded (strew.client.downloads)."""
    wording: Wording = FLAGS


class Got(NamedTuple):
    """A download that has ended; `facts` are the fields for --json."""

    job: Job
    outcome: Downloaded
    facts: dict[str, Any]


@asynccontextmanager
async def getting(
    request: Get, settings: Settings, out: Listener, limit: Deadline | None = None
) -> AsyncIterator[Got]:
    """Download; other nodes are served while the context is open. Raises StrewError."""
    is_model = request.reference.lower().startswith("hf://")
    if request.hf_cache and not is_model:
        raise UsageError("--hf-cache is for models: strew get hf://org/model --hf-cache")
    ticket = parse_ticket(request.reference) if is_ticket(request.reference) else None
    wanted = None if is_model or ticket else parse_reference(request.reference)
    key = ticket.key if ticket else _key_for(request, settings, wanted)
    async with AsyncExitStack() as running:
        if request.is_embedded or request.leaves_nothing:
            running.enter_context(_without_new_folders(request.output))
        if ticket and (got := await _downloaded_earlier(request, settings, ticket.artifact)):
            yield got
            return
        model = fleet = None
        if ticket is not None:
            fleet, manifest = await _fleet_of(ticket, request, settings, running)
            settings = msgspec.structs.replace(fleet.settings, data=settings.data)
            what = Found(manifest.id, manifest.name, None)
        elif wanted is None:
            origin = await running.enter_async_context(connected(settings))
            model = Import(
                origin, request.reference, hf_cache=request.hf_cache, selection=request.selection
            )
            manifest = await _begin_model(model, request, out)
            model.warn(out)
            what = Found(manifest.id, request.reference, None)
        elif request.is_embedded:
            finding = partial(_locate_for_program, settings, key, wanted)
            what, manifest = await patiently(finding, trackers_of(settings, wanted), limit)
        else:
            what, manifest = await _locate(settings, key, wanted, request.sources)
        job = Job(
            settings=settings,
            key=key,
            manifest=manifest,
            shown=what.shown,
            target=_target(request, manifest),
            trackers=trackers_of(settings, wanted),
            sources=request.sources,
            stays=request.stays,
            model=model,
            rules=_rules_for(request, what, ticket),
            fleet=fleet,
            keeps_store=not request.leaves_nothing,
            is_recorded=request.is_embedded,
            idle_s=TICKET_IDLE_S if ticket else None,
        )
        if request.selection and not (is_model or request.is_selected):
            from strew.client.excerpts import narrowed

            job = await running.enter_async_context(narrowed(job, request.selection, out))
        if job.rules.is_dry_run:
            from strew.client.dry_run import dry_run

            outcome: Downloaded | None = await dry_run(job)
        else:
            outcome = await found_at_target(job)
        if outcome is None and request.is_embedded and wanted:
            outcome = await _from_own_node(job, out)
        if outcome is None:
            downloaded = await running.enter_async_context(download(job, out))
            outcome = downloaded
        if request.is_embedded and key is not None and what.publication is not None:
            await in_thread(remember_name, settings.data, key, what.publication)
        if job.excerpt is not None:  # the excerpt's own id is known to no tracker
            outcome = msgspec.structs.replace(outcome, artifact=manifest.id)
        reference = what.reference if wanted else ""
        yield Got(job, outcome, {"reference": reference, **outcome.facts()})


async def _fleet_of(
    ticket: Ticket, request: Get, settings: Settings, running: AsyncExitStack
) -> "tuple[TicketFleet, Manifest]":
    from strew.client.tickets.fleet import joined

    if request.joined is not None:
        return request.joined
    return await running.enter_async_context(joined(ticket, settings))


async def _downloaded_earlier(request: Get, settings: Settings, artifact: ArtifactId) -> Got | None:
    """The result for a program whose target has the artifact of a ticket. The sharer may have gone
    by the time the last rank of a job asks."""
    if not request.is_embedded or request.selection:
        return None
    if (raw := await in_thread(remembered_manifest, settings.data, artifact)) is None:
        return None
    manifest = await in_thread(Manifest.parse, raw)
    job = Job(
        settings=settings,
        key=None,
        manifest=manifest,
        shown=manifest.name,
        target=_target(request, manifest),
        trackers=(),
        stays=request.stays,
        is_recorded=True,
    )
    if (outcome := await found_at_target(job)) is None:
        return None
    return Got(job, outcome, {"reference": "", **outcome.facts()})


def _rules_for(request: Get, what: Found, ticket: Ticket | None) -> MergeRules:
    """The rules of a request, with its source. An id says nothing of that, nor does the ticket that
    a program gets for each version."""
    source = ""
    if is_address(request.reference):
        source = unversioned(request.reference)
    elif ticket is None:
        source = what.reference.partition(":")[0]
    elif not (request.is_embedded or request.joined):
        source = ticket.key.fingerprint()
    return msgspec.structs.replace(
        request.rules,
        source=request.rules.source or (source and short_digest(source)),
        replaces=request.replace,
        selection=EVERYTHING if request.hf_cache else request.selection,  # a cache has other paths
    )


def _key_for(request: Get, settings: Settings, wanted: Reference | None) -> FleetKey | None:
    """The fleet key; None if there is none and a token is enough. Raises ConfigurationError if the
    key is needed and missing."""
    try:
        return fleet_key(settings, *trackers_of(settings, wanted))
    except ConfigurationError:
        is_enough = wanted is not None and not request.stays
        if settings.token and settings.fleet_key is None and is_enough:
            return None
        raise


async def _from_own_node(job: Job, out: Listener) -> Downloaded | None:
    """Copy from a node of this machine, so that nothing crosses the network twice. None if none has
    it or is getting it, or if that one stops sending."""
    if job.key is None:
        return None
    async with member_clients(job.settings, job.key) as clients:
        node = await node_with(clients, job.key, job.manifest.id)
    if node is None:
        return None
    try:
        async with download(replace(job, sources=(node,), idle_s=OWN_NODE_S), out) as outcome:
            return outcome
    except (UnavailableError, IntegrityError):
        out.note(f"the node at {node} does not send {job.shown}: downloading from others")
        return None


@contextmanager
def _without_new_folders(output: str | None) -> Iterator[None]:
    """After a failure, remove the empty folders that were made on the way to the target."""
    path = expanded(output or ".").absolute()
    missing = [folder for folder in (path, *path.parents) if not os.path.lexists(folder)]
    try:
        yield
    except BaseException:
        for folder in missing:
            with suppress(OSError):
                folder.rmdir()
        raise


async def _begin_model(model: Import, request: Get, out: Listener) -> Manifest:
    """The provisional manifest of a model, unless the command needs the final one. It also does
    where an earlier version may be, since only that one says which chunks are the same."""
    waits = bool(request.sources) or request.rules.is_dry_run
    with closing(out.progress()) as progress:
        while model.artifact is None and not waits:
            await model.poll(progress)
            manifest = await model.provisional()
            if manifest is not None:
                waits = _has_content(_target(replace(request, replace=True), manifest))
                if not waits:
                    return manifest
        artifact = await model.finish(progress)
    return Manifest.parse(await model.client.manifest(artifact))


def _has_content(target: Path | None) -> bool:
    """True for standard output too: its download is resumed by the final id."""
    if target is None or not target.is_dir():
        return target is None or target.exists()
    with suppress(OSError), os.scandir(target) as entries:
        return any(entries)
    return True


async def _locate_for_program(
    settings: Settings, key: FleetKey | None, wanted: Reference
) -> tuple[Found, Manifest]:
    """Like `_locate`, but what is on this machine needs no tracker."""
    if key is None:
        return await _locate(settings, key, wanted, ())
    what = await find_version(settings, key, wanted)
    return what, await find_manifest(settings, key, wanted, what.artifact)


async def _locate(
    settings: Settings, key: FleetKey | None, wanted: Reference, sources: tuple[Address, ...]
) -> tuple[Found, Manifest]:
    """Resolve the reference, and get the manifest from the tracker or the given sources."""
    if key is None:
        from strew.client.token_download import locate

        return await locate(settings, wanted)
    async with connected(settings, wanted) as client:
        what = await resolve_trusted(client, wanted, settings, key)
        if not sources:
            return what, Manifest.parse(await client.manifest(what.artifact))
    failure: StrewError = NotFoundError(f"{what.shown}: no node to download from")
    for address in sources:
        try:
            async with connected_to(settings, address, key) as source:
                return what, Manifest.parse(await source.held_manifest(what.artifact))
        except NotFoundError:
            failure = NotFoundError(
                f"{address} does not have {what.shown}",
                hint=f"'strew status {what.shown}' shows which nodes have it",
            )
        except NoAnswerError as error:  # the client calls every server a tracker
            reason = error.message.partition(str(address))[2]
            failure = NoAnswerError(f"node {address}{reason}", hint="check that strew runs there")
        except (UnavailableError, DeniedError) as error:
            failure = error
    raise failure


def _target(request: Get, manifest: Manifest) -> Path | None:
    """The target path; None for standard output. Raises UsageError if it cannot be replaced."""
    output, wording = request.output, request.wording
    if output == STANDARD_OUTPUT:
        if manifest.is_tree:
            raise UsageError(
                f"{manifest.name!r} is a folder: it cannot go to standard output",
                hint="give --output a folder",
            )
        return None
    path = expanded(output) if output else Path()
    try:
        if output and output.endswith("/") and not request.rules.is_dry_run:
            path.mkdir(parents=True, exist_ok=True)
        inside = not output or output.endswith("/") or (path.is_dir() and not manifest.is_tree)
        target = path / manifest.root.path if inside else path
        _require_replaceable(target)
    except OSError as error:
        raise UsageError(
            f"{wording.output} {str(path)[:80]!r}: {error.strerror}", hint="choose another path"
        ) from None
    is_file = os.path.lexists(target) and not target.is_dir()
    if manifest.is_tree and is_file and not request.replace:
        raise UsageError(f"{str(target)!r} is not a folder", hint=f"{wording.replace} replaces it")
    return target


def _require_replaceable(target: Path) -> None:
    """Reject devices and pipes: replacing them by a file would break other programs."""
    if not os.path.lexists(target) or target.is_file() or target.is_dir() or target.is_symlink():
        return
    raise UsageError(
        f"{str(target)!r} is neither a file nor a folder",
        hint="to write into it: strew get REF -o - > PATH",
    )
