"""A reading takes over what an earlier one has left, as far as the disk really has it."""

import os
import random
from collections.abc import Iterator
from pathlib import Path

import pytest

from strew.content.digest import ArtifactId, digest_of
from strew.content.listing import Entry
from strew.content.manifest import Manifest
from strew.store.chunks.batches import ReaderKey
from strew.store.disk import DiskStore
from strew.store.values import SourceKeys
from tests.store.makers import KIB, noise

CHUNK = 64 * KIB
FILES = {"a": noise(100, 1), "b/c": noise(3 * CHUNK, 2), "b/d": b"", "e": noise(5 * CHUNK, 3)}


class Machine:
    """A store that can be restarted, and the readings of one address into it."""

    def __init__(self, folder: Path, *, cached: bool) -> None:
        self.folder, self.cached = folder, cached
        self.store = DiskStore(folder)

    def restart(self) -> None:
        self.store.close()
        self.store = DiskStore(self.folder)

    def read(
        self,
        files: dict[str, bytes],
        upto: int | None = None,
        *,
        address: str = "address",
        chunk_bytes: int = 0,
        running: tuple[ArtifactId, ...] = (),
    ) -> tuple[ArtifactId, dict[str, int]]:
        """Read up to an offset, or finish and compare the files. Returns the provisional artifact,
        and how much was kept of each file."""
        store, key = self.store, ReaderKey()
        entries = [Entry(path, "file", 0o644, len(data)) for path, data in files.items()]
        root = Entry("tree", "dir", 0o755) if len(files) > 1 else entries.pop()
        early = Manifest.provisional(root, entries, key.public, lambda _: chunk_bytes)
        keys = SourceKeys(address, [(digest_of(data).hex(), len(data)) for data in files.values()])
        if found := store.remnants.find(keys):
            store.remnants.inherit(early, keys, found, running=running, cached=self.cached)
        store.begin(early, None, cached=self.cached)
        kept = store.remnants.record(early.id, keys)
        content, kept_bytes = b"", {}
        for path, data in files.items():
            start = len(content)
            while kept and len(content) < start + len(data) and (piece := kept.read(len(content))):
                content += piece
            kept_bytes[path] = len(content) - start
            content += data[kept_bytes[path] :]
        writer = store.open_intake(early.id, key, None, kept)
        written = writer.write(content[:upto])
        self.written_bytes = early.offset(len(written))
        if upto is None:
            final = writer.finish()
            store.begin(final, None, provisional=early.id, cached=self.cached)
            place = store.finish(final.id)
            for path, data in files.items():
                assert (place / path if len(files) > 1 else place).read_bytes() == data
        return early.id, {path: count for path, count in kept_bytes.items() if count}

    def hidden(self, pattern: str = "*") -> list[Path]:
        return list((self.folder / "held").glob(f"*/.strew-{pattern}"))


@pytest.fixture(params=[False, True], ids=["store", "cache"])
def machine(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Machine]:
    machine = Machine(tmp_path / "data", cached=request.param)
    yield machine
    machine.store.close()


def test_a_file_is_renamed_and_goes_on_after_each_restart(machine: Machine) -> None:
    file = {"e": FILES["e"]}
    machine.read(file, 3 * CHUNK + 7)
    kept_bytes = machine.written_bytes
    [inode] = [path.stat().st_ino for path in machine.hidden("*.part")]
    for upto, chunk_bytes in ((0, 0), (5 * CHUNK - 1, 0), (None, 2 * CHUNK)):
        machine.restart()
        assert [path.stat().st_ino for path in machine.hidden("*.part")] == [inode]
        assert machine.read(file, upto, chunk_bytes=chunk_bytes)[1] == {"e": kept_bytes}
        kept_bytes = max(kept_bytes, machine.written_bytes)
    machine.restart()
    assert not machine.hidden()


