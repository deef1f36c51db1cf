"""Incoming chunks: from the slices of a data connection to the verified chunk in the store."""

from __future__ import annotations

import asyncio
import contextlib
import threading
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any

from strew import clocks
from strew.agent.driver import Driver
from strew.agent.links.storing import SLOW_BESIDE_S, StoreThread, Work
from strew.agent.observe.counts import Counts
from strew.agent.observe.sampling import Sampler
from strew.agent.packs.receiving import UnfitRecordError, Unpacking
from strew.content.bitfield import bits_of_run
from strew.content.digest import ArtifactId
from strew.content.manifest import Manifest
from strew.errors import DiskError, IntegrityError, NotFoundError, ProtocolError
from strew.logs import Logger
from strew.net.links.peer import PeerLink
from strew.net.payload.lane import Lane
from strew.net.payload.passing import PassingChunk
from strew.net.payload.payload_loops import DataLoop, Lent
from strew.net.payload.receiving import SliceBuffer
from strew.protocol.codec import SLICE_BYTES_MAX, SLOW_RUN_S, ChunkHeader
from strew.protocol.messages import (
    ChunkAborted,
    ChunkArriving,
    ChunkCorrupt,
    ChunkStored,
    PeerId,
    Role,
)
from strew.protocol.packing import Form
from strew.store.disk import DiskStore
from strew.store.values import ChunkWriter
from strew.tasks import in_thread
from strew.telemetry.protocol import ChunkSource

APART_BYTES_MIN = 256 << 10
"""Records of chunks from this size on are decoded in a second thread, as that would hold up their
loop. Lower: handing over costs more than it gains."""

PASSING_MAX = 8
"""Chunks that are sent on from memory while they arrive. Further ones are stored first."""

CHUNK_LOCKS = 64
"""The number of locks for storing chunks. Two threads may receive the same chunk. They store it one
after the other: else the second could still be writing when the artifact is installed. Lower: other
chunks wait for each other."""

_log = Logger(__name__)


class Arrival:
    """A chunk or a run that is being received on a lane."""

    def __init__(self, peer: PeerId, manifest: Manifest, header: ChunkHeader, now: float) -> None:
        self.peer = peer
        self.manifest = manifest
        self.artifact = manifest.id
        self.swarm = header.swarm
        self.indexes = header.indexes
        self.form = header.form
        self.header = header
        self.passing: PassingChunk | None = None
        """Set if the chunk may be sent on while it arrives."""
        self.total_bytes = header.total
        self.began_s = now
        self.done_bytes = 0
        """The bytes that were received."""
        self.claimed: int | None = None
        """The chunk by which this arrival is in `Claimed`."""
        self.is_unwanted = False
        """Set by the main loop: the node does not want this arrival after all."""
        self.untold = header.indexes
        """Set by the main loop: the chunks of which the node has not heard that they are stored."""

        # changed by the store's thread
        self.index = header.chunk
        """The chunk that is being written."""
        self.writer: ChunkWriter | None = None
        """Set while that chunk is written in several parts."""
        self.written_bytes = 0
        """The bytes of that chunk that were written."""
        self.is_verified = True
        """False if a chunk was here already, because its bytes are then not verified."""
        self.has_failed = False
        """Whether a slice could not be stored. Later slices are then not written."""
        self.store_s = 0.0
        """Time that the store worked for this arrival and that was not reported to the sampler
        yet."""

    def abort(self) -> None:
        """Discard the chunk that is partly written."""
        if self.writer is not None:
            self.writer.abort()


