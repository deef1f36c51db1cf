"""The manifest: what an artifact consists of, in exact bytes that name it.

A manifest is MAGIC, a byte with the version of its format, then one MessagePack map. Its exact
bytes are what an ArtifactId hashes and what is passed on; they are never re-serialised. It lists
every file, folder and link, and length and digest of every chunk, so that a reader needs no
chunker. A tree's content is the concatenation of its regular files in the order of its entries;
chunks may span files.

There are two formats. Format 1 is read by every version of strew and is taken wherever it suffices:
for up to 65,536 files with names that are good on every system, links within the tree, and no more
about a file than its mode. Format 2 has everything that Linux has, and reads its entries in blocks
(strew.content.listing).

A provisional manifest describes content that is still being read from its source. Its version is
0x80 plus the format, the public key of the reader follows, and the map has no lengths and digests:
its table of chunks grows in memory (strew.content.growing). It cannot be published or installed.

Memory: the raw bytes are kept once and digests are read out of them; beside them stand 12 bytes a
chunk (lengths and offsets) and, in format 1, 8 bytes a file and the entries.
"""

import sys
from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import accumulate, compress, starmap
from operator import attrgetter
from typing import Annotated, Literal

import msgspec

from strew.content import listing, paths
from strew.content.chunker import ChunkerParams, params_for
from strew.content.digest import DIGEST_BYTES, ArtifactId, Digest, artifact_id_of, digest_of
from strew.content.growing import KEY_BYTES, Cut, GrowingTable, estimated_lengths
from strew.content.listing import Block, BlockListing, Entry, EntryRules, Span
from strew.errors import IntegrityError, UsageError

_MAGIC = b"strewm\x00"
MAGIC = _MAGIC + b"\x01"
MAGIC_2 = _MAGIC + b"\x02"

Format = Literal[1, 2]

_PROVISIONAL = 0x80

READER_KEY_BYTES = KEY_BYTES

FOLDER_MODE = 0o755
"""The mode of folders that a source does not list."""

MANIFEST_BYTES_MAX = 64 * 1024 * 1024
"""The largest manifest. A node holds and sends manifests whole. 500,000 files with regular names
take 3 MB."""

FORMAT_1_BYTES_MAX = 16 * 1024 * 1024
"""The largest manifest of format 1. It has room for 2 TB in chunks of 4 MiB."""

CHUNKS_MAX = 1 << 20
"""The most chunks of one artifact, which bounds bitfields to 128 KiB."""

FORMAT_1_ENTRIES_MAX = 65_536

SIZE_BYTES_MAX = listing.CONTENT_BYTES_MAX

MODE_MASK = 0o777
"""Permissions; format 1 has no set-uid, set-gid and sticky bits."""


class _Entry1(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, gc=False):
    """An entry as format 1 writes it."""

    path: str
    kind: Literal["file", "dir", "link"]
    mode: int
    size_bytes: int = 0
    target: str = ""


def _entries_1(entries: Iterable[Entry]) -> tuple[_Entry1, ...]:
    return tuple(starmap(_Entry1, map(attrgetter(*_Entry1.__struct_fields__), entries)))


class _Body1(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The map of format 1. `lengths`: little-endian uint32 each; `digests`: 32 bytes each.

    `mode` is the published folder's own (or the single file's).
    """

    name: str
    tree: bool
    mode: int
    size_bytes: int
    params: ChunkerParams
    entries: tuple[_Entry1, ...]
    lengths: memoryview
    digests: memoryview


class _Body2(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The map of format 2; fields of the same name mean the same.

    `root` has one entry, the published folder or file itself under its real name. `blocks` have
    what is in a folder, and nothing for a single file.
    """

    name: str
    tree: bool
    size_bytes: int
    params: ChunkerParams
    root: Block
    blocks: Annotated[tuple[Block, ...], msgspec.Meta(max_length=listing.BLOCKS_MAX)]
    lengths: memoryview
    digests: memoryview


_DECODER_1 = msgspec.msgpack.Decoder(_Body1, strict=True)
_DECODER_2 = msgspec.msgpack.Decoder(_Body2, strict=True)
_ENCODER = msgspec.msgpack.Encoder()


