"""Programs write to a source while it is read."""

import os
import random
from contextlib import closing
from unittest import mock

import pytest

from strew.content import listing
from strew.content.selection import Selection
from strew.errors import InputChangedError
from strew.store.ingest import snapshots
from strew.store.ingest.in_use import SourceInUse
from strew.store.ingest.ingest import read_manifest
from strew.store.ingest.known import KnownDigests
from strew.store.ingest.scanning import (
    CHANGED,
    PLAIN,
    REMOVED,
    RESERVED,
    SPECIAL,
    KeptAttributes,
    ScannedInput,
    scan,
)
from tests.store.makers import append
from tests.store.merges import write
from tests.support.users import OTHER, ROOT_ONLY, as_user, entered_by_all

FILES = {"a": b"first", "run/log": b"line\n", "z": random.Random(0).randbytes(300_000)}


@pytest.fixture
def folder(tmp_path):
    return write(tmp_path / "m", FILES)


@pytest.fixture(autouse=True)
def without_snapshots(monkeypatch):
    """All files count as old, and as large."""
    monkeypatch.setattr(snapshots, "RECENT_NS", -(10**12))
    monkeypatch.setattr(snapshots, "FILE_BYTES_MAX", 0)


def listed(path, kept=PLAIN):
    return closing(SourceInUse(path, kept, KnownDigests(None)))


def sent(source):
    manifest = source.manifest
    content = b"".join(map(source.chunk, range(manifest.chunk_count)))
    return {
        entry.path: content[manifest.file_offset(index) :][: entry.size_bytes]
        for index, entry in enumerate(manifest.entries)
        if entry.kind == "file"
    }


@pytest.mark.parametrize("path", ["", "run/log"])
def test_a_log_that_never_stops_growing_is_sent_up_to_its_listed_length(folder, path):
    with listed(folder / path) as source:
        source.read(lambda *_: append(folder / "run/log"))
        expected = {"log": b"line\n" * 2} if path else FILES | {"run/log": b"line\n" * 2}
        assert sent(source) == expected and not source.left_out


REWRITES = {
    "longer": lambda path: path.write_bytes(b"new" + path.read_bytes()),
    "shorter": lambda path: os.truncate(path, 1),
    "renamed": lambda path: write(path.parent, {"new": "saved"}).joinpath("new").replace(path),
    "removed": lambda path: path.unlink(missing_ok=True),
}


@pytest.mark.parametrize("how", REWRITES)
def test_a_file_that_is_rewritten_is_left_out(folder, how):
    with listed(folder) as source:
        REWRITES[how](folder / "a")
        source.read(lambda *_: REWRITES[how](folder / "a"))
        assert source.left_out == {"a": REMOVED if how == "removed" else CHANGED}
        assert sent(source) | {"a": b"first"} == FILES


def test_a_change_after_the_reading_is_found_before_it_is_sent(folder):
    os.link(folder / "a", folder / "twin")
    with listed(folder) as source:
        source.read()
        os.truncate(folder / "a", 1)
        with pytest.raises(InputChangedError):
            sent(source)
        source.revise()
        source.read()
        assert set(source.left_out) == {"a", "twin"} and set(sent(source)) == {"run/log", "z"}


@pytest.mark.system
@ROOT_ONLY
def test_an_archive_goes_on_without_a_file_that_becomes_unreadable(tmp_path):
    os.chown(top := entered_by_all(tmp_path / "open"), OTHER, OTHER)

    def copy():
        with listed(write(top, FILES), PLAIN.archived()) as source:
            source.read()
            (top / "z").chmod(0)
            with pytest.raises(InputChangedError):
                sent(source)
            source.revise()
            source.read()
            assert set(sent(source)) == {"a", "run/log"} and source.is_incomplete

    assert as_user(OTHER, copy) == 0


def test_a_single_file_that_is_rewritten_is_an_error(folder):
    with listed(folder / "a") as source, pytest.raises(InputChangedError, match="/a' changed"):
        source.read(lambda *_: os.truncate(folder / "a", 1))


def test_a_new_name_elsewhere_is_no_change(folder, tmp_path):
    with listed(folder) as source:
        os.link(folder / "z", tmp_path / "snapshot")
        source.read()
        assert sent(source) == FILES


def test_an_archive_goes_on_without_a_fifo(folder):
    os.mkfifo(folder / "pipe")
    with listed(folder, PLAIN.archived()) as source:
        assert source.left_out == {"pipe": SPECIAL}


