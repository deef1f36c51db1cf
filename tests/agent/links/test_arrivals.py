"""Incoming chunks: what the node, the counters and the store are told of each."""

from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from strew.agent.links.arrivals import Arrivals
from strew.content.bitfield import Bitfield
from strew.errors import DiskError, ProtocolError
from strew.protocol.codec import SLOW_RUN_S, TYPE_CHUNK, ChunkHeader
from strew.protocol.messages import (
    ChunkAborted,
    ChunkArriving,
    ChunkCorrupt,
    ChunkStored,
    Event,
    PeerId,
    Role,
    swarm_key_of,
)
from strew.protocol.packing import Form
from strew.telemetry.protocol import ChunkSource
from tests.store.makers import KIB, write_file
from tests.support.memory_store import MemoryStore

PEER = PeerId("1" * 32)
OTHER = PeerId("2" * 32)


class Main:
    """A connection on the main loop."""

    is_main = True

    def run(self, call: Any, *args: Any) -> None:
        call(*args)

    run_on_main = run_on_main_later = run


class Beside:
    """A payload loop: the main loop hears of it when the test says so."""

    is_main = False

    def __init__(self) -> None:
        self.callbacks: list[Any] = []

    def run(self, call: Any, *args: Any) -> None:
        call(*args)

    def run_on_main(self, call: Any, *args: Any) -> None:
        self.callbacks.append(partial(call, *args))

    run_on_main_later = run_on_main

    def deliver(self) -> None:
        while self.callbacks:
            self.callbacks.pop(0)()


class Link:
    """Also stands for its lane."""

    def __init__(self, peer: PeerId, data_loop: Any) -> None:
        self.peer = peer
        self.data_loop = data_loop
        self.closed = False
        self.is_far = self.is_stretched = False


class Parts:
    """Arrivals of one artifact, with stand-ins that record what they are told."""

    def __init__(self, folder: Path, *, wants: bool = True, has: tuple[int, ...] = ()) -> None:
        self.full = MemoryStore()
        self.manifest = self.full.ingest(write_file(folder / "file", 500 * KIB))
        self.store = MemoryStore()
        self.store.begin(self.manifest, None)
        self.events: list[Event] = []
        self.fresh: list[bytes] = []
        """What could be sent from memory while the node was told of an event."""
        self.counted: list[ChunkSource] = []
        self.sampled: list[ChunkSource] = []
        self.disk_errors: list[DiskError] = []
        self.released = 0
        self.now_s = self.slice_s = 0.0
        have = Bitfield(self.manifest.chunk_count)
        have.update(has)
        swarm = SimpleNamespace(
            find={PEER: SimpleNamespace(publishes=True)}.get, have=have, subscribed=0
        )
        self.wants = wants
        self.arriving_from: list[PeerId] = []
        self.link = Link(PEER, Main())
        driver: Any = SimpleNamespace(
            node=object(),
            now=lambda: self.now_s,
            wants=self._wants,
            tell=self._tell,
            participation=lambda key: SimpleNamespace(swarm=swarm),
        )
        sampler: Any = SimpleNamespace(
            add_work_time=lambda artifact, seconds: None,
            bad_chunk=lambda artifact: None,
            chunk_received=lambda artifact, index, source, size, saved, count: self.sampled.extend(
                [source] * count
            ),
        )
        metrics: Any = SimpleNamespace(
            chunk_received=lambda source, size, saved: self.counted.append(source),
            chunk_refused=lambda: None,
        )
        thread: Any = SimpleNamespace(submit=self._run)
        self.key = swarm_key_of(self.manifest.id)
        self.arrivals = Arrivals(
            driver,
            self.store,
            thread,
            {self.key: self.manifest},
            sampler,
            metrics,
            None,  # no chunk is packed here
            lambda artifact, error: self.disk_errors.append(error),
        )

    def _tell(self, event: Event) -> None:
        self.events.append(event)
        if self.arrivals.fresh is not None:
            self.fresh.append(bytes(self.arrivals.fresh[1].view))

    def _wants(self, event: ChunkArriving) -> bool:
        self.arriving_from.append(event.peer)
        return self.wants

    def _run(self, work: Any, done: Any, *, apart: bool = False) -> None:
        try:
            result = work()
        except Exception as error:
            done(None, error)
        else:
            done(result, None)

    def header(self, role: Role = Role.SERVED) -> ChunkHeader:
        """Of the first chunk, which comes in one slice."""
        size = self.manifest.lengths[0]
        return ChunkHeader(TYPE_CHUNK, self.key, 0, 0, size, role, size)

    def begins(self, link: Link, role: Role = Role.SERVED) -> bool:
        return self.arrivals.begins(link, link, self.header(role))  # type: ignore[arg-type]

    def comes(self, link: Link, *, damaged: bool = False) -> None:
        """The slice."""
        data = bytearray(self.full.read(self.manifest.id, 0))
        if damaged:
            data[0] ^= 1
        buffer: Any = SimpleNamespace(view=memoryview(data), release=self._release)
        self.arrivals.on_slice(link, self.header(), buffer)  # type: ignore[arg-type]

    def receive(self, *, damaged: bool = False) -> bool:
        """Both. Whether it is wanted."""
        wanted = self.begins(self.link)
        self.comes(self.link, damaged=damaged)
        return wanted

    def receive_run(
        self, link: Link, run: range, slice_bytes: int, damaged: int | None = None
    ) -> bool:
        """Returns whether the run is wanted."""
        data = bytearray(b"".join(self.full.read(self.manifest.id, index) for index in run))
        if damaged is not None:
            data[self.manifest.offset(damaged) - self.manifest.offset(run.start)] ^= 1
        header = self.header(Role.STREAMED)._replace(
            chunk=run.start,
            total=len(data),
            slice_bytes=min(slice_bytes, len(data)),
            further=len(run) - 1,
        )
        is_wanted = self.arrivals.begins(link, link, header)
        for offset in range(0, len(data), slice_bytes):
            self.now_s += self.slice_s
            view = memoryview(data)[offset : offset + slice_bytes]
            buffer = SimpleNamespace(view=view, release=self._release)
            self.arrivals.on_slice(
                link, header._replace(offset=offset, slice_bytes=len(view)), buffer
            )
        return is_wanted

    def _release(self) -> None:
        self.released += 1


