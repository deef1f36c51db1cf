"""The file in a data folder that says whether its fleet is encrypted or locked."""

from pathlib import Path

from strew.errors import ConfigurationError
from strew.security.certificates.keyring import FleetState
from strew.store.system.posix import disk_error, write_whole

STATE_FILE = "fleet.state"
"""One word. The data folders of released versions do not have it."""


def state_in(folder: Path) -> FleetState:
    """The saved state. Raises ConfigurationError if it is damaged, because a guess could open a
    locked fleet, and DiskError."""
    path = folder / STATE_FILE
    try:
        word = path.read_bytes().strip()
    except FileNotFoundError:
        return "clear"
    except OSError as error:
        raise disk_error(error, "read", path) from None
    if word not in (b"encrypted", b"locked"):
        raise ConfigurationError(
            f"{str(path)!r} is damaged", hint="write 'encrypted' or 'locked' into it"
        )
    return "locked" if word == b"locked" else "encrypted"


def keep_state(folder: Path, state: FleetState) -> None:
    """Save the state durably. Raises DiskError."""
    try:
        write_whole(folder / STATE_FILE, f"{state}\n".encode())
    except OSError as error:
        raise disk_error(error, "write", folder / STATE_FILE) from None
