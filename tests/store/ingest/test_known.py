"""A source whose digests are known gets the manifest that a full reading gives."""

import mmap
import os
import random
import subprocess
from contextlib import ExitStack
from pathlib import Path

import pytest

from strew.store.ingest import known as known_module
from strew.store.ingest import writers
from strew.store.ingest.ingest import read_manifest
from strew.store.ingest.known import KnownDigests
from strew.store.ingest.scanning import scan
from tests.support.users import ROOT_ONLY

MIB = 1 << 20


@pytest.fixture(autouse=True)
def without_ticks(monkeypatch: pytest.MonkeyPatch) -> None:
    """The files of these tests are read as soon as they are written."""
    monkeypatch.setattr(known_module, "_TICK_NS", -(10**9))


def read(source: Path, *, reads_all: bool = False) -> tuple[str, int]:
    """The id of a source, and the bytes that were read for it."""
    known, preadv = KnownDigests(source.with_name("known"), reads_all=reads_all), os.preadv
    counts = []
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(os, "preadv", lambda *words: counts.append(n := preadv(*words)) or n)
        manifest = read_manifest(scanned := scan(source, None), None, known)
    known.remember(scanned, manifest)
    known.save()
    return manifest.id, sum(counts)


def filled(folder: Path, count: int = 16) -> Path:
    folder.mkdir()
    for number in range(count):
        (folder / f"{number:02}").write_bytes(random.Random(number).randbytes(MIB))
    return folder


@pytest.mark.parametrize("seed", range(12))
def test_any_change_gives_the_id_of_a_full_reading(tmp_path: Path, seed: int) -> None:
    rng, source = random.Random(seed), filled(tmp_path / "m", 6)
    for _ in range(8):
        assert read(source)[0] == read_manifest(scan(source, None), None).id
        for _ in range(rng.randrange(3)):
            path, size_bytes = (
                source / f"{rng.randrange(9):02}",
                rng.choice((0, 9, 99_000, 2 * MIB)),
            )
            path.unlink(missing_ok=True)
            if rng.random() < 0.8:
                path.write_bytes(rng.choice((rng.randbytes, bytes))(size_bytes))
                os.truncate(path, size_bytes + rng.choice((0, 0, MIB)))


def test_only_what_has_changed_is_read(tmp_path: Path) -> None:
    source = filled(tmp_path / "m")
    first, read_bytes = read(source)
    assert read_bytes >= 16 * MIB and read(source) == (first, 0)
    (source / "07").write_text("short")
    assert read(source)[1] < 2 * MIB and read(source, reads_all=True)[1] >= 15 * MIB


def test_an_edit_that_keeps_the_time_is_found(tmp_path: Path) -> None:
    source = filled(tmp_path / "m", 5)
    first, status = read(source)[0], (source / "02").stat()
    (source / "02").write_bytes(bytes([1]) * MIB)
    while (source / "02").stat().st_ctime_ns == status.st_ctime_ns:
        os.utime(source / "02")
    os.utime(source / "02", ns=(status.st_atime_ns, status.st_mtime_ns))
    assert read(source)[0] != first


def test_a_file_that_had_just_changed_is_read_again(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(known_module, "_TICK_NS", 10**12)
    source = filled(tmp_path / "m", 5)
    assert read(source)[1] >= 5 * MIB and read(source)[1] >= 5 * MIB


def mounted(top: Path, kind: str, stack: ExitStack) -> Path:
    """A folder on a disk, on tmpfs, or on an overlay above one of these."""

    def mount(point: Path, *words: str) -> Path:
        point.mkdir()
        subprocess.run(["mount", "-t", *words, "none", point], check=True)
        stack.callback(subprocess.run, ["umount", point], check=True)
        return point

    if "tmpfs" in kind:
        top = mount(top / "memory", "tmpfs")
    if "overlay" not in kind:
        return top
    options = ["volatile"] * ("volatile" in kind)
    for name in ("lowerdir", "upperdir", "workdir"):
        (top / name).mkdir()
        options.append(f"{name}={top / name}")
    return mount(top / "merged", "overlay", "-o", ",".join(options))


@pytest.mark.guard("false success")
@pytest.mark.parametrize("probed_max", [0, writers.PROBED_MAX])
@pytest.mark.parametrize(
    "kind",
    [
        "disk",
        *(
            pytest.param(kind, marks=[pytest.mark.system, ROOT_ONLY])
            for kind in ("tmpfs", "overlay", "volatile overlay", "overlay on tmpfs")
        ),
    ],
)
def test_a_write_through_a_mapping_is_found(tmp_path: Path, monkeypatch, kind, probed_max) -> None:
    monkeypatch.setattr(writers, "PROBED_MAX", probed_max)
    with ExitStack() as stack:
        source = filled(mounted(tmp_path, kind, stack) / "m", 5)
        with (source / "02").open("r+b") as file:
            mapping = stack.enter_context(mmap.mmap(file.fileno(), 0))
        mapping[:6] = b"step 1"
        os.utime(source / "02", (1, 1))  # so that a write in the same tick of the clock shows
        first = read(source)[0]
        mapping[:6] = b"step 2"
        assert first != read(source)[0] == read_manifest(scan(source, None), None).id
        assert bool(read(source)[1]) == ("tmpfs" in kind)


def test_files_that_no_program_has_open_are_not_flushed(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.delattr(os, "fdatasync")
    monkeypatch.delattr(writers, "sync_file_system")
    source = filled(tmp_path / "m", 5)
    assert read(source)[1] and not read(source)[1]


def test_damaged_digests_are_ignored(tmp_path: Path) -> None:
    source = filled(tmp_path / "m", 5)
    first, saved = read(source)[0], bytearray((tmp_path / "known").read_bytes())
    saved[len(saved) // 2] ^= 1
    (tmp_path / "known").write_bytes(saved)
    assert read(source)[0] == first
