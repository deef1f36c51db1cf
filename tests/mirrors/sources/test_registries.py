"""Which registries are read, and registries that differ from the reference implementation."""

import gzip
import hashlib
import secrets
from contextlib import asynccontextmanager, suppress

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from strew.content.image import Descriptor, Repository
from strew.errors import DeniedError, UnavailableError
from strew.mirrors.sources.http.upstream import Allowed
from strew.mirrors.sources.reading.retries import SourceRefused
from strew.mirrors.sources.registry.logins import REFRESH_USER, Login
from strew.mirrors.sources.registry.registries import ANY_MANIFEST, Registries

BODY = b'{"schemaVersion": 2}'
DIGEST = f"sha256:{hashlib.sha256(BODY).hexdigest()}"
FOUND = Descriptor(DIGEST, len(BODY), "application/x-test")
LISTED = ("http://a.corp:5000", "b.corp", "https://b.corp:5050", "*.c.corp", "http://plain.corp:80")


def content(**headers):
    return web.Response(body=BODY, headers={"Content-Type": FOUND.media_type, **headers})


def challenge(request):
    header = f'Bearer realm="http://{request.host}/token?a=1",service=test'
    return web.Response(status=401, headers={"WWW-Authenticate": header})


@asynccontextmanager
async def session_at(handler, login=None, scheme="http"):
    async with RawTestServer(handler) as server:
        registry = f"127.0.0.1:{server.port}"
        registries = Registries([f"{scheme}://{registry}"])
        try:
            yield registries.session(Repository(registry, "org/app"), login)
        finally:
            await registries.close()


@pytest.fixture
async def registries():
    made = Registries(LISTED)
    yield made
    await made.close()


@pytest.mark.parametrize(
    ("part", "registry"),
    [
        *(("library", None), ("team__1", None), ("quay.io", "quay.io")),
        *(("localhost", "localhost"), ("index.docker.io", "docker.io")),
        *(("a.corp:5000", "a.corp:5000"), ("a.corp__5000", "a.corp:5000")),
        *(("a.corp", "a.corp:5000"), ("b.corp", "b.corp"), ("b.corp__5050", "b.corp:5050")),
    ],
)
async def test_the_first_part_of_a_name_may_be_a_registry(registries, part, registry):
    assert registries.registry_in(part) == registry


async def test_only_public_and_listed_registries_are_read(registries):
    urls = {
        "docker.io": "https://registry-1.docker.io",
        "a.corp:5000": "http://a.corp:5000",
        "x.c.corp:8443": "https://x.c.corp:8443",
        "plain.corp": "http://plain.corp",
    }
    assert {name: str(registries.url_of(name)) for name in urls} == urls
    for name in ("a.corp", "a.corp:5001", "c.corp", "quay.io:8443", "localhost", "10.0.0.1"):
        with pytest.raises(DeniedError, match=f"--mirror-upstream {name}"):
            registries.url_of(name)


def test_redirects_may_lead_to_the_internet_over_tls_only():
    allowed = Allowed(["http://a.corp:5000"], {"a.corp"}, is_open=True)
    allowed.check_host("cdn.example.org", has_tls=True)
    allowed.check_host("a.corp")
    allowed.check_address("a.corp", "10.0.0.1")
    for host, has_tls in (("cdn.example.org", False), ("10.0.0.1", True), ("[::1]", True)):
        with pytest.raises(DeniedError):
            allowed.check_host(host, has_tls=has_tls)
    with pytest.raises(DeniedError):
        allowed.check_address("cdn.example.org", "10.0.0.1")


@pytest.mark.parametrize("head_status", [200, 405])
async def test_a_manifest_is_hashed_if_head_names_no_digest(head_status):
    async def handler(request):
        return content() if request.method == "GET" else web.Response(status=head_status)

    async with session_at(handler) as session:
        assert await session.describe("manifests", "1", ANY_MANIFEST) == FOUND


