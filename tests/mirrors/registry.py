"""Container images made from seeds, a real registry on loopback, and a server in front of it that
counts, demands credentials and misbehaves."""

from __future__ import annotations

import base64
import contextlib
import gzip
import hashlib
import http.client
import io
import json
import platform
import random
import re
import secrets
import signal
import socket
import ssl
import subprocess
import tarfile
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from functools import cached_property
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from typing import Any, NamedTuple, Self
from urllib.parse import parse_qs, urlsplit

from strew.security.certificates.pem import TlsFiles
from tests.mirrors.web_server import PIECE_BYTES, Server
from tests.support.processes import PATIENCE_S, until
from tests.support.programs import program

ARCHITECTURE = {"x86_64": "amd64", "aarch64": "arm64"}.get(platform.machine(), platform.machine())
"""This machine's, as images name it."""

STORAGE_HOST = "127.0.0.2"
"""Where a front redirects blobs to."""


class Login(NamedTuple):
    user: str
    password: str

    @property
    def encoded(self) -> str:
        """As in docker's config.json."""
        return base64.b64encode(f"{self.user}:{self.password}".encode()).decode()

    @property
    def header(self) -> dict[str, str]:
        return {"Authorization": f"Basic {self.encoded}"}


NODE = Login("node", "node-password")
POD = Login("pod", "pod-password")
STRANGER = Login("stranger", "stranger-password")
LOGINS = (NODE, POD, STRANGER)
"""The accounts that a front knows."""

_HTPASSWD = "node:$2b$04$abcdefghijklmnopqrstuux0ogKYwRqw90rQ7W8NQlKbwC9w5ZiGa\n"
"""NODE, hashed by bcrypt, which is all that the registry reads."""


def docker_config(folder: Path, logins: Mapping[str, Login]) -> Path:
    """What `docker login` leaves for these registries. The folder is a value for DOCKER_CONFIG."""
    folder.mkdir(parents=True, exist_ok=True)
    auths = {registry: {"auth": login.encoded} for registry, login in logins.items()}
    (folder / "config.json").write_text(json.dumps({"auths": auths}))
    return folder


# --- images ---------------------------------------------------------------------------------------


class MediaTypes(NamedTuple):
    manifest_list: str
    manifest: str
    config: str
    layer: str


OCI = MediaTypes(
    "application/vnd.oci.image.index.v1+json",
    "application/vnd.oci.image.manifest.v1+json",
    "application/vnd.oci.image.config.v1+json",
    "application/vnd.oci.image.layer.v1.tar+gzip",
)
DOCKER = MediaTypes(
    "application/vnd.docker.distribution.manifest.list.v2+json",
    "application/vnd.docker.distribution.manifest.v2+json",
    "application/vnd.docker.container.image.v1+json",
    "application/vnd.docker.image.rootfs.diff.tar.gzip",
)
ACCEPT = {"Accept": ", ".join((*OCI[:2], *DOCKER[:2]))}
"""The header with which runtimes request manifests."""


def digest_of(data: bytes) -> str:
    return f"sha256:{hashlib.sha256(data).hexdigest()}"


@dataclass(frozen=True, repr=False)
class Blob:
    data: bytes

    @cached_property
    def digest(self) -> str:
        return digest_of(self.data)

    def descriptor(self, media_type: str) -> dict[str, Any]:
        return {"mediaType": media_type, "digest": self.digest, "size": len(self.data)}


@dataclass(frozen=True, repr=False)
class Layer(Blob):
    diff_id: str
    """The digest of the tar archive in it."""


@dataclass(frozen=True, repr=False)
class Manifest(Blob):
    """An image, or with `children` an index of images."""

    media_type: str
    blobs: tuple[Blob, ...] = ()
    """The configuration, then the layers."""
    children: tuple[Manifest, ...] = ()
    architecture: str = ""

    @property
    def native(self) -> Manifest:
        """The image that a runtime on this machine chooses."""
        return next((one for one in self.children if one.architecture == ARCHITECTURE), self)

    @property
    def sizes(self) -> dict[str, int]:
        """Of the blobs of the native image, by digest: what `Front.sent` is after one pull."""
        return {blob.digest: len(blob.data) for blob in self.native.blobs}


