"""An error that says nothing about a file is not taken for its absence."""

import errno
import os

import pytest

from strew.errors import DiskError
from strew.store.chunks.claims import ClaimList
from strew.store.chunks.placement import Files
from tests.store.makers import fetch, write_file, write_tree


def failing(number):
    def fail(*arguments, **keywords):
        raise OSError(number, os.strerror(number))

    return fail


@pytest.mark.parametrize("number", [errno.EMFILE, errno.ENFILE, errno.ENOMEM])
@pytest.mark.parametrize("use", ["read", "verify", "begin"])
def test_a_process_without_descriptors_loses_no_chunk(store, tmp_path, monkeypatch, use, number):
    manifest = store.take(write_tree(tmp_path / "tree"))
    uses = {
        "read": lambda: store.read(manifest.id, 0),
        "verify": lambda: store.verify(manifest.id),
        "begin": lambda: store.begin(manifest, None),
    }
    with monkeypatch.context() as patched, pytest.raises(DiskError, match=os.strerror(number)):
        patched.setattr(Files, "open_folder", failing(number))
        uses[use]()
    assert store.bitfield(manifest.id).complete


@pytest.mark.parametrize("ask", [ClaimList.is_locked, ClaimList.inode])
def test_a_list_of_chunks_that_cannot_be_opened_is_not_absent(monkeypatch, ask):
    with monkeypatch.context() as patched, pytest.raises(OSError):
        patched.setattr(os, "open", failing(errno.EMFILE))
        ask(0, "list")


def test_a_repair_overwrites_no_file_that_it_could_not_look_at(
    store, origin, into, tmp_path, monkeypatch
):
    manifest = origin.ingest(write_file(tmp_path / "file"))
    path = fetch(store, origin, manifest, into / "file")
    path.write_text("edited")
    with monkeypatch.context() as patched, pytest.raises(DiskError, match="Input/output error"):
        patched.setattr(Files, "stat", failing(errno.EIO))
        store.begin(manifest, path)
    assert path.read_text() == "edited"
