"""Two versions of a tree, compared by their manifests alone."""

import random
from pathlib import Path

import pytest

from strew.content import comparison, listing
from strew.content.comparison import Comparison
from strew.content.manifest import Manifest
from strew.store.ingest.ingest import SourceStream, read_manifest
from strew.store.ingest.scanning import KeptAttributes, ScannedInput, scan

pytestmark = pytest.mark.slow

KIB = 1024


def content(source: ScannedInput) -> bytes:
    stream, found, buffer = SourceStream(source), bytearray(), memoryview(bytearray(64 * KIB))
    while count := stream.readinto(buffer):
        found += buffer[:count]
    stream.close()
    return bytes(found)


def published(root: Path, kept: KeptAttributes) -> tuple[Manifest, bytes]:
    source = scan(root, None, kept)
    return read_manifest(source, None), content(source)


def change(root: Path, rng: random.Random) -> None:
    """Change, lengthen, delete and add some files."""
    files = sorted(path for path in root.rglob("*") if path.is_file())
    for path in rng.sample(files, 4):
        match rng.randrange(4):
            case 0:
                path.write_bytes(rng.randbytes(path.stat().st_size))
            case 1:
                path.write_bytes(path.read_bytes() + rng.randbytes(rng.randrange(9 * KIB)))
            case 2:
                path.unlink()
            case _:
                path.with_name(path.name + "-new").write_bytes(
                    rng.randbytes(rng.randrange(9 * KIB))
                )


@pytest.mark.parametrize("seed", range(6))
def test_equal_blocks_give_what_their_files_give_one_by_one(
    tmp_path: Path, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(listing, "BLOCK_ENTRIES", 16)
    rng, kept = random.Random(seed), KeptAttributes(times=7)
    for number in range(400):
        (path := tmp_path / f"t/{number % 9}/{number}").parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(rng.randbytes(rng.randrange(9 * KIB) if number % 5 else 0))
    old = published(tmp_path / "t", kept)[0]
    change(tmp_path / "t/6", rng)
    (path := tmp_path / "t/2/2").write_bytes(path.read_bytes()[::-1])
    new = published(tmp_path / "t", kept)[0]
    at_once = Comparison(old, new)
    monkeypatch.setattr(comparison._Content, "is_equal", lambda *range_: False)
    one_by_one = Comparison(old, new)
    assert len(set(old.entries.blocks) & set(new.entries.blocks)) > 10
    assert (at_once.files, at_once.chunks) == (one_by_one.files, one_by_one.chunks)
    assert at_once.files[new.find("2/2")] < 0


@pytest.mark.parametrize(("seed", "formats"), [(0, (1, 1)), (1, (1, 2)), (2, (2, 1)), (3, (2, 2))])
def test_files_and_chunks_that_are_called_unchanged_have_the_same_bytes(
    tmp_path: Path, seed: int, formats: tuple[int, int]
) -> None:
    rng = random.Random(seed)
    for number in range(300):
        path = tmp_path / f"t/{'ab-'[number % 3]}{number % 7}/{number}"
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(rng.randbytes(rng.randrange(200 * KIB if number % 50 == 0 else 9 * KIB)))
    manifests = []
    for version in formats:
        if version == 2:
            (tmp_path / "t/a").write_bytes(b"x")
            (tmp_path / "t/A").write_bytes(b"x")  # differs in case only: for format 2
        else:
            (tmp_path / "t/A").unlink(missing_ok=True)
        manifests.append(published(tmp_path / "t", KeptAttributes()))
        assert manifests[-1][0].format == version
        change(tmp_path / "t", rng)
    (old, old_bytes), (new, new_bytes) = manifests
    compared = Comparison(old, new)
    in_place = bytearray(len(new_bytes))
    for index, known in enumerate(compared.files):
        if not known:
            continue
        entry = new.entries[index]
        assert entry == old.entries[abs(known) - 1]
        offset, old_offset = new.file_offset(index), old.file_offset(abs(known) - 1)
        old_content = old_bytes[old_offset : old_offset + entry.size_bytes]
        assert known < 0 or new_bytes[offset : offset + entry.size_bytes] == old_content
        in_place[offset : offset + entry.size_bytes] = (
            a == b
            for a, b in zip(new_bytes[offset : offset + entry.size_bytes], old_content, strict=True)
        )
    for index in compared.chunks:
        offset = new.offset(index)
        assert all(in_place[offset : offset + new.length(index)])
    assert sum(known > 0 for known in compared.files) > 100
    assert len(compared.chunks) > new.chunk_count // 3
