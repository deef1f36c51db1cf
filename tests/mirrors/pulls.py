"""A registry, a fleet that mirrors it, and what tests of pulls ask of both."""

from __future__ import annotations

import contextlib
import http.client
import itertools
import json
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from tests.mirrors.registry import (
    ACCEPT,
    STORAGE_HOST,
    Front,
    Layer,
    Login,
    Manifest,
    Registry,
    image,
    layer,
)
from tests.mirrors.runtime_clients import Containerd, Cri, Podman, Runtime, Skopeo
from tests.support.machines import Fleet, Machine
from tests.support.processes import PATIENCE_S

LAYER_BYTES = 1_500_000
"""Such a layer spreads while it is read; one of up to 1 MiB only when it is complete."""


class App(NamedTuple):
    """An image in a registry."""

    registry: str
    repository: str
    manifest: Manifest
    tag: str = "1"

    @property
    def name(self) -> str:
        return f"{self.registry}/{self.repository}:{self.tag}"

    @property
    def pinned(self) -> str:
        return f"{self.registry}/{self.repository}@{self.manifest.digest}"

    @property
    def digests(self) -> set[str]:
        """What a client has after a pull. Some keep the index besides."""
        return {self.manifest.native.digest, *self.manifest.sizes}

    @property
    def layer(self) -> Layer:
        """The first one."""
        found = self.manifest.native.blobs[1]
        assert isinstance(found, Layer)
        return found

    def path(self, below: str) -> str:
        """As containerd asks a mirror."""
        return f"/v2/{self.repository}/{below}?ns={self.registry}"

    @property
    def paths(self) -> list[str]:
        """Of the tag, the manifest and each blob."""
        manifests = [f"manifests/{reference}" for reference in (self.tag, self.manifest.digest)]
        blobs = [f"blobs/{digest}" for digest in self.manifest.sizes]
        return [self.path(below) for below in (*manifests, *blobs)]


class Answer(NamedTuple):
    status: int
    headers: http.client.HTTPMessage
    body: bytes

    @property
    def error(self) -> tuple[int, str]:
        """The status, and the code in a body of the specification's form."""
        (error,) = json.loads(self.body)["errors"]
        return self.status, error["code"]


def request(node: Machine, path: str, method: str = "GET", **headers: str) -> Answer:
    with contextlib.closing(http.client.HTTPConnection(node.at, timeout=PATIENCE_S)) as connection:
        connection.request(method, path, headers=ACCEPT | headers)
        answer = connection.getresponse()
        return Answer(answer.status, answer.headers, answer.read())


def statuses(node: Machine, app: App, login: Login | None = None) -> set[int]:
    """Of HEAD and GET for all parts of an image."""
    headers = login.header if login else {}
    return {
        request(node, path, method, **headers).status
        for path in app.paths
        for method in ("HEAD", "GET")
    }


def pull(
    client: Runtime, node: Machine, app: App, login: Login | None = None, *, pinned: bool = False
) -> None:
    """With this node as its mirror, the client gets the image. PullFailed."""
    client.use(app.registry, node.at)
    held = client.pull(app.pinned if pinned else app.name, login)
    assert held - {app.manifest.digest} == app.digests - {app.manifest.digest}
    assert app.manifest.native.digest in held


class Site(NamedTuple):
    """A registry behind its front, and a fleet. Tests that share it have images of their own."""

    registry: Registry
    front: Front
    fleet: Fleet
    numbers: Iterator[int]

    @property
    def flags(self) -> tuple[str, ...]:
        upstreams = ("--mirror-upstream", self.front.url, "--mirror-upstream", STORAGE_HOST)
        return ("--mirror", "oci", *upstreams)

    @property
    def nodes(self) -> list[Machine]:
        return [one for name, one in self.fleet.machines.items() if name != "tracker"]

    def node(self, name: str, *flags: str, **options: Any) -> Machine:
        """Start a mirror. It joins by the first process of the fleet."""
        first = [one.at for one in self.fleet.machines.values()][:1]
        return self.fleet.member(name, *self.flags, *flags, by=first, **options)

    def layer(self, size_bytes: int = LAYER_BYTES) -> Layer:
        """One that no image has yet."""
        return layer(next(self.numbers), size_bytes)

    def app(self, manifest: Manifest | None = None, *, only: Sequence[Login] = ()) -> App:
        """Push an image to a new repository, which is private with `only`."""
        manifest = manifest or image(self.layer(), self.layer(1000))
        app = App(self.front.at, f"org/app-{next(self.numbers)}", manifest)
        if only:
            self.front.private[app.repository] = set(only)
        return self.push(app)

    def push(self, app: App) -> App:
        self.registry.push(f"{app.repository}:{app.tag}", app.manifest)
        return app

    def bypasses(self) -> list[str]:
        """What clients have requested from the registry themselves. They do so without a word."""
        return [one.path for one in self.front.requests if not one.is_from_strew]


@contextlib.contextmanager
def site_in(folder: Path, auth: str = "Bearer") -> Iterator[Site]:
    """Its fleet is empty at first."""
    with (
        Registry(folder / "registry") as registry,
        Front(registry, auth=auth) as front,
        Fleet(_made(folder / "fleet"), empty=True) as fleet,
    ):
        yield Site(registry, front, fleet, itertools.count(1))


def _made(folder: Path) -> Path:
    folder.mkdir()
    return folder


@pytest.fixture(
    params=[
        Skopeo,
        Cri,
        *(pytest.param(kind, marks=pytest.mark.slow) for kind in (Podman, Containerd)),
    ]
)
def client(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Runtime]:
    """Each client in turn. podman pulls with the library of skopeo, ctr with that of CRI."""
    with request.param(tmp_path / "client") as runtime:
        yield runtime
