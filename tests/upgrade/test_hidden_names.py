"""0.1.0 cut the long names of targets within letters, for the files that it left beside them.

In `hidden-names.tar.xz` it was killed with three chunks of the update to `2`, of a file and a tree.
"""

import os
from contextlib import closing
from pathlib import Path

import pytest

from strew.store.disk import DiskStore
from tests.upgrade.archives import restore

pytestmark = pytest.mark.slow

NAME = "x" + "\u8aac\u660e" * 41


@pytest.mark.guard("released data")
@pytest.mark.parametrize("kind", ["file", "tree"])
def test_an_interrupted_update_goes_on(tmp_path: Path, kind: str) -> None:
    restore("hidden-names", tmp_path)
    folder = tmp_path / kind
    into = folder / "into"
    assert sum("\udce6" in name for name in os.listdir(into)) == 2
    with (
        closing(DiskStore(folder / "origin")) as origin,
        closing(DiskStore(folder / "node")) as node,
    ):
        assert not any("\udce6" in name for name in os.listdir(into))
        manifest = origin.ingest(folder / "2", name=NAME)
        have = node.begin(manifest, into / NAME)
        assert have.count == 3
        for index in list(have.missing()):
            node.put(manifest.id, index, origin.read(manifest.id, index))
        node.finish(manifest.id)
    assert os.listdir(into) == [NAME]
