"""Manifests of format 2: what Linux has comes back as it was, and nothing broken passes."""

import random
import zlib
from collections.abc import Callable

import msgspec
import pytest

from strew.content import listing
from strew.content.chunker import params_for
from strew.content.listing import Entry, Owner, Span, order_of, pack
from strew.content.manifest import MAGIC_2, Manifest, rule_against_format_1
from strew.errors import IntegrityError, UsageError

PARAMS = params_for(0)
ROOT = Entry("t", "dir", 0o755, time_ns=5)


def manifest_of(entries: list[Entry], root: Entry = ROOT) -> Manifest:
    files = [root] if root.kind == "file" else [e for e in entries if e.kind == "file"]
    size = sum(entry.data_bytes for entry in files)
    lengths = [min(PARAMS.max_bytes, size - offset) for offset in range(0, size, PARAMS.max_bytes)]
    blocks = pack(entries)
    digests = bytes(32) * len(lengths)
    return Manifest.build_2(
        root=root, blocks=blocks, params=PARAMS, lengths=lengths, digests=digests
    )


def test_everything_that_linux_has_comes_back() -> None:
    entries = [
        Entry("a", "dir", 0o2755, time_ns=-1),
        Entry("a/xt_TCPMSS.h", "file", 0o644, 3, time_ns=1),
        Entry("a/xt_tcpmss.h", "file", 0o4755, 4, owner=Owner(0, 7, "root", "www")),
        Entry("a-b", "file", 0o600, 100, extents=((10, 5), (90, 10))),
        Entry("back\\slash\n\udcff", "link", 0o777, target="/usr/bin/\udcfe"),
        Entry("cafe\u0301", "hard", 0o600, target="a-b"),
        Entry("ping", "file", 0o755, 1, attributes={"security.capability": b"\0\1"}),
    ]
    found = Manifest.parse(manifest_of(entries).raw)
    assert found.format == 2
    assert [*found.entries] == [msgspec.structs.replace(e, time_ns=e.time_ns or 0) for e in entries]
    assert [*reversed(found.entries)] == [*found.entries][::-1]
    assert found.root == ROOT
    assert found.size_bytes == 3 + 4 + 15 + 1
    assert found.spans(0) == [
        Span(1, 0, 3),
        Span(2, 0, 4),
        Span(3, 10, 5),
        Span(3, 90, 10),
        Span(6, 0, 1),
    ]
    assert [found.file_offset(index) for index in (1, 2, 3, 6)] == [0, 3, 7, 22]
    assert found.find("a-b") == 3
    assert [*found.pieces_of(2, 1, 3)] == [(4, 2)]
    pieces = [(None, 5), (7, 5), (None, 75), (12, 5)]
    assert [*found.pieces_of(3, 5, 95)] == pieces
    with pytest.raises(KeyError):
        found.find("a/b")


def test_a_single_file_keeps_its_name() -> None:
    root = Entry("system-systemd\\x2dcryptsetup.slice", "file", 0o644, 5)
    found = manifest_of([], root)
    assert (found.is_tree, found.name) == (False, "system-systemd%5Cx2dcryptsetup.slice")
    assert [entry.path for entry in found.entries] == [root.path]
    assert found.spans(0) == [Span(0, 0, 5)]


def test_a_large_tree_is_read_in_blocks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(listing, "BLOCK_ENTRIES", 7)
    monkeypatch.setattr(listing, "_BLOCKS_KEPT", 2)
    rng = random.Random(3)
    paths = [f"{'d' * rng.randrange(4)}{n:03}" for n in range(300)]
    entries = [Entry(path, "file", 0o644, rng.randrange(9)) for path in sorted(paths, key=order_of)]
    found = manifest_of(entries)
    assert len(found.entries) == 300
    assert [found.find(entry.path) for entry in entries] == list(range(300))
    every = found.spans_of(0, found.size_bytes)
    assert every == [Span(i, 0, e.size_bytes) for i, e in enumerate(entries) if e.size_bytes]
    starts = [found.file_offset(span.entry_index) for span in every]
    for _ in range(50):
        start = rng.randrange(found.size_bytes - 20)
        pieces = found.spans_of(start, 20)
        assert sum(piece.length_bytes for piece in pieces) == 20
        whole = next(i for i, span in enumerate(every) if span.entry_index == pieces[0].entry_index)
        assert starts[whole] == start - pieces[0].offset_bytes


