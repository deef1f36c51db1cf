"""What a process does about stored artifacts that are damaged, and when it serves cached ones."""

from unittest.mock import Mock

import pytest

from strew.agent.artifacts.contents import cached
from strew.agent.artifacts.downloads.repairs import Repairs
from strew.lifecycle.holds import HoldKind
from strew.protocol.messages import Invited
from tests.agent.artifacts.lone_node import node as node
from tests.agent.artifacts.lone_node import stored_in
from tests.agent.artifacts.lone_node import without_retention as without_retention
from tests.agent.artifacts.stores import DATA, manifest_of
from tests.agent.gossiping_fleet import until
from tests.support.rot import rot


@pytest.mark.parametrize("is_pinned", [False, True])
async def test_an_artifact_is_served_after_a_restart_and_repaired_when_it_rots(
    node, tmp_path, is_pinned
):
    artifact = stored_in(node, tmp_path).artifact
    if is_pinned:
        node.store.pin(artifact)
    node.repairs.resume(stored := node.store.find(artifact))
    assert node.swarms.has_all(artifact) and node.swarms.is_origin(artifact) == is_pinned
    rot(stored.path)
    node.store.stall("reuse")
    node.repairs.verify(node.store.manifest(artifact))
    await until(node.store.has_stalled.is_set)
    has_swarm = artifact in node.swarms  # a download joins one after it has searched this machine
    node.store.go_on.set()
    assert not has_swarm
    transfer = node.artifacts.running[artifact]
    assert transfer.demand.kinds == {HoldKind.REPAIR if is_pinned else HoldKind.SPARE}
    await until(lambda: transfer.stage == "fetching")
    assert node.swarms.lacks(artifact, 0)


async def test_an_artifact_that_is_damaged_at_a_restart_is_not_served_as_complete(node, tmp_path):
    stored = stored_in(node, tmp_path)
    rot(stored.path)
    assert node.store.verify(stored.artifact) == [0]
    node.repairs.resume(stored)
    assert not node.swarms.has_all(stored.artifact)
    await until(lambda: stored.artifact in node.artifacts.running)


@pytest.mark.parametrize("kind", ["installed", "external"])
async def test_a_file_that_a_user_has_edited_is_left_alone_and_no_longer_served(
    node, tmp_path, kind
):
    path, manifest = tmp_path / "input/app", manifest_of(tmp_path)
    if kind == "installed":
        path = stored_in(node, tmp_path, tmp_path / "app").path
    else:
        node.store.ingest(path)
    node.repairs.resume(node.store.find(manifest.id))
    path.write_bytes(b"edited")
    await node.repairs.repair(manifest)
    assert manifest.id not in node.swarms and not node.artifacts.running
    assert path.read_bytes() == b"edited"


async def test_a_damaged_cached_artifact_is_deleted_although_a_program_reads_it(node):
    manifest = node.store.cache.add("file", DATA)
    with node.artifacts.hold(manifest.id):
        await node.repairs.repair(manifest)
    assert node.store.find(manifest.id) is None and not node.artifacts.running


# --- cached artifacts ----------------------------------------------------------------------------


async def is_served_to_a_peer(node, artifact):
    await node.cached.on_invited(Invited(artifact, ("127.0.0.1", 0), b"", listed=False))
    return artifact in node.swarms


async def test_a_peer_opens_a_swarm_only_for_an_intact_cached_artifact(node, tmp_path, monkeypatch):
    partial, damaged = manifest_of(tmp_path, b"partial"), node.store.cache.add("damaged", DATA)
    node.store.begin(partial, None, cached=True)
    rot(node.store.path_of(damaged.id))
    node.store.verify(damaged.id)
    unknown, release = manifest_of(tmp_path, b"unknown").id, stored_in(node, tmp_path).artifact
    for artifact in (partial.id, damaged.id, unknown, release):
        assert not await is_served_to_a_peer(node, artifact)
    monkeypatch.setattr(cached, "OPEN_MAX", 1)
    first, second = (node.store.cache.add("file", data).id for data in (b"1", b"2"))
    assert await is_served_to_a_peer(node, first) and not await is_served_to_a_peer(node, second)
    assert node.swarms.unlisted == {first} and not node.swarms.is_origin(first)


async def test_a_cached_swarm_closes_when_it_was_idle_at_two_checks_in_a_row(node):
    # The node's own timer would add a check at any moment.
    close_idle, node.cached.close_idle = node.cached.close_idle, lambda: None
    idle, held, asked = (node.store.cache.add("file", data).id for data in (b"1", b"2", b"3"))
    for artifact in (idle, held, asked):
        await is_served_to_a_peer(node, artifact)
    close_idle()
    assert node.swarms.unlisted == {idle, held, asked}
    node.artifacts.stop_serving(asked)
    await is_served_to_a_peer(node, asked)
    with node.artifacts.hold(held):
        close_idle()
    assert node.swarms.unlisted == {held, asked}
    close_idle()
    assert node.swarms.unlisted == {held}


async def test_the_follower_is_told_of_rot_in_its_folder_and_the_fleet_of_an_edit(node, tmp_path):
    folder, driver, stored = Mock(), Mock(now=node.now), stored_in(node, tmp_path, tmp_path / "app")
    repairs = Repairs(driver, node.store, node.artifacts, None, folder)
    manifest = node.store.manifest(stored.artifact)
    await repairs.repair(manifest)
    assert (folder.damaged.call_count, driver.tell.call_count) == (1, 0)
    stored.path.write_bytes(b"edited")
    await repairs.repair(manifest)
    assert folder.damaged.call_count == 1
    assert driver.tell.call_args.args[0].reason.startswith("edited on this machine")
