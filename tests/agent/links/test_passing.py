"""A chunk passes a relay while it arrives. The relay and its child are whole nodes, and the test
decides what their parent sends."""

import os
import random
from contextlib import AsyncExitStack, closing
from types import SimpleNamespace

import pytest

from strew.agent import parts
from strew.content.bitfield import Bitfield
from strew.content.listing import Entry
from strew.net.payload.passing import PassingChunk
from strew.net.payload.payload_loops import Threads
from strew.packing.records import Recipe, compressor_for, encode
from strew.protocol.codec import TYPE_CHUNK, ChunkHeader
from strew.protocol.messages import (
    CancelSend,
    ChunkAborted,
    ChunkCorrupt,
    ChunkNotSent,
    ChunksFound,
    ChunkStored,
    Join,
    LinkLost,
    PlanMember,
    Role,
    swarm_key_of,
)
from strew.protocol.packing import Form
from strew.protocol.streams import SLICE_BYTES_MIN, Route
from tests.agent.artifacts.feeding import Program, Source, download, nodes, peer
from tests.agent.gossiping_fleet import until, write

pytestmark = pytest.mark.slow

DATA = random.Random(1).randbytes(150_000).hex().encode()
EVENTS_MAX = 2000
EVERY_WAY = pytest.mark.parametrize(
    "chain", ["plain", "threads", "batches", "records", "batches records threads"], indirect=True
)


def events_of(node):
    """The events that a node gets from now on. An endless loop of them is ended."""
    events, tell = [], node.driver.tell

    def record(event):
        events.append(event)
        if len(events) < EVENTS_MAX:
            tell(event)

    node.driver.tell = record
    return events


def count(events, kind):
    return sum(type(event) is kind for event in events)


