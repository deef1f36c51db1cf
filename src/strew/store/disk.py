"""The store: one data folder per node, with an SQLite index.

    FOLDER/lock          locked (flock) while a process uses the folder
    FOLDER/format        the number of its format
    FOLDER/index.sqlite  index of artifacts and chunks
    FOLDER/manifests/    all manifests
    FOLDER/held/ID/      artifacts that are not installed elsewhere
    FOLDER/held/cache/   cached artifacts
    FOLDER/reserve       space for a start, or a removal, on a full disk

A published artifact is served from its original path, which is only read (`PublishedSource`). A
downloaded one is served from its target.
"""

import contextlib
import errno
import fcntl
import heapq
import os
import shutil
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from functools import partial
from operator import attrgetter, eq
from pathlib import Path
from typing import NamedTuple

from strew.content.bitfield import Bitfield
from strew.content.digest import ArtifactId
from strew.content.manifest import Manifest
from strew.errors import DiskError, InUseError, NoRoomError, NotFoundError, StrewError, UsageError
from strew.store.cache.cache import Cache, promote
from strew.store.cache.records import RecordFiles
from strew.store.chunks.batches import ReaderKey
from strew.store.chunks.copy import LocalCopy, OldVersion, ReadableCopy, SpareWriter
from strew.store.chunks.intake import ProvisionalWriter
from strew.store.chunks.placement import Placement
from strew.store.chunks.provisional import ProvisionalCopy
from strew.store.chunks.reader import FileReader
from strew.store.chunks.source import PublishedSource
from strew.store.chunks.states import STATES, CopyState
from strew.store.index import collection
from strew.store.index.catalogue import Catalogue
from strew.store.index.database import CACHED_BYTES_MIN, IndexRow, prefix_of
from strew.store.ingest.ingest import Watch, provisional_of, read_manifest
from strew.store.ingest.known import KnownDigests
from strew.store.ingest.scanning import PLAIN, KeptAttributes, ScannedInput, scan
from strew.store.ingest.snapshots import SourceFiles
from strew.store.install import installing, recovery
from strew.store.ranges import Ranges
from strew.store.reuse import incomplete
from strew.store.reuse.borrowing import Repayment
from strew.store.reuse.conversion import Conversion, converting
from strew.store.reuse.copying import LocalFilling, OnContent, reuse
from strew.store.reuse.lookup import LocalContent, index_downloads
from strew.store.reuse.remnants import KeptBytes, Remnants
from strew.store.reuse.sharing import share_equal_files, share_later, unlink_edited_files
from strew.store.system import reserve, temporary
from strew.store.system.folder_format import (
    FORMAT,
    bring_up_to_date,
    format_of,
    require_known_format,
)
from strew.store.system.folders import folder_of, kind_at, remove, remove_resolved, unlocked
from strew.store.system.footprints import Footprint, Unit, footprint_of, freed_by
from strew.store.system.posix import as_disk_errors, disk_error, free_bytes_at
from strew.store.system.private import (
    LOCK_FILE,
    hand_back,
    keep_private,
    make_private_folder,
    remedy_for,
)
from strew.store.system.room import KeepFree, Room
from strew.store.target import hidden, parts, repair, shape, user_files
from strew.store.target.changes import Changes
from strew.store.target.hard_links import FileLinker
from strew.store.target.link_tree import link_verified
from strew.store.target.long_names import shorten_names_in
from strew.store.target.mark import Mark, followed, mark_at
from strew.store.values import (
    ChunkWriter,
    DeletionCandidate,
    Kind,
    ProgressCallback,
    StoredArtifact,
)


class _OwnSizes(NamedTuple):
    """The sizes of the store's own artifacts and their total, in one state of the index."""

    state: tuple[int, int]
    sizes: dict[ArtifactId, Footprint]
    size_bytes: int


