"""The values that a store takes and returns."""

from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Literal, Protocol

import msgspec

from strew.content.digest import ArtifactId

State = Literal["partial", "complete"]

Kind = Literal["held", "installed", "external"]
"""The owner of a place: the store ("held", in its own folder), a target ("installed", in an output
folder), or the publisher ("external"). `gc` and `drop` delete only the store's own files."""

ProgressCallback = Callable[[int, int], None]
"""Called with (bytes done, total bytes)."""


class StoredArtifact(msgspec.Struct, frozen=True):
    """An artifact in the store. `path`: the file or folder, or where it will be installed; None
    while it has borrowed chunks.

    `pinned`: this machine is its origin; `kept`: protected for other reasons. `gc` deletes neither.
    `added_unix_s`: when it was published here, or its download started. `cached`: it lies in the
    cache. `replaced`: the next version has taken its place, and it lies beside that until it is
    deleted."""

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
    replaced: bool = False


class DeletionCandidate(msgspec.Struct, frozen=True):
    """An artifact that may be deleted for its space. `folder` is on its disk."""

    artifact: ArtifactId
    name: str
    size_bytes: int
    state: State
    kind: Kind
    cached: bool
    used_unix_s: float
    folder: str


class CacheEntry(msgspec.Struct, frozen=True):
    """The artifact that a key names. The store does not read `record`."""

    key: str
    artifact: ArtifactId
    record: bytes


class SourceKeys(msgspec.Struct, frozen=True):
    """What a reading of a source is known by. `address` stands for what was asked for, whatever its
    version. `files` has a key and the size for each file, in the order of the content. That key
    names one version of one file, and is empty if the source does not tell versions apart."""

    address: str
    files: Sequence[tuple[str, int]] = ()

    @property
    def is_resumable(self) -> bool:
        """Whether a later reading could use any of the bytes."""
        return any(key for key, _ in self.files)


class CacheUsage(msgspec.Struct, frozen=True):
    """The number and size of all cached artifacts; partial ones count with their full size."""

    count: int
    size_bytes: int


class ChunkWriter(Protocol):
    """Takes a chunk that arrives in slices. It ends with `commit` or `abort`, and is not
    thread-safe."""

    def write(self, data: bytes | bytearray | memoryview) -> None:
        """Append data. Raises IntegrityError if the chunk gets too long, and DiskError if the write
        fails."""

    def commit(self) -> bool:
        """Verify and store the chunk. Returns False if the store already had it.

        Raises IntegrityError if the data is wrong or incomplete; nothing is stored then."""

    def abort(self) -> None:
        """Discard the data; does nothing after `commit`."""
