"""What each operation does after each edit of a user. The results are in `edit_table.txt`.

A result lists how the output folder differs from what the operation would leave without an edit:
`+PATH` is there in addition, `~PATH` is not as published, `-PATH` is missing. Each is followed by
whose content it has. After a deliberate change, this writes the table again:

    .venv/bin/python -m tests.store.test_edit_table
"""

import contextlib
import os
import re
import shutil
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from strew.content.manifest import Manifest
from strew.errors import NotFoundError
from strew.store.disk import DiskStore
from strew.store.target.mark import ATTRIBUTE
from tests.store.makers import KIB, fetch, noise, overwrite
from tests.store.merges import after_a_tick
from tests.support.rot import hide_write

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("no_flushes", "no_other_processes")]

TABLE = Path(__file__).with_name("edit_table.txt")

MINE = b"mine"
LATER_NS = 4_000_000_000 * 10**9
"""The time of all edits: the clock of a file system may not have moved since the installation."""

Edit = Callable[[Path], object]


def write(path: Path, offset_bytes: int) -> None:
    overwrite(path, offset_bytes, MINE)
    touch(path)


def touch(path: Path) -> None:
    os.utime(path, ns=(LATER_NS, LATER_NS))


def replace(path: Path) -> None:
    """As editors do."""
    path.with_name("temporary").write_bytes(MINE)
    path.with_name("temporary").rename(path)


def without_trace(damage: Edit) -> Edit:
    """As disks do: the time stays."""

    def edit(path: Path) -> None:
        status = path.stat()
        damage(path)
        hide_write(path, status)

    return edit


def chmod(path: Path) -> None:
    path.chmod(0o600)
    after_a_tick(path)


def unnoticed(path: Path) -> None:
    """As a program does that sets the time back."""
    status = path.stat()
    overwrite(path, 0, MINE)
    os.utime(path, ns=(status.st_atime_ns, status.st_mtime_ns))
    after_a_tick(path)


def link_instead(path: Path) -> None:
    path.unlink()
    path.symlink_to("mine/missing")


def add_folder(path: Path) -> None:
    path.unlink(missing_ok=True)
    path.mkdir()
    (path / "own").write_bytes(MINE)


def unmark_and_write(path: Path) -> None:
    """Version 0.1.0 left no marks."""
    os.removexattr(path if path.name == "app" else path.parent, ATTRIBUTE)
    write(path, 0)


ACTIONS: dict[str, Edit] = {
    "nothing": lambda path: None,
    "found": lambda path: None,  # a user put the published content there
    "touch": touch,
    "chmod": chmod,
    "overwrite": lambda path: write(path, 0),
    "append": lambda path: write(path, path.stat().st_size),
    "replace": replace,
    "delete": Path.unlink,
    "rot": without_trace(lambda path: overwrite(path, 0, b"rot")),
    "unnoticed": unnoticed,
    "cut off": without_trace(lambda path: os.truncate(path, 10)),
    "link instead": link_instead,
    "folder instead": add_folder,
    "unmarked overwrite": unmark_and_write,
}
ADDITIONS: dict[str, Edit] = {
    "add file": lambda path: path.write_bytes(MINE),
    "add folder": add_folder,
    "add empty folder": Path.mkdir,
    "add hard link": lambda path: path.hardlink_to(path.with_name("same")),
}

EDITS = [
    *((action, path) for path in ("app", "app/same") for action in ACTIONS),
    *((action, "app/sub/changed") for action in ("touch", "overwrite", "unnoticed", "cut off")),
    *((action, "app/sub/hard") for action in ("overwrite", "replace")),
    *((action, "app/link") for action in ("link instead", "replace")),
    *((action, "app/own") for action in ADDITIONS),
    *((action, "app/new") for action in ("add file", "add folder")),
]
"""`app` is a single file. Of the folder, the next version has `same` too, and also `new`.
Two unchanged files lie around `same`, so that none of its chunks changes and it can be shared."""

OPERATIONS = ("update", "update kept", "update without index", "other type", "repair", "delete")


class Versions:
    """Two versions of a file, and two of a folder."""

    def __init__(self, folder: Path) -> None:
        self.origin = DiskStore(folder / "origin")
        self.sources: dict[tuple[bool, int], Path] = {}
        self.manifests: dict[tuple[bool, int], Manifest] = {}
        for is_tree, number in ((False, 1), (False, 2), (True, 1), (True, 2)):
            app = self.sources[is_tree, number] = folder / f"{is_tree}-{number}/app"
            app.parent.mkdir()
            if is_tree:
                (app / "sub").mkdir(parents=True)
                for seed, name in enumerate(("padding", "same", "spare"), 10):
                    (app / name).write_bytes(noise(300 * KIB, seed))
                (app / "sub/changed").write_bytes(noise(100 * KIB, 3 + number))
                (app / "sub/hard").hardlink_to(app / "sub/changed")
                (app / "link").symlink_to("same")
                if number == 2:
                    (app / "new").write_bytes(b"new")
            else:
                app.write_bytes(noise(200 * KIB, number))
            self.manifests[is_tree, number] = self.origin.ingest(app)


