"""Looking at what is to be published: which files, folders and links there are, before any is read.

Entries come in the order of format 2 (strew.content.listing), and are packed while they come, so
that large trees need little memory. A tree that format 1 can describe is brought into the order of
that.
"""

import errno
import os
import stat
from array import array
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property, lru_cache, partial
from itertools import chain, filterfalse, groupby, islice, repeat
from operator import attrgetter
from pathlib import Path
from typing import Any

from strew.content import paths
from strew.content.layout import Layout
from strew.content.listing import (
    BLOCK_ENTRIES,
    ENTRIES_MAX,
    Block,
    BlockListing,
    Entry,
    Owner,
    broken_rule_of,
    order_of,
    pack,
)
from strew.content.manifest import (
    FORMAT_1_ENTRIES_MAX,
    MODE_MASK,
    SIZE_BYTES_MAX,
    Format,
    MemoryListing,
    rule_against_format_1,
    unpublishable,
)
from strew.content.selection import EVERYTHING, Match, Selection, Unmatched
from strew.errors import NotFoundError, UsageError
from strew.store.ingest.holes import HOLE_BYTES_MIN, extents_in, may_have_holes
from strew.store.ingest.own_folders import OwnFolders
from strew.store.system import owners
from strew.store.system.folders import NOT_THERE, join
from strew.store.system.linux import O_PATH
from strew.store.system.page_cache import trail_for
from strew.store.system.posix import changed, disk_error
from strew.store.system.signatures import SIGNATURE_WORDS, WORD, interleaved

LISTED_MAX = 20
"""The most paths that one error names."""

IDENTITY_WORDS = 4
"""The number of words in a file's identity: the time of its last modification, its inode,
its size, and the time of its last change."""

CHANGED, REMOVED, UNREADABLE, SPECIAL = "changed", "was removed", "unreadable", "special"
"""Why a path is left out of a source that is in use."""

RESERVED = "reserved"
"""A further reason: it has a name that strew gives to its own hidden files."""

_LINKS_MAX = 40
"""Linux follows no more links in one path."""

_TIME_NS_MIN, _TIME_NS_MAX = -(1 << 63), (1 << 63) - 1

_USUAL_NAME_CHARS_MAX, _USUAL_PATH_CHARS_MAX = 63, 500
"""Up to these lengths, a path cannot break a rule of format 2."""


@dataclass(frozen=True, slots=True)
class KeptAttributes:
    """What is kept of files beside names, content, permissions and links.

    `times`: of the last modification, or one time for all files (in ns), or none. `owners`: owner,
    group, set-uid bits, capabilities and extended attributes. `follows_links`: what links lead to
    is published instead of them. `any_name`: also names with what no terminal shows, which are
    mostly accidents. `selection`: the files that are published; the others are not looked at.
    `own_folders` tells which folders are left out because they are strew's. `archive` adds what
    `rsync -a` keeps: owners, groups, all bits of the mode, links that lead out, and folders without
    selected files.
    """

    times: bool | int = False
    owners: bool = False
    follows_links: bool = False
    any_name: bool = False
    selection: Selection = EVERYTHING
    own_folders: OwnFolders | None = None
    archive: bool = False

    def archived(self) -> "KeptAttributes":
        """The same with all that `rsync -a` keeps. One time for all files stays."""
        return replace(self, archive=True, any_name=True, times=self.times is False or self.times)


PLAIN = KeptAttributes()

_Found = tuple[list[Entry], Sequence[int]]
"""Consecutive entries with their identities."""

_KIND = attrgetter("st_mode", "st_nlink", "st_dev", "st_uid", "st_gid")
_IDENTITY = attrgetter("st_mtime_ns", "st_ino", "st_size", "st_ctime_ns")

_Above = tuple[tuple[int, int], ...]

IsWanted = Callable[[str, os.stat_result], bool]
"""Says by its path and status whether something in a folder is looked at."""