@pytest.mark.parametrize(
    ("entries", "rule"),
    [
        ([Entry("b", "file", 0), Entry("a", "file", 0)], "in order"),
        ([Entry("a", "file", 0), Entry("a", "file", 0)], "in order"),
        ([Entry("a-b", "file", 0), Entry("a", "dir", 0)], "in order"),
        ([Entry("a", "file", 0), Entry("a/b", "file", 0)], "its folder"),
        ([Entry("../a", "file", 0)], "its folder"),
        ([Entry("..", "file", 0)], "'..'"),
        ([Entry("/a", "file", 0)], "its folder|absolute"),
        ([Entry("a" * 256, "file", 0)], "255 bytes"),
        ([Entry("a", "link", 0)], "target"),
        ([Entry("a", "hard", 0, target="b")], "before it"),
        ([Entry("b", "hard", 0, target="../a")], "'..'"),
        ([Entry("a", "file", 0, 5, extents=((0, 6),))], "beyond the end"),
        ([Entry("a", "file", 0, 9, extents=((4, 2), (0, 2)))], "in order"),
    ],
)
def test_what_breaks_a_rule_is_refused(entries: list[Entry], rule: str) -> None:
    with pytest.raises(UsageError, match=rule):
        manifest_of(entries)


@pytest.mark.parametrize("place", [1, 3, 5, 7])
@pytest.mark.parametrize(
    "entry",
    [
        *(Entry(path, "file", 0) for path in ("d/3", "d/3/a", "d/", "d/..", "e/3", "/3", "3")),
        Entry("d/3" + "a" * 255, "file", 0),
        Entry("d/3a", "file", 0o10000),
        Entry("d/3a", "file", 0, target="a"),
        Entry("d/3a", "link", 0),
        Entry("d/3a", "hard", 0, target="d/4"),
        Entry("d/3a", "file", 0, 5, extents=((0, 6),)),
    ],
)
def test_a_broken_entry_is_found_among_plain_files(entry: Entry, place: int) -> None:
    entries = [Entry("d", "dir", 0), *(Entry(f"d/{number}", "file", 0) for number in range(9))]
    manifest_of(entries)
    entries.insert(place, entry)
    with pytest.raises(UsageError):
        manifest_of(entries)


def _repacked(change: Callable[[dict[str, object]], None]) -> bytes:
    """A good manifest, its map changed."""
    good = manifest_of([Entry("a", "file", 0o644, 5)])
    body = msgspec.msgpack.decode(good.raw[len(MAGIC_2) :])
    change(body)
    return MAGIC_2 + msgspec.msgpack.encode(body)


def _block(columns: object, count: int = 1, data_bytes: int = 5) -> list[object]:
    return [b"a", count, data_bytes, zlib.compress(msgspec.msgpack.encode(columns))]


COLUMNS = {
    "paths": b"a",
    "kinds": b"f",
    "modes": b"\0\0",
    "sizes_bytes": (5).to_bytes(8, "little"),
    "times_ns": b"",
    "more": {},
}


