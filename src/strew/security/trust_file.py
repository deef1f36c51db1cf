"""The trust file of a data folder, `trust.json`: trusted and revoked keys.

`strew key trust` and `strew key revoke` write it, and a running process loads the changes. A key is
trusted if this file or the setting `trust` has it, unless the file revokes it.
"""

import contextlib
import fcntl
import os
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Annotated

import msgspec

from strew.errors import ConfigurationError, DiskError, UsageError
from strew.protocol.publication import KeyIdText
from strew.security.trust.anchors import EVERY_NAME, Anchor, KeyId, PublicKey, parse_anchor
from strew.store.system.posix import write_whole
from strew.store.system.private import keep_private, make_private_folder, remedy_for
from strew.store.system.textfile import decode_text

TRUST_FILE = "trust.json"
LOCK_FILE = "trust.lock"

CONFIGURED_FILE = "trust.configured"
"""A copy for commands of the keys that the last process in a data folder had from its settings, one
per line. The process does not read it."""

ANCHORS_MAX = 1024
"""Maximum number of keys. More would only cost memory, as signatures name their key."""

FILE_BYTES_MAX = 1 << 20
"""The largest trust file that is read. An anchor has at most 400 bytes."""

FORM = 1
"""Version of the file format."""


class _Trusted(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    key: str
    pattern: str = EVERY_NAME


class _File(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    form: int = FORM
    trusted: Annotated[tuple[_Trusted, ...], msgspec.Meta(max_length=ANCHORS_MAX)] = ()
    revoked: Annotated[tuple[KeyIdText, ...], msgspec.Meta(max_length=ANCHORS_MAX)] = ()
    inherited: bool = False


class Policy(msgspec.Struct, frozen=True):
    """The content of the file."""

    anchors: tuple[Anchor, ...] = ()
    revoked: tuple[KeyId, ...] = ()
    is_inherited: bool = False
    """Whether all anchors have come from an issuer, and none from the operator."""

    def trusting(self, anchor: Anchor) -> "Policy":
        """Add an anchor. Its key is no longer revoked."""
        revoked = tuple(key for key in self.revoked if key != anchor.key.id)
        return Policy(tuple(dict.fromkeys((*self.anchors, anchor))), revoked)

    def inheriting(self, anchors: Iterable[Anchor]) -> "Policy":
        """Add the anchors of an issuer. A revoked key stays revoked."""
        all_anchors = tuple(dict.fromkeys((*self.anchors, *anchors)))
        return Policy(all_anchors, self.revoked, self.is_inherited or not self.anchors)

    def revoking(self, key: KeyId) -> "Policy":
        """Revoke a key. Its anchors stay: without any, those of an issuer would be trusted."""
        return Policy(self.anchors, tuple(dict.fromkeys((*self.revoked, key))), self.is_inherited)


class TrustFile:
    """The trust file of one data folder. A missing file trusts and revokes nothing."""

    def __init__(self, folder: Path) -> None:
        self.path = folder / TRUST_FILE

    def stamp(self) -> tuple[int, ...]:
        """A value that changes whenever the file is changed; empty if there is no file."""
        try:
            found = self.path.stat()
        except OSError:
            return ()
        return (found.st_mtime_ns, found.st_size, found.st_ino)

    def read(self) -> Policy:
        """Read the file. Raises DiskError if it cannot be read; ConfigurationError if it is
        invalid."""
        try:
            raw = self.path.read_bytes()
        except FileNotFoundError:
            return Policy()
        except OSError as error:
            raise DiskError(
                f"cannot read the trust file {self.path}: {error.strerror}",
                hint=remedy_for(self.path.parent),
            ) from None
        if len(raw) > FILE_BYTES_MAX:
            raise self._bad(f"larger than {FILE_BYTES_MAX} bytes")
        try:
            file = msgspec.json.decode(decode_text(raw, self.path), type=_File)
            if file.form != FORM:
                raise self._bad(f"format {file.form}; this version of strew supports {FORM}")
            anchors = tuple(
                Anchor(PublicKey.parse(entry.key), entry.pattern) for entry in file.trusted
            )
        except msgspec.DecodeError as error:
            raise self._bad(str(error)) from None
        except UsageError as error:
            raise self._bad(error.message) from None
        return Policy(anchors, tuple(KeyId(key) for key in file.revoked), file.inherited)

    def change(self, edit: Callable[[Policy], Policy]) -> Policy:
        """Apply `edit` to the content and save the result, which a running process then loads.
        Concurrent commands wait for each other. Raises DiskError if the file cannot be written, and
        UsageError if there are too many keys."""
        folder = self.path.parent
        try:
            make_private_folder(folder)
            lock = os.open(folder / LOCK_FILE, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o600)
        except OSError as error:
            raise self._unwritable(error) from None
        try:
            with contextlib.suppress(OSError):  # a file system without locks
                fcntl.flock(lock, fcntl.LOCK_EX)
            policy = edit(self.read())
            if max(len(policy.anchors), len(policy.revoked)) > ANCHORS_MAX:
                raise UsageError(f"{self.path}: at most {ANCHORS_MAX} keys", hint="use patterns")
            trusted = tuple(_Trusted(anchor.key.text, anchor.pattern) for anchor in policy.anchors)
            raw = msgspec.json.encode(_File(FORM, trusted, policy.revoked, policy.is_inherited))
            keep_private(lock, folder)
            write_whole(self.path, msgspec.json.format(raw) + b"\n")
        except OSError as error:
            raise self._unwritable(error) from None
        finally:
            os.close(lock)
        return policy

    def note_configured(self, anchors: Iterable[Anchor]) -> None:
        """Write CONFIGURED_FILE. If that fails it is deleted, and commands need --trust."""
        path, text = self.path.with_name(CONFIGURED_FILE), "".join(f"{each}\n" for each in anchors)
        with contextlib.suppress(OSError):
            if text:
                return write_whole(path, text.encode(), durable=False)
        with contextlib.suppress(OSError):
            path.unlink(missing_ok=True)

    def configured(self) -> list[Anchor]:
        """The keys in CONFIGURED_FILE; none if it cannot be read."""
        try:
            text = self.path.with_name(CONFIGURED_FILE).read_text()
            return list(map(parse_anchor, text.splitlines()))
        except (OSError, ValueError, UsageError):
            return []

    def _bad(self, rule: str) -> ConfigurationError:
        return ConfigurationError(
            f"{self.path}: {rule}", hint="restore it, or delete it and use 'strew key trust' again"
        )

    def _unwritable(self, error: OSError) -> DiskError:
        return DiskError(
            f"{self.path} cannot be written: {error.strerror}", hint=remedy_for(self.path.parent)
        )