def layer(seed: int, size_bytes: int = 1_500_000) -> Layer:
    """It unpacks to the file `layer-SEED`, with `random.Random(seed).randbytes(size_bytes)`."""
    rng, piece_bytes = random.Random(seed), 1 << 27  # randbytes has a limit
    content = b"".join(
        rng.randbytes(min(piece_bytes, size_bytes - at)) for at in range(0, size_bytes, piece_bytes)
    )
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w") as tar:
        member = tarfile.TarInfo(f"layer-{seed}")
        member.size = size_bytes
        tar.addfile(member, io.BytesIO(content))
    return Layer(gzip.compress(archive.getbuffer(), 0, mtime=0), digest_of(archive.getvalue()))


def image(*layers: Layer, types: MediaTypes = OCI, architecture: str = ARCHITECTURE) -> Manifest:
    rootfs = {"type": "layers", "diff_ids": [one.diff_id for one in layers]}
    settings = {"architecture": architecture, "os": "linux", "config": {}, "rootfs": rootfs}
    config = Blob(json.dumps(settings).encode())
    data = _document(
        types.manifest,
        config=config.descriptor(types.config),
        layers=[one.descriptor(types.layer) for one in layers],
    )
    return Manifest(data, types.manifest, (config, *layers), architecture=architecture)


def index(*images: Manifest, types: MediaTypes = OCI) -> Manifest:
    """One image for several platforms."""
    manifests = [
        one.descriptor(one.media_type)
        | {"platform": {"architecture": one.architecture, "os": "linux"}}
        for one in images
    ]
    data = _document(types.manifest_list, manifests=manifests)
    return Manifest(data, types.manifest_list, children=images)


def _document(media_type: str, **fields: Any) -> bytes:
    """Indented, so that a mirror that encodes it anew changes its digest."""
    return json.dumps({"schemaVersion": 2, "mediaType": media_type, **fields}, indent=3).encode()


# --- the registry ---------------------------------------------------------------------------------


class Registry:
    """Debian's docker-registry; a context. With `has_login` it admits only NODE, by Basic. `tls` is
    a certificate for `host`, from `Issuer.files`."""

    def __init__(
        self,
        folder: Path,
        *,
        has_login: bool = False,
        tls: TlsFiles | None = None,
        host: str = "127.0.0.1",
        port: int = 0,
    ) -> None:
        self._program = program("docker-registry")
        self.folder, self.host, self.port = folder, host, port
        self._tls = tls
        self._login = NODE.header if has_login else {}
        folder.mkdir(parents=True, exist_ok=True)

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    @property
    def at(self) -> str:
        """The first part of the names of its images."""
        return f"{self.host}:{self.port}"

    @property
    def url(self) -> str:
        """A value for --mirror-upstream."""
        return f"{'https' if self._tls else 'http'}://{self.at}"

    def start(self) -> None:
        """Returns once it listens, on the port that it had before."""
        config: dict[str, Any] = {
            "version": "0.1",
            "log": {"level": "info", "accesslog": {"disabled": True}},
            "storage": {
                "filesystem": {"rootdirectory": str(self.folder / "storage")},
                "delete": {"enabled": True},
            },
            "http": {"addr": self.at, "secret": "uploads"},
        }
        if self._tls:
            pair = {"certificate": str(self._tls.certificate), "key": str(self._tls.key)}
            config["http"]["tls"] = pair
        if self._login:
            (self.folder / "htpasswd").write_text(_HTPASSWD)
            config["auth"] = {"htpasswd": {"realm": "test", "path": str(self.folder / "htpasswd")}}
        (self.folder / "config.yml").write_text(json.dumps(config))
        log = self.folder / "log"
        with log.open("w") as output:
            words = [self._program, "serve", str(self.folder / "config.yml")]
            self._process = subprocess.Popen(words, stdout=output, stderr=output)

        def listening() -> re.Match[str] | None:
            assert self._process.poll() is None, log.read_text()
            return re.search(r'listening on [^ ]+:(\d+)[",]', log.read_text())

        try:
            self.port = int(until(listening, "the registry to listen")[1])
        except BaseException:
            self.stop()
            raise

    def stop(self) -> None:
        self._process.kill()
        self._process.wait()

    @contextlib.contextmanager
    def frozen(self) -> Iterator[None]:
        """It accepts connections, and answers nothing."""
        self._process.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self._process.send_signal(signal.SIGCONT)

    def connect(self) -> http.client.HTTPConnection:
        if self._tls is None:
            return http.client.HTTPConnection(self.at, timeout=PATIENCE_S)
        context = ssl.create_default_context(cafile=self._tls.ca)
        return http.client.HTTPSConnection(self.at, timeout=PATIENCE_S, context=context)

    def push(self, name: str, manifest: Manifest) -> Manifest:
        """Store an image as REPOSITORY:TAG, or without a tag as REPOSITORY. Returns it."""
        repository, _, tag = name.partition(":")
        for child in manifest.children:
            self.push(repository, child)
        for blob in manifest.blobs:
            self.upload(repository, blob)
        path = f"/v2/{repository}/manifests/{tag or manifest.digest}"
        self._call("PUT", path, manifest.data, manifest.media_type)
        return manifest

    def upload(self, repository: str, blob: Blob) -> None:
        begun = urlsplit(self._call("POST", f"/v2/{repository}/blobs/uploads/")["Location"])
        self._call("PUT", f"{begun.path}?{begun.query}&digest={blob.digest}", blob.data)

    def delete(self, repository: str, blob: Blob) -> None:
        """Take a blob or a manifest out of one repository."""
        kind = "manifests" if isinstance(blob, Manifest) else "blobs"
        self._call("DELETE", f"/v2/{repository}/{kind}/{blob.digest}")

    def _call(
        self, method: str, path: str, data: bytes = b"", kind: str = "application/octet-stream"
    ) -> http.client.HTTPMessage:
        with contextlib.closing(self.connect()) as connection:
            connection.request(method, path, data, self._login | {"Content-Type": kind})
            answer = connection.getresponse()
            assert answer.status in (201, 202), answer.read()
            return answer.headers


