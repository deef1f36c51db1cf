"""Remnants: the provisional `.part`s of readings that have ended early, for the next reading.

Each file of a reading has a key in the index, which names one version of one file at its source.
The next reading has a provisional artifact of its own, into which the files with its keys are
renamed. It takes their bytes, as far as these have the digests in the journal, and reads only the
rest from the source. A remnant is a partial artifact like any other, and may be deleted at any
time."""

import contextlib
import os
import struct
from collections import defaultdict
from collections.abc import Collection, Iterator
from typing import NamedTuple

from strew.content.digest import ArtifactId, digest_of
from strew.content.manifest import Manifest
from strew.errors import NotFoundError, StrewError
from strew.logs import Logger
from strew.store.chunks.claims import ClaimList
from strew.store.chunks.journal import Journal, WrittenRange, WrittenRanges
from strew.store.chunks.placement import Files
from strew.store.chunks.provisional import ProvisionalCopy
from strew.store.index import collection
from strew.store.index.catalogue import Catalogue
from strew.store.index.database import IndexRow
from strew.store.reuse.incomplete import free_between
from strew.store.system.folders import OWNER_FOLDER, folder_of, kind_at, remove
from strew.store.system.linking import copy_range
from strew.store.system.posix import as_disk_errors
from strew.store.system.room import allocated_bytes
from strew.store.target import parts
from strew.store.values import CacheEntry, SourceKeys

_ADDRESS, _FILE = "read address ", "read file "
"""The beginnings of the keys in the index."""

_OFFSET_AND_SIZE = struct.Struct("<QQ")
"""The record of a file's key: its offset in the content, and its size."""

_log = Logger(__name__)


class _Heir(NamedTuple):
    """A file that a remnant has too, with its offset in the new content and in the remnant's."""

    key: str
    offset_bytes: int
    old_offset_bytes: int
    size_bytes: int


class Remnant(NamedTuple):
    """What a remnant has for a reading. One that `is_replaced` is of the same address."""

    files: list[_Heir]
    is_replaced: bool


class KeptBytes:
    """Reads what a provisional artifact has inherited. Several threads may read, each its file."""

    def __init__(self, copy: ProvisionalCopy, ranges: WrittenRanges) -> None:
        self._copy = copy
        self._ranges = ranges
        self._verified_bytes: dict[int, int] = {}
        """By entry: how much of its beginning `read` has given."""

    def has(self, offset_bytes: int) -> bool:
        """Whether the journal names the byte at this offset. It does not block."""
        return any(self._ranges.covering(offset_bytes, offset_bytes + 1))

    def read(self, offset_bytes: int) -> bytes:
        """Some bytes of one file from an offset of the content on; none if the disk does not have
        them. Each file is to be read in order, from its first byte."""
        manifest = self._copy.manifest
        found = next(self._ranges.covering(offset_bytes, offset_bytes + 1), None)
        if found is None:
            return b""
        data = _verified(self._copy.placement, manifest, found)
        if data is None:
            _log.warning(
                "what an earlier reading has left of a file is damaged, so its rest is read again",
                name=manifest.name,
                offset=offset_bytes,
            )
            return b""
        entry, inside_bytes, length_bytes = manifest.spans_of(
            offset_bytes, found.end_bytes - offset_bytes
        )[0]
        known_bytes = self._verified_bytes.get(entry, 0)
        self._verified_bytes[entry] = max(known_bytes, inside_bytes + length_bytes)
        return bytes(memoryview(data)[offset_bytes - found.offset_bytes :][:length_bytes])

    def measure(self, offset_bytes: int, end_bytes: int) -> int:
        """The length of what is kept of the file between these offsets, without a damaged end."""
        for found in reversed(list(self._ranges.covering(offset_bytes, end_bytes))):
            if _verified(self._copy.placement, self._copy.manifest, found) is not None:
                return min(found.end_bytes, end_bytes) - offset_bytes
        return 0

    def peek(self, offset_bytes: int, end_bytes: int) -> bytes:
        """Read the kept bytes between two offsets, as far as they are intact. Unlike those of
        `read`, they may be replaced."""
        taken = b""
        for found in self._ranges.covering(offset_bytes, end_bytes):
            if (data := _verified(self._copy.placement, self._copy.manifest, found)) is None:
                break
            first = offset_bytes + len(taken) - found.offset_bytes
            taken += data[first : end_bytes - found.offset_bytes]
        return taken

    def drop(self, offset_bytes: int, end_bytes: int) -> None:
        """Erase the file between these offsets from the journal, before it is written anew. Else
        the next reading could join its new beginning with its old rest. Raises DiskError if the
        journal cannot be written."""
        copy = self._copy
        if copy.journal is not None:
            with as_disk_errors("write", parts.journal_path(copy.root, copy.artifact)):
                copy.journal.erase(self._ranges.places_of(offset_bytes, end_bytes))

    def has_given(self, index: int) -> bool:
        """Whether all bytes of a chunk have come from `read`, and so are in their place."""
        return all(
            inside_bytes + length_bytes <= self._verified_bytes.get(entry, 0)
            for entry, inside_bytes, length_bytes in self._copy.manifest.spans(index)
        )


