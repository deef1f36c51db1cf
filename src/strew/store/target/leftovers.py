"""Finds and deletes what ended processes left beside targets.

A killed `strew get`, or a node whose data folder was lost, leaves a `.part` that is in no index. It
is deleted if nobody has the lock of its list of chunks, and another version took its place, or
nothing was written to it for `ABANDONED_S`.

`Deletion` looks for old versions and marks once for each folder. A command may leave an old version
after that, if the version is still in use when the command ends. So each download also looks for
the old versions of its own target."""

import contextlib
import fcntl
import os
import stat
import threading
from collections.abc import Container
from functools import partial

from strew import clocks
from strew.limits.bounded import BoundedMap
from strew.store.chunks.claims import ClaimList
from strew.store.chunks.copy import OldVersion
from strew.store.system.folders import OPEN_SAFELY, folder_of, open_folder, remove_in
from strew.store.target import hidden
from strew.store.target.deletion import ABANDONED_S, Deletion
from strew.store.target.parts import hide_old
from strew.store.target.swap import restore_old

PROBES_KEPT_S = 3600.0
"""The age at which a leftover probe is deleted. A probe of `parts` lives for milliseconds."""

_LOOKING_MAX = 0.01
"""Part of the time that looking through one folder may take: it may have thousands of files."""

_LOOKED_QUICKLY_S = 0.001
_FOLDERS_MAX = 1024


class Leftovers:
    """Deletes abandoned downloads beside targets, in the background. It is thread-safe."""

    def __init__(self, deletion: Deletion) -> None:
        self.cleaned: set[str] = set()
        """Folders that were cleaned up when the store was opened."""
        self._deletion = deletion
        self._lock = threading.Lock()
        self._found: BoundedMap[str, tuple[float, list[str]]] = BoundedMap(_FOLDERS_MAX)
        """The hidden names in each folder, and when to look again."""

    def clean(self, root: str, known: Container[str]) -> None:
        """Clean up the folder of a target before something is downloaded there. `known`: names of
        downloads and replaced versions in the index."""
        folder, target = os.path.split(root)
        with self._lock:
            if folder not in self.cleaned and folder not in self._found:
                restore_old(folder, {target}, known)
                self._deletion.find(folder, known)
        for name in self._names_in(folder):
            if hidden.is_probe(name):
                self._deletion.later(partial(_remove_probe, folder, name))
            elif name.endswith(hidden.OLD):
                if hidden.is_of(name, target) and name not in known:
                    self._deletion.later(partial(self._remove_old, root, name))
            elif name not in known:
                self._remove(folder, target, name, ABANDONED_S)

    def replaced(self, root: str) -> None:
        """Delete downloads of other versions to a path where one was just installed."""
        folder, target = os.path.split(root)
        for name in self._names_in(folder):
            if hidden.is_part(name) and hidden.is_of(name, target):
                self._remove(folder, target, name, 0.0)

    def _names_in(self, folder: str) -> list[str]:
        """Names of downloads, probes and old versions in a folder."""
        now = clocks.monotonic_s()
        with self._lock:
            again_s, names = self._found.get(folder, (0.0, []))
            if now < again_s:
                return names
            try:
                found = [name for name in os.listdir(folder) if name.startswith(hidden.PREFIX)]
            except OSError:
                return []
            names = [name for name in found if hidden.is_part(name) or hidden.is_probe(name)]
            names += [name for name in found if hidden.is_old(name) and name.endswith(hidden.OLD)]
            names += [
                part
                for name in found
                if name.endswith(".have") and (part := _part_of(name)) not in found
            ]
            took_s = clocks.monotonic_s() - now
            pause_s = took_s / _LOOKING_MAX if took_s > _LOOKED_QUICKLY_S else 0.0
            self._found[folder] = (now + pause_s, names)
            return names

    def _remove(self, folder: str, target: str, name: str, idle_s: float) -> None:
        self._deletion.later(partial(self._remove_part, folder, target, name, idle_s))

    def _remove_old(self, root: str, name: str) -> None:
        """Delete an old version, unless it has gone since it was listed, or the target is missing:
        then the old version may be the only one, between the steps of a swap."""
        if os.path.lexists(root) and os.path.lexists(os.path.join(os.path.dirname(root), name)):
            self._deletion.remove(root, OldVersion(name))

    def _remove_part(self, folder: str, target: str, name: str, idle_s: float) -> None:
        folder_fd = open_folder(folder)
        try:
            old = _remove_unused(folder_fd, hidden.target_in(name, (target,)), name, idle_s)
        finally:
            os.close(folder_fd)
        if old:
            self._deletion.remove(
                os.path.join(folder, hidden.target_in(old, (target,))), OldVersion(old)
            )


def is_unused_part(path: str) -> bool:
    """Whether no process writes to a download."""
    with contextlib.suppress(OSError), folder_of(path) as (folder_fd, name):
        return not ClaimList.is_locked(folder_fd, f"{name.removesuffix('.part')}.have")
    return False


def remove_unused_part(path: str) -> None:
    """Delete a download, unless a process uses it. If it turns out to be an old version, the next
    download to its target deletes that. Raises OSError if a file cannot be deleted."""
    with folder_of(path) as (folder_fd, name):
        _remove_unused(folder_fd, hidden.stem_of(name), name, 0.0)


def _remove_unused(folder_fd: int, target: str, name: str, idle_s: float) -> str:
    """Delete a `.part` and its list, unless a process uses them or has written to them within
    `idle_s`. If the old version has that name, after a kill during the swap, it gets a hidden name
    of its own, which is returned. Raises OSError if a file cannot be deleted."""
    claims = f"{name.removesuffix('.part')}.have"
    claims_fd = -1
    try:
        try:
            claims_fd = os.open(claims, os.O_RDWR | OPEN_SAFELY, dir_fd=folder_fd)
            fcntl.flock(claims_fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return ""
        except OSError:  # it is just being created, or the file system has no locks
            idle_s = max(idle_s, ABANDONED_S)
        statuses = _status(folder_fd, name), _status(folder_fd, claims)
        used_unix_s = [status.st_mtime for status in statuses if status is not None]
        if not used_unix_s or clocks.unix_s() - max(used_unix_s) < idle_s:
            return ""
        if old := hide_old(folder_fd, target, name, claims):
            remove_in(folder_fd, claims)
            return old
        part = _status(folder_fd, name)
        if part is None or ClaimList.inode(folder_fd, claims) in (0, part.st_ino):
            remove_in(folder_fd, name)
            remove_in(folder_fd, claims)
        return ""
    finally:
        if claims_fd >= 0:
            os.close(claims_fd)


def _status(folder_fd: int, name: str) -> os.stat_result | None:
    try:
        return os.stat(name, dir_fd=folder_fd, follow_symlinks=False)
    except FileNotFoundError:
        return None


def _part_of(claims: str) -> str:
    return f"{claims.removesuffix('.have')}.part"


def _remove_probe(folder: str, name: str) -> None:
    path = os.path.join(folder, name)
    with contextlib.suppress(FileNotFoundError):
        status = os.lstat(path)
        is_ours = stat.S_ISREG(status.st_mode) and status.st_size == 0
        if is_ours and clocks.unix_s() - status.st_mtime > PROBES_KEPT_S:
            os.unlink(path)