class Manifest:
    """A parsed manifest, made by `build` (publisher) or `parse` (everybody else). It is immutable,
    except for the chunks of a provisional one."""

    __slots__ = (
        "__weakref__",
        "_digests",
        "_listing",
        "_offsets",
        "chunk_count",
        "entries",
        "format",
        "growing",
        "id",
        "is_tree",
        "lengths",
        "name",
        "params",
        "raw",
        "reader_key",
        "root",
        "size_bytes",
    )

    raw: bytes
    id: ArtifactId
    format: Format
    name: str
    """A name that is safe on every system and in every message; `root.path` is the real one."""
    is_tree: bool
    root: Entry
    """The published folder or file itself."""
    entries: Sequence[Entry]
    """What is in the folder, or the single file."""
    size_bytes: int
    """Size of the content: holes of sparse files do not count."""
    params: ChunkerParams
    chunk_count: int
    lengths: "array[int]"
    reader_key: bytes
    """Public key of the first reader of a provisional artifact; empty for all others."""
    growing: GrowingTable | None
    """What is known of the chunks of a provisional artifact. Each parsed object has its own."""

    def __init__(self, raw: bytes, body: _Body1 | _Body2, lengths: "array[int]") -> None:
        """Internal: `build` and `parse` have checked everything."""
        self.raw = raw
        self.id = artifact_id_of(raw)
        self.reader_key = _reader_key_in(raw)
        self.name = body.name
        self.is_tree = body.tree
        self.size_bytes = body.size_bytes
        self.params = body.params
        self.lengths = lengths
        self.chunk_count = len(lengths)
        self._digests = body.digests
        self._offsets = array("Q", accumulate(lengths, initial=0))
        self.growing = None
        if self.reader_key:
            self.growing = GrowingTable(lengths, self._offsets, body.params.max_bytes)
        self._listing: MemoryListing | BlockListing
        if isinstance(body, _Body1):
            self.format = 1
            self._listing = MemoryListing(
                starmap(Entry, map(msgspec.structs.astuple, body.entries))
            )
            self.root = Entry(body.name, "dir" if body.tree else "file", body.mode)
        else:
            self.format = 2
            self.root = next(iter(BlockListing((body.root,))))
            self._listing = BlockListing(body.blocks if body.tree else (body.root,))
        self.entries = self._listing.entries

    @classmethod
    def build(
        cls,
        *,
        name: str,
        is_tree: bool,
        mode: int,
        entries: Iterable[Entry],
        params: ChunkerParams,
        lengths: Sequence[int],
        digests: bytes | bytearray,
        is_checked: bool = False,
    ) -> "Manifest":
        """Make a manifest of format 1; UsageError names the rule that the input breaks.

        `entries` must be in ascending order of path; `digests` is 32 bytes per chunk, joined.
        `is_checked`: the entries by themselves break no rule.
        """
        body = _Body1(
            name=name,
            tree=is_tree,
            mode=mode,
            size_bytes=sum(lengths),
            params=params,
            entries=_entries_1(entries),
            lengths=memoryview(_to_little_endian(array("I", lengths)).tobytes()),
            digests=memoryview(digests),
        )
        try:
            raw = MAGIC + _ENCODER.encode(body)
        except UnicodeEncodeError:
            raise UsageError(
                f"cannot send {name!r}: a name must be UTF-8",
                hint="rename the files whose names are not",
            ) from None
        rule = _broken_rule_1(raw, body, is_checked=is_checked)
        if rule:
            raise unpublishable(name, rule)
        # Parsed anew rather than kept: the digests then lie inside `raw`, not beside it.
        return cls.parse(raw, is_checked=True)

    @classmethod
    def build_2(
        cls,
        *,
        root: Entry,
        blocks: Iterable[Block],
        params: ChunkerParams,
        lengths: Sequence[int],
        digests: bytes | bytearray,
        is_checked: bool = False,
    ) -> "Manifest":
        """Make a manifest of format 2; UsageError names the rule that the input breaks. `blocks`
        are the `listing.pack` of what is in the folder; none for a single file. `is_checked`: the
        entries by themselves break no rule."""
        name = paths.display_name(root.path)
        body = _Body2(
            name=name,
            tree=root.kind == "dir",
            size_bytes=sum(lengths),
            params=params,
            root=next(listing.pack([root])),
            blocks=tuple(blocks),
            lengths=memoryview(_to_little_endian(array("I", lengths)).tobytes()),
            digests=memoryview(digests),
        )
        raw = MAGIC_2 + _ENCODER.encode(body)
        rule = _broken_rule_2(raw, body, is_checked=is_checked)
        if rule:
            raise unpublishable(name, rule)
        return cls.parse(raw, is_checked=True)

    @classmethod
    def provisional(
        cls,
        root: Entry,
        entries: Iterable[Entry],
        reader_key: bytes,
        chunk_bytes_for: Callable[[int], int] = lambda size_bytes: 0,
    ) -> "Manifest":
        """Make a provisional manifest; UsageError names the rule that the input breaks.

        `root`: the file or folder, with its name as path. `entries`: what is in the folder, in any
        order; missing folders are added. Format and order are those of a push of these files, and
        the content must be read in the order of the result's `entries`. Its chunks are longer than
        those of the push if `chunk_bytes_for` its size is: a power of two."""
        is_tree = root.kind == "dir"
        found = _with_folders(entries) if is_tree else [root]
        size_bytes = sum(entry.data_bytes for entry in found if entry.kind == "file")
        if not 0 <= size_bytes <= SIZE_BYTES_MAX or any(entry.size_bytes < 0 for entry in found):
            raise unpublishable(root.path, f"size must be 0 to {SIZE_BYTES_MAX} bytes")
        params, blocks = params_for(size_bytes, chunk_bytes_for(size_bytes)), None
        if rule_against_format_1(root, found):
            found.sort(key=lambda entry: listing.order_of(entry.path))
            blocks = tuple(listing.pack(found)) if is_tree else ()
        else:
            found.sort(key=lambda entry: entry.path)
        return cls.provisional_of(root, found, blocks, size_bytes, params, reader_key)

    @classmethod
    def provisional_of(
        cls,
        root: Entry,
        entries: Iterable[Entry],
        blocks: Iterable[Block] | None,
        size_bytes: int,
        params: ChunkerParams,
        reader_key: bytes,
    ) -> "Manifest":
        """Like `provisional`, for files that are listed already: as the `blocks` of format 2, or
        without those as the `entries` of format 1."""
        assert len(reader_key) == READER_KEY_BYTES, len(reader_key)
        is_tree, none = root.kind == "dir", memoryview(b"")
        body: _Body1 | _Body2
        if blocks is None:
            listed = _entries_1(entries)
            body = _Body1(root.path, is_tree, root.mode, size_bytes, params, listed, none, none)
        else:
            name, first = paths.display_name(root.path), next(listing.pack([root]))
            body = _Body2(name, is_tree, size_bytes, params, first, tuple(blocks), none, none)
        version = _PROVISIONAL | (1 if blocks is None else 2)
        return cls._parse_built(_MAGIC + bytes((version,)) + reader_key, body)

    def final(self, lengths: Sequence[int], digests: bytes | bytearray) -> "Manifest":
        """The ordinary manifest of a provisional one's files with these chunks, which were cut
        by `params_for` its size. Raises UsageError."""
        body = msgspec.structs.replace(
            _body_of(self.raw),
            params=params_for(self.size_bytes),
            lengths=memoryview(_to_little_endian(array("I", lengths)).tobytes()),
            digests=memoryview(digests),
        )
        return self._parse_built(MAGIC if self.format == 1 else MAGIC_2, body)

    @classmethod
    def _parse_built(cls, head: bytes, body: _Body1 | _Body2) -> "Manifest":
        try:
            return cls.parse(head + _ENCODER.encode(body))
        except IntegrityError as error:
            raise unpublishable(body.name, error.message.removeprefix("bad manifest: ")) from None

    @classmethod
    def parse(cls, raw: bytes, *, is_checked: bool = False) -> "Manifest":
        """Parse and check exact bytes; IntegrityError names the rule they break.

        That they are the right bytes is for the caller to check: compare `id`. Bytes that this
        process checked before are not read through again (`is_checked`): half a million files take
        seconds.
        """
        if len(raw) > MANIFEST_BYTES_MAX:
            raise IntegrityError(f"bad manifest: larger than {MANIFEST_BYTES_MAX} bytes")
        if raw[: len(_MAGIC)] != _MAGIC:
            raise IntegrityError("bad manifest: does not start as a manifest of strew does")
        version = raw[len(_MAGIC) : len(_MAGIC) + 1]
        if version not in (b"\x01", b"\x02", b"\x81", b"\x82"):
            raise IntegrityError(
                f"bad manifest: format version is not 1 or 2, but {version.hex() or 'missing'}",
                hint="update strew",
            )
        if version in (b"\x01", b"\x81") and len(raw) > FORMAT_1_BYTES_MAX:
            raise IntegrityError(f"bad manifest: larger than {FORMAT_1_BYTES_MAX} bytes")
        try:
            body = _body_of(raw)
            if _reader_key_in(raw):
                body = _with_estimated_chunks(body)
            if isinstance(body, _Body1):
                rule = "" if is_checked else _broken_rule_1(raw, body)
            else:
                rule = "" if is_checked else _broken_rule_2(raw, body)
        except (msgspec.DecodeError, UnicodeDecodeError, OverflowError, RecursionError) as error:
            raise IntegrityError(f"bad manifest: {error}") from None
        if rule:
            raise IntegrityError(f"bad manifest: {rule}")
        return cls(raw, body, _lengths_of(body))

    @property
    def mode(self) -> int:
        """Permissions of the published folder or file itself."""
        return self.root.mode

    @property
    def is_provisional(self) -> bool:
        """Whether its content is still being read."""
        return bool(self.reader_key)

    def has_files_of(self, other: "Manifest") -> bool:
        """Whether two manifests differ at most in their chunks."""
        none = memoryview(b"")
        one, two = (
            msgspec.structs.replace(
                _body_of(manifest.raw), params=self.params, lengths=none, digests=none
            )
            for manifest in (self, other)
        )
        return one == two

    def run_bytes(self, run: range) -> int:
        """The length of consecutive chunks."""
        return self._offsets[run.stop] - self._offsets[run.start]

    def cuts(self, index: int) -> Sequence[Cut]:
        """The lengths and digests by which a chunk is verified; none if they have not come."""
        if self.growing is not None:
            return self.growing.cuts(index)
        return (Cut(self.lengths[index], self.digest(index)),)

    def is_chunk(self, index: int, data: bytes | bytearray | memoryview) -> bool:
        """Whether these bytes are chunk `index`."""
        if self.growing is None:
            return digest_of(data) == self.digest(index)
        rest = memoryview(data)
        for cut in (cuts := self.growing.cuts(index)):
            if digest_of(rest[: cut.length_bytes]) != cut.digest:
                return False
            rest = rest[cut.length_bytes :]
        return bool(cuts) and not rest

    def digest(self, index: int) -> Digest:
        """Digest of chunk `index`; IndexError outside of the chunk table. Raises UsageError if the
        manifest is provisional."""
        if self.reader_key:
            raise UsageError(f"{self.name!r} is still being read from its source", hint="wait")
        if not 0 <= index < self.chunk_count:
            raise IndexError(index)
        start = index * DIGEST_BYTES
        return Digest(self._digests[start : start + DIGEST_BYTES].tobytes())

    def length(self, index: int) -> int:
        """Length of chunk `index` in bytes."""
        return self.lengths[index]

    def offset(self, index: int) -> int:
        """Where chunk `index` starts in the artifact's content, in bytes."""
        return self._offsets[index]

    def chunks_of(self, offset_bytes: int, length_bytes: int) -> range:
        """Indexes of the chunks that hold a range of the artifact's content."""
        if length_bytes <= 0:
            return range(0)
        first = bisect_right(self._offsets, offset_bytes) - 1
        last = bisect_right(self._offsets, offset_bytes + length_bytes - 1) - 1
        return range(max(first, 0), min(last + 1, self.chunk_count))

    def chunks_of_file(self, entry_index: int) -> range:
        """Indexes of the chunks that hold data of a regular file."""
        return self.chunks_of(self.file_offset(entry_index), self.entries[entry_index].data_bytes)

    def spans(self, index: int) -> list[Span]:
        """The pieces of files that chunk `index` consists of, in order."""
        return self.spans_of(self._offsets[index], self.lengths[index])

    def spans_of(self, offset_bytes: int, length_bytes: int) -> list[Span]:
        """The pieces of files that a range of the artifact's content consists of, in order."""
        return self._listing.spans_of(offset_bytes, length_bytes)

    def file_offset(self, entry_index: int) -> int:
        """Where the data of the regular file `entries[entry_index]` starts in the content."""
        return self._listing.data_offset(entry_index)

    def pieces_of(self, entry_index: int, first: int, end: int) -> Iterator[tuple[int | None, int]]:
        """Where the bytes `first` to `end` of a regular file are: the offset in the content, None
        for a hole, and the length of each piece."""
        entry, content_offset = self.entries[entry_index], self.file_offset(entry_index)
        for offset, length in (
            entry.extents if entry.extents is not None else ((0, entry.size_bytes),)
        ):
            if first < min(offset, end):
                yield None, min(offset, end) - first
                first = min(offset, end)
            if offset <= first < min(offset + length, end):
                yield content_offset + first - offset, min(offset + length, end) - first
                first = min(offset + length, end)
            content_offset += length
        if first < end:
            yield None, end - first

    def find(self, path: str) -> int:
        """Index of the entry with a path; KeyError."""
        return self._listing.find(path)

    def digests(self) -> Iterator[Digest]:
        """All chunks' digests in order."""
        for index in range(self.chunk_count):
            yield self.digest(index)

    def __repr__(self) -> str:
        return f"Manifest({self.name!r}, {self.size_bytes} B, {self.chunk_count} chunks)"