@pytest.mark.parametrize(
    "block",
    [
        _block(COLUMNS | {"kinds": b"x"}, data_bytes=0),
        _block(COLUMNS | {"kinds": b"ff"}),
        _block(COLUMNS | {"modes": b"\0"}),
        _block(COLUMNS | {"sizes_bytes": b""}),
        _block(COLUMNS | {"more": {1: {}}}),
        _block(COLUMNS | {"more": {0: {"extents": [0]}}}),
        _block(COLUMNS | {"paths": b"b"}),
        _block(COLUMNS, count=2),
        _block(COLUMNS, data_bytes=4),
        _block(COLUMNS | {"paths": bytes(listing.BLOCK_BYTES_MAX)}),
        _block(COLUMNS, count=-1),
        _block(COLUMNS, count=0),
        _block(COLUMNS, count=1 << 40),
        _block(COLUMNS, data_bytes=-5),
        _block(COLUMNS, data_bytes=(1 << 64) - 1),
        _block(COLUMNS | {"sizes_bytes": b"\xff" * 8}),
        _block(
            COLUMNS
            | {"paths": b"a\0b", "kinds": b"ff", "modes": bytes(4)}
            | {"sizes_bytes": b"\xff" * 16},
            count=2,
        ),
        _block(COLUMNS | {"more": {0: {"extents": [-1, 6]}}}),
        _block(COLUMNS | {"more": {0: {"extents": [0, 1 << 62, 1 << 62, 1 << 62]}}}),
        _block(COLUMNS | {"more": {0: {"owner": [-1, 1 << 32]}}}),
        _block(COLUMNS | {"more": {0: {"owner": [0, 0, "a\0"]}}}),
        _block(COLUMNS | {"more": {0: {"attributes": {"user.\0": b""}}}}),
        [b"a", 1, 5, b"no zlib"],
        [b"a", 1, 5, zlib.compress(msgspec.msgpack.encode(COLUMNS))[:-1]],
    ],
)
def test_a_damaged_block_is_refused(block: list[object]) -> None:
    with pytest.raises(IntegrityError, match="bad manifest"):
        Manifest.parse(_repacked(lambda body: body.update(blocks=[block])))
    Manifest.parse(_repacked(lambda body: body.update(blocks=[_block(COLUMNS)])))


@pytest.mark.slow
def test_zeros_do_not_make_a_manifest_slow(monkeypatch: pytest.MonkeyPatch) -> None:
    """A few hundred kB of manifest can have gigabytes of attributes."""
    entries = [
        Entry(f"{n:04}", "file", 0o644, attributes={"user.a": bytes(60_000)}) for n in range(900)
    ]
    with pytest.raises(UsageError, match="too long together"):
        manifest_of(entries)
    monkeypatch.setattr(listing, "BLOCKS_BYTES_MAX", 1 << 30)
    raw = manifest_of(entries).raw
    assert len(raw) < 100_000
    monkeypatch.undo()
    read_bytes: list[int] = []
    unpacked = listing._unpacked

    def counted(block: listing.Block, bytes_max: int) -> tuple[listing._Columns, int]:
        found = unpacked(block, bytes_max)
        read_bytes.append(found[1])
        return found

    monkeypatch.setattr(listing, "_unpacked", counted)
    with pytest.raises(IntegrityError, match="too large"):
        Manifest.parse(raw)
    assert sum(read_bytes) < 20 << 20


def test_format_1_is_taken_wherever_it_suffices() -> None:
    root = Entry("t", "dir", 0o755)
    plain = [
        Entry("a", "dir", 0o755),
        Entry("a/b", "file", 0o644, 5),
        Entry("l", "link", 0o777, target="a"),
    ]
    assert rule_against_format_1(root, plain) == ""
    for special in (
        Entry("A", "file", 0o644),
        Entry("x\\y", "file", 0o644),
        Entry("x", "link", 0o777, target="/usr"),
        Entry("x", "link", 0o777, target="a/"),
        Entry("x", "hard", 0o777, target="a/b"),
        Entry("x", "file", 0o644, 5, extents=()),
        Entry("x", "file", 0o644, 5, time_ns=5),
        Entry("x", "file", 0o4755, 5),
    ):
        assert rule_against_format_1(root, [*plain, special]), special
