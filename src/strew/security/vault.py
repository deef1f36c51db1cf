"""Access tokens on disk, and the admin token of the data folder's owner.

`tokens.json` has the keys with which requests are signed. It is replaced atomically and flushed
before a change is reported, so a used join token stays used after a power loss. `admin.token` has
the owner's admin token, created at the first start. Both files have mode 0600.
"""

from __future__ import annotations

import secrets
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path

import msgspec

from strew import clocks
from strew.errors import ConfigurationError, DiskError, StrewError
from strew.protocol.records import Spent
from strew.security.access.tokens import (
    ID_BYTES,
    SECRET_BYTES,
    Fault,
    Grant,
    Record,
    TokenRole,
    Tokens,
    id_of,
    is_token,
    pin_of,
)
from strew.store.system.posix import disk_error, write_whole
from strew.store.system.private import make_private_folder

TOKENS_FILE = "tokens.json"
ADMIN_FILE = "admin.token"

FORMAT_VERSION = 2
"""Version 1 is written as long as no read token has a scope, because strew 0.1.0 would ignore
it."""

FILE_BYTES_MAX = 4 << 20
"""Several times the size of a full table; a larger file is not ours."""


class Saved(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Content of the file."""

    version: int
    tokens: tuple[Record, ...] = ()


_version_decoder = msgspec.json.Decoder(dict[str, msgspec.Raw])
_decoder = msgspec.json.Decoder(Saved)


class Vault:
    """The tokens in `folder`. Every change is on disk when its call returns.

    Raises DiskError if the file cannot be read or written; ConfigurationError if it is from a newer
    version.
    """

    def __init__(self, folder: Path, clock: Callable[[], float] = clocks.unix_s) -> None:
        self._folder = folder
        self._path = folder / TOKENS_FILE
        self._clock = clock
        self._lock = threading.Lock()
        self._tokens = Tokens(_load(self._path))
        self.pin = b""
        """What new tokens have of the authority of this process, if it has one."""
        self._former_pins = {b""}

    def repin(self, pin: bytes) -> None:
        """Have new tokens pin another authority. The owner's token stays until the next start."""
        self._former_pins.add(self.pin)
        self.pin = pin

    def records(self) -> list[Record]:
        """All records, oldest first."""
        return self._tokens.records()

    def record(self, token_id: str) -> Record | None:
        """The record of a token."""
        return self._tokens.record(token_id)

    def now(self) -> float:
        """The current time in unix seconds."""
        return self._clock()

    def check(self, token: str) -> Grant | Fault:
        """Check a bearer token."""
        return self._tokens.check(token, self._clock())

    def grant(self, token_id: str, proves: Callable[[bytes], bool]) -> Grant | Fault:
        """Check the signer of a request; see Tokens.grant."""
        return self._tokens.grant(token_id, proves, self._clock())

    def make(
        self,
        role: TokenRole,
        *,
        name: str = "",
        scope: str = "",
        life_s: float | None = None,
        made_by: str = "",
        uses: int = 1,
        is_owners: bool = False,
        tracker: bool = False,
    ) -> tuple[Record, str]:
        """Create a token; see Tokens.make."""
        random_bytes = secrets.token_bytes(ID_BYTES + SECRET_BYTES)
        with self._changing():
            return self._tokens.make(
                role,
                self._clock(),
                random_bytes,
                name=name,
                scope=scope,
                life_s=life_s,
                made_by=made_by,
                uses=uses,
                pin=self.pin,
                is_owners=is_owners,
                tracker=tracker,
            )

    def revoke(self, token_id: str) -> Record:
        """Revoke a token; see Tokens.revoke."""
        with self._changing():
            return self._tokens.revoke(token_id, self._clock())

    def revoke_all(self, token_id: str) -> list[Record]:
        """Revoke a token and all valid tokens that were made with it, directly or indirectly.
        Returns their records, with the given token's first."""
        with self._changing():
            now = self._clock()
            made = self._tokens.made_with(token_id, now)
            ids = [token_id, *(record.id for record in made)]
            return [self._tokens.revoke(revoked, now) for revoked in ids]

    def use(self, token_id: str, source: str) -> bool:
        """Count one use of a join token; False if it is not valid."""
        with self._changing():
            record = self._tokens.record(token_id)
            now = self._clock()
            if record is None or record.role != "join" or record.state(now) != "live":
                return False
            self._tokens.use(token_id, now, source)
            return True

    def spend(self, token_id: str, spent: Spent, at_s: float) -> list[Record]:
        """Take over what the fleet knows of a token; see Tokens.spend."""
        with self._changing():
            return self._tokens.spend(token_id, spent, at_s, self._clock())

    def merge(self, others: Sequence[Record], spent: Mapping[str, Spent]) -> list[str]:
        """Take over the tokens of another tracker; see Tokens.merge."""
        with self._changing():
            return self._tokens.merge(others, spent, self._clock()) if others else []

    def own_admin_token(self) -> None:
        """Create the owner's admin token, unless `admin.token` has a valid one. An invalid
        one is revoked. So is one with the pin of another authority. Raises DiskError if the file
        cannot be read: its token would stay valid, and its holder would lose it."""
        path = self._folder / ADMIN_FILE
        try:
            token = _token_in(path)
        except OSError as error:
            raise disk_error(error, "read", path) from None
        if token is not None:
            grant = self.check(token)
            if isinstance(grant, Grant) and pin_of(token) in (self.pin, *self._former_pins):
                return
            if self.record(id_of(token)) is not None:
                self.revoke(id_of(token))
        _, text = self.make("admin", life_s=0.0, is_owners=True)
        _write(path, (text + "\n").encode())

    @contextmanager
    def _changing(self) -> Iterator[None]:
        """Save the changes made inside, or undo them if that fails."""
        with self._lock:
            before = self._tokens.records()
            try:
                yield
                if self._tokens.records() != before:
                    records = tuple(self._tokens.records())
                    is_new = any(record.role == "read" and record.scope for record in records)
                    saved = Saved(FORMAT_VERSION if is_new else 1, records)
                    _write(self._path, msgspec.json.encode(saved))
            except StrewError:
                self._tokens = Tokens(before)
                raise


def read_token(path: Path) -> str | None:
    """The token in a file; None if there is none that this user can read."""
    try:
        return _token_in(path)
    except OSError:
        return None


def _token_in(path: Path) -> str | None:
    """None if the file is missing or has no token. Raises OSError."""
    try:
        text = path.read_text("ascii").strip()
    except (FileNotFoundError, UnicodeDecodeError):
        return None
    return text if is_token(text) else None


def _load(path: Path) -> tuple[Record, ...]:
    try:
        with path.open("rb") as file:
            raw = file.read(FILE_BYTES_MAX + 1)
    except FileNotFoundError:
        return ()
    except OSError as error:
        raise DiskError(f"{path}: {error.strerror}", hint="check owner and permissions") from None
    try:
        version = msgspec.json.decode(_version_decoder.decode(raw)["version"], type=int)
        if version > FORMAT_VERSION:
            raise ConfigurationError(
                f"{path} has version {version}; this version of strew reads up to {FORMAT_VERSION}",
                hint="use the newer version of strew that wrote it",
            )
        return _decoder.decode(raw).tokens
    except (msgspec.DecodeError, KeyError, UnicodeDecodeError) as error:
        raise DiskError(
            f"{path} is damaged: {' '.join(str(error).split())}",
            hint="move it away and create new tokens; the old ones become invalid",
        ) from None


def _write(path: Path, content: bytes) -> None:
    """Replace a private file atomically and durably. Raises DiskError."""
    try:
        make_private_folder(path.parent)
        write_whole(path, content)
    except OSError as error:
        raise DiskError(
            f"cannot write {str(path)!r}: {error.strerror}",
            hint="free some disk space, or check the permissions",
        ) from None
