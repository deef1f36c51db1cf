"""No member can choose what an image's tag or a model's revision stands for at another."""

import time

import pytest

from tests.mirrors.hub import COMMIT, FILES, REPOSITORY, publish
from tests.mirrors.registry import OCI, image, layer
from tests.mirrors.virtual_source import HERE, read
from tests.mirrors.virtual_source import source as source
from tests.mirrors.web_server import Source
from tests.support.virtual_hosts import Host, with_key
from tests.virtual.world import World

pytestmark = [pytest.mark.slow, pytest.mark.virtual]


def mirrors(world: World, *flags: str) -> list[Host]:
    with_key(world, "tracker").start("serve")
    nodes = [with_key(world, name).join(f"--mirror-allow={HERE}/32", *flags) for name in "ab"]
    time.sleep(5)
    return nodes


def asked(source: Source, part: str, method: str = "GET") -> int:
    return sum(verb == method and part in path for verb, path, _ in source.requests)


@pytest.mark.guard("Only the source says what a tag or a revision is")
def test_each_node_asks_the_hub_for_digests(virtual: World, source: Source) -> None:
    publish(source, COMMIT, FILES)
    nodes = mirrors(virtual, "--mirror=hf", f"--hf-upstream=http://{HERE}:8000")
    path = f"/hf/{REPOSITORY}/resolve/main/config.json"
    assert {read(node, path) for node in nodes} == {FILES["config.json"]}
    assert (asked(source, "/tree/"), asked(source, "/storage/")) == (2, 1)


@pytest.mark.guard("Only the source says what a tag or a revision is")
def test_each_node_asks_the_registry_for_tags(virtual: World, source: Source) -> None:
    manifest = image(layer(1, 1000))
    source.files = {f"/v2/app/manifests/{tag}": manifest.data for tag in ("1", manifest.digest)}
    source.headers = {"Content-Type": OCI.manifest, "Docker-Content-Digest": manifest.digest}
    nodes = mirrors(virtual, "--mirror=oci", f"--mirror-upstream=http://{HERE}:8000")
    path = f"/v2/app/manifests/1?ns={HERE}:8000"
    assert {read(node, path) for node in nodes} == {manifest.data}
    assert asked(source, "/manifests/1", "HEAD") == 2
