"""What commands leave on this machine outside a store, which `strew gc` lists and deletes."""

import contextlib
import os
import re
import shutil
import stat
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final, NamedTuple

from strew.client.temp_folder import temporary_places
from strew.client.unfinished import unfinished_in
from strew.store.system.posix import disk_error
from strew.store.system.temporary import left_in
from strew.store.target.leftovers import is_unused_part, parts_for, remove_unused_part

PUSHED: Final = "pushed"
SCANNED: Final = "scanned"

KEPT: Final = {
    PUSHED: "copy of a source, for patches",
    SCANNED: "digests of a source's files",
}
"""The folders in a data folder whose files only speed up the next run, and what each file is."""

_KILLED: Final = "temporary folder of a killed command"

_UNFINISHED: Final = "part of an interrupted download"

_KEY: Final = re.compile(r"[0-9a-f]{16,64}(?:\.\w+)?")
"""The name of such a file, with a suffix while it is written. Others may be a user's."""


class Leftover(NamedTuple):
    """A file or a folder that no command needs."""

    path: Path
    size_bytes: int
    what: str

    def delete(self) -> None:
        """Raises DiskError if it cannot be deleted."""
        try:
            with contextlib.suppress(FileNotFoundError):
                if self.what == _UNFINISHED:
                    remove_unused_part(str(self.path))
                    return
                (shutil.rmtree if self.what == _KILLED else os.unlink)(self.path)
        except OSError as error:
            raise disk_error(error, "delete", self.path) from None


def leftovers(data_folders: Iterable[Path]) -> list[Leftover]:
    """What commands have left in these data folders and in TMPDIR."""
    folders = dict.fromkeys(Path(os.path.realpath(folder)) for folder in data_folders)
    places = dict.fromkeys(
        place.resolve() for folder in (None, *folders) for place in temporary_places(folder)
    )
    return [
        *(file for folder in folders for name in KEPT for file in _kept_in(folder / name)),
        *(part for folder in folders for part in _unfinished_in(folder)),
        *(Leftover(path, _size_of(path), _KILLED) for place in places for path in left_in(place)),
    ]


def _kept_in(folder: Path) -> Iterator[Leftover]:
    for path in sorted(folder.glob("*")):
        with contextlib.suppress(OSError):  # a running command has renamed it
            status = path.lstat()
            if _KEY.fullmatch(path.name) and stat.S_ISREG(status.st_mode):
                yield Leftover(path, status.st_size, KEPT[folder.name])


def _unfinished_in(data: Path) -> Iterator[Leftover]:
    for anchor in unfinished_in(data):
        for part in map(Path, filter(is_unused_part, parts_for(anchor))):
            with contextlib.suppress(OSError):
                size_bytes = _size_of(part) if part.is_dir() else part.lstat().st_size
                yield Leftover(part, size_bytes, _UNFINISHED)


def _size_of(folder: Path) -> int:
    """Without the files that have another name too."""
    size_bytes = 0
    for parent, _, names in os.walk(folder):
        for name in names:
            with contextlib.suppress(OSError):
                status = os.lstat(os.path.join(parent, name))
                size_bytes += status.st_size if status.st_nlink == 1 else 0
    return size_bytes