class Claimed:
    """The chunks that payload loops are receiving, until the node knows how each ended. This class
    is thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._links: dict[tuple[int, int], int] = {}

    def take(self, swarm: int, index: int, *, again: bool) -> bool:
        """Claim a chunk for one link. Returns False if another link has claimed it, unless `again`
        is set."""
        with self._lock:
            links = self._links.get((swarm, index), 0)
            if links and not again:
                return False
            self._links[swarm, index] = links + 1
            return True

    def give_back(self, swarm: int, index: int) -> None:
        with self._lock:
            links = self._links.pop((swarm, index)) - 1
            if links:
                self._links[swarm, index] = links


class Arrivals:
    """Receives the chunks that arrive on links, and tells the node how each ended.

    A lane receives one chunk or run of a swarm at a time. A run counts when all of it is stored,
    and a slow one in parts.

    A chunk is received, verified and written on the event loop of its connection. The node decides
    on the main loop whether it wants the chunk. A connection on another loop does not wait for the
    answer: it takes what is neither here nor claimed by another link, and drops the chunk if the
    node says so later.

    `manifests` are those of open swarms, live. `on_disk_error` is called when the store cannot
    write a chunk, `on_stored` when the node knows of a new one."""

    def __init__(
        self,
        driver: Driver,
        store: DiskStore,
        thread: StoreThread,
        manifests: Mapping[int, Manifest],
        sampler: Sampler,
        metrics: Counts,
        unpacking: Unpacking,
        on_disk_error: Callable[[ArtifactId, DiskError], None],
        on_stored: Callable[[ArtifactId], None] = lambda artifact: None,
    ) -> None:
        """`thread` writes the chunks that arrive on the main loop."""
        self._driver = driver
        self._store = store
        self._storing = thread
        self._threads: dict[DataLoop, StoreThread] = {}
        self._manifests = manifests
        self._sampler = sampler
        self._metrics = metrics
        self._unpacking = unpacking
        self._on_disk_error = on_disk_error
        self._on_stored = on_stored
        self._by_lane: dict[Lane, dict[int, Arrival]] = {}
        """The running arrivals, by lane and swarm. Each entry is changed on the loop of its lane
        only."""
        self.passing: dict[tuple[int, int], PassingChunk] = {}
        """By swarm and index, for the main loop."""
        self.fresh: tuple[ChunkHeader, Lent] | None = None
        """The verified chunk or run of which the node is just being told, if it is in memory."""
        self._claimed = Claimed()
        self._chunk_locks = [threading.Lock() for _ in range(CHUNK_LOCKS)]

    def stop(self) -> None:
        """Finish what is queued for the disk, after the payload loops have ended."""
        for thread in self._threads.values():
            thread.stop()

    # --- main loop -------------------------------------------------------------------------------

    def give_up(self, lanes: Sequence[Lane]) -> bool:
        """Drop the unfinished chunks of a link that is gone, without telling the node. Returns
        whether it had any."""
        is_unfinished = any(lane in self._by_lane for lane in lanes)
        for lane in lanes:
            lane.data_loop.run(self._drop_all, lane)
        return is_unfinished

    async def take_posted(self, manifest: Manifest, run: range, data: memoryview) -> bool:
        """Store chunks that a publisher has sent in a request. Returns False, and stores none, if
        one is wrong or is here already. Raises DiskError and NotFoundError."""
        artifact, source = manifest.id, ChunkSource.ORIGIN
        try:
            if not await in_thread(self._put_run, artifact, run, data):
                return False
        except DiskError as error:
            self._on_disk_error(artifact, error)
            raise
        self._sampler.chunk_received(artifact, run.start, source, len(data), 0, len(run))
        self._metrics.chunk_received(source, len(data), 0)
        return True

    def _began(
        self, link: PeerLink, arrival: Arrival, event: ChunkArriving, is_taken: bool
    ) -> None:
        """Ask the node whether it wants a chunk whose header a payload loop has read. `is_taken`
        says whether that loop has taken the chunk."""
        if link.closed:
            return
        is_wanted = self._ask(arrival, event)
        if not is_wanted:
            arrival.is_unwanted = True
        elif not is_taken:
            self._release(arrival)
            self._aborted(arrival)

    def _ask(self, arrival: Arrival, event: ChunkArriving) -> bool:
        """Return whether the node wants a chunk. It may begin to send it on at once."""
        if arrival.passing is not None:
            if earlier := self.passing.get((event.swarm, event.index)):
                earlier.end(is_verified=False)
            self.passing[event.swarm, event.index] = arrival.passing
        is_wanted = self._driver.wants(event)
        if not is_wanted:
            self._end_passing(arrival, is_verified=False)
        return is_wanted

    def _end_passing(self, arrival: Arrival, *, is_verified: bool) -> None:
        passing, arrival.passing = arrival.passing, None
        if passing is not None:
            if self.passing.get(key := (arrival.swarm, arrival.indexes.start)) is passing:
                del self.passing[key]
            passing.end(is_verified=is_verified)

    def _release(self, arrival: Arrival) -> None:
        self._end_passing(arrival, is_verified=False)
        if arrival.claimed is not None:
            self._claimed.give_back(arrival.swarm, arrival.claimed)
            arrival.claimed = None

    # --- the lane's loop -------------------------------------------------------------------------

    def begins(
        self, link: PeerLink, lane: Lane, header: ChunkHeader, *, is_verifiable: bool = True
    ) -> bool:
        """Return whether a chunk is wanted. One that is not verifiable counts as broken off. Raises
        ProtocolError if there is no such chunk."""
        manifest = self._manifests.get(header.swarm)
        if manifest is None or self._driver.node is None:
            return False  # the swarm was closed meanwhile
        _check_length(manifest, header, is_verifiable=is_verifiable)
        if link.is_far or link.is_stretched:
            count = self._sampler.entered.on_chunk
            lane.data_loop.run_on_main_later(count, link, manifest.id, link.received_bytes)
        self._drop(lane, header.swarm)
        arrival = Arrival(link.peer, manifest, header, self._driver.now())
        # Only a chunk that is cut for the sake of a plan or a slow link is worth a copy in memory.
        is_cut = header.slice_bytes < min(header.total, SLICE_BYTES_MAX)
        if is_cut and is_verifiable and self._is_subscribed(header):
            with contextlib.suppress(OSError):  # it is then sent from the file
                arrival.passing = PassingChunk(header)
        event = ChunkArriving(
            *(link.peer, header.swarm, header.chunk, header.role, 1 + header.further),
            is_passing=arrival.passing is not None,
        )
        if not is_verifiable:
            lane.data_loop.run_on_main(self._began, link, arrival, event, False)
            return False
        if lane.data_loop.is_main:
            self._keep(lane, arrival)  # `wants` may close the link
            is_wanted = self._ask(arrival, event)
        else:
            is_wanted = self._claim(arrival, again=header.role in (Role.SERVED, Role.STREAMED))
            is_plain = header.role == Role.STREAMED and header.slice_bytes == header.total
            loop = lane.data_loop  # the node hears of such a run once, when it is stored
            run = loop.run_on_main_later if is_wanted and is_plain else loop.run_on_main
            run(self._began, link, arrival, event, is_wanted)
            if is_wanted:
                self._keep(lane, arrival)
        if not is_wanted:
            self._forget(lane, header.swarm)
        return is_wanted

    def _is_subscribed(self, header: ChunkHeader) -> bool:
        """Whether a single chunk of a stream is awaited by a machine below this one."""
        part = self._driver.participation(header.swarm)
        is_single = header.role == Role.STREAMED and not header.further
        if part is None or not is_single or len(self.passing) >= PASSING_MAX:
            return False
        return bool(part.swarm.subscribed >> header.chunk & 1)

    def _claim(self, arrival: Arrival, *, again: bool) -> bool:
        """Claim the first chunk that is neither here nor claimed; False if there is none."""
        part = self._driver.participation(arrival.swarm)
        if part is None:
            return False
        have = part.swarm.have
        for index in arrival.indexes:
            if index not in have and self._claimed.take(arrival.swarm, index, again=again):
                arrival.claimed = index
                return True
        return False

    def _keep(self, lane: Lane, arrival: Arrival) -> None:
        self._by_lane.setdefault(lane, {})[arrival.swarm] = arrival

    def _find(self, lane: Lane, swarm: int) -> Arrival | None:
        return self._by_lane.get(lane, {}).get(swarm)

    def _forget(self, lane: Lane, swarm: int) -> Arrival | None:
        arrivals = self._by_lane.get(lane, {})
        arrival = arrivals.pop(swarm, None)
        if not arrivals:
            self._by_lane.pop(lane, None)
        return arrival

    def _drop_all(self, lane: Lane) -> None:
        for swarm in list(self._by_lane.get(lane, ())):
            self._drop(lane, swarm)

    def _drop(self, lane: Lane, swarm: int) -> Arrival | None:
        """End the unfinished chunk of a swarm on a lane."""
        arrival = self._forget(lane, swarm)
        if arrival is not None:
            if arrival.done_bytes:
                self._thread_of(lane).submit(arrival.abort, lambda result, error: None)
            lane.data_loop.run_on_main(self._release, arrival)
        return arrival

    def _thread_of(self, lane: Lane) -> StoreThread:
        """The store thread that writes for the event loop of a lane."""
        if lane.data_loop.is_main:
            return self._storing
        thread = self._threads.get(lane.data_loop)
        if thread is None:
            thread = StoreThread(asyncio.get_running_loop(), SLOW_BESIDE_S)
            self._threads[lane.data_loop] = thread
        return thread

    def on_slice(self, lane: Lane, header: ChunkHeader, buffer: SliceBuffer) -> None:
        arrival = self._find(lane, header.swarm)
        if (
            arrival is None
            or arrival.indexes.start != header.chunk
            or arrival.done_bytes != header.offset
        ):
            buffer.release()
            return
        if arrival.is_unwanted:
            buffer.release()
            self._drop(lane, header.swarm)
            return
        arrival.done_bytes += header.slice_bytes
        data = buffer.view[: header.slice_bytes]
        last = arrival.done_bytes == header.total
        if (passing := arrival.passing) is not None:
            passing.append(data)
        if last:
            self._forget(lane, header.swarm)
        work: Work = partial(self._store_slice, arrival, data)
        done = partial(self._written, lane, arrival, header, buffer, last)
        is_record = last and bool(arrival.form & Form.RECORD)
        apart = is_record and arrival.manifest.lengths[header.chunk] >= APART_BYTES_MIN
        self._thread_of(lane).submit(work, done, apart=apart)
        if passing is not None and not last:
            lane.data_loop.run_on_main(passing.wake)

    def broken(self, lane: Lane, header: ChunkHeader) -> None:
        arrival = self._drop(lane, header.swarm)
        if arrival is not None:
            lane.data_loop.run_on_main(self._aborted, arrival)

    def _store_slice(self, arrival: Arrival, data: memoryview) -> bool:
        """Write a slice, and measure the time. Returns False if an earlier slice has failed. This
        runs in the store's thread."""
        if arrival.has_failed:
            return False
        began_s = clocks.monotonic_s()
        try:
            if len(arrival.indexes) > 1 and self._write_run(arrival, data):
                return True
            while len(data):
                with self._chunk_locks[arrival.index % CHUNK_LOCKS]:
                    taken_bytes = self._write(arrival, data)
                data = data[taken_bytes:]
        except BaseException:
            arrival.has_failed = True
            arrival.abort()
            raise
        finally:
            arrival.store_s += clocks.monotonic_s() - began_s
        return True

    def _write_run(self, arrival: Arrival, data: memoryview) -> bool:
        """Write a slice of whole chunks at once. Returns False if they must go one by one."""
        manifest = arrival.manifest
        if arrival.written_bytes:
            return False
        run = manifest.chunks_of(manifest.offset(arrival.index), len(data))
        if manifest.run_bytes(run) != len(data) or not self._put_run(arrival.artifact, run, data):
            return False
        arrival.index = run.stop
        return True

    def _put_run(self, artifact: ArtifactId, run: range, data: memoryview) -> bool:
        locks = [self._chunk_locks[each] for each in sorted({i % CHUNK_LOCKS for i in run})]
        for lock in locks:
            lock.acquire()
        try:
            return self._store.put_run(artifact, run, data)
        finally:
            for lock in locks:
                lock.release()

    def _write(self, arrival: Arrival, data: memoryview) -> int:
        """Write as much of the data as belongs to the present chunk. Returns how much that is."""
        artifact, index, is_record = arrival.artifact, arrival.index, arrival.form & Form.RECORD
        length_bytes = arrival.total_bytes if is_record else arrival.manifest.length(index)
        part = data[: length_bytes - arrival.written_bytes]
        if len(part) < length_bytes:
            if arrival.writer is None and is_record:
                put = partial(self._unpacking.put, arrival.manifest, index)
                arrival.writer = self._store.open_collector(artifact, index, length_bytes, put)
            elif arrival.writer is None:
                arrival.writer = self._store.open_writer(artifact, index)
            arrival.writer.write(part)
            arrival.written_bytes += len(part)
            if arrival.written_bytes < length_bytes:
                return len(part)
            arrival.is_verified &= arrival.writer.commit()
        elif is_record:
            arrival.is_verified &= self._unpacking.put(arrival.manifest, index, part)
        else:
            arrival.is_verified &= self._store.put(artifact, index, part)
        arrival.index, arrival.writer, arrival.written_bytes = index + 1, None, 0
        return len(part)

    def _written(
        self,
        lane: Lane,
        arrival: Arrival,
        header: ChunkHeader,
        buffer: SliceBuffer,
        last: bool,
        is_written: Any,
        error: BaseException | None,
    ) -> None:
        """Handle the result of writing a slice. A stream keeps its buffer until it is sent on."""
        is_whole = is_written and arrival.is_verified and header.slice_bytes == header.total
        if is_whole and header.role == Role.STREAMED:
            lent = Lent(buffer, header.total, lane.data_loop)
            lane.data_loop.run_on_main(self._stored_fresh, arrival, header, lent)
            return
        try:
            self._report(lane, arrival, bool(is_written), last, error)
        finally:
            buffer.release()

    def _report(
        self,
        lane: Lane,
        arrival: Arrival,
        is_written: bool,
        last: bool,
        error: BaseException | None,
    ) -> None:
        spent_s, arrival.store_s = arrival.store_s, 0.0
        lane.data_loop.run_on_main(self._sampler.add_work_time, arrival.artifact, spent_s)
        if error is not None:
            if self._find(lane, arrival.swarm) is arrival:
                self._forget(lane, arrival.swarm)  # its other slices are discarded
            lane.data_loop.run_on_main(self._refused, arrival, error)
        elif last and is_written:
            lane.data_loop.run_on_main(self._stored, arrival)
        elif is_written and self._driver.now() - arrival.began_s > SLOW_RUN_S:
            lane.data_loop.run_on_main(self._tell_stored, arrival, arrival.index)

    # --- main loop: the end of a chunk -----------------------------------------------------------

    def _stored_fresh(self, arrival: Arrival, header: ChunkHeader, data: Lent) -> None:
        self.fresh = header, data
        try:
            self._sampler.add_work_time(arrival.artifact, arrival.store_s)
            self._stored(arrival)
        finally:
            self.fresh = None
            data.release()

    def _stored(self, arrival: Arrival) -> None:
        self._tell_stored(arrival, arrival.indexes.stop)
        self._end_passing(arrival, is_verified=arrival.is_verified)
        self._release(arrival)

    def _tell_stored(self, arrival: Arrival, end: int) -> None:
        """Tell the node that the chunks before `end` are stored."""
        first, saved_bytes = arrival.untold.start, 0
        if end <= first:
            return
        arrival.untold = range(end, arrival.indexes.stop)
        if arrival.form & Form.RECORD:
            saved_bytes = arrival.manifest.length(first) - arrival.total_bytes
        self._count(arrival, range(first, end), saved_bytes)
        if arrival.form:
            node = self._driver.node
            is_far = node is not None and node.sites.is_far(arrival.peer)
            self._unpacking.on_stored(
                arrival.manifest, first, arrival.form, end - first, is_far=is_far
            )
        self._driver.tell(
            ChunkStored(
                arrival.peer, arrival.swarm, first, saved_bytes, end - first, arrival.header.role
            )
        )
        self._on_stored(arrival.artifact)

    def _refused(self, arrival: Arrival, error: BaseException) -> None:
        """Handle the error with which the store has refused the chunk `arrival.index`."""
        if isinstance(error, UnfitRecordError) and self._unpacking.refuse(
            arrival.swarm, arrival.index, error
        ):
            _log.debug("record refused", peer=arrival.peer, index=arrival.index, reason=str(error))
            self._aborted(arrival)
        elif isinstance(error, IntegrityError):
            self._metrics.chunk_refused()
            self._sampler.bad_chunk(arrival.artifact)
            _log.warning("chunk refused", peer=arrival.peer, index=arrival.index, reason=str(error))
            self._aborted(arrival, but=arrival.index)
            self._driver.tell(ChunkCorrupt(arrival.peer, arrival.swarm, arrival.index))
        else:
            self._aborted(arrival)
            if isinstance(error, DiskError):
                self._on_disk_error(arrival.artifact, error)
            elif not (arrival.is_unwanted or isinstance(error, NotFoundError)):  # or was deleted
                _log.error("chunk not stored", artifact=arrival.artifact, reason=str(error))
        self._release(arrival)

    def _aborted(self, arrival: Arrival, but: int | None = None) -> None:
        if not arrival.is_unwanted:
            for index in arrival.untold:
                if index != but:
                    self._driver.tell(ChunkAborted(arrival.peer, arrival.swarm, index))

    def _count(self, arrival: Arrival, indexes: range, saved_bytes: int) -> None:
        """Count stored chunks by their source; the sampler leaves duplicates out."""
        part = self._driver.participation(arrival.swarm)
        neighbour = part.swarm.find(arrival.peer) if part is not None else None
        source = ChunkSource.FAR
        if neighbour is not None and (neighbour.publishes or neighbour.near):
            source = ChunkSource.ORIGIN if neighbour.publishes else ChunkSource.NEAR
        total_bytes, new = arrival.manifest.run_bytes(indexes), [indexes]
        if part is not None and part.swarm.have.bits & bits_of_run(indexes):
            new = [range(index, index + 1) for index in indexes if index not in part.swarm.have]
        for run in new:
            length_bytes = arrival.manifest.run_bytes(run)
            self._sampler.chunk_received(
                arrival.artifact, run.start, source, length_bytes, saved_bytes, len(run)
            )
        self._metrics.chunk_received(source, total_bytes - saved_bytes, saved_bytes)


def _check_length(manifest: Manifest, header: ChunkHeader, *, is_verifiable: bool) -> None:
    """Raises ProtocolError unless the artifact has the chunks of a header, with that length."""
    indexes = header.indexes
    if indexes.stop > manifest.chunk_count:
        raise ProtocolError(f"chunk {indexes[-1]} of {manifest.chunk_count}")
    if header.further and (header.form & Form.RECORD or header.role != Role.STREAMED):
        raise ProtocolError("a run of chunks cannot be packed, and must be part of a stream")
    if not is_verifiable:
        return  # its length is not known
    length_bytes = manifest.run_bytes(indexes)
    is_record = header.form & Form.RECORD
    if not (header.total < length_bytes if is_record else header.total == length_bytes):
        raise ProtocolError(f"chunk of {header.total} bytes, expected {length_bytes}")
