"""`strew push` on a slow link to its origin, and `--pack`, with real processes."""

import gzip
import os
import random
import time

import pytest

from strew.client.push import last_push
from tests.packing.contents import program, rebuilt
from tests.support.machines import Fleet

OLD = program(1_500_000)
NEW = rebuilt(OLD)
SLOW = ("--rate", "80Mbit")


@pytest.fixture(scope="module")
def fleet(tmp_path_factory):
    with Fleet(tmp_path_factory.mktemp("fleet")) as fleet:
        yield fleet


def uploaded(fleet, path, content, *words):
    path.write_bytes(content)
    result = fleet.result("push", str(path), *words)
    return (result["new_bytes"] - result["saved_bytes"]) / len(content)


@pytest.mark.slow
@pytest.mark.story
def test_a_file_that_was_overwritten_is_uploaded_as_a_patch(fleet, tmp_path):
    assert 0.2 < uploaded(fleet, tmp_path / "one-1", OLD, "one:1", *SLOW) < 0.45
    (tmp_path / "one-1").unlink()
    (tmp_path / "one-2").write_bytes(NEW)
    said = fleet.run("push", str(tmp_path / "one-2"), "one:2", *SLOW).err
    assert "KiB uploaded (packing saved 1.4" in said


@pytest.mark.slow
def test_base_names_the_earlier_version(fleet, tmp_path):
    old = program(500_000, seed=5)
    assert uploaded(fleet, tmp_path / "two", old, "two:1", *SLOW, "--pack", "never") == 1
    (tmp_path / "two").rename(tmp_path / "yesterday")
    words = ("two:2", "--pack", "ALWAYS", "--base", str(tmp_path / "yesterday"))
    assert uploaded(fleet, tmp_path / "two", rebuilt(old), *words) < 0.01
    (tmp_path / "unrelated").write_bytes(OLD)
    (tmp_path / "other").write_bytes(program(300_000, seed=6))
    words = ("other:1", *SLOW, "--base", str(tmp_path / "unrelated"))
    said = fleet.run("push", str(tmp_path / "other"), *words).err
    assert "is not the origin's last version" in said


@pytest.mark.slow
def test_the_mode_of_a_push_holds_on_all_links(fleet, tmp_path):
    node = fleet.node("slow", "--follow", "three:*", *SLOW)
    for tag, (mode, is_packed) in enumerate({"never": False, "auto": True}.items()):
        (tmp_path / "three").write_bytes(program(500_000, seed=10 + tag))
        words = ("push", str(tmp_path / "three"), f"three:{tag}", "--pack", mode)
        done = node.done(fleet.result(*words)["artifact"], within_s=60)
        assert (done["saved_bytes"] > 0) == is_packed


@pytest.mark.slow
def test_an_update_of_a_gzip_file_says_why_it_was_sent_whole(fleet, tmp_path):
    text = random.Random(1).randbytes(2_000_000).hex().encode()
    (folder := tmp_path / "site").mkdir()

    def said(path, name, content, *flags):
        path.write_bytes(content)
        pushed = folder if path.parent == folder else path
        return fleet.run("push", str(pushed), name, *flags).err

    def packed(change):
        return gzip.compress(change + text, 1, mtime=0)

    single, inner = tmp_path / "layer.TAR.GZ", folder / "data.tgz"
    assert "gzip" not in said(single, "layer:1", packed(b""), "--stage")
    assert "'layer.TAR.GZ' was sent whole" in said(single, "layer:2", packed(b"x" * 7), "--stage")
    assert "gzip" not in said(single, "layer:3", packed(b"x" * 7))
    assert "gzip" not in said(inner, "site:1", packed(b"first"))
    assert "'data.tgz' was sent whole" in said(inner, "site:2", packed(b"the second"))
    assert "gzip" not in said(folder / "other", "site:3", random.Random(2).randbytes(30_000_000))


def test_the_oldest_copies_of_earlier_pushes_are_deleted(tmp_path):
    for days in (0, 1, 2, 30):
        (tmp_path / str(days)).write_bytes(bytes(100))
        os.utime(tmp_path / str(days), (time.time() - days * 86400,) * 2)
    last_push.delete_old(tmp_path)
    assert sorted(os.listdir(tmp_path)) == ["0", "1", "2"]
    last_push.delete_old(tmp_path, 250)
    assert sorted(os.listdir(tmp_path)) == ["0", "1"]
