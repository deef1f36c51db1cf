"""A small JSON file in a data folder with what a process remembers across restarts."""

import threading
from pathlib import Path
from typing import Generic, TypeVar

import msgspec

from strew.discovery.announce.protocol import decoded
from strew.errors import ProtocolError
from strew.logs import Logger
from strew.store.system.posix import disk_error, write_whole
from strew.store.system.private import make_private_folder

T = TypeVar("T")

FILE_BYTES_MAX = 64 << 20
"""The size limit of a saved file. A longer file counts as damaged."""

_log = Logger(__name__)


class SavedFile(Generic[T]):
    """A value of the type `kind`, replaced as a whole. Without a `path` nothing is kept.

    This is for what a process can do without: errors are logged, not raised. A damaged file is
    replaced by the next `save`. One that the disk did not give is never replaced, because it may
    have what this process does not know. Both methods block.
    """

    def __init__(self, path: Path | None, kind: type[T]) -> None:
        self._path = path
        self._decoder: msgspec.json.Decoder[T] = msgspec.json.Decoder(kind)
        self._is_unreadable = False
        self._saving = threading.Lock()

    def load(self) -> T | None:
        """The saved value; None if there is none, or it cannot be read. Invalid entries of a list
        are left out."""
        if self._path is None:
            return None
        try:
            with self._path.open("rb") as file:
                return decoded(file.read(FILE_BYTES_MAX), self._decoder, "content")
        except FileNotFoundError:
            return None
        except (OSError, ProtocolError) as error:
            if isinstance(error, OSError):
                self._on_unreadable(error, self._path)
            _log.warning("cannot read saved state", file=str(self._path), reason=str(error))
            return None

    def _on_unreadable(self, error: OSError, path: Path) -> None:
        self._is_unreadable = True

    def save(self, value: T) -> bool:
        """Replace the file. Returns whether the value is saved."""
        if self._path is None or self._is_unreadable:
            return False
        try:
            make_private_folder(self._path.parent)
            with self._saving:  # also while it encodes: a later call saves a later state
                write_whole(self._path, msgspec.json.encode(value))
        except OSError as error:
            _log.warning("cannot save state", file=str(self._path), reason=str(error))
            return False
        return True


class NeededFile(SavedFile[T]):
    """A file that is read once, at the start. `load` raises DiskError if the disk does not give it:
    a process that took that for its first start would run hooks again, delete versions that it has
    to keep, or admit evicted machines."""

    def _on_unreadable(self, error: OSError, path: Path) -> None:
        raise disk_error(error, "read", path) from None
