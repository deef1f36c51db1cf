"""Files that a new version has in common with the old one are not copied, but hard-linked into its
`.part`.

For many small files that takes much less time than creating them. It is done only if the old
version will be deleted, or lies in the store, where nobody edits files. Nothing is written to a
shared file. If one is edited before the new version is in place, that gets a file of its own
(`installing.verify`).

A chunk can span files, so the manifests may not tell whether the ends of a file are unchanged. Such
a file is shared too, and its ends are compared with what arrives (`Placement.write`).
"""

import contextlib
import os
import stat
from array import array
from collections.abc import Container, Iterable
from itertools import compress, count
from typing import Protocol

from strew.content.bitfield import Bitfield
from strew.content.comparison import Comparison
from strew.content.digest import ArtifactId, digest_of
from strew.content.listing import Entry, Siblings, siblings_in
from strew.content.manifest import MODE_MASK, Manifest
from strew.errors import NotFoundError
from strew.store.chunks.copy import LocalCopy
from strew.store.chunks.placement import Files
from strew.store.system.folders import OpenFolders
from strew.store.system.signatures import SIGNATURE_WORDS, sign, signatures_of, words_of
from strew.store.target.changes import Changes
from strew.store.target.mark import mark_at
from strew.store.target.shape import is_stricter

COMPARED_BYTES_MAX = 64 * 1024
"""Files up to this size are also shared if their content may have changed, but not their size and
time: comparing one with what arrives is cheaper than creating one."""

_NEW_NAME = ".strew-link"


class Linker(Protocol):
    """Links files that are on this machine into a `.part`.

    `signatures`: those of the shared files, and zeros for all others. `old_artifact`: the version
    that has these files, if the store knows it."""

    signatures: "array[int]"
    old_artifact: ArtifactId | None
    shared_at: Files | None = None
    """Where the shared files are read, if `link` leaves them there."""
    staged: Iterable[int] | None = None
    """The entries that the `.part` gets first, in order and with their folders; None for all."""

    def link_unstaged(self, root_fd: int) -> list[int]:
        """Link the files that are not `staged`. Returns those that `link` must be asked for."""
        return []

    def link(self, index: int, entry: Entry, folder_fd: int, *, replaces: bool = False) -> bool:
        """Link a file into an open folder of the new version; False if it must be created.
        `replaces`: a file with verified content may be there, which gives way to an equal one."""

    def expects(self, index: int) -> bool:
        """Whether a file will be linked, unless it was edited or the disk refuses that."""

    @property
    def size_bytes(self) -> int:
        """The bytes that need not be written again."""

    def chunks(self) -> Bitfield:
        """Chunks that are in the shared files."""

    def unsure_chunks(self) -> Iterable[int]:
        """Those of the `chunks` that are to be hashed before they count, because a disk can damage
        a file without a new time."""
        return ()


