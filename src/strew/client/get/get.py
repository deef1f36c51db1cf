"""Finds an artifact and the path for it, and downloads it there."""

import os
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, closing, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, NamedTuple

import msgspec

from strew.api.formats.places import place_proof, signature_of
from strew.client.access import Access
from strew.client.chunks.reader import chunk_reader
from strew.client.connection import Deadline, Found, connected
from strew.client.get.download import Downloaded, Job, download, found_at_target, recorded_at
from strew.client.get.download_folder import without_new_folders
from strew.client.get.ways import ModelWay, TicketWay, TokenWay, Way
from strew.client.output.listener import Listener
from strew.client.remote_sources import Import
from strew.client.tickets.ticket import parse_ticket
from strew.client.versions.finding import find_manifest, find_version, patiently
from strew.client.versions.records import remember_name, remembered_manifest
from strew.content.digest import ArtifactId
from strew.content.manifest import Manifest
from strew.content.reference import Address, is_ticket, parse_reference
from strew.content.selection import EVERYTHING, Selection
from strew.errors import (
    ConfigurationError,
    DeniedError,
    IntegrityError,
    NotFoundError,
    UnavailableError,
    UsageError,
)
from strew.settings.settings import Settings
from strew.store.merge.rules import MergeRules
from strew.store.system.mounts import is_below
from strew.store.system.posix import as_disk_errors
from strew.store.system.textfile import expanded
from strew.tasks import in_thread

STANDARD_OUTPUT = "-"

_ELSEWHERE = (FileNotFoundError, NotADirectoryError, PermissionError)
"""The errors for the path of a sharer that runs in a container, or as another user."""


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
    """What to download. It may be a ticket, which is secret."""
    output: str | None = None
    replace: bool = False
    rules: MergeRules = REPAIRING
    hf_cache: bool = False
    selection: Selection = EVERYTHING
    sources: tuple[Address, ...] = ()
    stays: bool = False
    has_deadline: bool = False
    """Whether a hub that is away is waited for without a limit, as the caller has one."""
    keeps_state: bool = True
    trusts_records: bool = False
    """For `keeps_state` and `trusts_records`, see `Job`."""
    wording: Wording = FLAGS

    @property
    def is_model(self) -> bool:
        """Whether the reference is the address of a model at the hub."""
        return self.reference.lower().startswith("hf://")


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
    if request.hf_cache and not request.is_model:
        raise UsageError("--hf-cache is for models: strew get hf://org/model --hf-cache")
    async with AsyncExitStack() as running:
        running.enter_context(without_new_folders(expanded(request.output or ".")))
        if is_ticket(request.reference):
            from strew.client.tickets.fleet import joined

            ticket = parse_ticket(request.reference)
            if got := await _downloaded_earlier(request, settings, ticket.artifact):
                yield got
                return
            fleet, manifest = await running.enter_async_context(joined(ticket, settings))
            way: Way = TicketWay.of(fleet, manifest, settings)
            if request.rules.deletes == "all" and manifest.is_tree:
                await _require_apart(_target(request, manifest), way)
        else:
            way = await _way_in_fleet(request, settings, out, running)
        yield await running.enter_async_context(getting_by(way, request, out))


@asynccontextmanager
async def getting_patiently(
    request: Get, settings: Settings, out: Listener, limit: Deadline | None = None
) -> AsyncIterator[Got]:
    """Like `getting`, but outlast an outage of the tracker."""
    request = replace(request, has_deadline=limit is not None and limit.within_s is not None)
    async with AsyncExitStack() as running:
        yield await patiently(
            lambda: running.enter_async_context(getting(request, settings, out)), settings.at, limit
        )


@asynccontextmanager
async def getting_by(way: Way, request: Get, out: Listener) -> AsyncIterator[Got]:
    """Like `getting`, for what was found already."""
    found, access = way.found, way.access
    async with AsyncExitStack() as running:
        running.enter_context(without_new_folders(expanded(request.output or ".")))
        target = _target(request, way.manifest)
        if request.selection and not request.is_model:  # the tracker selects those of a model
            from strew.client.get.excerpts import narrowed

            way = await running.enter_async_context(narrowed(way, request.selection, out))
        job = Job(
            way=way,
            target=target,
            rules=_rules_for(request),
            stays=request.stays,
            keeps_state=request.keeps_state,
            trusts_records=request.trusts_records,
        )
        if job.rules.is_dry_run:
            from strew.client.get.dry_run import dry_run

            outcome = await dry_run(job)
        else:
            outcome = await found_at_target(job) or await _downloaded(job, out, running)
        if found.publication is not None and not job.rules.is_dry_run:
            await in_thread(remember_name, access.settings.data, access.fleet, found.publication)
        if way.supply is not None:  # the id of an excerpt is known to no tracker
            outcome = msgspec.structs.replace(outcome, artifact=found.artifact)
        yield Got(outcome, found.shown, found.reference if found.publication else "")


