"""Sends each chunk in its shortest form that the peer takes: as a kept record, as one that is made
now, or as it is. Runs are never packed, and are only allowed on links for which that does not pay.

The first machine with a slow link makes a record, usually the publisher or the origin. All others
pass that on. A chunk whose record is being made holds back the later chunks of its swarm and link,
because peers expect chunks in the order of their requests.
"""

from __future__ import annotations

import asyncio
import math
import os
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial

from strew.agent.driver import Driver
from strew.agent.links.runs import pieces_of
from strew.agent.packs.packs import Pack, Packs, RecordKey
from strew.agent.packs.predecessors import stored_base
from strew.agent.packs.speed import LinkSpeeds
from strew.content.digest import ArtifactId
from strew.content.manifest import Manifest
from strew.errors import StrewError
from strew.net.limits import ByteRate
from strew.net.peer import PeerLink
from strew.packing.packer import Earlier, Effort, Packer
from strew.packing.records import recipe_of
from strew.protocol.codec import TYPE_CHUNK, ChunkHeader
from strew.protocol.messages import ChunkNotSent, PeerId, SendChunk
from strew.protocol.packing import Form, OfferedBase, PackMode, Unpacks
from strew.store.cache.records import KeptRecord
from strew.store.disk import DiskStore
from strew.store.system.cores import available_cores
from strew.swarm.runs import DELAY_S, SLOW_RUN_S
from strew.tasks import in_thread

THREADS_MAX = 4
"""The threads that pack. Each has a chunk, its range of the base and its record in memory."""

PROBES_MAX = 2
"""The chunks that are queued on a link whose rate is not known yet. With fewer the link idles; with
more, a patch of a few percent would be much longer."""


@dataclass(slots=True, eq=False)
class _Waiting:
    """A chunk that is sent when `making` is done, and all chunks before it were sent."""

    manifest: Manifest
    action: SendChunk
    is_decided: bool = False
    is_probe: bool = False
    """It is sent as it is, to measure the link."""
    making: asyncio.Task[None] | None = None


