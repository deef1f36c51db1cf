"""What the fleet takes for a source's answer: who may speak for it, and for how long."""

from __future__ import annotations

import asyncio
import json
import math
import ssl
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer, TestClient, TestServer
from msgspec import structs
from multidict import CIMultiDict
from prometheus_client import CollectorRegistry

from strew.api.formats.mirror_values import (
    CompleteContent,
    ContentState,
    SourceRecord,
)
from strew.content.image import MANIFEST_TYPES, Descriptor, Image, Repository
from strew.discovery.gossip.protocol import Member, MemberState
from strew.errors import UnavailableError
from strew.mirrors.coordination.leases import ABSENT_S, DEAD_S, Leases
from strew.mirrors.engine.contents import Contents
from strew.mirrors.engine.originals import AtLocation
from strew.mirrors.engine.reports import ContentReports
from strew.mirrors.host import Host, ImagePulls
from strew.mirrors.oci.evidence import Evidence
from strew.mirrors.oci.images import ADMITTED_S, ANONYMOUS, Images, Rights
from strew.mirrors.oci.registry import RegistryHandlers
from strew.mirrors.serving.sending import read_all
from strew.mirrors.sources.http.caching import fresh_for_s
from strew.mirrors.sources.http.upstream import unreadable
from strew.mirrors.sources.http.web import Location, headers_in
from strew.mirrors.sources.reading.retries import SourceRefused
from strew.mirrors.sources.registry.logins import REFRESH_USER, Login
from strew.mirrors.sources.registry.registries import CONTENT_DIGEST
from tests.agent.gossiping_fleet import member, until
from tests.mirrors.coordination.leases import (
    COMPLETE,
    FINAL,
    HELD,
    KEY,
    PROVISIONAL,
    WHOLE,
    Table,
    id_of,
    ports,
)
from tests.mirrors.registry import NODE, Blob, image, index, layer

OLD, NEW = (Descriptor(Blob(text).digest) for text in (b"old", b"new"))
AWAY = SourceRecord("b", status=504)


# --- the table ------------------------------------------------------------------------------------


async def test_a_readers_failure_makes_nothing_up_to_date() -> None:
    table = Table()
    await table.read(1, WHOLE)
    table.now = 61.0
    assert (await table.ask(2, "open")).reads
    await table.ask(2, "leave", is_unanswered=True)
    report = await table.ask(3, "open", may_check=True)
    assert (report.checks, report.reads, report.state) == (True, False, WHOLE)
    assert (await table.ask(3, "open")).reads


async def test_a_source_is_away_for_all_only_after_two_readers_have_failed() -> None:
    table = Table()
    for node in (1, 2):
        assert (await table.ask(node, "open")).reads
        await table.ask(node, "leave", refusal=AWAY, is_unanswered=True)
        assert (await table.ask(node, "open")).refusal == AWAY
    assert (await table.ask(3, "open")).refusal == AWAY


@pytest.mark.parametrize("order", [(1, 2), (2, 1)])
async def test_a_new_table_takes_the_latest_answer(order: tuple[int, int]) -> None:
    table, finals = Table(), {1: PROVISIONAL, 2: FINAL}
    for node in order:
        record = structs.replace(COMPLETE, version=str(node), checked_unix_s=float(node))
        await table.ask(node, "have", held=(CompleteContent(KEY, record, finals[node]),))
    report = await table.ask(3, "follow", verifies=True)
    assert report.state is not None and report.state.final == FINAL
    assert [peer.port for peer in report.peers if peer.complete] == [2]


async def test_no_holder_replaces_a_readers_answer() -> None:
    table = Table()
    state = ContentState(structs.replace(COMPLETE, checked_unix_s=1.0), final=FINAL)
    await table.read(1, state)
    later = structs.replace(COMPLETE, version="b", checked_unix_s=2.0)
    await table.ask(2, "have", held=(CompleteContent(KEY, later, PROVISIONAL),))
    assert (await table.ask(3, "follow")).state == state


async def test_machines_that_have_left_are_not_named() -> None:
    table, states = Table(), {id_of(1): MemberState.LEFT, id_of(2): MemberState.DEAD}
    table.leases = Leases(
        lambda: table.now,
        lambda peer: Member(peer, "10.0.0.1", 1, state=states[peer]) if peer in states else None,
    )
    for node in (1, 2, 3, 4):
        await table.ask(node, "have", held=HELD)
    for table.now, named in ((0.0, {2, 3, 4}), (DEAD_S + 1, {3, 4}), (ABSENT_S + 1, {4})):
        await table.ask(4, "have")
        assert set(ports(await table.ask(9, "follow", verifies=True))) - {9} == named
    await table.ask(2, "have")
    assert 2 in ports(await table.ask(9, "follow", verifies=True)), "only its UDP is blocked"


