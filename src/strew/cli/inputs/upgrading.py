"""Finishes the conversion of a data folder or database at the start of a process
(strew.migrations.access)."""

from __future__ import annotations

from typing import TYPE_CHECKING

from strew.client.machine.data_folders import folders_listening_at, is_local
from strew.protocol.publication import Publication
from strew.security.commands.joining import enrolling_of
from strew.settings.config import Configuration
from strew.settings.settings import Settings
from strew.store.system.folder_format import UNFINISHED_FILE
from strew.tasks import in_thread

if TYPE_CHECKING:  # the driver is an extra
    from strew.tracker.postgres.database import Database


async def finish_as_member(settings: Settings) -> frozenset[Publication]:
    """Do the part of a process that is no issuer, before it joins. Returns the records for
    `Trust.kept`. Raises StrewError."""
    if not (settings.data_folder / UNFINISHED_FILE).exists():
        return frozenset()
    from strew.migrations import access

    if access.is_issuer(settings):
        return frozenset()
    beside = [each for at in filter(is_local, settings.join) for each in folders_listening_at(at)]
    await access.join(settings, lambda token: enrolling_of(settings).enrol(token), beside)
    return await in_thread(access.kept, settings)


async def finish_as_issuer(
    settings: Settings, found: Configuration, database: Database | None = None
) -> None:
    """Do the part of an issuer, before it opens its authority. Raises StrewError."""
    if database is not None or (settings.data_folder / UNFINISHED_FILE).exists():
        from strew.migrations import access

        if access.is_issuer(settings):
            await in_thread(access.lock, settings, found.ignored, database)
