"""Real clients pull public images through real nodes; the registry's front counts what it sends."""

from __future__ import annotations

import hashlib
import json
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from strew.content.image import as_path
from tests.mirrors.pulls import App, Site, pull, request, site_in, statuses
from tests.mirrors.pulls import client as client
from tests.mirrors.registry import (
    DOCKER,
    OCI,
    Blob,
    Front,
    Manifest,
    Registry,
    digest_of,
    image,
    index,
)
from tests.mirrors.runtime_clients import Containerd, Cri, Podman, Runtime, Skopeo
from tests.security.certificates.issued import Issuer
from tests.support.machines import Machine
from tests.support.processes import until

pytestmark = pytest.mark.system

UNKNOWN = digest_of(b"unknown")


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    """Five nodes without a tracker. Tags are remembered for longer than a test takes."""
    with site_in(tmp_path_factory.mktemp("oci")) as site:
        for number in range(5):
            site.node(f"node-{number}", "--oci-tag-ttl", "1h")
        site.fleet.all_know()
        yield site


@pytest.fixture
def site(shared: Site) -> Site:
    shared.front.reset()
    return shared


@pytest.fixture
def skopeo(tmp_path: Path) -> Skopeo:
    return Skopeo(tmp_path / "skopeo")


def pull_at_once(nodes: list[Machine], app: App, folder: Path) -> None:
    clients = [Skopeo(folder / node.name) for node in nodes]
    with ThreadPoolExecutor(len(nodes)) as pool:
        list(pool.map(lambda client, node: pull(client, node, app), clients, nodes))


@pytest.mark.slow
def test_skopeo_copies_from_a_node_what_skopeo_has_pushed(site: Site, skopeo: Skopeo) -> None:
    built, node = site.app(), site.nodes[0]
    ends = (f"docker://{site.registry.at}/{name}" for name in (f"{built.repository}:1", "img:tag"))
    skopeo.run("copy", "--src-tls-verify=false", "--dest-tls-verify=false", *ends)
    for registry in (as_path(site.front.at), site.front.host):
        name = f"{node.at}/{registry}/img:tag"
        assert skopeo.pull(name, None, "--src-tls-verify=false") == built.digests
    assert request(node, f"/v2/{site.front.at}/img/manifests/tag").body == built.manifest.data
    assert site.front.sent == built.manifest.sizes


@pytest.mark.slow
def test_five_nodes_read_each_blob_once(site: Site, tmp_path: Path) -> None:
    app = site.app(image(site.layer(), site.layer(4_000_000), site.layer(1000)))
    pull_at_once(site.nodes, app, tmp_path)
    assert site.front.sent == app.manifest.sizes
    assert len(site.front.seen("/token")) == len(site.nodes)
    manifests = [one for one in site.front.seen("/manifests/") if "Authorization" in one.headers]
    methods = sorted(one.method for one in manifests)
    assert methods == ["GET", *["HEAD"] * len(site.nodes)], "Docker Hub counts each GET"
    assert not site.bypasses()


@pytest.mark.slow
def test_with_a_tracker_too_and_status_lists_the_image(tmp_path: Path) -> None:
    with site_in(tmp_path) as site:
        tracker = site.fleet.tracker("tracker")
        nodes, app = [site.node(name) for name in ("one", "two", "three")], site.app()
        pull_at_once(nodes, app, tmp_path)
        assert site.front.sent == app.manifest.sizes
        assert len(site.front.seen("/token")) == len(nodes)
        assert not site.bypasses()
        assert f"oci://{app.name}" in site.fleet.call("status", "--at", tracker.at).out


