"""`strew gc`: shows what a store keeps, and deletes what is not needed."""

from collections.abc import Container, Mapping
from pathlib import Path
from typing import Annotated, Any, NamedTuple

from strew.agent.volumes import folder as volumes
from strew.cli.call import command_app
from strew.cli.inputs.flags import (
    ConfigFlags,
    DataFlags,
    Text,
    configuration,
    flag,
    own_configuration,
    read_flag,
)
from strew.cli.inputs.packaged import unreadable_unit
from strew.cli.inputs.parameters import Parameter
from strew.cli.inputs.stores import data_folders, names_in
from strew.cli.terminal.logs import configure_logs
from strew.cli.terminal.output import Output
from strew.cli.terminal.tables import table
from strew.client.machine import unfinished
from strew.client.machine.kept import KEPT
from strew.client.machine.leftovers import Leftover, leftovers
from strew.content.digest import ArtifactId
from strew.content.reference import parse_reference
from strew.errors import ConfigurationError, DiskError, NotFoundError, UsageError
from strew.settings.config import Precedence
from strew.settings.quantity import format_size, parse_size
from strew.store.disk import DiskStore, in_use
from strew.store.index.collection import own_sizes
from strew.store.index.database import IndexRow
from strew.store.inspection import StoreInspection
from strew.store.system.footprints import freed_by
from strew.store.system.room import KeepFree
from strew.store.target import hidden
from strew.store.target.leftovers import is_unused_part
from strew.store.target.parts import part_path
from strew.store.values import CacheUsage

app = command_app(
    "gc",
    "Show what the store keeps and why, and delete what is not needed.\n\n"
    "Removes artifacts whose files are gone. --limit deletes the cached artifacts that are "
    "no longer published and were used longest ago, until the rest fits; what came through mirrors "
    "goes first. Installed, mounted and published files are never deleted. A running node or serve "
    "does this by itself: this command then only lists.\n\n"
    "Without ids, it also deletes what commands and Python programs have left, unless they still "
    "use it: what 'strew cp', share and push have kept of their sources, interrupted downloads, "
    "the files of strew.wait_for, and the temporary folders of killed commands.",
)

_UNTIL_FULL = "deleted when space is needed"
_MOUNTED = "mounted by a pod"


class Mirrored(NamedTuple):
    """The contents that came through mirrors, which are too many to list."""

    freed_bytes: int = 0
    kept_bytes: int = 0


class Kept(NamedTuple):
    """An artifact that stays, with the reason."""

    row: IndexRow
    why: str


