"""Turns a record that has arrived into its chunk, and keeps the record to pass it on."""

from __future__ import annotations

from functools import partial

from strew.agent.fallbacks import NO_SENDER
from strew.agent.packs.packs import CHANGED_BASE, Pack, Packs, RecordKey
from strew.content.manifest import Manifest
from strew.errors import IntegrityError
from strew.packing.records import BaseRange, Data, Dictionary, decode, recipe_of
from strew.protocol.messages import swarm_key_of
from strew.protocol.packing import Form
from strew.store.disk import DiskStore

UNPATCHED_SHARE = 0.1
"""A node with a base warns when other sites have packed this share of an artifact without it."""


class UnfitRecordError(IntegrityError):
    """A record did not give its chunk."""

    def __init__(self, message: str, *, is_patch: bool = False) -> None:
        super().__init__(message)
        self.is_patch = is_patch


class Unpacking:
    """Stores packed chunks."""

    def __init__(self, packs: Packs, store: DiskStore) -> None:
        self._packs = packs
        self._store = store

    def put(self, manifest: Manifest, index: int, record: Data) -> bool:
        """Decode, verify and write a chunk; any thread may call this. Returns False if the store
        had it. Raises UnfitRecordError, and the other errors of `DiskStore.put`."""
        swarm, base = swarm_key_of(manifest.id), 0
        try:
            base = recipe_of(record).base
            data = decode(record, manifest.length(index), partial(self._read_base, swarm))
            is_new = self._store.put(manifest.id, index, data)
        except IntegrityError as error:
            raise UnfitRecordError(error.message, is_patch=bool(base)) from None
        if is_new:  # otherwise it was not verified
            self._packs.records.add(RecordKey(swarm, index, base), record)
        return is_new

    def on_stored(
        self, manifest: Manifest, index: int, form: int, count: int = 1, *, is_far: bool = False
    ) -> None:
        """Note the form in which a stored chunk or run has arrived. It `is_far` if another site
        sent it."""
        pack = self._packs.of(manifest)
        pack.forms[index : index + count] = [form] * count
        if form & Form.RECORD:
            pack.came_packed.add(index)
        if form & Form.PATCH_TRIED:
            for each in range(index, index + count):
                self._on_patched(pack, each)
        elif pack.has_changed_base and is_far:
            self._packs.fallbacks.begin(CHANGED_BASE, manifest.name)
        elif pack.bases and is_far:
            pack.unpatched_bytes += manifest.length(index)
            if pack.unpatched_bytes > UNPATCHED_SHARE * manifest.size_bytes and not pack.refused:
                pack.unpatched_bytes = 0
                if self._packs.lacks_sender(swarm_key_of(manifest.id)):
                    self._packs.fallbacks.begin(NO_SENDER, manifest.name)

    def _on_patched(self, pack: Pack, index: int) -> None:
        """Note a stored chunk that its sender has tried to patch. With the first such chunk, this
        node becomes a sender of patches for other sites."""
        packs, swarm = self._packs, swarm_key_of(pack.manifest.id)
        keys = [key for key in pack.bases if packs.records.find(RecordKey(swarm, index, key))]
        is_first = not pack.patched_bytes
        pack.patched_bytes += pack.manifest.length(index)
        if keys:
            pack.first_patches.setdefault(keys[0], index)
        elif len(tried := pack.first_patches or pack.bases) == 1:  # a sender tries only one base
            pack.no_patch.update((index, key) for key in tried)
        for link in list(pack.told) if is_first else ():
            packs.answer(link, swarm)

    def refuse(self, swarm: int, index: int, error: UnfitRecordError) -> bool:
        """Ask for a chunk in a simpler form. Returns False if its sender is to blame."""
        return self._packs.refuse(swarm, index, is_patch=error.is_patch)

    def _read_base(self, swarm: int, source: BaseRange) -> Dictionary:
        pack = self._packs.by_swarm.get(swarm)
        base = pack.bases.get(source.base) if pack is not None else None
        if base is None:
            raise IntegrityError("its base was not offered")
        return base.dictionary(source, self._packs.dictionaries)