class Remnants:
    """Keeps the keys and journals of readings, and passes their files on. It is thread-safe, and
    its methods raise DiskError if the disk or the index fails."""

    def __init__(self, catalogue: Catalogue) -> None:
        """Delete the provisional artifacts of an earlier process that no reading can use, unless a
        final artifact can."""
        self._catalogue = catalogue
        self._index = catalogue.index
        for row in self._index.unfinished():
            with contextlib.suppress(OSError, StrewError):  # then it ends as any other partial one
                if self.decides_on(row):
                    is_kept = self.is_of_use(row.artifact)
                else:
                    is_kept = bool(parts.claimed_count(row.root, row.artifact))
                is_provisional = catalogue.manifest_files.get(row.artifact).is_provisional
                if is_provisional and not (is_kept or catalogue.is_unmounted(row)):
                    catalogue.forget(row)

    def decides_on(self, row: IndexRow) -> bool:
        """Whether an incomplete artifact stays only if it `is_of_use`: it is provisional, and is a
        reader's or lies in the cache. Another one waits for its final artifact (`incomplete`)."""
        if not self._catalogue.manifest_files.get(row.artifact).is_provisional:
            return False
        has_journal = kind_at(parts.journal_path(row.root, row.artifact))
        return bool(row.is_cached or has_journal or self._index.keys_of(row.artifact))

    def find(self, keys: SourceKeys) -> dict[ArtifactId, Remnant]:
        """The provisional artifacts that have this address, or any of these files."""
        files: defaultdict[ArtifactId, list[_Heir]] = defaultdict(list)
        places = {key: (offset, size) for key, offset, size in _placed(keys)}
        for entry in self._index.keys(list(places)):
            offset_bytes, size_bytes = places[entry.key]
            old_offset_bytes, old_size_bytes = _OFFSET_AND_SIZE.unpack(entry.record)
            if old_size_bytes == size_bytes:
                heir = _Heir(entry.key, offset_bytes, old_offset_bytes, size_bytes)
                files[entry.artifact].append(heir)
        found = {artifact: Remnant(heirs, is_replaced=False) for artifact, heirs in files.items()}
        if (same := self._index.key(_ADDRESS + keys.address)) is not None:
            found[same.artifact] = Remnant(files[same.artifact], is_replaced=True)
        return found

    def inherit(
        self,
        manifest: Manifest,
        keys: SourceKeys,
        remnants: dict[ArtifactId, Remnant],
        *,
        running: Collection[ArtifactId],
        cached: bool,
    ) -> int:
        """Make the `.part` of a new provisional artifact from the files of remnants, for `begin` to
        resume. The files of `running` ones are copied. Returns the space that it has taken over."""
        catalogue, artifact = self._catalogue, manifest.id
        root = catalogue.own_root(artifact, manifest.name)
        root = catalogue.cache_root(artifact) if cached else root
        ranges: list[WrittenRange] = []
        taken_bytes = 0
        with catalogue.lock_for(artifact), as_disk_errors("prepare", root):
            if cached:
                catalogue.manifest_files.keep(manifest)
            else:
                catalogue.manifest_files.add(manifest, durable=False)
            catalogue.save_download(manifest, "held", root)
            collection.make_own_folder(root)
            part = parts.part_path(root, artifact)
            if manifest.is_tree:
                os.mkdir(part, OWNER_FOLDER)
            for old, remnant in remnants.items():
                with catalogue.lock_for(old):
                    for path, kept in self._pass_on(old, remnant, manifest, part, old in running):
                        ranges += kept
                        taken_bytes += allocated_bytes(os.stat(path))
            if kind_at(part):
                with folder_of(part) as (folder_fd, _):
                    name, inode = parts.claims_name(root, artifact), os.stat(part).st_ino
                    ClaimList.create(folder_fd, name, inode, manifest.chunk_count).close()
            inherited = WrittenRanges(ranges)
            inherited.save(parts.journal_path(root, artifact))
            self._save_keys(artifact, keys)
        if kept_bytes := sum(each.length_bytes for each in inherited.all):
            _log.info("resuming an earlier reading", name=manifest.name, bytes=kept_bytes)
        return taken_bytes

    def _pass_on(
        self, old: ArtifactId, remnant: Remnant, heir: Manifest, part: str, is_running: bool
    ) -> Iterator[tuple[str, list[WrittenRange]]]:
        """Bring the files of one remnant into a new `.part`. Yields the path of each, and its
        ranges in the new content."""
        catalogue, row = self._catalogue, self._index.get(old)
        if row is None or not remnant.files:
            return
        try:
            manifest = catalogue.manifest_files.get(old)
            ranges = self._by_files(row, manifest, is_running=is_running)
        except (OSError, StrewError) as error:
            _log.warning("cannot use what an earlier reading has left", reason=str(error))
            return
        for file in remnant.files:
            first, shift_bytes = file.old_offset_bytes, file.offset_bytes - file.old_offset_bytes
            kept = list(ranges.covering(first, first + file.size_bytes))
            if not kept:
                continue
            source = _path_in(parts.part_path(row.root, old), manifest, first)
            path = _path_in(part, heir, file.offset_bytes)
            try:
                os.makedirs(os.path.dirname(path), OWNER_FOLDER, exist_ok=True)
                if is_running:
                    self._copy(source, path, kept[-1].end_bytes - first)
                else:
                    os.rename(source, path)
            except OSError as error:
                _log.warning("cannot use what an earlier reading has left", reason=str(error))
                remove(path)
                continue
            yield path, [one._replace(offset_bytes=one.offset_bytes + shift_bytes) for one in kept]

    def _by_files(self, row: IndexRow, manifest: Manifest, *, is_running: bool) -> WrittenRanges:
        """The ranges of a remnant, cut at the ends of its files. Unless it is running, it is closed
        and its journal gets these, so that no file depends on one that is taken away."""
        catalogue, path = self._catalogue, parts.journal_path(row.root, row.artifact)
        if not is_running:
            self.set_aside(row.artifact)
        files = Files(catalogue.pool, parts.part_path(row.root, row.artifact), row.is_tree)
        try:
            written = WrittenRanges.load(path, row.size_bytes).all
            ranges = WrittenRanges(one for each in written for one in _cut(files, manifest, each))
        finally:
            files.close_files()
        if not is_running and ranges.all != written:
            ranges.save(path)
        return ranges

    def _copy(self, source: str, path: str, length_bytes: int) -> None:
        with (
            self._catalogue.room.taking(os.path.dirname(path), length_bytes),
            open(source, "rb") as old,
            open(path, "xb") as new,
        ):
            copy_range(old.fileno(), new.fileno(), 0, length_bytes)

    def record(self, artifact: ArtifactId, keys: SourceKeys) -> KeptBytes | None:
        """Record from now on what a provisional artifact gets, so that it can become a remnant.
        Returns what it has inherited. Raises NotFoundError unless it is being downloaded."""
        with self._catalogue.lock_for(artifact):
            copy = self._catalogue.downloads.get(artifact)
            if not isinstance(copy, ProvisionalCopy):
                raise NotFoundError(f"{artifact} is not being read")
            path = parts.journal_path(copy.root, artifact)
            with as_disk_errors("prepare", path):
                ranges = WrittenRanges.load(path, copy.manifest.size_bytes)
                if copy.journal is None:
                    copy.record_in(Journal(path))
            self._save_keys(artifact, keys)
            return KeptBytes(copy, ranges) if ranges.all else None

    def _save_keys(self, artifact: ArtifactId, keys: SourceKeys) -> None:
        entries = [CacheEntry(_ADDRESS + keys.address, artifact, b"")]
        entries += (
            CacheEntry(key, artifact, _OFFSET_AND_SIZE.pack(*place))
            for key, *place in _placed(keys)
        )
        self._index.set_keys(entries)

    def set_aside(self, artifact: ArtifactId) -> bool:
        """Close the download of a provisional artifact, and free the space of all that its journal
        does not name. Returns whether it `is_of_use`. The caller has locked it."""
        download = self._catalogue.downloads.pop(artifact, None)
        if isinstance(download, ProvisionalCopy):
            download.stop()
            download.freeze()
            with (
                contextlib.closing(download),
                contextlib.suppress(OSError),
            ):  # the space stays taken
                if download.journal is not None:
                    _free_unwritten(download)
        return self.is_of_use(artifact)

    def distrust(
        self, artifact: ArtifactId, offset_bytes: int = 0, *, spares_later: bool = False
    ) -> None:
        """Let no reading use the file that has the byte at this offset, nor the later ones unless
        it `spares_later`."""
        for key, first, size_bytes in self._files_of(artifact):
            if first + size_bytes > offset_bytes and not (spares_later and first > offset_bytes):
                self._index.delete_key(key)

    def disown(self, artifact: ArtifactId, remnant: Remnant) -> None:
        """Delete the keys of these files, unless another reading has taken them over."""
        for key in {file.key for file in remnant.files} & {k for k, *_ in self._files_of(artifact)}:
            self._index.delete_key(key)

    def is_of_use(self, artifact: ArtifactId) -> bool:
        """Whether a provisional artifact is the last one of its address, and has the beginning of
        any file that has a key."""
        row = self._index.get(artifact)
        if row is None or collection.vanished(row):
            return False
        if not any(entry.key.startswith(_ADDRESS) for entry in self._index.keys_of(artifact)):
            return False
        path = parts.journal_path(row.root, artifact)
        with as_disk_errors("read", path):
            ranges = WrittenRanges.load(path, row.size_bytes)
        return any(any(ranges.covering(at, at + 1)) for _, at, _ in self._files_of(artifact))

    def _files_of(self, artifact: ArtifactId) -> Iterator[tuple[str, int, int]]:
        for entry in self._index.keys_of(artifact):
            if entry.key.startswith(_FILE):
                yield entry.key, *_OFFSET_AND_SIZE.unpack(entry.record)