class ScannedInput:
    """A file or folder as it was when `scan` looked at it.

    `root` is its real path. `notes` say what of it is not kept.
    """

    def __init__(
        self,
        path: str,
        root: Entry,
        entries: Iterable[Entry],
        identities: "array[int]",
        kept: KeptAttributes,
        earlier: Sequence[Entry] = (),
    ) -> None:
        """`entries` are what is in the folder, in the order of format 2, or the single file.
        `identities` has theirs once they have all come. For `earlier`, see `pack`."""
        self.root = path
        self.entry = root
        self.is_tree = root.kind == "dir"
        self.kept = kept
        self.follows_links = kept.follows_links
        self.notes: list[str] = []
        self.outside_links: list[str] = []
        """The links of an archive that lead out of the folder."""
        self.devices: dict[int, str] = {}
        """The path of one file on each of its disks."""
        self.snapshots: dict[str, bytes] = {}
        """The content of some files, which is read in their place."""
        self.held_open: set[str] = set()
        """The files that were opened to send them. They stay open, so no digest shows that one was
        replaced or removed since."""
        self.identities = identities
        self.format: Format = 2
        self.blocks: Sequence[Block] = ()
        self.listing: BlockListing | MemoryListing
        rest = iter(entries)
        self.entries: Sequence[Entry] = list(islice(rest, FORMAT_1_ENTRIES_MAX + 1))
        """What is in the folder, or the single file."""
        if is_small := len(self.entries) <= FORMAT_1_ENTRIES_MAX:
            self._take_format_1()
        if self.format == 2:
            blocks = list(pack(chain(self.entries, rest), earlier))
            self.listing, self.blocks = BlockListing(blocks), blocks if self.is_tree else ()
            self.entries = self.entries if is_small else self.listing
        self.size_bytes = self.listing.data_bytes
        self.trail = trail_for(self.size_bytes)

    @property
    def name(self) -> str:
        """The published name."""
        return self.entry.path

    @cached_property
    def layout(self) -> Layout:
        return Layout(self.entries)

    def _take_format_1(self) -> None:
        """Describe the input in format 1 if that has all that is wanted. The id depends on the
        format, so the same files keep their id."""
        if self.entry.time_ns is not None or self.entry.owner is not None:
            return  # the rules look only at what is in a folder, and it may be empty
        entries = self.entries
        if rule_against_format_1(self.entry, _unusual(entries)):
            return
        names = [entry.path for entry in entries]
        if names != sorted(names):
            order = sorted(range(len(names)), key=names.__getitem__)
            self.identities = array("Q", b"".join(map(self.identity, order)))
            entries = [entries[index] for index in order]
        self.listing, self.entries = MemoryListing(entries), entries
        self.format = 1

    def signatures(self) -> "array[int]":
        """The files as they were read, for Placement's later comparison."""
        words = array("Q", bytes(8 * SIGNATURE_WORDS * len(self.entries)))
        for word in range(SIGNATURE_WORDS):
            words[word::SIGNATURE_WORDS] = self.identities[word::IDENTITY_WORDS]
        return words

    def identity(self, index: int, count: int = 1) -> "array[int]":
        """The identities of consecutive entries, as `scan` saw them."""
        return self.identities[index * IDENTITY_WORDS : (index + count) * IDENTITY_WORDS]

    def is_unchanged(self, entry_index: int, status: os.stat_result) -> bool:
        """Whether a file is as `scan` saw it."""
        return tuple(self.identity(entry_index)) == identity_of(status)

    def path_of(self, entry: Entry) -> str:
        """The absolute path of an entry."""
        return f"{self.root}/{entry.path}" if self.is_tree else self.root

    def status_of(self, entry: Entry) -> os.stat_result | None:
        """The status of an entry now; None if it is gone. Raises DiskError."""
        try:
            return os.stat(self.path_of(entry), follow_symlinks=self.follows_links)
        except OSError as error:
            if error.errno == errno.ENAMETOOLONG:
                raise unpublishable(entry.path, _TOO_LONG) from None
            if error.errno not in NOT_THERE:
                raise disk_error(error, "read", self.path_of(entry)) from None
            return None

    def check_unchanged(self) -> None:
        """Compare all files once more: the first may have changed while the last was read. Raises
        InputChangedError if one has changed, and DiskError if it cannot be looked at."""
        entries = iter(self.entries)
        for start in range(0, len(self.entries), BLOCK_ENTRIES):
            some = list(islice(entries, BLOCK_ENTRIES))
            if self._identities_now(some) == self.identity(start, len(some)):
                continue
            for index, entry in enumerate(some, start):
                if (status := self.status_of(entry)) is None:
                    raise changed(self.path_of(entry), REMOVED)
                if not self.is_unchanged(index, status) and (
                    entry.kind != "dir" or self._has_new_names(entry)
                ):
                    raise changed(self.path_of(entry))

    def _identities_now(self, entries: list[Entry]) -> "array[int] | None":
        """The identities of entries of a folder; None if one of them cannot be looked at."""
        look = os.stat if self.follows_links else os.lstat
        try:
            root_fd = os.open(self.root, O_PATH | os.O_DIRECTORY)
            try:
                found = [_IDENTITY(look(entry.path, dir_fd=root_fd)) for entry in entries]
            finally:
                os.close(root_fd)
        except OSError:
            return None
        return interleaved(*zip(*found, strict=True))

    def _has_new_names(self, folder: Entry) -> bool:
        """Whether a folder has got a selected name. An excluded file also changes its time."""
        match = self.kept.selection.top().of_folder(folder.path)
        looking = _Looking(self.root, self.kept, None, None)
        try:
            for entries, _ in looking.walk(folder.path, self.path_of(folder), (), match):
                for entry in entries:
                    self.listing.find(entry.path)
        except (KeyError, OSError):
            return True
        return False


