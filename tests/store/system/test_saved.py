"""Small state files of a data folder."""

import errno
from pathlib import Path
from unittest.mock import Mock

import pytest

from strew.store.system.saved import SavedFile


def test_the_next_process_loads_what_was_saved(tmp_path: Path) -> None:
    path = tmp_path / "new/state"
    assert SavedFile(path, list[int]).load() is None
    assert SavedFile(path, list[int]).save([1, 2])
    assert SavedFile(path, list[int]).load() == [1, 2]


@pytest.mark.parametrize("content", [b"", b"[1,", b"\xff\xfe", b'{"a": 1}'])
def test_a_damaged_file_is_replaced(tmp_path: Path, content: bytes) -> None:
    (tmp_path / "state").write_bytes(content)
    file = SavedFile(tmp_path / "state", list[int])
    assert file.load() is None and file.save([3]) and file.load() == [3]


def test_an_invalid_entry_does_not_lose_the_others(tmp_path: Path) -> None:
    (tmp_path / "state").write_text('[1, "two", 3]')
    assert SavedFile(tmp_path / "state", list[int]).load() == [1, 3]


def test_a_file_that_the_disk_did_not_give_is_not_replaced(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "state").write_text("[1]")
    file = SavedFile(tmp_path / "state", list[int])
    with monkeypatch.context() as failing:
        failing.setattr(Path, "open", Mock(side_effect=OSError(errno.EIO, "Input/output error")))
        assert file.load() is None
    assert not file.save([]) and (tmp_path / "state").read_text() == "[1]"


def test_an_error_while_saving_is_not_raised(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    assert not SavedFile(tmp_path / "file/state", int).save(1)
