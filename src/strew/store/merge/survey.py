"""Lists a target once, and compares that with the entries of a version.

A file of the right length stays undecided. Whoever brings the content decides it: by the mark, if
the file is as strew left it, and else by reading it."""

from __future__ import annotations

import contextlib
import errno
import os
import stat
from array import array
from collections.abc import Callable, Iterator, Sequence
from itertools import compress, count, repeat
from operator import attrgetter, itemgetter
from typing import TYPE_CHECKING, Final, Protocol

from strew.store.merge.metadata import Metadata
from strew.store.merge.rules import MergeRules
from strew.store.merge.runs import DIGEST_BYTES, FILES_MIN, Run, in_runs
from strew.store.merge.target_paths import TargetPaths
from strew.store.merge.tree import Tree
from strew.store.system.folders import join, kind_at
from strew.store.system.linux import SEEK_DATA
from strew.store.system.signatures import SIGNATURE_WORDS, WORD, interleaved

if TYPE_CHECKING:
    from strew.content.listing import Entry

DIFFERS, UNDECIDED, SAME = range(3)
"""How the content of a file at the target compares with its entry."""

_BLOCK_BYTES: Final = 1 << 20

_LISTED: Final = attrgetter(
    "st_mode", "st_mtime_ns", "st_ino", "st_size", "st_uid", "st_gid", "st_ctime_ns"
)
"""What is kept of each name in a folder. A whole status takes three times the memory."""

_COMPARED: Final = attrgetter("size_bytes", "time_ns", "attributes", "mode", "owner")

_Folder = dict[str, tuple[int, ...]]


class Version(Protocol):
    """What a merge needs of a manifest."""

    @property
    def id(self) -> str: ...
    @property
    def raw(self) -> bytes: ...
    @property
    def name(self) -> str: ...
    @property
    def root(self) -> Entry: ...
    @property
    def entries(self) -> Sequence[Entry]: ...
    def find(self, path: str) -> int: ...