def scan(
    path: Path,
    name: str | None,
    kept: KeptAttributes = PLAIN,
    is_wanted: IsWanted | None = None,
    *,
    left_out: dict[str, str] | None = None,
    earlier: Sequence[Entry] = (),
) -> ScannedInput:
    """Look at all that would be published, before anything is read. `left_out` gets the paths that
    vanish meanwhile, and for an archive those that cannot be published, in place of an error.

    A link given as `path` itself is followed; links below are entries. Raises UsageError if
    something cannot be published, NotFoundError if the path does not exist or nothing in it is
    selected, and DiskError if it cannot be read."""
    name = name if name is not None else Path(os.path.abspath(path)).name
    looking: _Looking | None = None
    kept = replace(kept, selection=kept.selection.in_folder(name))
    try:
        real = os.path.realpath(path, strict=True)
        status = os.stat(real)
        if not (stat.S_ISREG(status.st_mode) or stat.S_ISDIR(status.st_mode)):
            raise UsageError(
                f"cannot send {os.fspath(path)!r}: it is {_kind_name(status.st_mode)}",
                hint="name a regular file or a folder",
            )
        if not kept.any_name and paths.hides_something(name):
            raise UsageError(
                f"cannot send {name!r}: {_HIDES}",
                hint="rename it, or send it all the same with --any-name",
            )
        looking = _Looking(real, kept, is_wanted, left_out)
        root = looking.entry_of(name, real, status)
        if root.kind == "dir":
            entries = chain.from_iterable(looking.entries())
            source = ScannedInput(real, root, entries, looking.identities, kept, earlier)
            is_selected = bool(source.entries) or (kept.archive and not kept.selection.include)
        else:
            source = ScannedInput(real, root, [root], array("Q", identity_of(status)), kept)
            is_selected = kept.selection.in_folder("").matcher()(name, False)
            looking.devices[status.st_dev] = real
        looking.refuse()
        if source.is_tree:
            kept.selection.refuse_own_folder(partial(_compare_patterns, Path(real), kept))
        source.devices, source.outside_links = looking.devices, looking.outside_links
        if kept.selection and not is_selected:
            raise kept.selection.nothing_in(name)
        if far := looking.far_dated:
            source.notes.append(
                "times outside of the years 1678 to 2261 are replaced by the nearest possible "
                f"one: {_some_of(far)}"
            )
        if count := looking.special:
            source.notes.append(
                f"set-uid bits and capabilities are not kept ({count} files): see --keep-owners"
            )
    except (FileNotFoundError, NotADirectoryError) as error:
        if looking is not None:  # a folder had listed it
            raise changed(error.filename or looking.root, REMOVED) from None
        raise NotFoundError(f"no such file or folder: {os.fspath(path)!r}") from None
    except OSError as error:
        raise disk_error(error, "read", (looking and error.filename) or path) from None
    if source.size_bytes > SIZE_BYTES_MAX:
        raise unpublishable(source.name, f"larger than {SIZE_BYTES_MAX} bytes")
    return source


