"""The source outside a lab's fleet: a web server, an S3 bucket, a Hugging Face hub and a container
registry on one port.

It counts what it sends. It runs in the lab's own process, on a socket of the outside machine, so
its traffic crosses that machine's link and its CPU time is not counted.
"""

from __future__ import annotations

import asyncio
import hashlib
import mmap
import socket
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path
from typing import Any

from aiohttp import hdrs, web

from strew.net.sockets.linux import TCP_NOTSENT_LOWAT
from strew.tasks import Step, stoppable
from strew_experiments.demo.source import STEP_BYTES
from strew_experiments.lab import namespaces
from strew_experiments.lab.image import Documents, digest_of, layer_ranges
from strew_experiments.lab.network import Host
from strew_experiments.lab.ways import IMAGE, MODEL, OWNER, SHARDS

PORT = 8080

PIECE_BYTES = 64 << 10
"""Bytes of one write, and the most that wait in the kernel. They count as sent before they are."""

COMMIT = "1" * 40
MODIFIED = "Thu, 01 Jan 2026 00:00:00 GMT"


@dataclass(frozen=True, slots=True)
class _Part:
    """A range of the file, which is served as a file of its own."""

    start: int
    size_bytes: int
    sha256: str


class SourceServer:
    """Made by `serving`."""

    def __init__(self, host: Host, name: str, content: mmap.mmap) -> None:
        self.address = host.address
        self.registry = f"{host.address}:{PORT}"
        self.url = f"http://{self.registry}"
        self.sent_bytes: Counter[str] = Counter()
        """Payload of files, by the client's address."""
        self.api_requests = 0
        """Requests for revisions, lists of files, and an image's manifests and configuration."""
        self.half_sent = asyncio.Event()
        self._name = name
        self._content = content
        self._parts: dict[str, _Part] = {}
        self._layers: dict[str, _Part] = {}
        self._documents = Documents(())

    @property
    def variables(self) -> dict[str, str]:
        """The environment of a process that reads the bucket. Any key is accepted."""
        return {
            "AWS_ENDPOINT_URL": self.url,
            "AWS_ACCESS_KEY_ID": OWNER,
            "AWS_SECRET_ACCESS_KEY": OWNER,
        }

    def hash_parts(self, step: Step) -> None:
        """Compute the digests of the file, of the model's shards and of the image's layers."""
        size_bytes = len(self._content)
        ends = pairwise(size_bytes * number // SHARDS for number in range(SHARDS + 1))
        ranges = {f"part-{number}.bin": pair for number, pair in enumerate(ends, 1)}
        for name, (start, end) in {self._name: (0, size_bytes), **ranges}.items():
            self._parts[name] = self._hashed(start, end, step)
        layers = [self._hashed(start, end, step) for start, end in layer_ranges(size_bytes)]
        self._layers = {f"sha256:{layer.sha256}": layer for layer in layers}
        self._documents = Documents([(layer.sha256, layer.size_bytes) for layer in layers])

    def _hashed(self, start: int, end: int, step: Step) -> _Part:
        hasher = hashlib.sha256()
        for offset in range(start, end, STEP_BYTES):
            step()
            hasher.update(self._content[offset : min(offset + STEP_BYTES, end)])
        return _Part(start, end - start, hasher.hexdigest())

    def count_anew(self) -> None:
        """Forget what was sent so far."""
        self.sent_bytes.clear()
        self.api_requests = 0
        self.half_sent.clear()

    def application(self) -> web.Application:
        app = web.Application()
        api = f"/api/models/{OWNER}/{MODEL}"
        app.router.add_get(f"/{OWNER}/{{name}}", self._file)
        app.router.add_get(f"/{OWNER}/{MODEL}/resolve/{{revision}}/{{name}}", self._file)
        app.router.add_get(api, self._revision)
        app.router.add_get(f"{api}/revision/{{revision}}", self._revision)
        app.router.add_get(f"{api}/tree/{{revision}}", self._tree)
        app.router.add_post(f"{api}/paths-info/{{revision}}", self._paths)
        app.router.add_get("/v2/", _registry_root)
        app.router.add_get(f"/v2/{OWNER}/{IMAGE}/{{kind:manifests|blobs}}/{{name}}", self._image)
        return app

    def _entries(self) -> list[dict[str, Any]]:
        """The model's files, as the hub lists them."""
        return [
            {
                "type": "file",
                "path": name,
                "size": part.size_bytes,
                "oid": part.sha256[: len(COMMIT)],
                "lfs": {"oid": part.sha256, "size": part.size_bytes},
            }
            for name, part in self._parts.items()
            if name != self._name
        ]

    def _api_response(self, body: object) -> web.Response:
        self.api_requests += 1
        return web.json_response(body)

    async def _revision(self, request: web.Request) -> web.Response:
        siblings = [{"rfilename": entry["path"]} for entry in self._entries()]
        facts = {"id": f"{OWNER}/{MODEL}", "sha": COMMIT, "private": False, "gated": False}
        return self._api_response({**facts, "siblings": siblings})

    async def _tree(self, request: web.Request) -> web.Response:
        return self._api_response(self._entries())

    async def _paths(self, request: web.Request) -> web.Response:
        if request.content_type == "application/json":
            paths = (await request.json())["paths"]
        else:
            paths = (await request.post()).getall("paths", [])
        return self._api_response([entry for entry in self._entries() if entry["path"] in paths])

    async def _image(self, request: web.Request) -> web.StreamResponse:
        name = request.match_info["name"]
        if name not in self._documents.found:
            return await self._answer(request, self._layers.get(name))
        self.api_requests += 1
        media_type, body = self._documents.found[name]
        headers = {"Docker-Content-Digest": digest_of(body)}
        return web.Response(body=body, content_type=media_type, headers=headers)

    async def _file(self, request: web.Request) -> web.StreamResponse:
        return await self._answer(request, self._parts.get(request.match_info["name"]))

    async def _answer(self, request: web.Request, part: _Part | None) -> web.StreamResponse:
        if part is None:
            raise web.HTTPNotFound
        response = web.StreamResponse(
            headers={
                "ETag": f'"{part.sha256}"',
                "Last-Modified": MODIFIED,
                "Accept-Ranges": "bytes",
                "X-Repo-Commit": COMMIT,
            }
        )
        start, end, _ = request.http_range.indices(part.size_bytes)
        if hdrs.RANGE in request.headers:
            if start >= end:
                raise web.HTTPRequestRangeNotSatisfiable
            response.set_status(206)
            response.headers[hdrs.CONTENT_RANGE] = f"bytes {start}-{end - 1}/{part.size_bytes}"
        response.content_length = end - start
        with suppress(ConnectionError):  # the client was killed, or needs no more
            await response.prepare(request)
            if request.method == hdrs.METH_GET:
                await self._send(response, request.remote or "", part.start + start, end - start)
        return response

    async def _send(self, response: web.StreamResponse, client: str, start: int, size: int) -> None:
        for offset in range(start, start + size, PIECE_BYTES):
            piece = self._content[offset : min(offset + PIECE_BYTES, start + size)]
            await response.write(piece)
            self.sent_bytes[client] += len(piece)
            if 2 * self.sent_bytes.total() >= len(self._content):
                self.half_sent.set()


async def _registry_root(request: web.Request) -> web.Response:
    return web.json_response({})


@asynccontextmanager
async def serving(host: Host, path: Path) -> AsyncIterator[SourceServer]:
    """Serve a file from this host."""
    with path.open("rb") as file, mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ) as content:
        server = SourceServer(host, path.name, content)
        await stoppable(server.hash_parts)
        runner = web.AppRunner(server.application(), access_log=None, shutdown_timeout=0.1)
        await runner.setup()
        try:
            with namespaces.tcp_socket(host.namespace) as listener:
                listener.setsockopt(socket.IPPROTO_TCP, TCP_NOTSENT_LOWAT, PIECE_BYTES)
                listener.bind((host.address, PORT))
                await web.SockSite(runner, listener.dup()).start()
            yield server
        finally:
            await runner.cleanup()
