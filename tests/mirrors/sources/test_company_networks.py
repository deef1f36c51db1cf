"""Sources behind a proxy, a cache, a private authority or a second host. All servers are on
loopback; a name with another address is reached only through the test's own proxy."""

import asyncio
import hashlib
import socket
import ssl
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, aclosing, suppress
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer
from cryptography import x509
from yarl import URL

from strew.content.image import Repository
from strew.errors import DeniedError, UnavailableError, UsageError
from strew.mirrors.sources.http import authorities
from strew.mirrors.sources.http.proxy import proxy_for
from strew.mirrors.sources.http.upstream import AddressScope, Allowed, Upstream
from strew.mirrors.sources.http.web import Location
from strew.mirrors.sources.registry.logins import Login
from strew.mirrors.sources.registry.registries import ANY_MANIFEST, Registries, RegistrySession
from strew.settings.setting import parse_upstream
from tests.security.certificates.issued import company

BODY = b'{"schemaVersion": 2}'
DIGEST = f"sha256:{hashlib.sha256(BODY).hexdigest()}"

ADDRESSES = {
    **dict.fromkeys(("proxy.test", "near.test", "also-near.test"), "127.0.0.1"),
    "registry.corp.test": "10.0.0.1",
    "storage.corp.test": "10.0.0.2",
    "registry.public.test": "192.0.0.9",
    "cdn.public.test": "192.0.0.10",
}
NAMES = (*ADDRESSES, "unknown.test", "unknown")


class Network:
    """One server with TLS for all NAMES, and a proxy that leads only to it. The server follows the
    `redirects` by host, and else sends BODY."""

    def __init__(self, stack: AsyncExitStack, folder: Path) -> None:
        self.redirects: dict[str, str] = {}
        self.tunnels: list[bytes] = []
        self.authority = company("root", is_ca=True)
        self._stack, self._folder = stack, folder

    async def start(self) -> None:
        signed = company("server", self.authority, names=[*map(x509.DNSName, NAMES)])
        (self._folder / "server.pem").write_bytes(signed.pem + signed.key_pem)
        (self._folder / "ca.crt").write_bytes(self.authority.pem)
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(self._folder / "server.pem")
        server = RawTestServer(self._answer)
        await server.start_server(ssl=context)
        self._stack.push_async_callback(server.close)
        self.port = server.port
        proxy = await asyncio.start_server(self._tunnel, "127.0.0.1")
        self._stack.callback(proxy.close)
        self.proxy = f"proxy.test:{proxy.sockets[0].getsockname()[1]}"

    async def serve(self, handler: Callable[..., Any]) -> str:
        """Start a server without TLS, and return its HOST:PORT."""
        server = await self._stack.enter_async_context(RawTestServer(handler))
        return f"127.0.0.1:{server.port}"

    def session(
        self, registry: str, *upstreams: str, login: Login | None = None
    ) -> RegistrySession:
        registries = Registries([*map(parse_upstream, upstreams or (registry,))])
        self._stack.push_async_callback(registries.close)
        return registries.session(Repository(registry, "org/app"), login)

    async def _answer(self, request: web.Request) -> web.Response:
        assert "Proxy-Authorization" not in request.headers
        target = self.redirects.get(request.url.host or "")
        return redirect(target) if target else web.Response(body=BODY)

    async def _tunnel(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        async def copy(source: asyncio.StreamReader, sink: asyncio.StreamWriter) -> None:
            with suppress(OSError):
                while piece := await source.read(1 << 16):
                    sink.write(piece)
            sink.close()

        self.tunnels.append(await reader.readuntil(b"\r\n\r\n"))
        if b"Basic bWU6cEBzcw==" not in self.tunnels[-1]:  # me:p@ss
            writer.write(b"HTTP/1.1 407 No\r\nContent-Length: 0\r\n\r\n")
            writer.close()
            return
        far_reader, far_writer = await asyncio.open_connection("127.0.0.1", self.port)
        writer.write(b"HTTP/1.1 200 OK\r\n\r\n")
        with suppress(asyncio.CancelledError):
            await asyncio.gather(copy(reader, far_writer), copy(far_reader, writer))
        writer.close()
        far_writer.close()


def redirect(target: str) -> web.Response:
    return web.Response(status=307, headers={"Location": target})


@pytest.fixture
async def network(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Network]:
    """The server's authority is trusted, and HTTPS_PROXY is set."""
    resolve = socket.getaddrinfo

    def look_up(host: str, *rest: Any, **more: Any) -> Any:
        if host not in (*ADDRESSES, "127.0.0.1"):
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return resolve(ADDRESSES.get(host, host), *rest, **more)

    async with AsyncExitStack() as stack:
        made = Network(stack, tmp_path)
        await made.start()
        monkeypatch.setattr(socket, "getaddrinfo", look_up)
        monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "ca.crt"))
        monkeypatch.setenv("HTTPS_PROXY", f"http://me:p%40ss@{made.proxy}")
        monkeypatch.setenv("NO_PROXY", "near.test,also-near.test")
        yield made


