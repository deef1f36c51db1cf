"""`strew verify`: compares installed files with the manifest, and repairs them."""

import asyncio
import math
import os
from collections.abc import Sequence
from contextlib import suppress
from itertools import chain
from pathlib import Path
from typing import Annotated, Any, NamedTuple

from msgspec import structs

from strew.api.client.client import NodeClient
from strew.cli.call import command_app
from strew.cli.inputs.flags import (
    ClientFlags,
    ConfigFlags,
    DataFlags,
    RateFlags,
    Text,
    deadline_in,
    flag,
)
from strew.cli.inputs.own_node import configuration_beside_node
from strew.cli.inputs.parameters import Parameter
from strew.cli.inputs.stores import kept_signatures, placed, placed_at
from strew.cli.signals import interruptible
from strew.cli.terminal.logs import configure_logs
from strew.cli.terminal.output import Output
from strew.cli.views.signers import (
    ShownSignature,
    facts_of,
    manifest_signers,
    shown,
    stored_signatures,
)
from strew.client.access import Access
from strew.client.connection import (
    Found,
    connected,
    display_trust,
    open_trust,
    require_trusted,
    resolve,
    trackers_of,
)
from strew.client.deadlines import deadline
from strew.client.get.download import Job, download
from strew.client.get.get import method_for
from strew.client.machine.data_folders import is_loopback, listens
from strew.client.output.listener import run_with_progress
from strew.client.output.text import clean, counted
from strew.content.digest import ARTIFACT_ID_PREFIX, ArtifactId
from strew.content.manifest import Manifest
from strew.content.reference import Address, Link, Reference, parse_reference
from strew.errors import (
    ConfigurationError,
    InputChangedError,
    IntegrityError,
    NotFoundError,
    StrewError,
    UsageError,
)
from strew.protocol.publication import Publication, Signature
from strew.settings.config import Configuration, Precedence
from strew.settings.quantity import format_size
from strew.store.inspection import Damage, inspect
from strew.store.merge.rules import MergeRules, failure_of
from strew.store.merge.target_paths import TargetPaths
from strew.store.target.mark import MarkedArtifact, followed
from strew.tasks import in_thread

OTHER_REPAIR_S = 30.0
"""How long a repair waits for a node that has begun to restore the same files."""

app = command_app(
    "verify",
    "Check the content, modes and links of installed files against their manifest.\n\n"
    "PATH is a file or folder that 'strew node' or 'strew get' put in place. For NAME:TAG or an "
    "artifact id, its path is looked up in the local store. Can be used while a node is running.",
)

SHOWN_MAX = 20
"""Lines printed; --json has all."""


class _Subject(NamedTuple):
    """What to check: artifact and path. `signatures` of its manifest come from a store of this
    machine or from the tracker."""

    manifest: Manifest
    path: Path
    reference: Reference | None
    signatures: tuple[Signature, ...]


@app.default
async def verify(
    what: Annotated[
        str, Parameter(help="PATH, or NAME:TAG or an artifact id (blake3:...) that is stored here.")
    ],
    /,
    *,
    repair: Annotated[
        bool, flag("--repair", "Download damaged parts again and repair the files.")
    ] = False,
    expected: Annotated[
        Text, flag("--as", "Expected artifact at PATH: NAME:TAG or an artifact id.")
    ] = None,
    within: Annotated[Text, flag("--deadline", "Give up after this long, such as 10m.")] = None,
    store: DataFlags = DataFlags(),
    client: ClientFlags = ClientFlags(),
    rates: RateFlags = RateFlags(),
    file: ConfigFlags = ConfigFlags(),
    out: Output = Output(),
) -> int:
    """Check a path, or the local copy of a reference."""
    found = configuration_beside_node(
        "client", file, client, rates, store, transfers=True, reference=expected or what
    )
    configure_logs(found, quiet=True)
    async with interruptible(), deadline(deadline_in(within)):
        subject = await _subject(found, what, expected, out)
        occupant, progress = _place_of(subject.path).occupant(), out.progress()
        try:
            damage = await run_with_progress(
                lambda step: inspect(subject.manifest, subject.path, step),
                progress,
                str(subject.path),
                "checking",
            )
        finally:
            progress.close()
        signers = _signers(found, subject)
        facts = {**_facts(subject, damage), "manifest_signers": facts_of(signers)}
        _print_damage(subject, damage, out)
        if signers:
            out.note(f"its manifest is signed by {shown(signers)}")
        if damage and repair:
            try:
                facts |= await _repair(found, subject, occupant, out)
            except InputChangedError:  # a node that is asked for a lost chunk restores it itself
                await _wait_for_other_repair(subject.path)
                if await in_thread(inspect, subject.manifest, subject.path):
                    raise
                out.line("repaired: another process has restored the files")
                facts["repaired"] = True
    out.result(**facts)
    if damage and not repair:
        out.error(
            IntegrityError.code,
            f"{str(subject.path)!r} differs from the published version",
            "run the same command with --repair",
        )
        return IntegrityError.exit_code
    return 0


