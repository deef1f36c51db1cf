"""Names of Docker Hub, and dockerd. The pulls run in a network that has only loopback, where
registry-1.docker.io is a registry of the test."""

from __future__ import annotations

import itertools
import os
import subprocess
import sys
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

import pytest

from strew.content.image import DOCKER_HUB
from tests.deploy.debian import OWN_MOUNTS
from tests.mirrors.pulls import App, Site, pull
from tests.mirrors.registry import DOCKER, POD, Front, Registry, image
from tests.mirrors.runtime_clients import Cri, Docker, Podman, PullFailed
from tests.security.certificates.issued import Issuer
from tests.support.machines import Fleet
from tests.support.programs import SEARCHED, program

pytestmark = [pytest.mark.slow, pytest.mark.system]

HOST = "registry-1.docker.io"
PREPARE = 'ip link set lo up && mount -t tmpfs none /run && mount --bind "$0" /etc/hosts && "$@"'


def test_images_of_docker_hub_come_from_the_fleet(tmp_path: Path) -> None:
    if os.geteuid() != 0:
        pytest.skip("container runtimes need root")
    for name in (
        "dockerd",
        "docker",
        "runc",
        "containerd",
        "podman",
        "docker-registry",
        "curl",
        "ip",
    ):
        program(name)
    (tmp_path / "hosts").write_text(f"127.0.0.1 localhost {HOST}\n")
    apart = [*OWN_MOUNTS, "--net", "sh", "-c", PREPARE, tmp_path / "hosts"]
    done = subprocess.run(
        [*apart, sys.executable, "-m", "tests.mirrors.oci.test_oci_docker", tmp_path],
        env=os.environ | {"PATH": SEARCHED, "PYTHONPATH": os.pathsep.join(sys.path)},
        capture_output=True,
        text=True,
    )
    assert done.returncode == 0, done.stderr


def pull_with_docker(site: Site, docker: Docker) -> None:
    one, two, asking = site.nodes
    public = on_hub(site, "library/public")
    for node in (one, two, asking):
        docker.use(DOCKER_HUB, node.at)
        assert docker.pull("public:1") == public.digests
    assert site.front.sent == public.manifest.sizes
    assert not site.bypasses()

    private = on_hub(site, "org/private")
    site.front.private[private.repository] = {POD}
    for node in (one, asking):
        pull(docker, node, private, POD)
        with pytest.raises(PullFailed):
            pull(docker, node, private)

    assert two.running.stop() == 0
    site.front.reset()
    pull(docker, two, public)
    assert site.front.sent == public.manifest.sizes


def ask_from_other_addresses(site: Site, app: App) -> None:
    """Only here has loopback the addresses of other machines."""
    closed = site.nodes[0]
    opened = site.node("opened", "--mirror-upstream", "127.0.0.1", "--mirror-allow", "192.0.2.0/25")
    for caller, expected in (("192.0.2.7", [403, 200]), ("192.0.2.200", [403, 403])):
        subprocess.run(["ip", "address", "add", caller, "dev", "lo"], check=True)
        found = []
        for node in (closed, opened):
            with closing(HTTPConnection(node.at, source_address=(caller, 0))) as connection:
                connection.request("GET", app.paths[0], headers={"X-Forwarded-For": "127.0.0.1"})
                found.append(connection.getresponse().status)
        assert found == expected


def on_hub(site: Site, repository: str) -> App:
    manifest = image(site.layer(), site.layer(1000), types=DOCKER)
    return site.push(App(DOCKER_HUB, repository, manifest))


def main(folder: Path) -> None:
    issuer = Issuer(folder / "ca")
    os.environ["SSL_CERT_FILE"] = str(issuer.ca)
    tls = issuer.files("hub", HOST, "127.0.0.1")
    (folder / "fleet").mkdir()
    with (
        Registry(folder / "registry") as registry,
        Front(registry, auth="Bearer", tls=tls, port=443) as front,
        Fleet(folder / "fleet", empty=True) as fleet,
    ):
        site = Site(registry, front, fleet, itertools.count(1))
        for name, mode in (("one", "skip"), ("two", "skip"), ("asking", "challenge")):
            site.node(name, "--mirror-upstream", "127.0.0.1", "--oci-private", mode)
        fleet.all_know()
        app = on_hub(site, "library/app")
        for kind in (Cri, Podman):
            with kind(folder / kind.__name__) as runtime:
                runtime.use(DOCKER_HUB, site.nodes[0].at)
                assert runtime.pull("docker.io/app:1") == app.digests
        assert front.sent == app.manifest.sizes
        assert not site.bypasses()
        front.reset()
        docker = Docker(folder / "docker")
        docker.env["SSL_CERT_FILE"] = str(issuer.ca)
        with docker:
            pull_with_docker(site, docker)
        ask_from_other_addresses(site, app)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
