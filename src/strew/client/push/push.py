"""Publishes a file, a folder, what is at an address, or a stored artifact."""

import hashlib
import os
import secrets
import shlex
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager, closing
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Any, BinaryIO

import msgspec

from strew.api.client.client import NodeClient
from strew.api.client.failover import bound
from strew.api.formats.values import CheckReport, PriorityRequest
from strew.client.access import member_key
from strew.client.connection import Deadline, connected
from strew.client.fleet.waiting import for_restart, until_answered
from strew.client.machine.temp_folder import BLOCK_BYTES, size_of_input, spool, temporary_folder
from strew.client.naming import PublishedName, own_signatory
from strew.client.output.listener import Listener
from strew.client.output.text import counted, one_line, savings
from strew.client.push.head_start import LARGE_BYTES, upload_unhashed
from strew.client.push.images import name_for, withdraw_outdated
from strew.client.push.last_push import last_push
from strew.client.push.notice import UploadNotice
from strew.client.push.tracker_steps import HandedOver, Pushing, outlasting
from strew.client.push.upload import (
    UPLOADING,
    LocalInput,
    check,
    ingested,
    is_intact_at,
    upload,
    without_own_folders,
)
from strew.client.release.rollout import require_staging
from strew.client.release.waves import WaveRule
from strew.client.remote_sources import (
    Import,
    check_scheme,
    digest_in,
    file_name_in,
    is_address,
    name_in,
)
from strew.content.digest import ARTIFACT_ID_PREFIX, ArtifactId
from strew.content.image import Image, parse_image
from strew.content.manifest import NEWEST_FORMAT
from strew.content.reference import LATEST, Name, parse_name, parse_reference
from strew.errors import IntegrityError, NotFoundError, UsageError, quoted
from strew.protocol.prefetches import is_image_address, is_image_name
from strew.protocol.publication import Publication
from strew.protocol.releases import is_pointer
from strew.protocol.zones import canonical
from strew.security.trust.signing import Signatory
from strew.settings.quantity import format_size
from strew.settings.setting import parse_zone
from strew.settings.settings import Settings
from strew.store.ingest.scanning import PLAIN, KeptAttributes, size_of
from strew.store.system.textfile import expanded
from strew.tasks import Step, Tasks, in_detached_thread, stoppable


@dataclass(frozen=True, slots=True, kw_only=True)
class Push:
    """What to publish, and what to wait for; the fields are the flags of `strew push`. Raises
    UsageError if they do not fit together."""

    source: str | BinaryIO
    """A path, an address, the id of a stored artifact, or standard input."""
    name: str | None = None
    wait: bool = False
    expect: int | None = None
    fail_if_away: bool = False
    stage: bool = False
    background: bool = False
    digest: str | None = None
    size_bytes: int | None = None
    hf_cache: bool = False
    file_name: str | None = None
    kept: KeptAttributes = PLAIN
    zone: str | None = None
    wave: str | None = None
    base: str | None = None

    def __post_init__(self) -> None:
        if self.expect is not None and self.expect < 1:
            raise UsageError(f"--expect {self.expect}: must be 1 or more")
        text = self.source if isinstance(self.source, str) else ""
        is_stream = not isinstance(self.source, str)
        if self.sha256 and not (is_stream or text.lower().startswith("http")):
            raise UsageError("--digest is for https:// addresses and standard input")
        if self.size_bytes is not None and not is_stream:
            raise UsageError("--size is for standard input")
        if self.base is not None and not (is_stream or is_path(text)):
            raise UsageError("--base is for paths and standard input")
        if self.hf_cache and not text.lower().startswith("hf://"):
            raise UsageError("--hf-cache is for hf:// addresses")
        if self.kept.selection and (is_stream or _is_id(text)):
            raise UsageError("--include and --exclude are for paths and addresses")
        file_name_in(self.file_name, text)
        if is_image_address(text):
            if self.stage or self.kept != PLAIN:
                raise UsageError("--stage and the flags for files are not for images")
            if self.background:
                raise UsageError(
                    "--background is not for images", hint="set 'background' on the nodes instead"
                )
        elif self.zone is not None or self.wave is not None:
            raise UsageError("--zone and --wave are for images, such as oci://alpine:3")

    @property
    def sha256(self) -> str:
        """The SHA-256 in `digest`; empty if none was given."""
        return digest_in(self.digest) if self.digest is not None else ""

    @property
    def waits(self) -> bool:
        """Whether the push waits for nodes."""
        return self.wait or self.expect is not None or self.fail_if_away


