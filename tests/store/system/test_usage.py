"""Which programs and containers keep an old version on the disk."""

import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from strew.store.system import usage
from tests.support.users import OWNER, ROOT_ONLY, as_user, entered_by_all

HOLD = {
    "working directory": "import os; os.chdir(there + '/lib')",
    "open file": "file = open(there + '/lib/data')",
    "mapped file": (
        "import mmap; file = open(there + '/lib/data')\n"
        "kept = mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ); file.close()"
    ),
    "open folder": "import os; kept = os.open(there, os.O_RDONLY)",
}
"""What a program does with a version."""


@pytest.fixture
def version(tmp_path: Path) -> Path:
    folder = tmp_path.resolve() / "app (old)\n/1"
    (folder / "lib").mkdir(parents=True)
    (folder / "lib/data").write_bytes(b"x" * 5000)
    (folder / "lib/more").write_bytes(b"x")
    return folder


@contextmanager
def running(*words: str) -> Iterator[None]:
    """A program that has printed a line, until the context ends."""
    pipe = subprocess.PIPE
    with subprocess.Popen(words, stdin=pipe, stdout=pipe) as program:
        assert program.stdout is not None
        assert program.stdout.readline(), "it has ended"
        yield
        program.kill()


def python(code: str) -> tuple[str, ...]:
    return (sys.executable, "-c", f"{code}\nprint(flush=True); input()")


@pytest.mark.parametrize("how", HOLD)
def test_a_program_uses_what_it_works_with(version: Path, how: str) -> None:
    assert not usage.is_used(str(version))
    with running(*python(f"there = {str(version)!r}\n{HOLD[how]}")):
        assert usage.is_used(str(version))
        assert not usage.is_used(str(version) + "0")
    assert not usage.is_used(str(version))


def test_a_program_that_runs_uses_its_version(version: Path) -> None:
    shell = shutil.copy(os.path.realpath("/bin/sh"), version / "lib/program")
    with running(shell, "-c", "echo; read line"):
        assert usage.is_used(str(version))
    assert not usage.is_used(str(version))


def test_what_this_process_sends_is_not_in_use(version: Path) -> None:
    with (version / "lib/data").open():
        assert not usage.is_used(str(version))


@pytest.mark.system
@ROOT_ONLY
def test_a_mount_uses_a_version_wherever_it_is(version: Path, tmp_path: Path) -> None:
    """As a container does, which has its own mounts."""
    inside = tmp_path / "inside"
    inside.mkdir()
    mount = 'mount --bind "$0" "$1" && echo && read line'
    with running("unshare", "--mount", "sh", "-c", mount, str(version), str(inside)):
        assert usage.is_used(str(version))
        assert not usage.is_used(str(version.parent / "2"))
    assert not usage.is_used(str(version))


def test_one_look_answers_for_the_versions_on_one_mount(version: Path) -> None:
    """Mounts of containers are found by the device of the folder."""
    other, elsewhere = str(version.parent / "2"), "/proc/app"
    folder = usage.common_folder(str(version), [other])
    assert usage.Uses(folder).knows(other)
    assert not usage.Uses(other).knows(str(version))
    assert not usage.Uses("/").knows(elsewhere)
    assert usage.common_folder(elsewhere, [other]) == elsewhere


@pytest.mark.system
@ROOT_ONLY
def test_a_user_without_rights_sees_open_files_and_mounts_of_others(version: Path) -> None:
    """But not the working directory of another user's process."""
    shared = entered_by_all(version.parent / "shared")
    path = str(shared / "1")
    version.rename(path)
    for file in (path, f"{path}/lib", f"{path}/lib/data", f"{path}/lib/more"):
        os.chown(file, OWNER, OWNER)

    def is_seen() -> bool:
        return as_user(OWNER, lambda: os._exit(usage.is_used(path))) == 1

    assert not is_seen()
    for how in ("open file", "mapped file"):
        with running(*python(f"there = {path!r}\n{HOLD[how]}")):
            assert is_seen(), how
    mount = 'mount --bind "$0" /mnt && echo && read line'
    with running("unshare", "--mount", "sh", "-c", mount, path):
        assert is_seen()
    assert not is_seen()


def test_a_version_is_kept_for_a_while_where_others_are_hidden(
    version: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    real = os.path.exists
    monkeypatch.setattr(os.path, "exists", lambda path: path != "/proc/1" and real(path))
    assert usage.is_used(str(version))
    assert not usage.is_used(str(version), idle_s=usage.UNSEEN_S)