class MemoryListing:
    """The entries of format 1, in order and all in memory."""

    def __init__(self, found: Iterable[Entry]) -> None:
        self.entries = entries = tuple(found)
        # Empty files hold no byte of any chunk; leaving them out makes starts strictly ascending.
        sizes = [entry.size_bytes for entry in entries]  # 0 for all that is no file
        self._file_indexes = array("I", compress(range(len(sizes)), sizes))
        self._file_starts = array("Q", accumulate(filter(None, sizes), initial=0))

    def __len__(self) -> int:
        return len(self.entries)

    @property
    def data_bytes(self) -> int:
        """Length of the content."""
        return self._file_starts[-1]

    def spans_of(self, offset_bytes: int, length_bytes: int) -> list[Span]:
        """The pieces of files that a range of the content consists of, in order."""
        starts = self._file_starts
        position = bisect_right(starts, offset_bytes) - 1
        spans = []
        while length_bytes > 0:
            inside_bytes = offset_bytes - starts[position]
            piece_bytes = min(length_bytes, starts[position + 1] - offset_bytes)
            spans.append(Span(self._file_indexes[position], inside_bytes, piece_bytes))
            offset_bytes += piece_bytes
            length_bytes -= piece_bytes
            position += 1
        return spans

    def data_offset(self, entry_index: int) -> int:
        """Where the data of a regular file starts in the content."""
        if not self.entries[entry_index].size_bytes:
            return 0
        return self._file_starts[bisect_right(self._file_indexes, entry_index) - 1]

    def find(self, path: str) -> int:
        """Index of the entry with a path; KeyError."""
        index = bisect_left(self.entries, path, key=lambda entry: entry.path)
        if index == len(self.entries) or self.entries[index].path != path:
            raise KeyError(path)
        return index


