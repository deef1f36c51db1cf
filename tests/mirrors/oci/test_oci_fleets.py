"""The mirror of images with hand-made certificates."""

from __future__ import annotations

from pathlib import Path

import pytest

from strew.security.certificates.pem import TlsFiles
from tests.mirrors.pulls import App
from tests.mirrors.registry import Front, Registry, image, layer
from tests.mirrors.runtime_clients import Containerd, Skopeo
from tests.support.machines import Machine
from tests.support.strict import Strict

pytestmark = [pytest.mark.slow, pytest.mark.system]


def use_with_certificate(containerd: Containerd, app: App, node: Machine, files: TlsFiles) -> None:
    containerd.use(app.registry)
    with (containerd.hosts / app.registry / "hosts.toml").open("a") as hosts:
        hosts.write(f'[host."https://127.0.0.1:{node.port}"]\ncapabilities = ["pull", "resolve"]\n')
        hosts.write(f'ca = "{files.ca}"\nclient = [["{files.certificate}", "{files.key}"]]\n')


def test_a_runtime_pulls_with_a_certificate_or_in_clear(tmp_path: Path) -> None:
    """Each node asks itself what the tag stands for."""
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
            assert not front.sent
