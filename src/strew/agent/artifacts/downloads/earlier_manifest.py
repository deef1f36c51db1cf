"""Finds a manifest on this machine against which a download's manifest can be sent as a patch."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress

from strew.agent.artifacts.running.transfer import Transfer
from strew.content.digest import ArtifactId
from strew.content.manifest import Manifest
from strew.errors import StrewError
from strew.protocol.name_index import NameIndex
from strew.store.disk import DiskStore
from strew.tasks import in_thread


async def earlier_manifest(
    transfer: Transfer, store: DiskStore, names: NameIndex
) -> Manifest | None:
    """The stored manifest of the newest other version of the transfer's NAME, or else of an
    artifact with the same file name."""
    if transfer.followed is None:
        return None
    publication = transfer.followed.publication
    versions = names.current_tags(publication.reference.partition(":")[0])
    artifacts = [each.artifact for each in sorted(versions, key=lambda each: -each.version)]
    return await in_thread(_first_stored, store, artifacts, publication.name)


def _first_stored(store: DiskStore, versions: Iterable[ArtifactId], name: str) -> Manifest | None:
    for artifact in (*versions, *store.named(name)):
        with suppress(StrewError):
            if not (manifest := store.manifest(artifact)).is_provisional:
                return manifest
    return None
