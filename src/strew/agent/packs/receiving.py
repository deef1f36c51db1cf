"""Turns a record that has arrived into its chunk, and keeps the record to pass it on."""

from __future__ import annotations

from functools import partial

from strew.agent.packs.packs import Packs, RecordKey
from strew.content.manifest import Manifest
from strew.errors import IntegrityError, NotFoundError, StrewError
from strew.packing.records import BaseRange, Data, Dictionary, decode, recipe_of
from strew.protocol.messages import swarm_key_of
from strew.protocol.packing import Form
from strew.store.disk import DiskStore


class UnfitPatchError(StrewError):
    """A patch did not give its chunk. Nobody is blamed, because the cause may be this machine's
    own copy of the base."""


class Unpacking:
    """Stores packed chunks."""

    def __init__(self, packs: Packs, store: DiskStore) -> None:
        self._packs = packs
        self._store = store

    def put(self, manifest: Manifest, index: int, record: Data) -> bool:
        """Decode, verify and write a chunk; any thread may call this. Returns False if the store
        had it. Raises UnfitPatchError, and the errors of `DiskStore.put`."""
        swarm, base = swarm_key_of(manifest.id), recipe_of(record).base
        try:
            data = decode(record, manifest.wire_length(index), partial(self._read_base, swarm))
            is_new = self._store.put(manifest.id, index, data)
        except IntegrityError as error:
            if not base:
                raise
            raise UnfitPatchError(error.message) from None
        if is_new:  # otherwise it was not verified
            self._packs.records.add(RecordKey(swarm, index, base), record)
        return is_new

    def on_stored(self, manifest: Manifest, index: int, form: int) -> None:
        """A chunk that arrived in this form is stored."""
        pack = self._packs.of(manifest)
        pack.forms[index] = form
        if form & Form.RECORD:
            pack.came_packed.add(index)

    def on_unfit(self, swarm: int, index: int) -> None:
        """`put` has raised UnfitPatchError."""
        self._packs.refuse(swarm, index)

    def _read_base(self, swarm: int, source: BaseRange) -> Dictionary:
        pack = self._packs.by_swarm.get(swarm)
        base = pack.bases.get(source.base) if pack is not None else None
        try:
            if base is None:
                raise NotFoundError("its base was not offered")
            return base.dictionary(source, self._packs.recent)
        except StrewError as error:
            raise UnfitPatchError(error.message) from None