def contents(folder: Path) -> dict[str, bytes]:
    """Files, links and empty folders."""
    found = {}
    for path in folder.rglob("*"):
        name = re.sub(r"-\w+\.mark$", ".mark", path.relative_to(folder).as_posix())
        if path.is_symlink():
            found[name] = os.fsencode(os.readlink(path))
        elif path.is_file():
            found[name] = path.read_bytes()
        elif not os.listdir(path):
            found[name] = b""
    return found


def differences(into: Path, expected: dict[str, bytes], old: dict[str, bytes]) -> list[str]:
    found = contents(into)
    words = [f"-{path}" for path in expected.keys() - found.keys()]
    old_files = []
    for path, content in found.items():
        if expected.get(path) == content:
            continue
        if content in old.values() and path.startswith("app.before-strew"):
            old_files.append(path)
            continue
        whose = "user" if MINE in content else "old" if content in old.values() else "damaged"
        words.append(f"{'~' if path in expected else '+'}{path}={whose if content else 'empty'}")
    if old_files:
        words.append(f"+app.before-strew={len(old_files)}*old")
    return sorted(words)


def result(
    versions: Versions, folder: Path, edit: tuple[str, str], operation: str, seen: bool
) -> str:
    """`seen`: peers asked for all chunks after the edit."""
    action, path = edit
    is_tree = path != "app"
    old, into = versions.manifests[is_tree, 1], folder / "into"
    into.mkdir(parents=True)
    app = into / "app"
    if action == "found":
        shutil.copytree(versions.sources[is_tree, 1].parent, into, True, dirs_exist_ok=True)
    store = DiskStore(folder / "store")
    fetch(store, versions.origin, old, app)
    store.set_kept(old.id, operation == "update kept")
    (ACTIONS | ADDITIONS)[action](into / path)
    for index in range(old.chunk_count if seen else 0):
        with contextlib.suppress(NotFoundError):
            store.reader(old.id, index).close()
    key = {"repair": (is_tree, 1), "other type": (not is_tree, 2)}.get(operation, (is_tree, 2))
    new, words = versions.manifests[key], []
    expected = contents(versions.sources[key].parent)
    if operation == "update without index":
        store.close()
        store = DiskStore(folder / "other store")
    if operation == "repair":
        words += [f"edited:{name}" for name in store.edited(old.id)]
        store.verify(old.id)
    if operation == "delete":
        words += [f"left:{name}" for name in store.uninstall(old.id)]
        expected = {}
    else:
        store.begin(new, app)
        same = app / "same"
        if is_tree and same.is_file() and any(map(same.samefile, into.glob("*.part/same"))):
            words.append("shared")
        fetch(store, versions.origin, new, app)
        words += [f"notes:{len(notes)}" for notes in (store.notes(new.id),) if notes]
    if operation == "update kept":
        kinds = {stored.artifact: stored.kind for stored in store.artifacts()}
        is_intact = old.id in kinds and not store.verify(old.id)
        words.append(f"old:{kinds.get(old.id, 'gone')}{'' if is_intact else ',incomplete'}")
    store.close()
    words += differences(into, expected, contents(versions.sources[is_tree, 1].parent))
    shutil.rmtree(folder)
    return " ".join(words) or "-"


def block(versions: Versions, folder: Path, edit: tuple[str, str]) -> str:
    lines = [" ".join(edit)]
    for operation in OPERATIONS:
        unseen, seen = (result(versions, folder, edit, operation, seen) for seen in (False, True))
        lines.append(f"    {operation:22}{unseen}")
        if seen != unseen:
            lines.append(f"    {'  after it was read':22}{seen}")
    return "\n".join(lines)


@pytest.fixture(scope="module")
def versions(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Versions]:
    published = Versions(tmp_path_factory.mktemp("versions"))
    yield published
    published.origin.close()


@pytest.mark.guard("invariant 3")
@pytest.mark.parametrize("edit", EDITS, ids=" ".join)
def test_each_operation_after_an_edit(
    versions: Versions, tmp_path: Path, edit: tuple[str, str]
) -> None:
    recorded = {text.partition("\n")[0]: text for text in TABLE.read_text().strip().split("\n\n")}
    assert block(versions, tmp_path / "machine", edit) == recorded[" ".join(edit)]


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        all_versions = Versions(Path(temporary))
        blocks = [block(all_versions, Path(temporary, "machine"), edit) for edit in EDITS]
        all_versions.origin.close()
    TABLE.write_text("\n\n".join(blocks) + "\n")
