"""Files of several users, as root makes them; and umasks."""

import multiprocessing
import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

ROOT_ONLY = pytest.mark.skipif(os.geteuid() != 0, reason="needs files of other users")
OWNER, OTHER = 12345, 12346


@contextmanager
def masked(umask: int) -> Iterator[None]:
    before = os.umask(umask)
    try:
        yield
    finally:
        os.umask(before)


def entered_by_all(folder: Path) -> Path:
    """Make a folder that other users may enter and look into, wherever tests lie."""
    folder.mkdir(mode=0o755)
    for above in (folder, *folder.parents):
        if above.stat().st_uid == os.geteuid() and above != Path("/"):
            above.chmod(above.stat().st_mode | 0o055)
    return folder


def as_user(user: int, work: Callable[[], object]) -> int:
    """The exit code of a child that does this as another user: 0 if all went well."""

    def run() -> None:
        os.setgroups([])
        os.setgid(user)
        os.setuid(user)
        work()

    child = multiprocessing.get_context("fork").Process(target=run)
    child.start()
    child.join()
    assert child.exitcode is not None
    return child.exitcode
