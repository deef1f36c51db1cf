"""Runs of one seed have the same path, and do not disturb each other."""

import multiprocessing
import os
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.fleets import folders

NAME = f"strew-test-{os.getpid()}"


def passes_in_a_fork(work: Callable[[Path], None]) -> bool:
    with folders.folder_for(NAME, 1) as make:
        fork = multiprocessing.get_context("fork").Process(target=lambda: work(make()))
        fork.start()
        fork.join()
    return fork.exitcode == 0


def fill(folder: Path) -> None:
    (folder / "file").touch(exist_ok=False)
    folder.chmod(0o555)
    if os.geteuid():
        with pytest.raises(PermissionError):
            (folder / "other").touch()


@pytest.mark.system
def test_two_runs_of_a_seed_have_the_same_path_at_once() -> None:
    if not folders.has_own_disks():
        pytest.skip("no program may have a mount namespace here")

    def first(folder: Path) -> None:
        assert folder == folders.MEMORY / f"{NAME}-0-1/world"
        fill(folder)
        assert passes_in_a_fork(fill) and (folder / "file").exists()

    assert passes_in_a_fork(first) and not list(folders.MEMORY.glob(f"{NAME}-*"))


def test_without_namespaces_a_run_leaves_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(folders, "has_own_disks", lambda: False)
    assert passes_in_a_fork(fill) and not list(folders.MEMORY.glob(f"{NAME}-*"))
