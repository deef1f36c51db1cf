"""Decides which artifacts the store deletes, and makes and deletes the folders of its own."""

import contextlib
import os
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path

from strew.content.digest import ARTIFACT_ID_PREFIX, ArtifactId, is_artifact_id
from strew.errors import StrewError
from strew.store.index.database import IndexRow
from strew.store.index.manifests import ManifestFiles
from strew.store.system.folders import kind_at, remove
from strew.store.system.footprints import (
    Footprint,
    among_themselves,
    footprint_of,
    freed_by,
    in_turn,
)
from strew.store.system.posix import disk_error
from strew.store.target import parts

_DELETED = ".deleted"


def in_order(rows: Iterable[IndexRow]) -> list[IndexRow]:
    """Artifacts in the order in which `strew gc` deletes them: incomplete ones before
    complete ones, and of each the one that was used longest ago first."""
    return sorted(rows, key=lambda row: (row.state == "complete", row.last_used_unix_s))


def own_sizes(rows: Iterable[IndexRow]) -> dict[ArtifactId, Footprint]:
    """What the store's own artifacts count for its limit. Folders are walked, so that a file which
    several of them share counts once."""

    def size_of(row: IndexRow) -> Footprint:
        path = row.root if row.state == "complete" else parts.part_path(row.root, row.artifact)
        found = footprint_of(path, "content") if row.is_tree else None
        return found or Footprint(row.size_bytes, Counter())

    return among_themselves({row.artifact: size_of(row) for row in rows if row.kind == "held"})


def choose(
    rows: Sequence[IndexRow],
    limit_bytes: int | None,
    *,
    is_busy: Callable[[ArtifactId], bool],
    short_bytes: int = 0,
) -> list[IndexRow]:
    """The artifacts to delete: those whose files are gone, except published ones, then the store's
    own that are neither pinned nor kept.

    The store's own artifacts are deleted `in_order` until the rest fits into `limit_bytes` and
    `short_bytes` were freed."""
    lost = [row for row in rows if vanished(row) and not is_busy(row.artifact)]
    going = [row for row in lost if not row.is_published]
    gone = {row.artifact for row in lost}
    own = [row for row in rows if row.kind == "held" and row.artifact not in gone]
    if limit_bytes is None and short_bytes <= 0:
        return going
    sizes = own_sizes(own)
    if limit_bytes is not None:
        short_bytes = max(short_bytes, freed_by(sizes.values()) - limit_bytes)
    free = (row for row in in_order(own) if not (row.stays or is_busy(row.artifact)))
    for row, _, freed_bytes in in_turn(((row, sizes[row.artifact]) for row in free), Counter()):
        if short_bytes <= 0:
            break
        going.append(row)
        short_bytes -= freed_bytes
    return going


def own_artifacts(own_folder: Path) -> set[ArtifactId]:
    """The artifacts that have a folder in the store's own. Other names there are a user's, who
    chose a data folder that was in use. Raises OSError if the folder cannot be read."""
    ids = [ARTIFACT_ID_PREFIX + name for name in os.listdir(own_folder)]
    return {ArtifactId(id) for id in ids if is_artifact_id(id)}


def make_own_folder(root: str) -> None:
    """Create the folder for the place of an artifact in the store. Raises OSError if that fails."""
    os.makedirs(os.path.dirname(root), mode=0o700, exist_ok=True)


def remove_rest(manifest_files: ManifestFiles, own_folder: Path, artifact: ArtifactId) -> None:
    """Delete the manifest and an unfinished copy of an artifact that is not in the index. Complete
    content stays, as it may be the only copy: the next start enters it again."""
    folder = str(own_folder / artifact.removeprefix(ARTIFACT_ID_PREFIX))
    if kind_at(folder):
        with contextlib.suppress(StrewError):
            name = manifest_files.get(artifact).name
            parts.remove_part(os.path.join(folder, name), artifact)
        with contextlib.suppress(OSError):  # it is not empty
            os.rmdir(folder)
    if not kind_at(folder):
        manifest_files.remove(artifact)


def finish_deletions(own_folder: Path) -> None:
    """Delete what `remove_own` left after an error or a kill, unless the disk refuses it."""
    for name in os.listdir(own_folder):
        artifact = ARTIFACT_ID_PREFIX + name.removesuffix(_DELETED)
        if name.endswith(_DELETED) and is_artifact_id(artifact):
            with contextlib.suppress(OSError):
                remove(str(own_folder / name))


def remove_own(own_folder: Path, artifact: ArtifactId) -> None:
    """Delete the files of one of the store's own artifacts. Their folder is renamed first, as what
    a kill leaves must not be taken for content that the index does not know."""
    folder = str(own_folder / artifact.removeprefix(ARTIFACT_ID_PREFIX))
    try:
        remove(folder + _DELETED)
        with contextlib.suppress(FileNotFoundError):
            os.rename(folder, folder + _DELETED)
            remove(folder + _DELETED)
    except OSError as error:
        raise disk_error(error, "remove", folder) from None


def vanished(row: IndexRow) -> bool:
    """Whether the files of an artifact are gone."""
    if row.kept_name:
        return False  # `keeping.settle` decides that
    path = row.root if row.state == "complete" else parts.part_path(row.root, row.artifact)
    return kind_at(path) != ("dir" if row.is_tree else "file")
