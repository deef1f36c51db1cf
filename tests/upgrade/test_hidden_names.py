"""What the released version left beside targets with long names, it cut within letters."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from strew.store.disk import DiskStore

pytestmark = pytest.mark.slow

FIRST_LIFE = """
import os, sys
from pathlib import Path
from strew.store.disk import DiskStore
folder, name = Path(sys.argv[1]), sys.argv[2]
origin, node = DiskStore(folder / "origin"), DiskStore(folder / "node")
for number in (1, 2):
    manifest = origin.ingest(folder / str(number), name=name)
    missing = list(node.begin(manifest, folder / "into" / name).missing())
    for index in missing if number == 1 else missing[:3]:
        node.put(manifest.id, index, origin.read(manifest.id, index))
    if number == 1:
        node.finish(manifest.id)
os._exit(0)
"""


def make(path: Path, files: int, seed: int) -> None:
    if not files:
        path.write_bytes(bytes([seed]) + os.urandom(600_000))
        return
    path.mkdir()
    for number in range(files):
        (path / str(number)).write_bytes(os.urandom(6000))


@pytest.mark.parametrize("files", [0, 100])
def test_an_interrupted_update_goes_on(tmp_path: Path, old: tuple[str, ...], files: int) -> None:
    name = "x" + "\u8aac\u660e" * 41
    for number in (1, 2):
        make(tmp_path / str(number), files, number)
    into = tmp_path / "into"
    into.mkdir()
    words = [*old, sys.executable, "-c", FIRST_LIFE, str(tmp_path), name]
    subprocess.run(words, check=True, timeout=60)
    left = [entry for entry in os.listdir(into) if entry.startswith(".strew-")]
    assert len(left) == 2 and all("\udce8" in entry or "\udce6" in entry for entry in left), left

    origin = DiskStore(tmp_path / "origin")
    node = DiskStore(tmp_path / "node")
    manifest = origin.ingest(tmp_path / "2", name=name)
    have = node.begin(manifest, into / name)
    assert have.count == 3
    for index in list(have.missing()):
        node.put(manifest.id, index, origin.read(manifest.id, index))
    node.finish(manifest.id)
    node.close()
    origin.close()
    assert os.listdir(into) == [name]
