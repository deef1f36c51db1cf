"""The ChunkStore interface.

A store *has* a chunk when its digest was checked and it is written, never before, and never
overwrites it then. All methods are thread-safe. They block on disk access and hashing, so callers
with an event loop should run them in a thread; only `put` of a small chunk takes less time than
switching threads."""

import os
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Literal, Protocol

import msgspec

from strew.content.bitfield import Bitfield
from strew.content.digest import ArtifactId
from strew.content.manifest import Manifest

if TYPE_CHECKING:
    from strew.store.cache.cache import Cache
    from strew.store.chunks.intake import ProvisionalWriter
    from strew.store.chunks.seals import Sealer

State = Literal["partial", "complete"]

Kind = Literal["held", "installed", "external"]
"""Whose a place is: the store's, in its own folder; a target's, in an output folder; or the
publisher's. `gc` and `drop` only delete held files."""

ProgressCallback = Callable[[int, int], None]
"""Called with (bytes done, total bytes)."""


class StoredArtifact(msgspec.Struct, frozen=True):
    """An artifact in the store. `path`: the file or folder, or where it will be installed; None
    while it has borrowed chunks.

    `pinned`: this machine is its origin; `kept`: protected for other reasons. `gc` deletes neither.
    `added_unix_s`: when it was published here, or its download started. `cached`: it is held in
    the cache. `provisional`: see `Manifest.provisional`."""

    artifact: ArtifactId
    name: str
    is_tree: bool
    size_bytes: int
    chunk_count: int
    have_chunks: int
    state: State
    kind: Kind
    path: Path | None
    pinned: bool
    added_unix_s: float
    kept: bool = False
    cached: bool = False
    provisional: bool = False


class CacheEntry(msgspec.Struct, frozen=True):
    """The artifact that a key names. The store does not read `record`."""

    key: str
    artifact: ArtifactId
    record: bytes


class CacheUsage(msgspec.Struct, frozen=True):
    """All cached artifacts; partial ones count with their full size."""

    count: int
    size_bytes: int


class ChunkReader(Protocol):
    """Descriptors to send a chunk with sendfile. Must be closed after sending; can be used as a
    context manager.

    `spans`: (descriptor, offset in bytes, length in bytes), in order. Invalid after `close`.
    """

    spans: list[tuple[int, int, int]]

    def close(self) -> None: ...

    def __enter__(self) -> "ChunkReader": ...

    def __exit__(self, *exc: object) -> None: ...


class ChunkWriter(Protocol):
    """A chunk that arrives in slices. Finish with `commit` or `abort`. Not thread-safe."""

    def write(self, data: bytes | bytearray | memoryview) -> None:
        """Append data. IntegrityError if the chunk gets too long; DiskError."""

    def commit(self) -> bool:
        """Verify and store the chunk. False if the store already had it.

        IntegrityError if the data is wrong or incomplete; nothing is stored then.
        """

    def abort(self) -> None:
        """Discard the data; does nothing after `commit`."""


