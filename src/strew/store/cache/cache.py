"""Cached artifacts: contents from outside, which can be read from their source again.

They are the store's own artifacts with a time of last use, and lie in `held/cache/ID`. There may be
hundreds of thousands, so nothing that lists artifacts sees them, and their manifests are in the
index. Nothing of them is flushed. After a power loss their files may therefore contain anything:
each chunk is hashed before it is first read from an artifact that was opened from the index. Files
without an entry are deleted."""

import contextlib
import os
from collections.abc import Iterable
from functools import partial
from pathlib import Path

from strew.content.digest import ARTIFACT_ID_PREFIX, ArtifactId, is_artifact_id
from strew.content.manifest import Manifest
from strew.errors import NotFoundError, StrewError
from strew.store.cache.spool import Spool, is_left_over
from strew.store.chunks.states import CopyState
from strew.store.index import collection
from strew.store.index.catalogue import Catalogue
from strew.store.index.database import CACHED_BYTES_MIN, IndexRow
from strew.store.install import keeping
from strew.store.system.folders import remove
from strew.store.system.posix import as_disk_errors, free_bytes_at
from strew.store.target import hidden, shape
from strew.store.values import CacheEntry, CacheUsage, StoredArtifact


class Cache:
    """Keeps the cached artifacts and the keys that name them. It is thread-safe. A key belongs to
    an artifact of any kind, and is deleted with it."""

    def __init__(self, catalogue: Catalogue) -> None:
        self._catalogue = catalogue
        self._index = catalogue.index
        if os.path.isdir(catalogue.cache_folder):
            catalogue.deletion.later(self._delete_unknown)

    def add(self, name: str, data: bytes | bytearray | memoryview) -> Manifest:
        """Add a file that is in memory; see `spool`."""
        with contextlib.closing(self.spool(name)) as spool:
            spool.write(data)
            return spool.commit()

    def spool(self, name: str, mode: int = 0o644) -> Spool:
        """Begin to add a file of unknown size. Raises DiskError if the file cannot be created."""
        return Spool(self._catalogue, name, mode)

    def remember(self, key: str, artifact: ArtifactId, record: bytes) -> None:
        """Let a key name an artifact, which counts as used. Raises NotFoundError if the artifact is
        unknown."""
        self._index.set_keys([CacheEntry(key, self._catalogue.row(artifact).artifact, record)])
        self.touch(artifact)

    def remember_all(self, artifact: ArtifactId, records: Iterable[tuple[str, bytes]]) -> None:
        """Let many keys name an artifact, each with its record."""
        self._index.set_keys(CacheEntry(key, artifact, record) for key, record in records)

    def look_up(self, key: str) -> CacheEntry | None:
        """The entry of a key, whose artifact then counts as used. That artifact may be partial."""
        entry = self._index.key(key)
        row = self._index.get(entry.artifact) if entry is not None else None
        if row is None or (row.state == "complete" and collection.vanished(row)):
            return None
        self.touch(row.artifact)
        return entry

    def forget(self, key: str) -> None:
        """Delete a key. Its artifact stays."""
        self._index.delete_key(key)

    def touch(self, artifact: ArtifactId) -> None:
        """Count a cached artifact as used now; ignores others."""
        with contextlib.suppress(StrewError):  # a full disk must not prevent reading
            self._index.touch(artifact)

    def recent(self, count: int) -> list[CacheEntry]:
        """Keys of the complete cached artifacts that were used last, the latest first."""
        return self._index.recent_keys(count)

    def usage(self) -> CacheUsage:
        """Number and size of all cached artifacts. Takes constant time."""
        return self._index.cache_usage()

    def trim(
        self,
        *,
        limit_bytes: int | None,
        free_bytes: int = 0,
        spare: frozenset[ArtifactId] = frozenset(),
        dry_run: bool = False,
    ) -> list[StoredArtifact]:
        """Delete cached artifacts, the least recently used first, until they fit into `limit_bytes`
        and `free_bytes` are free on their disk. Never those in `spare`, or being downloaded.
        Returns what was deleted; the work grows only with that. Raises DiskError if a file cannot
        be deleted."""
        catalogue = self._catalogue
        surplus_bytes = 0 if limit_bytes is None else self.usage().size_bytes - limit_bytes
        if free_bytes:
            with as_disk_errors("use data folder", catalogue.own_folder):
                short_bytes = free_bytes - free_bytes_at(str(catalogue.own_folder))
            surplus_bytes = max(surplus_bytes, short_bytes)
        deleted: list[StoredArtifact] = []
        rows = self._index.least_recently_used()
        while surplus_bytes > 0 and (row := next(rows, None)) is not None:
            if row.artifact in spare or row.stays:
                continue
            with catalogue.idle(row.artifact) as is_idle:
                if not is_idle or catalogue.is_being_written(row.artifact):
                    continue
                if self._index.get(row.artifact) != row:  # it was used or pinned since
                    continue
                deleted += catalogue.stored([row])
                if not dry_run:
                    with as_disk_errors("remove", row.root):
                        catalogue.forget(row)
            surplus_bytes -= max(row.size_bytes, CACHED_BYTES_MIN)
        return deleted

    def _delete_unknown(self) -> None:
        """Delete what kills and power losses left without an entry. Raises OSError if a file cannot
        be deleted."""
        catalogue = self._catalogue
        complete, unfinished = self._index.cached_ids("complete"), self._index.cached_ids("partial")
        for name in os.listdir(catalogue.cache_folder):
            if catalogue.deletion.is_over():
                return
            is_part = name.startswith(hidden.PREFIX)
            artifact = ArtifactId(
                ARTIFACT_ID_PREFIX + (hidden.target_in(name) if is_part else name)
            )
            if artifact in (unfinished if is_part else complete):
                continue
            delete = partial(remove, f"{catalogue.cache_folder}/{name}")
            if is_left_over(name):
                delete()
            elif is_artifact_id(artifact):
                with catalogue.idle(artifact) as is_idle:
                    row = self._index.get(artifact)
                    if is_idle and not _has_files(row, is_part=is_part):
                        delete()


def _has_files(row: IndexRow | None, *, is_part: bool) -> bool:
    return row is not None and row.is_cached and is_part == (row.state == "partial")


def promote(catalogue: Catalogue, artifact: ArtifactId) -> None:
    """Make a complete cached artifact one of the store's own, verified and flushed; ignores others.
    The caller has locked it. After a kill the next start finds it at either place. Raises OSError
    if it cannot be flushed or moved."""
    copy = catalogue.known(artifact)
    if copy is None or not copy.is_cached or copy.state is not CopyState.COMPLETE:
        return
    manifest = copy.manifest
    copy.recheck_changed_files()
    if not copy.have.complete:
        raise NotFoundError(f"the cached copy of {manifest.name!r} is damaged", hint="try again")
    shape.flush(copy.placement, manifest)
    catalogue.manifest_files.add(manifest, durable=True)
    own = catalogue.own_root(artifact, manifest.name)
    with copy.placement.moving():
        keeping.rename_into_store(copy.root, own)
        catalogue.move(copy, "held", own)
    for folder in Path(own).parents[:2]:
        shape.flush_folder_at(str(folder))
    catalogue.record_complete(copy)
