"""The functions of the Python API, each written once: strew.library.calls makes a blocking and an
asynchronous one of it. They run what the commands run."""

import dataclasses
import os
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import (
    AbstractAsyncContextManager,
    AsyncExitStack,
    asynccontextmanager,
    contextmanager,
    suppress,
)
from functools import partial
from pathlib import Path
from typing import Unpack

from strew.client.activate import Activate, run_activate
from strew.client.arrival import arrival, published
from strew.client.connection import Deadline, Found, Reached, connected
from strew.client.finding import find_newest, patiently
from strew.client.fleetkey import fleet_key
from strew.client.get import Get, Wording, getting
from strew.client.naming import own_signatory, withdraw
from strew.client.push import Push, is_path, run_push, times_of
from strew.client.status import reference_in, transfer_status
from strew.client.waves import parse_share, parse_waves
from strew.content.digest import ARTIFACT_ID_PREFIX
from strew.content.pattern import matches
from strew.content.reference import LINK_PREFIX, Reference, parse_name
from strew.content.selection import Patterns, Selection
from strew.errors import UsageError, quoted
from strew.library.addresses import name_meant, pattern_meant, version_found, version_meant
from strew.library.calls import OnProgress, Operation, Reporter
from strew.library.options import Options, StrPath, settings_of
from strew.library.results import Activated, Arrived, Fetched, Published, Pushed, Status, result_of
from strew.protocol.prefetches import is_image_address
from strew.protocol.publication import Publication
from strew.settings.quantity import parse_duration
from strew.settings.settings import Settings
from strew.store.ingest.scanning import KeptAttributes
from strew.store.system.textfile import expanded


def absolute(path: str) -> str:
    """The program may change its working folder while the call runs."""
    return str(expanded(path).absolute())


def _working_folder() -> str | None:
    """None if it was deleted."""
    with suppress(FileNotFoundError):
        return os.getcwd()
    return None


@contextmanager
def _keeping_working_folder() -> Iterator[None]:
    """A download replaces a folder as a whole. A program that was in it goes on in the new one."""
    before = _working_folder()
    yield
    if before is not None and _working_folder() is None:
        with suppress(OSError):
            os.chdir(before)


def get(
    ref: str,
    into: StrPath | None = None,
    *,
    include: Patterns = None,
    exclude: Patterns = None,
    replace: bool = False,
    hf_cache: bool = False,
    progress: OnProgress | None = None,
    timeout: float | None = None,
    **options: Unpack[Options],
) -> Operation[Fetched]:
    """Download NAME:TAG, an id, a strew:// link or an hf:// model, as `strew get REF -o INTO` does.

    A folder becomes `into`. A file does too, unless that is an existing folder. If `into` ends with
    a slash, both go inside it. Files appear once all are verified. After a call that fails or is
    cancelled, the next one resumes; if the files are there, it returns without reading them.
    Your other files in a folder stay, and those of another name, id or ticket are kept aside unless
    you `replace` them. `include` and `exclude` select files, each by one pattern or several."""
    selection = Selection.of(include, exclude)
    request = Get(reference=ref, replace=replace, hf_cache=hf_cache, selection=selection)
    fetched = fetching(request, into, options)

    async def work(out: Reporter, limit: Deadline) -> Fetched:
        async with fetched(out, limit) as result:
            return result

    return Operation(work, progress, timeout)


_WORDING = Wording(output="into", replace="replace=True")


def fetching(
    request: Get, into: StrPath | None, options: Options
) -> Callable[[Reporter, Deadline], AbstractAsyncContextManager[Fetched]]:
    """Prepare a download for this program. Others are served while its context is open."""
    settings, output = settings_of(options), os.fspath(into or "") or "./"
    output = absolute(output) + ("/" if output.endswith("/") else "")

    @asynccontextmanager
    async def fetched(out: Reporter, limit: Deadline) -> AsyncIterator[Fetched]:
        reference, own = await version_meant(request.reference, settings, limit)
        meant = dataclasses.replace(
            request, reference=reference, output=output, is_embedded=True, wording=_WORDING
        )
        async with AsyncExitStack() as stack:
            with _keeping_working_folder():
                got = await stack.enter_async_context(getting(meant, own, out, limit))
            for note in got.outcome.notes:
                out.warn(note)
            yield result_of(got.facts, Fetched)

    return fetched


