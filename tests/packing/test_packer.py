"""The share of its size that each kind of content needs."""

import io
import random
import tracemalloc
import zipfile
from array import array

import pytest
from blake3 import blake3

from strew.content.chunker import params_for
from strew.content.listing import Entry
from strew.content.manifest import Manifest
from strew.errors import NotFoundError
from strew.packing.bases import Base, RecentRanges, key_of
from strew.packing.landmarks import Landmarks
from strew.packing.packer import QUICK, THOROUGH, Earlier, Packer
from strew.packing.records import TRAINED_MAGIC, decode, dictionary_of
from strew.store.chunks.reader import range_reader
from strew.store.ingest.ingest import read_manifest
from strew.store.ingest.scanning import scan
from tests.packing.contents import program, rebuilt, trained, weights

PROGRAM, WEIGHTS = program(1_500_000), weights(600_000)
NOISE = random.Random(1).randbytes(600_000)


def saved(path, content):
    """The manifest of a file, or of a folder if the content is a dict."""
    for name, data in content.items() if isinstance(content, dict) else [("", content)]:
        (path / name).parent.mkdir(parents=True, exist_ok=True)
        (path / name).write_bytes(data)
    return read_manifest(scan(path, None), None)


@pytest.fixture
def share(tmp_path):
    def share(new, old=None, effort=THOROUGH, then=lambda path: None):
        manifest, earlier, known = saved(tmp_path / "new", new), None, set()
        if old is not None:
            before = saved(tmp_path / "old", old)
            base = Base(before, range_reader(before, tmp_path / "old"))
            earlier, known = Earlier.of(manifest, base), set(before.digests())
            then(tmp_path / "old")
        read, packer, total = range_reader(manifest, tmp_path / "new"), Packer(RecentRanges()), 0
        for index in range(manifest.chunk_count):
            if manifest.digest(index) not in known:
                data = bytes(read(manifest.offset(index), manifest.lengths[index]))
                record = packer.pack(data, index, earlier, effort)
                if record:
                    assert decode(record, len(data), lambda r: dictionary_of(base.read(r))) == data
                total += len(record or data)
        return total / manifest.size_bytes

    return share


def test_random_bytes_are_left_alone(share):
    assert share(NOISE) == 1


def test_a_program_is_compressed(share):
    assert share(PROGRAM) < 0.45


@pytest.mark.parametrize("header", [b"", b"odd"])
def test_weights_get_byte_planes(share, header):
    assert share(header + WEIGHTS) < 0.69


@pytest.mark.parametrize("effort", [QUICK, THOROUGH])
def test_the_next_build_is_a_patch(share, effort):
    assert share(rebuilt(PROGRAM), PROGRAM, effort) < 0.01


def test_code_that_has_moved_far_is_found(share):
    moved = rebuilt(PROGRAM[700_000:] + PROGRAM[:700_000])
    assert share(moved, PROGRAM) < 0.03
    assert share(moved, PROGRAM, QUICK) < 0.03


def test_a_base_may_begin_like_a_trained_dictionary(share):
    pieces = [PROGRAM[at : at + 5000] for at in range(0, 600_000, 5000)]
    random.Random(1).shuffle(pieces)
    assert share(b"".join(pieces), TRAINED_MAGIC + PROGRAM[:600_000]) < 0.01


@pytest.mark.slow
@pytest.mark.parametrize("effort", [QUICK, THOROUGH])
@pytest.mark.parametrize("width", [2, 4])
def test_weights_are_found_although_tensors_were_added(share, width, effort):
    old = weights(1_000_000, width=width)
    new = trained(old, 0.01)
    new = b"header!" + new[:400_000] + weights(1000, 3) + new[400_000:] + weights(500, 4)
    assert share(new, old, effort) < 0.03


def zipped(folder, tensors):
    with zipfile.ZipFile(file := io.BytesIO(), "w") as archive:
        for at in range(0, len(tensors), 150_000):
            archive.writestr(zipfile.ZipInfo(f"{folder}/{at}"), tensors[at : at + 150_000])
    return file.getvalue()


def test_a_checkpoint_in_a_zip_is_a_patch(share):
    assert share(zipped("step10", trained(WEIGHTS, 0.01)), zipped("step9", WEIGHTS)) < 0.03


@pytest.mark.slow
def test_shifted_weights_are_found_although_every_value_has_changed(share):
    old, rng = weights(600_000, width=4), random.Random(2)
    new = array("f", (value + rng.gauss(0, 0.0005) for value in array("f", old))).tobytes()
    assert share(b"head." + new + b"end", old) < 0.78 < share(new)


