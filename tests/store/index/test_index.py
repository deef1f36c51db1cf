import sqlite3
import threading
from collections.abc import Iterator
from itertools import groupby
from pathlib import Path

import msgspec
import pytest

from strew.content.chunker import params_for
from strew.content.digest import ArtifactId, digest_of
from strew.content.listing import Entry
from strew.content.manifest import Manifest
from strew.errors import DiskError, NoRoomError
from strew.store.index.database import Index, IndexRow, prefix_of


@pytest.fixture
def index(tmp_path: Path) -> Iterator[Index]:
    opened = Index(tmp_path / "index.sqlite")
    yield opened
    opened.close()


def manifest_of(name: str, chunks: list[bytes]) -> Manifest:
    lengths = [len(chunk) for chunk in chunks]
    return Manifest.build(
        name=name,
        is_tree=False,
        mode=0o644,
        entries=[Entry(name, "file", 0o644, sum(lengths))],
        params=params_for(0),
        lengths=lengths,
        digests=b"".join(digest_of(chunk) for chunk in chunks),
    )


def row_of(
    manifest: Manifest, root: str = "/r", state: str = "complete", at_s: float = 1.0
) -> IndexRow:
    return IndexRow(
        artifact=manifest.id,
        name=manifest.name,
        is_tree=False,
        size_bytes=manifest.size_bytes,
        chunk_count=manifest.chunk_count,
        state=state,  # type: ignore[arg-type]
        kind="installed",
        root=root,
        pinned=False,
        added_unix_s=at_s,
    )


ONE = manifest_of("one", [b"a", b"b", b"c"])
TWO = manifest_of("two", [b"b", b"d"])


def found(index: Index, *chunks: bytes) -> set[tuple[ArtifactId, int]]:
    prefixes = [prefix_of(digest_of(chunk)) for chunk in chunks]
    return {(artifact, chunk) for _, artifact, chunk in index.find(prefixes)}


def test_rows_come_back_oldest_first(index: Index) -> None:
    index.save(row_of(TWO, at_s=2.0))
    index.save(row_of(ONE, at_s=1.0, root="/odd \udcff"))
    assert index.all() == [row_of(ONE, at_s=1.0, root="/odd \udcff"), row_of(TWO, at_s=2.0)]
    assert index.get(ONE.id) == row_of(ONE, at_s=1.0, root="/odd \udcff")
    assert index.get(ArtifactId("blake3:none")) is None


def test_what_is_held_lies_below_the_folder_of_the_file_wherever_that_is(
    index: Index, tmp_path: Path
) -> None:
    own = msgspec.structs.replace(row_of(ONE, root="/before/held/ab/one"), kind="held")
    index.save(own)
    (found,) = index.all()
    assert found.root == f"{tmp_path}/held/{ONE.id.removeprefix('blake3:')}/one"


def test_saving_again_changes_the_place_and_not_the_age(index: Index) -> None:
    index.save(row_of(ONE, state="partial"))
    index.save(row_of(ONE, root="/new", at_s=9.0), signatures=b"s", lost=b"l")
    assert index.all() == [row_of(ONE, root="/new", at_s=1.0)]
    assert index.marks(ONE.id) == (b"s", b"l")
    index.save_marks(ONE.id, b"t", b"")
    assert index.marks(ONE.id) == (b"t", b"")
    index.set_pinned(ONE.id, True)
    (row,) = index.all()
    assert row.pinned


def test_chunks_are_found_by_digest_in_complete_artifacts_first(index: Index) -> None:
    index.save(row_of(ONE))
    index.save(row_of(TWO, state="partial"))
    index.add_chunks(ONE)
    assert index.unindexed() == [TWO.id]
    index.add_chunks(TWO)
    assert not index.unindexed()
    shared = prefix_of(ONE.digest(1))
    assert [artifact for _, artifact, _ in index.find([shared])] == [ONE.id, TWO.id]
    index.save(row_of(TWO))
    index.add_chunks(TWO)
    assert found(index, b"b", b"d") == {(ONE.id, 1), (TWO.id, 0), (TWO.id, 1)}
    index.delete(ONE.id)
    assert found(index, b"a", b"b") == {(TWO.id, 0)}


def test_many_digests_are_asked_in_batches(index: Index) -> None:
    chunks = [bytes([i % 256, i // 256]) for i in range(1200)]
    manifest = manifest_of("many", chunks)
    index.save(row_of(manifest))
    index.add_chunks(manifest)
    assert len(found(index, *chunks)) == 1200


def test_artifacts_at_a_place(index: Index) -> None:
    index.save(row_of(ONE, root="/x"))
    index.save(row_of(TWO, root="/y"))
    assert [row.artifact for row in index.rooted_at("/x")] == [ONE.id]


def test_everything_is_still_there_after_closing(tmp_path: Path) -> None:
    first = Index(tmp_path / "i")
    first.save(row_of(ONE))
    first.add_chunks(ONE)
    first.close()
    second = Index(tmp_path / "i")
    assert second.all() == [row_of(ONE)]
    assert found(second, b"a") == {(ONE.id, 0)}
    second.close()


@pytest.mark.parametrize("content", [b"not a database at all" * 100, b"SQLite format 3\0" * 10])
def test_a_damaged_file_is_refused(tmp_path: Path, content: bytes) -> None:
    (tmp_path / "i").write_bytes(content)
    with pytest.raises(DiskError, match="damaged") as caught:
        Index(tmp_path / "i")
    assert caught.value.hint


def test_another_programs_file_is_refused(tmp_path: Path) -> None:
    with sqlite3.connect(tmp_path / "i") as db:
        db.execute("CREATE TABLE theirs (x)")
    db.close()
    with pytest.raises(DiskError, match="not a state file of strew"):
        Index(tmp_path / "i")


def test_a_folder_that_is_missing(tmp_path: Path) -> None:
    with pytest.raises(DiskError, match="cannot use"):
        Index(tmp_path / "no" / "i")


def test_a_full_disk_is_told_from_one_that_fails(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """SQLite has the same error for both when it opens a file."""
    (tmp_path / "i-wal").mkdir()
    with pytest.raises(DiskError, match="I/O error") as caught:
        Index(tmp_path / "i")
    assert not isinstance(caught.value, NoRoomError)
    monkeypatch.setattr("strew.store.system.posix.free_bytes_at", lambda folder: 0)
    with pytest.raises(NoRoomError):
        Index(tmp_path / "i")


def test_only_a_download_that_begins_is_flushed_and_always_is(index: Index) -> None:
    """All threads use one connection, of which this is a setting."""
    ran: list[str] = []
    index._db.set_trace_callback(ran.append)

    def save(manifest: Manifest, state: str) -> None:
        for _ in range(200):
            index.save(row_of(manifest, state=state))

    threads = [
        threading.Thread(target=save, args=words)
        for words in [(ONE, "partial"), (TWO, "complete"), (TWO, "complete")]
    ]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    index._db.set_trace_callback(None)
    ran = [statement for statement, _ in groupby(ran)]  # it is traced again for each trigger
    for before, statement, after in zip(ran, ran[1:], ran[2:], strict=False):
        if statement.startswith("INSERT"):
            is_flushed = before.endswith("synchronous=FULL") and after.endswith("=NORMAL")
            assert is_flushed == ("'partial'" in statement)
    assert sum("'partial'" in statement for statement in ran) == 200


def test_the_size_of_what_is_held(index: Index) -> None:
    assert index.own_bytes() == 0
    index.save(msgspec.structs.replace(row_of(ONE), kind="held"))
    index.save(row_of(TWO))
    assert index.own_bytes() == ONE.size_bytes