@app.default
def gc(
    *artifacts: Annotated[
        str, Parameter(help="Ids (blake3:...) of artifacts to delete, even if pinned.")
    ],
    limit: Annotated[
        Text, flag("--limit", "Size limit for cached artifacts, such as 20G. 0 deletes all.")
    ] = None,
    dry_run: Annotated[bool, flag("--dry-run", "Only show what would be deleted.")] = False,
    store: DataFlags = DataFlags(),
    file: ConfigFlags = ConfigFlags(),
    out: Output = Output(),
) -> None:
    """Delete cached artifacts over the limit and the given ones; list the rest."""
    found = configuration("node", file, store)
    configure_logs(found, quiet=True)
    problem = unreadable_unit(found)
    folders = [] if problem else data_folders(found)
    of_commands = own_configuration("client", file, store).settings.data
    left_over = [] if artifacts else leftovers(filter(None, (of_commands, *folders)))
    unused = [leftover for leftover in left_over if leftover.remove]
    limit_bytes = read_flag("--limit", limit, parse_size, found.settings.store_limit_bytes)
    named = {_artifact(text) for text in artifacts}
    surveys = [StoreInspection(folder) for folder in folders]
    if surveys and found.origins["data"].source is not Precedence.DEFAULT:
        _require_data_folder(surveys[0], left_over)
    if not problem:
        _require_stored(named, surveys)
    gone: list[IndexRow] = []
    kept: list[Kept] = []
    mirrored, freed_bytes = Mirrored(), 0
    for survey in surveys:
        ours = [row for row in survey.rows if row.artifact in named]
        mounted = volumes.taken(survey.folder)
        chosen = survey.droppable(limit_bytes, mounted)
        going = {row.artifact: row for row in (*chosen, *ours)}
        is_in_use = survey.is_in_use()
        sizes = own_sizes(survey.rows)
        left_bytes = None if limit_bytes is None else max(0, limit_bytes - freed_by(sizes.values()))
        room_bytes = _room_for_mirrored(survey, left_bytes, found.settings.mirror_keep_bytes)
        surplus_bytes = max(0, survey.cached.size_bytes - room_bytes)
        if is_in_use and not dry_run:
            if ours or (limit is not None and not named):
                raise in_use(survey.folder)
            going, surplus_bytes = {}, 0  # the running process cleans up its store
        if (going or surplus_bytes) and not dry_run:
            left = _drop(
                survey.folder,
                limit_bytes,
                room_bytes,
                [row.artifact for row in ours],
                found.settings.keep_free,
            )
            surplus_bytes = survey.cached.size_bytes - left.size_bytes
        mirrored = Mirrored(
            mirrored.freed_bytes + surplus_bytes,
            mirrored.kept_bytes + survey.cached.size_bytes - surplus_bytes,
        )
        gone += going.values()
        freed_bytes += freed_by(sizes[artifact] for artifact in going.keys() & sizes)
        kept += _kept_in(survey, going, mounted, out, is_in_use=is_in_use)
    freed_bytes += mirrored.freed_bytes + sum(leftover.size_bytes for leftover in unused)
    if not dry_run:
        for leftover in unused:
            leftover.delete()
    _print(gone, kept, mirrored, left_over, out)
    if problem:  # only now, so that a user's own leftovers are deleted on such a machine too
        raise ConfigurationError(problem, hint="or name a folder with --data")
    verb = "would be freed" if dry_run else "freed"
    has_deleted = gone or unused or freed_bytes
    out.note(f"{format_size(freed_bytes)} {verb}" if has_deleted else "nothing to delete")
    out.result(
        dry_run=dry_run,
        freed_bytes=freed_bytes,
        artifacts=[_facts(row) for row in gone],
        kept=[{**_facts(row), "why": why} for row, why in kept],
        mirrored_freed_bytes=mirrored.freed_bytes,
        mirrored_kept_bytes=mirrored.kept_bytes,
        leftovers=list(map(_leftover_facts, unused)),
        leftovers_kept=[_leftover_facts(leftover) for leftover in left_over if not leftover.remove],
    )


def _kept_in(
    survey: StoreInspection,
    going: Container[ArtifactId],
    mounted: Container[ArtifactId],
    out: Output,
    *,
    is_in_use: bool,
) -> list[Kept]:
    try:
        names = names_in(survey.folder)
    except DiskError as error:
        out.warn(f"{error.message}; names are not shown")
        names = None
    return [
        Kept(
            row,
            _MOUNTED
            if row.kind == "held" and row.artifact in mounted
            else _why(row, names, is_in_use=is_in_use),
        )
        for row in survey.rows
        if row.artifact not in going
    ]


def _require_stored(named: set[ArtifactId], surveys: list[StoreInspection]) -> None:
    if missing := named - {row.artifact for survey in surveys for row in survey.rows}:
        raise NotFoundError(
            f"{min(missing)} is not in a store of this machine",
            hint="give its data folder with --data",
        )


def _require_data_folder(survey: StoreInspection, left_over: list[Leftover]) -> None:
    """Raises NotFoundError if neither a node nor a command has used the folder."""
    folder = survey.folder.resolve()
    if not (
        survey.exists
        or any((folder / name).is_dir() for name in (*KEPT, "fetch", "files"))
        or any(folder in leftover.path.parents for leftover in left_over)
        or (folder / unfinished.FOLDER).is_dir()
    ):
        raise NotFoundError(f"no store in {str(survey.folder)!r}", hint="check --data")


