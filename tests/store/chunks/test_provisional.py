"""Provisional artifacts: sealed chunks, the reader's intake, and the conversion."""

import errno
import os
import random
from collections.abc import Iterator
from pathlib import Path

import pytest

from strew.content.digest import digest_of
from strew.content.listing import Entry
from strew.content.manifest import SEAL_BYTES, Manifest
from strew.errors import DiskError, InputChangedError, IntegrityError, NotFoundError, UsageError
from strew.store.chunks.seals import Sealer, UnknownReaderError
from strew.store.disk import DiskStore
from strew.store.reuse import conversion
from strew.store.target import parts
from tests.store.makers import KIB, copy_chunks, fetch, noise, portrait, write_bytes, write_tree
from tests.support.memory_store import MemoryStore

CONTENT = noise(1000 * KIB + 17)
CHUNK = 64 * KIB


@pytest.fixture
def reader(tmp_path: Path) -> Iterator[DiskStore]:
    disk = DiskStore(tmp_path / "reader")
    yield disk
    disk.close()


def of_file(sealer: Sealer, size_bytes: int = len(CONTENT)) -> Manifest:
    return Manifest.provisional(Entry("file", "file", 0o644, size_bytes), (), sealer.key)


def of_tree(sealer: Sealer, pushed: Manifest, tree: Path) -> tuple[Manifest, bytes]:
    entries = random.Random(1).sample(list(pushed.entries), len(pushed.entries))
    early = Manifest.provisional(pushed.root, entries, sealer.key)
    files = (entry.path for entry in early.entries if entry.kind == "file")
    return early, b"".join((tree / path).read_bytes() for path in files)


def read_all(store: DiskStore, early: Manifest, sealer: Sealer, content: bytes) -> Manifest:
    store.begin(early, None)
    intake = store.open_intake(early.id, sealer)
    assert intake.write(content) == list(range(early.chunk_count))
    return intake.finish()


def sent(store: DiskStore, manifest: Manifest, index: int) -> bytes:
    with store.reader(manifest.id, index) as chunk:
        return b"".join(os.pread(fd, length, offset) for fd, offset, length in chunk.spans)


def sealed(sealer: Sealer, early: Manifest, index: int, content: bytes = CONTENT) -> bytes:
    data = content[early.offset(index) : early.offset(index + 1)]
    return data + sealer.seal(early.id, index, digest_of(data))


def fill(store: DiskStore, sealer: Sealer, early: Manifest, *, without: range = range(0)) -> None:
    for index in range(early.chunk_count):
        if index not in without:
            store.put(early.id, index, sealed(sealer, early, index))


def put(store: DiskStore, early: Manifest, index: int, payload: bytes, slice_bytes: int) -> bool:
    if not slice_bytes:
        return store.put(early.id, index, payload)
    writer = store.open_writer(early.id, index)
    for start in range(0, len(payload), slice_bytes):
        writer.write(payload[start : start + slice_bytes])
    return writer.commit()


class TestManifest:
    def test_it_is_small_and_parsed_as_any_other(self) -> None:
        sealer = Sealer()
        early = Manifest.parse(of_file(sealer, 100 << 30).raw)
        assert (early.is_provisional, early.reader_key, early.chunk_count) == (
            True,
            sealer.key,
            25600,
        )
        assert early.wire_length(0) == early.wire_lengths()[0] == early.length(0) + SEAL_BYTES
        assert len(early.raw) < 300
        with pytest.raises(UsageError, match="still being read"):
            early.digest(0)

    def test_missing_folders_are_added_and_bad_paths_refused(self) -> None:
        root, key = Entry("tree", "dir", 0o755), Sealer().key
        early = Manifest.provisional(root, [Entry("a/b/c", "file", 0o644, 3)], key)
        assert [entry.path for entry in early.entries] == ["a", "a/b", "a/b/c"]
        for paths in (["../x"], ["/x"], ["x", "x"], ["x", "x/y"], ["a//b"], [""]):
            with pytest.raises(UsageError, match="cannot send"):
                Manifest.provisional(root, [Entry(path, "file", 0o644, 3) for path in paths], key)

    def test_damaged_bytes_are_refused_or_another_manifest(self) -> None:
        raw = of_file(Sealer()).raw
        for position in range(len(raw)):
            with pytest.raises(IntegrityError):
                Manifest.parse(raw[:position])
            for value in (0, 0x7F, 0xCF, 0xFF):
                try:
                    other = Manifest.parse(raw[:position] + bytes((value,)) + raw[position + 1 :])
                except IntegrityError:
                    continue
                assert sum(other.lengths) == other.size_bytes


