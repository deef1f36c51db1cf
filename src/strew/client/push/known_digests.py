"""Where `strew cp` keeps the digests of its sources: one file for each, in the data folder."""

from __future__ import annotations

import os
from pathlib import Path
from typing import TYPE_CHECKING

from strew.client.machine.kept import SCANNED
from strew.client.machine.state_folder import short_digest
from strew.client.push.last_push import delete_old
from strew.settings.settings import Settings

if TYPE_CHECKING:
    from strew.store.ingest.known import KnownDigests


def known_digests(settings: Settings, source: Path, *, reads_all: bool) -> KnownDigests | None:
    """The digests of a source; None without a data folder. Those that have expired are deleted."""
    from strew.store.ingest.known import KnownDigests

    if settings.data is None:
        return None
    delete_old(folder := settings.data / SCANNED)
    return KnownDigests(folder / short_digest(os.path.realpath(source)), reads_all=reads_all)