def rule_against_format_1(root: Entry, entries: Iterable[Entry]) -> str:
    """Why format 1 cannot carry something; empty if it can. `entries` may be in any order."""
    if rule := _prefixed("name", root.path, paths.broken_name_rule(root.path)):
        return rule
    folded_paths = set()
    for count, entry in enumerate((root, *()) if root.kind == "file" else entries):
        if count >= FORMAT_1_ENTRIES_MAX:
            return f"more than {FORMAT_1_ENTRIES_MAX} files"
        rule = "a hard link" if entry.kind == "hard" else ""
        if entry.mode & ~MODE_MASK:
            rule = rule or "set-uid, set-gid or sticky bits"
        if entry.extents is not None:
            rule = rule or "a file with holes"
        if entry.time_ns is not None:
            rule = rule or "times of files"
        rule = rule or (
            "" if entry.owner is None and not entry.attributes else "owners or attributes"
        )
        rule = rule or paths.broken_path_rule(entry.path)
        if not rule and entry.kind == "link":
            rule = paths.broken_link_rule(entry.path, entry.target)
        if not rule and (folded_path := paths.folded(entry.path)) in folded_paths:
            rule = "two paths differ only in upper and lower case"
        if rule:
            return _prefixed("path", entry.path, rule)
        folded_paths.add(folded_path)
    return ""


