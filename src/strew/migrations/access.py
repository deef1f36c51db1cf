"""Locks a fleet that 0.3.0 has left unlocked, in which the fleet key made a member and could sign.

What becomes of that key depends on the settings of a process, which the steps do not know. So they
only leave a mark, UNLOCKED, and `strew serve` and `strew node` do the rest at their start:

    the issuer    If its settings have the key, it adopts the key's authority, and the key goes on.
                  Otherwise it countersigns what only that key had signed. In both cases the key
                  becomes a join token for KEY_TOKEN_LIFE_S.
    any other     It enrols with that token if it has no certificate. It keeps the records that
                  it had accepted, so it deletes nothing before the countersigned ones arrive.

A fleet that was locked has no mark, and nothing changes for it. Each part may be killed, and then
runs again.
"""

from __future__ import annotations

import asyncio
import base64
import contextlib
import itertools
import os
from collections.abc import Awaitable, Callable, Iterable, Mapping
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec
from msgspec.structs import replace

from strew import clocks
from strew.discovery.gossip.protocol import Named
from strew.errors import (
    ConfigurationError,
    DatabaseAwayError,
    DeniedError,
    NotFoundError,
    ProtocolError,
    UnavailableError,
)
from strew.limits.backoff import Backoff
from strew.logs import Logger
from strew.migrations.databases import changing, is_ours
from strew.migrations.files import UNLOCKED
from strew.protocol.envelope import takes_access
from strew.protocol.publication import Publication, rank
from strew.security.access.tokens import DAY_S, FLEET_KEY_TOKEN, USES_MAX, Record, verifier_of
from strew.security.certificates.authority import AUTHORITY_NAME, Authority
from strew.security.certificates.files import write_private
from strew.security.certificates.own import has_enrolled
from strew.security.fleet_key import FleetKey
from strew.security.key_files import publisher_key, read_signing_key
from strew.security.trust.keys import SigningKey, member_key
from strew.security.trust.policy import Trust
from strew.security.trust.signing import Signatory
from strew.security.trust_file import TrustFile
from strew.security.vault import Vault, parse_saved
from strew.store.system.folder_format import databases_in
from strew.store.system.posix import as_disk_errors, write_whole
from strew.store.system.saved import NeededFile

if TYPE_CHECKING:
    from strew.settings.settings import Settings
    from strew.tracker.postgres.database import Database

KEY_TOKEN_LIFE_S = 30 * DAY_S
"""Lower: machines that are off during the upgrade need a new token sooner; higher: whoever has
copied the key can join for longer."""

KEY_TOKEN_NAME = "former-fleet-key"

_AUTHORITY, _KEY, _NAMES = "authority.key", "fleet.key", "names.json"

_PAUSES = Backoff(0.5, 15.0)

_KEY_GOES_ON = (
    "the fleet is locked now, except for whoever has its key, as all earlier machines had",
    "end the key with 'strew lock', or replace it with one that only publishers have",
)
_KEY_ENDS = (
    "the fleet is locked now: its key no longer publishes, and lets machines in for 30 days",
    "give each publisher a token: 'strew token new --role publish'. When 'strew access' lists all "
    f"machines, run 'strew token revoke {FLEET_KEY_TOKEN}'",
)
_NO_KEY = (
    "the fleet is locked now",
    "give each publisher, and each machine that 'strew access' lacks, a token: 'strew token new'",
)
_WAITING = (
    "waiting for the tracker or the first node, which gives this machine its certificate",
    "upgrade and start it. If the fleet has none any more, start one of its nodes without --join",
)

_log = Logger(__name__)


def token_of(key: FleetKey) -> str:
    """The join token that a fleet key has become. It has no pin: its holder knows no authority."""
    secret = base64.urlsafe_b64encode(key.proof(b"join token"))[:43].decode()
    return f"{FLEET_KEY_TOKEN}.{secret}"


def _key_of(settings: Settings) -> FleetKey | None:
    """The key that a process of 0.3.0 had with these settings. Raises DiskError."""
    if settings.fleet_key is not None:
        return FleetKey.parse(settings.fleet_key)
    return _saved_key(settings.data_folder)


def _saved_key(folder: Path) -> FleetKey | None:
    with (
        as_disk_errors("read", path := folder / _KEY),
        contextlib.suppress(FileNotFoundError, ConfigurationError),
    ):
        return FleetKey.parse(path.read_text("utf-8-sig", "replace"))
    return None


# --- the issuer ----------------------------------------------------------------------------------


def is_issuer(settings: Settings) -> bool:
    """Whether a process has the authority of its fleet, or will make it."""
    folder = settings.data_folder
    has_one = settings.tls_issuer or settings.state or (folder / _AUTHORITY).exists()
    return bool(has_one) or not (settings.join or has_enrolled(folder))