@pytest.mark.slow
@pytest.mark.parametrize(
    "kind", [Skopeo, Podman, Cri, pytest.param(Containerd, marks=pytest.mark.slow)]
)
def test_clients_pull_for_their_platform_by_tag_and_by_digest(
    site: Site, tmp_path: Path, kind: type[Runtime]
) -> None:
    with kind(tmp_path) as runtime:
        for types in (OCI, DOCKER):
            site.front.reset()
            foreign = image(site.layer(1000), types=types, architecture="s390x")
            native = image(site.layer(), site.layer(1000), types=types)
            app = site.app(index(foreign, native, types=types))
            pull(runtime, site.nodes[1], app, pinned=types is DOCKER)
            pull(runtime, site.nodes[2], app, pinned=types is OCI)
            assert site.front.sent == native.sizes
            assert not site.bypasses()


@pytest.mark.slow
def test_of_a_second_version_only_the_new_layer_is_read(site: Site, skopeo: Skopeo) -> None:
    """Also where it is in another repository."""
    base = (site.layer(), site.layer(1000))
    first = site.app(image(*base))
    pull(skopeo, site.nodes[0], first)
    second = site.push(first._replace(tag="2", manifest=image(*base, site.layer())))
    other = site.app(image(*base, site.layer()))
    for app, node in ((second, site.nodes[0]), (second, site.nodes[1]), (other, site.nodes[2])):
        pull(skopeo, node, app)
    assert site.front.sent == first.manifest.sizes | second.manifest.sizes | other.manifest.sizes
    assert not site.bypasses()


@pytest.mark.slow
def test_a_manifest_has_the_bytes_and_the_type_of_the_registry(site: Site) -> None:
    plain = image(site.layer(1000), types=DOCKER)
    untyped = json.loads(image().data)
    del untyped["mediaType"]  # the specification does not demand it
    bare = Manifest(json.dumps(untyped).encode(), OCI.manifest, image().blobs)
    for manifest in (plain, index(plain, types=DOCKER), bare):
        app = site.app(manifest)
        for path, node in zip(app.paths[:2], site.nodes, strict=False):
            for method, body in (("HEAD", b""), ("GET", manifest.data)):
                answer = request(node, path, method)
                assert (answer.status, answer.body) == (200, body)
                assert answer.headers["Content-Type"] == manifest.media_type
                assert answer.headers["Content-Length"] == str(len(manifest.data))
                assert answer.headers["Docker-Content-Digest"] == manifest.digest
                assert answer.headers["ETag"] == f'"{manifest.digest}"'
                assert answer.headers["OCI-Namespace"] == app.registry


@pytest.mark.slow
def test_a_client_that_reads_no_index_gets_an_answer_of_its_own(site: Site) -> None:
    """The registry chooses the image for amd64 then."""
    chosen = image(site.layer(1000), types=DOCKER, architecture="amd64")
    app = site.app(index(chosen, types=DOCKER))
    for node in site.nodes[:2]:
        assert request(node, app.paths[0], Accept=DOCKER.manifest).body == chosen.data
        assert request(node, app.paths[0]).body == app.manifest.data


@pytest.mark.slow
@pytest.mark.parametrize("size_bytes", [0, 1000, 1_500_000])
def test_blobs_have_sizes_and_ranges_and_no_encoding(site: Site, size_bytes: int) -> None:
    """Nobody has asked for their manifest."""
    blob = Blob(site.layer().data[-size_bytes:] if size_bytes else b"")
    app = site.app(image(site.layer(1000)))
    site.registry.upload(app.repository, blob)
    path, encodings = app.path(f"blobs/{blob.digest}"), {"Accept-Encoding": "gzip, zstd"}
    for method, body in (("HEAD", b""), ("GET", blob.data)):
        answer = request(site.nodes[0], path, method, **encodings)
        assert (answer.status, answer.body) == (200, body)
        assert answer.headers["Content-Length"] == str(size_bytes)
        assert answer.headers["Content-Type"] == "application/octet-stream"
        assert answer.headers["Docker-Content-Digest"] == blob.digest
        assert answer.headers["Accept-Ranges"] == "bytes"
        assert "Content-Encoding" not in answer.headers
    if size_bytes:
        for span, part in (("500-599", slice(500, 600)), ("0-", slice(0, None))):
            answer = request(site.nodes[1], path, Range=f"bytes={span}")
            assert (answer.status, answer.body) == (206, blob.data[part])
        assert request(site.nodes[1], path, Range=f"bytes={size_bytes}-").status == 416


