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
from typing import Literal, Unpack

from strew.client.access import Access
from strew.client.connection import Found, connected, connected_to_signer
from strew.client.deadlines import Deadline, Reached
from strew.client.fleet.away import Demand
from strew.client.fleet.status import reference_in, transfer_status
from strew.client.fleet.volumes import ask_for_pods, warn_of_pods
from strew.client.fleet.waiting import retrying
from strew.client.get.arrival import arrival, published
from strew.client.get.get import Got, getting_unless_recorded
from strew.client.get.request import REPAIRING, Get, Wording
from strew.client.naming import own_signatory, withdraw
from strew.client.push.push import run_push
from strew.client.push.request import Push, is_path, times_of
from strew.client.release.activate import Activate, run_activate
from strew.client.release.removal import Removal
from strew.client.release.waves import parse_share, parse_waves
from strew.client.versions.finding import find_current, outage_of
from strew.content.digest import ARTIFACT_ID_PREFIX
from strew.content.image import is_image_address
from strew.content.name_patterns import matches
from strew.content.reference import LINK_PREFIX, Reference, parse_name
from strew.content.selection import Patterns
from strew.errors import UsageError, quoted
from strew.library.addresses import name_meant, pattern_meant, version_found, version_meant
from strew.library.calls import OnProgress, Operation, Reporter
from strew.library.options import Options, StrPath, selection_of, settings_of
from strew.library.results import Activated, Arrived, Fetched, Published, Pushed, Status, result_of
from strew.protocol.publication import Publication
from strew.settings.quantity import parse_duration
from strew.settings.settings import Settings
from strew.store.ingest.scanning import KeptAttributes
from strew.store.system.textfile import expanded


def absolute(path: str) -> str:
    """Make a path absolute, because the program may change its working folder while the call
    runs."""
    return str(expanded(path).absolute())


def _working_folder() -> str | None:
    """The working folder; None if it was deleted."""
    with suppress(FileNotFoundError):
        return os.getcwd()
    return None


@contextmanager
def _keeping_working_folder() -> Iterator[None]:
    """Enter the working folder again if a download has replaced it as a whole."""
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
    archive: bool = False,
    hf_cache: bool = False,
    progress: OnProgress | None = None,
    timeout: float | None = None,
    **options: Unpack[Options],
) -> Operation[Fetched]:
    """Download a file or a folder, as `strew get REF -o INTO` does.

    Files appear once all are verified, and your other files in a folder stay. After a call that
    fails or is cancelled, the next one resumes. If the files are there, they are not read again.

    Args:
        ref: NAME:TAG, an id, a strew:// link, an hf:// model, or a ticket of `share`.
        into: The path that the file or folder gets. A file goes inside it if it is an existing
            folder, and both do if it ends with a slash. The default is "./".
        include: One pattern or several, such as "*.json". Only files that match are taken.
        exclude: Patterns of files to leave out, even if they are included.
        replace: Whether to go on if a folder of yours is where a file should go, or the reverse.
            It is then kept aside.
        archive: Whether to remove nothing, and to give files their published groups and set-uid
            bits, and as root their owners, as `strew cp -a` does.
        hf_cache: Whether to arrange an hf:// model as Hugging Face's clients keep it.
        progress: A function that is called with each `Progress`.
        timeout: Seconds until the call raises DeadlineExceededError. None sets no limit.
        **options: Settings such as `at` and `token`; see `strew.Options`.

    Returns:
        A `Fetched`, which works as a path.

    Raises:
        NotFoundError: The version is not published, or the patterns select no file.
        IntegrityError: Its signature is not trusted, or peers send only wrong chunks.
        DiskError: The files cannot be written.

    Example:
        >>> folder = strew.get("model:1", "config", include="*.json")
        >>> [file.name for file in folder.path.iterdir()]
        ['config.json']
    """
    selection = selection_of(include, exclude)
    rules = REPAIRING.archived() if archive else REPAIRING
    request = Get(
        reference=ref, replace=replace, rules=rules, hf_cache=hf_cache, selection=selection
    )
    fetched = fetching(getting_unless_recorded, request, into, options)

    async def work(out: Reporter, limit: Deadline) -> Fetched:
        async with fetched(out, limit) as result:
            return result

    return Operation(work, progress, timeout)


