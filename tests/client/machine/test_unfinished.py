"""`strew gc` finds the parts that a killed download has left beside its target."""

import os
from pathlib import Path

import pytest

from strew.client.machine import unfinished
from tests.support.machines import Fleet
from tests.support.processes import until
from tests.support.trees import make_file


@pytest.mark.slow
@pytest.mark.virtual
def test_gc_deletes_the_parts_of_a_killed_download(tmp_path: Path) -> None:
    with Fleet(tmp_path) as fleet:
        fleet.env["TMPDIR"] = str(tmp_path)
        fleet.push(make_file(tmp_path / "app.bin", 5_000_000), "app:1")
        folder = tmp_path / "out"
        folder.mkdir()
        get = fleet.start("get", "app:1", "-o", "out/app.bin", "--rate-down", "100K")
        until(lambda: len(os.listdir(folder)) == 2 and [*folder.glob("*.have")], "the parts")
        assert fleet.run("gc").code == 0
        assert len(os.listdir(folder)) == 2, "they are in use"
        get.kill()
        assert "part of an interrupted download" in fleet.run("gc").out
        assert os.listdir(folder) == []


def test_a_target_stays_listed_until_its_download_has_had_time_to_begin(tmp_path: Path) -> None:
    unfinished.list_unfinished(tmp_path, str(tmp_path / "app.bin"))
    [link] = (tmp_path / unfinished.FOLDER).iterdir()
    os.utime(link, (0, 0), follow_symlinks=False)
    unfinished.list_unfinished(tmp_path, str(tmp_path / "app.bin"))
    assert not [*unfinished.unfinished_in(tmp_path)] and link.is_symlink()
    os.utime(link, (0, 0), follow_symlinks=False)
    assert not [*unfinished.unfinished_in(tmp_path)] and not link.is_symlink()
