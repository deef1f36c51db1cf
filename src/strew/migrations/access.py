"""Locks a fleet that 0.3.0 has left unlocked, in which the fleet key made a member and could sign.

What becomes of that key depends on the settings of a process, which the steps do not know. So they
only leave a mark, UNLOCKED, and `strew serve` and `strew node` do the rest at their start:

    the issuer    If its settings have the key, it adopts the key's authority, and the key goes on.
                  Otherwise it countersigns what only that key had signed, and the key becomes a
                  join token for KEY_TOKEN_LIFE_S.
    any other     It enrols with that token if it has no certificate. It *inherits* the records that
                  it had accepted, so it deletes nothing before the countersigned ones arrive.

A fleet that was locked has no mark, and nothing changes for it. Each part may be killed, and then
runs again.
"""

from __future__ import annotations

import base64
import contextlib
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec

from strew import clocks
from strew.discovery.gossip.protocol import Named
from strew.errors import ConfigurationError
from strew.fleet_key import FleetKey
from strew.logs import Logger
from strew.migrations.databases import changing, is_ours
from strew.migrations.files import UNLOCKED
from strew.protocol.envelope import takes_access
from strew.protocol.publication import Publication, rank
from strew.security.access.tokens import DAY_S, FLEET_KEY_TOKEN, USES_MAX, Record, verifier_of
from strew.security.certificates.authority import AUTHORITY_NAME, Authority
from strew.security.certificates.files import write_private
from strew.security.certificates.own import has_enrolled
from strew.security.key_files import publisher_key, read_signing_key
from strew.security.trust.keys import member_key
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

_log = Logger(__name__)


def token_of(key: FleetKey) -> str:
    """The join token that a fleet key has become. It has no pin: its holder knows no authority."""
    secret = base64.urlsafe_b64encode(key.proof(b"join token"))[:43].decode()
    return f"{FLEET_KEY_TOKEN}.{secret}"


def key_of(settings: Settings) -> FleetKey | None:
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
    """Whether a process without a database has the authority of its fleet, or will make it."""
    has_one = settings.tls_issuer is not None or (settings.data_folder / _AUTHORITY).exists()
    return has_one or not settings.join


def lock(settings: Settings, database: Database | None, *, may_publish: bool) -> None:
    """Lock the fleet at its issuer, before that opens its authority, tokens and names. Trackers on
    a `database` have copied their keys from it. The key of the settings goes on only if it
    `may_publish`. Raises StrewError."""
    folder = settings.data_folder
    is_marked = (folder / UNLOCKED).exists()
    decides = is_marked if database is None else _is_marked(database)
    if (is_marked or decides) and settings.tls_cert is None:
        key = key_of(settings)
        if key is None and database is not None:
            key = _shared_key(database)
        if database is None and not (folder / _AUTHORITY).exists() and not settings.tls_issuer:
            _unpin_tokens(folder)
        if settings.fleet_key is None or settings.tls_issuer is not None or not may_publish:
            _countersign(settings, key, database if decides else None)
            if decides:
                _end_key(settings, key, database)
        elif decides:
            _adopt(FleetKey.parse(settings.fleet_key), folder, database)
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


def _unpin_tokens(folder: Path) -> None:
    """Record that the tokens pin no authority. A process without one made them pin a certificate
    that every member could show."""
    path = folder / "tokens.json"
    with as_disk_errors("convert", path), contextlib.suppress(FileNotFoundError):
        saved = parse_saved(path.read_bytes(), str(path))
        tokens = tuple(msgspec.structs.replace(token, pinned=False) for token in saved.tokens)
        write_whole(path, msgspec.json.encode(msgspec.structs.replace(saved, tokens=tokens)))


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
    _log.warning(
        "the fleet is locked now, except for whoever has the fleet key of this process's settings",
        hint="take the key from all machines that do not publish, or end it with 'strew lock'",
    )


def _end_key(settings: Settings, key: FleetKey | None, database: Database | None) -> None:
    """Leave an authority that does not follow from the key, and make a join token of the key."""
    folder, now_s = settings.data_folder, clocks.unix_s()
    if settings.tls_issuer is None:
        Authority.in_file(folder / _AUTHORITY, AUTHORITY_NAME)
    if key is None:
        _log.warning("the fleet is locked now: a machine without a certificate needs a join token")
        return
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
    _log.warning(
        "the fleet is locked now: its key no longer publishes, and lets machines in for "
        f"{KEY_TOKEN_LIFE_S / DAY_S:.0f} days",
        hint="give each publisher a token: 'strew token new --role publish'. When 'strew access' "
        f"lists all machines, run 'strew token revoke {FLEET_KEY_TOKEN}'",
    )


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
        return msgspec.structs.replace(record, signatures=signatures)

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


def forget_key(settings: Settings) -> None:
    """Delete the key that strew had saved on a machine, once that has a certificate. It stays if
    the settings have it, because they may name that file. Raises DiskError."""
    folder = settings.data_folder
    key = _saved_key(folder)
    if key is not None and has_enrolled(folder) and key.text != settings.fleet_key:
        _remove(folder / _KEY)


def inherited(settings: Settings) -> frozenset[Publication]:
    """The records that count on this machine without a trusted signature. That ends when the fleet
    has had the time to upgrade, and all are replaced. Raises DiskError."""
    path = settings.data_folder / UNLOCKED
    known = {each.publication.reference: each for each in _named_in(path.with_name(_NAMES))}
    records = [] if settings.trust else [named.publication for named in _named_in(path)]
    records = [record for record in records if not takes_access(record)]
    with as_disk_errors("read", path):
        is_old = clocks.unix_s() - path.stat().st_mtime > KEY_TOKEN_LIFE_S
    if is_old:
        records = [record for record in records if record.reference not in known]
        if not records:
            _remove(path)
    return frozenset(records)


def _named_in(path: Path) -> list[Named]:
    return NeededFile(path, list[Named]).load() or []


def _remove(path: Path) -> None:
    with as_disk_errors("delete", path):
        path.unlink(missing_ok=True)