def lock(settings: Settings, ignored: Mapping[str, str], database: Database | None = None) -> None:
    """Lock the fleet at its issuer, before that opens its authority, tokens and names. Trackers on
    a `database` have copied their keys from it. `ignored` are the settings that 0.3.0 also had.
    Raises StrewError."""
    folder = settings.data_folder
    decides = is_marked = (folder / UNLOCKED).exists()
    if database is not None:
        with contextlib.nullcontext() if is_marked else contextlib.suppress(DatabaseAwayError):
            decides = _is_marked(database)
    if (is_marked or decides) and settings.tls_cert is None:
        key = _key_of(settings) or (_shared_key(database) if database is not None else None)
        if settings.tls_issuer is None and not (folder / _AUTHORITY).exists():
            _unpin_tokens(folder, key)
        could_publish = ignored.get("publish-token", "").lower() not in ("yes", "true", "on", "1")
        goes_on = settings.fleet_key is not None and settings.tls_issuer is None and could_publish
        if not goes_on:
            _countersign(settings, key, database if decides else None)
        if decides:
            if goes_on and key is not None:
                _adopt(key, folder, database)
            elif settings.tls_issuer is None:
                Authority.in_file(folder / _AUTHORITY, AUTHORITY_NAME)  # not that of the key
            if key is not None:
                _make_token(key, folder, database)
            message, hint = _KEY_GOES_ON if goes_on else _KEY_ENDS if key else _NO_KEY
            _log.warning(message, hint=hint)
    if decides and database is not None:
        with database.transaction() as cursor:
            cursor.execute("DELETE FROM strew.files WHERE name IN (%s, %s)", (UNLOCKED, _KEY))
    _remove(folder / UNLOCKED)


def _is_marked(database: Database) -> bool:
    with database.transaction() as cursor:
        cursor.execute("SELECT FROM strew.files WHERE name = %s", (UNLOCKED,))
        return cursor.fetchone() is not None


def _shared_key(database: Database) -> FleetKey | None:
    with database.transaction() as cursor:
        cursor.execute("SELECT content FROM strew.files WHERE name = %s", (_KEY,))
        row = cursor.fetchone()
    return FleetKey.parse(bytes(row[0]).decode()) if row is not None else None


def _unpin_tokens(folder: Path, key: FleetKey | None) -> None:
    """Record that the tokens pin no authority. A process without one made them pin a TLS key that
    followed from the fleet key, and that every member could show."""
    path, pinned = folder / "tokens.json", b""
    if key is not None:
        pinned = SigningKey(key.proof(b"tls server")).public.raw
    with as_disk_errors("convert", path), contextlib.suppress(FileNotFoundError):
        saved = parse_saved(path.read_bytes(), str(path))
        tokens = tuple(
            replace(token, pinned=False, pinned_key=pinned) if token.pinned else token
            for token in saved.tokens
        )
        write_whole(path, msgspec.json.encode(replace(saved, tokens=tokens)))


def _adopt(key: FleetKey, folder: Path, database: Database | None) -> None:
    """Have the key's authority succeed that of the folder, so that machines and tokens follow."""
    if not (path := folder / _AUTHORITY).exists():
        return  # the process takes that of the key
    own, following = Authority.in_file(path, AUTHORITY_NAME), Authority.of_key(key)
    if not own.succeeds(following.certificate):  # else it has been adopted, and perhaps replaced
        own = own.successor(following)
    if database is not None:
        from strew.tracker.postgres.shared_files import agree_on_authority

        own = agree_on_authority(database, folder, own)
    write_private(path, own.file_content)


def _make_token(key: FleetKey, folder: Path, database: Database | None) -> None:
    """Make a join token of the key, for the machines that have no certificate."""
    now_s = clocks.unix_s()
    token = Record(
        id=FLEET_KEY_TOKEN,
        role="join",
        verifier=verifier_of(token_of(key)),
        made_s=now_s,
        name=KEY_TOKEN_NAME,
        expires_s=now_s + KEY_TOKEN_LIFE_S,
        uses=USES_MAX,
    )
    if database is None:
        Vault(folder).merge([token], {})
    else:
        from strew.tracker.postgres.shared_files import SharedVault

        SharedVault(folder, database).merge([token], {})


