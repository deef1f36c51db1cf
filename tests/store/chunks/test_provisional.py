"""Provisional artifacts: batches of digests, the reader's intake, and the conversion."""

import errno
import io
import os
import random
from collections.abc import Iterator
from pathlib import Path

import pytest

from strew.content import manifest as manifest_module
from strew.content.chunker import cut, params_for
from strew.content.digest import digest_of
from strew.content.growing import Batch, Cut
from strew.content.listing import Entry
from strew.content.manifest import Manifest
from strew.errors import (
    DiskError,
    InputChangedError,
    IntegrityError,
    NotFoundError,
    ProtocolError,
    UsageError,
)
from strew.store.chunks import intake as intake_module
from strew.store.chunks.batches import Batching, ReaderKey, accept_batches
from strew.store.disk import DiskStore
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


def of_file(key: ReaderKey, size_bytes: int = len(CONTENT)) -> Manifest:
    return Manifest.provisional(Entry("file", "file", 0o644, size_bytes), (), key.public)


def of_tree(key: ReaderKey, pushed: Manifest, tree: Path) -> tuple[Manifest, bytes]:
    entries = random.Random(1).sample(list(pushed.entries), len(pushed.entries))
    early = Manifest.provisional(pushed.root, entries, key.public)
    files = (entry.path for entry in early.entries if entry.kind == "file")
    return early, b"".join((tree / path).read_bytes() for path in files)


def read_all(store: DiskStore, early: Manifest, key: ReaderKey, content: bytes) -> Manifest:
    store.begin(early, None)
    intake = store.open_intake(early.id, key)
    assert intake.write(content) == list(range(early.chunk_count))
    return intake.finish()


def sent(store: DiskStore, manifest: Manifest, index: int) -> bytes:
    with store.reader(manifest.id, index) as chunk:
        return b"".join(os.pread(fd, length, offset) for fd, offset, length in chunk.spans)


def cuts_of(content: bytes) -> list[Cut]:
    pieces = cut(io.BytesIO(content), params_for(len(content)))
    return [Cut(len(piece), digest_of(piece)) for _, piece in pieces]


def signed(key: ReaderKey, early: Manifest, content: bytes = CONTENT) -> list[bytes]:
    """The batches that a reader on another machine makes."""
    there = Manifest.parse(early.raw)
    batching = Batching(there, key)
    return there.growing.batches_of(
        batching.sign([*filter(None, map(batching.add, cuts_of(content)))])
    )


def data_of(early: Manifest, index: int, content: bytes = CONTENT) -> bytes:
    return content[early.offset(index) : early.offset(index + 1)]


def fill(
    store: DiskStore, key: ReaderKey, early: Manifest, content: bytes = CONTENT, without=range(0)
) -> None:
    assert accept_batches(early, signed(key, early, content), ())
    for index in range(early.chunk_count):
        if index not in without:
            store.put(early.id, index, data_of(early, index, content))


def put(store: DiskStore, early: Manifest, index: int, payload: bytes, slice_bytes: int) -> bool:
    if not slice_bytes:
        return store.put(early.id, index, payload)
    writer = store.open_writer(early.id, index)
    for start in range(0, len(payload), slice_bytes):
        writer.write(payload[start : start + slice_bytes])
    return writer.commit()


