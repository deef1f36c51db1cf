"""The artifacts of a DiskStore: its index on disk, and their places that are open in memory.

An artifact has one place in the index. While it is downloaded to a second one, the first stays
there and is served. The second takes over when it is recorded; only then is the first given up.

A copy is open only while the index has the entry that it was opened from. Any thread may open one
at any time, so two steps keep that rule: `known` compares the entry again under the lock that adds
the copy, and whoever deletes or replaces an entry closes or replaces the copy afterwards."""

import contextlib
import os
import shlex
import threading
import weakref
from array import array
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path
from typing import NamedTuple, TypeVar

from strew import clocks
from strew.content.bitfield import Bitfield
from strew.content.digest import ArtifactId
from strew.content.manifest import Manifest
from strew.errors import NoRoomError, NotFoundError, PeerError, StrewError, UsageError
from strew.store.chunks.copy import LocalCopy, OldVersion, ReadableCopy
from strew.store.chunks.loans import Loans
from strew.store.chunks.placement import Files, Placement
from strew.store.chunks.provisional import ProvisionalCopy
from strew.store.chunks.source import PublishedSource
from strew.store.chunks.states import CopyState
from strew.store.index import collection
from strew.store.index.database import (
    CACHE_FOLDER,
    STATE_FILE,
    Index,
    IndexRow,
    cache_root,
    own_folder_in,
    own_root,
)
from strew.store.index.manifests import ManifestFiles
from strew.store.system import mounts
from strew.store.system.folders import remove
from strew.store.system.pool import FilePool
from strew.store.system.posix import as_disk_errors
from strew.store.system.private import name_of
from strew.store.system.room import Room
from strew.store.system.signatures import SIGNATURE_WORDS
from strew.store.target import hidden, parts
from strew.store.target.deletion import Deletion
from strew.store.target.hard_links import Linker
from strew.store.target.leftovers import Leftovers
from strew.store.values import Kind, StoredArtifact

OPEN_CACHED_MAX = 1024
"""Cached artifacts that stay open in memory. Others are hashed again when they are read."""

_REUSABLE_CACHED_BYTES_MIN = 64 * 1024
"""The minimum size of a cached artifact whose chunks are indexed. Thousands of smaller ones may be
equal."""

_SHARED_FOR_S = 5.0
"""For this long after a swap, the files that a replaced version shares with the next one are
deleted without a look. Later one of them may have an edit that the next version has not."""

Chunk = TypeVar("Chunk")


class _Replaced(NamedTuple):
    """A version that lost its `target` at `since_s`."""

    target: str
    old: OldVersion
    since_s: float


