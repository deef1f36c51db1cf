"""State files that a process cannot do without."""

from typing import TypeVar

from strew.discovery.announce.protocol import decoded
from strew.errors import ProtocolError
from strew.logs import Logger
from strew.store.system.posix import disk_error
from strew.store.system.saved import FILE_BYTES_MAX, SavedFile

T = TypeVar("T")

_log = Logger(__name__)


class NeededFile(SavedFile[T]):
    """A file that is read once, at the start. A process that took an error for its first start
    would run hooks again, delete versions that it has to keep, or admit evicted machines."""

    def load(self) -> T | None:
        """The saved value; None if there is none, or if it is damaged, which no later start would
        change. Raises DiskError if the file cannot be read."""
        path = self._path
        if path is None:
            return None
        try:
            with path.open("rb") as file:
                return decoded(file.read(FILE_BYTES_MAX), self._decoder, "content")
        except FileNotFoundError:
            return None
        except OSError as error:
            raise disk_error(error, "read", path) from None
        except ProtocolError as error:
            _log.warning("cannot read saved state", file=str(path), reason=str(error))
            return None