def unpublishable(name: str, rule: str) -> UsageError:
    return UsageError(f"cannot send {name!r}: {rule}", hint="send it in parts, or as an archive")


def _with_folders(entries: Iterable[Entry]) -> list[Entry]:
    found = list(entries)
    known = {"", *(entry.path for entry in found)}
    for entry in found:  # also those that are added
        if (folder := entry.path.rpartition("/")[0]) not in known:
            known.add(folder)
            found.append(Entry(folder, "dir", FOLDER_MODE))
    return found


def _reader_key_in(raw: bytes) -> bytes:
    is_provisional = raw[len(_MAGIC)] & _PROVISIONAL
    return raw[len(MAGIC) : len(MAGIC) + READER_KEY_BYTES] if is_provisional else b""


def _body_of(raw: bytes) -> _Body1 | _Body2:
    packed = memoryview(raw)[len(MAGIC) + len(_reader_key_in(raw)) :]
    is_format_1 = raw[len(_MAGIC)] & ~_PROVISIONAL == 1
    return _DECODER_1.decode(packed) if is_format_1 else _DECODER_2.decode(packed)


def _with_estimated_chunks(body: _Body1 | _Body2) -> _Body1 | _Body2:
    """The map of a provisional manifest with its first lengths. Raises IntegrityError."""
    if body.lengths or body.digests:
        raise IntegrityError("bad manifest: a provisional one lists no chunks")
    step_bytes = body.params.max_bytes
    if rule := body.params.broken_rule():
        raise IntegrityError(f"bad manifest: {rule}")
    if not 0 <= body.size_bytes <= CHUNKS_MAX * step_bytes:
        raise IntegrityError(f"bad manifest: size must be 0 to {CHUNKS_MAX * step_bytes} bytes")
    lengths = estimated_lengths(body.size_bytes, step_bytes)
    return msgspec.structs.replace(body, lengths=memoryview(_to_little_endian(lengths).tobytes()))