async def _way_in_fleet(
    request: Get, settings: Settings, out: Listener, running: AsyncExitStack
) -> Way:
    """Find a model, a name or an id. Raises ConfigurationError if the token is not enough."""
    reference = None if request.is_model else parse_reference(request.reference)
    access = replace(Access.of(settings, reference), sources=request.sources, keeper=running)
    if request.stays:
        await access.require_key("to serve others")
    if reference is None:
        key = await access.require_key("for a model at the hub")
        as_member = msgspec.structs.replace(access.settings, fleet_key=key.text)
        origin = await running.enter_async_context(connected(as_member))
        model = Import(
            origin,
            request.reference,
            hf_cache=request.hf_cache,
            selection=request.selection,
            is_patient=request.has_deadline,
            out=out,
        )
        manifest = await _begin_model(model, request, out)
        model.warn(out)
        found = Found(manifest.id, request.reference, None)
        return ModelWay(access=access, found=found, manifest=manifest, model=model)
    found = await find_version(access, reference, out.warn)
    manifest = await find_manifest(access, found)
    if access.key is None and request.stays:
        raise ConfigurationError(
            "in a locked fleet, a read token and the fleet key are not enough to serve others",
            hint="run a node on this machine, with a join token",
        )
    return await running.enter_async_context(way_of(access, found, manifest))


@asynccontextmanager
async def way_of(access: Access, found: Found, manifest: Manifest) -> AsyncIterator[Way]:
    """The way of an artifact: by its swarm, or over HTTP without the fleet key."""
    if access.key is not None:
        yield Way(access=access, found=found, manifest=manifest)
        return
    async with chunk_reader(access, found, manifest) as reader:
        yield TokenWay(access=access, found=found, manifest=manifest, supply=reader)


async def _downloaded(job: Job, out: Listener, running: AsyncExitStack) -> Downloaded:
    """Download from this machine's node for as long as that sends, and else by the way of the job.
    A job that stays has to be known to the fleet."""
    if not job.stays and (own := await job.way.by_own_node()) is not None:
        try:
            return await running.enter_async_context(download(replace(job, way=own), out))
        except (UnavailableError, IntegrityError):
            node, shown = own.access.sources[0], own.found.shown
            out.note(f"the node at {node} does not send {shown}: downloading from others")
    return await running.enter_async_context(download(job, out))


async def _downloaded_earlier(request: Get, settings: Settings, artifact: ArtifactId) -> Got | None:
    """The result if the target has the artifact of a ticket. The sharer may have gone by the time
    the last rank of a job asks."""
    if not request.trusts_records or request.selection or request.stays:
        return None
    if (raw := await in_thread(remembered_manifest, settings.data, artifact)) is None:
        return None
    manifest = await in_thread(Manifest.parse, raw)
    target = _target(request, manifest)
    outcome = await recorded_at(target, manifest, settings.data) if target else None
    return Got(outcome, manifest.name) if outcome is not None else None


async def _require_apart(target: Path | None, way: Way) -> None:
    """Raises UsageError if --delete would reach into the folder that a ticket shares from this
    machine. The sharer may have left files out, and its patterns are not known here."""
    shared = await _shared_folder(way)
    if target is None or shared is None:
        return
    real = await in_thread(os.path.realpath, target)
    if is_below(real, shared) or is_below(shared, real):
        raise UsageError(
            f"--delete at {real!r} would delete files of {shared!r}, which this ticket shares",
            hint="choose another folder, or leave --delete out",
        )


async def _shared_folder(way: Way) -> str | None:
    """Where the sharer reads its folder; None if that is on another machine."""
    access, artifact = way.access, way.manifest.id
    path = next((entry.path for entry in way.manifest.entries if entry.kind == "file"), None)
    if path is None or access.key is None:
        return None
    async with access.clients() as clients:
        sharer = access.client_at(clients, access.settings.at[0])
        # another machine and an older version answer with these errors
        with suppress(NotFoundError, DeniedError):
            place, proof = await sharer.place(artifact, path, access.key.read_token(artifact))
            with as_disk_errors("read", place), suppress(*_ELSEWHERE):
                signature = signature_of(await in_thread(os.lstat, place))
                if proof == place_proof(access.key, artifact, path, signature):
                    return await in_thread(os.path.realpath, place.removesuffix(f"/{path}"))
    return None


def _rules_for(request: Get) -> MergeRules:
    selection = EVERYTHING if request.hf_cache else request.selection  # a cache has other paths
    return msgspec.structs.replace(
        request.rules, replaces=request.replace, selection=selection or request.rules.selection
    )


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
    """Whether something is at a target already. True for standard output too: its download is
    resumed by the final id."""
    if target is None or not target.is_dir():
        return target is None or target.exists()
    with suppress(OSError), os.scandir(target) as entries:
        return any(entries)
    return True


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
        if target.name in ("", ".."):  # the folder's own name is needed for the files beside it
            target = Path(os.path.realpath(target, strict=True))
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
