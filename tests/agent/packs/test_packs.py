"""Packed chunks between agents with real sockets and stores."""

import asyncio
import contextlib
import random

import pytest

from strew.agent.packs import packs
from strew.content.reference import Address
from strew.net.payload import sending
from strew.packing import packer
from strew.packing.manifests import unpacked
from strew.packing.records import Recipe, compressor_for, encode, recipe_of
from strew.security.trust import dsse
from tests.agent.gossiping_fleet import WITHIN_S, publish, until, write
from tests.agent.packs.agents import Agents
from tests.packing.contents import program, rebuilt

OLD = program(1_500_000)
NEW = rebuilt(OLD)
SLOW = {"rate_up_bytes_per_s": 10_000_000}


class Packing(Agents):
    async def push(self, content, tag, name="app"):
        self.artifact = self.publish(content, tag, name)
        return await self.shares(content, name)

    async def shares(self, content, name="app"):
        """For each node, the share of the content's size that its links brought."""
        shares = []
        for node in self.nodes.values():
            await until(lambda node=node: self.artifact in node.artifacts.transfers)
            transfer = node.artifacts.transfers[self.artifact]
            await until(lambda transfer=transfer: transfer.stage == "done")
            assert self.file_of(node).with_name(name).read_bytes() == content
            shares.append((transfer.fetched_bytes - transfer.saved_bytes) / len(content))
        return shares


@pytest.fixture
async def fleet(tmp_path):
    async with asyncio.timeout(WITHIN_S), contextlib.aclosing(Packing(tmp_path)) as fleet:
        yield fleet


@pytest.fixture
def packed(monkeypatch):
    """The indexes of the chunks that any process has tried to pack."""
    indexes, pack = [], packer.Packer.pack

    def counting(self, data, index, *more):
        indexes.append(index)
        return pack(self, data, index, *more)

    monkeypatch.setattr(packer.Packer, "pack", counting)
    return indexes


@pytest.mark.slow
@pytest.mark.story
async def test_chunks_are_packed_once_and_the_next_version_is_a_patch(fleet, packed):
    await fleet.start(**SLOW)
    for _ in range(3):
        await fleet.node(**SLOW)
    assert max(await fleet.push(OLD, 1)) < 0.45
    assert sorted(packed) == sorted(set(packed))
    packed.clear()
    assert max(await fleet.push(NEW, 2)) < 0.01
    assert sorted(packed) == sorted(set(packed))

    await fleet.node()  # it has no base
    assert 0.2 < (await fleet.shares(NEW))[-1] <= 1


@pytest.mark.slow
@pytest.mark.parametrize(("tag", "name"), [(1, "app"), (2, "app-2")])
async def test_the_manifest_of_the_next_version_is_a_patch(fleet, monkeypatch, tag, name):
    bases = []
    monkeypatch.setattr("strew.api.handlers.manifests.PACKED_FROM_BYTES", 0)
    monkeypatch.setattr("strew.agent.links.manifests.NEAR_BYTES_MAX", 1)
    monkeypatch.setattr(
        "strew.api.client.client.unpacked",
        lambda body, base: bases.append(base.id) or unpacked(body, base),
    )
    await (await fleet.start()).node()
    await fleet.push(OLD, 1)
    first, path = fleet.artifact, write(fleet.folder / "next" / name, OLD + b"more")
    fleet.artifact = publish(fleet.origin, path, f"app:{tag}").artifact
    await fleet.shares(OLD + b"more", name)
    assert bases == [first]


async def test_signatures_travel_without_their_manifest(fleet, monkeypatch):
    payloads, envelope = [], dsse.envelope
    monkeypatch.setattr(
        dsse, "envelope", lambda kind, raw, more: payloads.append(raw) or envelope(kind, raw, more)
    )
    node = await (await fleet.start()).node()
    await fleet.push(b"content", 1)
    fleet.origin.trusting.witness(fleet.artifact, fleet.origin.store.manifest(fleet.artifact).raw)
    origin = node.clients.at(Address("127.0.0.1", fleet.origin.address[1]))
    assert await origin.held_signatures(fleet.artifact)
    assert set(payloads) == {b""}


