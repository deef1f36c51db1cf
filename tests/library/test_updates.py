"""A program updates one folder with `get`."""

from pathlib import Path

import pytest

import strew
from tests.store.merges import texts, write

pytestmark = pytest.mark.slow


@pytest.mark.guard("lost data")
def test_only_a_version_of_the_same_name_deletes_files(here: Path) -> None:
    target = write(here / "disk/model", {"results": "mine"})
    for step, name in enumerate(("steps:1", "steps:2", "other:1")):
        strew.push(write(here / f"source{step}", {f"weights{step}": name}), name)
        strew.get(name, target)
    assert texts(target) == {"results": "mine", "weights2": "other:1"}
    assert texts(here / "disk/.before-strew") == {"1/model/weights1": "steps:2"}