@pytest.mark.parametrize("slice_bytes", [0, 1000, CHUNK + 50])
class TestSeals:
    def test_a_chunk_is_sent_on_with_its_seal(self, store: DiskStore, slice_bytes: int) -> None:
        early = of_file(sealer := Sealer())
        store.begin(early, None)
        for index in (4, 3, early.chunk_count - 1):
            assert put(store, early, index, sealed(sealer, early, index), slice_bytes)
        for index in store.bitfield(early.id):
            assert sent(store, early, index) == sealed(sealer, early, index)
            assert store.read(early.id, index) == sealed(sealer, early, index)[:-SEAL_BYTES]
            assert store.recheck(early.id, index)

    def test_what_was_not_sealed_so_is_refused(self, store: DiskStore, slice_bytes: int) -> None:
        early = of_file(sealer := Sealer())
        store.begin(early, None)
        good = sealed(sealer, early, 1)
        flipped = [
            good[:at] + bytes((good[at] ^ 1,)) + good[at + 1 :] for at in (0, CHUNK, CHUNK + 50)
        ]
        of_another = sealed(sealer, of_file(sealer, len(CONTENT) - 1), 1)
        for payload in (*flipped, good[:CHUNK], good + b"x", sealed(sealer, early, 2), of_another):
            with pytest.raises(IntegrityError):
                put(store, early, 1, payload, slice_bytes)
        assert not store.bitfield(early.id)

    def test_another_reader_counts_once_accepted(self, store: DiskStore, slice_bytes: int) -> None:
        early, second = of_file(Sealer()), Sealer()
        store.begin(early, None)
        with pytest.raises(UnknownReaderError):
            put(store, early, 0, sealed(second, early, 0), slice_bytes)
        store.accept_reader(early.id, second.key)
        assert put(store, early, 0, sealed(second, early, 0), slice_bytes)


