"""Makes index and disk agree again, after a kill, a restored backup or what users did.

Published content is never forgotten, and files on a disk that is not mounted are not gone."""

import contextlib
import os
from array import array
from collections import defaultdict

from strew.content.manifest import Manifest
from strew.errors import DiskError, StrewError
from strew.logs import Logger
from strew.store.chunks.placement import Placement
from strew.store.index import collection
from strew.store.index.catalogue import Catalogue
from strew.store.index.database import IndexRow
from strew.store.install import installing, keeping
from strew.store.system.folders import kind_at
from strew.store.system.posix import as_disk_errors
from strew.store.system.signatures import SIGNATURE_WORDS
from strew.store.target import hidden, parts
from strew.store.target.mark import mark_at
from strew.store.target.swap import restore_old

_log = Logger(__name__)


def recover(catalogue: Catalogue) -> None:
    """Make index and disk agree when a store is opened. Raises OSError if the store's own folder
    cannot be read."""
    _resolve_roots(catalogue)
    _find_own(catalogue)
    _forget_swapped_out(catalogue)
    ended = _delete_replaced(catalogue)
    targets = defaultdict(set)
    for row in catalogue.index.all():
        targets[os.path.dirname(row.root)].add(os.path.basename(row.root))
    for folder in catalogue.index.output_folders():
        restore_old(folder, targets[folder], ended)
        catalogue.leftovers.cleaned.add(folder)
    clean_up(catalogue)


def clean_up(catalogue: Catalogue) -> list[DiskError]:
    """Remove entries whose files are gone, and files without an entry; also called by gc.

    Returns errors for files beside targets, which are tried again the next time. Raises OSError if
    the store's own folder cannot be read."""
    index, errors = catalogue.index, []
    folders = index.output_folders()
    for row in index.all():
        if row.kept_name and not catalogue.disk_problem(os.path.dirname(row.root)):
            with contextlib.suppress(OSError, StrewError):
                keeping.settle(catalogue, row, may_rename=False)
    for row in index.all():
        if row.state == "complete" and collection.vanished(row):
            if not row.is_published and not catalogue.is_unmounted(row):
                with catalogue.idle(row.artifact) as is_idle:
                    if is_idle and index.get(row.artifact) == row:
                        catalogue.delete_entry(row.artifact)
        elif row.state == "complete" or (
            collection.vanished(row) and not parts.restore_part(row.root, row.artifact)
        ):
            try:  # a kill during the swap can leave the old version and a list of chunks
                parts.remove_part(row.root, row.artifact)
            except DiskError as error:
                errors.append(error)
    collection.finish_deletions(catalogue.own_folder)
    rows = index.all()
    on_disk = collection.own_artifacts(catalogue.own_folder) | catalogue.manifest_files.artifacts()
    for artifact in on_disk - {row.artifact for row in rows}:
        with catalogue.idle(artifact) as is_idle:
            if is_idle and index.get(artifact) is None:
                collection.remove_rest(catalogue.manifest_files, catalogue.own_folder, artifact)
    kept = {hidden.kept_as_old(row.kept_name) for row in rows if row.kept_name}
    for row in rows:
        if row.is_beside_target:
            kept.add(hidden.kept_as_old(os.path.basename(row.root)))
            installing.take_into_store(catalogue, row)
    for folder in folders:
        catalogue.deletion.find(folder, kept)
    return errors


def _forget_swapped_out(catalogue: Catalogue) -> None:
    """Forget the versions that a download had replaced, without recording it, when its process
    ended. They would count as installed if their names came back."""
    for row in catalogue.index.unfinished():
        if row.kind == "installed" and collection.vanished(row):
            with contextlib.suppress(OSError, StrewError):
                if (mark := mark_at(row.root)) and mark.is_of(row.artifact):
                    catalogue.forget_others_at(row.root, row.artifact)


def _delete_replaced(catalogue: Catalogue) -> set[str]:
    """Forget the replaced versions, whose holds have ended with their process. `clean_up` then
    finds their files. Returns their hidden names."""
    rows = [row for row in catalogue.index.all() if row.is_replaced]
    for row in rows:
        with contextlib.suppress(StrewError):  # then it ends as in a running process
            catalogue.delete_entry(row.artifact)
    return {os.path.basename(row.root) for row in rows}


def _resolve_roots(catalogue: Catalogue) -> None:
    """Resolve symbolic links that an administrator created since the last run, for example after
    moving a folder. While a process runs, links on the way to its files are not followed."""
    for row in catalogue.index.all():
        parent, name = os.path.split(row.root)
        root = os.path.join(os.path.realpath(parent), name)
        if root != row.root:
            catalogue.index.set_root(row.artifact, root)


def _find_own(catalogue: Catalogue) -> None:
    """Enter what lies in the store's own folder but not in the index: that may be older, from a
    backup or after a power loss, or new, because the one before was damaged. These may be the only
    copies. They are hashed when somebody reads them."""
    rows = {row.artifact: row for row in catalogue.index.all()}
    for artifact in collection.own_artifacts(catalogue.own_folder):
        row = rows.get(artifact)
        if row is not None and not collection.vanished(row):
            continue
        try:
            with as_disk_errors("read", catalogue.own_folder):
                _enter_own(catalogue, catalogue.manifest_files.get(artifact), row)
        except DiskError as error:
            _log.warning(
                "cannot serve a stored artifact before the next start",
                artifact=artifact,
                reason=str(error),
            )
        except StrewError as error:
            _log.warning(
                "cannot serve what is in this folder: push it again, then delete the folder",
                folder=os.path.dirname(catalogue.own_root(artifact, "_")),
                reason=str(error),
            )


def _enter_own(catalogue: Catalogue, manifest: Manifest, row: IndexRow | None) -> None:
    root = catalogue.own_root(manifest.id, manifest.name)
    if kind_at(root) == ("dir" if manifest.is_tree else "file"):
        placement = Placement(catalogue.pool, root, manifest.is_tree)
        unsigned = array("Q", bytes(8 * SIGNATURE_WORDS * len(manifest.entries)))
        copy = catalogue.open_complete(manifest, placement, "held", unsigned)
        try:
            catalogue.record_complete(copy, pinned=row is None or row.kind == "held")
        finally:
            catalogue.close_copy(manifest.id)
    elif row is None and kind_at(parts.part_path(root, manifest.id)):
        catalogue.index.save(IndexRow.from_manifest(manifest, "partial", "held", root))