class FileLinker(Linker):
    """Links files of an old version into the folder of a new one; must be closed."""

    def __init__(
        self, old: LocalCopy, new: Manifest, elsewhere: Iterable[tuple[int, LocalCopy, int]] = ()
    ) -> None:
        """`old` must have all its chunks for sure. `elsewhere` are files that other folders or
        paths may have (`LocalContent.files`). Raises OSError if `old` cannot be opened."""
        self.old_artifact = old.artifact
        self._old, self._is_stored = old.manifest, old.kind == "held"
        self._compared = Comparison(self._old, new)
        self._changes = Changes(mark_at(old.root), old)
        self._manifest = new
        self._likely = self._find_likely(old) if self._changes else set()
        """Large files that differ at most at their ends."""
        self._elsewhere: dict[int, tuple[LocalCopy, int]] = {}
        """Like `_likely`, for the files that are not at the same path of the old version."""
        for found in elsewhere:
            self._add_elsewhere(*found)
        self._old_copy = old
        self._replaceable: set[int] = set()
        """Those of the likely files whose ends agree with all that was downloaded of them."""
        self._missing = array("I")
        """Files with data that are not shared."""
        self.signatures = array("Q", bytes(8 * SIGNATURE_WORDS * len(new.entries)))
        self._root_fd = old.placement.open_folder("")
        self._folders = OpenFolders(self._root_fd)
        self._user = os.geteuid()
        if self._changes and old.signatures is not None:
            self.staged = array("I", compress(count(), (n <= 0 for n in self._compared.files)))

    def link_unstaged(self, root_fd: int) -> list[int]:
        if self.staged is None:
            return []
        left: list[int] = []
        files = self._compared.files
        shifts = (known - index if known > 0 else None for index, known in enumerate(files))
        with contextlib.closing(OpenFolders(root_fd)) as new_folders:
            for siblings in siblings_in(self._manifest.entries, shifts):
                first = siblings.first_index
                if files[first] > 0 and not self._link_all(siblings, new_folders):
                    left += range(first, first + len(siblings.names))
        return left

    def _link_all(self, siblings: Siblings, new_folders: OpenFolders) -> bool:
        """Link unchanged files that follow each other in both versions; False if one needs the
        care of `link`."""
        (index, folder, names, entries), before = siblings, self._old_copy.signatures
        assert before is not None
        try:
            statuses = self._folders.statuses(folder, names)
            found, known = signatures_of(statuses), self._compared.files[index] - 1
            is_intact = found == before[words_of(known, len(names))]
            is_intact = is_intact and all(map(self._changes.is_quiet, statuses))
            if not (is_intact and all(map(self._fits, entries, statuses))):
                return False
            old_fd, new_fd = self._folders.open(folder), new_folders.open(folder)
            for name in names:
                os.link(name, name, src_dir_fd=old_fd, dst_dir_fd=new_fd, follow_symlinks=False)
        except OSError:
            return False
        self.signatures[words_of(index, len(names))] = found
        return True

    def _find_likely(self, old: LocalCopy) -> set[int]:
        """Compare the large files of which the manifests do not say that they are unchanged, and
        add their equal chunks to the comparison."""
        likely, new = set(), self._manifest
        for index, known in enumerate(self._compared.files):
            if known >= 0 or new.entries[index].size_bytes <= COMPARED_BYTES_MAX:
                continue
            if inner := equal_inner_chunks(old, -known - 1, new, index):
                likely.add(index)
                self._compared.chunks.update(inner)
        return likely

    def _add_elsewhere(self, index: int, other: LocalCopy, known: int) -> None:
        new, chunks = self._manifest, self._compared.chunks
        if not self.expects(index) and (inner := equal_inner_chunks(other, known, new, index)):
            self._elsewhere[index] = other, known
            for chunk in new.chunks_of_file(index):
                (chunks.add if chunk in inner else chunks.discard)(chunk)

    def compare_ends(self, files: Files, verified: Container[int]) -> None:
        """Find the likely files that may replace those of a download with `verified` chunks."""
        for index in self._likely:
            known = -self._compared.files[index] - 1
            with contextlib.suppress(NotFoundError):  # the download keeps its own file then
                if has_equal_ends(self._old_copy, known, files, self._manifest, index, verified):
                    self._replaceable.add(index)

    def link(self, index: int, entry: Entry, folder_fd: int, *, replaces: bool = False) -> bool:
        link = self._link_elsewhere if index in self._elsewhere else self._link_old
        try:
            if (status := link(index, entry, folder_fd, replaces)) is not None:
                sign(self.signatures, index, status)
                return True
        except (OSError, NotFoundError):
            pass  # gone, or the file system has no hard links
        if entry.data_bytes:
            self._missing.append(index)
        return False

    def _link_old(
        self, index: int, entry: Entry, folder_fd: int, replaces: bool
    ) -> os.stat_result | None:
        known = self._compared.files[index]
        if known <= 0 and index not in self._replaceable:
            is_compared = index in self._likely or entry.size_bytes <= COMPARED_BYTES_MAX
            if not known or replaces or not is_compared:
                return None
        parent, _, name = entry.path.rpartition("/")
        old_fd, link = self._folders.open(parent), replace_by_link if replaces else link_same
        status = os.stat(name, dir_fd=old_fd, follow_symlinks=False)
        is_alike = not self._is_stored and self._old.entries[abs(known) - 1].mode == entry.mode
        may_link = self._fits(entry, status, may_be_stricter=is_alike) and (
            self._changes.is_known_intact(abs(known) - 1, entry.size_bytes, status)
        )
        if may_link and known < 0:
            self._old_copy.linked.add(-known - 1)
        return status if may_link and link(old_fd, name, folder_fd, name) else None

    def _link_elsewhere(
        self, index: int, entry: Entry, folder_fd: int, replaces: bool
    ) -> os.stat_result | None:
        other, known = self._elsewhere[index]
        if (
            replaces
            or (status := other.intact_file(known)) is None
            or not self._fits(entry, status)
        ):
            return None
        with other.files.folder_of(other.manifest.entries[known].path) as (old_fd, old_name):
            name = entry.path.rpartition("/")[2]
            return status if link_same(old_fd, old_name, folder_fd, name) else None

    def _fits(self, entry: Entry, status: os.stat_result, *, may_be_stricter: bool = False) -> bool:
        mode, published = stat.S_IMODE(status.st_mode), entry.mode & MODE_MASK
        return (
            (mode == published or (may_be_stricter and is_stricter(mode, published, "file")))
            and status.st_uid == self._user
            and status.st_size == entry.size_bytes
            and entry.owner is None
            and not entry.attributes
        )

    def expects(self, index: int) -> bool:
        is_in_old = self._compared.files[index] > 0 or index in self._likely
        return (is_in_old and bool(self._changes)) or index in self._elsewhere

    @property
    def size_bytes(self) -> int:
        chunks = self._compared.chunks if self._changes else ()
        return sum(self._manifest.lengths[index] for index in chunks)

    def is_old_in_place(self) -> bool:
        """Whether a file that only the old version has is in its place for sure."""
        is_common = bytearray(len(self._old.entries))
        for known in self._compared.files:
            if known > 0:
                is_common[known - 1] = 1
        for index, entry in enumerate(self._old.entries):
            if entry.kind == "file" and not is_common[index]:
                parent, _, name = entry.path.rpartition("/")
                try:
                    status = os.stat(name, dir_fd=self._folders.open(parent), follow_symlinks=False)
                except OSError:
                    return False
                return self._changes.is_known_intact(index, entry.size_bytes, status)
        return False

    def chunks(self) -> Bitfield:
        return chunks_without(self._compared.chunks, self._manifest, self._missing)

    def unsure_chunks(self) -> Iterable[int]:
        """The shared chunks that must be hashed. In the store all must, because the old version may
        have lain there unread for months."""
        chunks, of_file = self.chunks(), self._manifest.chunks_of_file
        if self._is_stored:
            return chunks
        return [chunk for index in self._likely for chunk in of_file(index) if chunk in chunks]

    def close(self) -> None:
        """Close the folders of the old version."""
        self._folders.close()
        os.close(self._root_fd)


