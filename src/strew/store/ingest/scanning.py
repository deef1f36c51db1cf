"""Looking at what is to be published: which files, folders and links there are, before any is read.

Entries come in the order of format 2 (strew.content.listing), and are packed while they come, so
that large trees need little memory. A tree that format 1 can describe is brought into the order of
that.
"""

import errno
import os
import stat
from array import array
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from itertools import chain, islice, pairwise
from pathlib import Path

import msgspec

from strew.content import paths
from strew.content.listing import (
    ENTRIES_MAX,
    EXTENTS_MAX,
    Block,
    BlockListing,
    Entry,
    EntryRules,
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
from strew.store.chunks.placement import SIGNATURE_WORDS
from strew.store.chunks.source import changed
from strew.store.ingest.own_folders import OwnFolders
from strew.store.system import owners
from strew.store.system.linux import SEEK_DATA, SEEK_HOLE
from strew.store.system.posix import disk_error

HOLE_BYTES_MIN = 64 * 1024
"""The minimum length of a hole in a manifest. Shorter holes are sent as zeros, because one more
piece of data costs more than the hole saves."""

LISTED_MAX = 20
"""The most paths that one error names."""

IDENTITY_WORDS = 4
"""The number of words in a file's identity: the time of its last modification, its inode,
its size, and the time of its last change."""

_WORD = (1 << 64) - 1


@dataclass(frozen=True, slots=True)
class KeptAttributes:
    """What is kept of files beside names, content, permissions and links.

    `times`: of the last modification, or one time for all files (in ns), or none. `owners`: owner,
    group, set-uid bits, capabilities and extended attributes. `follows_links`: what links lead to
    is published instead of them. `any_name`: also names with what no terminal shows, which are
    mostly accidents. `format`: the newest that all machines read which will get it. `selection`:
    the files that are published; the others are not looked at. `own_folders` tells
    which folders are left out because they are strew's.
    """

    times: bool | int = False
    owners: bool = False
    follows_links: bool = False
    any_name: bool = False
    format: Format = 2
    selection: Selection = EVERYTHING
    own_folders: OwnFolders | None = None


PLAIN = KeptAttributes()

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
        blocks: Sequence[Block],
        identities: "array[int]",
        kept: KeptAttributes,
        special: int = 0,
    ) -> None:
        """`special` counts the files with rights that only `KeptAttributes.owners` keeps."""
        self.root = path
        self.entry = root
        self.is_tree = root.kind == "dir"
        self.follows_links = kept.follows_links
        self.blocks = blocks
        self.notes: list[str] = []
        if special:
            self.notes.append(
                f"set-uid bits and capabilities are not kept ({special} files): see --keep-owners"
            )
        self.identities = identities
        self.listing: BlockListing | MemoryListing
        self.listing = BlockListing(blocks if self.is_tree else list(pack([root])))
        self.format: Format = 2
        if len(self.listing) <= FORMAT_1_ENTRIES_MAX:
            self._take_format_1(kept)
        self.size_bytes = self.listing.data_bytes

    @property
    def name(self) -> str:
        """The published name."""
        return self.entry.path

    @property
    def entries(self) -> Sequence[Entry]:
        """What is in the folder, or the single file."""
        return self.listing.entries

    def _take_format_1(self, kept: KeptAttributes) -> None:
        """Describe the input in format 1 if that has all that is wanted; without times, if some
        machine reads no other format. Machines that do not read format 2 are named by `push
        --wait`."""
        entries = list(self.listing.entries)
        if rule_against_format_1(self.entry, entries):
            if kept.format == 2:
                return
            entries = [_without_times(entry) for entry in entries]
            root = _without_times(self.entry)
            if rule_against_format_1(root, entries):
                return
            self.entry = root
            self.notes.append(
                "modification times are not kept: a machine that may get it reads only the format "
                "of version 0.1.0"
            )
        order = sorted(range(len(entries)), key=lambda index: entries[index].path)
        self.identities = array(
            "Q",
            (
                w
                for i in order
                for w in self.identities[i * IDENTITY_WORDS : (i + 1) * IDENTITY_WORDS]
            ),
        )
        self.listing = MemoryListing(entries[index] for index in order)
        self.format = 1

    def signatures(self) -> "array[int]":
        """The files as they were read, for Placement's later comparison."""
        words = array("Q", bytes(8 * SIGNATURE_WORDS * len(self.entries)))
        for word in range(SIGNATURE_WORDS):
            words[word::SIGNATURE_WORDS] = self.identities[word::IDENTITY_WORDS]
        return words

    def is_unchanged(self, entry_index: int, status: os.stat_result) -> bool:
        """Whether a file is as `scan` saw it."""
        start = entry_index * IDENTITY_WORDS
        return self.identities[start : start + IDENTITY_WORDS] == array("Q", _identity(status))

    def check_unchanged(self) -> None:
        """Compare all files once more: the first may have changed while the last was read. Raises
        InputChangedError if one has changed, and DiskError if it cannot be looked at."""
        for index, entry in enumerate(self.entries):
            path = f"{self.root}/{entry.path}" if self.is_tree else self.root
            try:
                status = os.stat(path, follow_symlinks=self.follows_links)
            except (FileNotFoundError, NotADirectoryError):
                raise changed(path, "was removed") from None
            except OSError as error:
                raise disk_error(error, "read", path) from None
            start = index * IDENTITY_WORDS
            if entry.kind == "dir":
                known = self.identities[start], self.identities[start + 1]
                same = known == (status.st_mtime_ns & _WORD, status.st_ino)
            else:
                same = self.is_unchanged(index, status)
            if not same:
                raise changed(path)