def push(
    path: StrPath,
    name: str | None = None,
    *,
    include: Patterns = None,
    exclude: Patterns = None,
    wait: bool = False,
    expect: int | None = None,
    fail_if_away: bool = False,
    stage: bool = False,
    background: bool = False,
    base: StrPath | None = None,
    digest: str | None = None,
    hf_cache: bool = False,
    file_name: str | None = None,
    wave: str | int | None = None,
    times: str = "",
    keep_owners: bool = False,
    follow_links: bool = False,
    any_name: bool = False,
    progress: OnProgress | None = None,
    timeout: float | None = None,
    **options: Unpack[Options],
) -> Operation[Pushed]:
    """Publish a file, a folder, an address or a stored artifact as NAME:TAG. The keywords are the
    flags of `strew push`.

    `wait` returns once all nodes that follow the name have it, `expect` once so many have. Both
    raise PartialError otherwise. With `stage` they keep it for `activate`. An image (oci://) is
    fetched by the mirrors of `zone` and `wave`, by default by all. With `background` the transfer
    yields to other traffic.

    `pack` is "auto", "always" or "never": whether chunks travel compressed or as patches. `base` is
    the path of the version that the origin has, to upload only a patch against it; by default that
    is a copy of the last push of NAME."""
    settings = settings_of(options)
    source = os.fspath(path)
    if name is not None:
        name, settings = name_meant(name, settings)
    request = Push(
        source=absolute(source) if is_path(source) else source,
        name=name,
        wait=wait,
        expect=expect,
        fail_if_away=fail_if_away,
        stage=stage,
        background=background,
        base=absolute(os.fspath(base)) if base is not None else None,
        digest=digest,
        hf_cache=hf_cache,
        file_name=file_name,
        kept=KeptAttributes(
            *(times_of(times), keep_owners, follow_links, any_name),
            selection=Selection.of(include, exclude),
        ),
        zone=options.get("zone") if is_image_address(source) else None,
        wave=str(wave) if wave is not None else None,
    )

    async def work(out: Reporter, limit: Deadline) -> Pushed:
        await patiently(partial(run_push, request, settings, out, limit), settings.at, limit)
        return result_of(out.facts(), Pushed)

    return Operation(work, progress, timeout)


def activate(
    ref: str,
    *,
    waves: str | Sequence[str | int] = "100%",
    pause: str | float = 0,
    quorum: str | int = "100%",
    max_failed: str | int = 0,
    rollback_on_failure: bool = False,
    fail_if_away: bool = False,
    timeout: float | None = None,
    **options: Unpack[Options],
) -> Operation[Activated]:
    """Make a staged version the active one, as `strew activate` does: in `waves` such as
    ["canary", "10%", "100%"], `pause` seconds apart. Raises PartialError if a wave fails; with
    `rollback_on_failure` the earlier version is activated again first."""
    ref, settings = name_meant(ref, settings_of(options))
    request = Activate(
        name=parse_name(ref),
        quorum=parse_share(str(quorum)),
        max_failed=parse_share(str(max_failed)),
        waves=parse_waves(waves if isinstance(waves, str) else ",".join(map(str, waves))),
        pause_s=parse_duration(pause if isinstance(pause, str) else f"{pause:f}"),
        fail_if_away=fail_if_away,
        rollback_on_failure=rollback_on_failure,
    )

    async def work(out: Reporter, limit: Deadline) -> Activated:
        await patiently(partial(run_activate, request, settings, out, limit), settings.at, limit)
        return result_of(out.facts(), Activated)

    return Operation(work, None, timeout)


