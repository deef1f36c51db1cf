"""Lists a target once, and compares that with the entries of a version.

A file of the right length stays undecided. Whoever brings the content decides it: by the mark, if
the file is as strew left it, and else by reading it."""

from __future__ import annotations

import contextlib
import os
import stat
from array import array
from collections.abc import Callable, Iterator, Sequence
from functools import cached_property
from itertools import compress, count, repeat
from operator import attrgetter, itemgetter
from typing import TYPE_CHECKING, Final, Protocol

from strew.store.merge.metadata import Metadata
from strew.store.merge.rules import MergeRules
from strew.store.merge.runs import DIGEST_BYTES, FILES_MIN, Run, in_runs
from strew.store.merge.target_paths import TargetPaths
from strew.store.merge.tree import Tree
from strew.store.system.folders import join, kind_at
from strew.store.system.own_writes import has_empty_holes
from strew.store.system.signatures import SIGNATURE_WORDS, WORD, interleaved

if TYPE_CHECKING:
    from strew.content.listing import Entry
    from strew.content.manifest import Manifest
    from strew.store.merge.installed import InstalledContent
    from strew.store.target.mark import Mark

DIFFERS, UNDECIDED, SAME = range(3)
"""How the content of a file at the target compares with its entry."""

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
    unlisted: list[str]
    """The folders that this user may not read."""
    runs: list[Run]
    installed: Manifest | None = None
    """The manifest of the mark's artifact. A caller may set it if the mark lacks it."""
    _marked_ns: int
    """The ctime up to which files are as the mark has them. If the mark does not tell, it is that
    of the target, which a merge changes last."""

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
        self._by_folder: dict[str, list[str]] | None = None
        self._other_marks: dict[str, Mark] = {}

    def list_ahead(self, is_over: Callable[[], bool]) -> None:
        """List the folders of the last version while the entries of the next are not known yet."""
        self.mark.unpack()
        waiting = [("", self.rules.selection.top())] if self.is_tree else []
        with contextlib.closing(self.files), contextlib.suppress(OSError):  # `compare` reports it
            while waiting and not is_over():
                path, match = waiting.pop()
                self._ahead[path] = inside = self._list(path, is_ahead=True)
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
        self._marked_ns = self.mark.changed_ns or self._root_changed_ns
        self.unadjusted, self.unlisted, folders = set(), [], {}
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
        path = self.path_in_mark(entry)
        if (own := self.mark.is_own(path, time_ns, inode, size_bytes)) is None:
            self.is_own[index] = self.mark.resembles(path, size_bytes, time_ns)
        else:
            self.is_known[index], self.is_own[index] = changed_ns <= self._marked_ns, own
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
        if own is None or self._marked_ns < changed_ns:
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

    def _list(self, path: str, *, is_ahead: bool = False) -> _Folder:
        """What is in a folder. In one that cannot be read, the entries are looked up by name."""
        if path in self._ahead:
            return self._ahead.pop(path)
        try:
            names = self.files.names(path)
        except PermissionError:
            if is_ahead:
                raise
            self.unlisted.append(path)
            names = self._names_in_version(path)
        inside: _Folder = {}
        with contextlib.suppress(PermissionError):  # the change set reports the entries
            folder_fd = self.files.folder(path)
            for name in names:
                try:
                    inside[name] = _LISTED(os.lstat(name, dir_fd=folder_fd))
                except FileNotFoundError:
                    continue  # a program works in the folder
        return inside

    def _names_in_version(self, folder: str) -> list[str]:
        if self._by_folder is None:
            self._by_folder = {}
            for above, names, _ in in_runs(self.version.entries):
                self._by_folder.setdefault(above, []).extend(names)
        return self._by_folder.get(folder, [])

    def with_content(self, content: int) -> Iterator[int]:
        """The indexes of the entries that have this value in `contents`."""
        return indexes_of(content, self.contents)

    def path_in_mark(self, entry: Entry) -> str:
        """The path by which the mark knows an entry."""
        return entry.path if self.is_tree else ""

    def seems_own(self, path: str, status: os.stat_result, link_target: str) -> bool:
        """Whether strew put this file, folder or link there. A file may still be edited."""
        if stat.S_ISREG(status.st_mode):
            return self.mark.resembles(path, status.st_size, status.st_mtime_ns)
        return self.mark.has(path, status, link_target)

    def is_untouched(self, path: str, status: os.stat_result) -> bool:
        """Whether a regular file has not changed in any way since it was marked."""
        return status.st_ctime_ns <= self._marked_ns and self.mark.knows_file(path, status)

    def is_edited(self, path: str, status: os.stat_result) -> bool | None:
        """Whether what `seems_own` has an edit whose time was set back; None if it may have. It is
        read only if its inode or its ctime has changed."""
        if not stat.S_ISREG(status.st_mode):
            return False
        if (is_untouched := self.is_untouched(path, status)) and self.mark.changed_ns:
            return False
        if self._installed and (is_intact := self._installed.has(path)) is not None:
            return not is_intact
        return False if is_untouched else None

    def installed_mode(self, path: str, kind: str) -> int | None:
        """The mode with which a file or folder was installed, if a manifest tells it."""
        entry = self._installed.entry(path) if self._installed else None
        return entry.mode if entry is not None and entry.kind == kind else None

    @cached_property
    def _installed(self) -> InstalledContent | None:
        try:
            from strew.store.merge.installed import InstalledContent
        except ImportError:  # a host without strew cannot read a manifest
            return None
        return InstalledContent(self.files, self.mark, self.installed)

    def is_of_other_target(self, path: str, status: os.stat_result) -> bool:
        """Whether strew put a file there for a target inside or above this one, and nobody has
        touched it since."""
        top = whole = f"{self.place.root}/{path}" if path else self.place.root
        while top != "/":
            if top != self.place.root:
                if (mark := self._other_marks.get(top)) is None:
                    mark = TargetPaths(top, top, "").read_mark()
                if top != whole:
                    self._other_marks[top] = mark
                is_untouched = status.st_ctime_ns <= mark.changed_ns
                if is_untouched and mark.has_file(whole[len(top) + 1 :], status):
                    return True
            top = os.path.dirname(top)
        return False


def has_holes(files: Tree, entry: Entry) -> bool:
    """Whether a file can be read, and has only zeros where its entry has holes. No digest
    covers these."""
    try:
        with files.opened(entry.path) as fd:
            return has_empty_holes(fd, entry)
    except (FileNotFoundError, PermissionError):
        return False


def indexes_of(value: int, values: bytearray) -> Iterator[int]:
    """Where a value occurs. The time depends only on how often it does."""
    index = -1
    while (index := values.find(value, index + 1)) >= 0:
        yield index


def extents_of(entry: Entry) -> Sequence[tuple[int, int]]:
    """The offset and the length of each piece of data in a file."""
    return ((0, entry.size_bytes),) if entry.extents is None else entry.extents
