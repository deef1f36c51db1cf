"""The steps of a download, between the real parts of a process. No peer takes part."""

import os

import pytest
from msgspec.structs import replace

from strew.agent.artifacts.running.targets import Followed, GivenPath
from strew.errors import DiskError, IntegrityError, UsageError
from strew.lifecycle.holds import HoldKind, Inside
from strew.lifecycle.states import LifeState
from tests.agent.artifacts.lone_node import node as node
from tests.agent.artifacts.lone_node import stored_in
from tests.agent.artifacts.lone_node import without_retention as without_retention
from tests.agent.artifacts.stores import (
    DATA,
    download,
    manifest_of,
    named,
    put_all,
    receive_all,
    want,
)
from tests.agent.gossiping_fleet import until, write

# --- locating ------------------------------------------------------------------------------------


async def test_the_manifest_of_another_artifact_is_refused(node, tmp_path):
    wanted, other = manifest_of(tmp_path), manifest_of(tmp_path, b"other")
    with pytest.raises(IntegrityError, match="another digest"):
        await node.artifacts.want(wanted.id, HoldKind.REQUEST, manifest=other.raw).joined()
    assert not node.store.ids()


async def test_an_interrupted_download_goes_on_with_its_manifest_and_its_chunks(node, tmp_path):
    manifest = manifest_of(tmp_path)
    node.store.begin(manifest, None)
    node.store.put(manifest.id, 0, DATA[: manifest.lengths[0]])
    await node.artifacts.want(manifest.id, HoldKind.REQUEST).joined()
    assert node.swarms.traffic(manifest.id)["have_chunks"] == 1


# --- beginning -----------------------------------------------------------------------------------


@pytest.mark.parametrize("place", list(Inside))
async def test_a_download_waits_for_a_cancelled_one_unless_it_has_a_higher_rank(
    node, tmp_path, place
):
    """The one that need not wait begins last, and is complete before the other may begin."""
    cancelled, waiting = (manifest_of(tmp_path, data) for data in (b"old", b"new"))
    node.store.stall("begin")
    first = want(node, cancelled, place)
    await until(node.store.has_stalled.is_set)
    first.release()
    second, higher = want(node, waiting, place), manifest_of(tmp_path)
    try:
        await download(node, higher, GivenPath(tmp_path / "app"))
        assert not node.store.find(waiting.id)
    finally:
        node.store.go_on.set()
    await second.joined()
    assert node.store.find(waiting.id) and not node.store.find(cancelled.id)


@pytest.mark.parametrize("edit", [lambda path: path.write_text("mine"), os.unlink])
async def test_a_download_to_the_store_does_not_repair_an_installed_file(node, tmp_path, edit):
    stored = stored_in(node, tmp_path, tmp_path / "app")
    manifest = node.store.manifest(stored.artifact)
    assert await want(node, manifest).finished == stored.path
    edit(stored.path)
    with pytest.raises(UsageError, match="was edited"):
        await want(node, manifest).joined()


@pytest.mark.parametrize("earlier", [None, "elsewhere"])
@pytest.mark.parametrize("is_followed", [False, True])
async def test_an_interrupted_download_does_not_decide_the_place(
    node, tmp_path, earlier, is_followed
):
    manifest, into = manifest_of(tmp_path), tmp_path / "new/into"
    node.store.begin(manifest, earlier and tmp_path / earlier)
    place = Followed(into, named(manifest)) if is_followed else Inside.STORE
    path = await download(node, manifest, place)
    assert path.is_relative_to(into if is_followed else tmp_path / "node")
    assert not list(tmp_path.glob("*elsewhere*"))


@pytest.mark.parametrize(
    ("found", "refusal"),
    [
        ("nothing", ""),
        ("an installed version", ""),
        ("a file of the user", "was not installed by strew"),
        ("a link that leads nowhere", "was not installed by strew"),
        ("the artifact", "on this machine already"),
    ],
)
async def test_a_notice_writes_only_beside_what_strew_has_installed(node, tmp_path, found, refusal):
    manifest, target = manifest_of(tmp_path), tmp_path / "into/app"
    target.parent.mkdir()
    stored_in(node, tmp_path, target.with_name("beside"), b"beside")
    match found:
        case "an installed version":
            stored_in(node, tmp_path, target, b"old")
        case "a file of the user":
            target.write_bytes(DATA)
        case "a link that leads nowhere":
            target.symlink_to("nowhere")
        case "the artifact":
            stored_in(node, tmp_path, target)
    wish = want(node, manifest, Followed(target.parent, named(manifest)), HoldKind.NOTICE)
    if refusal:
        with pytest.raises(UsageError, match=refusal):
            await wish.joined()
        return
    await wish.joined()
    receive_all(node, manifest)
    await until(lambda: wish.transfer.state is LifeState.WAITING)
    assert not target.exists() or target.read_bytes() == b"old"