class Chain:
    """A parent, a relay and a child. The chunk that passes is the first one."""

    def __init__(self, machines, manifest, *, is_packed):
        self.parent, self.relay, self.child = machines
        self.manifest, self.key = manifest, swarm_key_of(manifest.id)
        self.parent.driver.tell = lambda event: None
        self.at_relay, self.at_child = events_of(self.relay), events_of(self.child)
        self.payload, self.form = self.on_wire(0), Form.COMPRESSION_TRIED
        if is_packed:
            self.payload = encode(self.payload, Recipe(), compressor_for({}))
            self.form |= Form.RECORD

    def on_wire(self, index):
        with closing(self.parent.store.reader(self.manifest.id, index)) as reader:
            return b"".join(os.pread(fd, length, at) for fd, at, length in reader.spans)

    async def subscribe(self):
        artifact, chunks, key = self.manifest.id, self.manifest.chunk_count, self.key
        both = (self.relay, self.child)
        self.wishes = [download(node, artifact, [peer(self.parent)]) for node in both]
        links = self.parent._network.links.port.links
        await until(lambda: len(links) == 2 and all(n.driver.participation(key) for n in both))
        self.link = links[self.relay.identity.node]
        self.link.send(Join(key, artifact, Bitfield(chunks).to_wire(), chunks))
        plan = (key, 0, 1, 1, self.parent.identity.node, False, Bitfield.full(chunks).to_wire())
        below = [PlanMember(self.child.identity.node, *self.child.address)]
        self.link.send(Route(*plan, SLICE_BYTES_MIN, below, [1]))
        await until(lambda: self.relay.driver.participation(key).swarm.subscribed)
        self.onward = self.relay._network.links.port.links[self.child.identity.node]

    async def begin(self, *, is_wrong=False):
        """Send all but the last byte, and wait until the child has that."""
        data = bytearray(self.payload)
        data[len(data) // 2] ^= is_wrong
        header = ChunkHeader(TYPE_CHUNK, self.key, 0, 0, len(data), Role.STREAMED, 0, self.form)
        self.passing = PassingChunk(header)
        self.passing.append(data[:-1])
        self.passing.append(data[-1:])
        self.link.send_passing(header, self.passing, 3)
        inward = self.child._network.links.port.links[self.relay.identity.node]
        await until(lambda: inward.received_bytes >= len(data))

    def fill_relay(self):
        """Give the relay all chunks, as if it had found them on its disk."""
        indexes = range(self.manifest.chunk_count)
        for index in indexes:
            self.relay.store.put(self.manifest.id, index, self.on_wire(index))
        self.relay.driver.tell(ChunksFound(self.key, list(indexes)))

    async def complete(self):
        """The child gets the file from the relay, which it has never blamed."""
        self.fill_relay()
        assert await Program(self.child, self.wishes[1], 0, len(DATA)).ended == DATA
        assert not (count(self.at_child, ChunkCorrupt) or count(self.at_child, LinkLost))


@pytest.fixture
async def chain(request, tmp_path, monkeypatch):
    way = getattr(request, "param", "plain")
    monkeypatch.setattr(parts, "threads_for", lambda wanted: Threads(2 * ("threads" in way)))
    async with nodes(tmp_path, 3) as machines, AsyncExitStack() as stack:
        parent = machines[0]
        if "batches" in way:
            root = Entry("file", "file", 0o644, len(DATA))
            feed = await stack.enter_async_context(parent.feeds.begin(root, cached=True))
            await feed.fill(Source(DATA).read, lambda data: None)
            manifest = feed.manifest
        else:
            manifest = parent.store.ingest(write(tmp_path / "file", DATA))
            parent.artifacts.serve(manifest, origin=False)
        chain = Chain(machines, manifest, is_packed="records" in way)
        await chain.subscribe()
        yield chain


@EVERY_WAY
@pytest.mark.guard("invariant 1")
async def test_a_chunk_is_forwarded_while_it_arrives_and_ends_when_it_is_verified(chain):
    await chain.begin()
    for node in (chain.relay, chain.child):
        assert not node.store.bitfield(chain.manifest.id)
    chain.passing.end(is_verified=True)
    await until(lambda: count(chain.at_child, ChunkStored))
    await until(lambda: chain.onward.sent_bytes == len(chain.payload))
    await chain.complete()
    assert not count(chain.at_child, ChunkAborted)


@EVERY_WAY
@pytest.mark.guard("invariant 9")
@pytest.mark.parametrize("fault", ["wrong digest", "lost parent", "break", "cancel"])
async def test_a_chunk_that_fails_is_broken_off_and_the_relay_is_not_blamed(chain, fault):
    await chain.begin(is_wrong=True)
    if fault == "lost parent":
        chain.link.lose("the parent has ended")
    elif fault == "cancel":
        chain.relay.driver.carry_out([CancelSend(chain.onward.peer, chain.key, 0)])
    else:
        chain.passing.end(is_verified=fault == "wrong digest")
    await until(lambda: count(chain.at_child, ChunkAborted))
    assert chain.onward.sent_bytes < len(chain.payload)
    await chain.complete()


@EVERY_WAY
@pytest.mark.guard("invariant 2")
async def test_the_bytes_of_a_superseded_writer_are_not_completed(chain):
    await chain.begin(is_wrong=True)
    assert chain.relay.store.put(chain.manifest.id, 0, chain.on_wire(0))
    chain.passing.end(is_verified=True)
    await until(lambda: count(chain.at_child, ChunkAborted))
    await chain.complete()


async def test_a_silent_parent_does_not_hold_up_a_chunk_that_came_from_elsewhere(chain):
    await chain.begin()
    chain.fill_relay()
    await until(lambda: count(chain.at_child, ChunkAborted), 5.0)
    await chain.complete()


async def test_a_chunk_that_is_stored_after_the_port_has_closed_is_not_sent_for_ever(chain):
    await chain.relay._network.links.port.close()
    chain.fill_relay()
    assert count(chain.at_relay, ChunkNotSent) <= chain.manifest.chunk_count


async def test_a_chunk_that_cannot_be_read_is_checked(chain, monkeypatch):
    checked, unreadable = [], SimpleNamespace(spans=[], close=lambda: None)
    monkeypatch.setattr(chain.relay.store, "reader", lambda *chunk: unreadable)
    monkeypatch.setattr(chain.relay.store, "recheck", lambda *chunk: checked.append(chunk))
    chain.fill_relay()
    await until(lambda: checked or count(chain.at_relay, ChunkNotSent) > EVENTS_MAX / 2)
    assert checked
