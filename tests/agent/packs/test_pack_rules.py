"""The form in which each chunk is sent, and which records are kept. The store is real, and the
links only note what they are given."""

import asyncio
import os
import random
from contextlib import closing

import pytest

from strew.agent.fallbacks import Fallbacks
from strew.agent.packs import packs
from strew.agent.packs.making import RecordMaker
from strew.agent.packs.packs import SWARMS_PER_LINK_MAX, Packs, RecordKey
from strew.agent.packs.predecessors import stored_base
from strew.agent.packs.receiving import UnfitRecordError, Unpacking
from strew.agent.packs.sending import PROBES_MAX, PackedSending
from strew.agent.packs.speed import SAMPLES
from strew.errors import NotFoundError
from strew.net.payload.passing import PassingChunk
from strew.net.sockets.limits import ByteRate
from strew.packing.bases import Base
from strew.packing.packer import Packer
from strew.packing.records import BaseRange, Method, Recipe, compressor_for, encode, recipe_of
from strew.protocol.codec import TYPE_CHUNK, ChunkHeader
from strew.protocol.messages import ChunkNotSent, Role, SendChunk, swarm_key_of
from strew.protocol.packing import BASES_MAX, REFUSED_MAX, Form, OfferedBase, Unpacks
from strew.store.disk import DiskStore
from tests.agent.gossiping_fleet import until, write
from tests.packing.contents import program, rebuilt

OLD = program(600_000)
NEW = rebuilt(OLD)
SLOW, FAST = 20e6, 2e9


class Link:
    host, is_far, tunnel_rtt_s, is_sending, closed = "", False, None, False, False
    sends_long = False

    def __init__(self, peer, rate_limit=None):
        self.peer, self.rate_limit, self.delivery_rate = peer, rate_limit, FAST
        self.headers, self.payloads, self.cancelled, self.messages = [], [], [], []

    def send(self, message):
        self.messages.append(message)

    def send_chunk(self, header, open_payload, slices):
        with closing(open_payload()) as payload:
            data = b"".join(os.pread(fd, length, at) for fd, at, length in payload.spans)
        assert header.total == len(data)
        self.headers.append(header)
        self.payloads.append(data)

    def send_pieces(self, header, pieces):
        self.headers.append(header)

    def send_passing(self, header, chunk, slices):
        self.headers.append(header)

    def cancel_chunk(self, swarm, index):
        self.cancelled.append(index)

    @property
    def indexes(self):
        return [header.chunk for header in self.headers]

    @property
    def forms(self):
        """How each chunk came."""
        return [
            "whole" if not h.form & Form.RECORD else "patch" if recipe_of(p).base else "compressed"
            for h, p in zip(self.headers, self.payloads, strict=True)
        ]


class Node:
    """The packing of one process, which is also its own driver."""

    def __init__(self, folder):
        self.folder, self.store = folder, DiskStore(folder / "store")
        self.told, self.tasks, self.links, self.running = [], [], {}, {}
        self.pushed_with, self.clock_s = "auto", 100.0
        self.packs = Packs(
            "auto", self, self.store.records, self.running, ByteRate(5000, self.now), Fallbacks()
        )
        self.unpacking = Unpacking(self.packs, self.store)
        self.sending = PackedSending(
            *(self.packs, self, self.store, ByteRate(None, self.now)),
            RecordMaker(self.packs, self, self.store, lambda swarm: self.pushed_with),
            lambda link: None,
        )

    def now(self):
        return self.clock_s

    def tell(self, event):
        self.told.append(event)

    def participation(self, swarm):
        return None

    def spawn(self, coroutine):
        self.tasks.append(asyncio.ensure_future(coroutine))
        return self.tasks[-1]

    def add(self, content):
        """Store a version, which is from now on the one that is sent."""
        path = write(self.folder / str(len(self.store.ids())) / "app", content)
        self.manifest = self.store.ingest(path)
        self.swarm = swarm_key_of(self.manifest.id)
        return stored_base(self.store, self.manifest.id)

    def link(self, rate_limit=SLOW, *bases, refused=(), takes_records=True):
        link = self.links[len(self.links)] = Link(str(len(self.links)), rate_limit)
        offered = tuple(OfferedBase(base.key, base.manifest.id) for base in bases)
        if takes_records:
            self.packs.on_message(link, Unpacks(self.swarm, offered, frozenset(refused)))
        return link

    def send(self, link, *indexes, count=1):
        for index in indexes:
            action = SendChunk(link.peer, self.swarm, index, Role.SERVED, count)
            self.sending.send(link, self.manifest, action)

    async def settle(self):
        """Wait until no record is being made."""
        for task in self.tasks:
            await asyncio.wait({task})
            task.result()

    async def forms(self, link, *indexes):
        self.send(link, *indexes)
        await self.settle()
        assert link.indexes[-len(indexes) :] == list(indexes)
        return link.forms[-len(indexes) :]