_WORDING = Wording(output="into", replace="replace=True")


def fetching(
    getting: Callable[[Get, Settings, Reporter, Deadline], AbstractAsyncContextManager[Got]],
    request: Get,
    into: StrPath | None,
    options: Options,
) -> Callable[[Reporter, Deadline], AbstractAsyncContextManager[Fetched]]:
    """Prepare a download for this program. Others are served while its context is open."""
    settings, output = settings_of(options), os.fspath(into or "") or "./"
    output = absolute(output) + ("/" if output.endswith("/") else "")

    @asynccontextmanager
    async def fetched(out: Reporter, limit: Deadline) -> AsyncIterator[Fetched]:
        reference, own = await version_meant(request.reference, settings, limit)
        meant = dataclasses.replace(request, reference=reference, output=output, wording=_WORDING)
        async with AsyncExitStack() as stack:
            with _keeping_working_folder():
                got = await stack.enter_async_context(getting(meant, own, out, limit))
            for note in got.outcome.notes:
                out.warn(note)
            yield result_of(got.facts(), Fetched)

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
    size: Literal[0] | None = None,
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
    """Publish a file or a folder, as `strew push` does.

    Args:
        path: A path, an address (https://, s3://, gs://, az://, hf://, oci://), or the id of a
            stored artifact.
        name: NAME:TAG to publish it under. The default is its file name with the tag "latest".
        include: One pattern or several, such as "*.json". Only files that match are published.
        exclude: Patterns of files to leave out, even if they are included.
        wait: Whether to wait until all nodes that follow the name have the version.
        expect: A number of nodes that is enough. Once they have the version, others may fail.
            0 is like `wait`, but succeeds if no node follows the name.
        fail_if_away: Whether to fail if a machine that follows the name is away.
        stage: Whether only to put the version on the machines, for `activate`.
        background: Whether the transfer yields to other traffic between sites, and to other pushes.
        base: The path of the version that the origin has, to upload only a patch against it. The
            default is a copy of the last push of NAME, if that was packed.
        digest: The expected digest of an https:// file, as "sha256:HEX".
        size: 0 says that the source is meant to be empty. Without it, a source with only folders
            and empty files does not replace a version that has content.
        hf_cache: Whether to publish an hf:// model in the layout of Hugging Face's cache.
        file_name: The name on the machines for the file or folder at an address.
        wave: The machines that fetch an oci:// image: a label such as "canary", or a share such as
            "10%". The option `zone` limits them to a zone. By default all mirrors fetch it.
        times: "keep" to publish modification times, or one date for all files, such as
            "2026-01-31". By default files get the time at which they arrive.
        keep_owners: Whether to publish owners, set-uid bits, capabilities and extended attributes.
        follow_links: Whether to publish what symbolic links lead to, instead of the links.
        any_name: Whether to accept file names with control characters or invalid UTF-8.
        progress: A function that is called with each `Progress`.
        timeout: Seconds until the call raises DeadlineExceededError. None sets no limit.
        **options: Settings such as `at` and `token`; see `strew.Options`.

    Returns:
        A `Pushed`. It counts nodes only with `wait` or `expect`.

    Raises:
        PartialError: The version is published, but awaited nodes did not get it, a hook failed, or
            there was no node to wait for.
        NotFoundError: The source does not exist, or the patterns select no file.
        InputChangedError: A file was modified while it was read.
        IntegrityError: The file does not have the `digest`, or the source is unexpectedly empty.
        ConfigurationError: With `stage`, a machine would install the version at once.

    Example:
        >>> pushed = strew.push("build", "app:1.1", exclude="*.log", wait=True, timeout=600)
        >>> pushed.reference, pushed.nodes_done
        ('app:1.1', 1)
    """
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
        size_bytes=size,
        hf_cache=hf_cache,
        file_name=file_name,
        kept=KeptAttributes(
            *(times_of(times), keep_owners, follow_links, any_name),
            selection=selection_of(include, exclude),
        ),
        zone=options.get("zone") if is_image_address(source) else None,
        wave=str(wave) if wave is not None else None,
    )

    async def work(out: Reporter, limit: Deadline) -> Pushed:
        await retrying(
            partial(run_push, request, settings, out, limit), outage_of(settings.at, limit)
        )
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
    force: bool = False,
    expect: int = 1,
    fail_if_away: bool = False,
    timeout: float | None = None,
    **options: Unpack[Options],
) -> Operation[Activated]:
    """Make a staged version the active one, as `strew activate` does.

    Args:
        ref: NAME:TAG of a published version.
        waves: The groups of machines that activate it in turn, each a label or a share of all, such
            as ["canary", "10%", "100%"].
        pause: The time between two waves, in seconds or as a text such as "5m".
        quorum: The share or number of machines that must have the version on disk.
        max_failed: The share or number of machines of a wave that may fail.
        rollback_on_failure: Whether to activate the earlier version again if a wave fails.
        force: Whether to activate the version although a rollback has aborted its rollout.
        expect: The fewest machines that must activate it. With 0, it may reach none.
        fail_if_away: Whether to fail if a machine that follows the name is away.
        timeout: Seconds until the call raises DeadlineExceededError. None sets no limit.
        **options: Settings such as `at` and `token`; see `strew.Options`.

    Returns:
        An `Activated`, with the result of each wave.

    Raises:
        PartialError: Too few machines have the version or have activated it, or a wave failed, even
            if it was rolled back.
        NotFoundError: The version is not published.
        ConfigurationError: A rollback has aborted its rollout, and `force` is not set.

    Example:
        >>> staged = strew.push("build", "app:2.0", stage=True, wait=True)
        >>> strew.activate("app:2.0", waves=["canary", "100%"], rollback_on_failure=True).complete
        True
    """
    ref, settings = name_meant(ref, settings_of(options))
    request = Activate(
        name=parse_name(ref),
        quorum=parse_share(str(quorum)),
        max_failed=parse_share(str(max_failed)),
        waves=parse_waves(waves if isinstance(waves, str) else ",".join(map(str, waves))),
        pause_s=parse_duration(pause if isinstance(pause, str) else f"{pause:f}"),
        demand=Demand(expect, fail_if_away),
        rollback_on_failure=rollback_on_failure,
        force=force,
    )

    async def work(out: Reporter, limit: Deadline) -> Activated:
        await retrying(
            partial(run_activate, request, settings, out, limit), outage_of(settings.at, limit)
        )
        return result_of(out.facts(), Activated)

    return Operation(work, None, timeout)