@dataclass(slots=True)
class _Looking:
    """Walks through a folder, and collects its entries and the paths that cannot be published."""

    root: str
    kept: KeptAttributes
    is_wanted: IsWanted | None
    left_out: dict[str, str] | None
    identities: "array[int]" = field(default_factory=lambda: array("Q"))
    refused: dict[str, list[str]] = field(default_factory=dict)
    """Paths that cannot be published, by the reason."""
    first_names: dict[tuple[int, int], str] = field(default_factory=dict)
    """The first name of each file that has several."""
    special: int = 0
    """Files with rights that are not kept."""
    far_dated: list[str] = field(default_factory=list)
    """The paths of an archive whose times a manifest cannot hold."""
    outside_links: list[str] = field(default_factory=list)
    devices: dict[int, str] = field(default_factory=dict)

    def entries(self) -> Iterator[list[Entry]]:
        """All that is in the folder, in order."""
        for entries, identities in self.walk("", self.root, (), self.kept.selection.top()):
            self.identities.extend(identities)
            if len(self.identities) > ENTRIES_MAX * IDENTITY_WORDS:
                raise UsageError(
                    f"cannot send {self.root!r}: more than {ENTRIES_MAX} files",
                    hint="send an archive of them, or parts",
                )
            yield entries

    def refuse(self) -> None:
        """Raises UsageError, with a list of the paths, if something cannot be published."""
        if not self.refused:
            return
        count = "at least " * self._has_stopped + str(sum(map(len, self.refused.values())))
        lines = [f"{rule}: {_some_of(found)}" for rule, found in self.refused.items()]
        hint = "remove it, or leave it out with --exclude"
        if _LEADS_OUT in self.refused:
            hint = "--follow-links sends what links lead to"
        elif _LEADS_NOWHERE in self.refused:
            hint = "check that its disk is mounted, or leave it out with --exclude"
        elif _HIDES in self.refused:
            hint = "rename it, or send it all the same with --any-name"
        raise UsageError(
            f"cannot send {self.root!r}, for {count} of its entries: {'; '.join(lines)}",
            hint=hint,
        )

    @property
    def _has_stopped(self) -> bool:
        """The ways through folders that link to each other grow with the factorial of their number,
        so the walk ends when it has found as many cycles as are shown."""
        return len(self.refused.get(_CYCLE, ())) >= LISTED_MAX

    def entry_of(self, path: str, real: str, status: os.stat_result) -> Entry:
        """The entry of a file or folder, or of a link."""
        kept, bits, size_bytes = self.kept, status.st_mode, status.st_size
        times = kept.times
        time_ns = None if times is False else status.st_mtime_ns if times is True else int(times)
        if time_ns and not _TIME_NS_MIN <= time_ns <= _TIME_NS_MAX and kept.archive:
            self.far_dated.append(path)
            time_ns = nearest_time(time_ns)
        owner = _owner(status.st_uid, status.st_gid) if kept.owners or kept.archive else None
        if stat.S_ISLNK(bits):
            return Entry(path, "link", MODE_MASK, 0, os.readlink(real), time_ns, None, owner)
        mode = bits & (MODE_MASK if owner is None else 0o7777)
        attributes = owners.attributes_of(real) if kept.owners else None
        if stat.S_ISDIR(bits):
            return Entry(path, "dir", mode, 0, "", time_ns, None, owner, attributes)
        if owner is None and bits & owners.PROGRAM_BITS and owners.has_rights(real, status):
            self.special += 1
        extents = extents_in(real, status) if may_have_holes(status) else None
        return Entry(path, "file", mode, size_bytes, "", time_ns, extents, owner, attributes)

    def walk(self, path: str, real: str, above: _Above, match: Match) -> Iterator[_Found]:
        """What is selected below a folder, in order. `above` are the folders that it is in."""
        (names, reserved), prefix = _selected_in(real, match, self.kept), f"{path}/" if path else ""
        if reserved and self.left_out is not None and self.kept.archive:
            self.left_out.update((prefix + name, RESERVED) for name in sorted(reserved))
        joined = "".join(names)
        names.sort(key=None if joined.isascii() else order_of)
        is_usual = (  # then most files need no check of their own
            self.is_wanted is None
            and not self.kept.owners
            and (joined.isprintable() or not paths.hides_something(joined))
            and max(map(len, names), default=0) <= _USUAL_NAME_CHARS_MAX
            and len(path) <= _USUAL_PATH_CHARS_MAX
        )
        for start in range(0, len(names), BLOCK_ENTRIES):
            found = self._statuses(real, prefix, names[start : start + BLOCK_ENTRIES])
            left = iter(found)
            for (mode, links, device, *_), alike in groupby(found.values(), _KIND):
                statuses = list(alike)
                some = [prefix + name for name in islice(left, len(statuses))]
                is_plain = is_usual and links == 1 and stat.S_ISREG(mode)
                if is_plain and (files := self._plain_files(some, statuses)):
                    self.devices.setdefault(device, f"{self.root}/{some[0]}")
                    yield files
                    continue
                for below, status in zip(some, statuses, strict=True):
                    try:
                        if self.is_wanted is None or self.is_wanted(below, status):
                            yield from self._examine(below, status, above, match)
                    except OSError as error:
                        self._leave_out(below, error)

    def _statuses(self, folder: str, prefix: str, names: list[str]) -> dict[str, os.stat_result]:
        found, folder_fd = {}, os.open(folder, O_PATH)
        try:
            for name in names:
                try:
                    found[name] = os.lstat(name, dir_fd=folder_fd)
                except OSError as error:
                    self._leave_out(prefix + name, error)
        finally:
            os.close(folder_fd)
        return found

    def _plain_files(self, some: list[str], statuses: list[os.stat_result]) -> _Found | None:
        """The entries of files with one mode and owner, column by column; None if one of them may
        have holes or capabilities, or has a time that is out of range."""
        times_ns, inodes, sizes, changes_ns = zip(*map(_IDENTITY, statuses), strict=True)
        if max(sizes) >= HOLE_BYTES_MIN and any(map(may_have_holes, statuses)):
            return None
        if statuses[0].st_mode & owners.PROGRAM_BITS and not self.kept.archive:
            return None
        try:
            time_words = array("Q", array("q", times_ns).tobytes())
        except OverflowError:
            return None
        first = self.entry_of(some[0], "", statuses[0])
        times = times_ns if self.kept.times is True else repeat(first.time_ns)
        kind, mode, target, extents, owner = map(
            repeat, ("file", first.mode, "", None, first.owner)
        )
        columns: tuple[Iterable[Any], ...] = some, kind, mode, sizes, target, times, extents, owner
        return list(map(Entry, *columns)), interleaved(time_words, inodes, sizes, changes_ns)

    def _leave_out(self, path: str, error: OSError) -> None:
        """Raises the error, with its whole path, unless the scan may go on without that."""
        if error.errno == errno.ENAMETOOLONG:
            self._refuse(_TOO_LONG, path)
            return
        if self.left_out is None or not (reason := reason_to_leave_out(error, self.kept)):
            if not os.path.isabs(error.filename or ""):
                error.filename = f"{self.root}/{path}"
            raise error
        self.left_out[path] = reason

    def _examine(
        self, path: str, status: os.stat_result, above: _Above, match: Match
    ) -> Iterator[_Found]:
        """The entry of any path, and what is in it. `match` is that of its folder."""
        kept, real = self.kept, f"{self.root}/{path}"
        if not kept.any_name and paths.hides_something(path):
            return self._refuse(_HIDES, path)
        if stat.S_ISLNK(status.st_mode):
            if kept.follows_links:
                try:
                    status = os.stat(real)
                except OSError as error:
                    if error.errno not in NOT_THERE:
                        raise
                    return self._refuse(_LEADS_NOWHERE, path)
            elif _leads_out(self.root, path, target := os.readlink(real)) and not kept.archive:
                return self._refuse(_LEADS_OUT, path)
            elif kept.archive and (target.startswith("/") or _leads_out(self.root, path, target)):
                self.outside_links.append(path)
        key = (status.st_dev, status.st_ino)
        if key in above:
            return self._refuse(_CYCLE, path)
        if stat.S_IFMT(status.st_mode) not in (stat.S_IFREG, stat.S_IFDIR, stat.S_IFLNK):
            if self.left_out is None or not kept.archive:
                return self._refuse(_kind_name(status.st_mode), path)
            self.left_out[path] = SPECIAL
            return None
        first = self.first_names.get(key)
        entry = Entry(path, "hard", 0, 0, first) if first else self.entry_of(path, real, status)
        if entry.kind == "dir" and path.count("/") >= paths.LINUX_DEPTH_MAX:
            return self._refuse(f"more than {paths.LINUX_DEPTH_MAX} folders deep", path)
        if rule := broken_rule_of(entry):
            return self._refuse(rule, path)
        if entry.kind != "dir":
            if entry.kind == "file":
                self.devices.setdefault(status.st_dev, real)
            if entry.kind == "file" and status.st_nlink > 1:
                self.first_names[key] = path
            yield [entry], identity_of(status)
            return None
        match = match.below(path.rpartition("/")[2], is_folder=True)
        inside = self.walk(path, real, (*above, key), match)
        some = list(islice(inside, 1))
        if some or (match.is_selected and (kept.archive or not _users_in(real, kept))):
            yield from chain([([entry], identity_of(status))], some, inside)
        return None

    def _refuse(self, rule: str, path: str) -> None:
        self.refused.setdefault(rule, []).append(path)
        if self._has_stopped:
            self.refuse()