def scan(
    path: Path, name: str | None, kept: KeptAttributes = PLAIN, is_wanted: IsWanted | None = None
) -> ScannedInput:
    """Look at all that would be published, before anything is read.

    A link given as `path` itself is followed; links below are entries. Raises UsageError if
    something cannot be published, NotFoundError if the path does not exist or nothing in it is
    selected, and DiskError if it cannot be read."""
    name = name if name is not None else Path(os.path.abspath(path)).name
    looking: _Looking | None = None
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
        looking = _Looking(real, kept, is_wanted)
        root = looking.entry_of(name, real, status)
        blocks = list(pack(looking.entries())) if root.kind == "dir" else []
        looking.refuse()
        is_single = root.kind == "file" and kept.selection.matcher()(name, False)
        if kept.selection and not (blocks or is_single):
            raise kept.selection.nothing_in(name)
        identities = looking.identities
        if root.kind == "file":
            identities = array("Q", _identity(status))
        source = ScannedInput(real, root, blocks, identities, kept, looking.special)
    except (FileNotFoundError, NotADirectoryError) as error:
        if looking is not None:  # a folder had listed it
            raise changed(error.filename or looking.root, "was removed") from None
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
    identities: "array[int]" = field(default_factory=lambda: array("Q"))
    refused: dict[str, list[str]] = field(default_factory=dict)
    """Paths that cannot be published, by the reason."""
    first_names: dict[tuple[int, int], str] = field(default_factory=dict)
    """The first name of each file that has several."""
    special: int = 0
    """Files with rights that are not kept."""

    def entries(self) -> Iterator[Entry]:
        """All that is in the folder, in order."""
        rules = EntryRules()
        for entry, status in self._walk("", self.root, (), self.kept.selection.top()):
            if len(self.identities) // IDENTITY_WORDS == ENTRIES_MAX:
                raise UsageError(
                    f"cannot send {self.root!r}: more than {ENTRIES_MAX} files",
                    hint="send an archive of them, or parts",
                )
            if rule := rules.broken(entry):
                self._refuse(rule, entry.path)
                continue
            self.identities.extend(_identity(status))
            yield entry

    def refuse(self) -> None:
        """Raises UsageError, with a list of the paths, if something cannot be published."""
        if not self.refused:
            return
        count = sum(map(len, self.refused.values()))
        lines = [
            f"{rule}: {', '.join(map(repr, found[:LISTED_MAX]))}"
            + (f" and {len(found) - LISTED_MAX} more" if len(found) > LISTED_MAX else "")
            for rule, found in self.refused.items()
        ]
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

    def entry_of(self, path: str, real: str, status: os.stat_result) -> Entry:
        """The entry of a file or folder, or of a link."""
        kept = self.kept
        if kept.times is False:
            time_ns = None
        else:
            time_ns = status.st_mtime_ns if kept.times is True else int(kept.times)
        is_link = stat.S_ISLNK(status.st_mode)
        mode = MODE_MASK if is_link else status.st_mode & (0o7777 if kept.owners else MODE_MASK)
        owner = owners.owner_of(status) if kept.owners else None
        attributes = owners.attributes_of(real) if kept.owners and not is_link else None
        if stat.S_ISDIR(status.st_mode):
            return Entry(path, "dir", mode, 0, "", time_ns, None, owner, attributes)
        if is_link:
            return Entry(path, "link", mode, 0, os.readlink(real), time_ns, None, owner)
        if not kept.owners and owners.has_rights(real, status):
            self.special += 1
        extents = _extents_of(real, status)
        return Entry(path, "file", mode, status.st_size, "", time_ns, extents, owner, attributes)

    def _walk(
        self, path: str, real: str, above: tuple[tuple[int, int], ...], match: Match
    ) -> Iterator[tuple[Entry, os.stat_result]]:
        for name, inner in _selected_in(real, match, self.kept):
            below, real_below = f"{path}/{name}" if path else name, f"{real}/{name}"
            status = os.lstat(real_below)
            if self.is_wanted is not None and not self.is_wanted(below, status):
                continue
            if not self.kept.any_name and paths.hides_something(name):
                self._refuse(_HIDES, below)
                continue
            if stat.S_ISLNK(status.st_mode):
                if self.kept.follows_links:
                    try:
                        status = os.stat(real_below)
                    except OSError as error:
                        if error.errno not in (errno.ENOENT, errno.ELOOP, errno.ENOTDIR):
                            raise
                        self._refuse(_LEADS_NOWHERE, below)
                        continue
                elif _leads_out(below, os.readlink(real_below)):
                    self._refuse(_LEADS_OUT, below)
                    continue
            key = (status.st_dev, status.st_ino)
            if stat.S_ISDIR(status.st_mode):
                if key in above:
                    self._refuse("a link to a folder that it is in", below)
                    continue
                if below.count("/") >= paths.LINUX_DEPTH_MAX:
                    self._refuse(f"more than {paths.LINUX_DEPTH_MAX} folders deep", below)
                    continue
                inside = self._walk(below, real_below, (*above, key), inner)
                first = list(islice(inside, 1))
                if first or (inner.is_selected and not _users_in(real_below, self.kept)):
                    yield self.entry_of(below, real_below, status), status
                    yield from chain(first, inside)
            elif not stat.S_ISREG(status.st_mode) and not stat.S_ISLNK(status.st_mode):
                self._refuse(_kind_name(status.st_mode), below)
            elif status.st_nlink > 1 and stat.S_ISREG(status.st_mode) and key in self.first_names:
                yield Entry(below, "hard", 0, 0, self.first_names[key]), status
            else:
                if status.st_nlink > 1 and stat.S_ISREG(status.st_mode):
                    self.first_names[key] = below
                yield self.entry_of(below, real_below, status), status

    def _refuse(self, rule: str, path: str) -> None:
        self.refused.setdefault(rule, []).append(path)


