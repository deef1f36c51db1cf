"""Key and certificate files. They are replaced atomically, and private keys are readable only for
their owner."""

import os
import stat
from pathlib import Path

from strew.errors import ConfigurationError, DiskError
from strew.store.system.textfile import decode_text

FILE_BYTES_MAX = 1 << 20
"""The largest file that is read. A list of public CAs has some 200 KiB; a larger file is the wrong
one."""

OTHERS = 0o077
"""Permissions that a private key must not have."""


def is_there(path: Path) -> bool:
    """Whether anything has this name. Raises DiskError if the system cannot say, because a key that
    is missing is made anew."""
    try:
        os.lstat(path)
    except (FileNotFoundError, NotADirectoryError):
        return False
    except OSError as error:
        raise DiskError(f"cannot read {str(path)!r}: {error.strerror}") from None
    return True


def public_bytes(path: Path, hint: str) -> bytes:
    """Read a text file, without its byte order mark. Raises ConfigurationError, with `hint` if it
    cannot be read."""
    return decode_text(_read(path, hint)[0], path).encode()


def _read(path: Path, hint: str) -> tuple[bytes, int]:
    """The content and the permissions of a file."""
    try:
        with path.open("rb") as file:
            mode = stat.S_IMODE(os.fstat(file.fileno()).st_mode)
            raw = file.read(FILE_BYTES_MAX + 1)
    except (OSError, ValueError) as error:
        reason = getattr(error, "strerror", None) or "not the name of a file"
        raise ConfigurationError(f"{str(path)!r}: {reason}", hint=hint) from None
    if len(raw) > FILE_BYTES_MAX:
        raise ConfigurationError(f"{str(path)!r} is larger than {FILE_BYTES_MAX} bytes", hint=hint)
    return raw, mode


def private_bytes(path: Path, hint: str) -> bytes:
    """Read a private key file. Raises ConfigurationError if that fails, or if other users can read
    it."""
    raw, mode = _read(path, hint)
    if mode & OTHERS:
        raise ConfigurationError(
            f"private key {str(path)!r} can be read by others (mode {mode:04o})",
            hint=f"chmod 600 {path}",
        )
    return raw


def private_pem(path: Path, hint: str) -> bytes:
    """Like `private_bytes`, for a file that a user may have saved, and that must be text."""
    return decode_text(private_bytes(path, hint), path).encode()


def write_private(path: Path, raw: bytes) -> None:
    """Write a file that only its owner can read."""
    _write(path, raw, 0o600)


def write_public(path: Path, raw: bytes) -> None:
    """Write a file that everybody can read."""
    _write(path, raw, 0o644)


def _write(path: Path, raw: bytes, mode: int) -> None:
    """Replace a file atomically and durably. Raises DiskError."""
    partial = path.with_name(f".{path.name}.{os.getpid()}")
    try:
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        partial.unlink(missing_ok=True)
        fd = os.open(partial, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, mode)
        with os.fdopen(fd, "wb") as file:
            os.fchmod(fd, mode)
            file.write(raw)
            file.flush()
            os.fsync(fd)
        partial.replace(path)
    except OSError as error:
        raise DiskError(
            f"cannot write {str(path)!r}: {error.strerror}",
            hint="choose a folder that can be written",
        ) from None