async def layer_of(session: RegistrySession) -> bytes:
    """The blob DIGEST, read as the mirror reads a layer."""
    async with aclosing(Location(session, session.url(f"blobs/{DIGEST}")).source()) as source:
        await source.describe(first_bytes=1)
        return b"".join([piece async for piece in source.read_range(0, len(BODY))])


async def read(host: str, *listed: str) -> bytes:
    upstream = Upstream(Allowed([host, *listed]))
    try:
        async with upstream.open(URL(f"https://{host}/"), {}) as answer:
            return await answer.read()
    finally:
        await upstream.close()


# --- proxies -------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("exempt", "url", "is_proxied"),
    [
        *(("", "https://a.test", True), ("", "http://a.test", False)),
        *(("", "https://localhost", False), ("", "https://[::1]", False)),
        *(("*", "https://a.test", False), ("b.test, A.test", "https://x.a.test", False)),
        *(("a.test", "https://xa.test", True), (".a.test", "https://a.test", True)),
        *(("*.a.test", "https://x.a.test", False), ("a.test:443", "https://a.test", False)),
        *(("a.test:5000", "https://a.test", True), ("10.0.0.0/8", "https://10.1.2.3", False)),
        *(("10.0.0.0/8", "https://a.test", True), ("[fd00::1]:1", "https://[fd00::1]:1", False)),
    ],
)
def test_no_proxy_is_read_as_runtimes_read_it(exempt: str, url: str, is_proxied: bool) -> None:
    proxy = proxy_for(URL(url), {"https_proxy": "proxy.test:3128", "no_proxy": exempt})
    assert (proxy and str(proxy.url)) == ("http://proxy.test:3128" if is_proxied else None)


async def test_sources_are_read_through_the_proxy(network: Network) -> None:
    assert await read("unknown.test") == BODY
    network.redirects["registry.public.test"] = "https://unknown.test/layer"
    assert await layer_of(network.session("registry.public.test")) == BODY
    assert network.tunnels[1].startswith(b"CONNECT registry.public.test:443 ")


@pytest.mark.parametrize("host", ["storage.corp.test", "proxy.test", "unknown"])
async def test_the_proxy_is_no_way_into_closed_networks(network: Network, host: str) -> None:
    with pytest.raises(DeniedError, match="on the internet"):
        await read(host)
    assert not network.tunnels
    assert await read("storage.corp.test", "10.0.0.0/8") == BODY


@pytest.mark.parametrize(
    ("scheme", "cause"), [("http", "proxy proxy.test: it answered 407"), ("socks5", "HTTPS_PROXY")]
)
async def test_a_proxy_that_fails_is_named_without_its_password(
    network: Network, monkeypatch: pytest.MonkeyPatch, scheme: str, cause: str
) -> None:
    monkeypatch.setenv("HTTPS_PROXY", f"{scheme}://me:hunter2@{network.proxy}")
    with pytest.raises(UnavailableError, match=cause) as error:
        await read("unknown.test")
    assert "hunter2" not in str(error.value)


# --- second hosts --------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("hosts", "is_read"),
    [
        (("registry.corp.test", "storage.corp.test"), True),
        (("registry.corp.test", "cdn.public.test"), True),
        (("registry.corp.test", "proxy.test"), False),
        (("registry.corp.test", "cdn.public.test", "storage.corp.test"), False),
        (("registry.public.test", "storage.corp.test"), False),
    ],
)
async def test_only_a_private_registry_leads_to_private_hosts(
    network: Network, hosts: tuple[str, ...], is_read: bool
) -> None:
    network.redirects = {host: f"https://{hosts[at + 1]}/" for at, host in enumerate(hosts[:-1])}
    session = network.session(hosts[0])
    if is_read:
        assert await layer_of(session) == BODY
    else:
        with pytest.raises(DeniedError):
            await layer_of(session)