@pytest.mark.slow
@pytest.mark.parametrize("effort", [QUICK, THOROUGH])
def test_files_that_have_changed_names_and_order_are_found(share, effort):
    blobs = [random.Random(seed).randbytes(2_000_000) for seed in range(3)]
    old = dict(zip("abc", blobs, strict=True))
    assert share(dict(zip("zyx", map(rebuilt, blobs), strict=True)), old, effort) < 0.02


def test_new_content_is_seldom_searched_for(share, monkeypatch):
    searches = []
    monkeypatch.setattr(Landmarks, "positions_of", lambda *_: searches.append(1))
    assert share(random.Random(2).randbytes(7_000_000), NOISE) == 1
    assert 0 < len(searches) < 30


@pytest.mark.slow
def test_a_search_in_100_gb_reads_and_keeps_little():
    size_bytes, count, lengths = 100 * 10**9, 25_000, []
    manifest = Manifest.build(
        name="model",
        is_tree=False,
        mode=0o644,
        entries=[Entry("model", "file", 0o644, size_bytes)],
        params=params_for(size_bytes),
        lengths=[size_bytes // count] * count,
        digests=bytes(32 * count),
    )

    def read(offset, length):
        lengths.append(length)
        return blake3().digest(length, seek=offset)

    landmarks, place = Landmarks(Base(manifest, read)), 37_123_456_789
    assert not lengths
    tracemalloc.start()
    landmarks.positions_of(b"something else", 0)
    peak_bytes = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()
    assert peak_bytes < 5 << 20 and sum(lengths) < 1_200_000
    chunks = range(place, place + 64 * 4_000_000, 4_000_000)
    assert any(at in landmarks.positions_of(read(at, 4_000_000), 0) for at in chunks)


@pytest.mark.parametrize(("changed", "most"), [(0.01, 0.014), (0.1, 0.1), (1.0, 0.15)])
def test_a_training_step_is_a_patch(share, changed, most):
    assert share(trained(WEIGHTS, changed), WEIGHTS) < most


@pytest.mark.slow
def test_weights_are_found_behind_a_header_of_another_length(share):
    assert share(b"step 1000" + trained(WEIGHTS, 1.0), b"step 999" + WEIGHTS) < 0.2


@pytest.mark.slow
def test_unrelated_weights_are_only_compressed(share):
    assert share(weights(600_000, seed=2), WEIGHTS) < 0.69


def test_random_bytes_with_edits_are_a_patch(share):
    assert share(rebuilt(NOISE), NOISE) < 0.01


def test_files_are_found_by_their_paths(share):
    old = {"a/gone": program(900_000, 3), "lib": NOISE, "tool": PROGRAM}
    new = {"lib": rebuilt(NOISE), "more": bytes(900_000), "tool": rebuilt(PROGRAM)}
    assert share(new, old, QUICK) < 0.04


def test_a_renamed_file_is_found_between_files_that_stayed(share):
    same = {"a": program(400_000, 3), "z": program(400_000, 4)}
    old = {"0 gone": program(900_000, 5), "lib-1.0": NOISE, **same}
    assert share({"lib-1.1": rebuilt(NOISE), **same}, old, QUICK) < 0.05


@pytest.mark.parametrize("old", [b"", b"tiny", b"12345678"])
def test_a_base_may_be_of_any_size(share, old):
    assert share(PROGRAM[:200_001], old) < 0.45


def test_a_base_that_is_gone_is_an_error(share):
    with pytest.raises(NotFoundError):
        share(rebuilt(PROGRAM), PROGRAM, then=lambda old: old.unlink())


def test_the_key_of_a_base_depends_on_its_content_alone(tmp_path):
    one, renamed = saved(tmp_path / "one", PROGRAM), saved(tmp_path / "renamed", PROGRAM)
    assert one.id != renamed.id
    assert key_of(one) == key_of(renamed) != key_of(saved(tmp_path / "other", PROGRAM + b"x"))


@pytest.mark.slow
@pytest.mark.parametrize("new_bytes", [1_000_000, 3_000_000, 7_000_000])
def test_moved_content_is_found_after_a_long_run_of_new_content(share, new_bytes):
    rng = random.Random(2)
    old = rng.randbytes(4_000_000)
    pieces = (old[at : at + 20_000] for at in range(0, len(old), 20_000))
    new = rng.randbytes(new_bytes) + b"#".join(pieces)
    assert share(new, old) * len(new) < 1.25 * new_bytes
