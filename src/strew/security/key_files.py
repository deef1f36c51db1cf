"""Files with signing keys. Private keys are readable only for their owner."""

import os
import secrets
from pathlib import Path

from strew.errors import ConfigurationError, DiskError, UsageError, quoted
from strew.logs import Logger
from strew.security.certificates.files import private_pem
from strew.security.trust.anchors import KEY_BYTES, PREFIX, PublicKey
from strew.security.trust.keys import SigningKey, public_key_from_pem
from strew.store.system.linking import link_or_copy
from strew.store.system.private import make_private
from strew.store.system.textfile import decode_text, expanded

PUBLISHER_FILE = "publisher.key"
"""File name of the publisher key in the data folder of `strew serve`."""

KEY_FILE_BYTES_MAX = 4096
"""A key in PEM has 119 bytes; a larger file is not a key."""

_log = Logger(__name__)


def read_signing_key(path: Path) -> SigningKey:
    """Read a private key. Raises ConfigurationError if the file is missing, invalid, or readable
    for other users."""
    pem = private_pem(path, "'strew key new FILE' makes one")
    try:
        return SigningKey.from_pem(pem)
    except ConfigurationError as error:
        raise ConfigurationError(
            f"key file {str(path)!r}: {error.message}", hint=error.hint
        ) from None


def new_signing_key(path: Path) -> SigningKey:
    """Create a key in a new file with mode 0600. Raises UsageError if the file exists, and
    DiskError if it cannot be written."""
    key = SigningKey(secrets.token_bytes(KEY_BYTES))
    partial = path.with_name(f"{path.name}.{secrets.token_hex(8)}")  # containers share pid 1
    try:
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        fd = os.open(partial, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
        try:
            with os.fdopen(fd, "wb") as file:
                file.write(key.pem)
                file.flush()
                os.fsync(file.fileno())
            _place(partial, path)
        finally:
            partial.unlink()
    except OSError as error:
        raise DiskError(
            f"cannot write key file {str(path)!r}: {error.strerror}", hint="choose another place"
        ) from None
    return key


def _place(partial: Path, path: Path) -> None:
    """Give the file its name. Unlike rename(2), this does not replace an existing file."""
    try:
        link_or_copy(None, str(partial), None, str(path))
    except FileExistsError:
        raise UsageError(
            f"{str(path)!r} exists", hint="keys are never replaced: choose another file"
        ) from None


def publisher_key(folder: Path) -> SigningKey:
    """The publisher key of a data folder, created if it is missing. Its mode is repaired: for
    `fsGroup`, Kubernetes opens all files of a volume to the group, and nobody can run chmod in a
    pod that does not start."""
    path = folder / PUBLISHER_FILE
    if make_private(path):
        _log.warning("other users had access to the publisher key; made it private", path=str(path))
    return read_signing_key(path) if os.path.lexists(path) else new_signing_key(path)


def read_public_key(text: str) -> PublicKey:
    """A public key from its text form, or from a file that contains this, or a public or private
    key in PEM. Raises UsageError."""
    if text.startswith(PREFIX):
        return PublicKey.parse(text)
    path = expanded(text)
    try:
        with path.open("rb") as file:
            content = decode_text(file.read(KEY_FILE_BYTES_MAX), path, UsageError)
    except (OSError, ValueError) as error:
        reason = getattr(error, "strerror", None) or "no such file"
        raise UsageError(
            f"{quoted(text)} is neither a public key nor a key file: {reason}",
            hint="a public key is written ed25519:...; 'strew key new FILE' makes a file",
        ) from None
    if "PRIVATE KEY" in content:
        return read_signing_key(path).public
    try:
        if content.startswith(PREFIX):  # the output of `strew key new`
            return PublicKey.parse(content.strip())
        return public_key_from_pem(content.encode())
    except UsageError as error:
        raise UsageError(f"{quoted(text)}: {error.message}", hint=error.hint) from None


def own_public_key(folder: Path, sign_with: Path | None = None) -> PublicKey | None:
    """The key with which a process signs: that of `sign_with`, or the one that `strew serve`
    created in its data folder. None if it has none, or this user cannot read it."""
    path = sign_with or folder / PUBLISHER_FILE
    try:
        return read_signing_key(path).public if path.exists() else None
    except (ConfigurationError, OSError):
        return None