async def node_in(folder):
    node = Node(folder)
    yield node
    await node.settle()
    node.packs.close()
    node.store.close()


@pytest.fixture
async def node(tmp_path):
    async for node in node_in(tmp_path / "sender"):
        node.old = node.add(OLD)
        node.add(NEW)
        yield node


@pytest.fixture
async def receiver(node, tmp_path):
    """It downloads what `node` sends."""
    async for receiver in node_in(tmp_path / "receiver"):
        receiver.manifest, receiver.swarm = node.manifest, node.swarm
        receiver.store.begin(node.manifest, None)
        receiver.running[node.manifest.id] = None
        yield receiver


# --- sending -------------------------------------------------------------------------------------


@pytest.mark.parametrize("seed", range(6))
async def test_each_chunk_is_sent_in_order_or_reported_as_not_sent(node, seed):
    rng, chunks = random.Random(seed), range(node.manifest.chunk_count)
    links = [node.link(), node.link(SLOW, node.old), node.link(None), node.link(refused=[1, 4])]
    unasked = {link: rng.sample(chunks, len(chunks)) for link in links}
    asked, left = {link: [] for link in links}, dict.fromkeys(links, 0)

    def leave(link):
        left[link] += 1
        node.sending.on_sent(link, link.headers[left[link] - 1], is_done=True)

    for _ in range(80):
        link, move = rng.choice(links), rng.random()
        if move < 0.55 and unasked[link]:
            asked[link].append(unasked[link].pop())
            node.send(link, asked[link][-1])
        elif move < 0.8 and asked[link]:
            index, told = rng.choice(asked[link][-3:]), len(node.told)
            has_begun = index in link.indexes
            node.sending.cancel(link, node.swarm, index)
            if has_begun:
                assert link.cancelled.pop() == index and len(node.told) == told
            else:
                assert node.told[told:] == [ChunkNotSent(link.peer, node.swarm, index)]
                asked[link].remove(index)
        elif move < 0.9 and left[link] < len(link.headers):
            leave(link)
        elif move > 0.95:
            await node.settle()
        for link in links:
            assert link.indexes == asked[link][: len(link.indexes)] and not link.cancelled
    for link in links:
        await node.settle()
        while left[link] < len(link.headers):
            leave(link)
            await node.settle()
        assert link.indexes == asked[link]


async def test_a_cancelled_chunk_no_longer_holds_back_the_next(node):
    link = node.link(refused=[1])
    node.send(link, 0, 1)
    assert not link.indexes
    node.sending.cancel(link, node.swarm, 0)
    assert link.indexes == [1] and node.told == [ChunkNotSent(link.peer, node.swarm, 0)]


async def test_each_peer_gets_the_shortest_form_that_it_takes(node, receiver):
    unknown = receiver.add(OLD[::-1])
    for link, form in (
        (node.link(SLOW, unknown, node.old), "patch"),
        (node.link(), "compressed"),
        (node.link(SLOW, unknown), "compressed"),
        (node.link(SLOW, node.old), "patch"),
        (node.link(SLOW, node.old, refused=[0]), "compressed"),
        (node.link(refused=[0]), "whole"),
        (node.link(takes_records=False), "whole"),
    ):
        assert await node.forms(link, 0) == [form]
    assert len(node.tasks) == 3  # one of them only looks for the unknown base