class DiskStore:
    """Stores the artifacts of one data folder.

    A store *has* a chunk when its digest was checked and it is written, never before, and never
    overwrites it then. All methods are thread-safe. They block on disk access and hashing, so
    callers with an event loop should run them in a thread; only `put` of a small chunk takes less
    time than switching threads. All methods raise NotFoundError if the artifact is unknown."""

    def __init__(
        self,
        folder: Path,
        *,
        keeps_owners: bool = False,
        keep_free: KeepFree = None,
    ) -> None:
        """Open the store in a data folder, which is converted if it has an earlier format. With
        `keeps_owners`, installed files get the owners and attributes that were published, which
        only root may give. `keep_free` is the space that stays free on each disk: a method that
        would write into it raises NoRoomError, whose `need_bytes` includes that space.

        Raises InUseError if another store has the folder open, and DiskError if the folder cannot
        be used.
        """
        self._keeps_owners = keeps_owners
        self._own_sizes: _OwnSizes | None = None
        self.folder = Path(os.path.realpath(folder))
        require_known_format(self.folder)
        with _as_folder_errors(self.folder):
            for below in (self.folder, self.folder / "held", self.folder / "manifests"):
                make_private_folder(below)
            self._lock_fd = _lock_folder(self.folder)
        try:
            with _as_folder_errors(self.folder):
                reserve.use(self.folder)
                bring_up_to_date(self.folder)
                self._catalogue = Catalogue(self.folder, Room(keep_free))
                self.own_folder = self._catalogue.own_folder
                """The folder of the store's own artifacts, which may be on another disk."""
                recovery.recover(self._catalogue)
                self.remnants = Remnants(self._catalogue)
                """What readings of sources have left for the next one."""
                self.cache = Cache(self._catalogue)
                """The cached artifacts and their keys. Methods that take an id work for these
                too, but `artifacts`, `artifacts_below`, `ids` and `lost_places` leave them out."""
                self.records = RecordFiles(str(self.folder), self._catalogue.room)
                """The records of packed chunks."""
                self._ranges = Ranges(self._catalogue)
                self._repayment = Repayment(self._catalogue)
                if any(self.folder.glob(f"{temporary.PREFIX}*")):
                    self._catalogue.deletion.later(partial(temporary.delete_left, self.folder))
        except DiskError:
            os.close(self._lock_fd)
            raise

    def ingest(
        self,
        path: Path,
        *,
        name: str | None = None,
        on_progress: ProgressCallback | None = None,
        kept: KeptAttributes = PLAIN,
        known: KnownDigests | None = None,
        on_listed: Callable[[ScannedInput], object] = lambda source: None,
        watch: Watch | None = None,
    ) -> Manifest:
        """Read, cut and hash a file or folder. It is then complete, pinned, and served from its
        path. `kept` says what is published of the files beside names, content, permissions and
        links. Files whose digests are `known` are not read, and the new digests are saved there.
        For `watch`, see `read_manifest`.

        Raises UsageError if the content cannot be published (FIFOs, sockets, devices, links that
        leave the folder, invalid names), InputChangedError if it changed in the meantime,
        NotFoundError if the path does not exist, and DiskError if it cannot be read."""
        earlier = known.earlier[0].entries if known and known.earlier else ()
        on_listed(source := scan(path, name, kept, earlier=earlier))
        manifest = read_manifest(source, on_progress, known, watch=watch)
        if known is not None:
            known.remember(source, manifest)
            known.save()
        return self.add_source(source, manifest)

    def add_source(self, source: ScannedInput, manifest: Manifest) -> Manifest:
        """Like `ingest`, for a file or folder that the caller has read."""
        with self._catalogue.lock_for(manifest.id):
            self._add(source, manifest, "external")
        return manifest

    def add_growing(self, source: ScannedInput, key: ReaderKey) -> PublishedSource:
        """Serve a file or folder from its path as a provisional artifact, while the caller reads
        it. The caller adds the chunks to the result's `have`. The index does not learn of it, so
        nothing deletes the files. Raises UsageError if its manifest would be too large."""
        catalogue = self._catalogue
        manifest = provisional_of(source, key.public)
        files = SourceFiles(catalogue.pool, source)
        copy = PublishedSource(manifest, files, lambda artifact: manifest, lambda copy: None)
        copy.set_signatures(source.signatures())
        copy.have = Bitfield(manifest.chunk_count)
        catalogue.manifest_files.keep(manifest)
        catalogue.serve(copy)
        return copy

    def require_source(self, artifact: ArtifactId) -> None:
        """Check that no chunk was lost of what `ingest` has read. Raises InputChangedError if a
        file has changed since, and DiskError if it cannot be read any more."""
        if isinstance(source := self._catalogue.places(artifact)[0], PublishedSource):
            source.require_all_chunks()

    def listed_among(self, digests: Sequence[bytes]) -> list[bool]:
        """For each digest, whether an artifact of the store lists such a chunk, by its first
        bytes. That artifact may be incomplete."""
        index_downloads(self._catalogue)
        prefixes = list(map(prefix_of, digests))
        found = {prefix for prefix, _, _ in self._catalogue.index.find(prefixes)}
        return [prefix in found for prefix in prefixes]

    def take(self, path: Path, *, on_progress: ProgressCallback | None = None) -> Manifest:
        """Ingest a file or folder, and move it into the store's own folder."""
        manifest = read_manifest(scan(path, None), on_progress)
        catalogue = self._catalogue
        own = Path(catalogue.own_root(manifest.id, manifest.name))
        with catalogue.lock_for(manifest.id), as_disk_errors("prepare", own):
            copy = self._copy_in_place(manifest.id)
            self._record_placed(copy)
            if (
                copy is not None
                and not copy.is_cached
                and (copy.kind != "held" or copy.have.complete)
            ):
                catalogue.index.set_pinned(manifest.id, True)
                return manifest
            # first: without it, the next start after a kill could not serve the files
            catalogue.manifest_files.add(manifest, durable=True)
            collection.remove_own(catalogue.own_folder, manifest.id)
            own.parent.mkdir()
            _move(path, own, manifest, catalogue.room)
            self._add(scan(own, None), manifest, "held")
        return manifest

    def _add(self, source: ScannedInput, manifest: Manifest, kind: Kind) -> None:
        """Serve files that are complete from where they are."""
        catalogue = self._catalogue
        catalogue.manifest_files.add(manifest, durable=True)
        known = catalogue.known(manifest.id)
        if known is not None and known.root == source.root:
            kind = known.kind
        catalogue.drop_download(manifest.id)
        copy: ReadableCopy
        if kind == "external":
            files = SourceFiles(catalogue.pool, source)
            copy = catalogue.open_source(manifest, files, source.signatures())
        else:
            placement = Placement(catalogue.pool, source.root, source.is_tree)
            if kind == "held":  # nobody else has it
                shape.flush(placement, manifest)
            copy = catalogue.open_complete(manifest, placement, kind, source.signatures())
        catalogue.record_complete(copy, pinned=True)
        catalogue.index.set_notes(manifest.id, source.notes)

    def begin(
        self,
        manifest: Manifest,
        target: Path | None,
        *,
        provisional: ArtifactId | None = None,
        cached: bool = False,
    ) -> Bitfield:
        """Start or resume a download that will be installed at `target` (None: in the store).

        Returns a copy of the bitfield of verified chunks. Nothing appears at `target` before
        `finish`. If the artifact already exists at `target`, it is used as it is, even if it was
        unknown. Chunks that it has at another place count, and `finish` copies them. If the target
        or a partial download has disappeared, it is created again. Files at `target` that the store
        did not install are never deleted: `finish` moves them aside, see `notes`. A damaged
        artifact at `target` (None: anywhere) is repaired in place. A source never is: without a
        target, the store downloads a copy of its own.

        The files of the `provisional` artifact, if it is here, are taken over as far as they fit
        the manifest, and it is deleted. It takes no more chunks, also after an error. With `cached`
        and no target, the download goes into the cache, unless the artifact has another place. With
        neither, an intact cached artifact leaves the cache and stays in the store, and a replaced
        one is copied there.

        Raises UsageError if the artifact is being downloaded to another target, NoRoomError if it
        does not fit, DiskError if its files cannot be created, and InputChangedError if the target
        is a source that has changed."""
        catalogue, artifact = self._catalogue, manifest.id
        assert target is None or not cached, target
        assert provisional is None or not manifest.is_provisional, manifest
        with (
            catalogue.lock_for(artifact),
            as_disk_errors("prepare", target or self.folder),
            converting(catalogue, provisional, manifest, self._ranges.redirect) as conversion,
        ):
            root = self._root_for(manifest, target, cached=cached)
            if any(row.kept_name for row in catalogue.index.rooted_at(root)):
                with catalogue.placing:
                    installing.settle_at(catalogue, root)
            copy = self._copy_in_place(artifact)
            if copy is not None:
                copy.recheck_changed_files()
                if target is None and not cached and copy.have.complete:
                    promote(catalogue, artifact)
                if isinstance(copy, PublishedSource) and not copy.have.complete:
                    if copy.root == root:
                        copy.require_all_chunks()
                elif target is None and (cached or artifact not in catalogue.replaced):
                    root = copy.root
            download = self._open_download(manifest, root if target or copy else None)
            if download is None and (copy is None or copy.root != root):
                self._record_placed(copy)
                kind: Kind = "held" if target is None else "installed"
                download = self._begin_at(manifest, root, kind, conversion)
            elif download is None and isinstance(copy, LocalCopy) and _is_damaged(copy):
                self._record_placed(copy)
                unlink_edited_files(catalogue, copy)
                repair.begin(copy)
            if download is not None:
                catalogue.record_download(download, is_only_place=copy is None)
                if conversion is not None and not conversion.is_moved:
                    conversion.copy_into(download)
            if manifest.is_provisional:
                self._ranges.redirect(artifact, None)
            return self.bitfield(artifact)

    def shared_bytes(self, manifest: Manifest) -> int:
        """The bytes of a download into the store that would be in files of another artifact."""
        root = self._catalogue.own_root(manifest.id, manifest.name)
        if (linker := self._linker_for(manifest, root, "held")) is None:
            return 0
        with contextlib.closing(linker):
            return linker.size_bytes

    def open_intake(
        self,
        artifact: ArtifactId,
        key: ReaderKey,
        earlier: Manifest | None = None,
        kept: KeptBytes | None = None,
    ) -> ProvisionalWriter:
        """Fill a provisional artifact that was begun, as its reader. `earlier`: the version whose
        chunks other machines have. What `kept` has given is not written again."""
        is_in_place = kept.has_given if kept is not None else None
        return ProvisionalWriter(self._provisional(artifact), key, earlier, is_in_place)

    def _provisional(self, artifact: ArtifactId) -> ProvisionalCopy:
        copy = self._catalogue.places(artifact)[-1]
        if not isinstance(copy, ProvisionalCopy):
            raise UsageError(f"{artifact} is not a provisional artifact")
        return copy

    def read_range(
        self, artifact: ArtifactId, offset_bytes: int, length_bytes: int, continues: bool = False
    ) -> bytes:
        """A range of the content, up to the first chunk that is not here; empty if it starts there.
        A provisional artifact is read from the final one once that has taken it over. A caller that
        `continues` has just read the bytes before the range, whose chunk is not hashed again.

        Raises NotFoundError if a chunk is damaged and is not being downloaded again."""
        return self._ranges.read(artifact, offset_bytes, length_bytes, continues)

    def confirm(self, provisional: ArtifactId) -> None:
        """Check that all that could be read from a provisional artifact is in its final one.

        Raises InputChangedError if it is not, UsageError if the final artifact lacks chunks, and
        NotFoundError if that was not begun."""
        self._ranges.confirm(provisional)

    def _copy_in_place(self, artifact: ArtifactId) -> ReadableCopy | None:
        """The copy that is in its place, unless its file or folder is gone."""
        copy = self._catalogue.readable(artifact)
        if copy is None or kind_at(copy.root) == ("dir" if copy.files.is_tree else "file"):
            return copy
        self._catalogue.close_copy(artifact)
        return None

    def _open_download(self, manifest: Manifest, root: str | None) -> LocalCopy | None:
        """The open download to `root` (None: to any place). One that is stale is closed, so that
        its `.part` can be opened anew. So is one whose digests grow in another manifest object."""
        catalogue, artifact = self._catalogue, manifest.id
        download = catalogue.downloads.get(artifact)
        if download is None:
            return None
        try:
            parts.require_same_part(download)
        except OSError as error:
            download.on_error(error)
        is_wanted = root in (None, download.root)
        if not is_wanted and artifact in catalogue.copies:
            catalogue.drop_download(artifact)
        elif download.state is CopyState.STALE or download.manifest.growing is not manifest.growing:
            catalogue.downloads.pop(artifact).close()
        elif not is_wanted:
            raise UsageError(
                f"{artifact} is already being downloaded to {download.root!r}",
                hint="wait for it, or cancel it",
            )
        else:
            return download
        return None

    def _record_placed(self, copy: ReadableCopy | None) -> None:
        """End an installation that an error interrupted after the swap."""
        if isinstance(copy, LocalCopy) and copy.state is CopyState.PLACED:
            installing.install(self._catalogue, copy)

    def reuse(
        self,
        artifact: ArtifactId,
        on_chunk: Callable[[int], None],
        *,
        borrows: bool = False,
        on_content: OnContent = lambda manifest, path: None,
    ) -> int:
        """Copy missing chunks from other artifacts, complete or not, and from the old content of
        the target.

        All are verified. Calls `on_chunk` with each index, in the same thread; what it raises ends
        the work. Returns the number of bytes; 0 for a provisional artifact. Old content that had to
        be cut is given to `on_content`, with its path.

        `borrows`: nobody is going to open the artifact by its path, so the store may copy chunks
        after `finish` (strew.store.reuse.borrowing)."""
        if (copy := self._reusing(artifact)) is None:
            return 0
        with contextlib.closing(LocalContent(self._catalogue, copy.manifest)) as content:
            return reuse(copy, content, on_chunk, on_content, borrows=borrows)

    def reuse_again(
        self, artifact: ArtifactId, on_chunk: Callable[[int], None]
    ) -> tuple[int, Mapping[ArtifactId, int]]:
        """Copy the missing chunks that other artifacts have got since `reuse`. Returns the number
        of bytes, and how many of those that are still missing each incomplete artifact lacks
        too."""
        if (copy := self._reusing(artifact)) is None:
            return 0, {}
        filling = LocalFilling(copy, on_chunk)
        with contextlib.closing(LocalContent(self._catalogue, copy.manifest)) as content:
            filling.from_index(content, None)
        return filling.filled_bytes, filling.awaited

    def _reusing(self, artifact: ArtifactId) -> LocalCopy | None:
        """The copy of an artifact, if it takes chunks by their digests."""
        copy = self._catalogue.places(artifact)[-1]
        if not isinstance(copy, LocalCopy) or isinstance(copy, ProvisionalCopy):
            return None
        return copy if STATES[copy.state].takes_chunks else None

    def predecessors(self, artifact: ArtifactId) -> tuple[list[ArtifactId], list[ArtifactId]]:
        """The artifacts at the place of a download, and those with its file name, newest first."""
        copy, index = self._catalogue.places(artifact)[-1], self._catalogue.index
        replaced, alike = index.rooted_at(copy.root), index.named(copy.manifest.name)
        return [row.artifact for row in replaced[::-1]], [row.artifact for row in alike[::-1]]

    def put(self, artifact: ArtifactId, index: int, data: bytes | bytearray | memoryview) -> bool:
        """Verify and write a chunk. Returns False if the store already had it.

        Raises IntegrityError if the digest or length is wrong; nothing is written then. Raises
        DiskError if the write fails."""
        return self._catalogue.writable(artifact).put(index, data)

    def put_run(self, artifact: ArtifactId, run: range, data: memoryview) -> bool:
        """See `LocalCopy.put_run`."""
        return self._catalogue.writable(artifact).put_run(run, data)

    def run_reader(self, artifact: ArtifactId, run: range) -> FileReader | None:
        """See `ReadableCopy.run_reader`."""
        return self._catalogue.place_of_chunk(artifact, run.start).run_reader(run)

    def open_writer(self, artifact: ArtifactId, index: int) -> ChunkWriter:
        """A writer for a chunk that arrives in slices. Several writers for one chunk are
        allowed."""
        return self._catalogue.writable(artifact).open_writer(index, str(self.folder))

    def open_collector(
        self, artifact: ArtifactId, index: int, size_bytes: int, put: Callable[[bytes], bool]
    ) -> ChunkWriter:
        """A writer for the record of a chunk that arrives in slices. Its `commit` calls `put`."""
        copy = self._catalogue.writable(artifact)
        return SpareWriter(copy, index, size_bytes, put, str(self.folder))

    def reader(self, artifact: ArtifactId, index: int) -> FileReader:
        """Open the descriptors for sending a chunk. Raises NotFoundError if the store does not have
        it."""
        return self._catalogue.read(artifact, index, lambda copy, index: copy.reader(index))

    def read(self, artifact: ArtifactId, index: int) -> bytes:
        """The data of a chunk. Raises NotFoundError if the store does not have it."""
        return self._catalogue.read(artifact, index, ReadableCopy.read)

    def read_unverified(
        self, artifact: ArtifactId, offset_bytes: int, length_bytes: int
    ) -> bytearray:
        """What is in the place of a range of a complete artifact, even if it was edited. Raises
        NotFoundError if some of it cannot be read."""
        copy = self._catalogue.places(artifact)[0]
        return copy.files.read_range(copy.manifest, offset_bytes, length_bytes)

    def recheck(self, artifact: ArtifactId, index: int) -> bool:
        """Hash a chunk again. If it is damaged, it counts as missing, and False is returned."""
        return self._catalogue.place_of_chunk(artifact, index).recheck(index)

    def flush(self, artifact: ArtifactId) -> None:
        """Bring a download that has all its chunks to the disk, so that a later `finish` is quick.
        Other artifacts are ignored. Raises DiskError if the flush fails, with the same effect as in
        `finish`."""
        with self._changing(artifact, "flush"):
            *sources, copy = self._catalogue.places(artifact)
            if (
                isinstance(copy, LocalCopy)
                and copy.is_hidden
                and not isinstance(copy, ProvisionalCopy)
            ):
                for source in sources:
                    installing.copy_chunks(source, copy)
                if copy.have.complete:
                    installing.flush(copy)

    def finish(self, artifact: ArtifactId, *, leaves_replaced: bool = False) -> Path:
        """Install a complete artifact: modes, links, fsync, one atomic rename. A second call
        changes nothing.

        Returns after the artifact is in place and in the index. If the replaced artifact is pinned
        or kept, it moves into the store. Otherwise it is deleted; but with `leaves_replaced` it is
        among `replaced`, and can be read until `uninstall` or the next start.

        Raises UsageError if chunks are missing or the artifact is provisional. Raises DiskError if
        the disk fails: either the new or the old version is then in place, and the next call
        continues from there. After a failed fsync everything is verified from disk again, and
        chunks may be missing."""
        with self._changing(artifact, "install"):
            *sources, copy = self._catalogue.places(artifact)
            if isinstance(copy, ProvisionalCopy):
                raise UsageError(f"{artifact} is provisional: only its final artifact is installed")
            if isinstance(copy, LocalCopy) and copy.state is not CopyState.COMPLETE:
                for source in sources:
                    installing.copy_chunks(source, copy)
                installing.require_all_chunks(copy)
                former = self._catalogue.installed_at(copy.root, other_than=artifact)
                installing.install(
                    self._catalogue,
                    copy,
                    keeps_owners=self._keeps_owners,
                    leaves_replaced=leaves_replaced,
                )
                if former is not None and former.stays and former.is_tree:
                    share_later(self._catalogue, former.artifact)
            elif not kind_at(copy.root):
                raise DiskError(f"{copy.root!r} was removed", hint="it is downloaded again")
            if copy.files.loans is not None:
                self._repayment.schedule(artifact)
            if copy.is_cached and self._catalogue.row(artifact).stays:
                promote(self._catalogue, artifact)
            return Path(copy.root)

    def replaced(self) -> list[StoredArtifact]:
        """The versions that `finish` and `hide` have left beside their targets."""
        found = map(self.find, self._catalogue.replaced.copy())
        return [stored for stored in found if stored is not None and stored.replaced]

    @contextlib.contextmanager
    def _changing(self, artifact: ArtifactId, doing: str) -> Iterator[None]:
        """Lock an artifact, and convert OSErrors."""
        copy = self._catalogue.downloads.get(artifact) or self._catalogue.copies.get(artifact)
        with (
            self._catalogue.lock_for(artifact),
            as_disk_errors(doing, copy.root if copy else artifact),
        ):
            yield

    def abandon(self, artifact: ArtifactId) -> None:
        """Cancel a download and delete its data. A complete artifact is kept."""
        with self._changing(artifact, "remove"):
            row = self._catalogue.row(artifact)
            if row.state == "partial" or self._catalogue.readable(artifact) is None:
                self._catalogue.forget(row)
            else:
                self._catalogue.drop_download(artifact)

    def set_aside(self, artifact: ArtifactId) -> None:
        """Stop a download, and free the space of the chunks that it lacks. The others stay for any
        later download. Without such chunks, or if the artifact is complete at another place, this
        is `abandon`. In the cache, a provisional artifact stays only as a remnant."""
        with self._changing(artifact, "stop the download of"):
            row = self._catalogue.row(artifact)
            if row.state == "partial" and self.remnants.decides_on(row):
                is_kept = self.remnants.set_aside(artifact)
            else:
                is_kept = row.state == "partial" and incomplete.set_aside(self._catalogue, row)
        if not is_kept:
            self.abandon(artifact)

    def mostly_here(self, manifest: Manifest, share: float = 0.5) -> ArtifactId | None:
        """A provisional artifact that has written this share of the files of this one. That may be
        this one, if it was closed, because its digests are lost then."""
        for overlap in LocalContent(self._catalogue, manifest).overlaps(provisional=True):
            if len(overlap.chunks) >= share * manifest.chunk_count and not overlap.is_remnant:
                return overlap.row.artifact
        return None

    def freeze(self, provisional: ArtifactId) -> int:
        """Take no more chunks of a provisional artifact. Returns how many bytes it has."""
        copy = self._catalogue.downloads.get(provisional)
        if not isinstance(copy, ProvisionalCopy):
            return 0
        copy.freeze()
        return sum(copy.manifest.lengths[index] for index in copy.have)

    def superseded_by(self, manifest: Manifest) -> list[ArtifactId]:
        """The provisional artifacts that interrupted pushes of the same files have left."""
        overlaps = LocalContent(self._catalogue, manifest).overlaps(provisional=True)
        return [overlap.row.artifact for overlap in overlaps if not overlap.is_remnant]

    def named(self, name: str) -> list[ArtifactId]:
        """The artifacts with this file name, newest first."""
        return [row.artifact for row in self._catalogue.index.named(name)[::-1]]

    def manifest(self, artifact: ArtifactId) -> Manifest:
        """The manifest of an artifact."""
        return self._catalogue.manifest_files.get(artifact)

    def bitfield(self, artifact: ArtifactId) -> Bitfield:
        """A copy of the bitfield of chunks that the store has. It is empty for a download
        that was not resumed yet, because nothing of that is verified."""
        try:
            places = self._catalogue.places(artifact)
        except NotFoundError:
            return Bitfield(self._catalogue.row(artifact).chunk_count)
        have = places[0].have.copy()
        for download in places[1:]:
            have.update(download.have)
        return have

    def write_seconds(self, artifact: ArtifactId) -> float:
        """Total time spent writing chunks, since this process opened the artifact."""
        return self._catalogue.places(artifact)[-1].write_s

    def artifacts(self, among: Collection[ArtifactId] | None = None) -> list[StoredArtifact]:
        """All artifacts, oldest first."""
        index = self._catalogue.index
        if among is None:
            return self._catalogue.stored(index.all())
        rows = (row for row in map(index.get, among) if row is not None and not row.is_cached)
        return self._catalogue.stored(sorted(rows, key=attrgetter("added_unix_s", "artifact")))

    def take_saved(self) -> set[ArtifactId]:
        """The `artifacts` that were added or moved since the last call."""
        return self._catalogue.index.take_saved()

    @property
    def deletions(self) -> int:
        """A number that grows with each artifact that the store deletes or forgets."""
        return self._catalogue.index.deletions

    def artifacts_below(self, folder: Path) -> list[StoredArtifact]:
        """The artifacts whose place is below a folder, which is given without links."""
        return self._catalogue.stored(self._catalogue.index.below(str(folder)))

    def find(self, artifact: ArtifactId) -> StoredArtifact | None:
        """The description of one artifact; None if it is unknown."""
        row = self._catalogue.index.get(artifact)
        return self._catalogue.stored([row])[0] if row is not None else None

    def ids(self) -> set[ArtifactId]:
        """The ids of all artifacts; much faster than `artifacts`."""
        return self._catalogue.index.ids()

    def path_of(self, artifact: ArtifactId) -> Path | None:
        """The path of a complete artifact; None while it is partial or only in memory."""
        row = self._catalogue.row(artifact)
        return Path(row.root) if row.state == "complete" else None

    def verify(
        self, artifact: ArtifactId, on_progress: ProgressCallback | None = None
    ) -> list[int]:
        """Hash all chunks again. Returns the indexes of those that are missing or damaged."""
        places = self._catalogue.places(artifact)
        size_bytes = places[0].manifest.size_bytes
        done_bytes = 0

        def on_chunk(chunk_bytes: int) -> None:
            nonlocal done_bytes
            done_bytes = min(done_bytes + chunk_bytes, size_bytes)
            if on_progress is not None:
                on_progress(done_bytes, size_bytes)

        for copy in places:
            copy.recheck_all(list(copy.have), on_chunk)
        return list(self.bitfield(artifact).missing())

    def discrepancies(self, artifact: ArtifactId) -> list[str]:
        """Differences in modes, links, folders and files from the manifest, a line each."""
        copy = self._catalogue.places(artifact)[0]
        return shape.discrepancies(copy.files, copy.manifest)

    def pin(self, artifact: ArtifactId) -> None:
        """Protect the artifact from `gc`, because this machine is its origin. A cached artifact
        leaves the cache, as with `set_kept`. Raises NotFoundError if it turns out to be damaged
        then."""
        self._leave_cache(artifact)
        self._catalogue.index.set_pinned(self._catalogue.row(artifact).artifact, True)
        installing.take_into_store(self._catalogue, self._catalogue.row(artifact))

    def unpin(self, artifact: ArtifactId) -> None:
        """Let `gc` delete the artifact again, unless it is kept."""
        self._catalogue.index.set_pinned(self._catalogue.row(artifact).artifact, False)

    def set_kept(self, artifact: ArtifactId, kept: bool) -> None:
        """Set whether `gc` keeps the artifact although this machine is not its origin."""
        if kept:
            self._leave_cache(artifact)
        self._catalogue.index.set_kept(self._catalogue.row(artifact).artifact, kept)
        if kept:
            installing.take_into_store(self._catalogue, self._catalogue.row(artifact))

    def _leave_cache(self, artifact: ArtifactId) -> None:
        if self._catalogue.row(artifact).is_cached:
            with self._changing(artifact, "keep"):
                promote(self._catalogue, artifact)

    def notes(self, artifact: ArtifactId) -> tuple[str, ...]:
        """Messages for the user about the installation, a line each: files that were moved aside,
        and copies of edited files. A version that was replaced or deleted has none."""
        return self._catalogue.index.notes(artifact)

    def lent_bytes(self) -> int:
        """The size of deleted versions from which others still borrow chunks (see `reuse`). `gc`
        frees it when it is asked for space."""
        return self._repayment.lent_bytes()

    def lost_places(self, among: Collection[ArtifactId] | None = None) -> list[ArtifactId]:
        """Complete artifacts whose file or folder is missing. Takes one lstat(2) each."""
        index = self._catalogue.index
        rows = index.all() if among is None else filter(None, map(index.get, among))
        return [
            row.artifact for row in rows if row.state == "complete" and collection.vanished(row)
        ]

    def edited(self, artifact: ArtifactId) -> tuple[str, ...]:
        """Paths of installed files that were edited since; not those with disk errors.

        Do not download their chunks again: they stay as they are until the next version, which
        keeps a copy beside it. For an artifact that is a single file, the path is its name."""
        copy = self._catalogue.places(artifact)[0]
        return (
            repair.edited_files(copy) if isinstance(copy, LocalCopy) and not copy.is_hidden else ()
        )

    def damaged(self, artifact: ArtifactId) -> tuple[str, ...]:
        """Paths of installed files and links that were deleted or edited since. Takes one stat(2)
        each, and reads only the files that look changed. Added files do not count."""
        copy = self._catalogue.places(artifact)[0]
        with as_disk_errors("check", copy.root):
            return repair.damaged_files(copy) if isinstance(copy, LocalCopy) else ()

    def intact_file(self, artifact: ArtifactId, entry_index: int) -> os.stat_result | None:
        """The status of a regular file at the artifact's path, if all of it was verified there, and
        nobody has written to it since."""
        return self._catalogue.places(artifact)[0].intact_file(entry_index)

    def link(self, artifact: ArtifactId, folder: Path) -> str:
        """Give a folder on the same mount hard links to an artifact's file, or to the files of its
        folder, and delete all else in it. A folder in the store first shares its equal files with
        others.

        Returns the fingerprint of the folder. That is empty, and some links may be left, unless all
        of the artifact is here and intact. A cached one does not count, because it is not flushed.
        Raises DiskError if a link cannot be made."""
        with self._changing(artifact, "link"):
            copy = self._catalogue.known(artifact)
            if copy is None or copy.is_cached:
                return ""
            share_equal_files(self._catalogue, copy, is_mounted=True)
            try:
                return link_verified(copy, str(folder))
            except OSError as error:
                if error.errno != errno.EXDEV:
                    raise
                raise DiskError(
                    f"cannot link {copy.root!r} into a volume: it is not on the same mount as "
                    f"{str(self.folder)!r}",
                    hint="put both on one disk, or do not follow a name that pods mount",
                ) from None

    def hide(self, artifact: ArtifactId) -> bool:
        """Take an installed version from its target with one rename. It is among `replaced` then.

        Returns False, and moves nothing, if it is pinned or kept, or if a user has edited or added
        files. Raises DiskError if it cannot be renamed."""
        catalogue = self._catalogue
        with self._changing(artifact, "remove"), catalogue.placing:
            return installing.hide(catalogue, catalogue.row(artifact))

    def uninstall(self, artifact: ArtifactId) -> tuple[str, ...]:
        """Delete installed files that are unchanged, and remove the artifact from the store.

        Returns the paths of files that were changed or added, and therefore kept. The store's own
        files are deleted, and the publisher's files are kept."""
        catalogue = self._catalogue
        with catalogue.lock_for(artifact):
            row = catalogue.row(artifact)
            left: tuple[str, ...] = ()
            with as_disk_errors("remove", row.root):
                if row.is_installed and not row.is_replaced:
                    with (
                        catalogue.placing,
                        contextlib.suppress(FileNotFoundError),
                        folder_of(row.root) as (folder_fd, name),
                    ):
                        # the next version may have taken the place while the lock was awaited
                        root, present = row.root, catalogue.index.get(artifact)
                        if present is None:
                            return left
                        row = present
                        if row.is_installed and row.root == root:
                            mark = Mark.read(folder_fd, name, name)
                            changes = Changes(mark, catalogue.copy_at(row))
                            left = user_files.delete_installed(folder_fd, name, changes)
                catalogue.forget(row)
            return left

    def disk_problem(self, folder: Path) -> str:
        """Why nothing can be installed in the folder now: its disk is not mounted, or a different
        one is. Empty if there is no problem. Must be called before the folder is created."""
        return self._catalogue.disk_problem(os.path.realpath(folder))

    def disk_problem_below(self, folder: Path) -> str:
        """The `disk_problem` of the versions below a folder, which is given without links. They are
        on one disk, so one of them stands for all."""
        rows = self._catalogue.index.below(str(folder), only_one=True)
        return self._catalogue.disk_problem(os.path.dirname(rows[0].root)) if rows else ""

    def keep_free_bytes(self, folder: Path | str, *, cached: bool = True) -> int:
        """The bytes that stay free on the disk of a folder: those of the setting `keep-free`.

        Without the setting, the cache leaves 5 % of the disk, at most 5 GiB, which the caller must
        see to; releases (not `cached`) leave nothing. Raises DiskError if the folder is missing."""
        with as_disk_errors("use", folder):
            return self._catalogue.room.keep_free_bytes(str(folder), cached=cached)

    def drop(self, artifact: ArtifactId) -> None:
        """Remove an artifact from the store. Only partial files and the store's own are deleted."""
        with self._changing(artifact, "remove"):
            self._catalogue.forget(self._catalogue.row(artifact))

    def gc(
        self,
        *,
        limit_bytes: int | None,
        dry_run: bool,
        free_bytes: int = 0,
        spare: frozenset[ArtifactId] = frozenset(),
        cache_limit_bytes: int | None = None,
    ) -> list[StoredArtifact]:
        """Remove artifacts whose files are gone, then delete the store's own that are neither
        pinned nor kept (`collection.in_order`), until they fit into `limit_bytes` (None: no limit)
        and `free_bytes` are free on the store's disk. Cached artifacts are deleted first, see
        `Cache.trim`; they count for `cache_limit_bytes` instead.

        With only a limit above 0, as after each download, no files are looked at while the limit is
        kept, and what was left by killed processes stays.

        Never deletes artifacts in `spare`, or those being downloaded. Returns what was deleted, or
        would be with `dry_run`."""
        if not dry_run:
            self.free_lent(free_bytes)
        cached = self.cache.trim(
            limit_bytes=cache_limit_bytes, free_bytes=free_bytes, spare=spare, dry_run=dry_run
        )
        catalogue = self._catalogue
        short_bytes = self._short_bytes(free_bytes)
        if dry_run:
            short_bytes -= sum(artifact.size_bytes for artifact in cached)
        is_after_download = bool(limit_bytes) and not free_bytes
        if is_after_download and not dry_run and catalogue.index.own_bytes() <= (limit_bytes or 0):
            return cached
        going = self._choose(limit_bytes, short_bytes, spare)
        stored = catalogue.stored(going)
        if not dry_run:
            for row, artifact in zip(going, list(stored), strict=True):
                with catalogue.lock_for(row.artifact), as_disk_errors("remove", row.root):
                    is_same = catalogue.index.get(row.artifact) == row
                    if is_same and not catalogue.is_being_written(row.artifact):
                        catalogue.forget(row)
                    else:  # it was pinned, kept or installed since
                        stored.remove(artifact)
        if not dry_run and not is_after_download:
            self.clean_up()
        return cached + stored

    def candidates(self, *, cached: bool, stored: bool) -> Iterator[DeletionCandidate]:
        """The artifacts that nothing in the index protects, the least recently used first: the
        `cached` ones, and all others if `stored`. They may be deleted meanwhile."""
        index, last_use = self._catalogue.index, attrgetter("last_used_unix_s")
        others = sorted(index.unprotected() if stored else (), key=last_use)
        for row in heapq.merge(index.least_recently_used() if cached else (), others, key=last_use):
            if not row.stays:
                size_bytes = max(row.size_bytes, CACHED_BYTES_MIN if row.is_cached else 0)
                folder = str(self.own_folder) if row.kind == "held" else os.path.dirname(row.root)
                facts = row.name, size_bytes, row.state, row.kind, row.is_cached
                yield DeletionCandidate(row.artifact, *facts, row.last_used_unix_s, folder)

    def footprint(self, artifact: ArtifactId, unit: Unit) -> Footprint | None:
        """What an artifact takes of its disk; None if its files cannot be read."""
        if (row := self._catalogue.index.get(artifact)) is None:
            return None
        is_complete = row.state == "complete"
        return footprint_of(row.root if is_complete else parts.part_path(row.root, artifact), unit)

    def resume_use(self, since_unix_s: float) -> list[ArtifactId]:
        """Count the incomplete cached artifacts as used now. Returns the other unprotected ones
        that are incomplete, or were held since that time."""
        index = self._catalogue.index
        for row in index.unfinished():
            self.cache.touch(row.artifact)
        return [
            row.artifact
            for row in index.unprotected()
            if row.state == "partial" or row.held_unix_s >= since_unix_s
        ]

    def record_use(self, artifacts: Collection[ArtifactId]) -> None:
        """Record that the holds on these artifacts have just ended, so that they are deleted after
        the others."""
        self._catalogue.index.set_held(artifacts)

    def own_bytes(self, enough_bytes: int) -> int:
        """The size of the artifacts in the store's own folder, except the cached ones. Shared files
        count once, unless the plain sum is at most `enough_bytes`: finding them takes a walk."""
        size_bytes = self._catalogue.index.own_bytes()
        return size_bytes if size_bytes <= enough_bytes else self._measured().size_bytes

    def own_sizes(self) -> Mapping[ArtifactId, Footprint]:
        """What each of these artifacts counts for `own_bytes`."""
        return self._measured().sizes

    def _measured(self) -> _OwnSizes:
        """Measure the store's own artifacts, unless none has changed since the last time."""
        index = self._catalogue.index
        state, known = (index.saves, index.own_bytes()), self._own_sizes
        if known is None or known.state != state:
            sizes = collection.own_sizes(index.all())
            known = self._own_sizes = _OwnSizes(state, sizes, freed_by(sizes.values()))
        return known

    def folders_with_candidates(self) -> list[str]:
        """The store's own folder, and the folders of incomplete and replaced artifacts outside
        it."""
        catalogue = self._catalogue
        roots = [row.root for row in catalogue.index.unfinished() if row.kind == "installed"]
        roots += [replaced.target for replaced in catalogue.replaced.copy().values()]
        return [str(catalogue.own_folder), *sorted(set(map(os.path.dirname, roots)))]

    def _short_bytes(self, free_bytes: int) -> int:
        return free_bytes - free_bytes_at(str(self.folder)) if free_bytes else 0

    def _choose(
        self, limit_bytes: int | None, short_bytes: int, spare: frozenset[ArtifactId]
    ) -> list[IndexRow]:
        catalogue = self._catalogue
        rows = catalogue.index.all()
        spare |= {row.artifact for row in rows if catalogue.is_unmounted(row)}

        def is_busy(artifact: ArtifactId) -> bool:
            return artifact in spare or catalogue.is_being_written(artifact)

        return collection.choose(rows, limit_bytes, is_busy=is_busy, short_bytes=short_bytes)

    def free_lent(self, free_bytes: int) -> None:
        """If less than `free_bytes` are free, copy all borrowed chunks now. That frees the space of
        the deleted versions that lent them."""
        if free_bytes and free_bytes > free_bytes_at(str(self.folder)):
            self._repayment.run_now()

    def clean_up(self) -> None:
        """Delete files that killed processes left behind; no artifact is deleted. Raises DiskError
        if a file cannot be deleted."""
        with self._catalogue.placing, as_disk_errors("clean up", self.folder):
            errors = recovery.clean_up(self._catalogue)
        if errors:
            raise errors[0]

    def close(self, within_s: float | None = None) -> None:
        """Close the store.

        Waits until replaced versions are deleted, at most `within_s`; the next process continues.
        Deleting 20,000 files can take half a minute."""
        self.records.clear()
        self._repayment.close()
        self._catalogue.close(within_s)
        try:
            with as_disk_errors("give back what is in", self.folder):
                hand_back(self.folder)
        finally:
            os.close(self._lock_fd)

    def _root_for(self, manifest: Manifest, target: Path | None, *, cached: bool) -> str:
        """The absolute path of the finished file or folder. Its parent must exist."""
        if cached and ((row := self._catalogue.index.get(manifest.id)) is None or row.is_cached):
            return self._catalogue.cache_root(manifest.id)
        if target is None:
            return self._catalogue.own_root(manifest.id, manifest.name)
        parent = os.path.realpath(target.parent)
        if kind_at(parent) != "dir":
            raise UsageError(
                f"cannot install {str(target)!r}: {parent!r} is not a folder",
                hint="create the folder first",
            )
        problem = self._catalogue.disk_problem(parent)
        if problem:
            raise DiskError(f"cannot install {str(target)!r}: {problem}")
        if target.name in ("", ".", ".."):
            raise UsageError(f"not a file or folder name: {str(target)!r}", hint="name one")
        if hidden.is_long(target.name):
            shorten_names_in(parent)
        return followed(os.path.join(parent, target.name), is_tree=manifest.is_tree)

    def _begin_at(
        self, manifest: Manifest, root: str, kind: Kind, conversion: Conversion | None
    ) -> LocalCopy | None:
        """Open a `.part` for a new place of an artifact; None if that has its files already."""
        catalogue, artifact = self._catalogue, manifest.id
        if kind == "installed":
            catalogue.clean_beside(root, artifact)
        if catalogue.is_in_cache(root):
            catalogue.manifest_files.keep(manifest)
            remove(root)  # left without an entry, and not flushed
        else:
            durable = kind == "held" and not manifest.is_provisional
            catalogue.manifest_files.add(manifest, durable=durable)
        linker = self._linker_for(manifest, root, kind)
        with contextlib.nullcontext() if linker is None else contextlib.closing(linker):
            is_old_in_place = kind != "held" and linker is not None and linker.is_old_in_place()
            if not is_old_in_place and self._adopt(manifest, root, kind):
                return None
            if conversion is not None and (moved := conversion.move(root, kind, linker)):
                return moved
            row = catalogue.index.get(artifact)
            if row is not None and row.state == "partial" and row.root != root:
                # an earlier run downloaded it to another path, which is no longer wanted
                parts.remove_part(row.root, artifact)
            if conversion is not None:
                conversion.release_space()
            if manifest.is_provisional:  # first: no later download would find its `.part`
                catalogue.save_download(manifest, kind, root)
            else:
                linked_bytes = linker.size_bytes if linker is not None else 0
                incomplete.take_over(catalogue, manifest, root, kind, linked_bytes)
            try:
                return catalogue.open_part(manifest, root, kind, linker)
            except NoRoomError as error:
                # for a quota or inodes, the owner of the store spares what has this file name
                if not incomplete.take_over(catalogue, manifest, root, kind) and (
                    error.lacks_bytes or not catalogue.drop_replaced(root, artifact)
                ):
                    raise
                return catalogue.open_part(manifest, root, kind, linker)

    def _linker_for(self, manifest: Manifest, root: str, kind: Kind) -> FileLinker | None:
        """Share files with the version that is replaced, or in the store with any folder."""
        catalogue = self._catalogue
        if not manifest.is_tree or manifest.is_provisional or catalogue.is_in_cache(root):
            return None
        content = LocalContent(catalogue, manifest)
        if (old := next(content.folders(root, kind), None)) is None:
            return None
        try:
            return FileLinker(old, manifest, content.files() if kind == "held" else ())
        except OSError:
            return None

    def _adopt(self, manifest: Manifest, root: str, kind: Kind) -> bool:
        """Use what exists at a place, if it is the artifact and no `.part` was begun.

        So no download is needed after the index was lost, or after a kill between swap and index
        entry."""
        catalogue = self._catalogue
        if manifest.is_provisional or kind_at(root) != ("dir" if manifest.is_tree else "file"):
            return False
        if _is_other_version_in_place(catalogue.manifest_at(root), manifest, root):
            return False
        placement = Placement(catalogue.pool, root, manifest.is_tree)
        if parts.is_claimed(root, manifest) or not shape.has_all_lengths(placement, manifest):
            placement.close_files()
            return False
        copy = catalogue.open_complete(manifest, placement, kind, placement.signatures(manifest))
        is_good = all(good for _, good in copy.check(manifest, range(manifest.chunk_count)))
        if not is_good or user_files.has_other_version(root, manifest, catalogue.manifest_at(root)):
            copy.close()
            return False
        row = catalogue.index.get(manifest.id)
        if row is None or row.root != root:
            user_files.mark_as_found(root)
        try:
            if shape.discrepancies(placement, manifest):
                repair.begin(copy)  # fails for a link on a disk that has none, for example
            # before the entry, which has `Leftovers` delete every `.part` here in the background
            old = parts.remove_part(root, manifest.id)
        except StrewError:
            copy.close()
            raise
        catalogue.record_complete(copy)
        if old:
            catalogue.deletion.remove(root, OldVersion(old, len(manifest.entries)))
        return True


