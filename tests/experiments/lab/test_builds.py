"""Other builds of strew in a lab."""

from pathlib import Path

import pytest

from strew.errors import UsageError
from strew_experiments.lab.builds import RUNNING, find_build
from strew_experiments.lab.strew_contender import Strew


def program(folder: Path, help_text: str) -> str:
    path = folder / "strew"
    path.write_text(f"#!/bin/sh\necho '{help_text}'\n")
    path.chmod(0o755)
    return str(path)


def test_another_build_is_named_by_its_path(tmp_path: Path) -> None:
    path = program(tmp_path, "--follow")
    assert find_build(path) == path
    assert Strew().with_build(find_build(path)).name == f"strew@{path}"


def test_this_is_the_running_build() -> None:
    assert find_build("this") == RUNNING
    assert Strew().with_build(RUNNING) == Strew()


def test_other_programs_are_refused(tmp_path: Path) -> None:
    with pytest.raises(UsageError, match="no such program"):
        find_build(str(tmp_path))
    with pytest.raises(UsageError, match="is not strew"):
        find_build(program(tmp_path, "usage: other"))