async def test_a_refused_patch_is_followed_by_a_compressed_record(node, receiver):
    assert await node.forms(node.link(SLOW, node.old), 0) == ["patch"]
    receiver.packs.offer(node.manifest, [node.old])
    receiver.packs.refuse(node.swarm, 0, is_patch=True)
    link = node.link(SLOW, node.old, refused=[0])
    assert await node.forms(link, 0, 1) == ["compressed", "patch"]
    assert receiver.unpacking.put(node.manifest, 0, link.payloads[0])


async def test_no_patch_is_made_against_a_base_with_other_content(node):
    node.old.key += 2
    assert await node.forms(link := node.link(SLOW, node.old), 0) == ["compressed"]
    assert not link.headers[0].form & Form.PATCH_TRIED


async def test_a_compressed_record_is_not_the_last_word_for_a_peer_with_a_base(node):
    assert await node.forms(node.link(), 0) == ["compressed"]
    assert node.packs.lacks_base(node.manifest.id)
    assert await node.forms(node.link(SLOW, node.old), 0) == ["patch"]
    assert not node.packs.lacks_base(node.manifest.id)


async def test_a_patch_against_one_base_is_not_the_last_word_for_another(node):
    manifest, swarm, other = node.manifest, node.swarm, node.add(OLD + b"more")
    node.manifest, node.swarm = manifest, swarm
    assert await node.forms(node.link(), 0) == ["compressed"]
    for base in (node.old, other):
        assert await node.forms(node.link(SLOW, base), 0) == ["patch"]


async def test_a_sender_that_found_no_patch_has_not_tried_every_base(node):
    manifest, swarm, unrelated = node.manifest, node.swarm, node.add(b"unrelated" * 1000)
    node.manifest, node.swarm = manifest, swarm
    node.packs.offer(manifest, [node.old, unrelated])
    node.unpacking.on_stored(manifest, 0, Form.COMPRESSION_TRIED | Form.PATCH_TRIED)
    assert await node.forms(node.link(SLOW, node.old), 0) == ["patch"]


async def test_a_record_is_made_once_for_all_peers_and_again_when_it_is_gone(node):
    one, other = node.link(), node.link()
    node.send(one, 0)
    assert await node.forms(other, 0) == one.forms == ["compressed"] and len(node.tasks) == 1
    node.store.records.clear()
    assert await node.forms(node.link(), 0) == ["compressed"]


async def test_the_base_that_most_peers_have_is_preferred(node):
    manifest, swarm, rare = node.manifest, node.swarm, node.add(OLD + b"more")
    node.manifest, node.swarm = manifest, swarm
    node.link(SLOW, node.old)
    await node.forms(link := node.link(SLOW, rare, node.old), 0)
    assert recipe_of(link.payloads[0]).base == node.old.key


async def test_a_chunk_is_compressed_if_its_base_cannot_be_read(node):
    def read(offset_bytes, length_bytes):
        raise NotFoundError("the file has gone")

    node.packs.given[node.old.key] = Base(node.old.manifest, read)
    assert await node.forms(link := node.link(SLOW, node.old), 0) == ["compressed"]
    assert not link.headers[0].form & Form.PATCH_TRIED


async def test_a_chunk_that_does_not_shrink_says_that_it_was_tried(node):
    node.add(random.Random(1).randbytes(100_000))
    for link in (node.link(), node.link()):
        assert await node.forms(link, 0) == ["whole"]
        assert link.headers[0].form == Form.COMPRESSION_TRIED
    assert len(node.tasks) == 1 and not node.packs.has_packed.is_set()


@pytest.mark.parametrize(
    ("own", "pushed", "rate_limit", "form"),
    [
        ("never", "always", SLOW, "whole"),
        ("always", "never", SLOW, "whole"),
        ("always", "auto", None, "compressed"),
        ("auto", "always", None, "compressed"),
        ("auto", "auto", None, "whole"),
    ],
)
async def test_never_wins_over_always_and_always_over_the_rate(node, own, pushed, rate_limit, form):
    node.packs.mode, node.pushed_with = own, pushed
    assert await node.forms(node.link(rate_limit), 0) == [form]


