"""The lock of one machine at a target that several machines share, as on NFS or Lustre.

flock may be missing there, or be local to each machine. But only one machine can create a file. The
one that has created it touches it regularly, and the others delete it if that stops."""

import os
from contextlib import suppress
from pathlib import Path
from typing import Final

from strew import clocks
from strew.store.target.hidden import NAME_BYTES_MAX, cut

TOUCH_EVERY_S: Final = 2.0

SILENT_S: Final = 30.0
"""A file that stays untouched for this long belongs to a dead machine. It is measured by the clock
of the machine that waits, as clocks may differ."""

_HOLDER_BYTES_MAX: Final = 4096


class SharedTargetLock:
    """A hidden file beside the target. `holder` names a lock of this machine that the caller has:
    a file with the same text was left by a killed process, and is taken over at once."""

    def __init__(self, target: Path, holder: str) -> None:
        self._path = target.with_name(f".{cut(target.name, NAME_BYTES_MAX)}.strew-turn")
        self._holder = os.fsencode(holder)
        self._is_ours = False
        self._seen: tuple[int, int] | None = None
        """The inode and the time of another machine's file, which it has had since `_seen_s`."""
        self._seen_s = 0.0

    def begin(self) -> bool:
        """Try to take the lock. Returns False while another machine has it. True also if no file
        can be made here: the download then reports why."""
        try:
            with self._path.open("xb") as file:
                self._is_ours = True
                file.write(self._holder)
        except FileExistsError:
            try:
                if self._is_left():
                    self._path.unlink()
            except OSError as error:
                return not isinstance(error, FileNotFoundError)
            return False
        except OSError:
            pass
        return True

    def _is_left(self) -> bool:
        with self._path.open("rb") as file:  # opening makes NFS ask its server for the time
            status, holder = os.fstat(file.fileno()), file.read(_HOLDER_BYTES_MAX)
        if (status.st_ino, status.st_mtime_ns) != self._seen:
            self._seen, self._seen_s = (status.st_ino, status.st_mtime_ns), clocks.monotonic_s()
        return holder == self._holder or clocks.monotonic_s() - self._seen_s > SILENT_S

    def touch(self) -> None:
        """Show the other machines that this one is alive. It is due every TOUCH_EVERY_S."""
        with suppress(OSError):
            if self._is_ours:
                os.utime(self._path)

    def end(self) -> None:
        """Let the next machine begin; later calls are ignored."""
        was_ours, self._is_ours = self._is_ours, False
        with suppress(OSError):
            if was_ours and self._path.read_bytes() in (self._holder, b""):
                self._path.unlink()
