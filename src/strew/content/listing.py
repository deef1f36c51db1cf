"""The files, folders and links of an artifact, in blocks that are read one at a time.

This is how manifests of format 2 list them. A block has about a thousand entries, column by column
and compressed: 500,000 files with regular names take 3 MB in a manifest, and in memory no more than
that and the few blocks that were read last. Entries are sorted such that a folder comes right
before what is in it (`order_of`).

The content of an artifact is the data of its regular files in this order. Holes of sparse files are
no data: `Entry.extents` says where the data lies.
"""

import re
import sys
import zlib
from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Sequence
from itertools import accumulate, chain, compress, groupby, islice, repeat
from typing import Annotated, Literal, NamedTuple, overload

import msgspec

from strew.content import paths
from strew.errors import IntegrityError, UsageError
from strew.regexes import regex

Kind = Literal["file", "dir", "link", "hard"]
"""The kind of an entry. `hard` is another name of a file that stands before it."""

ENTRIES_MAX = 2_000_000
"""The most entries of one artifact. Creating them takes a node minutes; more are better published
in parts."""

BLOCK_ENTRIES = 1024
"""The most entries of one block. Reading a block takes about a millisecond. Fewer compress
worse."""

BLOCK_BYTES_MAX = 8 << 20
"""Size of a decompressed block: 1024 paths of 4095 bytes and as many links."""

BLOCKS_BYTES_MAX = 16 << 20
BLOCKS_BYTES_PER_ENTRY = 2048
"""Size of all decompressed blocks together. Zeros compress to a thousandth, so the size of
a manifest does not limit the work to read it: that much takes as long as to check the entries."""

CONTENT_BYTES_MAX = 4 << 40
"""4 TiB of content: beyond the 1 TB strew is made for; keeps every offset far from 2^63."""

BLOCKS_MAX = 65_536
"""Blocks of one manifest. Most have 1024 entries, the others a MiB."""

_BLOCK_FULL_BYTES = 1 << 20
"""A block that reaches this size takes no more entries."""

_BLOCKS_KEPT = 16
"""Decoded blocks in memory, about 100 kB each."""

SIZE_BYTES_MAX = 1 << 62
"""Size of one file with its holes; keeps every offset below 2^63."""

EXTENTS_MAX = 65_536
"""Extents of one file. A disk image in use has some thousands."""

ATTRIBUTES_MAX = 128
"""Extended attributes of one entry. Few have more than five."""

ATTRIBUTES_BYTES_MAX = 65_536
"""Attribute bytes of one entry: Linux allows 64 KiB for a value, most disks 4 KiB for all."""

MODE_MASK = 0o7777

_USUAL_PATH = regex(r"(.*/|)[\w-][\w.-]{0,200}", re.ASCII)
"""A folder, and a name that breaks no rule."""

_LETTERS: dict[Kind, int] = {"file": ord("f"), "dir": ord("d"), "link": ord("l"), "hard": ord("h")}
_KINDS: dict[int, Kind] = {letter: kind for kind, letter in _LETTERS.items()}


_Id = Annotated[int, msgspec.Meta(ge=0, lt=(1 << 32) - 1)]
_Offset = Annotated[int, msgspec.Meta(ge=0, le=SIZE_BYTES_MAX)]


class Owner(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, gc=False):
    """The owner of a file. The names count where the machine knows them, else the numbers."""

    user_id: _Id
    group_id: _Id
    user: str = ""
    group: str = ""


class Entry(msgspec.Struct, frozen=True, gc=False):
    """One file, folder or link.

    Bytes of a path that are not UTF-8 stand in it as surrogates (`os.fsdecode`). `size_bytes` is a
    file's length with its holes. `target` is a symbolic link's text, or the path of the file that a
    hard link is another name of. `extents`: offset and length of each piece of data, None if there
    are no holes. `time_ns`: of the last modification, None if it is not kept.
    """

    path: str
    kind: Kind
    mode: int
    size_bytes: int = 0
    target: str = ""
    time_ns: int | None = None
    extents: tuple[tuple[int, int], ...] | None = None
    owner: Owner | None = None
    attributes: dict[str, bytes] | None = None

    @property
    def data_bytes(self) -> int:
        """Bytes of the file in the artifact's content: its size without holes."""
        if self.extents is None:
            return self.size_bytes
        return sum(length for _, length in self.extents)


class Span(NamedTuple):
    """A piece of the content inside one file."""

    entry_index: int
    offset_bytes: int
    length_bytes: int