async def test_a_connection_to_a_second_host_serves_only_its_registry(network: Network) -> None:
    near = f"near.test:{network.port}"
    second = f"https://also-near.test:{network.port}/"
    network.redirects = {"near.test": second, "registry.public.test": second}
    session = network.session(near, near, "registry.public.test")
    assert await layer_of(session) == BODY
    with pytest.raises(DeniedError):
        await layer_of(session.registries.session(Repository("registry.public.test", "app"), None))
    network.redirects["near.test"] = second.replace("https", "http")
    with pytest.raises(DeniedError):
        await layer_of(session)


@pytest.mark.parametrize("address", ["169.254.1.1", "fe80::1", "100.100.100.200", "fd00:ec2::1"])
def test_no_registry_vouches_for_the_addresses_of_a_clouds_services(address: str) -> None:
    with pytest.raises(DeniedError):
        Allowed([]).check_address("storage.test", address, AddressScope.MACHINE)


async def test_a_registry_behind_a_redirect_gets_a_token_and_no_login(network: Network) -> None:
    scopes = []

    async def behind(request: web.Request) -> web.Response:
        shown = request.headers.get("Authorization")
        assert shown in (None, "Bearer anonymous")
        if request.path == "/token":
            scopes.append(request.query["scope"])
            return web.json_response({"token": "anonymous"})
        challenge = {"WWW-Authenticate": f'Bearer realm="http://{request.host}/token"'}
        return web.Response(body=BODY) if shown else web.Response(status=401, headers=challenge)

    async def front(request: web.Request) -> web.Response:
        if "Authorization" not in request.headers:
            return web.Response(status=401, headers={"WWW-Authenticate": "Basic realm=x"})
        return redirect(f"http://{other}{request.path.replace('org', 'moved')}")

    other, registry = await network.serve(behind), await network.serve(front)
    session = network.session(registry, f"http://{registry}", login=Login("alice", "word"))
    assert (await session.describe("manifests", "1", ANY_MANIFEST)).digest == DIGEST
    assert await layer_of(session) == BODY
    assert scopes == ["repository:moved/app:pull"]


# --- caches --------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("path", "asked", "login_of"),
    [("", "/v2", ""), ("/api/hub/", "/api/hub/v2", ""), ("/v2/hub", "/v2/hub", "hub/")],
)
async def test_a_registry_is_read_from_its_source(
    network: Network, path: str, asked: str, login_of: str
) -> None:
    paths = []

    async def cache(request: web.Request) -> web.Response:
        paths.append(request.path_qs)
        return web.Response(body=BODY)

    at = await network.serve(cache)
    session = network.session("docker.io", f"index.docker.io=http://{at}{path}")
    assert await layer_of(session) == BODY
    assert set(paths) == {f"{asked}/org/app/blobs/{DIGEST}?ns=docker.io"} and not network.tunnels
    assert session.registries.at_source(session.repository) == (at, f"{login_of}org/app")


def test_a_source_has_one_spelling_and_opens_no_other_mirror() -> None:
    text = parse_upstream("Quay.io=Cache.test:443/Quay")
    assert text == parse_upstream(text) == "quay.io=https://cache.test/Quay/v2"
    with pytest.raises(DeniedError):
        Allowed([text]).check_host("cache.test")
    for wrong in ("a=", "=b", "*.a=b", "a=ftp://b", "a=b/../c", "a=b?c", "a=me:hunter2@b"):
        with pytest.raises(UsageError) as error:
            parse_upstream(wrong)
        assert "hunter2" not in str(error.value)


# --- authorities ---------------------------------------------------------------------------------


async def test_the_authority_that_a_runtime_has_for_a_registry_counts_only_there(
    network: Network, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    folder = tmp_path / "certs.d/registry.corp.test"
    folder.mkdir(parents=True)
    (folder / "broken.crt").write_bytes(b"\xff")
    (tmp_path / "ca.crt").rename(folder / "ca.crt")
    monkeypatch.setattr(authorities, "RUNTIME_FOLDERS", (folder.parent,))
    network.redirects["registry.corp.test"] = "https://storage.corp.test/"
    assert await layer_of(network.session("registry.corp.test")) == BODY
    with pytest.raises(UnavailableError, match=r"certificate of registry\.public\.test"):
        await network.session("registry.public.test").describe("manifests", "1", ANY_MANIFEST)
    assert not authorities.context_for("").verify_flags & ssl.VERIFY_X509_STRICT
