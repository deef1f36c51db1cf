"""Keeps `tokens.json` and `admin.token` as the running process needs them.

The files may be deleted or damaged, the disk may have been full when they changed, and a token may
have ended. So they are compared with the process all the time, and written again.
"""

from __future__ import annotations

from pathlib import Path
from typing import Never

from strew.api.server.gate import Gate
from strew.errors import StrewError
from strew.logs import Logger
from strew.security.vault import ADMIN_FILE, TOKENS_FILE, Vault
from strew.tasks import in_thread, next_beat_when

LOOK_EVERY_S = 2.0
"""How often the files are checked, by two `stat` calls. Higher: a lost admin token stays valid
for longer."""

_log = Logger(__name__)


class TokenKeeper:
    """Keeps the token files of a long-running process, whose `gate` checks the tokens of
    `vault`."""

    def __init__(self, folder: Path, vault: Vault, gate: Gate) -> None:
        self._files = [folder / TOKENS_FILE, folder / ADMIN_FILE]
        self._vault = vault
        self._gate = gate

    async def run(self) -> Never:
        """Keep the files until cancelled. Each error is logged once."""
        kept: object = None
        logged = ""

        def has_changed() -> bool:
            return self._look() != kept

        while True:
            found = self._look()
            if found != kept:
                try:
                    await self._keep()
                except StrewError as error:
                    if str(error) != logged:
                        _log.error("cannot save tokens, trying again", reason=str(error))
                    logged = str(error)
                else:
                    kept, logged = found, ""
            await next_beat_when(has_changed, LOOK_EVERY_S)

    def _look(self) -> object:
        """A value that changes whenever a file may have to be written."""
        return list(map(_stamp, self._files)), self._vault.stamp()

    async def _keep(self) -> None:
        """Bring the files up to date. Raises StrewError if one cannot be written. The other is
        tried all the same."""
        vault, gate = self._vault, self._gate
        live = [each.id for each in vault.records() if each.is_owners and not each.revoked_s]
        try:
            await in_thread(vault.keep)
        finally:
            for record in map(vault.record, live):
                if record is not None and record.revoked_s:
                    gate.end_streams(record.id)


def _stamp(path: Path) -> tuple[int, ...]:
    try:
        found = path.stat()
    except OSError:
        return ()
    return found.st_ctime_ns, found.st_size, found.st_ino