class _More(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True, gc=False):
    """The fields that few entries have."""

    target: bytes = b""
    extents: Annotated[tuple[_Offset, ...], msgspec.Meta(max_length=2 * EXTENTS_MAX)] | None = None
    """Offset and length in turns."""
    owner: Owner | None = None
    attributes: Annotated[dict[str, bytes], msgspec.Meta(max_length=ATTRIBUTES_MAX)] | None = None


class _Columns(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A block before it is compressed. Numbers are little-endian: modes of 16, sizes and times of
    64 bits. `times_ns` is empty if none are kept."""

    paths: bytes
    """The paths, separated by NUL."""
    kinds: bytes
    modes: bytes
    sizes_bytes: bytes
    times_ns: bytes
    more: Annotated[dict[int, _More], msgspec.Meta(max_length=BLOCK_ENTRIES)]


class _SizeColumns(msgspec.Struct):
    paths: bytes
    sizes_bytes: bytes


class Block(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """A block as it stands in the manifest. `packed` is a zlib stream of its `_Columns`."""

    first: bytes
    """Path of the first entry."""
    count: Annotated[int, msgspec.Meta(ge=1, le=BLOCK_ENTRIES)]
    data_bytes: Annotated[int, msgspec.Meta(ge=0, le=CONTENT_BYTES_MAX)]
    packed: bytes


_ENCODER = msgspec.msgpack.Encoder()
_DECODER = msgspec.msgpack.Decoder(_Columns, strict=True)


def order_of(path: str) -> bytes:
    """The key by which entries are sorted: each folder right before what is in it."""
    return encoded(path).replace(b"/", b"\0")


def encoded(text: str) -> bytes:
    """A path as the file system has it."""
    return text.encode("utf-8", "surrogateescape")


def decoded(raw: bytes) -> str:
    """The reverse of `encoded`."""
    return raw.decode("utf-8", "surrogateescape")


class Siblings(NamedTuple):
    """Consecutive entries of one kind in one folder, with their names there."""

    first_index: int
    folder: str
    names: Sequence[str]
    entries: Sequence[Entry]


def siblings_in(entries: Iterable[Entry], keys: Iterable[object] = ()) -> Iterator[Siblings]:
    """Divide entries into groups, so that a large folder needs few steps in Python. With `keys`,
    which has one for each entry, a group also has equal keys."""
    rest, keys, index = iter(entries), chain(keys, repeat(None)), 0
    while some := list(islice(rest, BLOCK_ENTRIES)):
        folders, _, names = zip(*[entry.path.rpartition("/") for entry in some], strict=True)
        kinds, start = [entry.kind for entry in some], 0
        for _, group in groupby(zip(folders, kinds, keys, strict=False)):
            end = start + len(list(group))
            yield Siblings(index + start, folders[start], names[start:end], some[start:end])
            start = end
        index += len(some)


Sizes = tuple[list[str], list[int], dict[int, Entry]]


def sizes_in(entries: Sequence[Entry]) -> Sizes:
    """The paths and the sizes of entries, and those with holes by their index."""
    sparse = {index: entry for index, entry in enumerate(entries) if entry.extents is not None}
    return [entry.path for entry in entries], [entry.size_bytes for entry in entries], sparse


def pack(entries: Iterable[Entry], earlier: Sequence[Entry] = ()) -> Iterator[Block]:
    """The blocks of sorted entries. Those that an `earlier` version has are not compressed again.
    Raises UsageError if they are too large together."""
    known = (
        {block.first: block for block in earlier.blocks}
        if isinstance(earlier, BlockListing)
        else {}
    )
    left_bytes = BLOCKS_BYTES_MAX
    for batch in _batches(entries):
        try:
            columns = _ENCODER.encode(_columns_of(batch))
        except OverflowError:
            path = max(batch, key=lambda entry: abs(entry.time_ns or 0)).path
            raise UsageError(
                f"the time of {path!r} is not within the years 1678 to 2261",
                hint="correct it with touch",
            ) from None
        left_bytes += BLOCKS_BYTES_PER_ENTRY * len(batch) - len(columns)
        if left_bytes < 0:
            raise UsageError(
                "paths, links and attributes of the files are too long together",
                hint="send it in parts, or without --keep-owners",
            )
        if (block := known.get(encoded(batch[0].path))) and zlib.decompress(
            block.packed
        ) == columns:
            yield block
            continue
        yield Block(
            first=encoded(batch[0].path),
            count=len(batch),
            data_bytes=sum(
                e.size_bytes if e.extents is None else e.data_bytes
                for e in batch
                if e.kind == "file"
            ),
            packed=zlib.compress(columns, 6),
        )


def _batches(entries: Iterable[Entry]) -> Iterator[list[Entry]]:
    batch: list[Entry] = []
    size_bytes = 0
    for entry in entries:
        batch.append(entry)
        size_bytes += len(entry.path) + len(entry.target)
        if entry.extents or entry.attributes:
            size_bytes += 16 * len(entry.extents or ())
            size_bytes += sum(map(len, (entry.attributes or {}).values()))
        if len(batch) == BLOCK_ENTRIES or size_bytes >= _BLOCK_FULL_BYTES:
            yield batch
            batch, size_bytes = [], 0
    if batch:
        yield batch


def _columns_of(entries: list[Entry]) -> _Columns:
    has_times = any(entry.time_ns is not None for entry in entries)
    more, last = {}, _NOTHING
    for index, entry in enumerate(entries):
        if entry.target or entry.extents is not None or entry.attributes is not None:
            pairs = None if entry.extents is None else tuple(chain.from_iterable(entry.extents))
            more[index] = _More(encoded(entry.target), pairs, entry.owner, entry.attributes)
        elif entry.owner is not None:
            more[index] = last = last if entry.owner is last.owner else _More(owner=entry.owner)
    return _Columns(
        paths=encoded("\0".join([entry.path for entry in entries])),
        kinds=bytes([_LETTERS[entry.kind] for entry in entries]),
        modes=_to_bytes(array("H", [entry.mode for entry in entries])),
        sizes_bytes=_to_bytes(array("Q", [entry.size_bytes for entry in entries])),
        times_ns=_to_bytes(array("q", [entry.time_ns or 0 for entry in entries]))
        if has_times
        else b"",
        more=more,
    )


class _Open:
    """A decoded block. `data_offset` and `spans` need it `indexed`."""

    __slots__ = (
        "_kinds",
        "_modes",
        "_more",
        "_offsets",
        "_owners",
        "_paths",
        "_sizes",
        "_starts",
        "_times",
        "unpacked_bytes",
    )

    def __init__(self, block: Block, bytes_max: int = BLOCK_BYTES_MAX) -> None:
        """Decode a block. Raises IntegrityError if it is damaged, or has more than `bytes_max` when
        it is decompressed."""
        columns, self.unpacked_bytes = _unpacked(block, bytes_max)
        self._paths = decoded(columns.paths).split("\0")
        self._kinds = columns.kinds
        self._modes = _from_bytes("H", columns.modes)
        self._sizes = _from_bytes("Q", columns.sizes_bytes)
        self._times = _from_bytes("q", columns.times_ns) if columns.times_ns else None
        self._more = columns.more
        lengths = {len(self._paths), len(self._kinds), len(self._modes), len(self._sizes)}
        if self._times is not None:
            lengths.add(len(self._times))
        extents = [len(more.extents) for more in self._more.values() if more.extents]
        if (
            lengths != {block.count}
            or (self._more and not 0 <= min(self._more) <= max(self._more) < block.count)
            or any(count % 2 for count in extents)
            or sum(extents) > 4 * EXTENTS_MAX  # those of one file after a block was nearly full
        ):
            raise _bad("a block of entries contradicts itself")

    def indexed(self, data_bytes: int) -> "_Open":
        """Note the pieces of data in the order of the content: where each starts, whose it is, and
        where in its file. Raises IntegrityError if they do not have `data_bytes` together."""
        sizes = self._sizes  # 0 for all that is no file
        holey = {i: more.extents for i, more in self._more.items() if more.extents is not None}
        total_bytes = sum(sizes)
        if holey:
            pieces = [
                (length, index, offset)
                for index, size_bytes in enumerate(sizes)
                for offset, length in _pairs(holey.get(index, (0, size_bytes)))
                if length
            ]
            total_bytes = sum(piece[0] for piece in pieces)
        if total_bytes != data_bytes:  # before sums of them are taken as 64 bits
            raise _bad("sizes of files do not add up to those of their block")
        if holey:
            lengths = array("Q", (piece[0] for piece in pieces))
            self._owners = array("I", (piece[1] for piece in pieces))
            self._offsets = array("Q", (piece[2] for piece in pieces))
        else:
            lengths = array("Q", filter(None, sizes))
            self._owners = array("I", compress(range(len(sizes)), sizes))
            self._offsets = array("Q", bytes(8 * len(lengths)))
        self._starts = array("Q", accumulate(lengths, initial=0))
        return self

    def __len__(self) -> int:
        return len(self._paths)

    def entry(self, index: int) -> Entry:
        kind = _KINDS.get(self._kinds[index])
        if kind is None:
            raise _bad("an entry is of an unknown kind")
        more = self._more.get(index) or _NOTHING
        pairs = more.extents
        return Entry(
            path=self._paths[index],
            kind=kind,
            mode=self._modes[index],
            size_bytes=self._sizes[index],
            target=decoded(more.target),
            time_ns=None if self._times is None else self._times[index],
            extents=None if pairs is None else tuple(_pairs(pairs)),
            owner=more.owner,
            attributes=more.attributes,
        )

    def entries(self) -> list[Entry]:
        """All entries. Most are built column by column, which takes a third of the time."""
        if not set(self._kinds) <= _KINDS.keys():
            raise _bad("an entry is of an unknown kind")
        owners: list[Owner | None] = [None] * len(self)
        rare = []
        for index, more in self._more.items():
            owners[index] = more.owner
            if more.target or more.extents is not None or more.attributes is not None:
                rare.append(index)
        first = self._paths, map(_KINDS.get, self._kinds), self._modes, self._sizes
        found = list(
            map(Entry, *first, repeat(""), self._times or repeat(None), repeat(None), owners)
        )
        for index in rare:
            found[index] = self.entry(index)
        return found

    def decisive_entries(self) -> Iterable[Entry]:
        """The entries that `EntryRules` must see. A plain file with a usual name, in order between
        two such files of its folder, breaks a rule only if these do."""
        names, last = self._paths, len(self) - 1
        is_short = 4 * max(map(len, names)) < paths.LINUX_PATH_BYTES_MAX
        is_in_range = max(self._modes) <= MODE_MASK and max(self._sizes) <= SIZE_BYTES_MAX
        if not (is_short and is_in_range) or 2 * len(self._more) > last:
            return self.entries()
        matches = map(_USUAL_PATH.fullmatch, names)
        folders: list[str | int] = [
            found[1] if found and kind == _LETTERS["file"] and index not in self._more else index
            for index, (kind, found) in enumerate(zip(self._kinds, matches, strict=True))
        ]
        return (
            self.entry(index)
            for index, folder in enumerate(folders)
            if index in (0, last)
            or not folders[index - 1] == folder == folders[index + 1]
            or not names[index - 1] < names[index] < names[index + 1]
        )

    def find(self, path: str) -> int:
        """Index of a path, -1 if it is not here."""
        try:
            return self._paths.index(path)
        except ValueError:
            return -1

    def data_offset(self, index: int) -> int:
        """Where a file's data starts in that of the block."""
        return self._starts[bisect_left(self._owners, index)]

    def spans(self, offset_bytes: int, length_bytes: int, first_index: int) -> Iterator[Span]:
        """The pieces of files in a range of the block's data."""
        starts = self._starts
        position = bisect_right(starts, offset_bytes) - 1
        while length_bytes > 0 and position < len(self._owners):
            inside_bytes = offset_bytes - starts[position]
            piece_bytes = min(length_bytes, starts[position + 1] - offset_bytes)
            yield Span(
                first_index + self._owners[position],
                self._offsets[position] + inside_bytes,
                piece_bytes,
            )
            offset_bytes += piece_bytes
            length_bytes -= piece_bytes
            position += 1


_NOTHING = _More()


class PlacedBlock(NamedTuple):
    """A block, the index of its first entry, and the offset of its data in the content."""

    block: Block
    first_index: int
    offset_bytes: int

    def entries(self) -> list[Entry]:
        return _Open(self.block).entries()

    def are_files(self) -> Iterator[bool]:
        """For each entry, whether it is a regular file. It builds no entries."""
        kinds = _unpacked(self.block, BLOCK_BYTES_MAX)[0].kinds
        return map(_LETTERS["file"].__eq__, kinds)


class BlockListing(Sequence[Entry]):
    """The entries of a manifest of format 2. Whatever reads an entry may get an IntegrityError,
    unless `broken_rule` was called before."""

    def __init__(self, blocks: Sequence[Block]) -> None:
        self.blocks = blocks
        self._numbers = array("I", accumulate((block.count for block in blocks), initial=0))
        self._starts = array("Q", accumulate((block.data_bytes for block in blocks), initial=0))
        self._slots: list[tuple[int, _Open | None]] = [(-1, None)] * _BLOCKS_KEPT

    @property
    def entries(self) -> "BlockListing":
        """The entries as a sequence: the listing itself."""
        return self

    @property
    def data_bytes(self) -> int:
        """Length of the content."""
        return self._starts[-1]

    def __len__(self) -> int:
        return self._numbers[-1]

    @overload
    def __getitem__(self, index: int) -> Entry: ...

    @overload
    def __getitem__(self, index: slice) -> list[Entry]: ...

    def __getitem__(self, index: int | slice) -> Entry | list[Entry]:
        if isinstance(index, slice):
            return [self[i] for i in range(*index.indices(len(self)))]
        if index < 0:
            index += len(self)
        if not 0 <= index < len(self):
            raise IndexError(index)
        number = bisect_right(self._numbers, index) - 1
        return self._block(number).entry(index - self._numbers[number])

    def __iter__(self) -> Iterator[Entry]:
        for block in self.blocks:
            yield from _Open(block).entries()

    def placed_blocks(self) -> Iterator["PlacedBlock"]:
        """Each block, with its place among the entries and in the content."""
        return map(PlacedBlock, self.blocks, self._numbers, self._starts)

    def sizes(self) -> Iterator[Sizes]:
        """`sizes_in` for each block. Without holes it builds no entries."""
        for block in self.blocks:
            columns = msgspec.msgpack.decode(zlib.decompress(block.packed), type=_SizeColumns)
            if sum(sizes := _from_bytes("Q", columns.sizes_bytes).tolist()) == block.data_bytes:
                yield decoded(columns.paths).split("\0"), sizes, {}
            else:
                yield sizes_in(_Open(block).entries())

    def __reversed__(self) -> Iterator[Entry]:
        for block in reversed(self.blocks):
            yield from reversed(_Open(block).entries())

    def find(self, path: str) -> int:
        """Index of the entry with a path; KeyError."""
        number = (
            bisect_right(self.blocks, order_of(path), key=lambda b: b.first.replace(b"/", b"\0"))
            - 1
        )
        index = self._block(number).find(path) if number >= 0 else -1
        if index < 0:
            raise KeyError(path)
        return self._numbers[number] + index

    def data_offset(self, entry_index: int) -> int:
        """Where the data of a regular file starts in the content."""
        number = bisect_right(self._numbers, entry_index) - 1
        inside = self._block(number).data_offset(entry_index - self._numbers[number])
        return self._starts[number] + inside

    def spans_of(self, offset_bytes: int, length_bytes: int) -> list[Span]:
        """The pieces of files that a range of the content consists of, in order."""
        spans: list[Span] = []
        number = bisect_right(self._starts, offset_bytes) - 1
        while length_bytes > 0 and number < len(self.blocks):
            piece_bytes = min(length_bytes, self._starts[number + 1] - offset_bytes)
            if piece_bytes > 0:
                inside = offset_bytes - self._starts[number]
                spans += self._block(number).spans(inside, piece_bytes, self._numbers[number])
            offset_bytes += piece_bytes
            length_bytes -= piece_bytes
            number += 1
        return spans

    def broken_rule(self) -> str:
        """Read everything once; the first rule that an entry breaks, empty if none. IntegrityError
        if a block is damaged."""
        if len(self) > ENTRIES_MAX:
            return f"more than {ENTRIES_MAX} files"
        checker = EntryRules()
        left_bytes = BLOCKS_BYTES_MAX
        for number, block in enumerate(self.blocks):
            opened = _Open(block, min(left_bytes, BLOCK_BYTES_MAX)).indexed(block.data_bytes)
            left_bytes += BLOCKS_BYTES_PER_ENTRY * len(opened) - opened.unpacked_bytes
            if encoded(opened.entry(0).path) != block.first:
                return f"block {number} does not begin with the path in its header"
            for entry in opened.decisive_entries():
                if rule := checker.broken(entry):
                    return f"path {entry.path[:200]!r}: {rule}"
        return ""

    def _block(self, number: int) -> _Open:
        # Each block has one slot that it shares with few others; threads may read at the same time.
        slot = number % len(self._slots)
        known, opened = self._slots[slot]
        if known != number or opened is None:
            opened = _Open(self.blocks[number]).indexed(self.blocks[number].data_bytes)
            self._slots[slot] = (number, opened)
        return opened


class EntryRules:
    """Checks entries one after the other, in their order."""

    def __init__(self) -> None:
        self._previous = b""
        self._folders: list[bytes] = []

    def broken(self, entry: Entry) -> str:
        """The first rule that the next entry breaks; empty if none."""
        raw = encoded(entry.path)
        key = raw.replace(b"/", b"\0")
        if key <= self._previous:
            return "entries must be in order and occur once"
        self._previous = key
        parent = raw.rpartition(b"/")[0]
        while self._folders and self._folders[-1] != parent:
            self._folders.pop()
        if parent and not self._folders:
            return "its folder must be an entry before it"
        if entry.kind == "dir":
            self._folders.append(raw)
        return paths.broken_linux_path_rule(raw) or _broken_entry_rule(entry)


def broken_rule_of(entry: Entry) -> str:
    """The first rule that an entry breaks by itself; empty if none."""
    return paths.broken_linux_path_rule(encoded(entry.path)) or _broken_entry_rule(entry)


def _broken_entry_rule(entry: Entry) -> str:
    if not 0 <= entry.mode <= MODE_MASK:
        return "modes must be 0 to 0o7777"
    if entry.kind in ("dir", "link", "hard") and (entry.size_bytes or entry.extents is not None):
        return "only a file has a size"
    if not 0 <= entry.size_bytes <= SIZE_BYTES_MAX:
        return f"its size must be 0 to {SIZE_BYTES_MAX} bytes"
    if entry.kind in ("file", "dir") and entry.target:
        return "only a link has a target"
    if entry.kind == "link" and not 0 < len(encoded(entry.target)) < paths.LINUX_PATH_BYTES_MAX:
        return f"a link's target must have 1 to {paths.LINUX_PATH_BYTES_MAX - 1} bytes"
    if entry.kind == "hard":
        if order_of(entry.target) >= order_of(entry.path):
            return "the file of a hard link must stand before it"
        if rule := paths.broken_linux_path_rule(encoded(entry.target)):
            return f"its file: {rule}"
    if entry.attributes:
        if len(entry.attributes) > ATTRIBUTES_MAX:
            return f"it has more than {ATTRIBUTES_MAX} attributes"
        if sum(map(len, entry.attributes.values())) > ATTRIBUTES_BYTES_MAX:
            return f"its attributes have more than {ATTRIBUTES_BYTES_MAX} bytes"
        if "\0" in "".join(entry.attributes):
            return "names of attributes have no NUL"
    if entry.owner is not None and "\0" in entry.owner.user + entry.owner.group:
        return "names of users and groups have no NUL"
    return _broken_extents_rule(entry)


def _broken_extents_rule(entry: Entry) -> str:
    if entry.extents is None:
        return ""
    if len(entry.extents) > EXTENTS_MAX:
        return f"its data lies in more than {EXTENTS_MAX} pieces"
    end = -1
    for offset, length in entry.extents:
        if length <= 0 or offset <= end:
            return "pieces of data must be in order, apart from each other, and not empty"
        end = offset + length
    return "data beyond the end of the file" if end > entry.size_bytes else ""


def _pairs(values: Sequence[int]) -> Iterator[tuple[int, int]]:
    return zip(values[::2], values[1::2], strict=True)


def _unpacked(block: Block, bytes_max: int) -> tuple[_Columns, int]:
    """The columns, and their length when they are decompressed."""
    machine = zlib.decompressobj()
    try:
        raw = machine.decompress(block.packed, bytes_max + 1)
        if len(raw) > bytes_max or not machine.eof or machine.unused_data:
            raise _bad("a block of entries is too large or cut off")
        return _DECODER.decode(raw), len(raw)
    except (zlib.error, msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise _bad(str(error)) from None


def _bad(rule: str) -> IntegrityError:
    return IntegrityError(f"bad manifest: {rule}")


def _to_bytes(values: "array[int]") -> bytes:
    if sys.byteorder == "big":
        values.byteswap()
    return values.tobytes()


def _from_bytes(code: Literal["H", "Q", "q"], raw: bytes) -> "array[int]":
    values: array[int] = array(code)
    if len(raw) % values.itemsize:
        raise _bad("a column of a block ends in the middle of a number")
    values.frombytes(raw)
    if sys.byteorder == "big":
        values.byteswap()
    return values
