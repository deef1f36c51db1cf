"""What an order to delete leaves alone, between the real parts of a process."""

import os
from types import SimpleNamespace

import pytest
from msgspec.structs import replace
from structlog.testing import capture_logs

from strew.agent.artifacts.disk.deleting import AT_ONCE, Deleter, abandon_elsewhere
from strew.agent.artifacts.retention.name_holds import NameHolds
from strew.agent.artifacts.running.targets import Followed
from strew.errors import DiskError, NotFoundError
from strew.lifecycle.holds import HoldKind, Inside
from strew.store.values import StoredArtifact
from strew.tasks import Tasks
from tests.agent.artifacts.lone_node import node as node
from tests.agent.artifacts.lone_node import stored_in
from tests.agent.artifacts.lone_node import without_retention as without_retention
from tests.agent.artifacts.stores import DATA, Stalling, manifest_of, named
from tests.agent.gossiping_fleet import member, until


def deleter_of(node, *named):
    """`named` are the listed artifacts that a name holds."""
    return Deleter(node.store, node.swarms, node.artifacts, named, has_releases=False)


@pytest.mark.parametrize("before", ["pinned", "kept", ""])
@pytest.mark.parametrize("since", ["pinned", "kept", ""])
async def test_what_was_pinned_or_kept_since_it_was_listed_stays(node, tmp_path, before, since):
    artifact = stored_in(node, tmp_path).artifact
    protect = {"pinned": node.store.pin, "kept": lambda one: node.store.set_kept(one, True)}
    if before:
        protect[before](artifact)
    listed, seen_s = node.store.find(artifact), node.now()
    if since:
        protect[since](artifact)
    stays = since not in ("", before)
    assert await deleter_of(node).delete(listed, seen_s, "it is too old") != stays
    assert listed.path.exists() == (artifact in node.swarms) == stays
    assert node.swarms.is_origin(artifact) == (stays and "pinned" in (before, since))


@pytest.mark.parametrize("change", [{"state": "partial"}, {"kind": "installed"}])
async def test_what_was_completed_or_moved_since_it_was_listed_stays(node, tmp_path, change):
    stored = stored_in(node, tmp_path)
    assert not await deleter_of(node).free([replace(stored, **change)], node.now())
    assert stored.path.read_bytes() == DATA
    assert node.swarms.has_all(stored.artifact) and not node.swarms.is_origin(stored.artifact)


async def test_a_name_holds_against_retention_but_not_against_the_need_for_room(node, tmp_path):
    stored = stored_in(node, tmp_path)
    deleter = deleter_of(node, stored)
    assert not await deleter.delete(stored, node.now(), "it is too old")
    assert await deleter.free([stored], node.now()) == [stored]
    assert not await deleter.free([stored], node.now())


async def test_a_peer_that_lacks_chunks_holds_an_artifact(node, tmp_path):
    stored = stored_in(node, tmp_path)
    manifest = node.store.manifest(stored.artifact)
    node.artifacts.serve(manifest, origin=True)
    async with member(tmp_path / "peer", rate_down_bytes_per_s=1000) as peer:
        peer.artifacts.want(
            manifest.id, HoldKind.REQUEST, manifest=manifest, sources=(node.address,)
        )
        await until(lambda: node.swarms.neighbours(manifest.id))
        assert not await deleter_of(node).delete(stored, node.now(), "it is too old")
        assert not await deleter_of(node).free([stored], node.now(), evicts=False)
    await until(lambda: not node.swarms.neighbours(manifest.id))
    assert await deleter_of(node).free([stored], node.now())


@pytest.mark.parametrize("evicts", [False, True])
async def test_only_the_holds_of_the_cache_give_way_and_only_to_an_eviction(node, evicts):
    kinds = [HoldKind.PROGRAM, HoldKind.PUSH, HoldKind.CONVERSION, *[None] * 2 * AT_ONCE]
    listed = []
    for number, kind in enumerate(kinds):
        listed.append(node.store.find(node.store.cache.add("file", b"%d" % number).id))
        if kind is not None:
            node.artifacts.hold(listed[-1].artifact, kind)
    freed = await deleter_of(node).free(listed, node.now(), evicts=evicts)
    assert freed == listed[:evicts] + listed[3:]
    assert [stored for stored in listed if node.store.find(stored.artifact)] == listed[evicts:3]


async def test_a_file_that_was_edited_stays_and_is_named_in_the_log(node, tmp_path):
    stored = stored_in(node, tmp_path, tmp_path / "app")
    stored.path.write_text("edited")
    with capture_logs() as logged:
        assert await deleter_of(node).delete(stored, node.now(), "it is too old")
    assert stored.path.read_text() == "edited" and not node.store.ids()
    assert {"deleted", "edited files were not deleted"} <= {line["event"] for line in logged}