def _leads_out(root: str, path: str, target: str) -> bool:
    """Whether a relative link leads out of the folder, also by way of other relative links."""
    if paths.leads_out(path, target):
        return True
    steps = target.split("/")
    if target.startswith("/") or ".." not in steps[steps.count("..") :]:
        return False  # it goes up only from its own folder, and a link on its way is judged too
    place, left, followed = path.split("/")[:-1], steps[::-1], 0
    while left and followed < _LINKS_MAX:
        if (step := left.pop()) == "..":
            if not place:
                return True
            place.pop()
        elif step not in ("", "."):
            try:
                target = os.readlink("/".join((root, *place, step)))
            except OSError:
                place.append(step)
                continue
            if target.startswith("/"):
                return False
            left += reversed(target.split("/"))
            followed += 1
    return False


def _some_of(found: list[str]) -> str:
    more = f" and {len(found) - LISTED_MAX} more" if len(found) > LISTED_MAX else ""
    return ", ".join(map(repr, found[:LISTED_MAX])) + more


def nearest_time(time_ns: int) -> int:
    """The nearest time that a manifest can hold."""
    return min(max(time_ns, _TIME_NS_MIN), _TIME_NS_MAX)


def reason_to_leave_out(error: OSError, kept: KeptAttributes) -> str:
    """Why a source in use goes on without a path that cannot be opened; empty if it must not."""
    if error.errno in NOT_THERE:
        return REMOVED
    return UNREADABLE if kept.archive and isinstance(error, PermissionError) else ""


