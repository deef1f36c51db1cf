"""What commands and programs leave on this machine outside a node's store. `strew gc` lists all of
it, and deletes what no process uses.

    DATA/pushed       the copy of the last push of each name   strew.client.push.last_push
    DATA/scanned      the digests of a source's files          strew.client.push.known_digests
    DATA/unfinished   links to the parts beside targets        strew.client.machine.unfinished
    DATA/fetch        the store of each download               strew.client.get.download_folder
    DATA/files        the versions of `strew.wait_for`         strew.client.get.held_versions
    DATA/downloaded   where downloads are                      strew.client.versions.records
    TMPDIR or DATA    temporary folders                        strew.client.machine.temp_folder

The state folder may stand in for DATA (strew.client.machine.state_folder). Users may have files in
any of these places, so only names of strew's own form count."""

import contextlib
import fcntl
import os
import re
import stat
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from strew.client.machine.kept import KEPT
from strew.client.machine.state_folder import state_folder
from strew.client.machine.temp_folder import temporary_places
from strew.client.machine.unfinished import unfinished_in
from strew.regexes import regex
from strew.store.system.folders import remove_resolved
from strew.store.system.posix import disk_error, is_local_disk
from strew.store.system.private import LOCK_FILE
from strew.store.system.temporary import left_in
from strew.store.target import hidden
from strew.store.target.hidden import parts_for
from strew.store.target.leftovers import is_unused_part, remove_unused_part

_KEY: Final = regex(r"[0-9a-f]{16,64}(?:\.\w+)?")
"""The name of such a file, with a suffix while it is written."""

_STORE: Final = regex(r".*-[0-9a-f]{16}", re.DOTALL)

_VERSION: Final = regex(r"[\w.-]+@(?:(?P<copy>file|folder)|[0-9a-f]{16}(?:\.new)?)")
"""A held version, or the copy to which its name is downloaded."""

_HOLD: Final = ".hold"


class Leftover(NamedTuple):
    """A file or a folder that a command has left. Without `remove` it is still needed."""

    path: Path
    size_bytes: int
    what: str
    remove: Callable[[Path], object] | None

    def delete(self) -> None:
        """Delete the file or folder. Raises DiskError if that fails."""
        assert self.remove is not None
        try:
            with contextlib.suppress(FileNotFoundError):
                self.remove(self.path)
        except OSError as error:
            raise disk_error(error, "delete", self.path) from None


def leftovers(data_folders: Iterable[Path]) -> list[Leftover]:
    """What commands have left in these data folders and in TMPDIR. Parts and temporary folders of
    running commands are left out."""
    folders = dict.fromkeys(Path(os.path.realpath(folder)) for folder in data_folders)
    homes = dict.fromkeys(home for data in folders for home in (data, state_folder(data)) if home)
    places = dict.fromkeys(
        place.resolve() for folder in (None, *folders) for place in temporary_places(folder)
    )
    finders = (_kept_in, _unfinished_in, _stores_in, _versions_in, _records_in)
    killed = "temporary folder of a killed command"
    return [
        *(leftover for find in finders for home in homes for leftover in find(home)),
        *(_measured(path, killed, remove_resolved) for place in places for path in left_in(place)),
    ]


def _kept_in(data: Path) -> Iterator[Leftover]:
    for name, what in KEPT.items():
        for path in sorted((data / name).glob("*")):
            with contextlib.suppress(OSError):  # a running command has renamed it
                if _KEY.fullmatch(path.name) and stat.S_ISREG(path.lstat().st_mode):
                    yield _measured(path, what, os.unlink)


def _unfinished_in(data: Path) -> Iterator[Leftover]:
    def remove(part: Path) -> None:
        remove_unused_part(str(part))

    for anchor in unfinished_in(data):
        for part in filter(is_unused_part, parts_for(anchor)):
            yield _measured(Path(part), "part of an interrupted download", remove)


def _stores_in(data: Path) -> Iterator[Leftover]:
    """The stores of downloads in a data folder. A download without a target has its content in its
    store."""
    for store in sorted((data / "fetch").glob("*")):
        if _STORE.fullmatch(store.name) and os.path.isfile(store / LOCK_FILE):
            locks = [store.with_name(f"{store.name}.lock"), store / LOCK_FILE]
            remove = partial(_remove_locked, locks) if _are_free(locks) else None
            which = "an interrupted" if remove else "a running"
            yield _measured(store, f"store of {which} download", remove)


def _versions_in(data: Path) -> Iterator[Leftover]:
    """The versions and copies that `strew.wait_for` has left in a data folder. A name's copy may be
    written to while any version of the name is held."""
    for parent, folders, files in os.walk(data / "files"):
        for name in sorted((*folders, *files)):
            if found := _VERSION.fullmatch(name):
                stem = f"{name.partition('@')[0]}@*" if found["copy"] else name.removesuffix(".new")
                locks = sorted(Path(parent).glob(stem + _HOLD))
                is_free = is_local_disk(parent) and _are_free(locks)
                remove = partial(_remove_version, locks) if is_free else None
                what = f"{'download' if found['copy'] else 'version'} of strew.wait_for"
                yield _measured(Path(parent, name), what, remove, owns_links=bool(found["copy"]))
        folders[:] = sorted(name for name in folders if "@" not in name)


def _records_in(data: Path) -> Iterator[Leftover]:
    """The records of the latest downloads. They stay, because programs find their files by them
    while no tracker answers."""
    if (folder := data / "downloaded").is_dir():
        yield _measured(folder, "records of the latest downloads", None)


@contextlib.contextmanager
def _locking(locks: list[Path]) -> Iterator[bool]:
    """Take those of the locks that exist. Gives False if one is in use or cannot be tested."""
    with contextlib.ExitStack() as stack:
        is_ours = True
        try:
            for lock in locks:
                with contextlib.suppress(FileNotFoundError):
                    file = stack.enter_context(lock.open("r+b"))
                    fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError:
            is_ours = False
        yield is_ours


def _are_free(locks: list[Path]) -> bool:
    with _locking(locks) as is_ours:
        return is_ours


def _remove_locked(locks: list[Path], folder: Path) -> None:
    """Delete a folder, unless a process has begun to use it since it was listed."""
    with _locking(locks) as is_ours:
        if is_ours:
            remove_resolved(folder)


def _remove_version(locks: list[Path], path: Path) -> None:
    """Like `_remove_locked`, for a file or a folder in `files`, with its hold and its marks."""
    with _locking(locks) as is_ours:
        if is_ours:
            remove_resolved(path)
            path.with_name(path.name + _HOLD).unlink(missing_ok=True)
            for other in path.parent.iterdir():
                if hidden.is_mark(other.name) and hidden.is_of(other.name, path.name):
                    other.unlink()


def _measured(
    path: Path, what: str, remove: Callable[[Path], object] | None, *, owns_links: bool = False
) -> Leftover:
    """Build a leftover with the size of its files. Files that have another name too count only for
    the one leftover that `owns_links`."""
    below = [os.path.join(parent, name) for parent, _, names in os.walk(path) for name in names]
    size_bytes = 0
    for file in below if path.is_dir() else [str(path)]:
        with contextlib.suppress(OSError):
            status = os.lstat(file)
            size_bytes += status.st_size if owns_links or status.st_nlink == 1 else 0
    return Leftover(path, size_bytes, what, remove)