async def test_a_link_of_unknown_rate_gets_few_chunks_until_it_is_measured(node):
    link = node.link(None)
    link.delivery_rate = SLOW
    node.send(link, *range(6))
    assert link.indexes == list(range(PROBES_MAX))
    for header in link.headers:
        node.sending.on_sent(link, header, is_done=True)
    await node.settle()
    assert link.forms == 4 * ["whole"] + 2 * ["compressed"]


def fast_link(node):
    link = node.link(None)
    for _ in range(SAMPLES):
        node.send(link, 5)
        node.sending.on_sent(link, link.headers[-1], is_done=True)
    return link


async def test_a_fast_link_gets_a_record_only_if_the_chunk_came_as_one(node):
    link = fast_link(node)
    await node.forms(node.link(), 0, 1)
    node.unpacking.on_stored(node.manifest, 1, Form.RECORD | Form.COMPRESSION_TRIED)
    assert await node.forms(link, 0, 1, 2) == ["whole", "compressed", "whole"]
    assert link.headers[-3].form == 0  # the peer may have a slow link to pack it for
    node.pushed_with = "always"
    assert await node.forms(link, 3) == ["compressed"]


async def test_a_record_says_nothing_about_the_rate_of_its_link(node):
    link = node.link(None)
    await node.forms(slow := node.link(), 0)
    node.send(link, 1)
    for _ in range(SAMPLES):
        node.sending.on_sent(link, slow.headers[0], is_done=True)
        node.sending.on_sent(link, slow.headers[0]._replace(form=0), is_done=False)
    node.send(link, 2, 3, 4, 5)
    assert len(link.indexes) == PROBES_MAX


async def test_a_run_is_not_packed_for_a_fast_link(node):
    node.send(link := fast_link(node), 1, count=3)
    header = link.headers[-1]
    assert (header.chunk, header.further, header.form) == (1, 2, 0)
    assert header.total == sum(node.manifest.lengths[1:4])


async def test_a_run_is_divided_around_its_records(node):
    noise = random.Random(1).randbytes
    node.add(noise(400_000) + OLD[:200_000] + noise(400_000))
    node.send(link := node.link(), 0, count=node.manifest.chunk_count)
    await node.settle()
    first, *records, last = link.headers
    assert first.further and last.further and first.form == last.form == Form.COMPRESSION_TRIED
    assert records and all(each.form & Form.RECORD and not each.further for each in records)
    assert [i for each in link.headers for i in each.indexes] == [*range(node.manifest.chunk_count)]


async def test_a_refused_chunk_of_a_run_is_sent_as_it_is(node):
    node.send(link := node.link(refused=[1]), 0, count=3)
    await node.settle()
    assert link.forms == ["compressed", "whole", "compressed"]


@pytest.mark.parametrize(
    ("text_bytes", "mode", "skipped"), [(0, "auto", 2), (0, "always", 0), (50_000, "auto", 0)]
)
async def test_a_few_chunks_are_not_tried_after_many_in_vain(node, text_bytes, mode, skipped):
    node.add(OLD[:text_bytes] + random.Random(1).randbytes(1_500_000))
    node.pushed_with = mode
    node.send(node.link(), 0, count=8)
    await node.settle()
    assert node.packs.of(node.manifest).forms.index(0) == 8 + skipped


async def test_the_last_chunk_of_a_file_is_always_tried(node):
    node.add(random.Random(1).randbytes(1_500_000))
    node.send(node.link(), 0, count=node.manifest.chunk_count - 2)
    await node.settle()
    assert list(node.packs.of(node.manifest).forms[-2:]) == [Form.COMPRESSION_TRIED, 0]


def passes(node, link, form):
    chunk = PassingChunk(ChunkHeader(TYPE_CHUNK, node.swarm, 0, 0, 9, Role.STREAMED, 0, form))
    return node.sending.pass_on(link, SendChunk(link.peer, node.swarm, 0, Role.STREAMED), chunk)