@lru_cache(1024)
def _owner(user: int, group: int) -> Owner:
    return Owner(user, group, owners.user_name(user), owners.group_name(group))


def _selected_in(folder: str, match: Match, kept: KeptAttributes) -> tuple[list[str], list[str]]:
    """The names in a folder that are selected or may contain something selected, and apart from
    them those that are reserved for strew's hidden files. Its data folders are never selected."""

    def is_taken(entry: os.DirEntry[str]) -> bool:
        is_folder = _is_folder(entry, follows_links=kept.follows_links)
        inner = match.below(entry.name, is_folder=is_folder)
        if not is_folder or not inner.may_contain:
            return inner.is_selected
        return not (kept.own_folders and kept.own_folders.has(entry.path))

    files, others = [], []
    with os.scandir(folder) as found:
        for entry in found:
            if entry.is_file(follow_symlinks=False):
                files.append(entry.name)
            elif is_taken(entry):
                others.append(entry.name)
    names = match.selected_files(files) + others
    if "strew" not in "".join(names):
        return names, []
    return list(filterfalse(paths.is_strews, names)), list(filter(paths.is_strews, names))


def _users_in(folder: str, kept: KeptAttributes) -> bool:
    """Whether a folder has anything that is not strew's, selected or not."""
    return bool(_selected_in(folder, EVERYTHING.top(), kept)[0])