async def test_a_blob_is_found_where_its_address_is_signed_for_get_alone():
    async def storage(request):
        assert "Authorization" not in request.headers
        return content() if request.method == "GET" else web.Response(status=403)

    async with RawTestServer(storage) as server:

        async def handler(request):
            if "Authorization" not in request.headers:
                return web.Response(status=401, headers={"WWW-Authenticate": "Basic realm=x"})
            return web.Response(status=307, headers={"Location": str(server.make_url("/blob"))})

        async with session_at(handler, Login("alice", "word")) as session:
            assert await session.describe("blobs", DIGEST, ANY_MANIFEST) == FOUND


@pytest.mark.parametrize("head_status", [200, 401])
async def test_a_layer_is_found_as_at_google_and_amazon(head_status):
    """Storage may call it text/html, and ECR Public refuses HEAD."""
    layer = gzip.compress(BODY)

    async def handler(request):
        status = head_status if request.method == "HEAD" else 200
        return web.Response(status=status, body=layer, content_type="text/html")

    async with session_at(handler) as session:
        assert await session.describe("blobs", DIGEST, "") == Descriptor(DIGEST, len(layer))


async def test_a_page_to_log_in_is_no_permission():
    async def handler(request):
        return web.Response(text="<html>", content_type="text/html")

    async with session_at(handler, Login("alice", "wrong")) as session:
        with pytest.raises(SourceRefused, match="web page"):
            await session.describe("blobs", DIGEST, ANY_MANIFEST)


@pytest.mark.parametrize("login", [None, Login(REFRESH_USER, "refresh")])
async def test_a_token_is_used_until_it_is_rejected(login):
    requests, valid = [], set()

    async def handler(request):
        if request.path == "/token":
            requests.append({**request.query, **await request.post()})
            valid.add(f"Bearer t{len(requests)}")
            return web.json_response({"access_token": f"t{len(requests)}", "expires_in": "3600"})
        is_valid = request.headers.get("Authorization") in valid
        return content(**{"Docker-Content-Digest": DIGEST}) if is_valid else challenge(request)

    async with session_at(handler, login) as session:
        for count in (1, 2):
            for _ in range(3):
                assert await session.describe("manifests", "1", ANY_MANIFEST) == FOUND
            assert len(requests) == count
            valid.clear()
    fields = {"a": "1", "service": "test", "scope": "repository:org/app:pull"}
    assert fields.items() <= requests[0].items()
    assert requests[0].get("refresh_token") == (login and login.secret)


@pytest.mark.parametrize("status", [400, 401])
async def test_an_expired_token_is_renewed_where_it_came_from(status):
    """ECR Public answers it with 400; nvcr.io names a server that gives no anonymous tokens."""
    valid = []

    async def handler(request):
        if request.path == "/token":
            valid.append(secrets.token_hex())
            return web.json_response({"token": valid[-1]})
        shown = request.headers.get("Authorization", "").removeprefix("Bearer ")
        if shown in valid:
            return content(**{"Docker-Content-Digest": DIGEST})
        other = {"WWW-Authenticate": f'Bearer realm="http://{request.host}/other"'}
        return web.Response(status=status, headers=other) if shown else challenge(request)

    async with session_at(handler) as session:
        for _ in range(2):
            assert await session.describe("manifests", "1", ANY_MANIFEST) == FOUND
            valid.clear()


async def test_a_token_server_that_has_moved_is_found_again():
    path = "/old"

    async def handler(request):
        if not request.path.startswith("/v2/"):
            return web.json_response({"token": path}, status=200 if request.path == path else 404)
        if request.headers.get("Authorization") == f"Bearer {path}":
            return content(**{"Docker-Content-Digest": DIGEST})
        header = f'Bearer realm="http://{request.host}{path}"'
        return web.Response(status=401, headers={"WWW-Authenticate": header})

    async with session_at(handler) as session:
        await session.describe("manifests", "1", ANY_MANIFEST)
        path = "/new"
        with suppress(SourceRefused):
            await session.describe("manifests", "1", ANY_MANIFEST)
        assert await session.describe("manifests", "1", ANY_MANIFEST) == FOUND


async def test_a_registry_without_tls_is_named_as_the_cause():
    async def handler(request):
        return content()

    async with session_at(handler, scheme="https") as session:
        with pytest.raises(UnavailableError, match="write http://"):
            await session.describe("manifests", "1", ANY_MANIFEST)
