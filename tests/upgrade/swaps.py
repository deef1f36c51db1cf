"""Updates that are killed at each step, and their completion, by whichever version of strew runs.

    python swaps.py kill|complete FOLDER same|other

The old version is to be kept, and a user added a file to it. `other`: the store is on another disk.
"""

import errno
import itertools
import os
import sys
from pathlib import Path
from typing import Any

from strew.content.manifest import Manifest
from strew.store.disk import DiskStore

KILLED = 9


def fetch(store: DiskStore, origin: DiskStore, manifest: Manifest, target: Path) -> None:
    for index in store.begin(manifest, target).missing():
        store.put(manifest.id, index, origin.read(manifest.id, index))


def refuse_renames_into_the_store() -> None:
    real = os.rename

    def rename(old: str, new: str, **folders: Any) -> None:
        if str(old).endswith(".kept") and not str(new).endswith((".old", ".kept")):
            raise OSError(errno.EXDEV, os.strerror(errno.EXDEV))
        real(old, new, **folders)

    os.rename = rename


def end_at_step(fatal_step: int) -> None:
    """The steps are the instants before and after each call that changes a name."""
    steps = itertools.count(1)

    def step() -> None:
        if next(steps) == fatal_step:
            os._exit(KILLED)

    def counted(real: Any) -> Any:
        def call(*arguments: Any, **options: Any) -> None:
            step()
            real(*arguments, **options)
            step()

        return call

    for name in ("rename", "link", "unlink"):
        setattr(os, name, counted(getattr(os, name)))


def update(machine: Path, origin: DiskStore, old: Manifest, new: Manifest, step: int) -> None:
    app = machine / "into/app"
    app.parent.mkdir(parents=True)
    store = DiskStore(machine / "store")
    fetch(store, origin, old, app)
    store.finish(old.id)
    store.set_kept(old.id, True)
    (app / "own").write_text("own")
    fetch(store, origin, new, app)
    end_at_step(step)
    store.finish(new.id)
    store.close()


def complete(machine: Path, origin: DiskStore, old: Manifest, new: Manifest) -> None:
    app = machine / "into/app"
    for _ in range(2):  # what the first process finds is done when it ends
        store = DiskStore(machine / "store")
        fetch(store, origin, new, app)
        store.finish(new.id)
        assert store.read(old.id, 0) == b"1", machine
        store.close()
    assert {path.name: path.read_text() for path in app.iterdir()} == {"own": "own", "v": "2"}


def main(verb: str, folder: Path, disk: str) -> None:
    os.fsync = lambda fd: None  # only the process ends, not the machine
    if disk == "other":
        refuse_renames_into_the_store()
    origin = DiskStore(folder / f"origin to {verb}")
    versions = []
    for number in "12":
        (folder / number / "app").mkdir(parents=True, exist_ok=True)
        (folder / number / "app/v").write_text(number)
        versions.append(origin.ingest(folder / number / "app"))
    if verb == "complete":
        for machine in folder.glob("machine *"):
            complete(machine, origin, *versions)
        return
    for step in itertools.count(1):
        if not (pid := os.fork()):
            update(folder / f"machine {step}", origin, *versions, step)
            os._exit(0)
        code = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
        assert code in (0, KILLED), step
        if code == 0:
            return


if __name__ == "__main__":
    main(sys.argv[1], Path(sys.argv[2]), sys.argv[3])
