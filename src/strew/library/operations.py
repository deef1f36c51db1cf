"""The functions of the Python API, each written once: strew.library.calls makes a blocking and an
asynchronous one of it. They run what the commands run."""

import os
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Unpack

from strew.client.activate import Activate, run_activate
from strew.client.arrival import arrival
from strew.client.connection import Deadline, connected
from strew.client.get import Get, getting
from strew.client.push import Push, is_path, run_push, times_of
from strew.client.status import reference_in, transfer_status
from strew.client.waves import parse_share, parse_waves
from strew.content.reference import parse_name
from strew.content.selection import Patterns, Selection
from strew.library.calls import OnProgress, Operation, Reporter
from strew.library.options import Options, StrPath, settings_of
from strew.library.results import Activated, Fetched, Pushed, Status, result_of
from strew.protocol.prefetches import is_image_address
from strew.settings.quantity import parse_duration
from strew.store.ingest.scanning import KeptAttributes
from strew.store.system.textfile import expanded


def _absolute(path: str) -> str:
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
    a slash, both go inside it. Files appear once all are verified; a call that fails or is
    cancelled leaves nothing. `replace` allows to replace a folder with other content. `include`
    and `exclude` select files, each by one pattern or several."""
    settings = settings_of(options)
    output = os.fspath(into or "") or "./"
    request = Get(
        reference=ref,
        output=_absolute(output) + ("/" if output.endswith("/") else ""),
        replace=replace,
        hf_cache=hf_cache,
        selection=Selection.of(include, exclude),
        is_embedded=True,
    )

    async def work(out: Reporter, _limit: Deadline) -> Fetched:
        with _keeping_working_folder():
            async with getting(request, settings, out) as got:
                for note in got.outcome.notes:
                    out.warn(note)
                return result_of(got.facts, Fetched)

    return Operation(work, progress, timeout)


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
    yields to other traffic."""
    settings = settings_of(options)
    source = os.fspath(path)
    request = Push(
        source=_absolute(source) if is_path(source) else source,
        name=name,
        wait=wait,
        expect=expect,
        fail_if_away=fail_if_away,
        stage=stage,
        background=background,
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
        await run_push(request, settings, out, limit)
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
    settings = settings_of(options)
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
        await run_activate(request, settings, out, limit)
        return result_of(out.facts(), Activated)

    return Operation(work, None, timeout)


def status(
    ref: str, *, trackerless: bool = False, timeout: float | None = None, **options: Unpack[Options]
) -> Operation[Status]:
    """How far each machine is with an artifact, as `strew status REF` shows it."""
    settings = settings_of(options)

    async def work(_out: Reporter, _limit: Deadline) -> Status:
        wanted = await reference_in(ref, settings)
        async with connected(settings, wanted) as client:
            state = await transfer_status(client, wanted, trackerless=trackerless)
        return result_of(state.facts(), Status)

    return Operation(work, None, timeout)


def wait_for(
    ref: str,
    *,
    progress: OnProgress | None = None,
    timeout: float | None = None,
    **options: Unpack[Options],
) -> Operation[Path]:
    """Wait until a name is published and this machine has it, and return its path: where the node
    has installed it, or if none follows the name, a download in `files` of the data folder."""
    settings = settings_of(options)
    return Operation(lambda out, limit: arrival(ref, settings, out, limit), progress, timeout)
