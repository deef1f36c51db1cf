"""Sends each chunk in its shortest form that the peer takes: as a kept record, as one that is made
now, or as it is. A run is divided where its chunks have records.

The first machine with a slow link makes a record, usually the publisher or the origin. All others
pass that on. A chunk whose record is being made holds back the later chunks of its swarm and link,
so that chunks leave in the order of their requests.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from functools import partial
from itertools import groupby

from msgspec import Struct, structs

from strew.agent.driver import Driver
from strew.agent.links.runs import pieces_of
from strew.agent.packs.making import RecordMaker
from strew.agent.packs.packs import Packs
from strew.agent.packs.speed import LinkSpeeds
from strew.content.manifest import Manifest
from strew.net.links.peer import PeerLink
from strew.net.payload.passing import PassingChunk
from strew.net.payload.payload_loops import Lent
from strew.net.sockets.limits import ByteRate
from strew.packing.packer import QUICK
from strew.protocol.codec import CHUNK_BYTES_MAX, SLICE_BYTES_MAX, TYPE_CHUNK, ChunkHeader
from strew.protocol.messages import SendChunk
from strew.protocol.packing import (
    GUESSED_BYTES_MAX,
    GUESSED_BYTES_PER_S,
    Form,
    OfferedBase,
    Patching,
    Unpacks,
)
from strew.store.cache.records import KeptRecord
from strew.store.disk import DiskStore

PROBES_MAX = 2
"""The chunks that are queued on a link whose rate is not known yet. With fewer the link idles; with
more, a patch of a few percent would be much longer."""


class _Waiting(Struct, eq=False):
    """A chunk that is sent when `making` is done, and all chunks before it were sent."""

    manifest: Manifest
    action: SendChunk
    is_decided: bool = False
    is_probe: bool = False
    """Whether the chunk is sent as it is, to measure the link."""
    making: asyncio.Task[None] | None = None


class PackedSending:
    """Carries out `SendChunk` and `CancelSend`. `before_sending` is called for each chunk that a
    link gets."""

    def __init__(
        self,
        packs: Packs,
        driver: Driver,
        store: DiskStore,
        uplink: ByteRate,
        maker: RecordMaker,
        before_sending: Callable[[PeerLink], None],
    ) -> None:
        self._packs = packs
        self._driver = driver
        self._store = store
        self._maker = maker
        self._before_sending = before_sending
        self._speeds = LinkSpeeds(uplink, maker.cores)
        self._waiting: dict[tuple[PeerLink, int], deque[_Waiting]] = {}
        """The chunks that wait to be sent, by link and swarm."""
        self._probes: dict[PeerLink, set[tuple[int, int]]] = {}
        """The swarms and indexes of the chunks that measure a link."""

    def send(self, link: PeerLink, manifest: Manifest, action: SendChunk) -> None:
        """Send a chunk now, or when its record is made."""
        if link.is_far:
            self._answer(link, action.swarm)
        entry, queue = _Waiting(manifest, action), (link, action.swarm)
        is_next = queue not in self._waiting and not self._goes_one_by_one(link, action)
        entry.is_decided = is_next and self._decide(link, entry)
        if entry.is_decided and entry.making is None:
            self._send_now(link, entry)
        else:
            self._waiting.setdefault(queue, deque()).append(entry)
            self._advance(*queue)

    def pass_on(self, link: PeerLink, action: SendChunk, chunk: PassingChunk) -> bool:
        """Send a chunk in the form in which it is arriving. Returns False if the peer needs another
        form, for which the chunk must be stored first."""
        header = self._header_for(link, chunk.header)
        if header is not None:
            link.send_passing(header, chunk, action.slices)
        return header is not None

    def send_fresh(self, link: PeerLink, action: SendChunk, came: ChunkHeader, data: Lent) -> bool:
        """Send what has just come straight from memory, if that is what a stream needs. Returns
        whether it was sent."""
        same = (came.swarm, came.chunk, came.further + 1, came.role, 1)
        if same != (action.swarm, action.index, action.count, action.role, action.slices):
            return False
        is_plain = not came.form and self._gains_little(link, came.swarm)
        header = came if is_plain else self._header_for(link, came)
        return header is not None and link.send_at_once(header, data)

    def _gains_little(self, link: PeerLink, swarm: int) -> bool:
        """Whether compression pays on a link only while chunks wait for it. A stream has half of a
        machine's rate, so a link that keeps up with it is measured as slower than it is."""
        taken = self._taken_by(link, swarm)
        if taken is None or taken.bases or link.is_far or self._speeds.is_limited(link, taken.rate):
            return False
        return self._speeds.effort_at(self._rate_of(link, taken)) in (None, QUICK)

    def _header_for(self, link: PeerLink, header: ChunkHeader) -> ChunkHeader | None:
        """The header with which a chunk goes on as it has come; None if it needs another form."""
        taken = self._taken_by(link, header.swarm)
        if taken is None or header.chunk in taken.refused:
            is_fit, header = not header.form & Form.RECORD, header._replace(form=0)
        elif header.form & Form.PATCH_TRIED:
            pack = self._packs.by_swarm.get(header.swarm)
            is_fit = pack is not None and {base.key for base in taken.bases} == set(pack.bases)
        else:
            is_tried = bool(header.form) and not self._maker.may_patch(header.swarm, taken.bases)
            is_fit = is_tried or link in self._speeds.fast or not self._may_be_slow(link, taken)
        return header if is_fit else None

    def cancel(self, link: PeerLink, swarm: int, index: int) -> None:
        """Do not send a chunk, unless that has begun."""
        waiting = self._waiting.get((link, swarm), deque())
        found = next((entry for entry in waiting if entry.action.index == index), None)
        if found is None:
            link.cancel_chunk(swarm, index)
            return
        waiting.remove(found)
        self._probes.get(link, set()).discard((swarm, index))
        self._driver.tell(found.action.not_sent())
        self._advance(link, swarm)

    def on_sent(self, link: PeerLink, header: ChunkHeader, *, is_done: bool) -> None:
        """Note that a chunk was sent or given up, and send the chunks that can follow."""
        if is_done and not (header.form & Form.RECORD or (header.form and header.further)):
            self._speeds.on_sent(link, self._driver.now())
        if link in self._probes:
            self._probes[link].discard((header.swarm, header.chunk))
            if not self._probes[link]:
                del self._probes[link]
            for other, swarm in list(self._waiting):
                self._advance(other, swarm)

    def link_lost(self, link: PeerLink) -> None:
        """Drop the chunks that wait for a link."""
        self._speeds.forget(link)
        self._probes.pop(link, None)
        for key in [key for key in self._waiting if key[0] is link]:
            del self._waiting[key]

    # --- choosing the form -----------------------------------------------------------------------

    def _answer(self, link: PeerLink, swarm: int) -> None:
        """Tell a peer again whether it gets patches. A base may have been deleted since the peer
        was told of it, or the link may be fast."""
        taken = self._packs.taken_by(link, swarm)
        if taken is not None and taken.bases:
            pays = not self._maker.is_never(swarm) and self._may_be_slow(link, taken)
            self._packs.answer(link, swarm, pays=pays)

    def _may_be_slow(self, link: PeerLink, taken: Unpacks) -> bool:
        """Whether packing pays for a link, or it leads to another site and is not measured yet."""
        rate = self._rate_of(link, taken)
        return link.is_far if rate is None else self._speeds.effort_at(rate) is not None

    def _goes_one_by_one(self, link: PeerLink, action: SendChunk) -> bool:
        """Whether the chunks of a run may have been refused, or must measure the link. Whole runs
        measure it unless patches are possible, which save much more than compression."""
        taken = self._taken_by(link, action.swarm)
        if action.count == 1 or taken is None or link in self._speeds.fast:
            return False
        if taken.refused:
            return True
        may_patch = bool(taken.bases) and not self._is_settled(action, taken.bases)
        return may_patch and self._rate_of(link, taken) is None

    def _is_settled(self, action: SendChunk, bases: tuple[OfferedBase, ...]) -> bool:
        if not bases and self._are_incompressible(action):
            return True
        run = range(action.index, action.index + action.count)
        return all(self._maker.is_settled(action.swarm, index, bases) for index in run)

    def _are_incompressible(self, action: SendChunk) -> bool:
        pack, end = self._packs.by_swarm.get(action.swarm), action.index + action.count
        tried = pack.forms.count(Form.COMPRESSION_TRIED, action.index, end) if pack else 0
        return tried == action.count

    def _guessed_rate(self, link: PeerLink, entry: _Waiting) -> float | None:
        """The rate for which a chunk is patched without measuring the link, if it may be."""
        if self._packs.answer_to(link, entry.action.swarm) not in (
            Patching.READY,
            Patching.STREAMS,
        ):
            return None
        pack = self._packs.of(entry.manifest)
        if pack.guessed_bytes >= GUESSED_BYTES_MAX:
            return None
        pack.guessed_bytes += entry.manifest.length(entry.action.index)
        return GUESSED_BYTES_PER_S

    def _taken_by(self, link: PeerLink, swarm: int) -> Unpacks | None:
        return None if self._maker.is_never(swarm) else self._packs.taken_by(link, swarm)

    def _bases_for(self, taken: Unpacks, index: int) -> tuple[OfferedBase, ...] | None:
        """The bases that the record of a chunk may use; None if it gets no record. A refused chunk
        takes the next simpler form: compressed after a patch, and otherwise as it is."""
        if index not in taken.refused:
            return taken.bases
        return () if self._maker.patch(taken.swarm, index, taken.bases) is not None else None

    def _rate_of(self, link: PeerLink, taken: Unpacks) -> float | None:
        """The rate by which the effort is chosen; None if it is not known yet."""
        if self._maker.is_always(taken.swarm):
            return 0.0
        return self._speeds.rate_of(link, taken.rate, self._driver.now())

    def _advance(self, link: PeerLink, swarm: int) -> None:
        """Decide about the chunks that wait, and send those that are ready. Sending may report an
        earlier chunk as sent, and so call this again."""
        waiting = self._waiting.get((link, swarm), deque())
        position = 0
        while position < len(waiting):
            entry, position = waiting[position], position + 1
            if not entry.is_decided and self._goes_one_by_one(link, run := entry.action):
                entry.action = structs.replace(run, count=1)
                rest = structs.replace(run, index=run.index + 1, count=run.count - 1)
                waiting.insert(position, _Waiting(entry.manifest, rest))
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
        if link in self._speeds.fast and not self._maker.is_always(swarm):
            return True
        taken = self._taken_by(link, swarm)
        bases = self._bases_for(taken, index) if taken is not None else None
        if taken is None or bases is None or self._is_settled(entry.action, bases):
            return True
        rate = self._rate_of(link, taken)
        if rate is None:
            rate = self._guessed_rate(link, entry)
        effort = self._speeds.effort_at(rate)
        if rate is not None and effort is None:
            return True
        if effort is not None:
            entry.making = self._maker.making_of(
                entry.manifest, index, bases, effort, entry.action.count
            )
            entry.making.add_done_callback(lambda _: self._advance(link, swarm))
            return True
        probes = self._probes.setdefault(link, set())
        if len(probes) >= PROBES_MAX:
            return False
        probes.add((swarm, index))
        entry.is_probe = True
        return True

    def _send_now(self, link: PeerLink, entry: _Waiting) -> None:
        """Send each record by itself, and the chunks between them as runs of one form."""
        action = entry.action
        first, end = action.index, action.index + action.count
        self._before_sending(link)
        if action.swarm not in self._packs.by_swarm or self._are_incompressible(action):
            self._send_as(link, entry, range(first, end), *self._form_of(link, entry, first))
            return
        forms = [self._form_of(link, entry, index) for index in range(first, end)]
        for (form, record), equal in groupby(forms):
            run = range(first, first + len(list(equal)))
            self._send_as(link, entry, run, form, record)
            first = run.stop

    def _form_of(
        self, link: PeerLink, entry: _Waiting, index: int
    ) -> tuple[int, KeptRecord | None]:
        swarm = entry.action.swarm
        pack = self._packs.by_swarm.get(swarm)
        if pack is None or not pack.forms[index] or entry.is_probe:
            return 0, None
        taken = self._taken_by(link, swarm)
        bases = self._bases_for(taken, index) if taken is not None else None
        if taken is None or bases is None:
            return 0, None
        form, record = self._maker.form_for(pack, index, bases), None
        if form & Form.RECORD and (index in pack.came_packed or self._may_be_slow(link, taken)):
            record = self._maker.kept(swarm, index, bases)
        if form & Form.RECORD and record is None:
            form = 0  # the peer may find it worth packing
        return form, record

    def _send_as(
        self, link: PeerLink, entry: _Waiting, run: range, form: int, record: KeptRecord | None
    ) -> None:
        manifest, action = entry.manifest, entry.action
        total = manifest.run_bytes(run) if record is None else record.length_bytes
        header = ChunkHeader(
            TYPE_CHUNK, action.swarm, run.start, 0, total, action.role, 0, form, len(run) - 1
        )
        if record is not None:
            link.send_chunk(
                header, lambda: record, -(-action.slices * total // manifest.run_bytes(run))
            )
        elif len(run) == 1:
            link.send_chunk(
                header, partial(self._store.reader, manifest.id, run.start), action.slices
            )
        else:
            slice_bytes_max = CHUNK_BYTES_MAX if link.sends_long else SLICE_BYTES_MAX
            link.send_pieces(header, pieces_of(self._store, manifest, run, slice_bytes_max))