class ChunkStore(Protocol):
    """Storage for artifacts. All methods raise NotFoundError for an unknown artifact."""

    @property
    def cache(self) -> "Cache":
        """Cached artifacts, and keys. Methods that take an id work for these too, but `artifacts`,
        `artifacts_below`, `ids` and `lost_places` leave them out."""

    def ingest(
        self, path: Path, *, name: str | None = None, on_progress: ProgressCallback | None = None
    ) -> Manifest:
        """Read, cut and hash a file or folder. It is then complete, pinned, and served from its
        path.

        UsageError for content that cannot be published (FIFOs, sockets, devices, links that leave
        the folder, invalid names); InputChangedError if it changed in the meantime; NotFoundError;
        DiskError."""

    def take(self, path: Path, *, on_progress: ProgressCallback | None = None) -> Manifest:
        """Ingest a file or folder that becomes the store's own: it is moved there."""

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
        unknown. Chunks that it has at another place count, and `finish` copies them. If the
        target or a partial download has disappeared, it is created again. Files at `target` that
        the store did not install are never deleted: `finish` moves them aside, see `notes`.

        A damaged artifact at `target` (None: anywhere) is repaired in place. UsageError if it is
        being downloaded to another target; NoRoomError with the required space; DiskError.

        `provisional`: its files are taken over as far as they fit the manifest, and it is deleted;
        ignored if it is not here. It takes no more chunks, also after an error.
        `cached`, without a target: it goes into the cache, unless it has another place. Without
        both, an intact cached artifact becomes an ordinary held one."""

    def accept_reader(self, artifact: ArtifactId, key: bytes) -> None:
        """Accept the seals of another reader for a provisional artifact that was begun."""

    def open_intake(
        self, artifact: ArtifactId, sealer: "Sealer", earlier: Manifest | None = None
    ) -> "ProvisionalWriter":
        """Fill a provisional artifact that was begun, as its reader. `earlier`: the version whose
        chunks other machines have."""

    def read_range(self, artifact: ArtifactId, offset_bytes: int, length_bytes: int) -> bytes:
        """A range of the content, up to the first chunk that is not here; empty if it starts there.
        A provisional artifact is read from the final one once that has taken it over.

        NotFoundError if the chunk is damaged, and not being downloaded again."""

    def confirm(self, provisional: ArtifactId) -> None:
        """InputChangedError unless all that could be read from a provisional artifact is in its
        final one. UsageError while that lacks chunks; NotFoundError before it was begun."""

    def reuse(
        self, artifact: ArtifactId, on_chunk: Callable[[int], None], *, borrows: bool = False
    ) -> int:
        """Copy missing chunks from other complete artifacts and from the old content of the target.

        All are verified. Calls `on_chunk` with each index, in the same thread; what it raises ends
        the work. Returns the number of bytes; 0 for a provisional artifact.

        `borrows`: nobody is going to open the artifact by its path, so the store may copy chunks
        after `finish` (strew.store.reuse.borrowing)."""

    def put(self, artifact: ArtifactId, index: int, data: bytes | bytearray | memoryview) -> bool:
        """Verify and write a chunk. False if the store already had it.

        IntegrityError if digest or length is wrong; nothing is written then. DiskError.

        For a provisional artifact the seal follows the data, also in `open_writer` and `reader`.
        IntegrityError if it is not valid; UnknownReaderError if its key was not accepted.
        """

    def open_writer(self, artifact: ArtifactId, index: int) -> ChunkWriter:
        """A writer for a chunk that arrives in slices. Several writers for one chunk are
        allowed."""

    def reader(self, artifact: ArtifactId, index: int) -> ChunkReader:
        """Descriptors for sending a chunk. NotFoundError if the store does not have it."""

    def read(self, artifact: ArtifactId, index: int) -> bytes:
        """The data of a chunk. NotFoundError if the store does not have it."""

    def recheck(self, artifact: ArtifactId, index: int) -> bool:
        """Hash a chunk again. If it is damaged, it counts as missing, and False is returned."""

    def flush(self, artifact: ArtifactId) -> None:
        """Bring a download that has all its chunks to the disk, so that a later `finish` is quick.
        Does nothing for others. DiskError, as for `finish`."""

    def finish(self, artifact: ArtifactId) -> Path:
        """Install a complete artifact: modes, links, fsync, one atomic rename. Idempotent.

        Returns after it is in place and in the index. After a DiskError either the new or the old
        version is in place, and the next call continues from there. If the replaced artifact is
        pinned or kept, it moves into the store; otherwise it is deleted. UsageError if chunks are
        missing, or it is provisional; DiskError. After a failed fsync everything is verified from
        disk again, and chunks may be missing."""

    def abandon(self, artifact: ArtifactId) -> None:
        """Cancel a download and delete its data. A complete artifact is kept."""

    def manifest(self, artifact: ArtifactId) -> Manifest: ...

    def bitfield(self, artifact: ArtifactId) -> Bitfield:
        """A copy of the bitfield of chunks that the store has."""

    def write_seconds(self, artifact: ArtifactId) -> float:
        """Total time spent writing chunks, since this process opened the artifact."""

    def artifacts(self) -> list[StoredArtifact]:
        """All artifacts, oldest first."""

    def artifacts_below(self, folder: Path) -> list[StoredArtifact]:
        """Those whose place is below a folder, which is given without links."""

    def find(self, artifact: ArtifactId) -> StoredArtifact | None:
        """One of `artifacts`; None if it is unknown."""

    def ids(self) -> set[ArtifactId]:
        """The ids of all artifacts; much faster than `artifacts`."""

    def path_of(self, artifact: ArtifactId) -> Path | None:
        """The path of a complete artifact; None while it is partial or only in memory."""

    def verify(
        self, artifact: ArtifactId, on_progress: ProgressCallback | None = None
    ) -> list[int]:
        """Hash all chunks again. Returns the indexes of those that are missing or damaged."""

    def discrepancies(self, artifact: ArtifactId) -> list[str]:
        """Differences in modes, links, folders and files from the manifest, a line each."""

    def notes(self, artifact: ArtifactId) -> tuple[str, ...]:
        """Messages for the user about the installation, a line each: files that were moved aside,
        and copies of edited files."""

    def lent_bytes(self) -> int:
        """The size of deleted versions from which others still borrow chunks (see `reuse`). `gc`
        frees it when it is asked for space."""

    def lost_places(self) -> list[ArtifactId]:
        """Complete artifacts whose file or folder is missing. Takes one lstat(2) each."""

    def edited(self, artifact: ArtifactId) -> tuple[str, ...]:
        """Paths of installed files that were edited since; not those with disk errors.

        Do not download their chunks again: they stay as they are until the next version, which
        keeps a copy beside it. For an artifact that is a single file, the path is its name."""

    def pin(self, artifact: ArtifactId) -> None:
        """Protect the artifact from `gc`, because this machine is its origin. A cached one becomes
        an ordinary held one, as with `set_kept`; NotFoundError if it turns out to be damaged."""

    def unpin(self, artifact: ArtifactId) -> None: ...

    def set_kept(self, artifact: ArtifactId, kept: bool) -> None:
        """Set whether `gc` keeps the artifact although this machine is not its origin."""

    def intact_file(self, artifact: ArtifactId, entry_index: int) -> os.stat_result | None:
        """The status of a regular file at the artifact's path, if all of it was verified there, and
        nobody has written to it since."""

    def uninstall(self, artifact: ArtifactId) -> tuple[str, ...]:
        """Delete installed files that are unchanged, and remove the artifact from the store.

        Returns the paths of files that were changed or added, and therefore kept. Held files are
        deleted, the publisher's files are kept."""

    def drop(self, artifact: ArtifactId) -> None:
        """Remove an artifact from the store. Files are deleted only if they are held or partial."""

    def gc(
        self,
        *,
        limit_bytes: int | None,
        dry_run: bool,
        free_bytes: int = 0,
        spare: frozenset[ArtifactId] = frozenset(),
        cache_limit_bytes: int | None = None,
    ) -> list[StoredArtifact]:
        """Remove artifacts whose files are gone, then delete held ones that are neither pinned nor
        kept, oldest first, until they fit into `limit_bytes` (None: no limit) and `free_bytes` are
        free on the store's disk. Cached artifacts are deleted first, see `Cache.trim`; they count
        for `cache_limit_bytes` instead.

        With only a limit above 0, as after each download, no files are looked at while the limit is
        kept, and what was left by killed processes stays.

        Never deletes artifacts in `spare`, or those being downloaded. Returns what was deleted, or
        would be with `dry_run`."""

    def free_lent(self, free_bytes: int) -> None:
        """If less than `free_bytes` are free, copy all borrowed chunks now. That frees the space of
        the deleted versions that lent them."""

    def clean_up(self) -> None:
        """Delete files that killed processes left behind; no artifact is deleted. Raises
        DiskError."""

    def disk_problem(self, folder: Path) -> str:
        """Why nothing can be installed in the folder now: its disk is not mounted, or a different
        one is. Empty if there is no problem. Must be called before the folder is created."""

    def close(self, within_s: float | None = None) -> None:
        """Close the store.

        Waits until replaced versions are deleted, at most `within_s`; the next process continues.
        Deleting 20,000 files can take half a minute."""
