"""Private images reach only those who may read them, also where the fleet holds them."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from strew.content.image import as_path
from tests.mirrors.pulls import App, Site, pull, request, site_in, statuses
from tests.mirrors.pulls import client as client
from tests.mirrors.registry import (
    LOGINS,
    NODE,
    POD,
    STRANGER,
    Login,
    Registry,
    docker_config,
    image,
)
from tests.mirrors.runtime_clients import Containerd, Cri, PullFailed, Runtime, Skopeo
from tests.support.machines import Machine

pytestmark = [pytest.mark.slow, pytest.mark.system]

WRONG = Login(POD.user, "guessed")


@pytest.fixture(scope="module", params=["Bearer", pytest.param("Basic", marks=pytest.mark.slow)])
def shared(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Site]:
    """Nodes of each mode, all with the login NODE, and one in mode `own` with another login."""
    folder = tmp_path_factory.mktemp("private")
    with site_in(folder, request.param) as site:

        def start(name: str, login: Login) -> None:
            logins = docker_config(folder / login.user, {site.front.at: login})
            site.fleet.env["DOCKER_CONFIG"] = str(logins)
            site.node(name, "--oci-private", name.partition("-")[0], "--log-level", "debug")

        site.fleet.env.pop("REGISTRY_AUTH_FILE", None)
        site.fleet.tracker("tracker", "--log-level", "debug")
        for name in ("skip", "own", "own-2", "challenge", "challenge-2"):
            start(name, NODE)
        start("own-stranger", STRANGER)
        yield site


@pytest.fixture
def site(shared: Site) -> Site:
    shared.front.reset()
    return shared


@pytest.fixture
def nodes(site: Site) -> dict[str, Machine]:
    return site.fleet.machines


def users(site: Site) -> set[str]:
    """In whose name nodes have asked the registry."""
    return {one.user for one in site.front.requests if one.is_from_strew} - {""}


def held(site: Site) -> App:
    """A private image that nodes have read with their own login, and with a program's."""
    app, nodes = site.app(only=[NODE, POD]), site.fleet.machines
    assert statuses(nodes["own"], app) == statuses(nodes["challenge"], app, POD) == {200}
    site.front.reset()
    return app


def outsiders(site: Site) -> Iterator[tuple[Machine, Login | None]]:
    """Callers without the right to the image of `held`, each with the node that it asks."""
    nodes = site.fleet.machines
    for login in (None, STRANGER, WRONG):
        for name in ("skip", "challenge", "challenge-2", "own-stranger"):
            yield nodes[name], login


def test_with_skip_the_runtime_gets_a_private_image_itself(
    site: Site, nodes: dict[str, Machine], client: Runtime
) -> None:
    app = site.app(only=[NODE, POD])
    pull(client, nodes["skip"], app, POD)
    assert statuses(nodes["skip"], app, POD) == {404}
    assert not users(site)


def test_with_own_programs_get_what_the_nodes_may_read(
    site: Site, nodes: dict[str, Machine], client: Runtime
) -> None:
    app = site.app(only=[NODE])
    for name in ("own", "own-2"):
        pull(client, nodes[name], app)
    assert site.front.sent == app.manifest.sizes
    assert users(site) == {NODE.user}
    assert not site.bypasses()


@pytest.mark.guard("security hole")
def test_with_own_the_login_of_a_program_is_not_used(site: Site, nodes: dict[str, Machine]) -> None:
    assert statuses(nodes["own"], site.app(only=[POD]), POD) == {404}
    assert users(site) == {NODE.user}


@pytest.mark.parametrize("kind", [Cri, pytest.param(Containerd, marks=pytest.mark.slow)])
def test_with_challenge_containerd_shows_the_pull_secret(
    site: Site, nodes: dict[str, Machine], tmp_path: Path, kind: type[Containerd]
) -> None:
    app = site.app(only=[POD])
    with kind(tmp_path) as containerd:
        for name in ("challenge", "challenge-2"):
            pull(containerd, nodes[name], app, POD)
        assert site.front.sent == app.manifest.sizes
        assert users(site) == {POD.user}
        assert not site.bypasses()
        for login in (None, STRANGER, WRONG):
            with pytest.raises(PullFailed):
                pull(containerd, nodes["challenge"], app, login)
            assert not containerd.held()


def test_with_challenge_every_client_gets_what_it_may_read(
    site: Site, nodes: dict[str, Machine], client: Runtime
) -> None:
    """podman and skopeo show a mirror no login, and go to the registry for private images."""
    public = site.app()
    pull(client, nodes["challenge"], public)
    pull(client, nodes["challenge-2"], public, WRONG)
    pull(client, nodes["skip"], public, POD)
    assert site.front.sent == public.manifest.sizes
    assert not site.bypasses()
    pull(client, nodes["challenge"], site.app(only=[POD]), POD)


def test_with_challenge_skopeo_shows_a_login_to_a_node_that_is_named(
    site: Site, nodes: dict[str, Machine], tmp_path: Path
) -> None:
    app = site.app(only=[POD])
    name = f"{nodes['challenge'].at}/{as_path(app.registry)}/{app.repository}:1"
    assert Skopeo(tmp_path).pull(name, POD, "--src-tls-verify=false") == app.digests


