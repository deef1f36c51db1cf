"""The copy that a publisher keeps for patches grows by what has changed."""

import random
from contextlib import closing
from functools import partial
from pathlib import Path

import pytest

from strew.client.push.last_push_file import GROWTH_MAX, PushedCopy, whole
from strew.errors import IntegrityError
from strew.store.disk import DiskStore

SIZE_BYTES = 2 << 20


@pytest.mark.slow
def test_each_version_reads_back_and_small_ones_are_appended(tmp_path: Path) -> None:
    rng, path, written = random.Random(1), tmp_path / "copy", []
    content = rng.randbytes(SIZE_BYTES)
    with closing(DiskStore(tmp_path / "store")) as store:
        for number in range(10):
            at = rng.randrange(SIZE_BYTES)
            content = content[:at] + b"new" + content[at:]
            (source := tmp_path / str(number)).write_bytes(content)
            manifest = store.ingest(source)
            read_chunk, update = partial(store.read, manifest.id), None
            if number:
                with path.open("rb") as file:
                    update = PushedCopy(file).update(manifest, read_chunk)
            with path.open("ab" if update else "wb") as file:
                written.append(file.write(b"".join(update or whole(manifest, read_chunk))))
            with path.open("rb") as file:
                copy = PushedCopy(file)
                assert copy.manifest.id == manifest.id and copy.read(0, len(content)) == content
                assert copy.read(at, 3) == b"new"
            assert path.stat().st_size < 1.01 * GROWTH_MAX * len(content)
    assert written[1] < SIZE_BYTES / 8 and max(written[1:]) > SIZE_BYTES


@pytest.mark.parametrize(
    "content", [b"", b"\xff" * 40 + b"\x00strew\x00u", bytes(16) + b"\x00strew\x00u"]
)
def test_another_file_is_no_copy(tmp_path: Path, content: bytes) -> None:
    (tmp_path / "copy").write_bytes(content)
    with (tmp_path / "copy").open("rb") as file, pytest.raises(IntegrityError):
        PushedCopy(file)
