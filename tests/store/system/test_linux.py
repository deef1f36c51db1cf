"""What `os` lacks with a Python that was built for old systems."""

import errno
import os
from pathlib import Path

import pytest

from strew.store.system import linux


@pytest.fixture(params=["os", "library", "kernel"])
def _provided_by(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Where the calls come from."""
    if request.param != "os":
        for name in ("copy_file_range", "memfd_create", "MFD_CLOEXEC"):
            monkeypatch.delattr(os, name, raising=False)
    if request.param == "kernel":

        class Old:
            syscall = linux.libc.syscall

        monkeypatch.setattr(linux, "libc", Old)


@pytest.mark.usefixtures("_provided_by")
def test_ranges_are_copied_between_files(tmp_path: Path) -> None:
    (tmp_path / "a").write_bytes(b"0123456789")
    with (tmp_path / "a").open("rb") as source, (tmp_path / "b").open("wb") as sink:
        fds = source.fileno(), sink.fileno()
        assert linux.copy_file_range(*fds, 100, 4, 2) == 6
        assert linux.copy_file_range(*fds, 100, 10, 8) == 0
    assert (tmp_path / "b").read_bytes() == b"\0\x00456789"
    with pytest.raises(OSError) as failed:
        linux.copy_file_range(-1, -1, 1, 0, 0)
    assert failed.value.errno == errno.EBADF


@pytest.mark.usefixtures("_provided_by")
def test_a_file_in_memory_is_not_inherited() -> None:
    fd = linux.memfd_create("chunk")
    assert os.readlink(f"/proc/self/fd/{fd}").startswith("/memfd:chunk")
    assert not os.get_inheritable(fd)
    os.close(fd)


def test_constants_are_those_of_this_machine() -> None:
    for name in ("O_PATH", "SEEK_DATA", "SEEK_HOLE"):
        assert getattr(linux, name) == getattr(os, name, getattr(linux, name))