def _selected_in(folder: str, match: Match, kept: KeptAttributes) -> list[tuple[str, Match]]:
    """The names in a folder that are selected or may contain something selected, in order. strew's
    own folders, and what it has put there for an earlier download, are never selected."""
    selected = []
    with os.scandir(folder) as found:
        for entry in found:
            if paths.is_strews(entry.name):
                continue
            is_folder = _is_folder(entry, follows_links=kept.follows_links)
            inner = match.below(entry.name, is_folder=is_folder)
            if not (inner.may_contain if is_folder else inner.is_selected):
                continue
            if not (is_folder and kept.own_folders and kept.own_folders.has(entry.path)):
                selected.append((entry.name, inner))
    return sorted(selected, key=lambda pair: order_of(pair[0]))


def _users_in(folder: str, kept: KeptAttributes) -> bool:
    """Whether a folder has anything that is not strew's, selected or not."""
    return bool(_selected_in(folder, EVERYTHING.top(), kept))


def pattern_warnings(path: Path, name: str, kept: KeptAttributes) -> tuple[str, ...]:
    """A warning for each pattern that matches nothing in a file or folder that `scan` has accepted.
    Folders that are left out are not entered."""
    has_seen_all = True

    def below(top: str) -> Iterator[tuple[str, bool]]:
        nonlocal has_seen_all
        folders = [("", kept.selection.top())]
        while folders:
            folder, match = folders.pop()
            with os.scandir(f"{top}/{folder}") as found:
                for entry in found:
                    is_folder = _is_folder(entry, follows_links=kept.follows_links)
                    yield folder + entry.name, is_folder
                    if is_folder and (inner := match.below(entry.name, is_folder=True)).may_contain:
                        folders.append((f"{folder}{entry.name}/", inner))
                    elif is_folder:
                        has_seen_all = False

    try:
        seen = below(os.fspath(path)) if path.is_dir() else [(name, False)]
        unmatched = Unmatched(kept.selection).see(seen)
    except OSError:
        return ()  # it has changed since
    return unmatched.warnings(name, has_seen_all=has_seen_all)


