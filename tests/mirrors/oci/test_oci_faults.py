"""Pulls end well, or at least never wrongly, while the registry, a node or its disk fails."""

from __future__ import annotations

import contextlib
import json
import os
import signal
import socket
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path

import pytest

from strew.content.image import MANIFEST_BYTES_MAX
from tests.agent.gossiping_fleet import matching
from tests.faults.disks import SmallDisk, fill
from tests.mirrors.pulls import App, Site, pull, request, site_in, statuses
from tests.mirrors.pulls import client as client
from tests.mirrors.registry import OCI, POD, digest_of, image, index
from tests.mirrors.runtime_clients import Containerd, Cri, PullFailed, Runtime, Skopeo
from tests.mirrors.sources.readings import recorded_bytes
from tests.mirrors.urls import CUT
from tests.mirrors.web_server import Source
from tests.support.machines import Machine
from tests.support.processes import until

pytestmark = pytest.mark.system

HALF_BYTES = 2_000_000


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    """A tracker, two nodes, and one node whose mirror has little room."""
    with site_in(tmp_path_factory.mktemp("faults")) as site:
        site.fleet.tracker("tracker")
        site.node("one")
        site.node("two")
        site.node("small", "--mirror-keep", "2M")
        yield site


@pytest.fixture
def site(shared: Site) -> Site:
    shared.front.reset()
    return shared


@pytest.fixture
def own(tmp_path: Path) -> Iterator[Site]:
    """For a test that ends processes."""
    with site_in(tmp_path) as site:
        yield site


def large(site: Site) -> App:
    return site.app(image(site.layer(2 * HALF_BYTES)))


def stored(node: Machine, app: App) -> Path:
    """The file of the first layer, once the node has it in place."""

    def find() -> Path | None:
        for path in (node.data / "held/cache").rglob("*"):
            with contextlib.suppress(OSError):
                if ".part" not in str(path) and path.read_bytes() == app.layer.data:
                    return path
        return None

    return Path(until(find, f"{node.name} to store a layer"))


def damage(path: Path) -> None:
    """One wrong byte, as a disk makes it: the time of the file stays."""
    before, data = path.stat(), bytearray(path.read_bytes())
    data[len(data) // 2] ^= 1
    path.write_bytes(data)
    os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))


# --- the registry ---------------------------------------------------------------------------------


@pytest.mark.slow
def test_a_layer_that_the_registry_cuts_is_continued(site: Site, client: Runtime) -> None:
    """The cut is late, as a node loses up to 2 MiB that it has buffered."""
    app = site.app(image(site.layer(3 * HALF_BYTES)))
    site.front.cuts[app.layer.digest] = [2 * HALF_BYTES]
    for node in site.nodes[:2]:
        pull(client, node, app)
    assert not site.front.cuts[app.layer.digest]
    assert site.front.sent[app.layer.digest] < 5 * HALF_BYTES
    assert not site.bypasses()


@pytest.mark.slow
@pytest.mark.guard("Content")
def test_a_wrong_byte_from_the_registry_is_not_kept(
    site: Site, client: Runtime, tmp_path: Path
) -> None:
    """The pull that gets it may fail, as it would without a mirror. Another client pulls then:
    containerd reuses its own wrong bytes until it has collected its garbage."""
    app = large(site)
    site.front.corrupt[app.layer.digest] = 1
    with contextlib.suppress(PullFailed):
        pull(client, site.nodes[0], app)
    assert not site.front.corrupt[app.layer.digest]
    site.front.requests.clear()
    with type(client)(tmp_path / "other") as other:
        for node in site.nodes[:2]:
            pull(other, node, app)
    assert not site.bypasses()


def test_a_small_wrong_blob_never_arrives_whole(site: Site) -> None:
    app = site.app(image(site.layer(1000)))
    site.front.corrupt[app.layer.digest] = 1
    with contextlib.suppress(*CUT):
        answer = request(site.nodes[0], app.paths[-1])
        assert answer.status == 503 or answer.body == app.layer.data
    assert request(site.nodes[1], app.paths[-1]).body == app.layer.data