async def run_push(
    request: Push,
    settings: Settings,
    out: Listener,
    limit: Deadline,
    local: LocalInput | None = None,
) -> int:
    """Publish, wait, and give `out` the result. `local` is the source, if the caller has read it.
    Returns the exit code. Raises StrewError."""
    source = request.source
    if isinstance(source, str) and is_image_address(source):
        return await _push_image(parse_image(source), request, settings, out, limit)
    if isinstance(source, str):
        check_scheme(source)
    name = _name_for(source, request.name)
    if is_image_name(str(name)):
        raise UsageError(f"{name} is reserved for images", hint="choose another name")
    signatory = own_signatory(settings)  # first, as the key file may be missing
    is_patient = request.waits and limit.within_s is not None

    async def check_name(tracker: NodeClient) -> None:
        await check(tracker, name, Path(name.name), 0, signatory)

    async with (
        _connected(settings, check_name, out, is_patient) as tracker,
        AsyncExitStack() as stack,
    ):
        if request.stage:
            require = partial(require_staging, tracker, name, out, "push without --stage")
            await outlasting(require, tracker, name, out)
        if isinstance(source, str) and _is_id(source):
            hand_over = partial(_stored, _artifact(source), out)
        elif isinstance(source, str) and is_address(source):
            hand_over = partial(_imported, source, request, signatory, limit, out)
        else:
            if local is None:
                ingesting = _ingested(settings, tracker, request, name, signatory, out)
                local = await stack.enter_async_context(ingesting)
            hand_over = partial(_uploaded, settings, local, out)
        pushing = Pushing(tracker, settings, name, signatory, hand_over, out)
        pushing.activates, pushing.waits = not request.stage, request.waits
        pushing.stages, pushing.background = request.stage, request.background
        pushing.is_patient = is_patient
        pushing.is_model = isinstance(source, str) and source.lower().startswith("hf://")
        published = await pushing.run()
        is_by_id = isinstance(source, str) and _is_id(source)
        facts = _report_published(published.publication, pushing, out, is_by_id=is_by_id)
        if pushing.waits and len(settings.at) == 1:  # nothing can be sent again
            await stack.aclose()
        return await _finish(pushing, published, request, facts, limit)


async def _push_image(
    image: Image, request: Push, settings: Settings, out: Listener, limit: Deadline
) -> int:
    """Like `run_push`, for a container image, which the tracker only describes."""
    given = parse_name(request.name, LATEST) if request.name is not None else None
    if given is not None and (is_pointer(str(given)) or is_image_name(str(given))):
        raise UsageError(f"an image cannot be named {given}", hint="choose another name, or none")
    zone = canonical(parse_zone(request.zone.strip())) if request.zone is not None else ""
    if request.zone is not None and not zone:
        raise UsageError("--zone is empty", hint="leave it out to reach all zones")
    wave = WaveRule.parse(request.wave) if request.wave is not None else None
    signatory, push_id, digest = own_signatory(settings), secrets.token_hex(16), ""

    async def describe(tracker: NodeClient, notice: UploadNotice) -> HandedOver:
        nonlocal digest
        for each in filter(None, (notice.name, given)):
            await check(tracker, each, Path(each.name), 0, signatory)
        read = Import(
            tracker,
            f"oci://{image}",
            name=notice.name,
            file_name=push_id,
            is_patient=limit.within_s is not None,
            out=out,
        )
        artifact, digest = await read.finish(), read.report.digest
        return HandedOver(artifact, await tracker.manifest(artifact), 0)

    is_patient = request.waits and limit.within_s is not None
    async with _connected(settings, NodeClient.nodes, out, is_patient) as tracker:
        name, to_count = await name_for(tracker, image, zone, wave, given, out)
        pushing = Pushing(tracker, settings, name, signatory, describe, out, second_name=given)
        pushing.activates, pushing.waits = False, request.waits
        pushing.is_patient = is_patient
        published = await pushing.run()
        record = published.publication
        facts = _facts_of(record, pushing) | {"image": str(image), "digest": digest}
        facts["reference"] = str(given or name)
        out.event("published", **facts)
        out.line(f"{facts['reference']} {record.artifact}")
        out.note(f"published {image}: {format_size(record.size_bytes)}, {one_line(digest)}")
        await withdraw_outdated(tracker, record, settings, out)
        return await _finish(pushing, published, request, facts, limit, to_count)


