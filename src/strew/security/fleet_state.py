"""The file in a data folder that says whether its fleet is encrypted or locked."""

import contextlib
import os
from pathlib import Path

from strew.errors import ConfigurationError
from strew.security.certificates.keyring import FleetState
from strew.store.system.posix import disk_error, write_whole

STATE_FILE = "fleet.state"
"""The file with the state, as one word. A folder without it is encrypted."""

TOKENS_FILE = "tokens.json"
"""See strew.security.vault."""

FILE_BYTES_MAX = 4 << 20
"""The largest file of tokens or of the state that is read. That is several times the size of a full
table of tokens; a larger file is not ours."""


def state_in(folder: Path) -> FleetState:
    """The saved state. Raises ConfigurationError if it is damaged, because a guess could open a
    locked fleet, and DiskError."""
    word = _word_in(folder)
    if word not in (None, b"encrypted", b"locked"):
        raise ConfigurationError(
            f"{str(folder / STATE_FILE)!r} is damaged", hint="write 'encrypted' or 'locked' into it"
        )
    return "locked" if word == b"locked" else "encrypted"


def keep_state(folder: Path, state: FleetState) -> None:
    """Save the state durably, unless it is saved. A saved lock stays. Raises DiskError."""
    path, word = folder / STATE_FILE, _word_in(folder)
    if word in (state.encode(), b"locked"):
        return
    try:
        write_whole(path, f"{state}\n".encode())
    except OSError as error:
        if word != b"encrypted" or not _lock_in_place(path):
            raise disk_error(error, "write", path) from None


def _lock_in_place(path: Path) -> bool:
    """Overwrite the word `encrypted`, which works on a full disk. A write within one sector is
    atomic. Returns whether it has worked."""
    with contextlib.suppress(OSError), path.open("r+b", buffering=0) as file:
        file.write(b"locked".ljust(len(b"encrypted\n"), b"\n"))
        file.truncate(len(b"locked\n"))
        os.fsync(file.fileno())
        return True
    return False


def read_if_there(path: Path) -> bytes | None:
    """The content of a file of tokens or of the state; None if it is missing. Raises DiskError."""
    try:
        with path.open("rb") as file:
            return file.read(FILE_BYTES_MAX + 1)
    except (FileNotFoundError, NotADirectoryError):
        return None
    except OSError as error:
        raise disk_error(error, "read", path) from None


def _word_in(folder: Path) -> bytes | None:
    content = read_if_there(folder / STATE_FILE)
    return None if content is None else content.strip()