def pattern_warnings(path: Path, name: str, kept: KeptAttributes) -> tuple[str, ...]:
    """A warning for each pattern that matches nothing in a file or folder that `scan` has accepted.
    Folders that are left out are not entered."""
    kept = replace(kept, selection=kept.selection.in_folder(name))
    unmatched = Unmatched(kept.selection)
    try:
        if not path.is_dir():
            return unmatched.see([(name, False)]).warnings(name)
        return unmatched.warnings(name, has_seen_all=_compare_patterns(path, kept, unmatched))
    except OSError:
        return ()  # it has changed since


def _compare_patterns(path: Path, kept: KeptAttributes, unmatched: Unmatched) -> bool:
    """Show the paths in a folder to `unmatched`. Returns False if a folder was not entered, because
    it is left out or cannot be read. Raises OSError if the disk fails."""
    folders, has_seen_all = [("", kept.selection.top())], True
    while folders and unmatched:
        (folder, match), files = folders.pop(), []
        try:
            with os.scandir(path / folder) as found:
                for entry in found:
                    if not _is_folder(entry, follows_links=kept.follows_links):
                        files.append(entry.name)
                        continue
                    unmatched.see([(below := join(folder, entry.name), True)])
                    if (inner := match.below(entry.name, is_folder=True)).may_contain:
                        folders.append((below, inner))
                    else:
                        has_seen_all = False
        except OSError as error:
            if error.errno not in (*NOT_THERE, errno.EACCES):
                raise
            has_seen_all = False
        unmatched.see_files(folder, files)
    return has_seen_all


def _is_folder(entry: os.DirEntry[str], *, follows_links: bool) -> bool:
    """A link that cannot be followed counts as a folder, as selected files may be behind it."""
    if follows_links and entry.is_symlink():
        return os.path.isdir(entry) or not os.path.exists(entry)
    return entry.is_dir(follow_symlinks=False)


_HIDES = "control characters, direction marks or bytes that are not UTF-8 in the name"

_CYCLE = "a link to a folder that it is in"

_TOO_LONG = f"more than {paths.LINUX_PATH_BYTES_MAX - 1} bytes in the whole path"

_LEADS_NOWHERE = "a link whose target is missing"

_LEADS_OUT = "links out of the folder, to what other machines do not have"


def _unusual(entries: Sequence[Entry]) -> Sequence[Entry]:
    """Those of the scanned entries that may break a rule of format 1."""
    if not entries or entries[0].time_ns is not None or entries[0].owner is not None:
        return entries
    text = "\0".join([entry.path for entry in entries])
    is_plain = text.isascii() and "\\" not in text and text.replace("\0", "").isprintable()
    if not is_plain or len(set(text.lower().split("\0"))) < len(entries):
        return entries
    chars_max = 2 * paths.DEPTH_MAX  # a shorter path cannot be too deep
    return [e for e in entries if e.target or e.extents is not None or len(e.path) > chars_max]


def identity_of(status: os.stat_result) -> tuple[int, int, int, int]:
    """The words by which a file is known to be unchanged; see IDENTITY_WORDS."""
    return status.st_mtime_ns & WORD, status.st_ino, status.st_size, status.st_ctime_ns & WORD


def _kind_name(mode: int) -> str:
    if stat.S_ISFIFO(mode):
        return "a FIFO"
    if stat.S_ISSOCK(mode):
        return "a socket"
    return "a device" if stat.S_ISCHR(mode) or stat.S_ISBLK(mode) else "no regular file"
