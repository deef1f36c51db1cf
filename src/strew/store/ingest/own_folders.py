"""strew's own folders, which are never part of a source: they have keys, and they change while the
source is read. Like excluded files, they stay at a target with `--delete`."""

import os
from collections.abc import Iterable
from fnmatch import fnmatchcase
from pathlib import Path

from strew.store.system import temporary
from strew.store.system.private import LOCK_FILE

_DEFAULT = "/.local/share/strew"

_IN_A_STORE = ("index.sqlite", "manifests", "held", LOCK_FILE)


class OwnFolders:
    """Recognises the given folders, the default data folder in any home folder, the temporary
    folders of commands, and any folder with a store. `found` has the paths that were met."""

    def __init__(self, folders: Iterable[Path] = ()) -> None:
        self._inodes: set[tuple[int, int]] = set()
        self.found: set[str] = set()
        for folder in folders:
            try:
                status = os.stat(folder)
            except OSError:
                continue  # then no scan can enter it either
            self._inodes.add((status.st_dev, status.st_ino))

    def has(self, folder: str) -> bool:
        """Whether a folder is strew's. Raises OSError if it cannot be looked at."""
        is_temporary = fnmatchcase(os.path.basename(folder), temporary.PATTERN)
        if is_temporary and _has_all(folder, [temporary.LOCK]):
            return True  # it is gone when its command ends, so nobody misses it
        if folder.endswith(_DEFAULT) or self._is_given(folder) or _has_all(folder, _IN_A_STORE):
            self.found.add(folder)
            return True
        return False

    def _is_given(self, folder: str) -> bool:
        if not self._inodes:
            return False
        try:
            status = os.stat(folder)
        except FileNotFoundError:
            return False
        return (status.st_dev, status.st_ino) in self._inodes


def _has_all(folder: str, names: Iterable[str]) -> bool:
    return all(os.path.lexists(f"{folder}/{name}") for name in names)