def test_an_archive_names_what_looks_like_a_hidden_file_of_strew(folder):
    write(folder, {"run/.strew-a-1.mark": "", ".before-strew/1": "", ".strew-a-1.old": ""})
    with listed(folder, KeptAttributes(selection=Selection.of(None, "*.old")).archived()) as source:
        assert source.left_out == {"run/.strew-a-1.mark": RESERVED, ".before-strew": RESERVED}
        assert not source.is_incomplete


@pytest.mark.parametrize("path", ["a", "run", "../m"])
def test_a_time_out_of_range_does_not_stop_an_archive(folder, path):
    os.utime(folder / path, (0, year_2300 := 10_413_792_000))
    if (folder / path).stat().st_mtime != year_2300:
        pytest.skip("the file system cannot hold that time")
    with listed(folder, PLAIN.archived()) as source:
        source.read()
        (note,) = source.scanned.notes
        assert sent(source) == FILES and note.endswith(repr(os.path.basename(path)))


def test_an_empty_archive_has_the_time_and_the_mode_of_its_folder(tmp_path):
    os.utime(empty := write(tmp_path / "empty", {}), ns=(5, 5))
    empty.chmod(0o1750)
    root = read_manifest(scan(empty, None, PLAIN.archived()), None).root
    assert (root.time_ns, root.mode) == (5, 0o1750)


@pytest.mark.parametrize("path", ["", "z"])
@pytest.mark.parametrize("how", ["shorter", "renamed", "removed"])
def test_a_file_that_changes_while_it_is_open_for_sending_is_named(folder, how, path):
    with listed(folder / path) as source:
        source.read()
        sent(source)
        append(folder / "z")
        (folder / "a").chmod(0o600)
        assert not source.outdated()
        REWRITES[how](folder / "z")
        assert source.outdated() == ["z"]


def test_the_last_look_at_a_long_list_decodes_each_block_once(tmp_path, monkeypatch):
    monkeypatch.setattr(listing, "BLOCK_ENTRIES", 4)
    monkeypatch.setattr(listing, "_BLOCKS_KEPT", 1)
    names = [f"f{number}" for number in range(40)]
    folder = write(tmp_path / "many", dict.fromkeys(names, "text"))
    with listed(folder, KeptAttributes(times=True)) as source:
        source.read()
        source.scanned.held_open.update(names)
        monkeypatch.setattr(listing, "_Open", decode := mock.Mock(wraps=listing._Open))
        assert not source.outdated()
        assert decode.call_count == len(source.scanned.blocks) == 10


def test_only_a_selected_new_file_stops_a_push(folder):
    os.utime(folder / "run", (0, 0))
    source = scan(folder, None, KeptAttributes(selection=Selection.of(None, "status.*")))
    write(folder, {"run/status.json": "{}"})
    assert len(read_manifest(source, None).entries) == 4
    write(folder, {"run/other": ""})
    with pytest.raises(InputChangedError, match="/run' changed"):
        read_manifest(source, None)


@pytest.mark.parametrize("how", REWRITES)
def test_a_small_recent_file_is_sent_as_it_was_and_named(folder, monkeypatch, how):
    monkeypatch.undo()
    with listed(folder) as source:
        source.read()
        REWRITES[how](folder / "a")
        append(folder / "run/log")
        assert sent(source) == FILES and source.outdated() == ["a"]


def test_a_file_that_is_rewritten_longer_after_hosts_may_have_it_is_named(folder):
    with listed(folder) as source:
        source.read()
        REWRITES["longer"](folder / "a")
        source.revise()
        assert source.outdated() == ["a"]


@pytest.mark.parametrize("path", ["a", "z"])
def test_a_file_that_changes_without_a_new_time_does_not_stop_the_others(folder, monkeypatch, path):
    """So it is with mmap."""
    monkeypatch.setattr(snapshots, "FILE_BYTES_MAX", 100)
    monkeypatch.setattr(ScannedInput, "is_unchanged", lambda *given: True)
    with listed(folder) as source:
        for number in range(3):
            source.read()
            write(folder, {path: bytes([number]) + FILES[path][1:]})
            try:
                assert sent(source).items() >= FILES.items() - {(path, FILES[path])}
            except InputChangedError:
                assert number < 2
                source.revise()
        assert [*source.left_out, *source.outdated()] == [path]
