"""The table of states: a store makes all its transitions."""

import errno
import os
from contextlib import suppress
from pathlib import Path
from unittest import mock

import pytest

from strew.content.manifest import Manifest
from strew.errors import DiskError, UsageError
from strew.store.chunks.copy import LocalCopy
from strew.store.chunks.states import STATES, CopyState
from strew.store.disk import DiskStore
from strew.store.install import installing
from tests.store.makers import copy_chunks, fetch, noise, overwrite
from tests.support.memory_store import MemoryStore


def test_the_table_has_every_state() -> None:
    assert list(STATES) == list(CopyState)


def test_a_store_makes_all_transitions_of_the_table_and_no_others(
    store: DiskStore,
    origin: MemoryStore,
    manifest: Manifest,
    into: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    made = set()

    def set_attribute(copy: LocalCopy, name: str, value: object) -> None:
        if name == "state" and hasattr(copy, name):
            made.add((copy.state, value))
        object.__setattr__(copy, name, value)

    monkeypatch.setattr(LocalCopy, "__setattr__", set_attribute)
    store.begin(manifest, into / "first")
    missing = mock.patch.object(os, "pwrite", side_effect=OSError(errno.ESTALE, "stale"))
    with missing, suppress(DiskError):
        copy_chunks(origin, store, manifest)
    copy_chunks(origin, store, manifest)
    store.finish(manifest.id)
    file = fetch(store, origin, manifest, into / "second")
    overwrite(file, 0, b"mine")
    store.begin(manifest, file)
    fetch(store, origin, manifest, file)
    assert made == {
        (state, after) for state, rules in STATES.items() for after in rules.transitions.values()
    }


def test_a_file_that_is_placed_but_not_recorded_is_not_overwritten_after_an_edit(
    store: DiskStore, origin: MemoryStore, manifest: Manifest, into: Path
) -> None:
    store.begin(manifest, into / "file")
    copy_chunks(origin, store, manifest)
    failing = mock.patch.object(
        installing, "flush_folder", side_effect=OSError(errno.EIO, "broken")
    )
    with failing, pytest.raises(DiskError):
        store.finish(manifest.id)
    overwrite(into / "file", 0, b"mine")
    os.utime(into / "file", (5, 5))
    assert store.verify(manifest.id) == [0]
    with pytest.raises(UsageError, match="takes no chunks"):
        copy_chunks(origin, store, manifest)
    fetch(store, origin, manifest, into / "file")
    assert (into / "file").read_bytes() == noise(manifest.size_bytes)
    assert (into / "file.before-strew").read_bytes().startswith(b"mine")