class Catalogue:
    """Keeps the index and the open copies of a store in agreement. It is thread-safe, but the
    caller must not change one artifact from two threads."""

    def __init__(self, folder: Path, room: Room) -> None:
        self.room = room
        self.own_folder = own_folder_in(folder)
        self.cache_folder = f"{self.own_folder}/{CACHE_FOLDER}"
        self.copies: dict[ArtifactId, ReadableCopy] = {}
        """Copies that are in their place, as far as they were used."""
        self.downloads: dict[ArtifactId, LocalCopy] = {}
        """Copies in a `.part`."""
        self.replaced: dict[ArtifactId, _Replaced] = {}
        """The versions that `leave_beside` has recorded, while they are there."""
        self.placing = threading.Lock()
        """Locked while files and their index entries change together; taken after `lock_for`."""
        self._lock = threading.Lock()
        self._locks: weakref.WeakValueDictionary[ArtifactId, threading.Lock] = (
            weakref.WeakValueDictionary()
        )
        self._open_cached: deque[ReadableCopy] = deque()
        self.index = Index(folder / STATE_FILE)
        self.pool = FilePool()
        self.manifest_files = ManifestFiles(folder / "manifests", self.index.cached_manifest)
        self.deletion = Deletion(self.add_note)
        self.leftovers = Leftovers(self.deletion)

    def lock_for(self, artifact: ArtifactId) -> threading.Lock:
        """Lock for starting, finishing or deleting an artifact. Chunks need no lock."""
        with self._lock:
            return self._locks.setdefault(artifact, threading.Lock())

    @contextlib.contextmanager
    def idle(self, artifact: ArtifactId) -> Iterator[bool]:
        """Try to lock an artifact. Yields False if it is being downloaded, or if another thread has
        the lock and may be adding it."""
        lock = self.lock_for(artifact)
        is_locked = lock.acquire(blocking=False)
        try:
            yield is_locked and artifact not in self.downloads
        finally:
            if is_locked:
                lock.release()

    def cache_root(self, artifact: ArtifactId) -> str:
        """The place of an artifact in the cache."""
        return cache_root(str(self.own_folder), artifact)

    def is_in_cache(self, root: str) -> bool:
        """Whether a place is one of the cache."""
        return root.rpartition("/")[0] == self.cache_folder

    def own_root(self, artifact: ArtifactId, name: str) -> str:
        """The place of an artifact in the store's own folder."""
        return own_root(str(self.own_folder), artifact, name)

    def open_complete(
        self, manifest: Manifest, placement: Placement, kind: Kind, signatures: "array[int]"
    ) -> LocalCopy:
        """A copy of files that are in their place; it is not recorded yet."""
        copy = self._open(manifest, placement, placement.root, kind, CopyState.COMPLETE)
        copy.set_signatures(signatures)
        return copy

    def open_source(
        self, manifest: Manifest, files: Files, signatures: "array[int]"
    ) -> PublishedSource:
        """A publisher's files; they are not recorded yet."""
        source = PublishedSource(manifest, files, self.manifest_files.get, self._save_loss)
        source.set_signatures(signatures)
        return source

    def open_part(
        self, manifest: Manifest, root: str, kind: Kind, linker: Linker | None = None
    ) -> LocalCopy:
        """Open or resume a `.part`; it is not recorded yet. Chunks claimed by an earlier run are
        verified first, those of files that are shared were."""
        if kind == "held":
            with as_disk_errors("use data folder", root):
                collection.make_own_folder(root)
                if (earlier := Loans.load(root, manifest)) is not None:
                    earlier.delete_table()
        part = parts.open_part(
            self.pool, self.room, manifest, root, linker, is_cached=self.is_in_cache(root)
        )
        return self.open_download(manifest, part, root, kind, linker)

    def open_download(
        self,
        manifest: Manifest,
        part: parts.Part,
        root: str,
        kind: Kind,
        linker: Linker | None,
        verified: Iterable[int] = (),
    ) -> LocalCopy:
        """The copy in an open `.part`. `verified`: chunks that the caller has compared there."""
        copy = self._open(manifest, part.placement, root, kind, CopyState.FILLING)
        copy.claims, copy.part_inode = part.claims, part.inode
        if linker is not None:
            part.placement.shared, part.placement.shared_at = linker.signatures, linker.shared_at
            copy.shares_with = linker.old_artifact
            copy.have.update(linker.chunks())
            copy.unsure.update(linker.unsure_chunks())
        with as_disk_errors("prepare", part.placement.root), contextlib.ExitStack() as on_error:
            on_error.callback(copy.close)
            part.placement.watch(manifest)
            on_error.pop_all()
        copy.have.update(verified := list(verified))
        with contextlib.suppress(OSError):  # a full disk: only the next process would miss them
            for index in verified:
                part.claims.claim(index)
        have = copy.have.copy()
        claimed = (index for index, claim in enumerate(part.claimed) if claim and index not in have)
        for index, good in copy.check(manifest, claimed):
            if good:
                copy.have.add(index)
            else:
                part.claims.withdraw(index)
        return copy

    def _open(
        self, manifest: Manifest, placement: Placement, root: str, kind: Kind, state: CopyState
    ) -> LocalCopy:
        placement.room = self.room
        copy = (ProvisionalCopy if manifest.is_provisional else LocalCopy)(
            manifest,
            placement,
            root=root,
            kind=kind,
            state=state,
            load_manifest=self.manifest_files.get,
            on_loss=self._save_loss,
        )
        copy.is_cached = self.is_in_cache(root)
        return copy

    def known(self, artifact: ArtifactId) -> LocalCopy | None:
        """The copy that is in its place, if strew may change it."""
        copy = self.readable(artifact)
        return copy if isinstance(copy, LocalCopy) else None

    def readable(self, artifact: ArtifactId) -> ReadableCopy | None:
        """The copy or the source that is in its place. One from the index is then kept in
        memory."""
        copy = self.copies.get(artifact)
        if copy is not None:
            return copy
        row = self.index.get(artifact)
        if row is None or row.state != "complete":
            return None
        try:
            manifest = self.manifest_files.get(artifact)
        except (NotFoundError, PeerError):  # without a valid manifest nothing can be verified
            return None
        saved, lost = self.index.marks(artifact)
        if not saved and not self._is_current(row):  # the marks were deleted with the entry
            return self.readable(artifact)
        signatures = array("Q", bytes(len(saved)) if row.is_cached else saved)  # see `cache`
        assert len(signatures) == SIGNATURE_WORDS * len(manifest.entries), len(signatures)
        if row.kind == "external":
            copy = self.open_source(manifest, Files(self.pool, row.root, row.is_tree), signatures)
        else:
            placement = Placement(self.pool, row.root, row.is_tree)
            copy = self.open_complete(manifest, placement, row.kind, signatures)
        if lost:
            count = row.chunk_count
            copy.have = Bitfield(count, copy.have.bits & ~Bitfield.from_wire(lost, count).bits)
        if row.kind == "held":
            with as_disk_errors("read", row.root):
                loans = copy.files.loans = Loans.load(row.root, manifest)
            if loans is not None:  # instead of a comparison with the signature
                # also those that are saved as lost: each is hashed before it is used
                copy.have.update(loans.chunks)
                copy.unsure = copy.have.copy()
        with self._lock:
            if artifact in self.downloads:  # it began because these files are gone
                return self.copies.get(artifact)
            if is_current := self._is_current(row):
                copy = self.copies.setdefault(artifact, copy)
        if not is_current:
            return self.readable(artifact)
        self._limit_open_cached(copy)
        return copy

    def _is_current(self, row: IndexRow) -> bool:
        """Whether the index still has an artifact in the state and at the place of a row."""
        now = self.index.get(row.artifact)
        return now is not None and (now.state, now.root) == (row.state, row.root)

    def _limit_open_cached(self, opened: ReadableCopy) -> None:
        if not opened.is_cached:
            return
        with self._lock:
            self._open_cached.append(opened)
            if len(self._open_cached) <= OPEN_CACHED_MAX:
                return
            oldest = self._open_cached.popleft()
        with self.idle(oldest.artifact) as is_idle:
            is_open = self.copies.get(oldest.artifact) is oldest and oldest.is_cached
            if is_open and is_idle and oldest.state is CopyState.COMPLETE:
                self.close_copy(oldest.artifact)

    def copy_at(self, row: IndexRow) -> LocalCopy | None:
        """The copy at the place of a row, unless the artifact has just got another one."""
        copy = self.known(row.artifact)
        return copy if copy is not None and copy.root == row.root else None

    def places(self, artifact: ArtifactId) -> tuple[ReadableCopy, ...]:
        """The one or two open places of an artifact; a download comes last. Raises NotFoundError if
        it has none."""
        download = self.downloads.get(artifact)
        copy = self.readable(artifact) if download is None else self.copies.get(artifact)
        if copy is None:
            if download is None:
                raise unknown(artifact)
            return (download,)
        return (copy,) if download is None or download is copy else (copy, download)

    def writable(self, artifact: ArtifactId) -> LocalCopy:
        """The place to which chunks of an artifact go. Raises NotFoundError if it has no place, and
        UsageError if it has only a source."""
        copy = self.places(artifact)[-1]
        if not isinstance(copy, LocalCopy):
            raise UsageError(f"{artifact} is served from {copy.root!r}: it takes no chunks")
        return copy

    def place_of_chunk(self, artifact: ArtifactId, index: int) -> ReadableCopy:
        """The place from which a chunk is read. Raises NotFoundError if the artifact is not in the
        store."""
        places = self.places(artifact)
        return places[-1] if index in places[-1].have else places[0]

    def read(
        self, artifact: ArtifactId, index: int, read: Callable[[ReadableCopy, int], Chunk]
    ) -> Chunk:
        """Call `read` for the place that has a chunk. Raises NotFoundError if no place has the
        chunk."""
        copy = self.place_of_chunk(artifact, index)
        try:
            return read(copy, index)
        except NotFoundError:
            successor = self.place_of_chunk(artifact, index)
            if successor is copy:
                raise
            return read(successor, index)  # the place was given up meanwhile

    def row(self, artifact: ArtifactId) -> IndexRow:
        """The entry in the index. Raises NotFoundError if there is none."""
        row = self.index.get(artifact)
        if row is None:
            raise unknown(artifact)
        return row

    def installed_at(self, root: str, *, other_than: ArtifactId) -> IndexRow | None:
        """The version that an artifact replaces at a target."""
        rows = [row for row in self.index.rooted_at(root) if row.artifact != other_than]
        return next((row for row in reversed(rows) if row.is_installed), None)

    def record_download(self, copy: LocalCopy, *, is_only_place: bool) -> None:
        """Add a download. If the artifact has no other place, it is saved in the index, so that it
        can be resumed or deleted after a restart."""
        with self._lock:
            self.downloads[copy.artifact] = copy
        if is_only_place:
            self._save_as_only_place(copy)

    def _save_as_only_place(self, download: LocalCopy) -> None:
        self.close_copy(download.artifact)
        self.save_download(download.manifest, download.kind, download.root)

    def save_download(self, manifest: Manifest, kind: Kind, root: str) -> None:
        """Save in the index that the only place of an artifact is a `.part`."""
        row = self.index.get(manifest.id)
        if row is None or (row.state, row.root) != ("partial", root):
            is_cached = self.is_in_cache(root)
            row = IndexRow.from_manifest(manifest, "partial", kind, root, is_cached=is_cached)
            self.index.save(row, manifest=manifest.raw if is_cached else b"")
        self.close_copy(manifest.id)

    def serve(self, copy: ReadableCopy) -> None:
        """Serve an artifact from a copy that is in its place, and from no other."""
        with self._lock:
            earlier = self.copies.get(copy.artifact)
            self.copies[copy.artifact] = copy
        if earlier is not None and earlier is not copy:
            earlier.close()
        if self.downloads.get(copy.artifact) is copy:
            self.downloads.pop(copy.artifact, None)

    def record_complete(self, copy: ReadableCopy, *, pinned: bool = False) -> None:
        """Save a copy that is in its place in the index. A pin remains; with `pinned` it gets one.

        Then what it replaces is given up: a place of the artifact that was strew's own, and entries
        and interrupted downloads of other artifacts at its path."""
        if copy.is_cached:
            self._record_cached(copy)
            return
        artifact = copy.artifact
        self.forget_others_at(copy.root, artifact)
        self.drop_replaced(copy.root, artifact)
        self.serve(copy)
        earlier = self.index.get(artifact)
        row = IndexRow.from_manifest(copy.manifest, "complete", copy.kind, copy.root, pinned=pinned)
        self.index.save(row, signatures=copy.signatures_to_save(), lost=_lost(copy))
        if earlier is not None and earlier.is_beside_target and earlier.root != copy.root:
            self._delete_beside_target(earlier, len(copy.manifest.entries))
        if earlier is not None and earlier.is_cached:
            with contextlib.suppress(OSError):  # the next start deletes it
                remove(earlier.root)
        own = self.own_root(artifact, row.name)
        if copy.root != own and os.path.lexists(os.path.dirname(own)):
            collection.remove_own(self.own_folder, artifact)
        self.index.add_chunks(copy.manifest)
        if copy.kind == "installed":
            self.leftovers.replaced(copy.root)
            folder = os.path.dirname(copy.root)
            mount = mounts.mount_of(folder)
            if mount is not None and self.index.mount_of(folder) != (mount.point, mount.source):
                self.index.set_mount(folder, mount.point, mount.source)

    def _record_cached(self, copy: ReadableCopy) -> None:
        manifest = copy.manifest
        row = IndexRow.from_manifest(manifest, "complete", "held", copy.root, is_cached=True)
        signatures = copy.signatures_to_save()
        self.index.save(row, signatures=signatures, lost=_lost(copy), manifest=manifest.raw)
        self.serve(copy)
        self._limit_open_cached(copy)
        if manifest.size_bytes >= _REUSABLE_CACHED_BYTES_MIN:
            self.index.add_chunks(manifest)

    def move(self, copy: LocalCopy, kind: Kind, root: str) -> None:
        """Record that the files of a copy were renamed."""
        copy.placement.close_files()
        copy.kind, copy.is_cached = kind, False
        copy.root = copy.placement.root = root
        self.index.set_place(copy.artifact, kind, root)

    def leave_beside(self, copy: LocalCopy, old: OldVersion) -> None:
        """Record that a copy was replaced or removed at its target, and is `old` now."""
        target = copy.root
        self.move(copy, "installed", os.path.join(os.path.dirname(target), old.name))
        self.replaced[copy.artifact] = _Replaced(target, old, clocks.monotonic_s())

    def clean_beside(self, root: str, artifact: ArtifactId) -> None:
        """Delete abandoned downloads beside a path, before an artifact is downloaded there."""
        known = {parts.part_name(row.root, row.artifact) for row in self.index.unfinished()}
        known |= {replaced.old.name for replaced in self.replaced.copy().values()}
        self.leftovers.clean(root, known | {parts.part_name(root, artifact)})

    def forget_others_at(self, root: str, artifact: ArtifactId) -> None:
        """Give up the entries of the versions that were at a path which an artifact has taken,
        also of those whose installation ended after the swap."""
        for row in self.index.rooted_at(root):
            copy = self.copies.get(row.artifact)
            is_placed = copy is not None and copy.state is CopyState.PLACED and copy.root == root
            was_there = row.state == "complete" or is_placed
            if row.artifact != artifact and was_there and not row.kept_name:
                if (download := self.downloads.get(row.artifact)) is not None:
                    self._save_as_only_place(download)
                else:
                    self.forget(row, keep_files=True)

    def drop_replaced(self, root: str, artifact: ArtifactId) -> bool:
        """Delete partial downloads of other artifacts to that path, left by an earlier process.
        Returns whether there were any."""
        replaced_rows = [
            row
            for row in self.index.rooted_at(root)
            if row.artifact != artifact
            and row.state == "partial"
            and not self.is_being_written(row.artifact)
        ]
        for row in replaced_rows:
            self.forget(row)
        return bool(replaced_rows)

    def forget(self, row: IndexRow, *, keep_files: bool = False) -> None:
        """Remove an artifact from memory and from the index. Its `.part` and the store's own files
        are deleted too, unless `keep_files` is set."""
        self.drop_download(row.artifact)
        self.close_copy(row.artifact)  # open files would keep the space that the index may need
        if row.is_cached:  # first: a full disk may refuse the change of the index
            remove(row.root)
        elif row.kind == "held" and not keep_files:  # first: otherwise the next start finds them
            with contextlib.suppress(NoRoomError):  # the deletion makes room
                self.index.set_pinned(row.artifact, False)  # or, after a kill, fetches them again
            collection.remove_own(self.own_folder, row.artifact)
        self.delete_entry(row.artifact)
        if not keep_files:
            if row.state == "partial":
                parts.remove_part(row.root, row.artifact)
            if row.is_beside_target:
                self._delete_beside_target(row, 0)
        collection.remove_rest(self.manifest_files, self.own_folder, row.artifact)

    def delete_entry(self, artifact: ArtifactId) -> None:
        """Delete an artifact from the index, then close the copy that any thread has opened."""
        try:
            self.index.delete(artifact)
        finally:
            self.close_copy(artifact)

    def _delete_beside_target(self, row: IndexRow, entry_count: int) -> None:
        replaced = self.replaced.pop(row.artifact, None)
        if replaced is None:
            old = OldVersion(os.path.basename(row.root), entry_count)
            self.deletion.remove(hidden.target_of(row.root), old)
        elif clocks.monotonic_s() - replaced.since_s < _SHARED_FOR_S:
            self.deletion.remove(replaced.target, replaced.old)
        else:
            self.deletion.remove(replaced.target, replaced.old._replace(shared=None))

    def close_copy(self, artifact: ArtifactId) -> None:
        """Remove the copy that is in its place from memory."""
        with self._lock:
            copy = self.copies.pop(artifact, None)
        if copy is not None:
            copy.close()

    def drop_download(self, artifact: ArtifactId) -> None:
        """Delete the `.part` that this process has open for an artifact, if there is one."""
        if (copy := self.downloads.pop(artifact, None)) is not None:
            copy.close()
            parts.remove_part(copy.root, artifact)

    def is_being_written(self, artifact: ArtifactId) -> bool:
        """Whether this process downloads, installs or repairs the artifact."""
        copy = self.downloads.get(artifact) or self.copies.get(artifact)
        return copy is not None and copy.state is not CopyState.COMPLETE

    def is_repairing_at(self, root: str) -> bool:
        """Whether this process has the lock of a repair at a path."""
        copies = (self.copies.get(row.artifact) for row in self.index.rooted_at(root))
        return any(isinstance(copy, LocalCopy) and copy.repair_lock >= 0 for copy in copies)

    def stored(self, rows: Sequence[IndexRow]) -> list[StoredArtifact]:
        """Describe the artifacts of index rows for callers of the store."""
        lost = self.index.lost()
        return [self._stored(row, lost.get(row.artifact, b"")) for row in rows]

    def _stored(self, row: IndexRow, lost: bytes) -> StoredArtifact:
        copy = self.copies.get(row.artifact) or self.downloads.get(row.artifact)
        if copy is not None:
            have_chunks = copy.have.count
        elif row.state == "partial":
            have_chunks = parts.claimed_count(row.root, row.artifact)
        else:
            lost_chunks = Bitfield.from_wire(lost, row.chunk_count).count if lost else 0
            have_chunks = row.chunk_count - lost_chunks
        return StoredArtifact(
            artifact=row.artifact,
            name=row.name,
            is_tree=row.is_tree,
            size_bytes=row.size_bytes,
            chunk_count=row.chunk_count,
            have_chunks=have_chunks,
            state=row.state,
            kind=row.kind,
            path=Path(row.root) if copy is None or copy.files.loans is None else None,
            pinned=row.pinned,
            added_unix_s=row.added_unix_s,
            kept=row.kept,
            cached=row.is_cached,
            replaced=row.is_replaced,
        )

    def disk_problem(self, folder: str) -> str:
        """Why nothing can be installed in a folder now; empty if there is no problem. The path is
        absolute and without links."""
        known = self.index.mount_of(folder)
        if known is None:
            return ""
        point, source = known
        mount = mounts.mount_of(folder)
        if mount is None or (mount.point, mount.source) == known:
            return ""
        if _has_content(folder):
            self._accept_mount(folder, known, mount)
            return ""
        if mount.point == point and any((m.point, m.source) == known for m in mounts.mounts()):
            return ""  # releases saved the first of several mounts on one point
        way_out = f"mount it; or, to go on without it: {_command_to_accept(folder)}"
        if mount.point != point:
            return f"the disk of {folder!r} is not mounted at {point!r} ({way_out})"
        return f"another disk is mounted at {point!r}: {mount.source}, not {source} ({way_out})"

    def _accept_mount(self, folder: str, known: tuple[str, str], mount: mounts.Mount) -> None:
        """A user put a file into a folder on another disk: that counts for the versions beside it,
        too."""
        with contextlib.suppress(StrewError):  # the next question repeats it
            for other in self.index.output_folders():
                is_beside = os.path.dirname(other) == os.path.dirname(folder)
                if is_beside and self.index.mount_of(other) == known:
                    self.index.set_mount(other, mount.point, mount.source)

    def is_unmounted(self, row: IndexRow) -> bool:
        """Whether a file is missing only because its disk is not mounted."""
        return collection.vanished(row) and bool(self.disk_problem(os.path.dirname(row.root)))

    def add_note(self, root: str, line: str) -> None:
        """Save a message for the user about the artifact at a path."""
        for row in self.index.rooted_at(root):
            if row.state == "complete":
                self.index.set_notes(row.artifact, (*self.index.notes(row.artifact), line))

    def manifest_at(self, root: str) -> Manifest | None:
        """The manifest of what is installed at a path, if it is known."""
        for row in self.index.rooted_at(root):
            if row.state == "complete":
                try:
                    return self.manifest_files.get(row.artifact)
                except (NotFoundError, PeerError):
                    return None
        return None

    def close(self, within_s: float | None) -> None:
        """Finish deletions, for at most `within_s`, and close all files."""
        self.deletion.close(within_s)
        for copies in (self.copies, self.downloads):
            while copies:
                copies.popitem()[1].close()
        self.pool.close()
        self.index.close()

    def _save_loss(self, copy: ReadableCopy) -> None:
        if self.copies.get(copy.artifact) is copy and copy.state is not CopyState.PLACED:
            self.index.save_marks(copy.artifact, copy.signatures_to_save(), _lost(copy))


def _command_to_accept(folder: str) -> str:
    """A command that creates a file in a folder, which may not exist yet, for this user."""
    path = shlex.quote(folder)
    return f"install -d -o {name_of(os.geteuid())} {path} && touch {path}/new-disk"


def _has_content(folder: str) -> bool:
    try:
        with os.scandir(folder) as entries:
            return next(entries, None) is not None
    except OSError:
        return False


def unknown(artifact: ArtifactId) -> NotFoundError:
    """The error for an artifact that is not in the store."""
    return NotFoundError(f"{artifact} is not in the store")


def _lost(copy: ReadableCopy) -> bytes:
    """The lost chunks of a complete copy, encoded; empty if there are none."""
    if copy.have.complete:
        return b""
    return Bitfield(copy.have.size, copy.have.bits ^ Bitfield.full(copy.have.size).bits).to_wire()
