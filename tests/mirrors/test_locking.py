"""Mirrors go on while their fleet is locked, and follow the rules of profile strict from then."""

import random
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.mirrors.hub import COMMIT, FILES, REPOSITORY, publish
from tests.mirrors.registry import OCI, image, layer
from tests.mirrors.virtual_source import HERE, read
from tests.mirrors.virtual_source import source as source
from tests.mirrors.web_server import Source
from tests.support.processes import until
from tests.support.virtual_hosts import Host, with_key
from tests.virtual.world import World

pytestmark = [pytest.mark.slow, pytest.mark.virtual]


def mirrors(world: World, *flags: str) -> tuple[Host, list[Host]]:
    tracker = with_key(world, "tracker").start("serve")
    nodes = [with_key(world, name).join(f"--mirror-allow={HERE}/32", *flags) for name in "ab"]
    time.sleep(5)
    return tracker, nodes


def lock(tracker: Host, nodes: list[Host]) -> None:
    tracker.result("lock")
    until(lambda: all(node.state == "locked" for node in nodes), "the nodes to hear of it", 5)


def asked(source: Source, part: str, method: str = "GET") -> int:
    return sum(verb == method and part in path for verb, path, _ in source.requests)


def test_a_file_is_read_once_during_a_lock_and_after_it(virtual: World, source: Source) -> None:
    tracker, nodes = mirrors(virtual, "--mirror=url", f"--mirror-upstream={HERE}")
    rng, source.rate = random.Random(1), 500_000
    for path in ("/during", "/after"):
        content = source.files[path] = rng.randbytes(3_000_000)
        source.sent_bytes = 0
        with ThreadPoolExecutor() as pool:
            reads = [pool.submit(read, node, f"/url/http://{HERE}:8000{path}") for node in nodes]
            if path == "/during":
                until(lambda: source.sent_bytes > 1_000_000, "the reading", 10)
                lock(tracker, nodes)
                assert not any(each.done() for each in reads)
            assert all(each.result() == content for each in reads)
        assert source.sent_bytes < 1.02 * len(content)


@pytest.mark.guard("security hole")
def test_after_a_lock_each_node_asks_the_hub_for_digests(virtual: World, source: Source) -> None:
    publish(source, COMMIT, FILES)
    tracker, nodes = mirrors(virtual, "--mirror=hf", f"--hf-upstream=http://{HERE}:8000")
    path = f"/hf/{REPOSITORY}/resolve/main/config.json"
    assert {read(node, path) for node in nodes} == {FILES["config.json"]}
    assert asked(source, "/tree/") == 1
    lock(tracker, nodes)
    assert {read(node, path) for node in nodes} == {FILES["config.json"]}
    assert (asked(source, "/tree/"), asked(source, "/storage/")) == (3, 1)


@pytest.mark.guard("security hole")
def test_after_a_lock_each_node_asks_the_registry_for_tags(virtual: World, source: Source) -> None:
    manifest = image(layer(1, 1000))
    source.files = {f"/v2/app/manifests/{tag}": manifest.data for tag in ("1", manifest.digest)}
    source.headers = {"Content-Type": OCI.manifest, "Docker-Content-Digest": manifest.digest}
    tracker, nodes = mirrors(virtual, "--mirror=oci", f"--mirror-upstream=http://{HERE}:8000")
    path = f"/v2/app/manifests/1?ns={HERE}:8000"
    assert {read(node, path) for node in nodes} == {manifest.data}
    assert asked(source, "/manifests/1", "HEAD") == 1
    lock(tracker, nodes)
    assert {read(node, path) for node in nodes} == {manifest.data}
    assert asked(source, "/manifests/1", "HEAD") == 3
