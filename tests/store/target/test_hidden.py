"""Names that strew derives from those of files."""

import errno
import os
from pathlib import Path
from typing import Any

import pytest

from strew.content.digest import ArtifactId
from strew.store.disk import DiskStore
from strew.store.target import hidden
from tests.store.makers import copy_chunks, fetch, noise, write_file, write_tree
from tests.support.memory_store import MemoryStore

ARTIFACT = ArtifactId("blake3:" + "ab" * 32)


@pytest.mark.parametrize("letter", ["x", "\u8aac", "\u0434", "\U0001f40d", "e\u0301", "\udcff"])
@pytest.mark.parametrize("start", range(4))
def test_long_names_are_cut_between_letters(letter: str, start: int) -> None:
    name = "-" * start + letter * (250 // len(os.fsencode(letter)))
    aside = next(hidden.asides(name))
    derived = [
        hidden.of_artifact(name, ARTIFACT, "part"),
        hidden.of_inode(name, 2**64 - 1, hidden.MARK),
        aside,
    ]
    for hidden_name in derived:
        stem = hidden_name.removeprefix(hidden.PREFIX).rpartition(
            "-" if hidden_name != aside else "."
        )[0]
        assert stem == "-" * start + letter * stem.count(letter) and letter * 10 in stem
        assert len(os.fsencode(hidden_name)) <= 255
    assert [hidden.is_of(hidden_name, name) for hidden_name in derived[:2]] == [True, True]
    assert hidden.is_aside(aside, name) and not hidden.is_aside(name, name)


@pytest.mark.slow
def test_a_mark_with_a_name_of_the_first_format_is_found(
    origin: MemoryStore, tmp_path: Path, into: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """That cut names at any byte. Of 700 files the mark is a file: without it they are a user's."""
    name = "\u8aac\u660e" * 41 + "x"
    versions = []
    for number in range(3):
        (tmp_path / str(number)).mkdir()
        for file in range(700):
            (tmp_path / str(number) / f"{number}-{file}").write_bytes(noise(700, file))
        versions.append(origin.ingest(tmp_path / str(number), name=name))
    with monkeypatch.context() as patched:
        patched.setattr(hidden, "cut", lambda name, _: os.fsdecode(os.fsencode(name)[:181]))
        store = DiskStore(tmp_path / "node")
        fetch(store, origin, versions[0], into / name)
        store.begin(versions[1], into / name)
        copy_chunks(origin, store, versions[1], at_most=2)
        store.close()
    assert any("\udce8" in hidden_name for hidden_name in os.listdir(into))
    store = DiskStore(tmp_path / "other")  # all that it knows lies beside the files
    assert store.begin(versions[1], into / name).count == 2
    fetch(store, origin, versions[1], into / name)
    store.close()
    assert sorted(hidden_name[:7] for hidden_name in os.listdir(into)) == [".strew-", name[:7]]
    assert len(os.listdir(into / name)) == 700


@pytest.mark.parametrize("length", [1, 100, 130, 143])
def test_a_name_that_a_disk_with_short_names_takes_leads_to_none_that_it_refuses(
    length: int,
) -> None:
    name = "n" * length
    asides = hidden.asides(name)
    names = [next(asides) for _ in range(999)]
    names += [
        hidden.of_artifact(name, ARTIFACT, "part") + "~",
        hidden.of_inode(name, 2**64 - 1, ""),
    ]
    assert len(set(names)) == len(names)
    assert max(map(len, names)) <= hidden.SHORT_BYTES_MAX


@pytest.mark.parametrize("is_tree", [False, True])
def test_a_disk_that_takes_only_utf_8_and_short_names(
    store: DiskStore,
    origin: MemoryStore,
    tmp_path: Path,
    into: Path,
    monkeypatch: pytest.MonkeyPatch,
    is_tree: bool,
) -> None:
    name = "\u8aac\u660e" * 23 + "x"  # 139 bytes
    write = write_tree if is_tree else write_file
    versions = [origin.ingest(write(tmp_path / str(n), seed=n), name=name) for n in range(2)]

    def checked(real: Any) -> Any:
        def call(path: Any, *words: Any, **more: Any) -> Any:
            if isinstance(path, str) and "/" not in path:
                path.encode()  # not with halves of letters
                if len(os.fsencode(path)) > hidden.SHORT_BYTES_MAX:
                    raise OSError(errno.ENAMETOOLONG, os.strerror(errno.ENAMETOOLONG))
            return real(path, *words, **more)

        return call

    for function in ("open", "mkdir", "rename", "stat"):
        monkeypatch.setattr(os, function, checked(getattr(os, function)))
    fetch(store, origin, versions[0], into / name)
    edited = into / name / "bin/run" if is_tree else into / name
    edited.write_bytes(b"mine")
    store.begin(versions[1], into / name)
    copy_chunks(origin, store, versions[1], at_most=2)
    fetch(store, origin, versions[1], into / name)
    assert (edited.parent / next(hidden.asides(edited.name))).read_bytes() == b"mine"
    assert not [name for name in os.listdir(into) if name.startswith(hidden.PREFIX)]