@pytest.mark.slow
@pytest.mark.parametrize("status", [408, 429, 500])
def test_a_client_is_not_told_to_repeat_its_request(site: Site, status: int) -> None:
    """containerd would do so five times before it goes to the registry."""
    app = site.app()
    site.front.limited, site.front.limiting = 1000, (status, {"Retry-After": "3600"})
    assert statuses(site.nodes[0], app) <= {404, 503}


@pytest.mark.slow
def test_a_layer_that_one_repository_lacks_comes_from_another(site: Site, tmp_path: Path) -> None:
    app = site.app()
    broken = site.app(app.manifest)
    site.registry.delete(broken.repository, app.layer)
    assert request(site.nodes[0], broken.paths[0]).status == 200
    assert request(site.nodes[0], broken.path(f"blobs/{app.layer.digest}")).status == 404
    pull(Skopeo(tmp_path), site.nodes[1], app)


@pytest.mark.slow
@pytest.mark.parametrize("error_bytes", [-1, 1, 1 << 50])
def test_a_wrong_size_in_one_manifest_does_not_harm_other_images(
    site: Site, client: Runtime, error_bytes: int
) -> None:
    app = site.app(image(site.layer()))
    document = json.loads(app.manifest.data)
    document["layers"][0]["size"] += error_bytes
    lying = site.app(replace(app.manifest, data=json.dumps(document).encode()))
    assert request(site.nodes[0], lying.paths[0]).status == 200
    with contextlib.suppress(*CUT):
        answer = request(site.nodes[0], lying.paths[-1])
        assert answer.status in (404, 503) or answer.body == app.layer.data
    for node in site.nodes[:2]:
        pull(client, node, app)


@pytest.mark.slow
def test_manifests_that_are_wrong_or_too_large_are_refused(own: Site) -> None:
    right = image().data
    padded = right[:-1] + b" " * MANIFEST_BYTES_MAX + b"}"
    cases = {
        "right": (right, right),
        "wrong": (right + b" ", right + b"\n"),
        "large": (padded, padded),
    }
    with Source({}) as source:
        node = own.node("node", "--mirror-upstream", source.url(""))
        for tag, (promised, sent) in cases.items():
            for reference in (tag, digest_of(promised)):
                path = f"/v2/app/manifests/{reference}"
                source.files[path] = sent
                source.more[path] = {
                    "Content-Type": OCI.manifest,
                    "Docker-Content-Digest": digest_of(promised),
                }
            answer = request(node, f"/v2/app/manifests/{tag}?ns=127.0.0.1:{source.port}")
            assert answer.status == (200 if tag == "right" else 503), tag
        assert source.sent_bytes < MANIFEST_BYTES_MAX


@pytest.mark.slow
def test_skopeo_outlasts_a_rate_limit_as_it_does_without_a_mirror(
    site: Site, tmp_path: Path
) -> None:
    app, skopeo = site.app(image(site.layer())), Skopeo(tmp_path)
    assert request(site.nodes[0], app.paths[0]).status == 200
    site.front.limited, site.front.limiting = 3, (429, {"Retry-After": "1"})
    pull(skopeo, site.nodes[0], app)


@pytest.mark.slow
@pytest.mark.parametrize("has_tracker", [pytest.param(True, marks=pytest.mark.slow), False])
def test_images_start_everywhere_while_the_registry_is_away(
    own: Site, tmp_path: Path, has_tracker: bool
) -> None:
    """By digest also at nodes that never had them, and after all processes were restarted. No node
    takes the word of another for a tag."""
    if has_tracker:
        own.fleet.tracker("tracker")
    first, other, by_digest = (own.node(name, "--oci-tag-ttl", "0") for name in "abc")
    own.fleet.all_know()
    app = own.app(index(image(own.layer(), own.layer(1000))))
    skopeo, unknown = Skopeo(tmp_path / "skopeo"), own.app()
    pull(skopeo, first, app)
    stored(first, app)
    own.front.stop()
    pull(skopeo, first, app)
    assert request(other, app.paths[0]).status == 503
    with Containerd(tmp_path / "containerd") as containerd:
        pull(containerd, by_digest, app, pinned=True)
        assert statuses(first, unknown) == {503}
        for process in own.fleet.machines.values():
            assert process.running.stop() == 0
        for process in own.fleet.machines.values():
            process.start()
        late = own.node("late", "--oci-tag-ttl", "0")
        own.fleet.all_know()
        pull(skopeo, first, app, pinned=True)
        native = app._replace(manifest=app.manifest.native, tag=app.manifest.native.digest)
        until(lambda: statuses(late, native) == {200}, "reports")
        pull(containerd, late, app, pinned=True)


