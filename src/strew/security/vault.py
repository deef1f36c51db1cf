"""Access tokens on disk, and the admin token of the data folder's owner.

`tokens.json` has what tokens are checked with. It is replaced atomically and flushed
before a change is reported, so a used join token stays used after a power loss. `admin.token` has
the owner's admin token, created at the first start. Both files have mode 0600.
"""

from __future__ import annotations

import secrets
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

import msgspec

from strew import clocks
from strew.errors import DiskError, StrewError
from strew.logs import Logger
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
from strew.store.system import reserve
from strew.store.system.posix import disk_error, write_whole
from strew.store.system.private import make_private_folder
from strew.store.system.textfile import decode_text

TOKENS_FILE = "tokens.json"
ADMIN_FILE = "admin.token"

FILE_BYTES_MAX = 4 << 20
"""The largest file of tokens that is read. That is several times the size of a full table of
tokens; a larger file is not ours."""

_VERSION = 3
"""The version of the list of tokens. Readers go by the format of the folder or database."""

_log = Logger(__name__)


class Saved(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Content of the file."""

    version: int
    tokens: tuple[Record, ...] = ()


_decoder = msgspec.json.Decoder(Saved)


class Vault:
    """The tokens in `folder`. Every change is on disk when its call returns.

    Raises DiskError if the file cannot be read or written.
    """

    def __init__(self, folder: Path, clock: Callable[[], float] = clocks.unix_s) -> None:
        self._folder = folder
        self._path = folder / TOKENS_FILE
        self._clock = clock
        self._lock = threading.Lock()
        raw = read_if_there(self._path)
        self._tokens = Tokens(() if raw is None else parse_saved(raw, str(self._path)).tokens)
        self.owner = ""
        """The id of this process."""
        self._owners_pins: Sequence[bytes] = (b"",)
        """The pins that the token in `admin.token` may have. A new one gets the first."""
        self.pin = b""
        """The pin of this process's authority for new tokens, if it has an authority."""
        self._shown: set[str] = set()
        """The tokens that requests have come with. `keep` records them, so no request waits."""

    def use_authority(self, pins: Sequence[bytes]) -> None:
        """Give new tokens the first pin. The others are those of the authorities that it has
        replaced, with which `admin.token` stays valid."""
        self.pin, self._owners_pins = pins[0], (*pins, b"")

    def records(self) -> list[Record]:
        """All records, oldest first."""
        return self._tokens.records()

    def listed(self) -> list[Record]:
        """The records that lists show; see Tokens.listed."""
        return self._tokens.listed(self._clock())

    def record(self, token_id: str) -> Record | None:
        """The record of a token."""
        return self._tokens.record(token_id)

    def now(self) -> float:
        """The current time in unix seconds."""
        return self._clock()

    def check(self, token: str) -> Grant | Fault:
        """Check a bearer token."""
        found = self._tokens.check(token, self._clock())
        if isinstance(found, Grant):
            self._shown.add(found.by)
        return found

    def _newly_shown(self) -> set[str]:
        return self._shown & self._tokens.unused_successors()

    def _keep_shown(self) -> None:
        self._shown -= self._shown - {record.id for record in self.records()}
        if self._newly_shown():
            with self._changing():
                for token_id in self._newly_shown():
                    self._tokens.note_shown(token_id)

    def make(
        self,
        role: TokenRole,
        *,
        name: str = "",
        scope: str = "",
        life_s: float | None = None,
        made_by: str = "",
        uses: int = 1,
        tracker: bool = False,
        ephemeral: bool = False,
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
                tracker=tracker,
                ephemeral=ephemeral,
            )

    def revoke(self, token_id: str) -> Record:
        """Revoke a token; see Tokens.revoke."""
        self._make_room()
        with self._changing():
            return self._tokens.revoke(token_id, self._clock())

    def _make_room(self) -> None:
        """Free the reserved disk space if it is needed, because a full disk must not keep a token
        valid."""
        with suppress(OSError):  # saving the change reports what is wrong with the disk
            reserve.use(self._folder, reserve.PART_BYTES)

    def maker_of(self, record: Record) -> str:
        """What people call the token with which one was made; empty if that is not recorded."""
        maker = self.record(record.made_by)
        if maker is None:
            return record.made_by
        return maker.name or (ADMIN_FILE if maker.is_owners else maker.id)

    def made_with(self, token_id: str) -> list[Record]:
        """The valid tokens that were made with a token, directly or indirectly."""
        return Tokens(self.records()).made_with(token_id, self._clock())  # a thread may add one

    def revoke_all(self, token_id: str) -> list[Record]:
        """Revoke a token and all valid tokens that were made with it, directly or indirectly.
        Returns their records, with the given token's first. Expired ones are revoked too, because
        the clock may be ahead."""
        self._make_room()
        with self._changing():
            now = self._clock()
            for record in self._tokens.made_with(token_id, now, "expired"):
                self._tokens.revoke(record.id, now)
            made = self._tokens.made_with(token_id, now)
            ids = [token_id, *(record.id for record in made)]
            return [self._tokens.revoke(revoked, now) for revoked in ids]

    def use(self, token_id: str, source: str) -> int | None:
        """Take the next use of a join token, and return its number; None if it is not valid."""
        with self._changing():
            record = self._tokens.record(token_id)
            now = self._clock()
            if record is None or record.role != "join" or record.state(now) != "live":
                return None
            self._tokens.use(token_id, now, source)
            return record.joined + 1

    def raise_uses(self, token_id: str, joined: int) -> None:
        """Record that a join token has had at least this many uses, unless it has expired. An
        admin token, with which the node beside an issuer joins, is never used up."""
        record, now = self.record(token_id), self._clock()
        if record is None or record.role != "join":
            return
        if record.joined < joined and record.state(now) != "expired":
            self.spend(token_id, Spent(joined=joined), now)

    def spend(self, token_id: str, spent: Spent, at_s: float) -> list[Record]:
        """Take over what the fleet knows of a token; see Tokens.spend."""
        with self._changing():
            return self._tokens.spend(token_id, spent, at_s, self._clock())

    def merge(self, others: Sequence[Record], spent: Mapping[str, Spent]) -> list[str]:
        """Take over the tokens of another tracker; see Tokens.merge."""
        with self._changing():
            return self._tokens.merge(others, spent, self._clock())

    # --- keeping the files -----------------------------------------------------------------------

    def stamp(self) -> object:
        """A value that changes whenever `keep` may have work, as long as nobody else changes the
        files."""
        return self.records(), self._newly_shown()

    def keep(self) -> None:
        """Make `tokens.json` and `admin.token` what they must be now. Raises StrewError."""
        try:
            self.own_admin_token()
            self._keep_shown()
        finally:
            with self._lock:
                self._save()

    def own_admin_token(self) -> None:
        """Make sure that `admin.token` has a valid token, and revoke those that it had before. One
        with the pin of a foreign authority is replaced too. Raises DiskError if the file cannot be
        read, because its holder would lose it, or if a file cannot be written."""
        with self._lock:  # a lost token ends now, even if that cannot be saved yet
            own = self._own_record()
            lost = [
                record
                for record in self.records()
                if record.is_owners
                and not record.revoked_s
                and record.owner == self.owner
                and record.id != (own and own.id)
            ]
            for record in lost:
                self._tokens.revoke(record.id, self._clock())
                _log.warning("revoked a token that admin.token no longer has", token=record.id)
        if lost or own is None or own.owner != self.owner:
            with self._changing():
                self._renew_own()

    def _own_record(self) -> Record | None:
        """The record of the token in `admin.token`, if that is valid."""
        token = self._own_token()
        is_valid = isinstance(self.check(token), Grant) and pin_of(token) in self._owners_pins
        return self.record(id_of(token)) if is_valid else None

    def _own_token(self) -> str:
        path = self._folder / ADMIN_FILE
        try:
            return _token_in(path) or ""
        except OSError as error:
            raise disk_error(error, "read", path) from None

    def _renew_own(self) -> None:
        """Record the token in `admin.token` as that of this process, or replace an invalid one. The
        file is written before the record, so that failed attempts leave no tokens behind."""
        own, now = self._own_record(), self._clock()
        if own is None:
            if (replaced := self.record(id_of(self._own_token()))) is not None:
                self._tokens.revoke(replaced.id, now)
            random_bytes = secrets.token_bytes(ID_BYTES + SECRET_BYTES)
            own, text = self._tokens.make(
                "admin", now, random_bytes, life_s=0.0, pin=self._owners_pins[0], is_owners=True
            )
            _write(self._folder / ADMIN_FILE, (text + "\n").encode())
        self._tokens.own(own.id, self.owner)

    @contextmanager
    def _changing(self) -> Iterator[None]:
        """Save the changes made inside, or undo them if that fails."""
        with self._lock:
            before = self._tokens.records()
            try:
                yield
                if self._tokens.records() != before:
                    self._save_change()
            except StrewError:
                self._tokens = Tokens(before)
                raise

    def _save_change(self) -> None:
        self._save()

    def _save(self) -> None:
        """Write the file if it differs."""
        content = msgspec.json.encode(self._saved())
        if content != read_if_there(self._path):
            _write(self._path, content)

    def _saved(self) -> Saved:
        return Saved(_VERSION, tuple(self.records()))


def read_if_there(path: Path) -> bytes | None:
    """The content of a file of tokens; None if it is missing. Raises DiskError."""
    try:
        with path.open("rb") as file:
            return file.read(FILE_BYTES_MAX + 1)
    except (FileNotFoundError, NotADirectoryError):
        return None
    except OSError as error:
        raise disk_error(error, "read", path) from None


def read_token(path: Path) -> str | None:
    """The token in a file; None if there is none that this user can read. Raises
    ConfigurationError if the file is not in UTF-8."""
    try:
        return _token_in(path)
    except OSError:
        return None


def _token_in(path: Path) -> str | None:
    """Read the token in a file; None if the file is missing or has no token. Raises OSError,
    and ConfigurationError if it is not in UTF-8."""
    try:
        text = decode_text(path.read_bytes(), path).strip()
    except FileNotFoundError:
        return None
    return text if is_token(text) else None


def parse_saved(raw: bytes, place: str) -> Saved:
    """Decode the tokens that are saved at `place`. Raises DiskError if they are damaged."""
    try:
        return _decoder.decode(raw)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise DiskError(
            f"{place} is damaged: {' '.join(str(error).split())}",
            hint="restore it, or move it away and create new tokens; the old ones become invalid",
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