@pytest.mark.parametrize("problem", ["a file is in the way", "its disk", "that of other releases"])
async def test_a_download_pauses_while_its_folder_cannot_be_made(node, tmp_path, problem):
    manifest, folder = manifest_of(tmp_path), tmp_path / "into/2"
    if problem == "a file is in the way":
        write(folder, b"")
    else:
        (tmp_path / "into/1").mkdir(parents=True)
        stored_in(node, tmp_path, tmp_path / "into/1/app", b"old")
        missing = str(folder if problem == "its disk" else folder.with_name("1"))
        node.store._catalogue.disk_problem = lambda path: "no disk is mounted" * (path == missing)
    wish = want(node, manifest, Followed(folder, named(manifest), is_release=True))
    await until(lambda: wish.transfer.state in (LifeState.PAUSED, LifeState.FILLING))
    assert isinstance(wish.transfer.error, DiskError) and not folder.is_dir()


async def test_chunks_that_are_on_this_machine_need_no_peer(node, tmp_path):
    stored_in(node, tmp_path)
    wish = want(node, manifest_of(tmp_path, name="renamed"))
    assert (await wish.finished).read_bytes() == DATA
    assert (wish.transfer.reused_bytes, wish.transfer.fetched_bytes) == (len(DATA), 0)


# --- finishing -----------------------------------------------------------------------------------


@pytest.mark.parametrize("place", list(Inside))
async def test_a_download_that_is_cancelled_too_late_is_served_unless_it_is_cached(
    node, tmp_path, place
):
    manifest = manifest_of(tmp_path)
    await (wish := want(node, manifest, place)).joined()
    node.store.stall("finish", after=True)
    receive_all(node, manifest)
    await until(node.store.has_stalled.is_set)
    with node.artifacts.hold(manifest.id):
        wish.release()
        node.store.go_on.set()
        await node.artifacts.until_left()
        assert node.swarms.has_all(manifest.id) == (place is Inside.STORE)


@pytest.mark.parametrize(
    ("kind", "place", "is_origin"),
    [
        (HoldKind.UPLOAD, Inside.STORE, True),
        (HoldKind.REPAIR, Inside.STORE, True),
        (HoldKind.REQUEST, Inside.STORE, False),
        (HoldKind.READING, Inside.CACHE, False),
    ],
)
async def test_only_an_upload_or_a_repair_is_pinned(node, tmp_path, kind, place, is_origin):
    manifest = manifest_of(tmp_path)
    await download(node, manifest, place, kind)
    stored = node.store.find(manifest.id)
    assert stored.pinned == node.swarms.serves_all(manifest.id) == is_origin
    assert stored.cached == (place is Inside.CACHE)


async def test_a_version_that_is_replaced_is_no_longer_served(node, tmp_path):
    place = GivenPath(tmp_path / "app")
    old, new = manifest_of(tmp_path), manifest_of(tmp_path, name="new")
    await download(node, old, place)
    assert node.swarms.listed() == {old.id}
    await want(node, new, place).finished
    assert node.swarms.listed() == {new.id}


# --- bases ---------------------------------------------------------------------------------------


def offered_bases(node, manifest):
    return [base.manifest.id for base in node.packs.of(manifest).bases.values()]


async def test_a_download_offers_what_it_replaces_and_then_the_newest_complete_versions(
    node, tmp_path
):
    replaced = stored_in(node, tmp_path, tmp_path / "app", b"replaced").artifact
    versions = [manifest_of(tmp_path, b"%d" % number, f"app-{number}") for number in range(4)]
    for number, version in enumerate(versions):
        node.store.begin(version, None)
        if number < 3:
            put_all(node.store, version, b"%d" % number)
            node.store.finish(version.id)
        node.names.add(replace(named(version), reference=f"file:old{number}", version=number + 1))
    manifest, cached = manifest_of(tmp_path), manifest_of(tmp_path, b"cached")
    await want(node, manifest, Followed(tmp_path, named(manifest))).joined()
    assert offered_bases(node, manifest) == [replaced, versions[2].id]
    await want(node, cached, Inside.CACHE).joined()
    assert not offered_bases(node, cached)


# --- errors of the disk --------------------------------------------------------------------------


async def test_a_chunk_that_cannot_be_written_pauses_the_download(node, tmp_path):
    await (wish := want(node, manifest_of(tmp_path))).joined()
    node.artifacts.on_write_failed(wish.artifact, error := DiskError("the disk has failed"))
    assert (wish.transfer.stage, wish.transfer.error) == ("paused", error)
    assert wish.artifact not in node.swarms and not wish.finished.done()