async def _subject(found: Configuration, what: str, expected: str | None, out: Output) -> _Subject:
    """Find manifest and path. An existing path takes precedence over a name."""
    path = Path(what)
    if _is_there(path):
        return await _subject_at(found, _behind_link(found, path), expected, out)
    if expected is not None:
        raise NotFoundError(f"nothing at {what!r}", hint="give the path of an installed artifact")
    if "/" in what and ":" not in what:
        raise NotFoundError(
            f"{what!r} does not exist",
            hint="if a node has installed it, the node downloads it again by itself while it runs",
        )
    reference = parse_reference(what)
    artifact = reference if isinstance(reference, str) else None
    if artifact is None:
        async with connected(found.settings, reference) as tracker:
            artifact = (await _believed(found, tracker, reference)).artifact
    known = placed(found, artifact)
    if known is None:
        raise NotFoundError(
            f"{what} is not complete in a store of this machine",
            hint="give its path, or the data folder of its store with --data",
        )
    return _Subject(known.manifest, known.path, reference, kept_signatures(found, artifact))


def _behind_link(found: Configuration, path: Path) -> Path:
    """The installed files to which a link such as `current` leads, or else the path itself. A
    release of one file lies in a folder of its own."""
    if not path.is_symlink():
        return path
    real = Path(os.path.realpath(path))
    inside = real.glob("*") if real.parent.name == "releases" else ()
    return next((each for each in chain([real], inside) if placed_at(found, each)), path)


async def _subject_at(
    found: Configuration, path: Path, expected: str | None, out: Output
) -> _Subject:
    """The expected artifact at a path: given by --as, known to a store or to its mark, or the
    newest of that name."""
    if expected is not None:
        reference = parse_reference(expected)
        async with connected(found.settings, reference) as tracker:
            artifact = (await _believed(found, tracker, reference)).artifact
            manifest = Manifest.parse(await tracker.manifest(artifact))
            signatures = await stored_signatures(tracker, artifact)
            return _Subject(manifest, path, reference, signatures)
    known = placed_at(found, path)
    if known is not None:
        signatures = kept_signatures(found, known.manifest.id)
        return _Subject(known.manifest, path, None, signatures)
    if (recorded := await _recorded_at(found, path)) is not None:
        return recorded
    name = _name_of(path)
    settings = found.settings
    with open_trust(settings) as trusting:
        async with connected(settings) as tracker:
            named = [record for record in await tracker.names() if record.name == name]
            if trusting is not None:
                named = list(filter(trusting.admits, named))
            if not named:
                raise NotFoundError(
                    f"no local store knows {str(path)!r}, and no trusted publisher has published "
                    f"{name!r}",
                    hint="give the whole installed folder or NAME:TAG, or add --as NAME:TAG",
                )
            if _is_in_release(path) and len({record.artifact for record in named}) > 1:
                raise NotFoundError(  # the newest would replace the files of another version
                    f"no local store knows which version {str(path)!r} is",
                    hint="give the expected artifact with --as",
                )
            newest = max(named, key=_version)
            out.note(
                f"comparing with {newest.reference}" + (", the newest" if len(named) > 1 else "")
            )
            raw = await tracker.manifest(newest.artifact)
            signatures = await stored_signatures(tracker, newest.artifact)
    return _Subject(Manifest.parse(raw), path, None, signatures)


async def _recorded_at(found: Configuration, path: Path) -> _Subject | None:
    """What `strew get` or `strew cp` has put at a path, by its mark. Raises the error of a tracker
    that does not answer: the path would be compared with another version, and repaired to it."""
    record = _record_at(path)
    raw = record.manifest
    if not raw and record.artifact.startswith(ARTIFACT_ID_PREFIX):
        async with connected(found.settings) as tracker:
            with suppress(NotFoundError):
                raw = await tracker.manifest(ArtifactId(record.artifact))
    with suppress(StrewError):  # the mark is damaged
        if raw and (manifest := Manifest.parse(raw)).id == record.artifact:
            return _Subject(manifest, path, None, kept_signatures(found, manifest.id))
    return None


def _place_of(path: Path) -> TargetPaths:
    return TargetPaths.of(Path(os.path.realpath(path)), is_tree=path.is_dir())


def _record_at(path: Path) -> MarkedArtifact:
    return _place_of(path).read_mark().record


