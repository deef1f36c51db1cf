"""Only a patch enters an office, whichever of its machines and of the senders have the base."""

import asyncio
import contextlib

import pytest

from strew.agent.artifacts.retention.retention import CHECK_EVERY_S
from strew.agent.fallbacks import NO_SENDER
from strew.agent.packs.packs import KEPT_S, SWEEP_EVERY_S
from strew.protocol.messages import swarm_key_of
from tests.agent.gossiping_fleet import content, until
from tests.agent.packs.agents import Agents
from tests.packing.contents import SIZE_BYTES, version

pytestmark = [pytest.mark.slow, pytest.mark.virtual]


def unpatched(node):
    return [each.cause for each in node.fallbacks if each.check == "patches"]


class Sites(Agents):
    """The names of its nodes begin with their site."""

    def __init__(self, folder):
        super().__init__(folder)
        self.artifacts = {}

    async def node(self, name, **settings):
        return await super().node(name, zone=f"{name[:-1]}/all", **settings)

    async def push(self, number):
        await asyncio.sleep(10.0)  # the machines connect
        self.artifacts[number] = self.publish(version(number), number)
        return await self.entered(number)

    async def entered(self, number):
        """Wait until all have a version. Returns the share of it that the office's gateway got."""
        data, share = version(number), 0.0
        for name, node in self.nodes.items():
            await until(lambda name=name: content(self.folder / name / "into/app") == data)
            swarm = node.driver.participation(swarm_key_of(self.artifacts[number])).swarm
            is_importer = any(n.is_far and n.received_bytes for n in swarm.neighbours.values())
            if name.startswith("office") and is_importer:
                traffic = swarm.traffic()
                share += (traffic["received_bytes"] - traffic["received_saved_bytes"]) / SIZE_BYTES
        return share


@pytest.fixture
async def fleet(tmp_path):
    async with contextlib.aclosing(Sites(tmp_path)) as fleet:
        await fleet.start(zone="dc/all")
        await fleet.node("dc1")
        await fleet.node("office1")
        await fleet.push(1)
        yield fleet


@pytest.mark.story
async def test_empty_machines_do_not_take_the_patch_from_their_site(fleet):
    for name in ("office2", "office3"):
        await fleet.node(name, follow=("app:2",))
    assert 0 < await fleet.push(2) < 0.01
    assert not any(unpatched(node) for node in fleet.nodes.values())


async def test_sites_stay_in_the_plan_for_an_update_and_pass_its_patches_on(fleet):
    for name in ("officeb1", "officec1"):
        await fleet.node(name)
    await fleet.entered(1)
    assert 0 < await fleet.push(2) < 0.03
    key = swarm_key_of(fleet.artifacts[2])
    assert not any(
        node.driver.participation(key).swarm._state.origin for node in fleet.nodes.values()
    )


async def test_a_machine_that_comes_late_and_skips_a_version_gets_a_patch(fleet):
    await fleet.stop("office1")
    await fleet.push(2), await fleet.push(3)
    await asyncio.sleep(KEPT_S + 2 * SWEEP_EVERY_S)
    await fleet.node("office1")
    assert 0 < await fleet.entered(3) < 0.01


async def test_a_removed_version_is_a_base_until_the_office_has_gone_back(fleet):
    await fleet.push(2), await fleet.push(3)
    await asyncio.sleep(2.0)  # the patches of version 2 against version 1 are still kept
    await fleet.origin.publisher.withdraw("app:3")
    assert 0 < await fleet.entered(2) < 0.01
    await until(lambda: not fleet.origin.store.find(fleet.artifacts[3]), 2 * CHECK_EVERY_S)


async def test_a_gateway_says_why_it_got_no_patch_until_it_gets_one(fleet):
    await fleet.stop("office1")
    await fleet.push(2)
    await fleet.origin.publisher.withdraw("app:1")
    await asyncio.sleep(2 * CHECK_EVERY_S)
    await fleet.node("office1", pack="always")
    assert await fleet.entered(2) == 1
    assert unpatched(fleet.nodes["office1"]) == [f"app: {NO_SENDER.cause}"]
    assert await fleet.push(3) < 0.01 and not unpatched(fleet.nodes["office1"])


async def test_an_overwritten_file_does_not_take_the_patch_from_its_site(fleet):
    await fleet.node("office2")
    await fleet.entered(1)
    for number, name in enumerate(("office1", "office2"), 2):
        (fleet.folder / name / "into/app").write_bytes(bytes(SIZE_BYTES))
        assert 0 < await fleet.push(number) < 0.01
        assert not unpatched(fleet.nodes[name])