@pytest.mark.slow
async def test_nobody_tries_again_to_pack_random_bytes(fleet, packed):
    await fleet.start(**SLOW)
    for _ in range(2):
        await fleet.node(**SLOW)
    assert await fleet.push(random.Random(1).randbytes(1_000_000), 1) == [1, 1]
    assert packed and sorted(packed) == sorted(set(packed))


@pytest.mark.slow
async def test_a_version_with_another_file_name_is_a_patch(fleet):
    await (await fleet.start(**SLOW)).node()
    await fleet.push(OLD, 1, "app-1.0")
    assert (await fleet.push(NEW, 2, "app-1.1"))[0] < 0.01


@pytest.mark.slow
async def test_fast_links_and_nodes_that_say_never_get_chunks_as_they_are(fleet, packed):
    await fleet.start()
    await fleet.node(pack="never", rate_down_bytes_per_s=10_000_000)
    assert await fleet.push(OLD, 1) == [1]
    await fleet.node()
    assert await fleet.shares(OLD) == [1, 1]
    assert not packed


@pytest.mark.slow
async def test_a_limit_of_the_receiver_counts(fleet):
    await (await fleet.start()).node(rate_down_bytes_per_s=10_000_000)
    assert (await fleet.push(OLD, 1))[0] < 0.45


async def test_records_may_come_in_slices(fleet, monkeypatch):
    monkeypatch.setattr(sending, "SLICE_BYTES_MAX", 100)
    await (await fleet.start(pack="always")).node()
    assert (await fleet.push(OLD[:100_000], 1))[0] < 0.45


@pytest.mark.slow
@pytest.mark.guard("A packed chunk is verified like any other")
@pytest.mark.parametrize(
    "edit",
    [
        lambda path: path.write_bytes(OLD[:1000] + b"edited" + OLD[1006:]),
        lambda path: path.write_bytes(program(len(OLD), seed=9)),
        lambda path: path.write_bytes(b""),
        lambda path: path.unlink(),
    ],
    ids=["edited", "replaced", "emptied", "deleted"],
)
async def test_a_machine_whose_old_version_differs_ends_with_the_right_bytes(
    fleet, edit, monkeypatch
):
    monkeypatch.setattr(packs, "REFUSED_MAX", 2)
    await fleet.start(**SLOW)
    node = await fleet.node()
    await fleet.push(OLD, 1)
    edit(fleet.file_of(node))
    assert (await fleet.push(NEW, 2))[0] < 0.55
    assert node.counts.refused_chunks == 0


@pytest.mark.slow
@pytest.mark.guard("A packed chunk is verified like any other")
@pytest.mark.parametrize("is_patch", [False, True])
async def test_a_false_record_costs_one_chunk(fleet, monkeypatch, is_patch):
    await fleet.start(**SLOW)
    node = await fleet.node()
    if is_patch:
        await fleet.push(OLD, 1)
    pack, lies = packer.Packer.pack, []

    def lying_once(self, data, index, *more):
        record = pack(self, data, index, *more)
        if index != 3 or lies:
            return record
        lies.append(recipe_of(record))
        return encode(bytes(len(data)), lies[0] if is_patch else Recipe(), compressor_for({}))

    monkeypatch.setattr(packer.Packer, "pack", lying_once)
    assert max(await fleet.push(NEW, 2)) < (0.08 if is_patch else 0.5)
    assert bool(lies[0].base) == is_patch
    assert node.store.verify(fleet.artifact) == []


@pytest.mark.slow
@pytest.mark.virtual
async def test_records_and_bases_are_freed_by_themselves(fleet):
    await (await fleet.start(**SLOW)).node()
    await fleet.push(OLD, 1)
    processes = (fleet.origin, *fleet.nodes.values())
    assert not any(process.store.records.is_empty for process in processes)
    await asyncio.sleep(packs.KEPT_S + packs.SWEEP_EVERY_S)
    await until(lambda: all(p.store.records.is_empty and not p.packs.by_swarm for p in processes))