def _lengths_of(body: _Body1 | _Body2) -> "array[int]":
    lengths = array("I")
    assert lengths.itemsize == 4  # the wire form is uint32
    lengths.frombytes(body.lengths)
    return _to_little_endian(lengths)


def _to_little_endian(values: "array[int]") -> "array[int]":
    """Swap in place on big-endian machines (its own inverse)."""
    if sys.byteorder == "big":
        values.byteswap()
    return values


def _broken_rule_1(raw: bytes, body: _Body1, *, is_checked: bool = False) -> str:
    """The first rule that a manifest of format 1 breaks; empty if none."""
    if len(raw) > FORMAT_1_BYTES_MAX:
        return f"its manifest would be larger than {FORMAT_1_BYTES_MAX} bytes"
    rule = (
        _prefixed("name", body.name, paths.broken_name_rule(body.name))
        or ("modes must be 0 to 0o777" if not 0 <= body.mode <= MODE_MASK else "")
        or _broken_table_rule(raw, body)
    )
    if rule or is_checked:
        return rule
    return _broken_entries_rule(body.name, body.tree, body.mode, body.entries, body.size_bytes)


def _broken_rule_2(raw: bytes, body: _Body2, *, is_checked: bool = False) -> str:
    """The first rule that a manifest of format 2 breaks; empty if none. Reads all entries.
    Raises IntegrityError if a block is damaged."""
    if len(raw) > MANIFEST_BYTES_MAX:
        return f"its manifest would be larger than {MANIFEST_BYTES_MAX} bytes"
    if body.root.count != 1:
        return "the published file or folder must be one entry"
    root = next(iter(BlockListing((body.root,))))
    if "/" in root.path or root.kind != ("dir" if body.tree else "file"):
        return "the published file or folder must be one entry, with a name of its own"
    if body.name != paths.display_name(root.path):
        return f"its name {body.name[:200]!r} is not that of {root.path[:200]!r}"
    if not body.tree and body.blocks:
        return "a single file has no entries below it"
    entries = BlockListing(body.blocks if body.tree else (body.root,))
    if entries.data_bytes != body.size_bytes:
        return "sizes of files do not add up to the size"
    rule = EntryRules().broken(root) or _broken_table_rule(raw, body)
    return rule or ("" if is_checked else entries.broken_rule())