def status(
    ref: str, *, trackerless: bool = False, timeout: float | None = None, **options: Unpack[Options]
) -> Operation[Status]:
    """Report how far each machine is with a version, as `strew status REF` does.

    Args:
        ref: NAME:TAG, an id, a strew:// link, or an oci:// image.
        trackerless: Whether to use the nodes' gossip instead of the tracker's records.
        timeout: Seconds until the call raises DeadlineExceededError. None sets no limit.
        **options: Settings such as `at` and `token`; see `strew.Options`.

    Returns:
        A `Status`, with a `NodeStatus` for each machine.

    Raises:
        NotFoundError: The version is not published.

    Example:
        >>> state = strew.status("app:1.0")
        >>> print(f"{state.done} of {state.total} machines have it")
        1 of 1 machines have it
    """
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
        return await retrying(partial(ask, text, own), outage_of(own.at, limit))

    return Operation(work, None, timeout)


def wait_for(
    ref: str,
    *,
    after: Arrived | str | None = None,
    progress: OnProgress | None = None,
    timeout: float | None = None,
    **options: Unpack[Options],
) -> Operation[Arrived]:
    """Wait until a version is the current one and this machine has it, and hold its files.

    They come from this machine's node, or are downloaded if no node here follows the name.

    Args:
        ref: NAME:TAG, or a pattern such as "policy:*". A pattern means the version that is active
            for this machine, or the last published one of a name that was never activated.
        after: An earlier result or an id, to wait for another version. After a rollback, that is
            an older one.
        progress: A function that is called with each `Progress`.
        timeout: Seconds until the call raises DeadlineExceededError. None sets no limit.
        **options: Settings such as `at` and `token`; see `strew.Options`.

    Returns:
        An `Arrived`. It is a path, whose files stay as they are until its `with` block ends.

    Raises:
        IntegrityError: The version's signature is not trusted.
        DiskError: The files cannot be written.

    Example:
        >>> with strew.wait_for("model:*", timeout=600) as model:
        ...     print(model.reference, (model / "weights.bin").read_bytes())
        model:1 b'0123456789'
    """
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
        is_retagged = isinstance(after, Arrived) and found.reference != after.reference
        return found.artifact != known or is_retagged

    async def work(out: Reporter, limit: Deadline) -> Arrived:
        async def find() -> tuple[Reference, Found]:
            state = f"{ref} is not published" if after is None else f"{ref} has no next version"
            if pattern and after is None:
                state += ", or not activated"
            limit.reached = lambda: Reached(state)
            if not pattern:
                return await version_found(ref, settings, limit)
            current = partial(find_current, Access.of(settings), pattern)
            found = await retrying(current, outage_of(settings.at, limit))
            return found.artifact, found

        reference, found = await published(find, is_wanted, outlasts_outages=after is not None)
        got = await arrival(reference, found, settings, out, limit)
        path = Arrived(_loadable(got.path))
        path.reference, path.artifact, path._release = found.reference, found.artifact, got.release
        return path

    return Operation(work, progress, timeout)