async def test_an_artifact_that_cannot_be_deleted_is_served_again(node, tmp_path):
    def fail(artifact):
        raise DiskError("the disk is read-only")

    stored, node.store.uninstall = stored_in(node, tmp_path), fail
    assert not await deleter_of(node).free([stored], node.now())
    assert node.swarms.has_all(stored.artifact)


async def test_a_download_that_is_given_up_leaves_the_complete_copy(node, tmp_path):
    stored = stored_in(node, tmp_path)
    node.artifacts.abandon(stored.artifact)
    await node.artifacts.until_deleted(stored.artifact)
    assert stored.path.read_bytes() == DATA and node.swarms.has_all(stored.artifact)


@pytest.mark.parametrize("layout", ["releases", "flat"])
async def test_a_release_that_is_given_up_takes_only_its_own_folder_along(tmp_path, layout):
    into, is_release = tmp_path / "into", layout == "releases"
    folders = ["app", "app/releases", "app/releases/1", "app/releases/2"]
    async with member(tmp_path / "node", layout=layout) as node:
        wishes = []
        for tag in "12":
            manifest = manifest_of(tmp_path, DATA + tag.encode())
            place = Followed(into / "app/releases" / tag, named(manifest), is_release)
            wishes.append(node.artifacts.want(manifest.id, HoldKind.NAME, place, manifest=manifest))
            await wishes[-1].joined()
        for wish, left in zip(wishes, ([*folders[:2], folders[3]], []), strict=True):
            wish.release()
            await node.artifacts.until_deleted(wish.artifact)
            found = sorted(str(path.relative_to(into)) for path in into.glob("**/"))[1:]
            assert found == (left if is_release else folders)
        assert not node.store.ids()


async def test_an_incomplete_artifact_is_deleted_with_its_part(node, tmp_path):
    manifest = manifest_of(tmp_path)
    (tmp_path / "into").mkdir()
    node.store.begin(manifest, tmp_path / "into/app")
    assert await deleter_of(node).free([node.store.find(manifest.id)], node.now())
    assert not os.listdir(tmp_path / "into") and manifest.id not in node.swarms


async def test_a_cached_download_that_is_evicted_fails(node, tmp_path):
    manifest = manifest_of(tmp_path)
    wish = node.artifacts.want(manifest.id, HoldKind.CACHE, Inside.CACHE, manifest=manifest)
    await wish.joined()
    await deleter_of(node).free([node.store.find(manifest.id)], node.now(), evicts=True)
    with pytest.raises(NotFoundError):
        await wish.finished
    assert not node.store.find(manifest.id)


@pytest.mark.parametrize("first", [None, "one", "other"])
@pytest.mark.parametrize("second", [None, "one", "link/one"])
def test_an_interrupted_download_is_kept_only_for_the_same_place(tmp_path, first, second):
    manifest, store = manifest_of(tmp_path), Stalling(tmp_path / "store")
    (tmp_path / "link").symlink_to(".")
    store.begin(manifest, first and tmp_path / first)
    abandon_elsewhere(store, manifest.id, second and tmp_path / second)
    assert bool(store.ids()) == (first == (second and os.path.basename(second)))
    store.close()


@pytest.mark.parametrize(
    ("change", "is_held"),
    [
        ({}, True),
        ({"is_named": False}, False),
        ({"is_surplus": True}, False),
        ({"state": "partial"}, False),
        ({"state": "partial", "is_wanted": True}, True),
        ({"state": "partial", "kind": "held"}, True),
    ],
)
def test_which_artifacts_a_name_holds(change, is_held):
    facts = SimpleNamespace(
        **{"state": "complete", "kind": "installed", "is_named": True, "is_surplus": False}
        | {"is_wanted": False, **change}
    )
    index = SimpleNamespace(has_artifact=lambda artifact: facts.is_named, of_artifact=lambda _: [])
    holds = NameHolds(
        SimpleNamespace(index=lambda: index),
        SimpleNamespace(is_surplus=lambda artifact: facts.is_surplus, has_judged=bool),
        SimpleNamespace(wants=lambda artifact: facts.is_wanted),
    )
    stored = StoredArtifact("id", "app", False, 1, 1, 1, facts.state, facts.kind, None, False, 0.0)
    assert (stored in holds) == is_held


async def test_no_download_waits_for_the_deletion_of_another_artifact(node, tmp_path):
    stored = stored_in(node, tmp_path)
    node.store.stall("uninstall")
    async with Tasks() as tasks:
        freeing = tasks.submit(deleter_of(node).free([stored], node.now()))
        await until(node.store.has_stalled.is_set)
        is_leaving = node.artifacts.is_leaving()
        node.store.go_on.set()
        assert await freeing and not is_leaving
