"""The files in a data folder that say whether its fleet is encrypted or locked.

`fleet.state` has the state. A lock has a second witness, the version in `tokens.json`. Every
release checks that version at its start, so those that know no lock refuse the folder. One witness
is enough for a folder to be locked.
"""

import os
import re
from pathlib import Path

from strew.errors import ConfigurationError
from strew.security.certificates.keyring import FleetState
from strew.store.system.posix import disk_error, write_whole

STATE_FILE = "fleet.state"
"""The file with the state, as one word. A folder without it is encrypted."""

TOKENS_FILE = "tokens.json"
"""See strew.security.vault."""

TOKENS_BYTES_MAX = 4 << 20
"""The largest `tokens.json` that is read. That is several times the size of a full table; a larger
file is not ours."""

LOCKED_VERSION = 4
"""The version of `tokens.json` in a locked folder. The format is that of version 3."""

_VERSION = re.compile(rb'"version"\s*:\s*(\d{1,9})')


def state_in(folder: Path) -> FleetState:
    """The saved state. Raises ConfigurationError if it is damaged, because a guess could open a
    locked fleet, and DiskError."""
    word = _word_in(folder)
    if word == b"locked" or _has_locked_tokens(folder):
        return "locked"
    if word not in (None, b"encrypted"):
        raise ConfigurationError(
            f"{str(folder / STATE_FILE)!r} is damaged", hint="write 'encrypted' or 'locked' into it"
        )
    return "encrypted"


def keep_state(folder: Path, state: FleetState) -> None:
    """Save the state durably, unless it is saved. A lock first closes the folder to earlier
    releases, so no crash leaves it locked and open to them. Raises DiskError."""
    try:
        if state == "locked":
            lock_tokens(folder)
    finally:
        if _word_in(folder) != state.encode():
            try:
                write_whole(folder / STATE_FILE, f"{state}\n".encode())
            except OSError as error:
                raise disk_error(error, "write", folder / STATE_FILE) from None


def lock_tokens(folder: Path) -> None:
    """Raise the version of `tokens.json` to LOCKED_VERSION. One digit is overwritten in place,
    which is atomic and works on a full disk. A file without a version is left alone, as every
    release refuses it. Raises DiskError."""
    path = folder / TOKENS_FILE
    try:
        if not path.exists():
            write_whole(path, b'{"version":%d,"tokens":[]}' % LOCKED_VERSION)
            return
        with path.open("r+b") as file:
            found = _VERSION.search(file.read(TOKENS_BYTES_MAX))
            if found is not None and int(found[1]) < LOCKED_VERSION:
                os.pwrite(file.fileno(), b"%d" % LOCKED_VERSION, found.end() - 1)
                os.fsync(file.fileno())
    except OSError as error:
        raise disk_error(error, "write", path) from None


def is_locked_by(tokens: bytes) -> bool:
    """Whether the content of a `tokens.json` is that of a locked folder."""
    found = _VERSION.search(tokens)
    return found is not None and int(found[1]) >= LOCKED_VERSION


def read_if_there(path: Path) -> bytes | None:
    """The content of one of these files, or None if it is missing. Raises DiskError."""
    try:
        with path.open("rb") as file:
            return file.read(TOKENS_BYTES_MAX + 1)
    except (FileNotFoundError, NotADirectoryError):
        return None
    except OSError as error:
        raise disk_error(error, "read", path) from None


def _word_in(folder: Path) -> bytes | None:
    content = read_if_there(folder / STATE_FILE)
    return None if content is None else content.strip()


def _has_locked_tokens(folder: Path) -> bool:
    return is_locked_by(read_if_there(folder / TOKENS_FILE) or b"")