async def test_machines_that_have_told_the_tracker_are_named_only_after_their_return() -> None:
    table = Table()
    for node in (1, 2):
        await table.ask(node, "have", held=HELD)
    await table.ask(3, "follow", verifies=True)
    for node in (2, 3):
        table.leases.on_departed(id_of(node))
    assert set(ports(await table.ask(9, "follow", verifies=True))) == {1, 9}
    await table.ask(2, "have")
    assert set(ports(await table.ask(9, "follow", verifies=True))) == {1, 2, 9}


async def test_a_new_table_does_not_say_how_often_the_source_was_read() -> None:
    table = Table()
    await table.ask(1, "have", held=HELD)
    assert [download.name for download in table.leases.downloads.summaries()] == [""]


# --- nodes ----------------------------------------------------------------------------------------


class Node:
    """The mirror of one process. All nodes share a table, but cannot send each other a byte."""

    def __init__(self, host: Host, leases: Leases, upstream: str) -> None:
        self.contents = Contents(host, ContentReports(host, leases))
        settings = structs.replace(host.settings, mirror_upstream=(upstream,), oci_tag_ttl_s=0.0)
        self.images = Images(settings, self.contents, lambda _: None)

    async def idle(self) -> None:
        await until(lambda: not self.contents._running)

    async def aclose(self) -> None:
        await self.contents.close()
        await self.images.close()


class Site:
    """Two nodes, and a registry with the image `app:1`. `instead` may answer in its place."""

    def __init__(self) -> None:
        self.index = index(image(layer(1, 100)))
        self.instead: Callable[[web.BaseRequest], Any] = lambda _: None
        self.paths: list[str] = []
        self.nodes: list[Node] = []
        self.repository = Repository("", "app")

    async def answer(self, request: web.BaseRequest) -> web.StreamResponse:
        self.paths.append(request.path)
        other = self.instead(request)
        other = await other if asyncio.iscoroutine(other) else other
        if isinstance(other, web.Response):
            return other
        parts = {part.digest: part for part in (self.index, self.index.native)} | {"1": self.index}
        part = parts.get(request.path.rpartition("/")[2])
        if part is None:
            return web.json_response({}, status=404 if "/manifests/" in request.path else 200)
        headers = {"Content-Type": part.media_type, CONTENT_DIGEST: part.digest}
        return web.Response(body=part.data, headers=headers)

    async def pull(self, reference: str = "1", rights: Rights = ANONYMOUS) -> str:
        """The digest of the manifest that the first node gives."""
        node, wanted = self.nodes[0], Image(self.repository, reference)
        try:
            found = await node.images.find(wanted, "manifests", list({rights: 0, ANONYMOUS: 0}))
            return Blob((await node.images.manifest(found)).body).digest
        finally:
            await node.idle()


@pytest.fixture
async def site(tmp_path: Path) -> AsyncIterator[Site]:
    made, leases = Site(), Leases(asyncio.get_running_loop().time)
    async with AsyncExitStack() as stack:
        server = await stack.enter_async_context(RawTestServer(made.answer))
        made.repository = Repository(f"127.0.0.1:{server.port}", "app")
        for name in "ab":
            host = Host(await stack.enter_async_context(member(tmp_path / name)))
            made.nodes.append(Node(host, leases, f"http://{made.repository.registry}"))
            stack.push_async_callback(made.nodes[-1].aclose)
        yield made


async def test_whatever_answers_in_place_of_the_registry_is_an_outage(site: Site) -> None:
    lists = site.nodes[0].images.lists
    session = site.nodes[0].images.registries.session(site.repository, None)
    for status, text, kind in (
        (200, None, ""),
        (521, "origin is down", "text/html"),
        (404, "404 page not found", "text/plain"),
        (404, '{"message": "no route"}', "application/json"),
        (403, "<html>blocked", "text/html"),
        (200, "<html>back soon", "text/html"),
        (200, "back soon", "text/plain"),
        (503, "", "text/plain"),
    ):
        fields: dict[str, Any] = {"status": status, "text": text, "content_type": kind}
        if text is not None:
            site.instead = partial(lambda fields, _: web.Response(**fields), fields)
        assert await site.pull() == site.index.digest, fields
        tags = await lists.get(session, session.url("tags/list"), outlasts_outage=True)
        assert tags.body == b"{}", fields
    site.instead = lambda _: None
    with pytest.raises(SourceRefused, match="404"):
        await site.pull("missing")


