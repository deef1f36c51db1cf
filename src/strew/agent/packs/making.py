"""Makes the record of a chunk once, for all peers and readers over HTTP that can decode it."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Sequence

from strew.agent.driver import Driver
from strew.agent.packs.packs import Pack, Packs, RecordKey
from strew.agent.packs.predecessors import stored_base
from strew.content.digest import ArtifactId
from strew.content.manifest import Manifest
from strew.errors import StrewError
from strew.packing.packer import Earlier, Effort, Packer
from strew.packing.records import recipe_of
from strew.protocol.messages import swarm_key_of
from strew.protocol.packing import Form, OfferedBase, PackMode
from strew.store.cache.records import KeptRecord
from strew.store.disk import DiskStore
from strew.store.system.cores import available_cores
from strew.tasks import in_thread

THREADS_MAX = 4
"""The threads that pack. Each has a chunk, its range of the base and its record in memory."""

RECENT_CHUNKS, SKIPPED_RATIO = 256, 0.25
"""If none of the last chunks has compressed, this share of their number is not tried. Higher: more
travels whole where a file begins to compress. Lower: an origin spends more time in vain."""


class RecordMaker:
    """Makes and finds records. `mode_of` gives the mode with which the artifact of a swarm was
    pushed."""

    def __init__(
        self, packs: Packs, driver: Driver, store: DiskStore, mode_of: Callable[[int], PackMode]
    ) -> None:
        self._packs = packs
        self._driver = driver
        self._store = store
        self._mode_of = mode_of
        threads = min(THREADS_MAX, available_cores())
        self.cores = max(1, threads - 1)
        """The cores that are free for packing. The event loop needs one."""
        self._threads = asyncio.Semaphore(threads)
        self._relating = asyncio.Lock()
        self._making: dict[tuple[int, range, tuple[int, ...]], asyncio.Task[None]] = {}
        """The tasks that make records, by swarm, chunks and the keys of the bases that may be
        used."""

    def is_never(self, swarm: int) -> bool:
        """Whether this node or the push forbids packing."""
        return "never" in (self._packs.mode, self._mode_of(swarm))

    def is_always(self, swarm: int) -> bool:
        """Whether this node or the push asks for packing at any rate."""
        return "always" in (self._packs.mode, self._mode_of(swarm))

    def kept(self, swarm: int, index: int, bases: Sequence[OfferedBase]) -> KeptRecord | None:
        """The best record of a chunk that a machine with these bases can decode."""
        patch = self.patch(swarm, index, bases)
        return patch or self._packs.records.find(RecordKey(swarm, index, 0))

    def patch(self, swarm: int, index: int, bases: Sequence[OfferedBase]) -> KeptRecord | None:
        """The kept patch of a chunk against the first of these bases that has one."""
        found = (self._packs.records.find(RecordKey(swarm, index, base.key)) for base in bases)
        return next(filter(None, found), None)

    def may_patch(self, swarm: int, bases: Sequence[OfferedBase]) -> bool:
        """Whether one of these bases may be on this machine."""
        pack = self._packs.by_swarm.get(swarm)
        return bool(bases if pack is None else _usable(pack, bases))

    def is_settled(self, swarm: int, index: int, bases: Sequence[OfferedBase]) -> bool:
        """Whether a chunk has a kept record for these bases, or is known to have none."""
        pack = self._packs.by_swarm.get(swarm)
        if pack is None:
            return False
        form, usable = pack.forms[index], _usable(pack, bases)
        if usable and not any((index, base.key) in pack.no_patch for base in usable):
            return bool(form & Form.RECORD) and self.patch(swarm, index, bases) is not None
        return bool(form & Form.COMPRESSION_TRIED) and (
            not form & Form.RECORD or self.kept(swarm, index, bases) is not None
        )

    def form_for(self, pack: Pack, index: int, bases: Sequence[OfferedBase]) -> int:
        """The form of a chunk for a machine with these bases. Patches against others do not count
        as tried."""
        is_tried = any((index, base.key) in pack.no_patch for base in bases)
        if is_tried or self.patch(swarm_key_of(pack.manifest.id), index, bases) is not None:
            return pack.forms[index]
        return pack.forms[index] & ~Form.PATCH_TRIED

    def making_of(
        self,
        manifest: Manifest,
        index: int,
        bases: Sequence[OfferedBase],
        effort: Effort,
        count: int = 1,
    ) -> asyncio.Task[None]:
        """The task that makes the records of consecutive chunks, for all machines with the same
        bases."""
        pack, swarm = self._packs.of(manifest), swarm_key_of(manifest.id)
        bases, run = _usable(pack, bases), range(index, index + count)
        key = (swarm, run, tuple(base.key for base in bases))
        if key not in self._making:
            if len(bases) > 1:
                bases = self._packs.most_common_first(swarm, bases)
            task = self._making[key] = self._driver.spawn(self._make(pack, run, bases, effort))
            task.add_done_callback(lambda _: self._making.pop(key))
        return self._making[key]

    async def bases_with_id(self, manifest: Manifest, artifact: ArtifactId) -> list[OfferedBase]:
        """An artifact as a base for the patches of another, if this machine has it."""
        pack = self._packs.of(manifest)
        if artifact not in pack.keys:
            async with self._relating:
                if artifact not in pack.keys:
                    known = (*self._packs.given.values(), *pack.bases.values())
                    base = next((each for each in known if each.manifest.id == artifact), None)
                    base = base or await in_thread(stored_base, self._store, artifact)
                    pack.keys[artifact] = base.key if base is not None else 0
        return [OfferedBase(key, artifact)] if (key := pack.keys[artifact]) else []

    async def _make(
        self, pack: Pack, run: range, bases: Sequence[OfferedBase], effort: Effort
    ) -> None:
        earlier, packs = await self._earlier_of(pack, bases), self._packs
        swarm = swarm_key_of(pack.manifest.id)
        indexes = [index for index in run if not self.is_settled(swarm, index, bases)]
        if not indexes:  # these bases have turned out not to be here
            return
        may_skip = not (earlier or self.is_always(swarm))
        skipped = _skipped_after(pack, indexes[0] + 1) if may_skip else range(0)

        def pack_all(packer: Packer) -> list[int]:
            forms: list[int] = []
            for index in indexes:
                is_skipped = index in skipped and not forms[0] & Form.RECORD
                forms.append(
                    forms[0] if is_skipped else self._pack(packer, pack, index, earlier, effort)
                )
            return forms

        async with self._threads:
            packer = packs.idle_packers.pop() if packs.idle_packers else Packer(packs.compressors)
            try:
                forms = await in_thread(pack_all, packer)
            except (StrewError, OSError):
                return  # sending it as it is fails too, and that is handled
            packs.idle_packers.append(packer)
        for index, form in zip(indexes, forms, strict=True):
            if form & Form.RECORD:
                packs.has_packed.set()
            pack.forms[index] |= form
            if earlier and form & Form.PATCH_TRIED and not self.patch(swarm, index, bases):
                pack.no_patch.add((index, earlier.base.key))
        for index in _skipped_after(pack, run.stop) if may_skip else ():
            pack.forms[index] |= Form.COMPRESSION_TRIED

    def _pack(
        self, packer: Packer, pack: Pack, index: int, earlier: Earlier | None, effort: Effort
    ) -> int:
        """Make and keep a record, if one is worth it. Returns its form. This runs in a thread."""
        with self._store.reader(pack.manifest.id, index) as reader:
            data = b"".join(os.pread(fd, length, offset) for fd, offset, length in reader.spans)
        form = Form.COMPRESSION_TRIED | (Form.PATCH_TRIED if earlier is not None else 0)
        try:
            record = packer.pack(data, index, earlier, effort)
        except StrewError:  # the base is damaged or gone, but the next machine may have it
            form, record = Form.COMPRESSION_TRIED, packer.pack(data, index, None, effort)
        if record:
            key = RecordKey(swarm_key_of(pack.manifest.id), index, recipe_of(record).base)
            self._packs.records.add(key, record)
        return form | (Form.RECORD if record else 0)

    async def _earlier_of(self, pack: Pack, bases: Sequence[OfferedBase]) -> Earlier | None:
        """The first of another machine's bases that this machine has too."""
        async with self._relating:
            for offered in bases:
                if offered.key not in pack.earlier:
                    pack.earlier[offered.key] = await in_thread(self._relate, pack, offered)
                if (earlier := pack.earlier[offered.key]) is not None:
                    return earlier
        return None

    def _relate(self, pack: Pack, offered: OfferedBase) -> Earlier | None:
        base = self._packs.given.get(offered.key) or pack.bases.get(offered.key)
        base = base or stored_base(self._store, ArtifactId(offered.artifact))
        is_same = base is not None and base.key == offered.key
        return Earlier.of(pack.manifest, base) if base is not None and is_same else None


def _skipped_after(pack: Pack, end: int) -> range:
    """The next few chunks of the same file, if many before `end` did not compress."""
    manifest, recent = pack.manifest, pack.forms[max(0, end - RECENT_CHUNKS) : end]
    failed = recent.count(Form.COMPRESSION_TRIED)
    if failed + recent.count(0) < len(recent):
        return range(0)
    of_file = manifest.chunks_of_file(manifest.spans(end - 1)[0].entry_index)
    skipped = int(SKIPPED_RATIO * min(failed, end - of_file.start))
    return range(end, min(end + skipped, of_file.stop - 1))


def _usable(pack: Pack, bases: Sequence[OfferedBase]) -> list[OfferedBase]:
    """The bases that this machine is not known to lack."""
    return [base for base in bases if pack.earlier.get(base.key, True)]