class PackedSending:
    """Carries out `SendChunk` and `CancelSend`. `mode_of` gives the mode with which the artifact of
    a swarm was pushed, and `before_sending` is called for each chunk that a link gets."""

    def __init__(
        self,
        packs: Packs,
        driver: Driver,
        store: DiskStore,
        links: Mapping[PeerId, PeerLink],
        uplink: ByteRate,
        mode_of: Callable[[int], PackMode],
        before_sending: Callable[[PeerLink], None],
    ) -> None:
        self._packs = packs
        self._driver = driver
        self._store = store
        self._mode_of = mode_of
        self._before_sending = before_sending
        threads = min(THREADS_MAX, available_cores())
        self._speeds = LinkSpeeds(links, uplink, max(1, threads - 1))  # the loop needs a core
        self._threads = asyncio.Semaphore(threads)
        self._relating = asyncio.Lock()
        self._making: dict[tuple[int, int, tuple[int, ...]], asyncio.Task[None]] = {}
        """By swarm, chunk and the keys of the bases that may be used."""
        self._waiting: dict[tuple[PeerLink, int], deque[_Waiting]] = {}
        """By link and swarm."""
        self._probes: dict[PeerLink, set[tuple[int, int]]] = {}
        """The swarms and indexes of the chunks that measure a link."""

    def send(self, link: PeerLink, manifest: Manifest, action: SendChunk) -> None:
        """Send a chunk now, or when its record is made."""
        entry, queue = _Waiting(manifest, action), (link, action.swarm)
        entry.is_decided = queue not in self._waiting and self._decide(link, entry)
        if entry.is_decided and entry.making is None:
            self._send_now(link, entry)
        else:
            self._waiting.setdefault(queue, deque()).append(entry)
            self._advance(*queue)

    def cancel(self, link: PeerLink, swarm: int, index: int) -> None:
        """Do not send a chunk, unless that has begun."""
        waiting = self._waiting.get((link, swarm), deque())
        found = next((entry for entry in waiting if entry.action.index == index), None)
        if found is None:
            link.cancel_chunk(swarm, index)
            return
        waiting.remove(found)
        self._probes.get(link, set()).discard((swarm, index))
        self._driver.tell(ChunkNotSent(link.peer, swarm, index))
        self._advance(link, swarm)

    def on_sent(self, link: PeerLink, header: ChunkHeader, *, is_done: bool) -> None:
        """A chunk has left, or will not."""
        if is_done and not header.form & Form.RECORD:
            self._speeds.on_sent(link, self._driver.now())
        if link in self._probes:
            self._probes[link].discard((header.swarm, header.chunk))
            if not self._probes[link]:
                del self._probes[link]
            for other, swarm in list(self._waiting):
                self._advance(other, swarm)

    def run_rate(self, link: PeerLink, swarm: int) -> float:
        """See `ChunkSent.run_rate`. The samples of a link take many chunks to follow a fall of its
        rate, so its last measure caps them."""
        if link.closed or link.is_far or not link.takes_runs or self._is_always(swarm):
            return 0.0
        taken = self._taken_by(link, swarm)
        rate = self._speeds.rate_of(link, taken.rate if taken else 0, self._driver.now())
        if rate is None or rate == math.inf or (taken and self._speeds.effort_at(rate)):
            return 0.0
        return min(rate, link.sending_rate * SLOW_RUN_S / DELAY_S)

    def link_lost(self, link: PeerLink) -> None:
        """Drop the chunks that wait for a link."""
        self._speeds.forget(link)
        self._probes.pop(link, None)
        for key in [key for key in self._waiting if key[0] is link]:
            del self._waiting[key]

    # --- choosing the form -----------------------------------------------------------------------

    def _taken_by(self, link: PeerLink, swarm: int) -> Unpacks | None:
        is_off = "never" in (self._packs.mode, self._mode_of(swarm))
        return None if is_off else self._packs.taken_by(link, swarm)

    def _is_always(self, swarm: int) -> bool:
        return "always" in (self._packs.mode, self._mode_of(swarm))

    def _rate_of(self, link: PeerLink, taken: Unpacks) -> float | None:
        """The rate by which the effort is chosen; None if it is not known yet."""
        if self._is_always(taken.swarm):
            return 0.0
        return self._speeds.rate_of(link, taken.rate, self._driver.now())

    def _kept(self, taken: Unpacks, index: int) -> KeptRecord | None:
        """The best record of a chunk that a peer can decode."""
        keys = (*(base.key for base in taken.bases), 0)
        found = (self._packs.records.find(RecordKey(taken.swarm, index, key)) for key in keys)
        return next(filter(None, found), None)

    def _advance(self, link: PeerLink, swarm: int) -> None:
        """Decide about the chunks that wait, and send those that are ready. Sending may report an
        earlier chunk as sent, and so call this again."""
        waiting = self._waiting.get((link, swarm), deque())
        for entry in waiting:
            entry.is_decided = entry.is_decided or self._decide(link, entry)
            if not entry.is_decided:
                break
        while waiting and waiting[0].is_decided and not link.closed:
            if waiting[0].making is not None and not waiting[0].making.done():
                break
            self._send_now(link, waiting.popleft())
        if not self._waiting.get((link, swarm), True):
            del self._waiting[link, swarm]

    def _decide(self, link: PeerLink, entry: _Waiting) -> bool:
        """Begin to make a record, if that pays. Returns False if the link must be measured
        first."""
        swarm, index = entry.action.swarm, entry.action.index
        if entry.action.count > 1 or (link in self._speeds.fast and not self._is_always(swarm)):
            return True
        taken = self._taken_by(link, swarm)
        if taken is None or index in taken.refused:
            return True
        pack = self._packs.by_swarm.get(swarm)
        bases, form = taken.bases, 0
        if pack is not None:
            bases = tuple(base for base in bases if pack.earlier.get(base.key, True))
            form = pack.forms[index]
        is_tried = form & (Form.PATCH_TRIED if bases else Form.COMPRESSION_TRIED)
        if is_tried and (not form & Form.RECORD or self._kept(taken, index) is not None):
            return True
        rate = self._rate_of(link, taken)
        effort = self._speeds.effort_at(rate)
        if rate is not None and effort is None:
            return True
        if effort is not None:
            entry.making = self._making_of(entry.manifest, entry.action, bases, effort)
            entry.making.add_done_callback(lambda _: self._advance(link, swarm))
            return True
        probes = self._probes.setdefault(link, set())
        if len(probes) >= PROBES_MAX:
            return False
        probes.add((swarm, index))
        entry.is_probe = True
        return True

    def _send_now(self, link: PeerLink, entry: _Waiting) -> None:
        manifest, action = entry.manifest, entry.action
        swarm, index = action.swarm, action.index
        self._before_sending(link)
        if action.count > 1:
            pieces = pieces_of(self._store, manifest, range(index, index + action.count))
            total = sum([piece.length_bytes for piece in pieces])
            header = ChunkHeader(TYPE_CHUNK, swarm, index, 0, total, action.role, 0, 0)
            link.send_pieces(header._replace(further=action.count - 1), pieces)
            return
        pack = self._packs.by_swarm.get(swarm)
        form, record = pack.forms[index] if pack is not None else 0, None
        taken = self._taken_by(link, swarm) if form else None
        if taken is None or entry.is_probe or index in taken.refused:
            form = 0
        if pack is not None and taken is not None and form & Form.RECORD:
            if index in pack.came_packed or self._speeds.effort_at(self._rate_of(link, taken)):
                record = self._kept(taken, index)
            if record is None:
                form = 0  # the peer may find it worth packing
        total = manifest.wire_length(index) if record is None else record.length_bytes
        header = ChunkHeader(TYPE_CHUNK, swarm, index, 0, total, action.role, 0, 0, form)
        if record is None:
            link.send_chunk(header, partial(self._store.reader, manifest.id, index))
        else:
            link.send_chunk(header, lambda: record)

    # --- making records --------------------------------------------------------------------------

    def _making_of(
        self, manifest: Manifest, action: SendChunk, bases: Sequence[OfferedBase], effort: Effort
    ) -> asyncio.Task[None]:
        """The task that makes the record of a chunk, for all peers with the same bases."""
        pack = self._packs.of(manifest)
        key = (action.swarm, action.index, tuple(base.key for base in bases))
        if key not in self._making:
            if len(bases) > 1:
                bases = self._packs.most_common_first(action.swarm, bases)
            task = self._making[key] = self._driver.spawn(self._make(pack, action, bases, effort))
            task.add_done_callback(lambda _: self._making.pop(key))
        return self._making[key]

    async def _make(
        self, pack: Pack, action: SendChunk, bases: Sequence[OfferedBase], effort: Effort
    ) -> None:
        earlier, packs = await self._earlier_of(pack, bases), self._packs
        async with self._threads:
            packer = packs.idle_packers.pop() if packs.idle_packers else Packer(packs.compressors)
            try:
                form = await in_thread(self._pack, packer, pack, action, earlier, effort)
            except (StrewError, OSError):
                return  # sending it as it is fails too, and that is handled
            packs.idle_packers.append(packer)
        if form & Form.RECORD:
            packs.has_packed.set()
        pack.forms[action.index] |= form

    def _pack(
        self, packer: Packer, pack: Pack, action: SendChunk, earlier: Earlier | None, effort: Effort
    ) -> int:
        """Make and keep a record, if one is worth it. Returns its form. This runs in a thread."""
        with self._store.reader(pack.manifest.id, action.index) as reader:
            data = b"".join(os.pread(fd, length, offset) for fd, offset, length in reader.spans)
        form = Form.COMPRESSION_TRIED | (Form.PATCH_TRIED if earlier is not None else 0)
        try:
            record = packer.pack(data, action.index, earlier, effort)
        except StrewError:  # the base is damaged or gone, but the next machine may have it
            form, record = Form.COMPRESSION_TRIED, packer.pack(data, action.index, None, effort)
        if record:
            key = RecordKey(action.swarm, action.index, recipe_of(record).base)
            self._packs.records.add(key, record)
        return form | (Form.RECORD if record else 0)

    async def _earlier_of(self, pack: Pack, bases: Sequence[OfferedBase]) -> Earlier | None:
        """The first of a peer's bases that this machine has too."""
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