async def _believed(found: Configuration, tracker: NodeClient, reference: Reference) -> Found:
    """Resolve a reference; its name must have a trusted signature."""
    settings, meant = found.settings, await resolve(tracker, reference)
    if meant.publication is not None:
        at = trackers_of(settings, reference)
        await require_trusted(meant.publication, structs.replace(settings, at=at))
    return meant


def _signers(found: Configuration, subject: _Subject) -> tuple[ShownSignature, ...]:
    """Signers of the manifest."""
    if not subject.signatures:
        return ()
    settings = structs.replace(found.settings, at=trackers_of(found.settings, subject.reference))
    return manifest_signers(subject.signatures, subject.manifest.raw, display_trust(settings))


def _name_of(path: Path) -> str:
    return path.absolute().name


def _is_in_release(path: Path) -> bool:
    """Whether a path is in a folder releases/TAG, also by way of the link `current`."""
    return path.absolute().parent.resolve().parent.name == "releases"


def _version(publication: Publication) -> int:
    return publication.version


def _is_there(path: Path) -> bool:
    try:
        return os.path.lexists(path)
    except ValueError:
        raise UsageError(f"{str(path)!r} is not a path") from None


async def _wait_for_other_repair(path: Path) -> None:
    """Wait until a node has restored a copy, unless that takes long or was interrupted."""
    from strew.store.target.repair import is_under_repair

    with suppress(TimeoutError):
        async with asyncio.timeout(OTHER_REPAIR_S):
            while await in_thread(is_under_repair, str(path)):
                await asyncio.sleep(0.05)


async def _repair(
    found: Configuration, subject: _Subject, occupant: str, out: Output
) -> dict[str, Any]:
    """Download damaged parts and repair the files, unless another version is there by then."""
    settings = found.settings
    trackers = trackers_of(settings, subject.reference)
    if found.origins["at"].source is Precedence.DEFAULT and not isinstance(subject.reference, Link):
        _require_process(trackers)
    access = Access.of(settings, subject.reference)
    await access.certify()
    shown = Found(subject.manifest.id, str(subject.path), None)
    async with method_for(access, shown, subject.manifest, intact_copy_within_s=math.inf) as method:
        job = Job(
            method=method,
            target=Path(followed(str(subject.path), is_tree=subject.manifest.is_tree)),
            rules=MergeRules(deletes="none", reads_all=True, replaces=True, only_over=occupant),
        )
        async with download(job, out) as outcome:
            pass
    for note in outcome.notes:
        out.warn(note)
    if outcome.merged.failure:
        raise failure_of(outcome.merged.failure)
    sent = format_size(outcome.fetched_bytes - outcome.saved_bytes)
    out.line(f"repaired: {sent} downloaded")
    return {"repaired": True, "fetched_bytes": outcome.fetched_bytes}


def _require_process(trackers: Sequence[Address]) -> None:
    """Raises ConfigurationError if these are addresses of this machine at which nothing listens. A
    download would wait for them until its timeout."""
    if all(map(is_loopback, trackers)) and not any(map(listens, trackers)):
        raise ConfigurationError(
            f"nothing runs at {', '.join(map(str, trackers))}",
            hint="give the address of the tracker with --at",
        )


def _facts(subject: _Subject, damage: Damage) -> dict[str, Any]:
    return {
        "artifact": subject.manifest.id,
        "path": str(subject.path),
        "size_bytes": subject.manifest.size_bytes,
        "chunks": subject.manifest.chunk_count,
        "intact": not damage,
        "bad_chunks": list(damage.bad_chunks),
        "bad_bytes": damage.bad_bytes,
        "differences": list(damage.differences),
        "repaired": False,
    }


def _print_damage(subject: _Subject, damage: Damage, out: Output) -> None:
    manifest = subject.manifest
    if not damage:
        out.line(
            f"{subject.path}: intact, {format_size(manifest.size_bytes)} in "
            f"{counted(manifest.chunk_count, 'chunk')}"
        )
        return
    if damage.bad_chunks:
        out.line(
            f"{subject.path}: {len(damage.bad_chunks)} of {manifest.chunk_count} chunks are "
            f"damaged, {format_size(damage.bad_bytes)}"
        )
    chunks = [
        [manifest.entries[span.entry_index].path for span in manifest.spans(index)]
        for index in damage.bad_chunks
    ]
    sure = dict.fromkeys(paths[0] for paths in chunks if len(paths) == 1)
    unsure = dict.fromkeys(path for paths in chunks for path in paths if path not in sure)
    lines = [
        *damage.differences,
        *(f"{path}: content differs" for path in sure),
        *(f"{path}: shares a damaged chunk with other files" for path in unsure),
    ]
    for line in lines[:SHOWN_MAX]:
        out.line(f"  {clean(line)}")  # a newline in a file name must not begin a line
    if len(lines) > SHOWN_MAX:
        out.line(f"  and {len(lines) - SHOWN_MAX} more")
