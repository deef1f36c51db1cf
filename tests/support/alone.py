"""A program that shares a folder on a machine without a fleet."""

import os
from collections.abc import Iterator
from pathlib import Path
from unittest import mock

import pytest

from tests.library.conftest import write_model
from tests.support.processes import environment

LOCAL = "127.0.0.1"


@pytest.fixture(autouse=True)
def alone(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """A program with the folder `m`, on a machine without a fleet. It leaves no temporary file."""
    write_model(tmp_path / "m")
    (tmp_path / "tmp").mkdir()
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path / "tmp"))
    with mock.patch.dict(os.environ, environment(tmp_path / "home"), clear=True):
        yield
    assert not os.listdir(tmp_path / "tmp")