class TestManifest:
    def test_it_is_small_and_parsed_as_any_other(self) -> None:
        key = ReaderKey()
        early = Manifest.parse(of_file(key, 100 << 30).raw)
        assert (early.reader_key, early.chunk_count) == (key.public, (100 << 30) // (6 << 20))
        assert len(early.raw) < 300
        with pytest.raises(UsageError, match="still being read"):
            early.digest(0)

    def test_missing_folders_are_added_and_bad_paths_refused(self) -> None:
        root, key = Entry("tree", "dir", 0o755), ReaderKey().public
        early = Manifest.provisional(root, [Entry("a/b/c", "file", 0o644, 3)], key)
        assert [entry.path for entry in early.entries] == ["a", "a/b", "a/b/c"]
        for paths in (["../x"], ["/x"], ["x", "x"], ["x", "x/y"], ["a//b"], [""]):
            with pytest.raises(UsageError, match="cannot send"):
                Manifest.provisional(root, [Entry(path, "file", 0o644, 3) for path in paths], key)

    def test_damaged_bytes_are_refused_or_another_manifest(self) -> None:
        raw = of_file(ReaderKey()).raw
        for position in range(len(raw)):
            with pytest.raises(IntegrityError):
                Manifest.parse(raw[:position])
            for value in (0, 0x7F, 0xCF, 0xFF):
                try:
                    other = Manifest.parse(raw[:position] + bytes((value,)) + raw[position + 1 :])
                except IntegrityError:
                    continue
                assert sum(other.lengths) == other.size_bytes


class TestBatches:
    @pytest.mark.parametrize("seed", range(20))
    def test_any_cuts_fill_all_chunks_in_any_order(self, seed: int) -> None:
        rng, key, params = random.Random(seed), ReaderKey(), params_for(0)
        kinds = [params.min_bytes], [params.max_bytes], range(params.min_bytes, params.max_bytes)
        lengths = [*rng.choices(kinds[seed % 3], k=rng.randrange(200)), rng.randrange(1, 99999)]
        cuts = [Cut(min(length, params.max_bytes), rng.randbytes(32)) for length in lengths]
        early = of_file(key, sum(each.length_bytes for each in cuts))
        batching, here = Batching(early, key), Manifest.parse(early.raw)
        for chunk in filter(None, map(batching.add, cuts)):
            batching.sign([chunk])
        batches = early.growing.batches_of(range(early.chunk_count))
        for batch in rng.sample(batches, len(batches)):
            assert accept_batches(here, [batch], ())
            assert min(here.lengths) > 0 and sum(here.lengths) == here.size_bytes
        assert [one for index in range(here.chunk_count) for one in here.cuts(index)] == cuts
        assert here.lengths == early.lengths and max(here.lengths) < 2 * params.max_bytes

    @pytest.mark.guard("invariant 1")
    @pytest.mark.parametrize("slice_bytes", [0, 1000, CHUNK + 50])
    def test_a_chunk_is_verified_by_all_its_cuts(self, store: DiskStore, slice_bytes: int) -> None:
        early = of_file(key := ReaderKey())
        store.begin(early, None)
        with pytest.raises(IntegrityError):  # its batch has not come
            put(store, early, 0, data_of(early, 0), slice_bytes)
        accept_batches(early, signed(key, early), ())
        index = next(index for index in range(early.chunk_count) if len(early.cuts(index)) > 1)
        good = data_of(early, index)
        first, last = bytes((good[0] ^ 1,)) + good[1:], good[:-1] + bytes((good[-1] ^ 1,))
        for payload in (
            first,
            last,
            good[:-1],
            good + b"x",
            good[: early.cuts(index)[0].length_bytes],
        ):
            with pytest.raises(IntegrityError):
                put(store, early, index, payload, slice_bytes)
        assert not store.bitfield(early.id)
        assert put(store, early, index, good, slice_bytes)
        assert sent(store, early, index) == store.read(early.id, index) == good
        assert store.recheck(early.id, index)

    def test_a_changed_batch_is_refused(self) -> None:
        early = of_file(key := ReaderKey())
        (good,) = signed(key, early)
        wrong = [
            good[:at] + bytes((good[at] ^ 1,)) + good[at + 1 :] for at in range(0, len(good), 7)
        ]
        cuts = (Cut(CHUNK * 2, bytes(32)),)
        misplaced = [Batch(0, 1, (cuts,)), Batch(1, 0, (cuts,)), Batch(99, 0, (cuts,))]
        wrong += [key.sign(early, batch) for batch in misplaced]
        wrong += [b"", good[:100], *signed(key, of_file(key, len(CONTENT) - 1), CONTENT[:-1])]
        for batch in wrong:
            with pytest.raises(ProtocolError):
                accept_batches(early, [batch], ())
        assert not any(map(early.cuts, range(early.chunk_count)))

    def test_another_reader_counts_once_accepted_and_if_it_agrees(self) -> None:
        early, second = of_file(ReaderKey()), ReaderKey()
        assert not accept_batches(early, signed(second, early), ())
        assert not early.cuts(0)
        assert accept_batches(early, signed(second, early), {second.public})
        before = early.lengths[:], early.cuts(0)
        for other in (noise(len(CONTENT), seed=2), b"other" + CONTENT[5:]):
            assert not accept_batches(early, signed(second, early, other), {second.public})
        assert (early.lengths, early.cuts(0)) == before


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
        early = of_file(key := ReaderKey(), len(content))
        store.begin(early, None)
        intake, ready = store.open_intake(early.id, key), []
        for start in range(0, len(content), piece_bytes):
            ready += intake.write(content[start : start + piece_bytes])
            assert len(ready) >= intake.offset_bytes // early.params.max_bytes - 2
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
        early, content = of_tree(key := ReaderKey(), pushed, tree)
        assert early.format == (1 if name == "plain" else 2)
        assert read_all(store, early, key, content).id == pushed.id
        assert store.begin(pushed, None, provisional=early.id).complete
        assert portrait(store.finish(pushed.id)) == portrait(tree)

    def test_longer_chunks_lead_to_the_same_artifact(
        self, store: DiskStore, reader: DiskStore, origin: DiskStore, tmp_path: Path
    ) -> None:
        pushed = origin.ingest(write_bytes(tmp_path / "file", CONTENT))
        key = ReaderKey()
        early = Manifest.provisional(
            pushed.entries[0], (), key.public, lambda size_bytes: 4 * CHUNK
        )
        assert early.length(0) == 6 * CHUNK and early.has_files_of(pushed)
        assert read_all(reader, early, key, CONTENT).id == pushed.id
        store.begin(early := Manifest.parse(early.raw), None)
        fill(store, key, early)
        assert store.begin(pushed, None, provisional=early.id).complete
        assert store.finish(pushed.id).read_bytes() == CONTENT

    def test_no_byte_is_hashed_twice(
        self, store: DiskStore, reader: DiskStore, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        hashed = []
        for module in (intake_module, manifest_module):
            monkeypatch.setattr(
                module, "digest_of", lambda d: hashed.append(len(d)) or digest_of(d)
            )
        early = of_file(key := ReaderKey())
        final = read_all(reader, early, key, CONTENT)
        assert reader.begin(final, None, provisional=early.id).complete
        assert sum(hashed) == len(CONTENT)
        store.begin(early := Manifest.parse(early.raw), None)
        fill(store, key, early)
        assert store.begin(final, None, provisional=early.id).complete
        assert store.finish(final.id).read_bytes() == CONTENT
        assert sum(hashed) == 2 * len(CONTENT)

    def test_only_chunks_with_the_digests_of_the_final_manifest_count(
        self, store: DiskStore, origin: MemoryStore, tmp_path: Path
    ) -> None:
        changed = b"other" + CONTENT[5:]
        write_bytes(tmp_path / "file", changed).chmod(0o644)
        other = origin.ingest(tmp_path / "file")
        early = of_file(key := ReaderKey())
        assert read_all(store, early, key, CONTENT).id != other.id
        assert list(store.begin(other, None, provisional=early.id).missing()) == [0]
        assert fetch(store, origin, other, None).read_bytes() == changed

    def test_a_source_of_another_size_or_content_is_refused(self, store: DiskStore) -> None:
        early = of_file(first := ReaderKey())
        store.begin(early, None)
        fill(store, first, early, without=range(2))
        with pytest.raises(InputChangedError, match="more than"):
            store.open_intake(early.id, first).write(CONTENT + b"x")
        with pytest.raises(InputChangedError, match="ended after 0"):
            store.open_intake(early.id, first).finish()
        with pytest.raises(InputChangedError, match="another reader"):
            store.open_intake(early.id, ReaderKey()).write(noise(len(CONTENT), seed=2))

    def test_an_update_is_complete_without_its_holes(
        self, store: DiskStore, reader: DiskStore, origin: MemoryStore, tmp_path: Path, into: Path
    ) -> None:
        old = origin.ingest(write_bytes(tmp_path / "file", CONTENT))
        fetch(store, origin, old, into / "file")
        content = CONTENT[: 500 * KIB] + b"inserted" + CONTENT[500 * KIB :]
        early = of_file(key := ReaderKey(), len(content))
        reader.begin(early, None)
        store.begin(early, into / "file")
        intake = reader.open_intake(early.id, key, old)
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
        early = of_file(key := ReaderKey())
        store.begin(early, into / "file")
        fill(store, key, early)
        with pytest.raises(UsageError, match="provisional"):
            store.finish(early.id)
        store.ingest(tmp_path / "file")
        other = of_file(ReaderKey())
        store.begin(other, None)
        assert store.reuse(other.id, lambda index: None) == 0

    @pytest.mark.parametrize(
        "places", ["target target", "store target", "target store", "cache cache"]
    )
    def test_the_files_are_taken_over_with_any_chunks(
        self, store: DiskStore, origin: MemoryStore, final: Manifest, into: Path, places: str
    ) -> None:
        first, second = (into / "file" if place == "target" else None for place in places.split())
        early = of_file(key := ReaderKey())
        store.begin(early, first, cached="cache" in places)
        fill(store, key, early, without=range(5, 7))
        inode = os.stat(parts.part_path(str(store.find(early.id).path), early.id)).st_ino
        have = store.begin(final, second, provisional=early.id, cached="cache" in places)
        assert list(have.missing()) == list(
            final.chunks_of(early.offset(5), early.run_bytes(range(5, 7)))
        )
        assert store.find(early.id) is None
        copy_chunks(origin, store, final)
        path = store.finish(final.id)
        assert (path.read_bytes(), path.stat().st_ino) == (CONTENT, inode)
        assert os.listdir(path.parent) == [path.name]
        assert os.listdir(into) == (["file"] if second else [])

    def test_a_download_that_was_begun_gets_copies(
        self, store: DiskStore, final: Manifest, into: Path
    ) -> None:
        early = of_file(key := ReaderKey())
        store.begin(final, into / "file")
        store.begin(early, None)
        fill(store, key, early)
        assert store.begin(final, into / "file", provisional=early.id).complete
        assert store.finish(final.id).read_bytes() == CONTENT
        assert store.ids() == {final.id}

    def test_other_files_are_deleted_and_unknown_ones_ignored(
        self, store: DiskStore, final: Manifest, into: Path
    ) -> None:
        early = of_file(key := ReaderKey(), 3 * CHUNK)
        store.begin(early, into / "file")
        fill(store, key, early, noise(3 * CHUNK, seed=2))
        for _ in range(2):
            assert not store.begin(final, into / "file", provisional=early.id)
            assert (store.ids(), len(os.listdir(into))) == ({final.id}, 2)

    def test_its_last_count_has_all_chunks_that_were_written(self, store: DiskStore) -> None:
        early = of_file(key := ReaderKey())
        store.begin(early, None)
        fill(store, key, early, without=range(2))
        assert store.freeze(early.id) == len(CONTENT) - early.offset(2)
        with pytest.raises(NotFoundError):
            store.put(early.id, 0, data_of(early, 0))

    def test_a_late_writer_cannot_reach_the_files(self, store: DiskStore, final: Manifest) -> None:
        early = of_file(key := ReaderKey())
        store.begin(early, None)
        fill(store, key, early, without=range(1))
        writer = store.open_writer(early.id, 0)
        store.begin(final, None, provisional=early.id)
        with pytest.raises(NotFoundError):
            writer.write(bytes(100))

    def test_a_program_reads_on_and_learns_of_a_contradiction(
        self, store: DiskStore, origin: MemoryStore, final: Manifest
    ) -> None:
        honest, other = of_file(first := ReaderKey()), of_file(second := ReaderKey())
        store.begin(honest, None)
        store.begin(other, None)
        fill(store, first, honest, without=range(3, 4))
        fill(store, second, other, noise(len(CONTENT), seed=2), without=range(1, 99))
        gap = honest.offset(3)
        assert store.read_range(honest.id, 10, 1 << 20) == CONTENT[10:gap]
        assert store.read_range(honest.id, gap, 100) == b""
        for early in (honest, other):
            store.begin(final, None, provisional=early.id)
        with pytest.raises(UsageError, match="not complete"):
            store.confirm(honest.id)
        copy_chunks(origin, store, final)
        store.finish(final.id)
        assert store.read_range(honest.id, gap, 1 << 20) == CONTENT[gap:]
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
        early, content = of_tree(key := ReaderKey(), origin.ingest(tree), tree)
        final = read_all(reader, early, key, content)
        store.begin(early, into / "tree")
        for index in range(2, early.chunk_count):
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
            early, content = of_tree(key := ReaderKey(), origin.ingest(tree), tree)
            final = read_all(store, early, key, content)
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
        early, content = of_tree(key := ReaderKey(), origin.ingest(tree), tree)
        store.begin(early, into / "model")
        fill(store, key, early, content, without=range(8, 99))
        if not is_running:
            store.set_aside(early.id)
        (tree / "README").write_bytes(readme) if readme else (tree / "README").unlink()
        final = origin.ingest(tree)
        assert store.mostly_here(of_tree(ReaderKey(), final, tree)[0]) == early.id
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
        early, content = of_tree(key := ReaderKey(), origin.ingest(tree), tree)
        store.begin(early, None)
        fill(store, key, early, content, without=range(3, 99))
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

        early = of_file(key := ReaderKey())
        store.begin(early, into / "file")
        fill(store, key, early)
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
        store, early = DiskStore(tmp_path / "store"), of_file(key := ReaderKey())
        store.begin(early, into / "early")
        fill(store, key, early)
        assert store.mostly_here(early) is None
        store.begin(final, into / "file")
        assert store.reuse(final.id, lambda index: None) == len(CONTENT)
        store.close()
        store = DiskStore(tmp_path / "store")
        assert store.mostly_here(early) == store.mostly_here(of_file(ReaderKey())) == early.id
        store.close()

    def test_the_next_process_gives_it_to_its_final_artifact_or_deletes_it(
        self, tmp_path: Path, final: Manifest, into: Path
    ) -> None:
        store = DiskStore(tmp_path / "store")
        for target, cached in ((into / "file", False), (None, False), (None, True)):
            early = of_file(key := ReaderKey())
            store.begin(early, target, cached=cached)
            fill(store, key, early)
        store.begin(of_file(ReaderKey()), None)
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