async def test_only_the_very_run_that_has_come_is_sent_from_memory(node):
    came = ChunkHeader(TYPE_CHUNK, node.swarm, 2, 0, 9, Role.STREAMED, 9)._replace(further=1)

    def is_sent(link, swarm=node.swarm, index=2, count=2, slices=1):
        link.send_at_once = lambda header, data: True
        action = SendChunk(link.peer, swarm, index, Role.STREAMED, count, slices)
        return node.sending.send_fresh(link, action, came, memoryview(bytes(9)))

    link = fast_link(node)
    assert is_sent(link)
    for other in ({"swarm": 1}, {"index": 3}, {"count": 1}, {"slices": 2}):
        assert not is_sent(link, **other)
    assert not is_sent(node.link()), "a slow link gets it packed"
    for rate, bases, is_plain in ((49e6, (), True), (49e6, [node.old], False), (1e6, (), False)):
        link = node.link(None, *bases)
        link.delivery_rate = rate
        is_sent(link)
        for _ in range(SAMPLES):
            node.sending.on_sent(link, came, is_done=True)
        assert is_sent(link) == is_plain


async def test_a_chunk_passes_only_in_a_form_that_suits_the_peer(node):
    record, patch = Form.RECORD | Form.COMPRESSION_TRIED, Form.RECORD | Form.PATCH_TRIED
    node.packs.offer(node.manifest, [node.old])
    assert passes(node, fast_link(node), 0) and not passes(node, node.link(), 0)
    assert passes(node, node.link(), record)
    assert not passes(node, node.link(refused=[0]), record)
    assert not passes(node, node.link(takes_records=False), record)
    assert passes(node, node.link(SLOW, node.old), patch) and not passes(node, node.link(), patch)


async def test_a_chunk_that_can_be_patched_for_a_slow_link_does_not_pass_whole(node):
    node.packs.offer(node.manifest, [node.old])
    assert not passes(node, node.link(SLOW, node.old), Form.COMPRESSION_TRIED)


async def test_nothing_is_sent_on_a_link_that_has_ended(node):
    lost, closed, kept = links = [node.link() for _ in range(3)]
    for link in links:
        node.send(link, 0)
    node.sending.link_lost(lost)
    closed.closed = True
    await node.settle()
    assert (lost.indexes, closed.indexes, kept.indexes) == ([], [], [0])


# --- receiving -----------------------------------------------------------------------------------


def kept(node, index, base=0):
    record = node.store.records.find(RecordKey(node.swarm, index, base))
    return record and b"".join(os.pread(fd, length, at) for fd, at, length in record.spans)


def false_record(node, index):
    return encode(bytes(node.manifest.lengths[index]), Recipe(), compressor_for({}))


async def test_a_record_is_passed_on_as_it_came(node, receiver):
    receiver.packs.offer(node.manifest, [node.old])
    await node.forms(link := node.link(SLOW, node.old), 0)
    assert receiver.unpacking.put(node.manifest, 0, link.payloads[0])
    receiver.unpacking.on_stored(node.manifest, 0, link.headers[0].form)
    assert receiver.store.read(node.manifest.id, 0) == NEW[: node.manifest.lengths[0]]
    await receiver.forms(onward := receiver.link(None, node.old), 0)
    assert onward.payloads == link.payloads and not receiver.tasks


async def test_only_a_record_that_was_verified_is_kept(node, receiver):
    await node.forms(link := node.link(), 0)
    with pytest.raises(UnfitRecordError) as raised:
        receiver.unpacking.put(node.manifest, 0, false_record(node, 0))
    assert not raised.value.is_patch and kept(receiver, 0) is None
    assert receiver.unpacking.put(node.manifest, 0, link.payloads[0])
    assert not receiver.unpacking.put(node.manifest, 0, false_record(node, 0))
    assert kept(receiver, 0) == link.payloads[0]


@pytest.mark.parametrize("fault", ["no download", "not offered", "beyond the end"])
async def test_a_patch_without_its_base_is_unfit_and_blames_nobody(node, receiver, fault):
    if fault != "no download":
        receiver.packs.offer(node.manifest, [node.old] * (fault != "not offered"))
    source = BaseRange(node.old.key, len(OLD) * (fault == "beyond the end"), 1000)
    data, recipe = NEW[: node.manifest.lengths[0]], Recipe(Method.DICTIONARY, 1, source)
    with pytest.raises(UnfitRecordError) as raised:
        receiver.unpacking.put(node.manifest, 0, encode(data, recipe, compressor_for({})))
    assert all(receiver.unpacking.refuse(node.swarm, 0, raised.value) for _ in range(2))