@pytest.mark.slow
@pytest.mark.guard("security hole")
def test_a_tag_that_was_deleted_or_made_private_does_not_come_back_in_an_outage(own: Site) -> None:
    node, deleted, hidden = own.node("node", "--oci-tag-ttl", "0"), own.app(), own.app()
    tags = [app.paths[0] for app in (deleted, hidden)]

    def answers() -> set[int]:
        return {request(node, tag).status for tag in tags}

    assert answers() == {200}
    own.registry.delete(deleted.repository, deleted.manifest)
    own.front.private[hidden.repository] = {POD}
    own.front.tokens.clear()
    until(lambda: answers() == {404}, "the tags to be refused")
    own.front.stop()
    assert answers() <= {404, 503}
    node.running.stop()
    node.start()
    assert answers() <= {404, 503}


def test_podman_is_not_given_an_index_whose_entry_a_rate_limit_withholds(site: Site) -> None:
    """It would not go to the registry for the entry, where its login has a higher limit."""
    app = site.app(index(image(site.layer(1000))))
    assert request(site.nodes[0], app.paths[0]).status == 200
    site.front.limited, site.front.limiting = 1000, (429, {"Retry-After": "3600"})
    path = f"/v2/{app.registry}/{app.repository}/manifests/{app.tag}"
    assert request(site.nodes[0], path).status == 503


def test_an_entry_of_an_index_is_passed_through_if_the_fleet_fails(site: Site) -> None:
    app = site.app(index(image(site.layer(1000))))
    entry = app.manifest.native
    assert request(site.nodes[0], app.paths[0]).status == 200
    site.front.limited, site.front.limiting = 2, (500, {})
    path = f"/v2/{app.registry}/{app.repository}/manifests/{entry.digest}"
    assert request(site.nodes[0], path).body == entry.data


@pytest.mark.slow
def test_a_tag_keeps_its_digest_while_the_registry_limits_the_rate(own: Site) -> None:
    node, app = own.node("node", "--oci-tag-ttl", "0"), own.app()
    assert statuses(node, app) == {200}
    own.front.limited, own.front.limiting = 1000, (429, {"Retry-After": "3600"})
    assert statuses(node, app) == {200}
    assert own.front.limited < 1000


@pytest.mark.slow
def test_an_image_starts_while_the_registry_hangs(own: Site, tmp_path: Path) -> None:
    """When `/v2/` is silent too, a node asks that registry nothing for a while."""
    own.front.auth = ""  # else the front would answer that itself
    first, other = (own.node(name, "--oci-tag-ttl", "0") for name in ("first", "other"))
    own.fleet.all_know()
    app, unknown, skopeo = own.app(), own.app(), Skopeo(tmp_path / "skopeo")
    pull(skopeo, first, app)
    assert request(other, app.paths[0]).status == 200  # it must have resolved the tag itself
    with own.registry.frozen():
        pull(skopeo, other, app)
        assert request(other, unknown.paths[0]).status == 503
        own.front.reset()
        assert statuses(other, unknown) == {503}
        assert not own.front.requests


# --- nodes ----------------------------------------------------------------------------------------


@pytest.mark.slow
def test_without_strew_a_runtime_goes_to_the_registry(site: Site, client: Runtime) -> None:
    app = site.app()
    with socket.socket() as stopped:  # holds a port at which nobody listens
        stopped.bind(("127.0.0.1", 0))
        client.use(app.registry, f"127.0.0.1:{stopped.getsockname()[1]}")
        assert client.pull(app.name) == app.digests
    assert site.front.sent == app.manifest.sizes


@pytest.mark.slow
@pytest.mark.parametrize(
    "number", [signal.SIGKILL, pytest.param(signal.SIGTERM, marks=pytest.mark.slow)]
)
def test_a_pull_of_containerd_outlasts_its_node(
    own: Site, tmp_path: Path, number: signal.Signals
) -> None:
    """It continues the layer at the registry. podman and skopeo continue no download."""
    node, app, resumed = own.node("node"), large(own), threading.Event()
    own.front.pauses[app.layer.digest] = (HALF_BYTES, resumed)
    with Cri(tmp_path / "client") as runtime, ThreadPoolExecutor() as pool:
        pulling = pool.submit(pull, runtime, node, app)
        until(lambda: own.front.sent[app.layer.digest] >= HALF_BYTES, "half of the layer")
        node.running.stop(number)
        resumed.set()
        pulling.result()
    assert own.bypasses()


