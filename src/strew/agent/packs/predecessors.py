"""Finds the versions on this machine that a download can take patches against."""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial
from pathlib import Path

from strew.agent.artifacts.running.transfer import Transfer
from strew.agent.fleet.known_names import KnownNames
from strew.agent.packs.packs import Packs
from strew.content.digest import ArtifactId, digest_of
from strew.content.manifest import Manifest
from strew.errors import StrewError
from strew.lifecycle.holds import Inside
from strew.packing.bases import Base
from strew.protocol.packing import BASES_MAX
from strew.store.chunks.reader import range_reader
from strew.store.disk import DiskStore
from strew.tasks import in_thread

SAMPLED_CHUNKS = 8
"""About this many chunks of a base are checked. Higher: the update of an edited file begins
later."""


class Predecessors:
    """Offers the bases of each download to its peers."""

    def __init__(self, packs: Packs, store: DiskStore, names: KnownNames) -> None:
        self._packs = packs
        self._store = store
        self._names = names

    async def offer_stored(self, transfer: Transfer, manifest: Manifest) -> None:
        """Offer what the download replaces, other versions of its NAME, and artifacts with its
        file name, in that order. A mirror's contents have no versions."""
        bases: list[Base] = []
        is_update = False
        if transfer.demand.lead.place is not Inside.CACHE and self._packs.mode != "never":
            followed = transfer.followed
            reference = followed.publication.reference if followed else transfer.uploaded_as
            tags = self._names.index().current_tags(reference.partition(":")[0])
            versions = sorted(tags, key=lambda record: -record.version)
            found = await in_thread(self._find, manifest, [record.artifact for record in versions])
            bases = [base for base, is_intact in found if is_intact]
            if found and not bases:
                self._packs.on_changed_base(manifest)
            is_update = any(record.artifact != manifest.id for record in versions)
        self._packs.offer_stored(manifest, bases, is_update=is_update)

    async def offer_unknown(self, manifest: Manifest, old: Manifest, path: Path) -> None:
        """Offer the old content of a target, which the store does not list."""
        self._packs.offer(manifest, [await in_thread(Base, old, range_reader(old, path))])

    def _find(self, manifest: Manifest, versions: Iterable[ArtifactId]) -> list[tuple[Base, bool]]:
        """The best bases, each with whether it seems intact."""
        replaced, alike = self._store.predecessors(manifest.id)
        bases: list[Base] = []
        for artifact in dict.fromkeys((*replaced, *versions, *alike)):
            if artifact != manifest.id and (base := stored_base(self._store, artifact)):
                bases.append(base)
            if len(bases) == BASES_MAX:
                break
        return [(base, self._seems_intact(base)) for base in bases]

    def _seems_intact(self, base: Base) -> bool:
        """Whether most of a sample of a base's chunks is unchanged. A gateway that offered
        overwritten files would take the patch from its whole site."""
        count = base.manifest.chunk_count
        sample = range(0, count, max(1, count // SAMPLED_CHUNKS))
        return 2 * sum(self._has_chunk(base, index) for index in sample) >= len(sample)

    def _has_chunk(self, base: Base, index: int) -> bool:
        """Whether a chunk of a base is unchanged. The chunk is read only if its first file was
        written to."""
        old = base.manifest
        try:
            if self._store.intact_file(old.id, old.spans(index)[0].entry_index) is not None:
                return True
            data = self._store.read_unverified(old.id, old.offset(index), old.length(index))
        except StrewError:
            return False
        return digest_of(data) == old.digest(index)


def stored_base(store: DiskStore, artifact: ArtifactId) -> Base | None:
    """An artifact as a base, if it is complete in the store. To be called in a thread."""
    try:
        stored = store.find(artifact)
        if stored is None or stored.state != "complete":
            return None
        return Base(store.manifest(artifact), partial(store.read_unverified, artifact))
    except StrewError:
        return None