# --- what peers are told -------------------------------------------------------------------------


def joined(node):
    node.packs.before_join(link := Link("peer"), node.manifest)
    return link


async def test_peers_are_told_the_newest_bases_of_a_running_download(node, receiver):
    link, lost, manifest = joined(receiver), joined(receiver), node.manifest
    assert link.messages == [Unpacks(node.swarm, rate=5000)] and not joined(node).messages
    receiver.packs.link_lost(lost)
    bases = [node.add(b"%d" % number) for number in range(BASES_MAX + 1)]
    for base in bases:
        receiver.packs.offer(manifest, [base])
    assert [base.key for base in link.messages[-1].bases] == [base.key for base in bases[:0:-1]]
    assert len(lost.messages) == 1
    receiver.packs.mode = "never"
    assert not joined(receiver).messages


async def test_a_sender_is_to_blame_for_a_refused_record_and_for_too_many_false_ones(receiver):
    link, refuse = joined(receiver), receiver.packs.refuse
    for index in range(REFUSED_MAX):
        assert refuse(receiver.swarm, index, is_patch=False)
        assert link.messages[-1].refused == set(range(index + 1))
        assert not refuse(receiver.swarm, index, is_patch=False)
    assert not refuse(receiver.swarm, REFUSED_MAX, is_patch=False)


async def test_after_too_many_unfit_patches_no_base_is_offered(node, receiver):
    link = joined(receiver)
    receiver.packs.offer(node.manifest, [node.old])
    for index in range(REFUSED_MAX + 2):
        assert bool(link.messages[-1].bases) == (index <= REFUSED_MAX)
        assert receiver.packs.refuse(node.swarm, index, is_patch=True)
    assert link.messages[-1] == Unpacks(node.swarm, rate=5000)


async def test_what_a_peer_takes_is_limited_and_ends_with_its_link(node):
    link = node.link()
    for swarm in range(SWARMS_PER_LINK_MAX):
        node.packs.on_message(link, Unpacks(swarm))
    assert node.packs.taken_by(link, 0) and not node.packs.taken_by(link, node.swarm)
    node.packs.link_lost(link)
    assert not node.packs.taken_by(link, 0)


async def test_a_pack_is_kept_while_it_is_in_use_and_its_forms_for_longer(node, monkeypatch):
    async def sweep_after(seconds):
        node.clock_s += seconds
        node.packs.idle_packers.append(None)
        await until(lambda: not node.packs.idle_packers)

    monkeypatch.setattr(packs, "SWEEP_EVERY_S", 0.01)
    node.packs.offer(node.manifest, [node.old])
    node.unpacking.on_stored(node.manifest, 0, Form.COMPRESSION_TRIED)
    pack = node.packs.of(node.manifest)
    await sweep_after(0.0)
    node.running[node.manifest.id] = None
    await sweep_after(packs.KEPT_S / 2)
    assert pack.bases and not pack.came_packed
    node.running.clear()
    await sweep_after(0.0)
    assert not pack.bases and node.packs.by_swarm == {node.swarm: pack}
    await sweep_after(packs.KEPT_S / 2)
    assert not node.packs.by_swarm


async def test_of_a_run_in_a_random_file_only_the_first_chunk_is_tried(node, monkeypatch):
    node.add(random.Random(1).randbytes(3_000_000))
    node.packs.of(node.manifest).forms[:20] = bytes([Form.COMPRESSION_TRIED]) * 20
    tried, pack = [], Packer.pack
    monkeypatch.setattr(Packer, "pack", lambda *given: tried.append(given[2]) or pack(*given))
    node.send(link := node.link(), 20, count=5)
    await node.settle()
    assert tried == [20]
    assert [(each.form, each.further) for each in link.headers] == [(Form.COMPRESSION_TRIED, 4)]