@pytest.mark.guard("security hole")
def test_with_challenge_the_login_of_the_node_is_not_used(
    site: Site, nodes: dict[str, Machine]
) -> None:
    app = site.app(only=[NODE])
    for login in (None, POD, Login(NODE.user, "guessed")):
        assert statuses(nodes["challenge"], app, login) == {401}
    assert request(nodes["challenge"], app.paths[0]).headers["WWW-Authenticate"].startswith("Basic")
    assert users(site) == {POD.user}


@pytest.mark.guard("security hole")
def test_what_is_held_is_refused_to_callers_without_the_right(site: Site) -> None:
    app = held(site)
    for node, login in outsiders(site):
        assert statuses(node, app, login) <= {401, 404}, (node.name, login)
        tags = request(node, app.path("tags/list"), **(login.header if login else {}))
        assert tags.status in (401, 404)


def test_what_is_held_is_refused_too_while_the_registry_is_away(site: Site) -> None:
    app, unseen = held(site), held(site)
    for node, login in outsiders(site):
        request(node, app.paths[0], **(login.header if login else {}))
    assert request(site.fleet.machines["own-2"], app.paths[0]).status == 200
    with site.front.away():
        for node, login in outsiders(site):
            for each in (app, unseen):
                assert statuses(node, each, login) <= {401, 404, 503}, (node.name, login)
        assert statuses(site.fleet.machines["own-2"], app) == {200}


@pytest.mark.guard("security hole")
def test_a_private_digest_is_not_found_through_another_repository(site: Site) -> None:
    private = held(site)
    for other in (site.app(), site.app(only=[STRANGER])):
        disguised = private._replace(repository=other.repository, tag=private.manifest.digest)
        for node, login in outsiders(site):
            assert statuses(node, disguised, login) <= {401, 404}, (node.name, login)


@pytest.mark.guard("security hole")
@pytest.mark.parametrize("only", [(), (STRANGER,)], ids=["public", "private"])
def test_a_manifest_that_names_a_private_layer_does_not_get_it(
    site: Site, only: tuple[Login, ...]
) -> None:
    """Some registries accept manifests without their layers."""
    secret = held(site).layer
    lying = site.app(image(secret), only=only)
    site.registry.delete(lying.repository, secret)
    for node, login in outsiders(site):
        headers = login.header if login else {}
        status = request(node, lying.paths[0], **headers).status
        assert status == 200 or only
        for path in (lying.paths[-1], f"/v2/{lying.registry}/{lying.paths[-1][4:].split('?')[0]}"):
            assert request(node, path, **headers).status in (401, 404, 503), (node.name, login)


def test_a_node_logs_in_to_a_registry_with_htpasswd(tmp_path: Path) -> None:
    with site_in(tmp_path) as site, Registry(tmp_path / "closed", has_login=True) as registry:
        app = App(registry.at, "app", registry.push("app:1", image(site.layer())))
        docker_config(tmp_path / "logins", {registry.at: NODE})
        site.fleet.env.pop("REGISTRY_AUTH_FILE", None)
        site.fleet.env["DOCKER_CONFIG"] = str(tmp_path / "logins")
        node = site.node("node", "--mirror-upstream", registry.url, "--oci-private", "own")
        pull(Skopeo(tmp_path / "skopeo"), node, app)


@pytest.mark.guard("Secrets stay private")
def test_no_secret_is_logged_shown_or_saved(site: Site, nodes: dict[str, Machine]) -> None:
    """Neither after pulls that work, nor after those that fail."""
    held(site)
    site.front.is_redirecting = True
    app = site.app(only=[NODE, POD])
    site.front.cuts[app.layer.digest] = [100_000]
    assert statuses(nodes["own"], app) == statuses(nodes["challenge"], app, POD) == {200}
    assert statuses(nodes["challenge"], app, WRONG) == {401}
    with site.front.away():
        assert statuses(nodes["challenge-2"], app, STRANGER) <= {401, 503}
    logins = [text for login in (*LOGINS, WRONG) for text in (login.password, login.encoded)]
    secrets = [text.encode() for text in (*logins, "token-of-", "storage-signature")]
    places = {"status": site.fleet.call("status", "--at", nodes["tracker"].at).out.encode()}
    for name, node in nodes.items():
        places[f"log of {name}"] = (node.running.errors + json.dumps(node.running.events)).encode()
        for path in ("/metrics", "/api/v1/node", "/api/v1/transfers", "/api/v1/artifacts"):
            places[f"{path} of {name}"] = node.api.bytes(path)
        places |= dict(_files(node.data))
    assert app.repository.encode() in places["status"]
    assert not [(name, text) for name, data in places.items() for text in secrets if text in data]


def _files(folder: Path) -> Iterator[tuple[str, bytes]]:
    for path in folder.rglob("*"):
        try:
            yield str(path), path.read_bytes()
        except OSError:  # a folder, or a file that the node has renamed meanwhile
            continue