@pytest.mark.slow
def test_a_layer_is_resumed_after_a_kill_of_its_reader(own: Site, tmp_path: Path) -> None:
    own.fleet.tracker("tracker")
    node, app, resumed = own.node("node"), large(own), threading.Event()
    own.front.pauses[app.layer.digest] = (HALF_BYTES, resumed)
    with ThreadPoolExecutor() as pool:
        pool.submit(request, node, app.paths[-1])
        until(lambda: recorded_bytes(node.data) > 0.9 * HALF_BYTES, "half of the layer")
        node.kill()
    node.start()
    own.front.reset()
    resumed.set()
    pull(Skopeo(tmp_path / "skopeo"), node, app)
    assert own.front.sent[app.layer.digest] < 1.2 * HALF_BYTES


@pytest.mark.slow
def test_another_node_takes_over_from_a_dead_reader(own: Site, tmp_path: Path) -> None:
    own.fleet.tracker("tracker")
    reader, other, app, resumed = (
        own.node("reader"),
        own.node("other"),
        large(own),
        threading.Event(),
    )
    own.front.pauses[app.layer.digest] = (HALF_BYTES, resumed)
    with ThreadPoolExecutor() as pool:
        pool.submit(request, reader, app.paths[-1])
        until(lambda: own.front.sent[app.layer.digest] >= HALF_BYTES, "half of the layer")
        pulling = pool.submit(pull, Skopeo(tmp_path / "skopeo"), other, app)
        until(lambda: matching(other.data, "**/*.part"), "the other node to begin")
        reader.kill()
        resumed.set()
        pulling.result()


@pytest.mark.slow
def test_a_wrong_byte_on_a_peer_reaches_no_client(site: Site, tmp_path: Path) -> None:
    app, (holder, other) = large(site), site.nodes[:2]
    assert statuses(holder, app) == {200}
    damage(stored(holder, app))
    pull(Skopeo(tmp_path), other, app)
    assert not site.bypasses()


@pytest.mark.slow
@pytest.mark.guard("Content")
def test_a_wrong_byte_on_the_node_itself_reaches_no_client(site: Site, client: Runtime) -> None:
    app, holder = large(site), site.nodes[0]
    assert statuses(holder, app) == {200}
    damage(stored(holder, app))
    pull(client, holder, app)
    pull(client, holder, app)


# --- room -----------------------------------------------------------------------------------------


@pytest.mark.slow
def test_a_layer_larger_than_the_mirror_comes_from_the_registry(
    site: Site, client: Runtime
) -> None:
    pull(client, site.fleet.machines["small"], large(site))


@pytest.mark.slow
def test_layers_that_fit_only_one_by_one_all_arrive(site: Site, client: Runtime) -> None:
    app = site.app(image(*(site.layer() for _ in range(4))))
    pull(client, site.fleet.machines["small"], app)


@pytest.mark.slow
def test_a_node_without_room_does_not_hinder_others(site: Site, tmp_path: Path) -> None:
    app, skopeo = large(site), Skopeo(tmp_path)
    assert request(site.fleet.machines["small"], app.paths[-1]).status in (404, 503)
    site.front.reset()
    for node in site.nodes[:2]:
        pull(skopeo, node, app)
    assert len(site.front.seen(app.layer.digest, "GET")) == 1


@pytest.mark.slow
def test_pulls_work_at_a_node_whose_disk_is_full(own: Site, tmp_path: Path) -> None:
    disk = SmallDisk(own.fleet.folder / "node.data", 3_000_000)
    node = own.node("node", wrapped=disk.wrapped)
    with Containerd(tmp_path / "containerd") as containerd:
        clients = (Skopeo(tmp_path / "skopeo"), containerd)
        for runtime in clients:
            pull(runtime, node, large(own))
        fill(disk.inside(node) / "filler")
        for runtime in clients:
            pull(runtime, node, own.app())
