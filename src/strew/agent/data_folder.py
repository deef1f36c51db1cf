"""What a long-running process keeps in its data folder: tokens, audit log, state of a tracker, and
the id of the node."""

from __future__ import annotations

import contextlib
import random
import secrets
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from strew.api.server.gate import Guard, host_rule
from strew.errors import DatabaseAwayError, DiskError
from strew.logs import Logger
from strew.protocol.messages import PeerId
from strew.regexes import regex
from strew.security.audit import AuditLog
from strew.security.certificates.identity import NODE_HOST, TRACKER_HOST
from strew.security.certificates.keyring import Keyring
from strew.security.members.trusting import Trusting
from strew.security.vault import ADMIN_FILE, TOKENS_FILE, Vault
from strew.settings.settings import Settings
from strew.store.system.posix import write_whole
from strew.store.system.private import make_private_folder, remedy_for
from strew.tasks import in_thread, running
from strew.tracker.state.clock import SteadyClock, follow_system
from strew.tracker.state.state import StateStore
from strew.tracker.view.followers import AWAY_FOR_S

if TYPE_CHECKING:  # its driver is an extra
    from strew.tracker.postgres.database import Database
    from strew.tracker.postgres.sync import DatabaseSync
    from strew.tracker.service import Tracker

PEER_ID_FILE = "node.id"
_PEER_ID = regex("[0-9a-f]{32}")

TRACKER_FILE = "tracker.sqlite"

_log = Logger(__name__)


@asynccontextmanager
async def open_guard(
    settings: Settings, database: Database | None = None, pins: Sequence[bytes] = (b"",)
) -> AsyncIterator[Guard]:
    """The access control of a long-running process, with the tokens and the audit log in its data
    folder, and in the `database` of a tracker that has one. The first start creates the admin
    token, or else strew.security.members.token_keeping does as soon as it can. A tracker gives the
    `pins` of its authority."""
    folder = settings.data_folder
    vault, audit = await in_thread(_access_files, folder, database)
    vault.use_authority(pins)
    try:
        await in_thread(_keep_tokens, folder, vault)
        rule = host_rule(NODE_HOST, TRACKER_HOST, *settings.allow_host)
        yield Guard(rule, vault, audit)
    finally:
        audit.close()


def _access_files(folder: Path, database: Database | None) -> tuple[Vault, AuditLog]:
    if database is None:
        _tell_of_lost_tokens(folder)
        return Vault(folder), AuditLog(folder)
    from strew.tracker.postgres.shared_files import SharedAudit, SharedVault

    return SharedVault(folder, database), SharedAudit(folder, database, peer_id_in(folder))


def _tell_of_lost_tokens(folder: Path) -> None:
    """Log an error if `tokens.json` is missing although this is not the first start."""
    path = folder / TOKENS_FILE
    if not path.exists() and any((folder / name).exists() for name in (ADMIN_FILE, TRACKER_FILE)):
        _log.error(
            "the file of tokens is missing, so the tokens that were made here do not work",
            file=str(path),
            hint="stop this process and restore the file, or make new tokens",
        )


def _keep_tokens(folder: Path, vault: Vault) -> None:
    """Bring the files of the tokens up to date. The process starts even if that fails."""
    vault.owner = peer_id_in(folder)
    try:
        vault.keep()
    except (DatabaseAwayError, DiskError) as error:
        _log.warning("starting before the tokens are saved", reason=str(error))


@asynccontextmanager
async def open_tracker(
    folder: Path,
    keyring: Keyring,
    guard: Guard | None = None,
    trusting: Trusting | None = None,
    *,
    database: Database | None = None,
    host: str = "127.0.0.1",
    away_for_s: float = AWAY_FOR_S,
) -> AsyncIterator[Tracker]:
    """A tracker with its state in `folder`, or in a `database` that it shares with others; `host`
    is where others reach this machine. `trusting` signs and verifies names. For `away_for_s` see
    strew.tracker.view.followers."""
    from strew.tracker.recordings.recording_files import RecordingFiles  # nodes need none of these
    from strew.tracker.service import Tracker
    from strew.tracker.state.sqlite import SqliteState

    clock = SteadyClock()
    sync: DatabaseSync | None = None
    if database is None:
        state: StateStore = await in_thread(SqliteState, folder / TRACKER_FILE)
        files = RecordingFiles(folder)
    else:
        from strew.tracker.postgres.sync import DatabaseSync

        vault, audit = (guard.vault, guard.audit) if guard is not None else (None, None)
        me = peer_id_in(folder)
        sync = await in_thread(DatabaseSync, database, folder, me, host, clock, vault, audit)
        state, files = sync.state, sync.files
    rng = random.Random(secrets.randbits(64))
    try:
        tracker = Tracker(
            state,
            keyring,
            clock,
            rng,
            guard=guard,
            keys=trusting,
            files=files,
            sync=sync,
            away_for_s=away_for_s,
        )
        try:
            await tracker.renew()
        except (DatabaseAwayError, DiskError) as error:  # the running tracker tries again
            _log.warning("cannot renew signatures yet", reason=str(error))
        # trackers that share a database follow its date (strew.tracker.postgres.sync)
        works = {"date": partial(follow_system, clock, state)} if sync is None else {}
        async with running(works):
            yield tracker
    finally:
        if sync is not None:
            with contextlib.suppress(DatabaseAwayError):  # others notice it by its silence
                await in_thread(sync.leave)
        state.close()


def peer_id_in(folder: Path) -> PeerId:
    """The id of this node, created at the first start and kept in its data folder. Raises DiskError
    if it cannot be read, because with another id this machine would be a new member of its
    fleet."""
    path = folder / PEER_ID_FILE
    try:
        text = path.read_text("ascii", "replace").strip().lower()
        if _PEER_ID.fullmatch(text):
            return PeerId(text)
        _log.warning("making a new id for this node, its file is damaged", file=str(path))
    except FileNotFoundError:
        pass
    except OSError as error:
        raise DiskError(
            f"cannot read the node's id in {folder}: {error.strerror}", hint=remedy_for(folder)
        ) from None
    return keep_peer_id(folder, secrets.token_hex(16))


def keep_peer_id(folder: Path, text: str) -> PeerId:
    """Give this node an id. Raises DiskError."""
    try:
        make_private_folder(folder)
        write_whole(folder / PEER_ID_FILE, f"{text}\n".encode())
    except OSError as error:
        raise DiskError(
            f"cannot keep the node's id in {folder}: {error.strerror}",
            hint="choose a folder that can be written with --data",
        ) from None
    return PeerId(text)
