"""The share of its size that each kind of content needs."""

import random

import pytest

from strew.errors import NotFoundError
from strew.packing.bases import Base, RecentRanges, key_of
from strew.packing.packer import QUICK, THOROUGH, Earlier, Packer
from strew.packing.records import decode, dictionary_of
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


def test_code_that_has_moved_far_needs_the_thorough_effort(share):
    moved = rebuilt(PROGRAM[700_000:] + PROGRAM[:700_000])
    assert share(moved, PROGRAM) < 0.03
    assert share(moved, PROGRAM, QUICK) > 0.2


@pytest.mark.parametrize(("changed", "most"), [(0.01, 0.014), (0.1, 0.1), (1.0, 0.15)])
def test_a_training_step_is_a_patch(share, changed, most):
    assert share(trained(WEIGHTS, changed), WEIGHTS) < most


def test_weights_are_found_behind_a_header_of_another_length(share):
    assert share(b"step 1000" + trained(WEIGHTS, 1.0), b"step 999" + WEIGHTS) < 0.2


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