class TestIntake:
    @pytest.mark.parametrize("content", [CONTENT, bytes(700 * KIB), b"x", b""], ids=len)
    @pytest.mark.parametrize("piece_bytes", [999, CHUNK, 1 << 20])
    def test_the_final_manifest_is_that_of_a_push(
        self,
        store: DiskStore,
        origin: MemoryStore,
        tmp_path: Path,
        content: bytes,
        piece_bytes: int,
    ) -> None:
        write_bytes(tmp_path / "file", content).chmod(0o644)
        early = of_file(sealer := Sealer(), len(content))
        store.begin(early, None)
        intake, ready = store.open_intake(early.id, sealer), []
        for start in range(0, len(content), piece_bytes):
            ready += intake.write(content[start : start + piece_bytes])
            assert len(ready) >= intake.offset_bytes // CHUNK
        assert ready == list(range(early.chunk_count))
        assert intake.finish().raw == origin.ingest(tmp_path / "file").raw

    @pytest.mark.parametrize("name", ["plain", "BIG"])
    def test_so_it_is_for_folders_of_both_formats(
        self, store: DiskStore, origin: MemoryStore, tmp_path: Path, name: str
    ) -> None:
        tree = write_tree(tmp_path / "tree")
        (tree / name).write_text("x")
        (tree / "lib.txt").write_text("before lib/ in one format, after it in the other")
        pushed = origin.ingest(tree)
        early, content = of_tree(sealer := Sealer(), pushed, tree)
        assert early.format == (1 if name == "plain" else 2)
        assert read_all(store, early, sealer, content).id == pushed.id
        assert store.begin(pushed, None, provisional=early.id).complete
        assert portrait(store.finish(pushed.id)) == portrait(tree)

    def test_longer_chunks_lead_to_the_same_artifact(
        self, store: DiskStore, reader: DiskStore, origin: DiskStore, tmp_path: Path
    ) -> None:
        pushed = origin.ingest(write_bytes(tmp_path / "file", CONTENT))
        sealer = Sealer()
        early = Manifest.provisional(
            pushed.entries[0], (), sealer.key, lambda size_bytes: 4 * CHUNK
        )
        assert early.length(0) == 4 * CHUNK and early.has_files_of(pushed)
        assert read_all(reader, early, sealer, CONTENT).id == pushed.id
        store.begin(early, None)
        fill(store, sealer, early)
        assert store.begin(pushed, None, provisional=early.id).complete
        assert store.finish(pushed.id).read_bytes() == CONTENT

    def test_the_reader_hashes_nothing_again(
        self, store: DiskStore, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        early = of_file(sealer := Sealer())
        final = read_all(store, early, sealer, CONTENT)
        monkeypatch.delattr(conversion, "compare")
        assert store.begin(final, None, provisional=early.id).complete

    def test_the_reader_hashes_again_for_a_manifest_that_it_did_not_make(
        self, store: DiskStore, origin: MemoryStore, tmp_path: Path
    ) -> None:
        changed = b"other" + CONTENT[5:]
        write_bytes(tmp_path / "file", changed).chmod(0o644)
        other = origin.ingest(tmp_path / "file")
        early = of_file(sealer := Sealer())
        assert read_all(store, early, sealer, CONTENT).id != other.id
        assert list(store.begin(other, None, provisional=early.id).missing()) == [0]
        assert fetch(store, origin, other, None).read_bytes() == changed

    def test_a_source_of_another_size_or_content_is_refused(self, store: DiskStore) -> None:
        early = of_file(first := Sealer())
        store.begin(early, None)
        store.put(early.id, 2, sealed(first, early, 2))
        with pytest.raises(InputChangedError, match="more than"):
            store.open_intake(early.id, first).write(CONTENT + b"x")
        with pytest.raises(InputChangedError, match="ended after 0"):
            store.open_intake(early.id, first).finish()
        with pytest.raises(InputChangedError, match="another reader"):
            store.open_intake(early.id, Sealer()).write(noise(len(CONTENT), seed=2))

    def test_an_update_is_complete_without_its_holes(
        self, store: DiskStore, reader: DiskStore, origin: MemoryStore, tmp_path: Path, into: Path
    ) -> None:
        old = origin.ingest(write_bytes(tmp_path / "file", CONTENT))
        fetch(store, origin, old, into / "file")
        content = CONTENT[: 500 * KIB] + b"inserted" + CONTENT[500 * KIB :]
        early = of_file(sealer := Sealer(), len(content))
        reader.begin(early, None)
        store.begin(early, into / "file")
        intake = reader.open_intake(early.id, sealer, old)
        for start in range(0, len(content), 10_000):
            for index in intake.write(content[start : start + 10_000]):
                assert store.put(early.id, index, sent(reader, early, index))
        assert 0 < store.bitfield(early.id).count <= 4
        final = intake.finish()
        store.begin(final, into / "file", provisional=early.id)
        store.reuse(final.id, lambda index: None)
        assert store.finish(final.id).read_bytes() == content


class TestConversion:
    @pytest.fixture
    def final(self, origin: MemoryStore, tmp_path: Path) -> Manifest:
        write_bytes(tmp_path / "file", CONTENT).chmod(0o644)
        return origin.ingest(tmp_path / "file")

    def test_a_provisional_artifact_is_not_installed_and_reuses_nothing(
        self, store: DiskStore, final: Manifest, tmp_path: Path, into: Path
    ) -> None:
        early = of_file(sealer := Sealer())
        store.begin(early, into / "file")
        fill(store, sealer, early)
        with pytest.raises(UsageError, match="provisional"):
            store.finish(early.id)
        store.ingest(tmp_path / "file")
        other = of_file(Sealer())
        store.begin(other, None)
        assert store.reuse(other.id, lambda index: None) == 0

    @pytest.mark.parametrize(
        "places", ["target target", "store target", "target store", "cache cache"]
    )
    def test_the_files_are_taken_over_with_any_chunks(
        self, store: DiskStore, origin: MemoryStore, final: Manifest, into: Path, places: str
    ) -> None:
        first, second = (into / "file" if place == "target" else None for place in places.split())
        early = of_file(sealer := Sealer())
        store.begin(early, first, cached="cache" in places)
        fill(store, sealer, early, without=range(5, 7))
        inode = os.stat(parts.part_path(str(store.find(early.id).path), early.id)).st_ino
        have = store.begin(final, second, provisional=early.id, cached="cache" in places)
        assert list(have.missing()) == list(final.chunks_of(5 * CHUNK, 2 * CHUNK))
        assert store.find(early.id) is None
        copy_chunks(origin, store, final)
        path = store.finish(final.id)
        assert (path.read_bytes(), path.stat().st_ino) == (CONTENT, inode)
        assert os.listdir(path.parent) == [path.name]
        assert os.listdir(into) == (["file"] if second else [])

    def test_a_download_that_was_begun_gets_copies(
        self, store: DiskStore, final: Manifest, into: Path
    ) -> None:
        early = of_file(sealer := Sealer())
        store.begin(final, into / "file")
        store.begin(early, None)
        fill(store, sealer, early)
        assert store.begin(final, into / "file", provisional=early.id).complete
        assert store.finish(final.id).read_bytes() == CONTENT
        assert store.ids() == {final.id}

    def test_other_files_are_deleted_and_unknown_ones_ignored(
        self, store: DiskStore, final: Manifest, into: Path
    ) -> None:
        early = of_file(sealer := Sealer(), 3 * CHUNK)
        store.begin(early, into / "file")
        fill(store, sealer, early)
        for _ in range(2):
            assert not store.begin(final, into / "file", provisional=early.id)
            assert (store.ids(), len(os.listdir(into))) == ({final.id}, 2)

    def test_a_late_writer_cannot_reach_the_files(self, store: DiskStore, final: Manifest) -> None:
        early = of_file(sealer := Sealer())
        store.begin(early, None)
        writer = store.open_writer(early.id, 0)
        fill(store, sealer, early, without=range(1))
        store.begin(final, None, provisional=early.id)
        with pytest.raises(NotFoundError):
            writer.write(bytes(100))

    def test_a_program_reads_on_and_learns_of_a_contradiction(
        self, store: DiskStore, origin: MemoryStore, final: Manifest
    ) -> None:
        honest, other = of_file(first := Sealer()), of_file(second := Sealer())
        store.begin(honest, None)
        store.begin(other, None)
        fill(store, first, honest, without=range(3, 4))
        store.put(other.id, 2, sealed(second, other, 2, noise(len(CONTENT), seed=2)))
        assert store.read_range(honest.id, 10, 1 << 20) == CONTENT[10 : 3 * CHUNK]
        assert store.read_range(honest.id, 3 * CHUNK, 100) == b""
        for early in (honest, other):
            store.begin(final, None, provisional=early.id)
        with pytest.raises(UsageError, match="not complete"):
            store.confirm(honest.id)
        copy_chunks(origin, store, final)
        store.finish(final.id)
        assert store.read_range(honest.id, 3 * CHUNK, 1 << 20) == CONTENT[3 * CHUNK :]
        assert store.read_range(final.id, len(CONTENT), 10) == b""
        store.confirm(honest.id)
        with pytest.raises(InputChangedError):
            store.confirm(other.id)

    def test_unchanged_files_are_shared_with_the_installed_version(
        self, store: DiskStore, reader: DiskStore, origin: MemoryStore, tmp_path: Path, into: Path
    ) -> None:
        tree = write_tree(tmp_path / "tree")
        write_bytes(tree / "yy", noise(300 * KIB, seed=6))
        write_bytes(tree / "zz", noise(300 * KIB, seed=7))
        fetch(store, origin, origin.ingest(tree), into / "tree")
        inode = (into / "tree/big").stat().st_ino
        write_bytes(tree / "zz", noise(300 * KIB, seed=8))
        early, content = of_tree(sealer := Sealer(), origin.ingest(tree), tree)
        final = read_all(reader, early, sealer, content)
        store.begin(early, into / "tree")
        for index in range(3, early.chunk_count):
            store.put(early.id, index, sent(reader, early, index))
        assert store.begin(final, into / "tree", provisional=early.id).complete
        assert portrait(store.finish(final.id)) == portrait(tree)
        assert (into / "tree/big").stat().st_ino == inode

    @pytest.mark.parametrize("changed", [None, 0, -1])
    def test_weights_between_changed_files_take_their_space_once(
        self, store: DiskStore, origin: MemoryStore, tmp_path: Path, changed: int | None
    ) -> None:
        tree, weights, roots = tmp_path / "model", bytearray(CONTENT), []
        tree.mkdir()
        for revision in (b"1", b"22"):
            for name, data in (("config", revision), ("weights", weights), ("words", revision)):
                (tree / name).write_bytes(data)
            early, content = of_tree(sealer := Sealer(), origin.ingest(tree), tree)
            final = read_all(store, early, sealer, content)
            assert store.begin(final, None, provisional=early.id).complete
            roots.append(store.finish(final.id))
            assert portrait(roots[-1]) == portrait(tree)
            if changed is not None:
                weights[changed] ^= 1
        assert (roots[0] / "weights").samefile(roots[1] / "weights") == (changed is None)
        assert (roots[0] / "weights").read_bytes() == CONTENT

    @pytest.mark.parametrize("readme", [None, b"1", b"a longer one"])
    @pytest.mark.parametrize("is_running", [False, True])
    def test_its_files_serve_a_version_in_which_others_have_changed(
        self, store: DiskStore, origin: MemoryStore, tmp_path: Path, into: Path, readme, is_running
    ) -> None:
        (tree := tmp_path / "model").mkdir()
        (tree / "README").write_bytes(b"first")
        (tree / "weights").write_bytes(CONTENT)
        early, content = of_tree(sealer := Sealer(), origin.ingest(tree), tree)
        store.begin(early, into / "model")
        for index in range(12):
            store.put(early.id, index, sealed(sealer, early, index, content))
        if not is_running:
            store.set_aside(early.id)
        (tree / "README").write_bytes(readme) if readme else (tree / "README").unlink()
        final = origin.ingest(tree)
        assert store.mostly_here(of_tree(Sealer(), final, tree)[0]) == early.id
        store.begin(final, into / "model")
        store.reuse(final.id, lambda index: None)
        inner = final.chunks_of(len(readme or b""), 12 * CHUNK - len(b"first"))[1:-1]
        assert inner and set(store.bitfield(final.id)) >= set(inner)
        copy_chunks(origin, store, final)
        assert portrait(store.finish(final.id)) == portrait(tree)

    def test_an_aborted_push_does_not_keep_the_next_version_from_sharing_files(
        self, store: DiskStore, origin: MemoryStore, tmp_path: Path
    ) -> None:
        (tree := tmp_path / "model").mkdir()
        (tree / "weights").write_bytes(CONTENT)
        first = fetch(store, origin, origin.ingest(tree), None)
        early, content = of_tree(sealer := Sealer(), origin.ingest(tree), tree)
        store.begin(early, None)
        for index in range(5):
            store.put(early.id, index, sealed(sealer, early, index, content))
        store.set_aside(early.id)
        (tree / "words").write_bytes(b"new")
        second = fetch(store, origin, origin.ingest(tree), None)
        assert (first / "weights").samefile(second / "weights")

    @pytest.mark.parametrize("failing", ["move_part", "take_over"])
    def test_after_an_error_the_next_attempt_goes_on(
        self,
        store: DiskStore,
        origin: MemoryStore,
        final: Manifest,
        into: Path,
        monkeypatch: pytest.MonkeyPatch,
        failing: str,
    ) -> None:
        def fail(*arguments: object) -> None:
            raise OSError(errno.EIO, "failed")

        early = of_file(sealer := Sealer())
        store.begin(early, into / "file")
        fill(store, sealer, early)
        with monkeypatch.context() as patched, pytest.raises(DiskError):
            patched.setattr(parts, failing, fail)
            store.begin(final, into / "file", provisional=early.id)
        store.begin(final, into / "file", provisional=early.id)
        copy_chunks(origin, store, final)
        assert store.finish(final.id).read_bytes() == CONTENT
        assert (store.ids(), os.listdir(into)) == ({final.id}, ["file"])

    def test_its_chunks_serve_another_download_while_it_runs_and_after_a_restart(
        self, tmp_path: Path, final: Manifest, into: Path
    ) -> None:
        store, early = DiskStore(tmp_path / "store"), of_file(sealer := Sealer())
        store.begin(early, into / "early")
        fill(store, sealer, early)
        assert store.mostly_here(early) is None
        store.begin(final, into / "file")
        assert store.reuse(final.id, lambda index: None) == len(CONTENT)
        store.close()
        store = DiskStore(tmp_path / "store")
        assert store.mostly_here(early) == store.mostly_here(of_file(Sealer())) == early.id
        store.close()

    def test_the_next_process_gives_it_to_its_final_artifact_or_deletes_it(
        self, tmp_path: Path, final: Manifest, into: Path
    ) -> None:
        store = DiskStore(tmp_path / "store")
        for target, cached in ((into / "file", False), (None, False), (None, True)):
            early = of_file(sealer := Sealer())
            store.begin(early, target, cached=cached)
            fill(store, sealer, early)
        store.begin(of_file(Sealer()), None)
        store.close()
        store = DiskStore(tmp_path / "store")
        assert (len(store.ids()), store.cache.usage().count) == (2, 0)
        for target in (into / "file", None):
            assert store.begin(final, target).complete
            assert store.finish(final.id).read_bytes() == CONTENT
            store.uninstall(final.id)
        assert not store.ids()
        store.close()
        left = [path for name in ("held", "manifests") for path in (store.folder / name).rglob("*")]
        assert ([path.name for path in left], os.listdir(into)) == (["cache"], [])