def _loadable(root: Path) -> Path:
    """The path that a program should load. A model that was pushed with --hf-cache has its files in
    its one snapshot."""
    snapshots = [*root.glob("snapshots/*")] if root.name.startswith("models--") else []
    return snapshots[0] if len(snapshots) == 1 else root


def list_names(
    pattern: str = "*", *, timeout: float | None = None, **options: Unpack[Options]
) -> Operation[list[Published]]:
    """List the published versions.

    Args:
        pattern: A pattern of NAME:TAG, such as "ckpt:*". The default matches all.
        timeout: Seconds until the call raises DeadlineExceededError. None sets no limit.
        **options: Settings such as `at` and `token`; see `strew.Options`.

    Returns:
        A list of `Published`, the oldest first. It is empty if nothing matches.

    Raises:
        UnavailableError: No tracker answers.

    Example:
        >>> [version.reference for version in strew.list("model:*")]
        ['model:1']
    """
    pattern, settings = pattern_meant(pattern, settings_of(options))

    async def ask() -> list[Published]:
        async with connected(settings) as client:
            names = sorted(await client.names(), key=lambda record: record.version)
        return [_published(record) for record in names if matches(pattern, record.reference)]

    return Operation(
        lambda _out, limit: retrying(ask, outage_of(settings.at, limit)), None, timeout
    )


def remove(
    ref: str, *, timeout: float | None = None, **options: Unpack[Options]
) -> Operation[Published]:
    """Remove a version, and delete its files on all machines, as `strew rm` does.

    Files stay if another version has them too. If pods use the version, a warning is logged.

    Args:
        ref: NAME:TAG of the version.
        timeout: Seconds until the call raises DeadlineExceededError. None sets no limit.
        **options: Settings such as `at` and `token`; see `strew.Options`.

    Returns:
        A `Published`, which says what the version was.

    Raises:
        NotFoundError: The version is not published.
        ConfigurationError: Machines would return to a version that has failed or was rolled back.

    Example:
        >>> pushed = strew.push("build", "trial:1")
        >>> strew.remove("trial:1").artifact == pushed.artifact
        True
    """
    ref, settings = name_meant(ref, settings_of(options))
    name = parse_name(ref)

    async def ask(out: Reporter) -> Published:
        async with connected_to_signer(settings) as client:
            present = await client.resolve(name)
            pods = await ask_for_pods(client, out)
            removal = Removal(client, settings, await client.names(), out)
            for record in await removal.prepare(present):
                await withdraw(client, record, own_signatory(settings))
                warn_of_pods(record, pods, out)
        return _published(present)

    async def work(out: Reporter, limit: Deadline) -> Published:
        return await retrying(partial(ask, out), outage_of(settings.at, limit))

    return Operation(work, None, timeout)


def _published(record: Publication) -> Published:
    return Published(
        reference=record.reference,
        artifact=record.artifact,
        name=record.name,
        size_bytes=record.size_bytes,
        published_unix_s=record.published_s,
    )