def _free_unwritten(download: ProvisionalCopy) -> None:
    path = parts.journal_path(download.root, download.artifact)
    written = WrittenRanges.load(path, download.manifest.size_bytes).all
    free_between(download, ((one.offset_bytes, one.end_bytes) for one in written))


def _placed(keys: SourceKeys) -> Iterator[tuple[str, int, int]]:
    """The key in the index, the offset and the size of each file that has a key and bytes."""
    offset_bytes = 0
    for key, size_bytes in keys.files:
        if key and size_bytes:
            yield _FILE + key, offset_bytes, size_bytes
        offset_bytes += size_bytes


def _path_in(part: str, manifest: Manifest, offset_bytes: int) -> str:
    """The file in a `.part` that has the byte at an offset of the content."""
    if not manifest.is_tree:
        return part
    return f"{part}/{manifest.entries[manifest.spans_of(offset_bytes, 1)[0].entry_index].path}"


def _cut(files: Files, manifest: Manifest, written: WrittenRange) -> Iterator[WrittenRange]:
    """The parts of a range that lie in one file each. A range in several files is verified for
    that, and has no parts if it is damaged."""
    spans = manifest.spans_of(written.offset_bytes, written.length_bytes)
    if len(spans) == 1:
        yield written
    elif (data := _verified(files, manifest, written)) is not None:
        start = 0
        for _, _, length_bytes in spans:
            digest = digest_of(memoryview(data)[start : start + length_bytes])
            yield WrittenRange(written.offset_bytes + start, length_bytes, digest)
            start += length_bytes


def _verified(files: Files, manifest: Manifest, written: WrittenRange) -> bytearray | None:
    """The bytes of a range; None if they cannot be read, or do not have its digest."""
    try:
        data = files.read_range(manifest, written.offset_bytes, written.length_bytes)
    except NotFoundError:
        return None
    return data if digest_of(data) == written.digest else None
