"""A web server on the origin, and curl on each machine."""

from __future__ import annotations

import asyncio
import secrets
from abc import ABC, abstractmethod
from pathlib import Path
from urllib.parse import quote

import aiohttp

from strew.api.client.client import NodeClient
from strew.api.client.negotiating import Negotiator
from strew.content.reference import Address
from strew.security.certificates.identity import TRACKER_HOST
from strew.security.certificates.own import files_in
from strew.security.fleet_key import SECRET_BYTES, FleetKey
from strew.settings.settings import TRACKER_PORT
from strew.tasks import stoppable
from strew_experiments.demo.child import start_child
from strew_experiments.demo.fleet import keyring_of, stage
from strew_experiments.lab.contender import FinishedTransfer
from strew_experiments.lab.network import Bench, Host
from strew_experiments.lab.programs.race import (
    Client,
    Gate,
    listening,
    missing_program,
    race,
    succeeded,
)
from strew_experiments.lab.ways import CURL


class Server(ABC):
    """A contender with one HTTP server; subclasses start it."""

    name: str
    restarts = False

    @abstractmethod
    def missing(self) -> str | None: ...

    @abstractmethod
    async def _serve(self, bench: Bench, source: Path) -> str:
        """Start the server on the origin; returns the file's URL when it answers."""

    def _flags(self, bench: Bench) -> list[str]:
        """Further flags of curl."""
        return []

    async def run(self, bench: Bench, source: Path, size_bytes: int) -> FinishedTransfer:
        """The clock starts when the server answers and every curl waits for the URL."""
        url = await self._serve(bench, source)

        async def ready(host: Host) -> _Curl:
            gate = Gate(host.folder / "gate")
            output = host.folder / source.name
            words = [*CURL, *self._flags(bench), "--output", str(output)]
            words += ["--config", str(gate.path)]
            process = await bench.spawn(host, words, stderr=asyncio.subprocess.PIPE)
            name = f"curl on host {host.number}"
            await gate.awaited(process, name)
            return _Curl(name, process, output, gate, line=f'url = "{url}"')

        return await race(bench, 1, ready)


class _Curl(Client):
    """One machine's curl, which is done when it ends."""

    async def done(self) -> float:
        return await succeeded(self.process, self.name)


class Nginx(Server):
    """nginx, one worker process, with sendfile."""

    name = "nginx"

    PORT = 80

    CONFIGURATION = """\
daemon off;
user root;
worker_processes 1;
pid {folder}/nginx.pid;
error_log stderr;
events {{ worker_connections 1024; }}
http {{
    access_log off;
    sendfile on;
    tcp_nopush on;
    client_body_temp_path {folder};
    proxy_temp_path {folder};
    fastcgi_temp_path {folder};
    uwsgi_temp_path {folder};
    scgi_temp_path {folder};
    server {{ listen {address}:{port}; root "{root}"; }}
}}
"""

    def missing(self) -> str | None:
        """The error if nginx or curl is not installed."""
        return missing_program("nginx", "nginx-light") or missing_program("curl", "curl")

    async def _serve(self, bench: Bench, source: Path) -> str:
        origin = bench.origin
        configuration = origin.folder / "nginx.conf"
        configuration.write_text(
            self.CONFIGURATION.format(
                folder=origin.folder, address=origin.address, port=self.PORT, root=source.parent
            )
        )
        process = await bench.spawn(
            origin, ["nginx", "-p", str(origin.folder), "-c", str(configuration), "-e", "stderr"]
        )
        await listening(process, self.PORT, "nginx")
        return f"http://{origin.address}:{self.PORT}/{quote(source.name)}"


class PlainDownload(Nginx):
    """nginx under the name of its client. With one machine it is the time of one plain download."""

    name = "curl"


class StrewServer(Server):
    """`strew serve`, whose /files any HTTP client can fetch from, with TLS."""

    name = "serve"

    def missing(self) -> str | None:
        """The error if curl is not installed."""
        return missing_program("curl", "curl")

    def _flags(self, bench: Bench) -> list[str]:
        authority = files_in(bench.origin.folder).ca
        return ["--cacert", str(authority), "--connect-to", f"::{bench.origin.address}:"]

    async def _serve(self, bench: Bench, source: Path) -> str:
        origin, key = bench.origin, FleetKey(secrets.token_bytes(SECRET_BYTES))
        (manifest,) = await stoppable(lambda step: stage(origin.folder, [source], step))
        address = Address(origin.address, TRACKER_PORT)
        words = ["serve", "--listen", str(address), "--data", str(origin.folder)]
        words += ["--quiet", "--log-level", "error"]
        child = await start_child(
            "origin", words, key, bench.folder, wrapping=bench.wrapping(origin)
        )
        bench.until_closed.push_async_callback(child.stop)
        await child.event("listening")
        connector = aiohttp.TCPConnector(socket_factory=bench.socket)
        async with aiohttp.ClientSession(connector=connector) as session:
            client = NodeClient(session, address, tls=Negotiator(keyring_of(key)))
            token = await client.address_token(manifest.id)
        root = f"https://{TRACKER_HOST}:{TRACKER_PORT}"
        return f"{root}/files/{manifest.id}/{quote(source.name)}?token={token}"
