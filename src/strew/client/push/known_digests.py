"""Where commands keep the digests of their sources: one file for each, in the data folder."""

from __future__ import annotations

import os
from pathlib import Path

from strew.client.machine.kept import SCANNED
from strew.client.machine.state_folder import short_digest
from strew.client.push.last_push import delete_old
from strew.settings.settings import Settings
from strew.store.ingest.known import KnownDigests


def known_digests(settings: Settings, source: Path, *, reads_all: bool) -> KnownDigests:
    """The digests of a source. Those that have expired are deleted."""
    if settings.data is None:
        return KnownDigests(None)
    delete_old(folder := settings.data / SCANNED)
    return KnownDigests(folder / short_digest(os.path.realpath(source)), reads_all=reads_all)
