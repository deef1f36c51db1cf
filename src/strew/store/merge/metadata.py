"""Compares and sets the permissions, times and owners of the entries at a target."""

from __future__ import annotations

import errno
import os
import stat
from collections.abc import Callable
from typing import TYPE_CHECKING

from strew.store.merge.rules import Owners
from strew.store.merge.tree import with_inode
from strew.store.system import owners
from strew.store.system.linux import O_PATH
from strew.store.system.posix import keeps_modes

if TYPE_CHECKING:
    from strew.content.listing import Entry, Owner

_PERMISSIONS, _ALL_BITS = 0o777, 0o7777

FORMATS = {"file": stat.S_IFREG, "hard": stat.S_IFREG, "dir": stat.S_IFDIR, "link": stat.S_IFLNK}

Refused = dict[str, OSError]
"""Why the `owners`, `permissions` or `times` of something could not be set."""

_ANY = -1
"""An id that stays as it is, as in chown(2)."""


class Metadata:
    """What a merge keeps of the entries, on the disk of `folder`. Without owners, what is at the
    target keeps its set-uid, set-gid and sticky bits."""

    def __init__(self, kept: Owners, folder: str) -> None:
        self._kept = kept
        self._has_modes = keeps_modes(folder)
        self._is_root = os.geteuid() == 0
        self._groups = {os.getegid(), *os.getgroups()}
        self._ids: dict[Owner, tuple[int, int]] = {}

    def fits(self, entry: Entry, mode: int, time_ns: int, user: int, group: int) -> bool:
        """Whether these values are those of an entry. Its attributes are not compared."""
        if entry.time_ns is not None and entry.time_ns != time_ns:
            return False
        mask = _PERMISSIONS
        if entry.owner is not None and self._kept != "none":
            ids, mask = self._ids.get(entry.owner) or self._ids_of(entry.owner), _ALL_BITS
            if user != ids[0] != _ANY or group != ids[1] != _ANY:
                return False
        return not (mode ^ entry.mode) & mask or entry.kind == "link" or not self._has_modes

    def is_set(
        self, folder_fd: int, name: str, entry: Entry, status: os.stat_result, mode: int | None
    ) -> bool:
        """Whether something has all that is kept of its entry. `mode` has permissions that count
        instead of the published ones."""
        seen = status.st_mode if mode is None else status.st_mode ^ mode ^ entry.mode
        if not self.fits(entry, seen, status.st_mtime_ns, status.st_uid, status.st_gid):
            return False
        if self._kept != "all" or not entry.attributes:
            return True
        found = owners.attributes_of(f"/proc/self/fd/{folder_fd}/{name}") or {}
        return entry.attributes.items() <= found.items()

    def may_set(self, status: os.stat_result) -> bool:
        """Whether a file may be adjusted where it is. Its other names would change too."""
        is_permitted = status.st_uid == os.geteuid() or (self._is_root and self._kept != "none")
        return is_permitted and status.st_nlink == 1

    def set(
        self, folder_fd: int, name: str, entry: Entry, mode: int | None, inode: int = 0
    ) -> Refused:
        """Give something what `is_set` asks for. Returns what could not be set. Raises OSError if
        it is gone, or has not this `inode`."""
        status = os.lstat(name, dir_fd=folder_fd)
        if self.is_set(folder_fd, name, entry, status, mode):
            return {}
        if stat.S_IFMT(status.st_mode) != FORMATS[entry.kind]:
            raise OSError(errno.ESTALE, os.strerror(errno.ESTALE))
        fd = with_inode(
            os.open(name, O_PATH | os.O_NOFOLLOW, dir_fd=folder_fd), inode or status.st_ino
        )
        try:
            return self._set(f"/proc/self/fd/{fd}", entry, status, mode)
        finally:
            os.close(fd)

    def _set(self, path: str, entry: Entry, status: os.stat_result, given: int | None) -> Refused:
        refused: Refused = {}

        def attempt(what: str, change: Callable[[], None]) -> bool:
            try:
                change()
            except OSError as error:
                refused[what] = error
            return what not in refused

        mode = (entry.mode if given is None else given) & _PERMISSIONS
        mode |= stat.S_IMODE(status.st_mode) & ~_PERMISSIONS
        has_owner = entry.owner is not None and self._kept != "none"
        if has_owner and attempt("owners", lambda: self._set_owner(path, entry, status)):
            mode = entry.mode  # not otherwise: a set-uid bit would give the rights of another user
        # a change of the owner clears set-uid bits
        needs_mode = mode != stat.S_IMODE(status.st_mode) or mode & ~_PERMISSIONS
        if needs_mode and entry.kind != "link":
            attempt("permissions", lambda: os.chmod(path, mode))
        if (time_ns := entry.time_ns) is not None:
            attempt("times", lambda: os.utime(path, ns=(time_ns, time_ns)))
        return refused

    def _set_owner(self, path: str, entry: Entry, status: os.stat_result) -> None:
        assert entry.owner is not None
        user, group = self._ids_of(entry.owner)
        if self._kept == "all":
            if not owners.give_at(path, entry):
                raise OSError(errno.EPERM, "the file system refuses its owner or attributes")
        elif user not in (status.st_uid, _ANY) or group not in (status.st_gid, _ANY):
            os.chown(path, user, group)

    def _ids_of(self, owner: Owner) -> tuple[int, int]:
        """The user and the group to give. Only root gives files away, or to a foreign group."""
        if (ids := self._ids.get(owner)) is None:
            ids = _, group = owners.ids_of(owner)
            if not self._is_root:
                ids = _ANY, group if group in self._groups else _ANY
            self._ids[owner] = ids
        return ids
