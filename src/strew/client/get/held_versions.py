"""Versions that stay at a path of their own while a program loads them.

A node, like `strew get`, replaces a version by the next one at the same path. So a program gets
hard links to the files, in `files/NAME@ID` of the data folder, which take no more space. It holds
them with a shared lock. The last one that releases them deletes them. If its process has ended
instead, that is done when another version of the name arrives."""

import fcntl
import os
import shutil
from contextlib import suppress
from pathlib import Path

from strew.client.machine.state_folder import nearest_folder, state_folder
from strew.client.versions.records import touched_files
from strew.content.digest import ARTIFACT_ID_PREFIX
from strew.content.manifest import Manifest
from strew.settings.settings import Settings
from strew.store.system.folders import folder_of
from strew.store.system.posix import is_local_disk
from strew.store.system.private import make_private_folder
from strew.store.target.link_tree import link_entries
from strew.store.target.mark import Mark

_ID_CHARS = 16
_LOCK = ".hold"


class HeldVersion:
    """The folder of one version of a name. `root` is its file or folder."""

    def __init__(self, settings: Settings, name: str, manifest: Manifest) -> None:
        """Raises ConfigurationError if there is no data folder."""
        home = settings.data_folder.absolute()
        if not os.access(nearest_folder(home), os.W_OK):
            home = state_folder(home) or home
        short = manifest.id.removeprefix(ARTIFACT_ID_PREFIX)[:_ID_CHARS]
        self._manifest = manifest
        self.stem = Path(os.path.realpath(home), "files", f"{name or short}@")
        """The beginning of all paths that belong to the name."""
        self._folder = Path(f"{self.stem}{short}")
        self.root = self._folder / manifest.root.path
        self._fd = -1

    @property
    def working_copy(self) -> Path:
        """Where the name is downloaded to if no node follows it. It stays, so that the next version
        needs only the chunks that have changed."""
        return Path(f"{self.stem}{'folder' if self._manifest.is_tree else 'file'}")

    def hold(self) -> None:
        """Keep the files that are there, or will be. Raises OSError if it cannot be recorded."""
        lock = f"{self._folder}{_LOCK}"
        make_private_folder(self._folder.parent)
        while self._fd < 0:
            self._fd = os.open(lock, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
            try:
                fcntl.flock(self._fd, fcntl.LOCK_SH)
            except OSError:
                return  # without locks nothing is deleted
            if not _is_lock_at(self._fd, lock):
                self._close()

    def release(self) -> None:
        """Delete the files, unless others hold them. Later calls are ignored."""
        if self._fd >= 0:
            self._close()
            _delete_unless_held(self._folder)

    def _close(self) -> None:
        fd, self._fd = self._fd, -1
        os.close(fd)

    def delete_others(self) -> None:
        """Delete the versions of the name that nobody holds."""
        for lock in self.stem.parent.glob(f"{self.stem.name}*{_LOCK}"):
            _delete_unless_held(lock.with_suffix(""))

    def link(self, source: str, mark: Mark, *, may_copy: bool) -> bool:
        """Link the files of an installed version, or copy them if that fails and it `may_copy`.
        The caller has just found them unedited. False if they no longer fit its mark. Raises
        OSError if they cannot be linked."""
        manifest, new = self._manifest, Path(f"{self._folder}.new")
        root = new / manifest.root.path
        shutil.rmtree(new, ignore_errors=True)
        try:
            (root if manifest.is_tree else new).mkdir(parents=True)
            with suppress(FileNotFoundError):  # the check below fails then
                link_entries(manifest, source, str(root), _link_or_copy if may_copy else os.link)
            if touched_files(manifest, source if may_copy else str(root), mark) is None:
                return False
            with folder_of(str(root)) as (folder_fd, name):
                if Mark.read(folder_fd, name, name) is None:  # the links have changed the ctimes
                    mark.write_checked(folder_fd, name, name)
            shutil.rmtree(self._folder, ignore_errors=True)
            new.rename(self._folder)
        finally:
            shutil.rmtree(new, ignore_errors=True)
        return True


def _link_or_copy(source: str, path: str) -> None:
    try:
        os.link(source, path)
    except OSError:
        shutil.copy2(source, path)


def _is_lock_at(fd: int, path: str) -> bool:
    """Whether an open lock file is still at its path. False if another process has deleted the file
    while this one waited for its lock."""
    with suppress(FileNotFoundError):
        return os.path.samestat(os.fstat(fd), os.stat(path))
    return False


def _delete_unless_held(folder: Path) -> None:
    """Delete the folder of a version, unless a process holds it. On a shared file system nothing is
    deleted: the locks of other machines may not show."""
    lock = f"{folder}{_LOCK}"
    with suppress(OSError), open(lock, "r+b") as file:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        if is_local_disk(lock) and _is_lock_at(file.fileno(), lock):
            shutil.rmtree(folder, ignore_errors=True)
            os.unlink(lock)