def _is_other_version_in_place(installed: Manifest | None, new: Manifest, root: str) -> bool:
    """Whether the files at a place are those of another version with the same content, as after a
    change of modes or times. That version must not be changed before the new one replaces it."""
    if installed is None or installed.id == new.id or installed.chunk_count != new.chunk_count:
        return False
    mark = mark_at(root)
    return all(map(eq, installed.digests(), new.digests())) and not (mark and mark.is_of(new.id))


def _is_damaged(copy: LocalCopy) -> bool:
    return not copy.have.complete or bool(shape.discrepancies(copy.placement, copy.manifest))


@contextlib.contextmanager
def _as_folder_errors(folder: Path) -> Iterator[None]:
    try:
        yield
    except PermissionError as error:
        path = Path(error.filename if isinstance(error.filename, str) else folder)
        if path.is_absolute() and not (path.is_relative_to(folder) or folder.is_relative_to(path)):
            raise DiskError(
                f"data folder {str(folder)!r} has a version at {str(path)!r}: {error.strerror}",
                hint="give this user access to that place, or choose another --data folder",
            ) from None
        message = f"cannot use data folder {str(folder)!r}: {error.strerror}"
        raise DiskError(message, hint=remedy_for(folder)) from None
    except OSError as error:
        raise disk_error(error, "use data folder", folder) from None