def test_a_stored_chunk_is_counted_by_its_source(tmp_path: Path) -> None:
    parts = Parts(tmp_path)
    assert parts.receive()
    assert parts.events == [ChunkStored(PEER, parts.key, 0)]
    assert parts.counted == parts.sampled == [ChunkSource.ORIGIN]
    assert 0 in parts.store.bitfield(parts.manifest.id)


def test_a_duplicate_is_traffic_but_no_progress(tmp_path: Path) -> None:
    parts = Parts(tmp_path, has=(0,))
    assert parts.receive()
    assert (parts.counted, parts.sampled) == ([ChunkSource.ORIGIN], [])


def test_an_unwanted_chunk_is_not_stored(tmp_path: Path) -> None:
    parts = Parts(tmp_path, wants=False)
    assert not parts.receive()
    assert (parts.events, parts.counted, parts.released) == ([], [], 1)
    assert not parts.arrivals.give_up([parts.link])


def test_a_damaged_chunk_is_reported_to_the_node(tmp_path: Path) -> None:
    parts = Parts(tmp_path)
    parts.receive(damaged=True)
    assert parts.events == [ChunkCorrupt(PEER, parts.key, 0)]
    assert parts.counted == []


def test_a_disk_error_ends_the_chunk_and_pauses_its_transfer(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    parts = Parts(tmp_path)

    def full(*_: Any) -> None:
        raise DiskError("no space")

    monkeypatch.setattr(parts.store, "put", full)
    parts.receive()
    assert parts.events == [ChunkAborted(PEER, parts.key, 0)]
    assert [error.message for error in parts.disk_errors] == ["no space"]


# --- on payload loops -----------------------------------------------------------------------------


@pytest.fixture
def parts(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Parts:
    parts = Parts(tmp_path)
    thread = SimpleNamespace(submit=parts._run, stop=lambda: None)
    monkeypatch.setattr(parts.arrivals, "_thread_of", lambda link: thread)
    return parts


def test_of_two_links_with_one_pushed_chunk_the_first_has_it(parts: Parts) -> None:
    one, other = Link(PEER, Beside()), Link(OTHER, Beside())
    assert parts.begins(one, Role.PROBE)
    assert not parts.begins(other, Role.PROBE)
    parts.comes(one)
    assert not parts.begins(other, Role.PROBE)  # stored, but the node does not know it yet
    one.data_loop.deliver()
    assert parts.events == [ChunkStored(PEER, parts.key, 0, role=Role.PROBE)]
    parts.wants = False
    other.data_loop.deliver()
    assert parts.arriving_from == [PEER, OTHER, OTHER]
    assert len(parts.events) == 1


def test_a_chunk_that_was_requested_twice_comes_twice(parts: Parts) -> None:
    """As at the end of a download, when the first sender may be slow."""
    one, other = Link(PEER, Beside()), Link(OTHER, Beside())
    assert parts.begins(one) and parts.begins(other)
    parts.comes(other)
    for link in (one, other):
        link.data_loop.deliver()
    assert parts.events == [ChunkStored(OTHER, parts.key, 0)]


def test_what_the_node_discards_later_is_not_stored(parts: Parts) -> None:
    link = Link(PEER, Beside())
    parts.wants = False
    assert parts.begins(link)
    link.data_loop.deliver()
    parts.comes(link)
    link.data_loop.deliver()
    assert (parts.events, parts.released) == ([], 1)
    assert parts.begins(link, Role.PROBE)  # nobody claims it any more


def test_the_node_hears_that_a_chunk_it_wanted_was_left_out(parts: Parts) -> None:
    """The other link's copy fails after this one's header came."""
    one, other = Link(PEER, Beside()), Link(OTHER, Beside())
    assert parts.begins(one, Role.PROBE)
    assert not parts.begins(other, Role.PROBE)
    parts.comes(one, damaged=True)
    one.data_loop.deliver()
    other.data_loop.deliver()
    assert parts.events == [
        ChunkCorrupt(PEER, parts.key, 0),
        ChunkAborted(OTHER, parts.key, 0),
    ]
    assert parts.begins(other, Role.PROBE)


def test_a_lost_link_gives_its_chunk_back_and_the_node_hears_no_more_of_it(parts: Parts) -> None:
    one, other = Link(PEER, Beside()), Link(OTHER, Beside())
    assert parts.begins(one, Role.PROBE)
    one.closed = True
    assert parts.arrivals.give_up([one])  # type: ignore[arg-type]
    one.data_loop.deliver()
    assert (parts.arriving_from, parts.events) == ([], [])
    assert parts.begins(other, Role.PROBE)


def test_a_chunk_that_is_not_in_the_manifest_ends_the_connection(parts: Parts) -> None:
    header = parts.header()._replace(chunk=99)
    with pytest.raises(ProtocolError, match="chunk 99 of"):
        parts.arrivals.begins(parts.link, Link(PEER, Beside()), header)


@pytest.mark.parametrize(("slice_bytes", "is_passing"), [(1000, True), (2000, False)])
def test_only_a_chunk_in_short_slices_is_copied_for_those_below(
    parts: Parts, monkeypatch: pytest.MonkeyPatch, slice_bytes: int, is_passing: bool
) -> None:
    monkeypatch.setattr("strew.agent.links.arrivals.SLICE_BYTES_MAX", 2000)
    parts.arrivals._is_subscribed = lambda header: True
    header = parts.header(Role.STREAMED)._replace(slice_bytes=slice_bytes)
    assert parts.arrivals.begins(parts.link, parts.link, header)
    assert bool(parts.arrivals.passing) == is_passing
    parts.arrivals.give_up([parts.link])


# --- runs -----------------------------------------------------------------------------------------

SLICES = pytest.mark.parametrize("slice_bytes", [1 << 20, 100_000, 5000])


@SLICES
def test_a_run_is_stored_however_it_is_cut(parts: Parts, slice_bytes: int) -> None:
    assert parts.receive_run(parts.link, range(1, 5), slice_bytes)
    assert parts.events == [ChunkStored(PEER, parts.key, 1, count=4, role=Role.STREAMED)]
    assert list(parts.store.bitfield(parts.manifest.id)) == [1, 2, 3, 4]
    assert (len(parts.counted), len(parts.sampled)) == (1, 4)


@SLICES
def test_only_the_damaged_chunk_of_a_run_is_corrupt(parts: Parts, slice_bytes: int) -> None:
    parts.receive_run(parts.link, range(1, 5), slice_bytes, damaged=2)
    aborted = [ChunkAborted(PEER, parts.key, index) for index in (1, 3, 4)]
    assert parts.events == [*aborted, ChunkCorrupt(PEER, parts.key, 2)]
    assert list(parts.store.bitfield(parts.manifest.id)) == [1]


@SLICES
def test_only_a_run_in_one_slice_can_leave_from_memory(parts: Parts, slice_bytes: int) -> None:
    parts.receive_run(parts.link, range(1, 5), slice_bytes)
    data = b"".join(parts.full.read(parts.manifest.id, index) for index in range(1, 5))
    assert parts.fresh == ([data] if slice_bytes >= len(data) else [])
    assert parts.arrivals.fresh is None, "its buffer is released"


@pytest.mark.parametrize("is_here", [False, True])
@pytest.mark.parametrize("run", [range(2, 3), range(1, 5)])
def test_unverified_bytes_never_leave_from_memory(parts: Parts, run: range, is_here: bool) -> None:
    """The store does not look at the bytes of a chunk that it has."""
    if is_here:
        parts.store.put(parts.manifest.id, 2, parts.full.read(parts.manifest.id, 2))
    parts.receive_run(parts.link, run, 1 << 20, damaged=2)
    assert type(parts.events[-1]) is (ChunkStored if is_here else ChunkCorrupt)
    assert not parts.fresh


def test_the_chunks_of_a_slow_run_count_as_they_come(parts: Parts) -> None:
    parts.slice_s = 2 * SLOW_RUN_S
    parts.receive_run(parts.link, range(1, 5), 5000)
    assert parts.events == [
        ChunkStored(PEER, parts.key, index, role=Role.STREAMED) for index in range(1, 5)
    ]
    assert (len(parts.counted), len(parts.sampled)) == (4, 4)


def test_what_has_counted_of_a_slow_run_is_not_aborted(parts: Parts) -> None:
    parts.slice_s = 2 * SLOW_RUN_S
    parts.receive_run(parts.link, range(1, 5), 5000, damaged=3)
    stored = [ChunkStored(PEER, parts.key, index, role=Role.STREAMED) for index in (1, 2)]
    ended = [ChunkAborted(PEER, parts.key, 4), ChunkCorrupt(PEER, parts.key, 3)]
    assert parts.events == [*stored, *ended]


@pytest.mark.parametrize("run", [range(1, 2), range(1, 4)])
def test_slices_that_wait_behind_a_failed_one_store_nothing(
    parts: Parts, run: range, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With a slow disk, all slices are queued before the first is written."""
    queued, open_writer = [], parts.store.open_writer
    thread = SimpleNamespace(submit=lambda work, done, apart=False: queued.append((work, done)))
    monkeypatch.setattr(parts.arrivals, "_thread_of", lambda link: thread)

    def full_once(*_: Any) -> None:
        monkeypatch.setattr(parts.store, "open_writer", open_writer)
        raise DiskError("no space")

    monkeypatch.setattr(parts.store, "open_writer", full_once)
    parts.receive_run(parts.link, run, 5000)
    for work, done in queued:
        parts._run(work, done)
    assert parts.events == [ChunkAborted(PEER, parts.key, index) for index in run]
    assert not parts.store.bitfield(parts.manifest.id)


@pytest.mark.parametrize(("has", "is_taken"), [((1, 2), True), ((1, 2, 3), False)])
def test_a_payload_loop_takes_a_run_of_which_a_chunk_is_missing(
    tmp_path: Path, has: tuple[int, ...], is_taken: bool
) -> None:
    parts = Parts(tmp_path, has=has)
    size = sum(parts.manifest.lengths[1:4])
    header = parts.header(Role.STREAMED)._replace(chunk=1, total=size, further=2)
    assert parts.arrivals.begins(parts.link, Link(PEER, Beside()), header) == is_taken


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"further": 31}, "chunk 31 of"),
        ({"further": 1}, "bytes, expected"),
        ({"further": 1, "form": Form.RECORD}, "cannot be packed"),
        ({"further": 1, "role": Role.SERVED}, "part of a stream"),
    ],
)
def test_a_run_that_cannot_be_ends_the_connection(parts: Parts, fields: dict, message: str) -> None:
    with pytest.raises(ProtocolError, match=message):
        parts.arrivals.begins(
            parts.link, parts.link, parts.header(Role.STREAMED)._replace(**fields)
        )


def test_a_slice_that_a_download_limit_has_split_does_not_leave_from_memory(tmp_path) -> None:
    parts = Parts(tmp_path)
    data = b"".join(parts.full.read(parts.manifest.id, index) for index in range(2))
    header = parts.header(Role.STREAMED)._replace(total=len(data), slice_bytes=len(data), further=1)
    parts.arrivals.begins(parts.link, parts.link, header)
    for offset, part in ((0, data[:1000]), (1000, data[1000:])):
        buffer = SimpleNamespace(view=memoryview(part.ljust(len(data))), release=lambda: None)
        split = header._replace(offset=offset, slice_bytes=len(part))
        parts.arrivals.on_slice(parts.link, split, buffer)
    assert type(parts.events[-1]) is ChunkStored
    assert parts.fresh == []