def _is_folder(entry: os.DirEntry[str], *, follows_links: bool) -> bool:
    """A link that cannot be followed counts as a folder, as selected files may be behind it."""
    if follows_links and entry.is_symlink():
        return os.path.isdir(entry) or not os.path.exists(entry)
    return entry.is_dir(follow_symlinks=False)


def size_of(path: Path, kept: KeptAttributes = PLAIN) -> int | None:
    """Size of a file, or of the selected files in a folder; None if it cannot be read, which fails
    later with a better message."""
    try:
        if not path.is_dir():
            return _stored_bytes(path.stat())
        size_bytes, folders = 0, [(os.fspath(path), kept.selection.top())]
        kept = replace(kept, follows_links=False)
        while folders:
            folder, match = folders.pop()
            for name, inner in _selected_in(folder, match, kept):
                status = os.lstat(f"{folder}/{name}")
                if stat.S_ISDIR(status.st_mode):
                    folders.append((f"{folder}/{name}", inner))
                elif stat.S_ISREG(status.st_mode):
                    size_bytes += _stored_bytes(status)
        return size_bytes
    except OSError:
        return None


def _stored_bytes(status: os.stat_result) -> int:
    """The size of a file without its holes."""
    return min(status.st_size, status.st_blocks * 512)


_HIDES = "control characters, direction marks or bytes that are not UTF-8 in the name"

_LEADS_NOWHERE = "a link whose target is missing"

_LEADS_OUT = "links out of the folder, to what other machines do not have"


def _leads_out(path: str, target: str) -> bool:
    """Whether a relative link leads out of the published folder. An absolute one names something of
    the machine, such as /usr/bin/python3, and is kept."""
    if target.startswith("/"):
        return False
    depth = path.count("/")
    for step in target.split("/"):
        depth += {"..": -1, ".": 0, "": 0}.get(step, 1)
        if depth < 0:
            return True
    return False


def _extents_of(real: str, status: os.stat_result) -> tuple[tuple[int, int], ...] | None:
    """Where the data of a file with holes lies; None if it has none that count."""
    size_bytes = status.st_size
    if status.st_blocks * 512 + HOLE_BYTES_MIN > size_bytes:
        return None
    fd = os.open(real, os.O_RDONLY | os.O_CLOEXEC | os.O_NONBLOCK)
    try:
        found: list[tuple[int, int]] = []
        end = 0
        while end < size_bytes:
            try:
                start = os.lseek(fd, end, SEEK_DATA)
            except OSError as error:
                if error.errno == errno.ENXIO:  # nothing but a hole up to the end
                    break
                return None  # the file system does not say
            end = min(os.lseek(fd, start, SEEK_HOLE), size_bytes)
            if found and start - sum(found[-1]) < HOLE_BYTES_MIN:
                start = found.pop()[0]
            found.append((start, end - start))
            if len(found) == 2 * EXTENTS_MAX:
                found = _with_largest_holes(found)
    finally:
        os.close(fd)
    found = _with_largest_holes(found)
    if size_bytes - sum(length for _, length in found) < HOLE_BYTES_MIN:
        return None
    return tuple(found)


def _with_largest_holes(pieces: list[tuple[int, int]]) -> list[tuple[int, int]]:
    """Merge the nearest pieces of data until there are as many as a manifest may have."""
    surplus = len(pieces) - EXTENTS_MAX
    if surplus <= 0:
        return pieces
    holes = [start - sum(last) for last, (start, _) in pairwise(pieces)]
    filled = set(sorted(range(len(holes)), key=holes.__getitem__)[:surplus])
    merged = pieces[:1]
    for number, (start, length) in enumerate(pieces[1:]):
        if number in filled:
            start = merged.pop()[0]
            length = sum(pieces[number + 1]) - start
        merged.append((start, length))
    return merged


def _without_times(entry: Entry) -> Entry:
    return msgspec.structs.replace(entry, time_ns=None) if entry.time_ns is not None else entry


def _identity(status: os.stat_result) -> tuple[int, int, int, int]:
    return status.st_mtime_ns & _WORD, status.st_ino, status.st_size, status.st_ctime_ns & _WORD


def _kind_name(mode: int) -> str:
    if stat.S_ISFIFO(mode):
        return "a FIFO"
    if stat.S_ISSOCK(mode):
        return "a socket"
    return "a device" if stat.S_ISCHR(mode) or stat.S_ISBLK(mode) else "no regular file"