@asynccontextmanager
async def _connected(
    settings: Settings,
    ask: Callable[[NodeClient], Awaitable[object]],
    out: Listener,
    is_patient: bool,
) -> AsyncIterator[NodeClient]:
    """A client of the tracker. A patient push first waits until a tracker answers `ask`, any other
    for the time of a restart."""
    async with AsyncExitStack() as stack:

        async def connect() -> NodeClient:
            await stack.aclose()  # the session of the last attempt
            tracker = await stack.enter_async_context(
                connected(settings, waits=None if is_patient else for_restart(out))
            )
            if is_patient:
                await ask(tracker)
            return tracker

        yield await (until_answered(connect, out) if is_patient else connect())


async def _finish(
    pushing: Pushing,
    published: PublishedName,
    request: Push,
    facts: dict[str, Any],
    limit: Deadline,
    to_count: int = 0,
) -> int:
    """Wait for the nodes, if that is requested, and give the result. Returns the exit code."""
    if not pushing.waits:
        pushing.out.result(**facts)
        return 0
    from strew.client.push.fleet_wait import FleetWait  # only now: the upload would begin later

    wait = FleetWait(pushing, published, request.expect)
    limit.reached = wait.reached
    return await wait.run(facts, fails_if_away=request.fail_if_away, to_count=to_count)


