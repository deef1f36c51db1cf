"""Runs variants of a story that begin alike. The beginning runs once, and each variant goes on in a
fork of that world, so it sees nothing of the other variants.

The world has replaced `os` and `open`, so this module uses `posix` and `FileIO`.
"""

import ctypes
import posix
import signal
import stat
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from io import FileIO

from tests.fleets.running import STUCK_S, Outcome, Run, Story, run_scenario
from tests.fleets.scenarios import Scenario

_fork = ctypes.PyDLL(None).fork
"""`os.fork` would reseed `random`, and tell `threading` that the other threads are gone."""


def _entries(folder: str) -> Iterator[tuple[str, int, int]]:
    """The path, inode and mode of everything below a folder. A folder follows its entries."""
    for name in posix.listdir(folder):
        status = posix.lstat(path := f"{folder}/{name}")
        if stat.S_ISDIR(status.st_mode):
            yield from _entries(path)
        yield path, status.st_ino, status.st_mode


def _read(path: str) -> bytes:
    with FileIO(path) as file:
        return file.readall()


class _SavedFiles:
    """The files of a world, which it shares with its forks. Some are open and have no name."""

    def __init__(self, folder: str) -> None:
        self._folder, self._entries = folder, set(_entries(folder))
        paths = [path for path, _, mode in self._entries if stat.S_ISREG(mode)]
        for entry in posix.scandir("/proc/self/fd"):
            if int(entry.name) > 2 and entry.is_file() and not entry.stat().st_nlink:
                paths.append(entry.path)
        self._contents = {path: _read(path) for path in paths}

    def restore(self) -> bool:
        """False if a file was deleted or replaced, as its inode cannot be brought back."""
        entries = list(_entries(self._folder))
        if not self._entries.issubset(entries):
            return False
        for path, inode, mode in entries:
            if (path, inode, mode) not in self._entries:
                (posix.rmdir if stat.S_ISDIR(mode) else posix.unlink)(path)
        for path, content in self._contents.items():
            if _read(path) != content:
                with FileIO(path, "w") as file:
                    file.write(content)
        return True


class _Spent(Exception):
    """The world cannot serve another variant."""


class Branching(Run):
    """Its `findings` say whether each variant has passed that ran in a fork."""

    _is_fork = False

    def branch(self, variants: Sequence[str]) -> str:
        """End the common beginning. Returns once for each variant, in a process of its own."""
        if len(variants) == 1:
            return variants[0]
        files, self.findings = _SavedFiles(str(self.fleet.world.folder)), {}
        for variant in variants:
            if (pid := _fork()) == 0:
                self._is_fork = True
                signal.setitimer(signal.ITIMER_VIRTUAL, STUCK_S, STUCK_S)  # forks inherit no timer
                return variant
            self.findings[variant] = posix.waitpid(pid, 0)[1] == 0
            if not files.restore():
                break
        raise _Spent

    def watch(self, story: Story) -> None:
        has_passed = False
        try:
            super().watch(story)
            has_passed = not self.fleet.violations
        except _Spent:
            pass
        finally:
            if self._is_fork:
                posix._exit(not has_passed)


def failures(
    scenario: Scenario, story: Callable[[Sequence[str], Branching], None], variants: Sequence[str]
) -> Iterator[tuple[str, Outcome]]:
    """The variants that break a promise. One that fails in a fork runs again for its outcome."""
    while variants:
        outcome = run_scenario(scenario, partial(story, variants), Branching)
        forked = outcome.findings or {}
        if outcome.promise:
            yield variants[0], outcome
        for variant, has_passed in forked.items():
            if not has_passed:
                yield variant, run_scenario(scenario, partial(story, [variant]), Branching)
        variants = variants[len(forked) or 1 :]
