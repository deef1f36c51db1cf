"""Inputs for the store's tests: seeded bytes, small trees, and a walk that compares everything."""

import errno
import os
import random
import stat
from pathlib import Path
from typing import Any

import pytest

from strew.content.manifest import Manifest
from strew.store.disk import DiskStore
from strew.store.ingest.scanning import KeptAttributes
from strew.store.install import installing, keeping
from strew.store.target import repair

KIB = 1024
MIB = 1024 * KIB


def noise(size_bytes: int, seed: int = 1) -> bytes:
    return random.Random(seed).randbytes(size_bytes)


def write_file(path: Path, size_bytes: int = 600 * KIB, seed: int = 1) -> Path:
    path.write_bytes(noise(size_bytes, seed))
    return path


def write_tree(root: Path, seed: int = 1) -> Path:
    """Files large, small and empty, folders empty and nested, links, odd modes and names."""
    root.mkdir()
    (root / "bin").mkdir(mode=0o750)
    (root / "empty folder").mkdir(mode=0o700)
    (root / "lib/deep/er").mkdir(parents=True)
    write_file(root / "big", 500 * KIB, seed)
    write_file(root / "bin/run", 3 * KIB, seed + 1).chmod(0o755)
    write_file(root / "lib/secret", 100, seed + 2).chmod(0o400)
    (root / "lib/empty").touch(mode=0o644)
    (root / "lib/deep/caf\u00e9").write_text("x")
    for index in range(40):
        write_file(root / f"lib/deep/er/{index:02}", 700 + index, seed + index)
    (root / "lib/deep/er").chmod(0o555)
    (root / "link").symlink_to("bin/run")
    (root / "lib/up").symlink_to("../big")
    (root / "lib/nowhere").symlink_to("missing")
    root.chmod(0o751)
    return root


def portrait(root: Path) -> dict[str, tuple[int, bytes]]:
    """Path -> (mode, content or link's text) of all that is below, and of the root itself."""
    seen = {"": (stat.S_IMODE(root.lstat().st_mode), b"")}
    if root.is_file():
        return {"": (stat.S_IMODE(root.lstat().st_mode), root.read_bytes())}
    for folder, folder_names, file_names in os.walk(root):
        for name in folder_names + file_names:
            path = Path(folder, name)
            key = path.relative_to(root).as_posix()
            if path.is_symlink():
                seen[key] = (0o777, os.fsencode(os.readlink(path)))
            else:
                content = b"" if path.is_dir() else path.read_bytes()
                seen[key] = (stat.S_IMODE(path.lstat().st_mode), content)
    return seen


def copy_chunks(
    source: DiskStore, sink: DiskStore, manifest: Manifest, at_most: int = 1 << 20
) -> int:
    """Put missing chunks of one store into another; how many."""
    copied = 0
    for index in sink.bitfield(manifest.id).missing():
        if copied == at_most:
            break
        sink.put(manifest.id, index, source.read(manifest.id, index))
        copied += 1
    return copied


def fetch(store: DiskStore, origin: DiskStore, manifest: Manifest, target: Path | None) -> Path:
    store.begin(manifest, target)
    copy_chunks(origin, store, manifest)
    return store.finish(manifest.id)


def force_repair(store: DiskStore, manifest: Manifest) -> None:
    """Begin a repair in place, although nothing is damaged."""
    repair.begin(store._catalogue.places(manifest.id)[0])


def put_store_on_another_disk(monkeypatch: pytest.MonkeyPatch, *, is_full: bool = False) -> None:
    """Versions that stay cannot be renamed into the store; with `is_full` not copied either."""

    def refuse(beside: str, own: str) -> None:
        raise OSError(errno.EXDEV, os.strerror(errno.EXDEV))

    monkeypatch.setattr(keeping, "rename_into_store", refuse)
    if is_full:
        monkeypatch.setattr(installing, "copy_into_store", lambda catalogue, artifact: None)


def overwrite(path: Path, offset_bytes: int, data: bytes) -> None:
    with path.open("r+b") as file:
        file.seek(offset_bytes)
        file.write(data)


def write_bytes(path: Path, data: bytes | bytearray) -> Path:
    path.write_bytes(data)
    return path


def fetched(folder: Path, path: Path, kept: KeptAttributes, *, keeps_owners: bool = True) -> Path:
    """Publish a path from one store, and install it from there by another; where it lies then."""
    origin = DiskStore(folder / "origin")
    node = DiskStore(folder / "node", keeps_owners=keeps_owners and os.geteuid() == 0)
    into = folder / f"into-{keeps_owners}"
    into.mkdir(exist_ok=True)
    try:
        manifest = origin.ingest(path, kept=kept)
        for index in node.begin(manifest, into / path.name).missing():
            node.put(manifest.id, index, origin.read(manifest.id, index))
        return node.finish(manifest.id)
    finally:
        origin.close()
        node.close()


def manifest_of(folder: Path, name: str) -> Manifest:
    store = DiskStore(folder / "store")
    try:
        return store.ingest(folder / name)
    finally:
        store.close()


def append(path):
    with path.open("ab") as file:
        file.write(b"line\n")


def refuse(patched: pytest.MonkeyPatch, names: str, number: int) -> None:
    def refused(*words: Any, **more: Any) -> Any:
        raise OSError(number, os.strerror(number))

    for name in names.split():
        patched.setattr(os, name, refused)


def open_to_others(folder: Path) -> list[str]:
    return [
        str(path.relative_to(folder))
        for path in folder.iterdir()
        if stat.S_IMODE(path.stat().st_mode) & 0o077
    ]