def _countersign(settings: Settings, key: FleetKey | None, database: Database | None) -> None:
    """Add the issuer's signature to the stored records that it had accepted for the key's
    signature. With trusted keys of its own it had accepted none."""
    folder = settings.data_folder
    policy = TrustFile(folder).read()
    if settings.trust or policy.anchors:
        return
    own = read_signing_key(settings.sign_with) if settings.sign_with else publisher_key(folder)
    signatory, saved = Signatory([own], settings.name_life_s), _named_in(folder / UNLOCKED)
    accepted = {named.publication for named in saved}
    by_key = Trust(member=member_key(key).public if key else None, revoked=policy.revoked)

    def signed(record: Publication) -> Publication:
        is_valid = record in accepted or bool(by_key.signers(record))
        if not is_valid or takes_access(record) or signatory.vouches(record):
            return record  # no record of access counted while every member could sign it
        if len(record.signatures) > 1:
            return signatory.countersign(record)  # its publisher has signed first
        signatures = signatory.countersign(record).signatures[::-1]  # a tracker renews it then
        return replace(record, signatures=signatures)

    newest: dict[str, Named] = {}
    for named in sorted((*saved, *_named_in(folder / _NAMES)), key=lambda n: rank(n.publication)):
        newest[named.publication.reference] = Named(signed(named.publication), named.holders)
    with as_disk_errors("write", folder / _NAMES):
        write_whole(folder / _NAMES, msgspec.json.encode(list(newest.values())))
    for path in filter(is_ours, databases_in(folder)[1:]):
        with changing(path) as file:
            rows = file.execute("SELECT message, reference FROM names").fetchall()
            file.executemany("UPDATE names SET message=? WHERE reference=?", _anew(rows, signed))
    if database is not None:
        with database.transaction() as cursor:
            cursor.execute("SELECT message, version FROM strew.names")
            changed = _anew(cursor.fetchall(), signed)
            cursor.executemany("UPDATE strew.names SET message=%s WHERE version=%s", changed)


def _anew(
    rows: Iterable[tuple[bytes, object]], signed: Callable[[Publication], Publication]
) -> list[tuple[bytes, object]]:
    """The rows whose record gets another signature. A damaged one is left to its reader."""
    changed = []
    for message, place in rows:
        with contextlib.suppress(msgspec.DecodeError, UnicodeDecodeError):
            record = msgspec.json.decode(message, type=Publication)
            if (new := signed(record)) != record:
                changed.append((msgspec.json.encode(new), place))
    return changed


# --- the other machines --------------------------------------------------------------------------


async def join(
    settings: Settings, enrol: Callable[[str], Awaitable[None]], beside: Iterable[Path]
) -> None:
    """Give a machine that has only a saved key its certificate, and then delete that key. This
    waits until an issuer runs. `beside` are the data folders of the processes of --join on this
    machine, whose key a node used without saving it. Raises StrewError."""
    folder = settings.data_folder
    saved = _saved_key(folder)
    if not (settings.tls_cert or settings.fleet_key or has_enrolled(folder)):
        _warn_of_tokens(folder)
        if key := saved or next(filter(None, map(_saved_key, filter(_is_readable, beside))), None):
            await _enrol(partial(enrol, token_of(key)), has_token=bool(settings.join_token))
    # the settings may name the file
    if saved is not None and has_enrolled(folder) and saved.text != settings.fleet_key:
        _remove(folder / _KEY)


def _is_readable(folder: Path) -> bool:
    return os.access(folder / _KEY, os.R_OK)


async def _enrol(enrol: Callable[[], Awaitable[None]], *, has_token: bool) -> None:
    logged = ""
    for failures in itertools.count(1):
        try:
            return await enrol()
        except DeniedError as error:
            if has_token:
                return _log.info("the fleet key does not let this machine in", reason=error.message)
            raise DeniedError(
                f"this fleet is locked, and its key lets no machine in any more: {error.message}",
                hint="make a token with 'strew token new --role join', and give it as "
                "STREW_JOIN_TOKEN",
            ) from None
        except (NotFoundError, ProtocolError, UnavailableError) as error:
            if error.message != logged:
                logged = error.message
                _log.warning(_WAITING[0], reason=logged, hint=_WAITING[1])
        await asyncio.sleep(_PAUSES.pause_s(failures))


def _warn_of_tokens(folder: Path) -> None:
    """Name the tokens that were made at a node which is no issuer now."""
    now_s = clocks.unix_s()
    live = [t for t in Vault(folder).records() if t.state(now_s) == "live" and not t.is_owners]
    if live:
        _log.warning(
            "the tokens that were made at this node no longer work",
            tokens=", ".join(token.name or token.id for token in live),
            hint="make new ones at the tracker or the first node: 'strew token new'",
        )


def kept(settings: Settings) -> frozenset[Publication]:
    """The records that count on this machine without a trusted signature. When the fleet has had
    the time to upgrade, that ends for those which were replaced. Raises DiskError."""
    folder = settings.data_folder
    saved = [] if settings.trust or settings.tls_cert else _named_in(folder / UNLOCKED)
    records = [named.publication for named in saved if not takes_access(named.publication)]
    with as_disk_errors("read", folder / UNLOCKED):
        age_s = clocks.unix_s() - (folder / UNLOCKED).stat().st_mtime
    if age_s > KEY_TOKEN_LIFE_S:
        known = {named.publication.reference for named in _named_in(folder / _NAMES)}
        records = [record for record in records if record.reference not in known]
    if not records:
        _remove(folder / UNLOCKED)
    return frozenset(records)


def _named_in(path: Path) -> list[Named]:
    return NeededFile(path, list[Named]).load() or []


def _remove(path: Path) -> None:
    with as_disk_errors("delete", path):
        path.unlink(missing_ok=True)
