"""Deletes old versions, in the background if they are large.

A version that a program or a container uses is deleted later, when that has ended. What remains
when the process ends is found at the next start by its hidden name."""

import contextlib
import os
import threading
from collections import deque
from collections.abc import Callable, Container
from functools import partial

from strew import clocks
from strew.errors import StrewError
from strew.store.chunks.copy import OldVersion
from strew.store.system.folders import folder_of, remove
from strew.store.target import hidden
from strew.store.target.swap import delete_old

AT_ONCE_MAX = 256
"""Maximum number of entries in an old version that are deleted before the installation is reported.
Deleting 20,000 files takes seconds, and happens in the background."""

AT_ONCE_BYTES_MAX = 256 << 20
"""Like `AT_ONCE_MAX`, for the size of a single file: freeing its blocks and pages takes time,
too."""

LOOK_FIRST_S, LOOK_AGAIN_S = 1.0, 60.0
"""Intervals for checking whether an old version is still in use: doubled each time."""

ABANDONED_S = 7 * 24 * 3600.0
"""After this time an old version that another store wanted to keep is deleted: that one is gone."""


class Deletion:
    """Deletes old versions beside their targets, and runs the store's background jobs. It is
    thread-safe. `add_note` saves a message for the user about a path."""

    def __init__(self, add_note: Callable[[str, str], None]) -> None:
        self._add_note = add_note
        self._changed = threading.Condition()
        self._jobs: deque[Callable[[], None]] = deque()
        self._used: dict[tuple[str, str], None] = {}
        """(root, hidden name) of versions that are in use, in order."""
        self._pause_s = LOOK_FIRST_S
        """The time until the versions in use are looked at again."""
        self._thread: threading.Thread | None = None
        self._closing = False
        self._is_over = False

    def remove(self, root: str, old: OldVersion) -> None:
        """Delete an old version of `root`; at once if it is small."""
        if (name := hidden.kept_as_old(old.name)) != old.name:  # now every process may delete it
            with contextlib.suppress(OSError), folder_of(root) as (folder_fd, _):
                os.rename(old.name, name, src_dir_fd=folder_fd, dst_dir_fd=folder_fd)
                old = old._replace(name=name)
        if old.entry_count <= AT_ONCE_MAX and _size_of(root, old) <= AT_ONCE_BYTES_MAX:
            self._remove(root, old)
        else:
            self.later(partial(self._remove, root, old))

    def later(self, job: Callable[[], None]) -> None:
        """Run a job in the background. `close` waits for it."""
        with self._changed:
            self._jobs.append(job)
            self._start()
            self._changed.notify()

    def find(self, folder: str, kept: Container[str]) -> None:
        """Find what an earlier process left in a folder. `kept`: the old versions that
        stay, by `hidden.kept_as_old`. Those of other stores stay, too, for `ABANDONED_S`."""
        try:
            with os.scandir(folder) as entries:
                found = {entry.name: entry.inode() for entry in entries}
            found["."] = os.lstat(folder).st_ino  # its own mark may be inside it
        except OSError:
            return  # the folder does not exist now
        inodes = {
            *found.values(),
            *(hidden.inode_in(name) for name in found if hidden.is_old(name)),
        }
        for name in found:
            if hidden.is_old(name):
                if hidden.kept_as_old(name) not in kept and not _is_anothers(f"{folder}/{name}"):
                    target = hidden.target_in(name, found)
                    self.later(partial(self._remove, f"{folder}/{target}", OldVersion(name)))
            elif hidden.is_mark(name) and hidden.inode_in(name) not in inodes:
                self.later(partial(remove, f"{folder}/{name}"))

    def is_over(self) -> bool:
        """Whether background jobs must stop now."""
        return self._is_over

    def close(self, within_s: float | None = None) -> None:
        """Wait until all jobs are done, but at most `within_s`; the next start continues."""
        with self._changed:
            self._closing = True
            self._changed.notify()
            thread = self._thread
        if thread is not None:
            thread.join(within_s)
            self._is_over = True
            thread.join()

    def _start(self) -> None:
        if self._thread is None:
            self._thread = threading.Thread(target=self._run, name="strew-deletion", daemon=True)
            self._thread.start()

    def _run(self) -> None:
        while True:
            with self._changed:
                if not self._jobs and not self._closing:
                    self._changed.wait(self._pause_s if self._used else None)
                if self._is_over:
                    return
                if self._jobs:
                    job = self._jobs.popleft()
                elif self._closing:
                    return
                else:
                    job = self._look_again
            with contextlib.suppress(OSError, StrewError):  # the next start tries it again
                job()

    def _look_again(self) -> None:
        self._pause_s = min(2.0 * self._pause_s, LOOK_AGAIN_S)
        for root, name in list(self._used):
            self._remove(root, OldVersion(name))

    def _remove(self, root: str, old: OldVersion) -> None:
        try:
            notes = delete_old(root, old, self.is_over)
        except BlockingIOError:
            with self._changed:
                if (root, old.name) not in self._used:
                    self._pause_s = LOOK_FIRST_S
                self._used[root, old.name] = None
                self._start()
                self._changed.notify()  # the thread may wait without a timeout
            return
        except InterruptedError:
            return
        except (OSError, StrewError) as error:
            reason = (
                error.message if isinstance(error, StrewError) else os.strerror(error.errno or 0)
            )
            self._note(root, f"cannot delete an old version next to it ({old.name!r}): {reason}")
            return
        with self._changed:
            self._used.pop((root, old.name), None)
        for note in notes:
            self._note(root, note)

    def _note(self, root: str, line: str) -> None:
        with contextlib.suppress(StrewError):  # the disk is full: deletions must go on
            self._add_note(root, line)


def _size_of(root: str, old: OldVersion) -> int:
    try:
        return os.lstat(os.path.join(os.path.dirname(root), old.name)).st_size
    except OSError:
        return 0


def _is_anothers(path: str) -> bool:
    try:
        return (
            path.endswith(hidden.KEPT) and clocks.unix_s() - os.lstat(path).st_ctime < ABANDONED_S
        )
    except OSError:
        return True