def test_what_is_unknown_or_no_pull_is_refused_in_the_form_of_the_specification(site: Site) -> None:
    app, node = site.app(), site.nodes[0]
    root = request(node, "/v2/")
    assert (root.status, json.loads(root.body)) == (200, {})
    assert root.headers["Docker-Distribution-API-Version"] == "registry/2.0"
    for below, error in (
        ("manifests/2", (404, "MANIFEST_UNKNOWN")),
        (f"manifests/{UNKNOWN}", (404, "MANIFEST_UNKNOWN")),
        (f"blobs/{UNKNOWN}", (404, "BLOB_UNKNOWN")),
        ("blobs/sha256:short", (400, "DIGEST_INVALID")),
        ("../../manifests/1", (400, "NAME_INVALID")),
        ("%2e%2e/manifests/1", (400, "NAME_INVALID")),
    ):
        assert request(node, app.path(below)).error == error, below
    site.front.reset()
    for method in ("POST", "PUT", "PATCH", "DELETE"):
        for below in ("manifests/1", "blobs/uploads/"):
            assert request(node, app.path(below), method).error == (405, "UNSUPPORTED")
    assert not site.front.requests


@pytest.mark.slow
def test_a_tag_that_was_unknown_is_found_once_it_is_pushed(site: Site) -> None:
    app = site.app()._replace(tag="2")
    assert request(site.nodes[0], app.paths[0]).status == 404
    site.push(app)
    for node in site.nodes[:2]:
        until(lambda node=node: request(node, app.paths[0]).status == 200, "the new tag", 20.0)


@pytest.mark.slow
def test_tags_are_listed(site: Site, skopeo: Skopeo) -> None:
    app = site.app()
    site.push(app._replace(tag="2"))
    name = f"docker://{site.nodes[0].at}/{as_path(app.registry)}/{app.repository}"
    listed = json.loads(skopeo.run("list-tags", "--tls-verify=false", name))
    assert sorted(listed["Tags"]) == ["1", "2"]


def test_tags_are_listed_in_pages(site: Site) -> None:
    """docker-registry itself ignores `n` and `last`."""
    app = site.app(image(site.layer(1000)))
    for tag in "dbca":
        site.push(app._replace(tag=tag))
    pages, path = [], f"{app.path('tags/list')}&n=2&last=1"
    while path:
        answer = request(site.nodes[0], path)
        pages.append(json.loads(answer.body)["tags"])
        path = answer.headers.get("Link", "").partition(">")[0].removeprefix("<")
    assert pages == [["a", "b"], ["c", "d"]]


@pytest.mark.slow
def test_a_blob_may_have_a_digest_of_sha512(site: Site) -> None:
    class Sha512(Blob):
        @property
        def digest(self) -> str:
            return f"sha512:{hashlib.sha512(self.data).hexdigest()}"

    app, blob = site.app(image(site.layer(1000))), Sha512(site.layer().data)
    site.registry.upload(app.repository, blob)
    for node in site.nodes[:2]:
        answer = request(node, app.path(f"blobs/{blob.digest}"))
        assert (answer.body, answer.headers["Docker-Content-Digest"]) == (blob.data, blob.digest)
    assert site.front.sent == {blob.digest: len(blob.data)}


@pytest.mark.slow
def test_a_moved_tag_is_followed_after_its_time(site: Site, tmp_path: Path) -> None:
    with site_in(tmp_path) as brief:
        nodes = [brief.node(name, "--oci-tag-ttl", "0.2s") for name in ("one", "two")]
        brief.fleet.all_know()
        moves = []
        for each, mirrors in ((site, site.nodes[:2]), (brief, nodes)):
            app = each.app()
            assert [statuses(node, app) for node in mirrors] == [{200}] * 2
            moves.append((app, each.push(app._replace(manifest=image(each.layer(1000))))))
        (kept, _), (old, new) = moves
        for node in nodes:
            until(
                lambda node=node: request(node, new.paths[0]).body == new.manifest.data, "the tag"
            )
            assert request(node, old.paths[1]).body == old.manifest.data
    for node in site.nodes[:2]:
        assert request(node, kept.paths[0]).body == kept.manifest.data