# --- the front ------------------------------------------------------------------------------------


class Request(NamedTuple):
    method: str
    path: str
    headers: dict[str, str]
    user: str
    """Whose password or token it carried; empty for nobody's."""

    @property
    def is_from_strew(self) -> bool:
        return self.headers.get("User-Agent", "").startswith("strew/")


class _Listener(Server):
    """Serves in threads until `close`, which also ends the open connections."""

    def __init__(
        self,
        address: tuple[str, int],
        answer: Callable[[BaseHTTPRequestHandler], None],
        tls: TlsFiles | None,
    ) -> None:
        connections = self._connections = set[socket.socket]()

        class Handler(BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"
            disable_nagle_algorithm = True

            def do_GET(self) -> None:
                answer(self)

            do_HEAD = do_POST = do_GET

            def handle(self) -> None:
                connections.add(self.connection)
                with contextlib.suppress(OSError):  # a reader closes what it does not need
                    super().handle()
                connections.discard(self.connection)

            def log_message(self, *args: Any) -> None:
                pass

        super().__init__(address, Handler)
        if tls:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(tls.certificate, tls.key)
            self.socket = context.wrap_socket(self.socket, True, do_handshake_on_connect=False)
        self.start()

    def close(self) -> None:
        super().close()
        for connection in list(self._connections):
            with contextlib.suppress(OSError):
                socket.socket.shutdown(connection, socket.SHUT_RDWR)


_ROUTE = re.compile(r"/v2/(?P<repository>.+)/(?P<kind>manifests|blobs|tags|referrers)/(?P<id>.+)")
_FORWARDED = ("Accept", "Range", "If-None-Match", "If-Range", "Host")
_SIGNATURE = "?signature=storage-signature"


class Front:
    """What clients and nodes take for the registry; a context. It passes requests on to a
    `Registry` without login. `auth` is "", "Bearer" (a token is needed for every repository, as at
    public registries) or "Basic" (a password is needed for private repositories)."""

    def __init__(
        self,
        registry: Registry,
        *,
        auth: str = "",
        tls: TlsFiles | None = None,
        host: str = "127.0.0.1",
        port: int = 0,
    ) -> None:
        self.registry, self.auth, self.host, self.port = registry, auth, host, port
        self.private: dict[str, set[Login]] = {}
        """Repositories that only these accounts may read."""
        self.requests: list[Request] = []
        self.sent = Counter[str]()
        """Bytes of each blob, by digest."""
        self.tokens: dict[str, tuple[str, set[str]]] = {}
        """The user and the repositories of each valid token."""
        self.token_life_s = 300
        """As announced; a token is valid until it is taken out of `tokens`."""
        self.cuts: dict[str, list[int]] = {}
        """By digest: the next answer that reaches the first of these offsets breaks off there."""
        self.corrupt = Counter[str]()
        """By digest: so many of the next answers with its middle byte have that byte wrong."""
        self.pauses: dict[str, tuple[int, threading.Event]] = {}
        """By digest: answers stop at this offset until the event is set."""
        self.limited = 0
        """So many of the next requests are too many."""
        self.limiting = (429, {"Retry-After": "1"})
        """Status and headers for these."""
        self.is_redirecting = False
        """Blobs come from STORAGE_HOST by signed URLs. Like S3, it refuses Authorization."""
        self.rate = 0.0
        """The limit of each answer in bytes/s."""
        self._tls = tls
        self._storage_port = 0
        self._listeners: list[_Listener] = []
        self._lock = threading.Lock()

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    @property
    def at(self) -> str:
        """The first part of the names of its images."""
        return f"{self.host}:{self.port}"

    @property
    def url(self) -> str:
        """A value for --mirror-upstream."""
        return f"{'https' if self._tls else 'http'}://{self.at}"

    def start(self) -> None:
        """Listen, on the ports that it had before."""
        self._listeners = [
            _Listener((self.host, self.port), self._answer, self._tls),
            _Listener((STORAGE_HOST, self._storage_port), self._answer_as_storage, None),
        ]
        self.port, self._storage_port = (one.server_address[1] for one in self._listeners)

    def stop(self) -> None:
        """Refuse connections, and end the open ones."""
        while self._listeners:
            self._listeners.pop().close()
        for _, event in self.pauses.values():
            event.set()

    @contextlib.contextmanager
    def away(self) -> Iterator[None]:
        """Stopped for the block. Other tests do not get its port meanwhile."""
        self.stop()
        try:
            with socket.socket() as placeholder:
                placeholder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                placeholder.bind((self.host, self.port))
                yield
        finally:
            self.start()

    def reset(self) -> None:
        """Forget counts and faults, between two tests that share it."""
        for _, event in self.pauses.values():
            event.set()
        for state in (self.requests, self.sent, self.cuts, self.corrupt, self.pauses):
            state.clear()
        self.limited, self.is_redirecting, self.rate = 0, False, 0.0

    def seen(self, part: str, method: str = "") -> list[Request]:
        """The requests that have this in their path."""
        return [one for one in self.requests if part in one.path and method in ("", one.method)]

    def _answer(self, handler: BaseHTTPRequestHandler) -> None:
        shown = handler.headers.get("Authorization", "")
        login = next((one for one in LOGINS if one.header["Authorization"] == shown), None)
        user, granted = self.tokens.get(shown.removeprefix("Bearer "), ("", None))
        request = Request(
            handler.command, handler.path, dict(handler.headers), login.user if login else user
        )
        with self._lock:
            self.requests.append(request)
            is_limited, self.limited = self.limited > 0, max(0, self.limited - 1)
        route = _ROUTE.fullmatch(urlsplit(handler.path).path)
        repository = route["repository"] if route else ""
        if handler.command == "POST":  # OAuth 2; clients then ask by GET
            handler.rfile.read(int(handler.headers.get("Content-Length", 0)))
            _reply(handler, 404)
        elif is_limited:
            _reply(handler, *self.limiting, body=_error("TOOMANYREQUESTS"))
        elif handler.path.startswith("/token") and shown and login is None:
            _reply(handler, 401, body=_error("UNAUTHORIZED"))
        elif handler.path.startswith("/token"):
            _reply(handler, 200, body=self._token(handler.path, login))
        elif self.auth == "Bearer" and (granted is None or (route and repository not in granted)):
            challenge = f'Bearer realm="{self.url}/token",service="front"'
            challenge += f',scope="repository:{repository}:pull"' if route else ""
            challenge += "" if granted is None else ',error="insufficient_scope"'
            _reply(handler, 401, {"WWW-Authenticate": challenge}, _error("UNAUTHORIZED"))
        elif self.auth == "Basic" and not (self._admits(login, repository) if route else login):
            challenge = 'Basic realm="front"'
            _reply(handler, 401, {"WWW-Authenticate": challenge}, _error("UNAUTHORIZED"))
        elif self.is_redirecting and route and route["kind"] == "blobs" and request.method == "GET":
            target = f"http://{STORAGE_HOST}:{self._storage_port}{route[0]}{_SIGNATURE}"
            _reply(handler, 307, {"Location": target})
        else:
            self._pass_on(handler, route["id"] if route and route["kind"] == "blobs" else "")

    def _answer_as_storage(self, handler: BaseHTTPRequestHandler) -> None:
        if "Authorization" in handler.headers or not handler.path.endswith(_SIGNATURE):
            _reply(handler, 400)
        else:
            self._pass_on(handler, handler.path.removesuffix(_SIGNATURE).rpartition("/")[2])

    def _admits(self, login: Login | None, repository: str) -> bool:
        return repository not in self.private or login in self.private[repository]

    def _token(self, path: str, login: Login | None) -> dict[str, Any]:
        """Like public registries, it gives a token also where it grants nothing."""
        scopes = " ".join(parse_qs(urlsplit(path).query).get("scope", []))
        wanted = re.findall(r"repository:([^: ]+):", scopes)
        token = f"token-of-{secrets.token_hex(12)}"
        granted = {repository for repository in wanted if self._admits(login, repository)}
        self.tokens[token] = (login.user if login else "", granted)
        return {"token": token, "expires_in": self.token_life_s}

    def _pass_on(self, handler: BaseHTTPRequestHandler, blob: str) -> None:
        headers = {
            name: ", ".join(values)
            for name in _FORWARDED
            if (values := handler.headers.get_all(name))
        }
        with contextlib.closing(self.registry.connect()) as connection:
            connection.request(handler.command, handler.path, headers=headers)
            answer = connection.getresponse()
            handler.send_response_only(answer.status)
            for name, value in answer.getheaders():
                if name != "Transfer-Encoding":
                    handler.send_header(name, value)
            if answer.chunked:
                handler.send_header("Connection", "close")
            handler.end_headers()
            if blob and answer.status in (200, 206) and handler.command == "GET":
                self._send(handler, answer, blob)
            else:
                handler.wfile.write(answer.read())

    def _send(
        self, handler: BaseHTTPRequestHandler, answer: http.client.HTTPResponse, blob: str
    ) -> None:
        part = re.fullmatch(r"bytes (\d+)-\d+/(\d+)", answer.headers.get("Content-Range", ""))
        first, size_bytes = (int(part[1]), int(part[2])) if part else (0, answer.length or 0)
        at, middle, began_s = first, size_bytes // 2, time.monotonic()
        while answer.length:
            cuts = self.cuts.get(blob, [])
            pause_at, resumed = self.pauses.get(blob, (-1, None))
            if cuts[:1] == [at]:
                cuts.pop(0)
                handler.close_connection = True
                return
            if resumed and at == pause_at:
                resumed.wait()
            stops = [stop - at for stop in (*cuts[:1], pause_at) if stop > at]
            piece = bytearray(answer.read(min([PIECE_BYTES, *stops])))
            with self._lock:
                if at <= middle < at + len(piece) and self.corrupt[blob] > 0:
                    self.corrupt[blob] -= 1
                    piece[middle - at] ^= 1
                self.sent[blob] += len(piece)  # first: a client may look as soon as it has them
            handler.wfile.write(piece)
            at += len(piece)
            if self.rate:
                time.sleep(max(0.0, began_s + (at - first) / self.rate - time.monotonic()))


def _error(code: str) -> dict[str, Any]:
    return {"errors": [{"code": code, "message": code.lower()}]}


def _reply(
    handler: BaseHTTPRequestHandler,
    status: int,
    headers: Mapping[str, str] | None = None,
    body: object = None,
) -> None:
    data = b"" if body is None else json.dumps(body).encode()
    handler.send_response(status)
    for name, value in (headers or {}).items():
        handler.send_header(name, value)
    handler.send_header("Docker-Distribution-API-Version", "registry/2.0")
    handler.send_header("Content-Type", "application/json")
    handler.send_header("Content-Length", str(len(data)))
    handler.end_headers()
    if handler.command != "HEAD":
        handler.wfile.write(data)
