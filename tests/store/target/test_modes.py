"""A node leaves the stricter modes of a user, and reads no file only because it has linked it."""

import os
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from strew.store.chunks.copy import ReadableCopy
from strew.store.disk import DiskStore
from tests.store.makers import KIB, fetch, noise
from tests.store.merges import edit_unnoticed, texts, write

pytestmark = pytest.mark.usefixtures("no_flushes", "no_other_processes")


@pytest.fixture
def publisher(tmp_path: Path) -> Iterator[DiskStore]:
    with closing(DiskStore(tmp_path / "publisher")) as store:
        yield store


def chmod(top: Path, modes: dict[str, int]) -> None:
    for path, mode in modes.items():
        (top / path).chmod(mode)


def modes_of(top: Path, paths: dict[str, int]) -> dict[str, int]:
    return {path: (top / path).stat().st_mode & 0o777 for path in paths}


@pytest.mark.guard("security hole")
def test_stricter_modes_outlast_updates_and_repairs(store, publisher, into, tmp_path) -> None:
    source = write(tmp_path / "app", dict.fromkeys(("same", "sub/changed", "opened", "wide"), "1"))
    chmod(source, {".": 0o755, "sub": 0o755, "same": 0o644, "sub/changed": 0o644})
    chmod(source, {"opened": 0o600, "wide": 0o644})
    app = fetch(store, publisher, publisher.ingest(source), into / "app")
    mine = {".": 0o700, "sub": 0o750, "same": 0o600, "sub/changed": 0o640}
    chmod(app, mine | {"wide": 0o666})
    chmod(source, {"opened": 0o644})
    wanted, inode = mine | {"opened": 0o644, "wide": 0o644}, (app / "same").stat().st_ino
    for text in ("22", "333"):
        manifest = publisher.ingest(write(source, {"sub/changed": text}))
        fetch(store, publisher, manifest, app)
        assert modes_of(app, wanted) == wanted and (app / "same").stat().st_ino == inode
    assert not store.discrepancies(manifest.id)
    (app / "wide").unlink()
    fetch(store, publisher, manifest, app)
    assert modes_of(app, wanted) == wanted and texts(app) == texts(source)


@pytest.mark.guard("security hole")
def test_a_single_file_keeps_its_stricter_mode(store, publisher, into, tmp_path) -> None:
    chmod(write(tmp_path, {"app": "1"}), {"app": 0o644})
    fetch(store, publisher, publisher.ingest(tmp_path / "app"), into / "app").chmod(0o600)
    fetch(store, publisher, publisher.ingest(write(tmp_path, {"app": "22"}) / "app"), into / "app")
    assert modes_of(into, {"app": 0}) == {"app": 0o600} and os.listdir(into) == ["app"]


def test_a_file_does_not_become_executable_again(store, publisher, into, tmp_path) -> None:
    mine = {"same": 0o444, "changed": 0o644}
    source = write(tmp_path / "app", dict.fromkeys((*mine, "other"), "1"))
    chmod(source, dict.fromkeys((*mine, "other"), 0o755))
    chmod(app := fetch(store, publisher, publisher.ingest(source), into / "app"), mine)
    manifest = publisher.ingest(write(source, {"changed": "22"}))
    fetch(store, publisher, manifest, app)
    assert modes_of(app, mine) == mine and not store.discrepancies(manifest.id)
    (app / "other").unlink()
    fetch(store, publisher, manifest, app)
    executable = [path.name for path in app.iterdir() if path.stat().st_mode & 0o111]
    assert executable == ["other"]


@pytest.mark.guard("lost data")
def test_shared_files_are_read_only_after_an_edit(store, publisher, into, tmp_path, monkeypatch):
    hashed, check = [], ReadableCopy.check

    def counting(copy, manifest, indexes):
        hashed.extend(indexes := list(indexes))
        return check(copy, manifest, indexes)

    monkeypatch.setattr(ReadableCopy, "check", counting)
    source = write(
        tmp_path / "app", {"a": "1", "large": noise(2048 * KIB), "y": noise(300 * KIB, 2)}
    )
    for text in ("1", "22", "333"):
        manifest = publisher.ingest(write(source, {"z": text}))
        hashed.clear()
        app = fetch(store, publisher, manifest, into / "app")
    once = len(hashed)
    edit_unnoticed(app / "a", "X")
    fetch(store, publisher, publisher.ingest(write(source, {"z": "4444"})), app)
    assert once < manifest.chunk_count / 2
    assert [(app / name).read_text() for name in ("a", "a.before-strew")] == ["1", "X"]
