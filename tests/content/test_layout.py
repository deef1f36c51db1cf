"""What two manifests say about the files that their versions have in common."""

import os
import random

import pytest

from strew.content.layout import Layout, doubtful_ranges
from strew.store.ingest.ingest import read_manifest
from strew.store.ingest.scanning import KeptAttributes, scan


def version(folder, *, times=False):
    manifest = read_manifest(scan(folder, None, KeptAttributes(times=times)), None)
    return (manifest, Layout(manifest.entries)), {p.name: p.read_bytes() for p in folder.iterdir()}


@pytest.mark.parametrize("seed", range(6))
def test_files_are_equal_outside_of_their_doubtful_ranges(tmp_path, seed):
    rng = random.Random(seed)
    old, before = version(tmp_path)
    for count in (30, 1, 1, 3, 6):
        for _ in range(count):
            path = tmp_path / str(rng.randrange(25))
            if path.exists() and rng.random() < 0.6:
                with path.open("r+b") as file:
                    os.pwrite(file.fileno(), b"edit", rng.randrange(path.stat().st_size + 1))
            else:
                size_bytes = path.write_bytes(rng.randbytes(rng.choice((0, 50, 9000, 300_000))))
                os.truncate(path, size_bytes + rng.choice((0, 0, 0, 200_000)))
        (tmp_path / str(rng.randrange(50))).unlink(missing_ok=True)
        new, after = version(tmp_path, times=rng.random() < 0.5)
        doubts = doubtful_ranges(*old, *new)
        for index, entry in enumerate(new[0].entries):
            if (ranges := doubts.get(index, ())) is not None:
                mended = bytearray(before[entry.path])
                for start, length in ranges:
                    mended[start : start + length] = after[entry.path][start : start + length]
                assert mended == after[entry.path]
        old, before = new, after


def test_only_the_beginning_of_a_large_file_after_a_changed_one_is_in_doubt(tmp_path):
    (tmp_path / "config").write_text("1")
    (tmp_path / "weights").write_bytes(random.Random(0).randbytes(3 << 20))
    old, _ = version(tmp_path)
    (tmp_path / "config").write_text("longer")
    doubts = doubtful_ranges(*old, *version(tmp_path)[0])
    assert doubts[0] is None and 0 < sum(length for _, length in doubts[1]) < 1 << 19