async def _stored(
    artifact: ArtifactId, out: Listener, tracker: NodeClient, notice: UploadNotice
) -> HandedOver:
    """An artifact that the tracker knows already. Other machines may have it in its place. Raises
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
    return HandedOver(known.artifact, await tracker.manifest(known.artifact), 0)


async def _imported(
    address: str,
    request: Push,
    signatory: Signatory | None,
    limit: Deadline,
    out: Listener,
    tracker: NodeClient,
    notice: UploadNotice,
) -> HandedOver:
    """Have the tracker read the artifact from an address, and spread it meanwhile."""
    path = Path(request.file_name or name_in(address))
    await check(tracker, notice.name, path, 0, signatory)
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
    return HandedOver(artifact, await tracker.manifest(artifact), new_bytes)


async def _uploaded(
    settings: Settings, source: LocalInput, out: Listener, tracker: NodeClient, notice: UploadNotice
) -> HandedOver:
    """Upload the artifact from this machine."""
    uploaded = await upload(settings, tracker, source, out, notice)
    notice.given_s = source.begun_s or notice.given_s
    return HandedOver(source.manifest.id, source.manifest.raw, *uploaded)


@asynccontextmanager
async def _ingested(
    settings: Settings,
    tracker: NodeClient,
    request: Push,
    name: Name,
    signatory: Signatory | None,
    out: Listener,
) -> AsyncIterator[LocalInput]:
    """A path or standard input, to be uploaded while the context is open."""

    async def allowed(path: Path, size_bytes: int) -> CheckReport:
        async def ask() -> CheckReport:
            report = await check(tracker, name, path, size_bytes, signatory)
            await member_key(settings, tracker, UPLOADING)
            return report

        return await outlasting(ask, tracker, name, out)

    source = request.source
    need_bytes = 0 if isinstance(source, str) else request.size_bytes or size_of_input(source)
    with temporary_folder(settings.data, need_bytes, settings.keep_free) as folder:
        if isinstance(source, str):
            path = expanded(source)
        else:
            path = folder / "input" / name.name.rpartition("/")[2]
            await allowed(path, 0)
            await spool_input(source, path, request, settings)
        kept = await in_detached_thread(without_own_folders, request.kept, settings)
        size_bytes, starts_early = await in_detached_thread(size_of, path, kept), False
        if size_bytes is not None:
            checked = await allowed(path.absolute(), size_bytes)
            reads_newest = checked.manifest_format >= NEWEST_FORMAT
            kept = replace(kept, format=NEWEST_FORMAT if reads_newest else 1)
            starts_early = checked.is_new and size_bytes >= LARGE_BYTES and path.is_file()
        priority = PriorityRequest(request.background, settings.pack)
        notice = UploadNotice(bound(tracker), name, signatory, priority)
        async with Tasks() as early:
            if starts_early:
                early.start(upload_unhashed(settings, notice, path, kept, folder / "unhashed"))
            async with ingested(path, folder / "store", out, kept) as ingest:
                await early.aclose()
                async with last_push(settings, name.name, ingest, request, kept) as last:
                    yield msgspec.structs.replace(ingest, last=last, begun_s=notice.given_s)


async def spool_input(source: BinaryIO, path: Path, request: Push, settings: Settings) -> None:
    """Save standard input as a file. Raises DiskError, and IntegrityError if it is incomplete."""
    await stoppable(lambda step: spool(source, path, step, settings.keep_free))
    await stoppable(partial(_require_complete, path, request))


def _require_complete(path: Path, request: Push, step: Step) -> None:
    """Raises IntegrityError if standard input, which is in `path`, lacks the given size or digest.
    Nothing else tells its end from the death of the program that wrote it."""
    size_bytes = path.stat().st_size
    hint = "nothing was sent; check whether the program that wrote it was interrupted"
    if request.size_bytes not in (None, size_bytes):
        raise IntegrityError(
            f"standard input has {size_bytes} bytes, but --size is {request.size_bytes}", hint=hint
        )
    if request.sha256:
        digest = hashlib.sha256()
        with path.open("rb") as file:
            while block := file.read(BLOCK_BYTES):
                step()
                digest.update(block)
        if digest.hexdigest() != request.sha256:
            raise IntegrityError(
                f"the {size_bytes} bytes of standard input do not match --digest", hint=hint
            )


def times_of(text: str) -> bool | int:
    """What `--times` says, see strew.store.ingest.scanning.KeptAttributes. Raises UsageError if
    it is not a time that a manifest can have."""
    word = text.strip().lower()
    if word in ("keep", ""):
        return word == "keep"
    try:
        moment = datetime.fromisoformat(text.strip())
        moment = moment if moment.tzinfo is not None else moment.replace(tzinfo=UTC)
    except ValueError:
        raise UsageError(
            f"--times {quoted(text)}: not a time", hint="keep, or a date such as 2026-01-31"
        ) from None
    time_ns = int(moment.timestamp()) * 1_000_000_000
    if time_ns.bit_length() > 63:
        raise UsageError(f"--times {quoted(text)}: out of range", hint="use the years 1678 to 2261")
    return time_ns


def _artifact(text: str) -> ArtifactId:
    reference = parse_reference(text)
    assert isinstance(reference, str)  # it starts with the prefix of an id
    return ArtifactId(reference)


def _facts_of(publication: Publication, pushing: Pushing) -> dict[str, Any]:
    """The fields for --json."""
    return {
        "artifact": publication.artifact,
        "reference": publication.reference,
        "size_bytes": publication.size_bytes,
        "chunks": publication.chunk_count,
        "new_bytes": pushing.new_bytes,
        "saved_bytes": pushing.saved_bytes,
    }


def _report_published(
    publication: Publication, pushing: Pushing, out: Listener, *, is_by_id: bool
) -> dict[str, Any]:
    """Print the publication; returns the fields of the result. A push by id uploads nothing,
    whether or not the origin has the files."""
    facts = _facts_of(publication, pushing)
    out.event("published", **facts)
    out.line(f"{publication.reference} {publication.artifact}")
    sent = format_size(pushing.new_bytes - pushing.saved_bytes)
    reused_bytes = 0 if is_by_id else publication.size_bytes - pushing.new_bytes
    out.note(
        f"published {format_size(publication.size_bytes)} in "
        f"{counted(publication.chunk_count, 'chunk')}, {sent} uploaded"
        f"{savings(reused_bytes, pushing.saved_bytes)}"
    )
    return facts


def is_path(source: str) -> bool:
    """Whether a source is neither empty, nor an id, nor a URL of any kind."""
    return bool(source) and not (_is_id(source) or is_address(source) or "://" in source)


def _is_id(source: str) -> bool:
    return source.lower().startswith(ARTIFACT_ID_PREFIX)


def _name_for(source: str | BinaryIO, name: str | None) -> Name:
    if not isinstance(source, str):
        if name is not None:
            return parse_name(name, LATEST)
        raise UsageError(
            "standard input needs a NAME:TAG",
            hint="strew push - NAME:TAG; NAME is also the file name",
        )
    if name is not None:
        is_name = ":" in source and not (_is_id(source) or is_address(source))
        if is_name and not os.path.lexists(expanded(source)) and os.path.exists(expanded(name)):
            raise UsageError(
                f"there is no file {quoted(source)}; the path comes first",
                hint=f"strew push {shlex.quote(name)} {shlex.quote(source)}",
            )
        return parse_name(name, LATEST)
    if _is_id(source):
        raise UsageError(
            f"{quoted(source)}: publishing a stored artifact needs a NAME:TAG",
            hint="strew push ID NAME:TAG",
        )
    base = name_in(source) if is_address(source) else os.path.basename(os.path.abspath(source))
    try:
        return parse_name(f"{base}:latest")
    except UsageError as error:
        raise UsageError(
            error.message, hint="give a name and a tag: strew push PATH NAME:TAG"
        ) from None
