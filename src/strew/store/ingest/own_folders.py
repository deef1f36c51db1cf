"""strew's own folders, which are never part of a source: they have keys, and they change while the
source is read."""

import os
from collections.abc import Iterable
from fnmatch import fnmatchcase
from pathlib import Path

from strew.store.system import temporary
from strew.store.system.private import LOCK_FILE

_IN_A_STORE = ("index.sqlite", "manifests", "held", LOCK_FILE)


class OwnFolders:
    """Recognises the given folders, the temporary folders of commands, and any folder with a store.
    `found` has the paths of those that were met."""

    def __init__(self, folders: Iterable[Path]) -> None:
        self._inodes: set[tuple[int, int]] = set()
        self.found: set[str] = set()
        for folder in folders:
            try:
                status = os.stat(folder)
            except OSError:
                continue  # then no scan can enter it either
            self._inodes.add((status.st_dev, status.st_ino))

    def has(self, folder: os.DirEntry[str]) -> bool:
        """Whether a folder is strew's. Raises OSError if it cannot be looked at."""
        if fnmatchcase(folder.name, temporary.PATTERN) and _has_all(folder, [temporary.LOCK]):
            return True  # it is gone when its command ends, so nobody misses it
        status = folder.stat()
        if (status.st_dev, status.st_ino) in self._inodes or _has_all(folder, _IN_A_STORE):
            self.found.add(folder.path)
            return True
        return False


def _has_all(folder: os.DirEntry[str], names: Iterable[str]) -> bool:
    return all(os.path.lexists(f"{folder.path}/{name}") for name in names)