def status(
    ref: str, *, trackerless: bool = False, timeout: float | None = None, **options: Unpack[Options]
) -> Operation[Status]:
    """How far each machine is with an artifact, as `strew status REF` shows it."""
    settings = settings_of(options)

    async def ask(text: str, own: Settings) -> Status:
        wanted = await reference_in(text, own)
        async with connected(own, wanted) as client:
            state = await transfer_status(client, wanted, trackerless=trackerless)
        return result_of(state.facts(), Status)

    async def work(_out: Reporter, limit: Deadline) -> Status:
        text, own = ref, settings
        if ref.startswith(LINK_PREFIX) or ("://" not in ref and ref.count(":") > 1):
            text, own = await version_meant(ref, settings, limit)
        return await patiently(partial(ask, text, own), own.at, limit)

    return Operation(work, None, timeout)


def wait_for(
    ref: str,
    *,
    after: Arrived | str | None = None,
    progress: OnProgress | None = None,
    timeout: float | None = None,
    **options: Unpack[Options],
) -> Operation[Arrived]:
    """Wait until a name is published and this machine has it, and return a path that keeps this
    version. It comes from this machine's node, or is downloaded if none follows the name.

    Of the names that match a pattern such as `policy:*`, the one that was published last counts.
    `after` waits for a later version than an earlier result, or for another one than an id."""
    settings, pattern = settings_of(options), ""
    if "*" in ref:
        pattern, settings = pattern_meant(ref, settings)
    known = after.artifact if isinstance(after, Arrived) else after
    if known is not None and not str(known).startswith(ARTIFACT_ID_PREFIX):
        raise UsageError(
            f"after={quoted(str(after))}: not a version",
            hint="give what wait_for returned, or the `artifact` of a result",
        )

    def is_wanted(found: Found) -> bool:
        if isinstance(after, Arrived) and after._version and found.publication is not None:
            return found.publication.version > after._version
        return found.artifact != known

    async def work(out: Reporter, limit: Deadline) -> Arrived:
        async def find() -> tuple[Reference, Found]:
            state = f"{ref} is not published" if after is None else f"{ref} has no next version"
            limit.reached = lambda: Reached(state)
            if not pattern:
                return await version_found(ref, settings, limit)
            newest = partial(find_newest, settings, fleet_key(settings, *settings.at), pattern)
            found = await patiently(newest, settings.at, limit)
            return found.artifact, found

        reference, found = await published(find, is_wanted)
        got = await arrival(reference, found, settings, out, limit)
        path = Arrived(_loadable(got.path))
        path.reference, path.artifact, path._release = found.reference, found.artifact, got.release
        path._version = found.publication.version if found.publication is not None else 0
        return path

    return Operation(work, progress, timeout)


def _loadable(root: Path) -> Path:
    """A model that was pushed with --hf-cache has its files in its one snapshot."""
    snapshots = [*root.glob("snapshots/*")] if root.name.startswith("models--") else []
    return snapshots[0] if len(snapshots) == 1 else root


def list_names(
    pattern: str = "*", *, timeout: float | None = None, **options: Unpack[Options]
) -> Operation[list[Published]]:
    """The published names that match a pattern such as `ckpt:*`, the oldest first."""
    pattern, settings = pattern_meant(pattern, settings_of(options))

    async def ask() -> list[Published]:
        async with connected(settings) as client:
            names = sorted(await client.names(), key=lambda record: record.version)
        return [_published(record) for record in names if matches(pattern, record.reference)]

    return Operation(lambda _out, limit: patiently(ask, settings.at, limit), None, timeout)


def remove(
    ref: str, *, timeout: float | None = None, **options: Unpack[Options]
) -> Operation[Published]:
    """Withdraw NAME:TAG and delete its files on all machines, as `strew rm` does, and return what
    it was. Files stay if they have another name. Raises NotFoundError if it is not published."""
    ref, settings = name_meant(ref, settings_of(options))
    name = parse_name(ref)

    async def ask() -> Published:
        async with connected(settings) as client:
            present = await client.resolve(name)
            await withdraw(client, present, settings, own_signatory(settings))
        return _published(present)

    return Operation(lambda _out, limit: patiently(ask, settings.at, limit), None, timeout)


def _published(record: Publication) -> Published:
    return Published(
        reference=record.reference,
        artifact=record.artifact,
        name=record.name,
        size_bytes=record.size_bytes,
        published_unix_s=record.published_s,
    )