@pytest.mark.parametrize("status", [200, 404])
async def test_a_web_page_in_place_of_a_token_is_an_outage(site: Site, status: int) -> None:
    await site.pull()
    challenge = {"WWW-Authenticate": f'Bearer realm="http://{site.repository.registry}/token"'}
    site.instead = lambda request: (
        web.Response(status=status, text="<html>back soon", content_type="text/html")
        if request.path == "/token"
        else web.Response(status=401, headers=challenge)
    )
    assert await site.pull() == site.index.digest


async def test_one_answer_serves_all_clients_that_accept_its_type(site: Site) -> None:
    await site.pull()
    site.instead = lambda _: web.Response(status=503)
    find = partial(site.nodes[0].images.find, Image(site.repository, "1"), "manifests", [ANONYMOUS])
    assert (await find(site.index.media_type)).descriptor.digest == site.index.digest
    with pytest.raises(UnavailableError):
        await find(next(other for other in MANIFEST_TYPES if other != site.index.media_type))


def test_a_demand_for_a_client_certificate_is_named() -> None:
    alert = ssl.SSLError(1, "[SSL: TLSV13_ALERT_CERTIFICATE_REQUIRED] tlsv13 alert")
    assert "demands a client certificate" in unreadable("a.corp", alert).message


async def test_only_silence_to_two_requests_closes_a_registry(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("strew.mirrors.oci.presence.SLOW_S", 0.0)
    site.instead = lambda request: request.path == "/v2/" or until(lambda: "/v2/" in site.paths)
    assert await site.pull() == site.index.digest
    monkeypatch.setattr("strew.mirrors.oci.presence.SILENT_S", 0.05)
    over = asyncio.Event()
    site.instead = lambda _: over.wait()
    assert await site.pull() == site.index.digest
    over.set()
    with pytest.raises(UnavailableError, match="does not answer"):
        await site.pull("other")
    assert not any(path.endswith("/other") for path in site.paths)


async def test_a_rate_limit_is_waited_for(site: Site) -> None:
    """It comes once for the tag, and once for the manifest."""
    site.instead = lambda request: site.paths.count(request.path) == 1 and web.Response(status=429)
    assert await site.pull() == site.index.digest


# --- the login of a node --------------------------------------------------------------------------


def test_identity_tokens_are_not_one_user() -> None:
    repository = Repository("a.corp", "app")
    one, other = (Rights.of_node(repository, Login(REFRESH_USER, token)) for token in "ab")
    assert one.group != other.group


async def test_a_permission_ends_also_for_what_a_manifest_names_and_an_outage_does_not_renew_it(
    site: Site,
) -> None:
    rights, images = Rights.of_node(site.repository, Login(*NODE)), site.nodes[0].images
    began_s, entry = images._now(), site.index.native.digest
    images._now = lambda: began_s
    await site.pull("1", rights)
    site.instead = lambda _: web.Response(status=401)
    images._now = lambda: began_s + ADMITTED_S - 1
    await site.pull(site.index.digest, rights)
    images._now = lambda: began_s + ADMITTED_S
    with pytest.raises(SourceRefused, match="401"):
        await site.pull(entry, rights)
    site.instead = lambda _: web.Response(status=503)
    with pytest.raises(UnavailableError):
        await site.pull(site.index.digest, rights)


def admit_only(site: Site, login: Login) -> None:
    site.instead = lambda request: (
        request.headers.get("Authorization") != login.header
        and web.Response(status=401, headers={"WWW-Authenticate": "Basic"})
    )


@pytest.mark.parametrize("was_granted", [False, True])
async def test_a_grant_after_a_refusal_holds_in_an_outage(site: Site, was_granted: bool) -> None:
    old, new = Login("user", "old"), Login("user", "new")
    images = site.nodes[0].images
    images._settings = structs.replace(images._settings, oci_tag_ttl_s=60.0)
    if was_granted:
        await site.pull("1", Rights.of_node(site.repository, old))
    admit_only(site, new)
    wanted = Image(site.repository, "1")
    with pytest.raises(SourceRefused, match="401"):
        await images.find(wanted, "manifests", [Rights.of_node(site.repository, old)], fresh_s=0.0)
    rights = Rights.of_node(site.repository, new)
    await site.pull("1", rights)
    site.instead = lambda _: web.Response(status=503)
    found = await images.find(wanted, "manifests", [rights], fresh_s=0.0)
    assert found.descriptor.digest == site.index.digest


@pytest.mark.slow
async def test_a_refusal_names_the_fault_of_the_login_and_a_new_one_applies_at_once(
    site: Site, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    node, registry, file = site.nodes[0], site.repository.registry, tmp_path / "auth.json"
    monkeypatch.setenv("REGISTRY_AUTH_FILE", str(file))
    node.images._settings = structs.replace(node.images._settings, oci_private="own")
    admit_only(site, Login("user", "right"))
    evidence = Evidence(node.images.registries, ImagePulls(CollectorRegistry()), asks_login=False)
    no_sender: Any = None
    handlers = RegistryHandlers(node.images, node.contents, no_sender, evidence, asks_login=False)
    app = web.Application()
    app.router.add_get("/v2/{path:.*}", handlers.answer)
    async with TestClient(TestServer(app)) as client:
        for saved, expected in (
            ({}, "has no login"),
            ({"credHelpers": {registry: "absent"}}, "docker-credential-absent is missing"),
            ({"auths": {registry: {"username": "user", "password": "wrong"}}}, "refused this"),
            ({"auths": {registry: {"username": "user", "password": "right"}}}, "schemaVersion"),
        ):
            file.write_text(json.dumps(saved))
            answer = await client.get("/v2/app/manifests/1", params={"ns": registry})
            assert expected in (await answer.read()).decode()


# --- Cache-Control --------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("headers", "fresh_s"),
    [
        ({}, math.inf),
        ({"Cache-Control": "public, immutable"}, math.inf),
        ({"Cache-Control": 'Max-Age="10"', "Age": "4"}, 6),
        ({"Cache-Control": "max-age=100, s-maxage=5"}, 5),
        ({"Cache-Control": "max-age=soon"}, 0),
        ({"Cache-Control": "max-age=100, no-store"}, 0),
        ({"Pragma": "no-cache"}, 0),
    ],
)
def test_headers_limit_how_long_a_content_is_fresh(headers: dict[str, str], fresh_s: float) -> None:
    assert fresh_for_s(headers) == fresh_s


def test_the_lines_of_a_list_are_joined() -> None:
    headers = CIMultiDict([("Cache-Control", "public"), ("cache-control", "no-cache")])
    headers.extend([("ETag", '"a"'), ("ETag", '"b"')])
    assert fresh_for_s(headers) == 0
    kept = headers_in(headers, ("Cache-Control", "ETag"))
    assert kept == {"Cache-Control": "public, no-cache", "ETag": '"a"'}


async def test_a_program_or_the_source_can_ask_for_a_check(site: Site) -> None:
    node = site.nodes[0]
    session = node.images.registries.session(site.repository, None)

    async def read(name: str, sent: bytes, control: str, fresh_s: float = math.inf) -> bytes:
        site.instead = lambda _: web.Response(body=sent, headers={"Cache-Control": control})
        location = Location(session, session.url(name), name)
        with node.contents.open(AtLocation(location, fresh_s)) as content:
            await content.stored()
            return await read_all(content, 100)

    assert await read("a", b"old", "public") == await read("a", b"new", "public") == b"old"
    assert await read("a", b"new", "public", fresh_s=0.0) == b"new"
    assert await read("b", b"old", "no-cache") == b"old"
    assert await read("b", b"new", "no-cache") == b"new"


async def test_a_confirmation_brings_the_sources_new_cache_control(site: Site) -> None:
    node = site.nodes[0]
    session = node.images.registries.session(site.repository, None)

    async def read(answer: web.Response, fresh_s: float) -> bytes:
        site.instead = lambda _: answer
        location = Location(session, session.url("a"), "a")
        with node.contents.open(AtLocation(location, fresh_s)) as content:
            await content.stored()
            body = await read_all(content, 100)
        await node.idle()
        return body

    await read(web.Response(body=b"old", headers={"ETag": f'"{"1" * 32}"'}), math.inf)
    assert await read(web.Response(status=304, headers={"Cache-Control": "no-cache"}), 0) == b"old"
    assert await read(web.Response(body=b"new", headers={"ETag": '"2"'}), math.inf) == b"new"
