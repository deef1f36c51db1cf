"""A process killed at any call that changes the disk, while content arrives in other ways than by
a plain download: the next one reads nothing wrong, ends the work, and leaves no other files."""

import os
import signal
import traceback
from collections.abc import Callable
from itertools import count
from pathlib import Path
from typing import Any

import pytest

from strew.content.manifest import Manifest
from strew.store.chunks.batches import ReaderKey
from strew.store.disk import DiskStore
from strew.store.reuse import borrowing
from tests.store.kills import CALLS
from tests.store.makers import KIB, copy_chunks, fetch, noise, portrait, write_bytes
from tests.support.memory_store import MemoryStore

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("no_flushes", "no_other_processes")]

SAME = noise(200 * KIB)


def is_killed(work: Callable[[], None], fatal_call: int) -> bool:
    """Work in a fork of this process."""
    if pid := os.fork():
        code = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
        assert code in (0, -signal.SIGKILL)
        return code != 0
    calls = count(1)

    def fatal(real: Callable[..., Any]) -> Callable[..., Any]:
        def call(*words: Any, **more: Any) -> Any:
            if next(calls) == fatal_call:
                os.kill(os.getpid(), signal.SIGKILL)
            return real(*words, **more)

        return call

    try:
        for name in CALLS.split():
            setattr(os, name, fatal(getattr(os, name)))
        work()
    except BaseException:
        traceback.print_exc()
        os._exit(1)
    os._exit(0)


def arrive(folder: Path, origin: MemoryStore, new: Manifest, target: Path | None, how: str) -> None:
    store = DiskStore(folder)
    provisional = None
    if how != "borrowed":
        key = ReaderKey()
        early = Manifest.provisional(
            new.root if new.is_tree else new.entries[0], new.entries, key.public
        )
        store.begin(early, target, cached=how == "cached")
        intake = store.open_intake(provisional := early.id, key)
        for index in range(new.chunk_count):
            intake.write(origin.read(new.id, index))
    store.begin(new, target, provisional=provisional, cached=how == "cached")
    store.reuse(new.id, lambda index: None, borrows=True)
    copy_chunks(origin, store, new)
    store.finish(new.id)
    store.pin(new.id)
    store.close()


@pytest.mark.guard("invariant 2")
@pytest.mark.parametrize("step", [7, pytest.param(1, marks=pytest.mark.slow)])
@pytest.mark.parametrize("how", ["installed", "cached", "borrowed"])
def test_a_kill_at_any_call(
    origin: MemoryStore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, how: str, step: int
) -> None:
    monkeypatch.setattr(borrowing, "BORROWED_BYTES_MIN", 0)
    source = tmp_path / "app"
    if how == "installed":
        source.mkdir()
        write_bytes(source / "a", SAME[: 10 * KIB])
    changing = source / "b" if how == "installed" else source
    write_bytes(changing, SAME + b"old")
    old, before = origin.ingest(source), portrait(source)
    write_bytes(changing, SAME + b"new")
    new = origin.ingest(source)
    for fatal_call in count(1, step):
        folder = tmp_path / str(fatal_call)
        (folder / "into").mkdir(parents=True)
        target = folder / "into/app" if how == "installed" else None
        store = DiskStore(folder / "data")
        old_path = fetch(store, origin, old, target)
        store.close()
        if not is_killed(lambda: arrive(folder / "data", origin, new, target, how), fatal_call):  # noqa: B023
            assert fatal_call > 15
            return
        assert portrait(old_path) in (before, portrait(source))
        store = DiskStore(folder / "data")
        store.begin(new, target, cached=how == "cached")
        copy_chunks(origin, store, new)
        store.finish(new.id)
        store.pin(new.id)
        path = store.path_of(new.id)
        assert store.verify(new.id) == []
        assert (store.ids() - {old.id}, store.cache.usage().count) == ({new.id}, 0)
        store.close()
        assert (portrait(path), os.listdir(path.parent)) == (portrait(source), ["app"]), fatal_call
        own = {path for path in (folder / "data/held").rglob("*") if path.is_file()}
        assert own <= {path, old_path}, fatal_call
