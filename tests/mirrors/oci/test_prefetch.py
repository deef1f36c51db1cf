"""`strew push oci://...` has mirrors fetch an image before anybody pulls it."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest

import strew
from strew.client.connection import connected
from strew.client.push import images
from strew.client.remote_sources import Import
from strew.content.reference import parse_name
from strew.errors import DeniedError
from strew.library.options import settings_of
from tests.agent.gossiping_fleet import matching
from tests.mirrors.pulls import request
from tests.mirrors.registry import NODE, Front, Registry, docker_config, image, index, layer
from tests.mirrors.runtime_clients import Skopeo
from tests.support.machines import Fleet, Machine
from tests.support.processes import until
from tests.support.strict import Strict

pytestmark = [pytest.mark.slow, pytest.mark.system]


class Site:
    """A registry, and a fleet that may read from it."""

    def __init__(self, fleet: Fleet, registry: Registry, front: Front) -> None:
        self.fleet, self.registry, self.front = fleet, registry, front
        self.upstream = ("--mirror-upstream", front.url)
        self.at = ""
        """Where commands go and nodes join."""

    def serve(self, *flags: str) -> Machine:
        tracker = self.fleet.tracker("serve", *self.upstream, *flags)
        self.at = tracker.at
        return tracker

    def mirror(self, name: str, *flags: str, follow: str = "") -> Machine:
        by = [self.at] if self.at else []
        node = self.fleet.member(
            name, "--mirror", "oci", *self.upstream, *flags, by=by, follow=follow
        )
        self.at = self.at or node.at
        return node

    def address(self, name: str) -> str:
        return f"oci://{self.front.at}/{name}"

    def call(self, *words: str, code: int = 0) -> dict[str, Any]:
        done = self.fleet.call(*words, "--at", self.at)
        assert done.code == code, done.err
        return next(event for event in done.events if event["type"] in ("result", "error"))

    def push(self, name: str, *words: str, code: int = 0) -> dict[str, Any]:
        return self.call("push", self.address(name), *words, "--deadline", "60s", code=code)

    def states(self, name: str) -> dict[int, str]:
        """By the ports of the machines that count."""
        nodes = self.call("status", self.address(name))["nodes"]
        return {node["port"]: node["state"] for node in nodes}

    def names(self, part: str) -> list[str]:
        names = (name["reference"] for name in self.call("ls")["names"])
        return [name for name in names if part in name]

    def pull(self, node: Machine, name: str) -> set[str]:
        with Skopeo(self.fleet.folder / "skopeo") as skopeo:
            skopeo.use(self.front.at, node.at)
            return skopeo.pull(f"{self.front.at}/{name}")


def open_site(folder: Path) -> Iterator[Site]:
    with (
        Registry(folder / "registry") as registry,
        Front(registry, auth="Bearer") as front,
        Fleet(folder, empty=True) as fleet,
    ):
        yield Site(fleet, registry, front)


@pytest.fixture
def empty(tmp_path: Path) -> Iterator[Site]:
    yield from open_site(tmp_path)


@pytest.fixture(scope="module")
def running(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    """Three mirrors, and a node that is none."""
    for site in open_site(tmp_path_factory.mktemp("prefetch")):
        site.serve()
        site.mirror("canary", "--zone", "eu", "--label", "wave=canary", follow="*")
        site.mirror("eu", "--zone", "eu")
        site.mirror("us", "--zone", "US/East", "--layout", "releases", follow="*")
        site.fleet.member("plain", by=[site.at], follow="*")
        site.fleet.all_know()
        site.fleet.env["STREW_ZONE"] = "eu"  # that of the publisher limits nothing
        yield site


@pytest.fixture
def site(running: Site) -> Site:
    running.front.reset()
    return running


def lacks(node: Machine, artifact: str) -> bool:
    return artifact not in node.node()["swarms"]


def reasons_in(result: dict[str, Any]) -> dict[int, str]:
    return {
        int(node["address"].rpartition(":")[2]): f"{node['why']} ({node['remedy']})"
        for node in result["missing"]
    }


def test_all_mirrors_fetch_their_platform_once_and_nothing_is_installed(site: Site) -> None:
    other = image(layer(2), architecture="s390x")
    app = site.registry.push("app:1", index(other, image(layer(1), layer(3, 1000))))
    result = site.push("app:1", "--wait")
    size_bytes = sum(app.sizes.values())
    assert (result["nodes_done"], result["nodes_expected"]) == (3, 3)
    assert (result["digest"], result["size_bytes"]) == (app.digest, size_bytes)
    assert result["seconds_last"] > 0
    status = site.call("status", result["reference"])
    assert (status["done"], status["total"], status["size_bytes"]) == (3, 3, size_bytes)
    assert site.call("show", site.address("app:1"))["size_bytes"] == size_bytes
    assert "container runtime" in site.call("get", site.address("app:1"), code=2)["hint"]
    for name in ("canary", "eu", "us"):
        assert site.pull(site.fleet.machines[name], "app:1") >= set(app.sizes)
    assert site.front.sent == app.sizes
    nodes = [site.fleet.machines[name] for name in ("canary", "eu", "us", "plain")]
    assert not [path for node in nodes for path in node.into.glob("*")]
    assert not [
        event for node in nodes for event in node.running.events if event["type"] == "transfer"
    ]


def test_a_moved_tag_brings_only_new_layers_and_is_known_while_the_registry_is_away(
    site: Site,
) -> None:
    first = site.registry.push("moved:latest", image(layer(10, 1000)))
    replaced = site.push("moved", "--wait")["artifact"]
    second = site.registry.push("moved:latest", image(layer(10, 1000), layer(11, 1000)))
    assert site.push("moved", "--wait")["digest"] == second.digest
    assert site.front.sent == first.sizes | second.sizes
    with site.front.away():
        assert site.pull(site.fleet.machines["eu"], "moved") >= set(second.sizes)
    assert len(site.names("/moved:")) == 1
    for node in site.fleet.machines.values():
        until(partial(lacks, node, replaced), "the file of the first push to be deleted")


@pytest.mark.parametrize(
    ("seed", "flags", "meant"),
    [
        (20, ("--zone", "EU"), {"canary", "eu"}),
        pytest.param(21, ("--zone", "US/East"), {"us"}, marks=pytest.mark.slow),
        (22, ("--wave", "canary"), {"canary"}),
        (23, ("--zone", "US/East", "--wave", "canary"), set()),
    ],
)
def test_zone_and_wave_limit_it(
    site: Site, seed: int, flags: tuple[str, ...], meant: set[str]
) -> None:
    app = site.registry.push(f"limited{seed}:1", image(layer(seed, 1000)))
    if not meant:
        site.push(f"limited{seed}:1", *flags, "--wait", code=8)
        flags += ("--expect", "0")
    result = site.push(f"limited{seed}:1", *flags, "--wait")
    assert result["nodes_done"] == result["nodes_expected"] == len(meant)
    ports = {site.fleet.machines[name].port for name in meant}
    assert site.states(f"limited{seed}:1") == dict.fromkeys(ports, "seeding")
    content = app.blobs[1].data
    holders = {
        name
        for name, node in site.fleet.machines.items()
        if any(path.is_file() and path.read_bytes() == content for path in node.data.rglob("*"))
    }
    assert holders == meant


def test_the_python_api_pushes_to_a_share_of_a_zone(site: Site) -> None:
    app = site.registry.push("share:1", image(layer(24, 1000)))
    address, key = site.address(f"share@{app.digest}"), site.fleet.key
    pushed = strew.push(address, zone="eu", wave="50%", wait=True, at=site.at, fleet_key=key)
    assert (pushed.digest, pushed.nodes_done, pushed.nodes_expected) == (app.digest, 1, 1)
    assert strew.status(address, at=site.at, fleet_key=key).done == 1


def test_a_given_name_shows_and_withdraws_it(site: Site) -> None:
    site.registry.push("named:1", image(layer(30, 1000)))
    result = site.push("named:1", "given:1", "--wait")
    assert (result["reference"], result["nodes_done"], result["nodes_expected"]) == (
        "given:1",
        3,
        3,
    )
    status = site.call("status", "given:1")
    assert (status["done"], status["total"]) == (3, 3)
    assert not list(site.fleet.machines["plain"].into.glob("*"))
    assert "container image" in site.call("get", "given:1", code=2)["message"]
    site.call("rm", "given:1")
    assert not site.names("given") + site.names("/named:")


def test_it_is_not_done_before_the_last_layer_and_rm_withdraws_it(site: Site) -> None:
    app = site.registry.push("slow:1", image(layer(40), layer(41)))
    going_on = threading.Event()
    site.front.pauses[app.blobs[2].digest] = (1000, going_on)
    try:
        site.push("slow:1")

        def is_half_way() -> bool:
            status = site.call("status", site.address("slow:1"))
            assert status["done"] == 0
            return all(
                node["have_chunks"] / status["chunk_count"] > 0.4 for node in status["nodes"]
            )

        until(is_half_way, "the first layer to be reported")
        assert set(site.states("slow:1").values()) == {"fetching"}
        site.call("rm", site.address("slow:1"))
        reports = site.fleet.machines["eu"].node
        until(lambda: "fetching" not in str(reports()["inactive"]), "the end of the download")
    finally:
        going_on.set()
    assert site.call("status", site.address("slow:1"), code=3)["code"] == "not-found"


def test_a_push_withdraws_old_tags(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    def tags_after(tag: int) -> str:
        site.registry.push(f"many:{tag}", image(layer(50, 1000)))
        site.push(f"many:{tag}")
        return "".join(name.rpartition(":")[2] for name in site.names("/many:"))

    assert [tags_after(tag) for tag in range(4)][-1] == "0123"
    monkeypatch.setattr(images, "TAG_KEPT_S", 0.0)
    assert tags_after(4) == "234"


@pytest.mark.guard("false success")
@pytest.mark.parametrize("is_index", [False, pytest.param(True, marks=pytest.mark.slow)])
def test_another_platform_is_the_reason_of_a_failure(site: Site, is_index: bool) -> None:
    other = image(layer(60), architecture="s390x")
    site.registry.push("other:1", index(other) if is_index else other)
    reasons = reasons_in(site.push("other:1", "--zone", "eu", "--wait", code=8))
    assert len(reasons) == 2
    assert all("not built for" in why and "linux/s390x" in why for why in reasons.values())
    assert other.blobs[1].digest not in site.front.sent


def test_wrong_requests_fail_at_once_and_publish_nothing(site: Site) -> None:
    site.registry.push("wrong/secret:1", image(layer(70, 1000)))
    site.front.private["wrong/secret"] = {NODE}
    assert site.push("wrong/none:1", code=3)["code"] == "not-found"
    assert "private" in site.push("wrong/secret:1", code=6)["message"]
    assert "--mirror-upstream" in site.call("push", "oci://127.0.0.1:1/wrong", code=6)["hint"]
    site.push("wrong/Upper:1", code=2)
    site.push("wrong/secret:1", "--stage", code=2)
    site.push("wrong/secret:1", "wrong:current", code=2)
    site.push("wrong/secret:1", "--zone", "nowhere", "--wave", "10%", code=2)
    site.call("push", __file__, "wrong:1", "--zone", "eu", code=2)
    site.call("push", __file__, "strew.image/wrong:1", code=2)
    assert not site.names("wrong")


@pytest.mark.guard("security hole")
def test_a_token_publishes_images_within_its_scope(site: Site, tmp_path: Path) -> None:
    site.registry.push("token:1", image(layer(75, 1000)))
    for scope, code in (("app:*", 6), ("*", 0)):
        made = site.call("token", "new", "--role", "publish", "--scope", scope)
        (tmp_path / "token").write_text(made["token"])
        site.push("token:1", "--token", str(tmp_path / "token"), code=code)


@pytest.mark.guard("security hole")
def test_a_name_brings_only_the_image_that_it_names(site: Site) -> None:
    """Else a token or a key for one repository would have machines fetch any other."""
    app = site.registry.push("theirs:1", image(layer(76, 1000)))
    artifact = site.push("theirs:1", "--zone", "nowhere")["artifact"]
    name = parse_name("strew.image/a.example/ours:1")

    async def misname() -> None:
        settings = settings_of({"at": site.at, "fleet_key": site.fleet.key})
        async with connected(settings) as tracker:
            with pytest.raises(DeniedError, match="not a name of"):
                await Import(tracker, site.address("theirs:1"), name=name).finish()
            await tracker.publish(name, artifact, 0.0)

    asyncio.run(misname())
    until(lambda: site.call("status", str(name))["failed"] == 3, "all machines to refuse")
    assert not site.front.sent.keys() & app.sizes.keys()


def test_a_node_with_a_wrong_password_hinders_no_other(empty: Site) -> None:
    app, nodes = empty.registry.push("secret:1", image(layer(77, 1000))), []
    empty.front.private["secret"] = {NODE}
    for login in (NODE._replace(password="expired"), NODE):
        config = docker_config(empty.fleet.folder / login.password, {empty.front.at: login})
        empty.fleet.env["DOCKER_CONFIG"] = str(config)
        nodes.append(empty.mirror(login.password, "--oci-private", "own"))
    path = f"/v2/secret/manifests/{app.digest}?ns={empty.front.at}"
    assert [request(node, path).status for node in nodes] == [404, 200]


def test_each_failure_has_its_reason(empty: Site) -> None:
    app = empty.registry.push("secret:1", image(layer(80)))
    empty.front.private["secret"] = {NODE}
    config = docker_config(empty.fleet.folder / "docker", {empty.front.at: NODE})
    empty.fleet.env["DOCKER_CONFIG"] = str(config)
    tracker = empty.serve("--mirror", "oci", "--oci-private", "own")
    public = empty.mirror("public")
    small = empty.mirror("small", "--oci-private", "own", "--mirror-keep", "1M")
    unlisted = empty.fleet.member("unlisted", "--mirror", "oci", by=[empty.at])
    empty.fleet.all_know()
    result = empty.push("secret:1", "--wait", code=8)
    reasons = reasons_in(result)
    assert "--oci-private own" in reasons.pop(public.port)
    assert "no disk space" in reasons.pop(small.port)
    assert f"--mirror-upstream {empty.front.at}" in reasons.pop(unlisted.port)
    assert (reasons, result["nodes_done"]) == ({}, 1)
    assert empty.states("secret:1")[tracker.port] == "seeding"
    assert empty.front.sent == app.sizes


def test_late_machines_get_it_and_deleted_layers_do_not_come_back(empty: Site) -> None:
    first = empty.registry.push("first:1", image(layer(90)))
    second = empty.registry.push("second:1", image(layer(91)))
    empty.serve()
    empty.push("first:1")
    late = empty.mirror("late", "--mirror-keep", "2MB")
    until(lambda: empty.states("first:1") == {late.port: "seeding"}, "the first image")
    empty.push("second:1", "--wait")
    assert late.running.stop() == 0
    late.start()
    until(lambda: empty.states("second:1") == {late.port: "seeding"}, "the second image")
    until(lambda: empty.states("first:1") == {late.port: "failed"}, "the first to be deleted")
    assert "deleted" in empty.call("status", empty.address("first:1"))["nodes"][0]["why"]
    assert empty.front.sent == first.sizes | second.sizes
    (report,) = (node for node in empty.call("status")["nodes"] if node["port"] == late.port)
    assert (report["complete"], report.get("trouble", "")) == (1, "")
    assert empty.push("first:1", "--wait")["nodes_done"] == 1
    assert empty.front.sent[first.blobs[1].digest] == 2 * len(first.blobs[1].data)


def test_without_a_tracker_a_machine_needs_nobody_afterwards(empty: Site) -> None:
    app = empty.registry.push("app:1", image(layer(100)))
    first, second = empty.mirror("first"), empty.mirror("second")
    small = empty.mirror("small", "--mirror-keep", "1M")
    empty.fleet.all_know()
    result = empty.push("app:1", "--wait", code=8)
    assert (result["nodes_done"], result["size_bytes"]) == (2, sum(app.sizes.values()))
    assert "no disk space" in reasons_in(result)[small.port]
    assert {node["port"]: node["complete"] for node in empty.call("status")["nodes"]} == {
        first.port: 1,
        second.port: 1,
        small.port: 0,
    }
    with empty.front.away():
        late = empty.mirror("late")
        until(lambda: empty.states("app:1").get(late.port) == "seeding", "the late machine")
        assert [node.running.stop() for node in (first, second, small)] == [0, 0, 0]
        assert empty.pull(late, "app:1") >= set(app.sizes)
    assert empty.front.sent == app.sizes


def test_a_machine_that_does_not_trust_the_publisher_fetches_nothing(empty: Site) -> None:
    empty.registry.push("app:1", image(layer(110, 1000)))
    empty.serve()
    key = empty.fleet.call("key", "new", str(empty.fleet.folder / "other.key")).final["key"]
    node = empty.mirror("wary", "--trust", key)
    empty.fleet.all_know()
    assert "not signed by a key" in reasons_in(empty.push("app:1", "--wait", code=8))[node.port]
    assert not empty.front.sent


@pytest.mark.parametrize("victim", ["reader", "tracker"])
def test_a_prefetch_outlasts_a_killed_process(empty: Site, victim: str) -> None:
    app = empty.registry.push("app:1", image(layer(130, 4_000_000)))
    digest, going_on = app.blobs[1].digest, threading.Event()
    empty.front.pauses[digest] = (2_000_000, going_on)
    tracker, reader = empty.serve(), empty.mirror("reader")
    empty.push("app:1")
    until(lambda: empty.front.sent[digest] >= 2_000_000, "half of the layer")
    other = empty.mirror("other")
    until(lambda: matching(other.data, "**/*.part"), "the other node to begin")
    process = reader if victim == "reader" else tracker
    process.kill()
    process.start()
    going_on.set()
    done = {reader.port: "seeding", other.port: "seeding"}
    until(lambda: empty.states("app:1") == done, "both machines", 60)


def test_with_hand_made_certificates_a_token_is_limited_to_its_repository(tmp_path: Path) -> None:
    (tmp_path / "fleet").mkdir()
    with Registry(tmp_path / "registry") as registry, Front(registry, auth="Bearer") as front:
        app = registry.push("ours:1", image(layer(140)))
        registry.push("theirs:1", app)
        upstream = ("--mirror-upstream", front.url)
        with Strict(tmp_path / "fleet", *upstream) as fleet:
            del fleet.env["STREW_TOKEN"]
            words = ("token", "new", "--role", "publish", "--scope", "strew.image*/ours:*")
            limited = {"STREW_TOKEN": fleet.result(*words)["token"]}
            for name in ("one", "two"):
                fleet.machine(name, "--mirror", "oci", *upstream)
            fleet.knows("one", "two")
            fleet.env |= limited
            pushed = fleet.result("push", f"oci://{front.at}/ours:1", "--wait", "--deadline", "60s")
            assert pushed["nodes_done"] == 2
            assert fleet.call_as("push", f"oci://{front.at}/theirs:1", env=fleet.env).code == 6
    assert front.sent == app.sizes