def _broken_table_rule(raw: bytes, body: _Body1 | _Body2) -> str:
    """The first rule that the chunk table breaks; empty if none. It needs as many digests as
    lengths, and the lengths must be in range and add up to the size."""
    if rule := body.params.broken_rule():
        return rule
    if len(body.lengths) % 4 or len(body.digests) % DIGEST_BYTES:
        return "chunk lengths must be 4 bytes each and digests 32"
    count = len(body.lengths) // 4
    if count > CHUNKS_MAX:
        return f"more than {CHUNKS_MAX} chunks"
    if not 0 <= body.size_bytes <= SIZE_BYTES_MAX:
        return f"size must be 0 to {SIZE_BYTES_MAX} bytes"
    if _reader_key_in(raw):
        return ""
    if len(body.digests) // DIGEST_BYTES != count:
        return f"{len(body.digests) // DIGEST_BYTES} digests for {count} chunks"
    lengths = _lengths_of(body)
    if count and not 1 <= min(lengths) <= max(lengths) <= body.params.max_bytes:
        return f"chunk lengths must be 1 to {body.params.max_bytes} bytes"
    if sum(lengths) != body.size_bytes:
        return "chunk lengths do not add up to the size"
    return ""


def _broken_entries_rule(
    name: str, is_tree: bool, mode: int, entries: Sequence[_Entry1], size_bytes: int
) -> str:
    """The first rule that the entries of format 1 break; empty if none. The rules cover order,
    parents, unique names, sizes, links; a single file is alone."""
    if len(entries) > FORMAT_1_ENTRIES_MAX:
        return f"more than {FORMAT_1_ENTRIES_MAX} files"
    if not is_tree:
        if len(entries) != 1 or entries[0].kind != "file" or entries[0].path != name:
            return "a single file must have one entry: a file with the artifact's name"
        if entries[0].mode != mode:
            return "a single file's mode must be the artifact's"
    folders, folded_paths = {""}, set()
    previous, total_bytes = "", 0
    for entry in entries:
        path = entry.path
        rule = paths.broken_path_rule(path) or _broken_entry_rule(entry)
        if not rule and path <= previous:
            rule = "entries must be in ascending order of path and occur once"
        if not rule and path.rpartition("/")[0] not in folders:
            rule = "its folder must be an entry before it"
        if not rule and (folded_path := paths.folded(path)) in folded_paths:
            rule = "two paths differ only in upper and lower case"
        if rule:
            return _prefixed("path", path, rule)
        folded_paths.add(folded_path)
        if entry.kind == "dir":
            folders.add(path)
        previous = path
        total_bytes += entry.size_bytes
    if total_bytes != size_bytes:
        return "sizes of files do not add up to the size"
    return ""


def _broken_entry_rule(entry: _Entry1) -> str:
    if not 0 <= entry.mode <= MODE_MASK:
        return "modes must be 0 to 0o777"
    if entry.kind == "link":
        if entry.size_bytes:
            return "a link has no size"
        return paths.broken_link_rule(entry.path, entry.target)
    if entry.target:
        return "only a link has a target"
    if entry.size_bytes < 0 or (entry.kind == "dir" and entry.size_bytes):
        return "sizes must be 0 or more, and 0 for folders"
    return ""


def _prefixed(subject: str, text: str, rule: str) -> str:
    return f"{subject} {text[:200]!r}: {rule}" if rule else ""