def test_a_remnant_takes_only_the_space_of_its_bytes(machine: Machine) -> None:
    file = {"e": noise(40 * CHUNK, 6)}
    machine.read(file, 4 * CHUNK)
    kept_bytes = machine.written_bytes
    old, _ = machine.read(file, CHUNK)  # it ends before it has hashed all that it has inherited
    machine.store.set_aside(old)
    assert machine.hidden("*.part")[0].stat().st_blocks * 512 < 5 * CHUNK
    assert machine.read(file)[1] == {"e": kept_bytes}


def test_only_the_changed_files_of_a_tree_are_read_again(machine: Machine) -> None:
    old, _ = machine.read(FILES, 6 * CHUNK)
    kept_bytes = machine.written_bytes - 3 * CHUNK - 100
    changed = {"0": noise(777, 4), "a": FILES["a"], "b/c": noise(CHUNK, 5), "moved/e": FILES["e"]}
    assert machine.read(changed)[1] == {"a": 100, "moved/e": kept_bytes}
    assert not machine.store.remnants.is_of_use(old)


def test_another_address_takes_only_its_own_files(machine: Machine) -> None:
    old, _ = machine.read(FILES, 5 * CHUNK)
    kept_bytes = machine.written_bytes - 3 * CHUNK - 100
    assert machine.read({"a": FILES["a"]}, address="one file")[1] == {"a": 100}
    assert machine.store.remnants.is_of_use(old)
    assert machine.read(FILES)[1] == {"b/c": 3 * CHUNK, "e": kept_bytes}


def test_a_reading_that_still_runs_keeps_its_files(machine: Machine) -> None:
    old, _ = machine.read(FILES, 3 * CHUNK)
    written_bytes = machine.written_bytes
    assert machine.read(FILES, running=(old,))[1] == {"a": 100, "b/c": written_bytes - 100}
    assert machine.store.read_range(old, 0, 3 * CHUNK) == b"".join(FILES.values())[:written_bytes]


def test_distrusted_files_are_read_again(machine: Machine) -> None:
    old, _ = machine.read(FILES, 6 * CHUNK)
    machine.store.remnants.distrust(old, 100 + CHUNK)
    assert machine.read(FILES)[1] == {"a": 100}


def test_bytes_that_have_not_reached_the_disk_are_read_again(machine: Machine) -> None:
    old, _ = machine.read(FILES, 8 * CHUNK)
    first_bytes = machine.store.manifest(old).cuts(0)[0].length_bytes
    kept_bytes = machine.written_bytes - 3 * CHUNK - 100
    machine.restart()
    with (machine.hidden("*.part")[0] / "b/c").open("r+b") as file:
        os.pwrite(file.fileno(), bytes(512), first_bytes + 512)
    assert machine.read(FILES)[1] == {"a": 100, "b/c": first_bytes - 100, "e": kept_bytes}


@pytest.mark.parametrize("seed", range(5))
def test_no_damage_leads_to_wrong_bytes(machine: Machine, seed: int) -> None:
    rng = random.Random(seed)
    machine.read(FILES, 8 * CHUNK)
    machine.store.close()
    [part], [journal] = machine.hidden("*.part"), machine.hidden("*.sums")
    for path in (journal, rng.choice([part / "a", part / "b/c", part / "e"])):
        data = path.read_bytes()
        at = rng.randrange(len(data))
        path.write_bytes(data[:at] + rng.choice([b"", rng.randbytes(9) + data[at + 9 :]]))
    machine.store = DiskStore(machine.folder)
    assert sum(machine.read(FILES)[1].values()) < 8 * CHUNK


@pytest.mark.parametrize("lost", ["bytes", "keys", "journal"])
def test_a_start_deletes_what_no_reading_can_use(machine: Machine, lost: str) -> None:
    old, _ = machine.read(FILES, 10 if lost == "bytes" else 4 * CHUNK)
    if lost == "keys":
        machine.store.remnants.distrust(old)
    elif lost == "journal":
        machine.hidden("*.sums")[0].unlink()
    machine.restart()
    assert machine.store.find(old) is None and not machine.hidden()