def in_use(folder: Path) -> InUseError:
    """The error for a second process that opens a store."""
    return InUseError(
        f"data folder {str(folder)!r} is in use by another strew",
        hint="stop that one, or choose another --data folder",
    )


def require_current_format(folder: Path) -> None:
    """Convert a data folder that has an earlier format, for a command that changes it without
    opening its store. Raises InUseError if a process uses such a folder, and DiskError."""
    with _as_folder_errors(folder):
        if format_of(folder) != FORMAT:
            lock_fd = _lock_folder(folder)
            try:
                bring_up_to_date(folder)
                hand_back(folder)
            finally:
                os.close(lock_fd)


def _lock_folder(folder: Path) -> int:
    """Lock the folder until the descriptor is closed."""
    fd = os.open(folder / LOCK_FILE, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC | os.O_NOFOLLOW, 0o600)
    try:
        fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        os.close(fd)
        raise in_use(folder) from None
    except OSError as error:
        os.close(fd)
        raise DiskError(
            f"cannot lock data folder {str(folder)!r}: {error.strerror}",
            hint="set --data or STREW_DATA to a folder on a local disk",
        ) from None
    keep_private(fd, folder)
    return fd


def _move(path: Path, own: Path, manifest: Manifest, room: Room) -> None:
    """Rename a file or folder, or copy it to a `.part` first if the store's folder is a link to
    another disk. Raises OSError if that fails."""
    try:
        with (
            folder_of(str(path.parent.resolve() / path.name)) as (folder_fd, name),
            unlocked(folder_fd, name),
        ):
            path.rename(own)
    except OSError as error:
        if error.errno != errno.EXDEV:
            raise
        part = parts.part_path(str(own), manifest.id)
        with room.taking(str(own.parent), manifest.size_bytes):
            if manifest.is_tree:
                shutil.copytree(path, part, symlinks=True)
            else:
                shutil.copy2(path, part)
        os.rename(part, own)
        remove_resolved(path)
