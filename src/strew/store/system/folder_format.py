"""The format of a data folder: one number, in the file `format`.

The folder's databases carry the same number as their `user_version`. All code outside of
strew.migrations reads and writes only FORMAT, and a finished folder never imports that package.
"""

import contextlib
from pathlib import Path
from typing import Final

from strew.errors import DiskError
from strew.store.system.posix import write_whole

FORMAT: Final = 13
"""The number of the last step in strew.migrations.folder."""

FIRST_FORMAT: Final = 1
"""The format of a folder without the file."""

FORMAT_FILE: Final = "format"

UNFINISHED_FILE: Final = "unlocked.json"
"""A step leaves this file for the rest of a conversion, which needs the settings of a process; see
strew.migrations.access."""

_SIGNS_OF_USE = ("index.sqlite", "tracker.sqlite", "node.id", "tokens.json")
"""A folder without any of these is new, even if it was given keys."""

_SQLITE_MAGIC = b"SQLite format 3\0"
_USER_VERSION = slice(60, 64)
"""Where the header of an SQLite file has it (https://sqlite.org/fileformat.html)."""


def newer_error(path: Path, found: int) -> DiskError:
    """The error for a folder, or a file in it, that has a format beyond FORMAT."""
    return DiskError(
        f"{str(path)!r} is from a newer strew: it has format {found}, and this one reads {FORMAT}",
        hint="upgrade strew, or choose another --data folder",
    )


def require_known_format(folder: Path) -> None:
    """Raise DiskError if a folder is from a newer strew. This needs no lock. A folder that cannot
    be read passes, because whatever is read next reports that better."""
    with contextlib.suppress(OSError):
        saved_format(folder)


def saved_format(folder: Path) -> int:
    """The number in the file. Raises DiskError if it is damaged or beyond FORMAT, and OSError if it
    cannot be read."""
    path = folder / FORMAT_FILE
    try:
        digits = path.read_bytes().strip(b"\0\r\n ")
    except FileNotFoundError:
        return FIRST_FORMAT
    if not digits:  # a power loss came soon after the first start
        return FIRST_FORMAT
    if not (digits.isdigit() and len(digits) < 10):
        raise DiskError(
            f"{str(path)!r} is damaged: it has no number",
            hint="restore it, or delete it if no newer strew has used this folder",
        )
    if int(digits) > FORMAT:
        raise newer_error(folder, int(digits))
    return int(digits)


def save_format(folder: Path, number: int, *, durable: bool = True) -> None:
    """Replace the number. Raises OSError if the file cannot be written."""
    write_whole(folder / FORMAT_FILE, b"%d\n" % number, durable=durable)


def databases_in(folder: Path) -> list[Path]:
    """The SQLite files that carry the folder's format. They need not exist."""
    return [folder / "index.sqlite", folder / "tracker.sqlite", *folder.glob("shared-*.sqlite")]


def format_of(folder: Path) -> int:
    """The oldest format in a folder: a database may have been restored from a backup. This process
    must have none of them open, because closing a file ends its locks. Raises what `saved_format`
    raises."""
    formats = [saved_format(folder)]
    for path in databases_in(folder):
        with contextlib.suppress(OSError), path.open("rb") as file:  # its owner reports the error
            header = file.read(_USER_VERSION.stop)
            if header.startswith(_SQLITE_MAGIC):
                formats.append(int.from_bytes(header[_USER_VERSION]) or FORMAT)
    return min(formats)


def bring_up_to_date(folder: Path) -> None:
    """Give a folder FORMAT. The caller has its lock. Raises DiskError if the folder is newer or
    cannot be converted, and OSError if it cannot be read or written."""
    found = format_of(folder)
    if found == FORMAT:
        return
    if any((folder / name).exists() for name in _SIGNS_OF_USE):
        from strew.migrations.folder import migrate

        migrate(folder, found)
    else:  # each push and get has a new store, and should not wait for a flush
        save_format(folder, FORMAT, durable=False)