@pytest.mark.slow
@pytest.mark.guard("security hole")
def test_blobs_are_followed_to_another_host_without_the_token(site: Site, skopeo: Skopeo) -> None:
    app, site.front.is_redirecting = site.app(), True
    for node in site.nodes[:2]:
        pull(skopeo, node, app)
    assert site.front.sent == app.manifest.sizes
    assert not site.bypasses()


@pytest.mark.slow
def test_an_expired_token_is_replaced(site: Site, skopeo: Skopeo) -> None:
    app = site.app()
    assert request(site.nodes[0], app.paths[0]).status == 200
    site.front.tokens.clear()
    pull(skopeo, site.nodes[0], app)
    assert site.front.sent == app.manifest.sizes
    assert not site.bypasses()


@pytest.mark.slow
def test_one_client_may_make_more_requests_than_a_stranger(site: Site) -> None:
    """Its Authorization is not tried as a token of strew either."""
    path = site.app().paths[-1]

    def status(_: int) -> int:
        return request(site.nodes[0], path, "HEAD", Authorization="Bearer of-a-registry").status

    with ThreadPoolExecutor(8) as pool:
        assert set(pool.map(status, range(400))) == {200}


def test_a_foreign_host_name_is_refused(site: Site) -> None:
    """A web page could reach the node by DNS rebinding."""
    path = site.app().paths[0]
    assert request(site.nodes[0], path, Host="rebound.example").status in (400, 403, 421)
    assert not site.front.requests


def test_only_listed_registries_are_read(site: Site, client: Runtime) -> None:
    """The runtime goes to the others itself."""
    with Front(site.registry) as unlisted:
        app, node = site.app()._replace(registry=unlisted.at), site.nodes[0]
        answer = request(node, app.paths[0])
        assert answer.error == (404, "NAME_UNKNOWN")
        assert f"--mirror-upstream {unlisted.at}" in answer.body.decode()
        pull(client, node, app)
        assert not [one for one in unlisted.requests if one.is_from_strew]


@pytest.mark.slow
@pytest.mark.guard("security hole")
def test_nothing_is_read_without_the_setting_and_a_registrys_storage_need_not_be_listed(
    tmp_path: Path,
) -> None:
    with site_in(tmp_path) as site:
        app, upstream = site.app(), ("--mirror-upstream", site.front.url)
        off = site.fleet.member("off", "--mirror", "url", *upstream)
        assert statuses(off, app) == {request(off, "/v2/").status} == {404}
        assert not site.front.requests
        node = site.fleet.member("node", "--mirror", "oci", *upstream)
        site.front.is_redirecting = True
        assert request(node, app.paths[0]).status == 200
        assert request(node, app.paths[-1]).status == 200
        assert site.front.sent


@pytest.mark.slow
@pytest.mark.guard("security hole")
def test_the_certificate_of_a_registry_is_verified(tmp_path: Path, skopeo: Skopeo) -> None:
    issuer = Issuer(tmp_path / "ca")
    tls = issuer.files("registry", "127.0.0.1")
    with site_in(tmp_path) as site, Registry(tmp_path / "secured", tls=tls) as registry:
        app = App(registry.at, "app", registry.push("app:1", image(site.layer())))
        flags = ("--mirror", "oci", "--mirror-upstream", registry.at)
        answer = request(site.fleet.member("wary", *flags), app.paths[0])
        assert answer.status == 503
        assert b"SSL_CERT_FILE" in answer.body
        node = site.fleet.member("node", *flags, wrapped=("env", f"SSL_CERT_FILE={issuer.ca}"))
        name = f"{node.at}/{as_path(registry.at)}/app:1"
        assert skopeo.pull(name, None, "--src-tls-verify=false") == app.digests