def equal_inner_chunks(old: LocalCopy, known: int, new: Manifest, index: int) -> range | None:
    """The chunks of a new version that lie wholly in its file `index`, if the file `known` of an
    old copy has them all at the same places; None if it has not. Only those are read that the old
    version has cut differently."""
    manifest = old.manifest
    start, chunks = new.file_offset(index), new.chunks_of_file(index)
    if not chunks:
        return chunks
    end, shift = start + new.entries[index].data_bytes, manifest.file_offset(known) - start
    inner = range(
        chunks.start + (new.offset(chunks.start) < start),
        chunks.stop - (new.offset(chunks.stop) > end),
    )
    for chunk in inner:
        offset, length = new.offset(chunk) + shift, new.lengths[chunk]
        there = manifest.chunks_of(offset, 1).start
        try:
            if (manifest.offset(there), manifest.lengths[there]) == (offset, length):
                digest = manifest.digest(there)
            else:
                digest = digest_of(old.files.read_range(manifest, offset, length))
        except NotFoundError:
            return None
        if digest != new.digest(chunk):
            return None
    return inner


def has_equal_ends(
    old: LocalCopy, known: int, files: Files, new: Manifest, index: int, have: Container[int]
) -> bool:
    """Whether the file `index` of a new version equals the file `known` of an old copy in its first
    and last chunk, as far as it has these. Raises NotFoundError if one cannot be read."""
    manifest, start, chunks = old.manifest, new.file_offset(index), new.chunks_of_file(index)
    end, shift = start + new.entries[index].data_bytes, manifest.file_offset(known) - start
    ends = {
        (max(start, new.offset(chunk)), min(end, new.offset(chunk + 1)))
        for chunk in (chunks[0], chunks[-1])
        if chunk in have
    }
    return all(
        files.read_range(new, first, last - first)
        == old.files.read_range(manifest, first + shift, last - first)
        for first, last in ends
    )


def chunks_without(chunks: Bitfield, manifest: Manifest, files: Iterable[int]) -> Bitfield:
    """Those of the chunks that have no data of these files."""
    missing = Bitfield(chunks.size)
    missing.update(chunk for index in files for chunk in manifest.chunks_of_file(index))
    return Bitfield(chunks.size, chunks.bits & ~missing.bits)


def replace_by_link(old_fd: int, old_name: str, folder_fd: int, name: str) -> bool:
    """Replace a file by a link in one step, because it may be read meanwhile."""
    os.link(old_name, _NEW_NAME, src_dir_fd=old_fd, dst_dir_fd=folder_fd, follow_symlinks=False)
    try:
        os.rename(_NEW_NAME, name, src_dir_fd=folder_fd, dst_dir_fd=folder_fd)
    except OSError:
        os.unlink(_NEW_NAME, dir_fd=folder_fd)
        raise
    return True


def link_same(old_fd: int, old_name: str, folder_fd: int, name: str) -> bool:
    """Link a file into another folder; False if another file has its name there."""
    try:
        os.link(old_name, name, src_dir_fd=old_fd, dst_dir_fd=folder_fd, follow_symlinks=False)
    except FileExistsError:  # from an earlier run
        return os.path.samestat(os.lstat(name, dir_fd=folder_fd), os.lstat(old_name, dir_fd=old_fd))
    return True
