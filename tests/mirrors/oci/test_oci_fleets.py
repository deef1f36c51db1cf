"""The mirror of images in profile strict, and beside processes of the third release."""

from __future__ import annotations

from pathlib import Path

import pytest

from strew.security.certificates.pem import TlsFiles
from tests.end_to_end.access.test_strict import Strict
from tests.mirrors.pulls import App, pull, site_in
from tests.mirrors.registry import Front, Registry, image, layer
from tests.mirrors.runtime_clients import Containerd, Skopeo
from tests.support.machines import Machine
from tests.upgrade.conftest import third as third

pytestmark = [pytest.mark.slow, pytest.mark.system]


def use_with_certificate(containerd: Containerd, app: App, node: Machine, files: TlsFiles) -> None:
    containerd.use(app.registry)
    with (containerd.hosts / app.registry / "hosts.toml").open("a") as hosts:
        hosts.write(f'[host."https://127.0.0.1:{node.port}"]\ncapabilities = ["pull", "resolve"]\n')
        hosts.write(f'ca = "{files.ca}"\nclient = [["{files.certificate}", "{files.key}"]]\n')


def test_in_profile_strict_a_runtime_needs_a_certificate(tmp_path: Path) -> None:
    """Without one it goes to the registry. Each node asks itself what the tag stands for."""
    (tmp_path / "fleet").mkdir()
    with (
        Registry(tmp_path / "registry") as registry,
        Front(registry, auth="Bearer") as front,
        Strict(tmp_path / "fleet") as fleet,
        Containerd(tmp_path / "containerd") as containerd,
    ):
        app = App(front.at, "app", registry.push("app:1", image(layer(1), layer(2, 1000))))
        flags = ("--mirror", "oci", "--mirror-upstream", front.url)
        nodes = [fleet.machine(name, *flags) for name in ("one", "two")]
        files = fleet.issuer.files("runtime", is_user=True)
        for node in nodes:
            use_with_certificate(containerd, app, node, files)
            assert containerd.pull(app.name) == app.digests
        assert front.sent == app.manifest.sizes
        assert all(one.is_from_strew for one in front.requests)
        tags = [one for one in front.seen("/manifests/1") if "Authorization" in one.headers]
        assert len(tags) == len(nodes)
        for runtime in (containerd, Skopeo(tmp_path / "skopeo")):
            front.reset()
            runtime.use(app.registry, f"127.0.0.1:{nodes[0].port}")
            assert runtime.pull(app.name) == app.digests
            assert front.sent == app.manifest.sizes


@pytest.mark.parametrize("first", ["tracker", "released tracker", "released node"])
def test_images_are_pulled_in_a_fleet_with_released_processes(
    tmp_path: Path, third: tuple[str, ...], first: str
) -> None:
    """A runtime whose node is of the third release goes to the registry."""
    with site_in(tmp_path) as site, Containerd(tmp_path / "containerd") as containerd:
        wrapped = third if first.startswith("released") else ()
        start = site.fleet.tracker if first.endswith("tracker") else site.fleet.member
        joined = start("first", wrapped=wrapped)
        old = site.fleet.member("old", by=[joined.at], wrapped=third)
        new, app = [site.node(name) for name in ("one", "two")], site.app()
        site.fleet.all_know()
        clients = (containerd, Skopeo(tmp_path / "skopeo"))
        for runtime, node in zip(clients, new, strict=True):
            pull(runtime, node, app)
        assert not site.bypasses()
        assert site.front.sent == app.manifest.sizes
        assert site.fleet.run("status", "--at", joined.at).code == 0
        for runtime in clients:
            pull(runtime, old, app)
