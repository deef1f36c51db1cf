"""A download that is killed at one of its calls, and the check of its recovery."""

import os
import shutil
import signal
import traceback
from collections.abc import Callable
from pathlib import Path
from typing import Any, TextIO

from strew.store.disk import DiskStore
from strew.store.target import mark, shape, swap
from tests.store.makers import copy_chunks, fetch, portrait
from tests.support.memory_store import MemoryStore

CALLS = (
    "pwrite ftruncate fchmod chmod fsync rename replace mkdir symlink unlink rmdir link setxattr"
)

REFETCHED_MAX = 1
"""Chunks: only the one in flight. A node, with several in flight, promises 8."""

_call_counts: dict[tuple[str, bool, str], int] = {}
"""Of undisturbed runs, by their inputs."""


def run_child(folder: Path, source: Path, target: Path, fatal_call: int) -> tuple[int, list[str]]:
    """Download in a fork of this process; its exit code, and its output."""
    out, out_end = os.pipe()
    pid = os.fork()
    if not pid:
        code = 1
        try:
            with os.fdopen(out_end, "w") as output:
                download(folder, source, target, fatal_call, output)
            code = 0
        except BaseException:
            traceback.print_exc()
        finally:
            os._exit(code)
    os.close(out_end)
    with os.fdopen(out) as output:
        lines = output.read().split("\n")
    return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]), lines


def download(folder: Path, source: Path, target: Path, fatal_call: int, output: TextIO) -> None:
    """Print each chunk that is stored, and at last the number of calls that change something."""
    calls = 0

    def fatal(real: Callable[..., Any]) -> Callable[..., Any]:
        def call(*words: Any, **more: Any) -> Any:
            nonlocal calls
            calls += 1
            if calls == fatal_call:
                os.kill(os.getpid(), signal.SIGKILL)
            return real(*words, **more)

        return call

    # A mark whose writing was slow is written again, which would change the number of calls.
    mark._AHEAD_NS = mark._AHEAD_NS[-1:]
    origin, store = MemoryStore(), DiskStore(folder)
    manifest = origin.ingest(source, name="app")
    for module, name in [(swap, "exchange_at_once"), (shape, "sync_file_system")]:
        setattr(module, name, fatal(getattr(module, name)))
    for name in CALLS.split():
        setattr(os, name, fatal(getattr(os, name)))
    store.begin(manifest, target)
    store.reuse(manifest.id, lambda index: None)
    for index in store.bitfield(manifest.id).missing():
        store.put(manifest.id, index, origin.read(manifest.id, index))
        print(index, file=output, flush=True)
    store.finish(manifest.id, leaves_replaced=True)
    for replaced in store.replaced():
        store.uninstall(replaced.artifact)
    print("calls", calls, file=output, flush=True)


def put_old_version(tmp_path: Path, old: Path, target: Path, whose: str) -> None:
    """Have the old content at the target, put there by a person or by strew."""
    target.parent.mkdir(parents=True)
    if whose == "a person's":
        shutil.copytree(old, target, symlinks=True) if old.is_dir() else shutil.copy(old, target)
        return
    origin, store = MemoryStore(), DiskStore(tmp_path / "store")
    fetch(store, origin, origin.ingest(old, name="app"), target)
    store.close()
    origin.close()
    if old.is_dir():
        (target / "log").write_text("three lines")


def seen_at(target: Path, whose: str) -> dict[str, tuple[int, bytes]] | None:
    """What is visible; the log that was added must be, at any instant."""
    if not target.exists():
        return None
    seen = portrait(target)
    if whose == "strew's" and target.is_dir():
        assert seen.pop("log")[1] == b"three lines"
    return seen


def check_recovery(tmp_path: Path, source: Path, old: Path, whose: str, fatal_call: int) -> None:
    target = tmp_path / "into" / "app"
    put_old_version(tmp_path, old, target, whose)
    code, lines = run_child(tmp_path / "store", source, target, fatal_call)
    assert code == -signal.SIGKILL, lines
    stored_before_kill = sum(line.isdigit() for line in lines)
    seen = seen_at(target, whose)
    assert seen in (portrait(old), portrait(source)), "half of something is visible"

    origin, store = MemoryStore(), DiskStore(tmp_path / "store")
    manifest = origin.ingest(source, name="app")
    store.begin(manifest, target)
    store.reuse(manifest.id, lambda index: None)
    fetched = copy_chunks(origin, store, manifest)
    assert stored_before_kill + fetched <= manifest.chunk_count + REFETCHED_MAX
    store.finish(manifest.id)
    assert seen_at(target, whose) == portrait(source)
    assert len(store.artifacts()) == 1
    store.close()
    origin.close()
    if whose == "strew's":
        assert os.listdir(target.parent) == ["app"]
    else:
        assert sorted(os.listdir(target.parent)) == ["app", "app.before-strew"]
        assert portrait(target.parent / "app.before-strew") == portrait(old)


def fatal_call_at(tmp_path: Path, source: Path, old: Path, whose: str, instant: float) -> int:
    """Choose one of the calls of an undisturbed run."""
    inputs = (source.name, source.is_dir(), whose)
    if inputs not in _call_counts:
        target = tmp_path / "undisturbed" / "app"
        put_old_version(tmp_path / "undisturbed", old, target, whose)
        code, lines = run_child(tmp_path / "undisturbed" / "store", source, target, 0)
        assert code == 0, lines
        _call_counts[inputs] = int(lines[-2].split()[1])
    calls = _call_counts[inputs]
    return calls + 1 + int(instant) if instant < 0 else 1 + int(instant * calls)
