"""After every test, the source of each `cp`, `share` and `push` must be as it was before.

A source is watched while its command runs, in a process of tests.support.processes or in this one.
Only the paths to which the test itself writes in that time may differ. An audit hook tells which
these are, so no test has to declare them. It sees only files that are opened while the command
runs."""

import os
import stat
import sys
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import asynccontextmanager
from itertools import pairwise
from pathlib import Path
from types import FrameType
from typing import Any, Self

import pytest

import strew
from strew.store.system.temporary import PREFIX

_COMMANDS = ("cp", "share", "push")
_WRITING = os.O_WRONLY | os.O_RDWR
_PRODUCT, _TESTS = os.path.dirname(strew.__file__), str(Path(__file__).parents[1])

_CHANGES = {"os.rename": 2, "os.link": 2, "os.symlink": 2} | dict.fromkeys(
    [
        "open",
        "os.remove",
        "os.mkdir",
        "os.rmdir",
        "os.chmod",
        "os.chown",
        "os.utime",
        "os.truncate",
        "os.setxattr",
        "shutil.rmtree",
    ],
    1,
)
"""Audit events, and how many of their first arguments are paths."""

_watches: set["Watch"] = set()
harmed: list[str] = []
"""The paths that a command of the running test has changed."""


def state_of(root: str | Path) -> dict[str, object]:
    """What any write to a file, or to the folders below a root, would change."""
    state: dict[str, object] = {}
    paths = [str(root)]
    while paths:
        path = paths.pop()
        try:
            status = os.lstat(path)
            if stat.S_ISDIR(status.st_mode):
                state[path] = status.st_mode, status.st_ino
                paths += (f"{path}/{name}" for name in os.listdir(path))
            else:
                times = status.st_mtime_ns, status.st_ctime_ns
                state[path] = status.st_mode, status.st_ino, status.st_size, times
        except (FileNotFoundError, NotADirectoryError, PermissionError) as error:
            state[path] = error.errno
    return state


class Watch:
    """Compares a source, if there is one, with its state at the start."""

    def __init__(self, source: str | Path | None) -> None:
        self._root = os.path.realpath(source) if source else ""
        self._written: set[str] = set()
        if self._root:
            _watches.add(self)
            self._before = state_of(self._root)

    @classmethod
    def of_command(cls, words: Sequence[str], cwd: Path) -> Self:
        """The source is the first word that names a file or folder and follows no flag."""
        if not words or words[0] not in _COMMANDS:
            return cls(None)
        named = (
            os.path.join(cwd, word)
            for before, word in pairwise(words)
            if word and not str(before).startswith("-")
        )
        return cls(next((p for p in named if os.path.isfile(p) or os.path.isdir(p)), None))

    def end(self) -> None:
        """Its command has ended."""
        if self not in _watches:
            return
        after = state_of(self._root)
        _watches.discard(self)
        changed = {path for path, _ in self._before.items() ^ after.items()}
        harmed.extend(
            path
            for path in sorted(changed)
            if self._written.isdisjoint(map(str, (path, *Path(path).parents)))
        )


def _on_event(event: str, arguments: tuple[Any, ...]) -> None:
    if not _watches or event not in _CHANGES or (event == "open" and not arguments[2] & _WRITING):
        return
    frame: FrameType | None = sys._getframe(1)
    while frame and not frame.f_code.co_filename.startswith((_PRODUCT, _TESTS)):
        frame = frame.f_back
    if frame is None or not frame.f_code.co_filename.startswith(_TESTS):
        return
    for path in arguments[: _CHANGES[event]]:
        if isinstance(path, int):
            continue
        folder, name = os.path.split(os.path.abspath(os.fsdecode(path)))
        path = os.path.join(os.path.realpath(folder), name)
        if event != "os.mkdir" or not os.path.lexists(path):
            for watch in _watches.copy():
                watch._written.add(path)


sys.addaudithook(_on_event)


def _watching(ingested: Any) -> Any:
    @asynccontextmanager
    async def watched(path: Path, *arguments: Any, **keywords: Any) -> AsyncIterator[Any]:
        watch = Watch(None if PREFIX in str(path) else path)  # standard input is strew's own file
        try:
            async with ingested(path, *arguments, **keywords) as local:
                yield local
        finally:
            watch.end()

    return watched


@pytest.fixture(autouse=True)
def sources_stay_as_they_are(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    for name in ("strew.client.push.sources", "strew.client.share"):
        if (module := sys.modules.get(name)) is not None:
            monkeypatch.setattr(module, "ingested", _watching(module.ingested))
    harmed.clear()
    yield
    _watches.clear()
    assert not harmed, f"a command has changed its source: {harmed[:10]}"
