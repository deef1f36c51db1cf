"""A process killed at any system call of a download: the next one ends it, fetching little again.

The child kills itself with SIGKILL at the n-th call that changes something on disk, so every n is
the same instant in every run. What lay at the target is either the version before, with a log that
a program writes into it, or a person's own: neither the log nor that may be lost at any instant.
"""

import shutil
from collections.abc import Callable
from pathlib import Path

import pytest

from strew.store.disk import DiskStore
from tests.store.kills import check_recovery, fatal_call_at, put_old_version, run_child, seen_at
from tests.store.makers import fetch, portrait, write_file, write_tree
from tests.support.memory_store import MemoryStore

pytestmark = pytest.mark.usefixtures("no_flushes", "no_other_processes")


PARTS = [0.0, 0.1, 0.2, 0.35, 0.5, 0.65, 0.75, 0.85, 0.9]
"""How far the child gets, as parts of all its calls; and then each of the last, where it swaps."""

LAST = list(range(-14, 0))


INSTANTS = [("strew's", instant) for instant in PARTS + LAST] + [
    ("a person's", instant) for instant in LAST
]


@pytest.mark.guard("invariant 2")
@pytest.mark.parametrize(("whose", "instant"), INSTANTS)
def test_a_file(tmp_path: Path, whose: str, instant: float) -> None:
    source = write_file(tmp_path / "source")
    old = write_file(tmp_path / "old", seed=50)
    fatal_call = fatal_call_at(tmp_path, source, old, whose, instant)
    check_recovery(tmp_path, source, old, whose, fatal_call)


@pytest.mark.guard("invariant 2")
@pytest.mark.parametrize(("whose", "instant"), INSTANTS)
def test_a_tree(tmp_path: Path, whose: str, instant: float) -> None:
    source = write_tree(tmp_path / "source", seed=1)
    old = write_tree(tmp_path / "old", seed=500)
    fatal_call = fatal_call_at(tmp_path, source, old, whose, instant)
    check_recovery(tmp_path, source, old, whose, fatal_call)


@pytest.mark.parametrize(("whose", "instant"), INSTANTS[::2])
@pytest.mark.parametrize("write", [write_file, write_tree])
def test_if_the_data_folder_is_lost_too_the_next_version_leaves_nothing_behind(
    tmp_path: Path, whose: str, instant: float, write: Callable[..., Path]
) -> None:
    source, old = write(tmp_path / "source", seed=1), write(tmp_path / "old", seed=500)
    target = tmp_path / "into" / "app"
    fatal_call = fatal_call_at(tmp_path, source, old, whose, instant)
    put_old_version(tmp_path, old, target, whose)
    run_child(tmp_path / "store", source, target, fatal_call)
    shutil.rmtree(tmp_path / "store")
    origin, store = MemoryStore(), DiskStore(tmp_path / "store")
    new = write(tmp_path / "new", seed=900)
    fetch(store, origin, origin.ingest(new, name="app"), target)
    store.close()
    origin.close()
    assert seen_at(target, whose) == portrait(new)
    asides = [path for path in target.parent.iterdir() if path != target]
    if whose == "strew's":
        assert asides == []
    else:
        assert portrait(old) in map(portrait, asides)
        assert all(path.name.startswith("app.before-strew") for path in asides)
