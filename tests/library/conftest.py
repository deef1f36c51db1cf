"""A fleet of real processes, for a program on its machine or on one without a node."""

import os
import random
from collections.abc import Iterator
from pathlib import Path
from unittest import mock

import pytest

from strew.client.read import reading
from strew.logs import write_with
from tests.support.machines import Fleet
from tests.support.processes import environment

WEIGHTS = random.Random(1).randbytes(6 << 20)


def write_model(folder: Path) -> Path:
    (folder / "sub dir").mkdir(parents=True)
    (folder / "w.bin").write_bytes(WEIGHTS)
    (folder / "empty").touch()
    (folder / "sub dir/a%20#?.txt").write_text("one\ntwo\n")
    (folder / "sub dir/link").symlink_to("../w.bin")
    return folder


@pytest.fixture(scope="module")
def fleet(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Fleet]:
    """`strew serve`, which has `model:1`."""
    with Fleet(tmp_path_factory.mktemp("fleet"), with_key=True) as fleet:
        fleet.push(write_model(fleet.folder / "m"), "model:1")
        yield fleet


@pytest.fixture
def here(fleet: Fleet, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """The empty working folder of a program whose home knows of no node."""
    for name in ("home", "tmp", "here"):
        (tmp_path / name).mkdir()
    monkeypatch.chdir(tmp_path / "here")
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path / "tmp"))
    monkeypatch.setattr(reading, "_memory", type(reading._memory)())
    write_with(None)
    variables = environment(tmp_path / "home", STREW_AT=fleet.at, STREW_FLEET_KEY=fleet.key.text)
    with mock.patch.dict(os.environ, variables, clear=True):
        yield tmp_path / "here"


@pytest.fixture
def far(here: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The same, and no node seems to share its disks."""
    monkeypatch.setattr(reading, "is_local", lambda _: False)
    return here