def _room_for_mirrored(survey: StoreInspection, left_bytes: int | None, own: int | None) -> int:
    """How much of what came through mirrors may stay: what other artifacts leave of the limit, at
    most its `own` limit."""
    return min(size for size in (survey.cached.size_bytes, left_bytes, own) if size is not None)


def _drop(
    folder: Path,
    limit_bytes: int | None,
    room_bytes: int,
    named: list[ArtifactId],
    keep_free: KeepFree,
) -> CacheUsage:
    """Delete artifacts; returns what is left in the cache. Raises DiskError if the folder is in
    use."""
    store = DiskStore(folder, keep_free=keep_free)
    try:
        store.gc(
            limit_bytes=limit_bytes,
            dry_run=False,
            spare=volumes.taken(folder),
            cache_limit_bytes=room_bytes,
        )
        remaining = {stored.artifact for stored in store.artifacts()}
        for artifact in named:
            if artifact in remaining:
                store.drop(artifact)
        return store.cache.usage()
    finally:
        store.close()


def _why(row: IndexRow, known: Mapping[ArtifactId, list[str]] | None, *, is_in_use: bool) -> str:
    """The reason why an artifact stays. The `known` names are None if they cannot be read."""
    names = (known or {}).get(row.artifact)
    if row.state == "partial":
        is_set_aside = is_unused_part(part_path(row.root, row.artifact))
        return "downloading" if is_in_use and not is_set_aside else "incomplete"
    if row.kind == "external":
        return f"published from {row.root}"
    if row.is_beside_target:
        if row.root.endswith(hidden.KEPT):
            return f"replaced, at {row.root} until it is copied into the store"
        return f"replaced, at {row.root} while somebody downloads it"
    if row.kind == "installed":
        return f"installed at {row.root}"
    if row.pinned and known is None:
        return "origin"
    if row.pinned:
        return f"origin of {', '.join(sorted(names))}" if names else "origin, without a name"
    if row.kept:
        return f"kept, named {', '.join(sorted(names))}" if names else "kept"
    return _UNTIL_FULL


def _print(
    gone: list[IndexRow],
    kept: list[Kept],
    mirrored: Mirrored,
    left_over: list[Leftover],
    out: Output,
) -> None:
    rows: list[tuple[str, ...]] = [
        (row.name, format_size(row.size_bytes), _what(row), row.artifact) for row in gone
    ]
    rows += [
        (row.name, format_size(row.size_bytes), f"stays: {why}", row.artifact)
        for row, why in sorted(kept, key=lambda entry: -entry.row.size_bytes)
    ]
    for size_bytes, what in zip(mirrored, ("deleted", f"stays: {_UNTIL_FULL}"), strict=True):
        if size_bytes:
            rows.append(("(from mirrors)", format_size(size_bytes), what, ""))
    rows += [
        (str(path), format_size(size_bytes), f"{'deleted' if remove else 'stays'}: {what}", "")
        for path, size_bytes, what, remove in left_over
    ]
    if rows:
        for line in table([("NAME", "SIZE", "WHAT", "ARTIFACT"), *rows], right=frozenset({1})):
            out.line(line)


def _what(row: IndexRow) -> str:
    return "deleted" if row.kind == "held" else "forgotten"


def _facts(row: IndexRow) -> dict[str, Any]:
    return {
        "artifact": row.artifact,
        "name": row.name,
        "size_bytes": row.size_bytes,
        "kind": row.kind,
        "path": row.root,
    }


def _leftover_facts(leftover: Leftover) -> dict[str, Any]:
    return {"path": str(leftover.path), "size_bytes": leftover.size_bytes, "what": leftover.what}


def _artifact(text: str) -> ArtifactId:
    reference = parse_reference(text)
    if not isinstance(reference, str):
        raise UsageError(f"{text[:80]!r} is not an artifact id", hint="'strew ls' shows the ids")
    return ArtifactId(reference)
