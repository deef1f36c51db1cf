"""No command deletes a temporary folder that another one is just making."""

import fcntl
import os

import pytest

from strew import clocks
from strew.store.system import temporary


@pytest.mark.parametrize("ahead_s", [0, 86400])
def test_a_folder_is_not_deleted_before_it_is_locked(tmp_path, monkeypatch, ahead_s):
    folder, flock, now_s = tmp_path / f"{temporary.PREFIX}12345678", fcntl.flock, clocks.unix_s()
    folder.mkdir()

    def lock_after_a_sweep(*arguments):
        monkeypatch.setattr(fcntl, "flock", flock)
        temporary.delete_left(tmp_path)
        flock(*arguments)

    monkeypatch.setattr(clocks, "unix_s", lambda: now_s + ahead_s)
    monkeypatch.setattr(fcntl, "flock", lock_after_a_sweep)
    lock = temporary.lock_folder(folder)
    temporary.delete_left(tmp_path)
    assert folder.exists()
    os.close(lock)
    temporary.delete_left(tmp_path)
    assert not folder.exists()