class Survey:
    """What is at one target. Its methods raise OSError if the disk fails."""

    version: Version
    contents: bytearray
    """DIFFERS, UNDECIDED or SAME for each entry that is a file."""
    signatures: array[int]
    """The signatures of the files that have the right length."""
    is_known: bytearray
    """1 for each of these files that is as strew left it."""
    is_own: bytearray
    """1 for each of them that strew put there."""
    unadjusted: set[int]
    """The files of the right length that may have other permissions, times or owners."""
    others: dict[str, list[str]]
    """The names in each folder that the version lacks."""
    runs: list[Run]
    _marked_ns: int
    """The ctime up to which files are as the mark has them; 0 if it does not tell. It counts if
    times were published, as another build can then have the same length and time."""

    def __init__(self, place: TargetPaths, rules: MergeRules, *, is_tree: bool) -> None:
        self.place, self.rules, self.is_tree = place, rules, is_tree
        self.mark = place.read_mark()
        self.occupant = place.occupant(self.mark)
        self.files = Tree(place.root, is_tree=is_tree)
        self.metadata = Metadata(rules.owners, os.path.dirname(place.anchor))
        self._root_changed_ns = os.lstat(place.root).st_ctime_ns if kind_at(place.root) else 0
        self.changed_ns = 0
        """The latest ctime of the files that have the right length."""
        self._ahead: dict[str, _Folder] = {}

    def list_ahead(self, is_over: Callable[[], bool]) -> None:
        """List the folders of the last version while the entries of the next are not known yet."""
        self.mark.unpack()
        waiting = [("", self.rules.selection.top())] if self.is_tree else []
        with contextlib.closing(self.files), contextlib.suppress(OSError):  # `compare` reports it
            while waiting and not is_over():
                path, match = waiting.pop()
                self._ahead[path] = inside = self._list(path)
                for name in compress(
                    inside, map(stat.S_ISDIR, map(itemgetter(0), inside.values()))
                ):
                    below, inner = join(path, name), match.below(name, is_folder=True)
                    if inner.may_contain and self.mark.knows_folder(below):
                        waiting.append((below, inner))

    def compare(self, version: Version, step: Callable[[], None] = lambda: None) -> None:
        """Find each entry at the target. What `step` raises ends the work."""
        self.version, total = version, len(version.entries)
        self.contents, self.is_known, self.is_own = (bytearray(total) for _ in range(3))
        self.signatures = array("Q", bytes(8 * SIGNATURE_WORDS * total))
        self.mark.unpack()
        marked = self.mark.record.changed_ns
        self._marked_ns = int(marked) if self.mark.needs_inodes and marked.isdecimal() else 0
        self.unadjusted, folders = set(), {}
        with contextlib.closing(self.files):
            if self.is_tree and kind_at(self.place.root) == "dir":
                folders[""] = self._list("")
            elif not self.is_tree and (status := self.files.status("")):
                folders[""] = {version.entries[0].path: _LISTED(status)}
            self._compare(folders, step)
        self.others = {path: list(inside) for path, inside in folders.items() if inside}
        self._ahead.clear()

    def _compare(self, folders: dict[str, _Folder], step: Callable[[], None]) -> None:
        """Take the entries out of their folders' lists."""
        joined, start, self.runs = self.mark.record.runs, 0, []
        marked = {joined[at : at + DIGEST_BYTES] for at in range(0, len(joined), DIGEST_BYTES)}
        for folder, names, entries in in_runs(self.version.entries):
            step()
            found = list(map(folders.get(folder, {}).pop, names, repeat(())))
            if not folders.get(folder, True):
                del folders[folder]
            if len(entries) >= FILES_MIN:
                self.runs.append(run := Run.of(start, folder, names))
                if marked and all(found) and self._take_run(run, entries, found, marked):
                    found = []
            for index, entry, values in compress(zip(count(start), entries, found), found):
                if entry.kind == "file":
                    self._take_file(index, entry, values)
                elif entry.kind == "dir" and stat.S_ISDIR(values[0]):
                    folders[entry.path] = self._list(entry.path)
            start += len(entries)

    def _take_file(self, index: int, entry: Entry, values: tuple[int, ...]) -> None:
        mode, time_ns, inode, size_bytes, user, group, changed_ns = values
        if size_bytes != entry.size_bytes or not stat.S_ISREG(mode):
            return
        self.contents[index], start = UNDECIDED, index * SIGNATURE_WORDS
        self.signatures[start : start + SIGNATURE_WORDS] = array(
            "Q", (time_ns & WORD, inode, size_bytes)
        )
        self.changed_ns = max(self.changed_ns, changed_ns)
        own = self.mark.is_own(self.path_in_mark(entry), time_ns, inode, size_bytes)
        if own is not None:
            self.is_known[index], self.is_own[index] = not 0 < self._marked_ns < changed_ns, own
        if entry.attributes or not self.metadata.fits(entry, mode, time_ns, user, group):
            self.unadjusted.add(index)

    def _take_run(
        self, run: Run, entries: list[Entry], found: list[tuple[int, ...]], marked: set[bytes]
    ) -> bool:
        """Like `_take_file` for a whole run. Returns False unless all its files are known, and have
        the lengths, times and rights of their entries."""
        modes, times_ns, inodes, sizes, users, groups, changes_ns = zip(*found)
        signatures, changed_ns = interleaved(times_ns, inodes, sizes), max(changes_ns)
        own = next((own for own in (1, 0) if run.digest(signatures, own) in marked), None)
        if own is None or 0 < self._marked_ns < changed_ns:
            return False
        wanted_sizes, wanted_times, attributes, *wanted = zip(*map(_COMPARED, entries))
        has_times = wanted_times == times_ns or wanted_times.count(None) == len(entries)
        if wanted_sizes != sizes or not has_times or any(attributes):
            return False
        rights = modes, users, groups, *wanted
        are_alike = all(column.count(column[0]) == len(column) for column in rights)
        some = entries[:1] if are_alike else entries
        if not all(map(self.metadata.fits, some, modes, times_ns, users, groups)):
            return False
        self.signatures[run.start * SIGNATURE_WORDS : run.end * SIGNATURE_WORDS] = signatures
        for flags, value in ((self.contents, UNDECIDED), (self.is_known, 1), (self.is_own, own)):
            flags[run.start : run.end] = bytes([value]) * len(entries)
        self.changed_ns = max(self.changed_ns, changed_ns)
        return True

    def _list(self, path: str) -> _Folder:
        if path in self._ahead:
            return self._ahead.pop(path)
        folder_fd, inside = self.files.folder(path), {}
        for name in os.listdir(folder_fd):
            try:
                inside[name] = _LISTED(os.lstat(name, dir_fd=folder_fd))
            except FileNotFoundError:
                continue  # a program works in the folder
        return inside

    def with_content(self, content: int) -> Iterator[int]:
        """The indexes of the entries that have this value in `contents`."""
        return indexes_of(content, self.contents)

    def path_in_mark(self, entry: Entry) -> str:
        """The path by which the mark knows an entry."""
        return entry.path if self.is_tree else ""

    def is_touched(self, status: os.stat_result) -> bool | None:
        """Whether a file has changed in any way since it was marked; None if that is not known."""
        return status.st_ctime_ns > self._marked_ns if self._marked_ns else None

    def hides_edit(self, path: str, status: os.stat_result) -> bool:
        """Whether a file that fits the mark may have been edited all the same. A new hard link
        also changes the ctime, and that name keeps the content."""
        is_single = stat.S_ISREG(status.st_mode) and status.st_nlink == 1
        return self.mark.needs_inodes and is_single and not self.is_unedited(path, status)

    def is_unedited(self, path: str, status: os.stat_result) -> bool:
        """Whether a file that fits the mark has no edit whose time was set back: its ctime is no
        later than that in the mark, or else than that of the target, which a merge changes last."""
        return status.st_ctime_ns <= (self._marked_ns or self._root_changed_ns)


def has_holes(files: Tree, entry: Entry) -> bool:
    """Whether a file can be read, and has only zeros where its entry has holes. No digest
    covers these."""
    try:
        with files.opened(entry.path) as fd:
            start_bytes = 0
            for offset, length in (*extents_of(entry), (entry.size_bytes, 0)):
                if start_bytes < offset and not _is_zero(fd, start_bytes, offset):
                    return False
                start_bytes = offset + length
    except (FileNotFoundError, PermissionError):
        return False
    return True


def indexes_of(value: int, values: bytearray) -> Iterator[int]:
    """Where a value occurs. The time depends only on how often it does."""
    index = -1
    while (index := values.find(value, index + 1)) >= 0:
        yield index


def extents_of(entry: Entry) -> Sequence[tuple[int, int]]:
    """The offset and the length of each piece of data in a file."""
    return ((0, entry.size_bytes),) if entry.extents is None else entry.extents


def _is_zero(fd: int, start_bytes: int, end_bytes: int) -> bool:
    """Whether a part of a file has only zeros. Its holes are not read."""
    while True:
        try:
            start_bytes = os.lseek(fd, start_bytes, SEEK_DATA)
        except OSError as error:
            if error.errno == errno.ENXIO:  # only a hole follows
                return True
        if start_bytes >= end_bytes:
            return True
        block = os.pread(fd, min(_BLOCK_BYTES, end_bytes - start_bytes), start_bytes)
        if not block or block.count(0) != len(block):
            return False
        start_bytes += len(block)
