"""A fleet of real processes on loopback, of profile lab or strict."""

import asyncio
import sys
import time
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path

import aiohttp

from bench.harness.figures import GB, GIB
from bench.harness.processes import Process, Processes
from strew.agent.trust.hand_made import HandMade
from strew.api.client.client import HandMadeTls, NodeClient
from strew.content.digest import ArtifactId
from strew.content.reference import Address, parse_name
from strew.fleet_key import FleetKey
from strew.protocol.publication import Publication
from strew.security.certificates.authority import CERTIFICATE_FILE, Authority
from strew.security.certificates.files import write_private, write_public
from strew.security.certificates.pem import TlsFiles

KEY = FleetKey(bytes(range(32)))
SETTLE_S = 0.5
"""Pause after the last node has joined, so that its start is not measured."""

PUSH_WITHIN_S = 600.0


@dataclass(frozen=True, slots=True)
class Delivery:
    """One artifact on one node. Times are Unix times; file times tick every few ms.

    `written_s` is when the last chunk was written; `placed_s` when
    the file was made durable and renamed, its ctime.
    """

    published_s: float
    started_s: float
    written_s: float
    placed_s: float
    size_bytes: int

    @property
    def gb_per_s(self) -> float:
        """From the start of the transfer to its last verified byte."""
        return self.size_bytes / (self.written_s - self.started_s) / GB


@dataclass(frozen=True, slots=True)
class Round:
    """One publication, fetched by all nodes."""

    deliveries: tuple[Delivery, ...]
    serve_cpu_s: float
    nodes_cpu_s: float
    nodes_peak_bytes: int
    serve_peak_bytes: int

    @property
    def delivered_gib(self) -> float:
        return sum(delivery.size_bytes for delivery in self.deliveries) / GIB

    @property
    def cpu_s_per_gib(self) -> float:
        """CPU time of all processes per GiB delivered, with fsync and rename."""
        return (self.serve_cpu_s + self.nodes_cpu_s) / self.delivered_gib

    @property
    def written_s(self) -> float:
        """From publication to the last byte of the last node."""
        return max(delivery.written_s - delivery.published_s for delivery in self.deliveries)

    @property
    def placed_s(self) -> float:
        """From publication to the file being in its place on the last node."""
        return max(delivery.placed_s - delivery.published_s for delivery in self.deliveries)


class Node:
    """A `strew node` that follows one name into a folder of its own."""

    def __init__(self, process: Process, into: Path, port: int) -> None:
        self.port = port
        self.process = process
        self.into = into

    def delivered(self, published_s: float) -> Delivery:
        """Wait for its next transfer to be in place."""
        event = self.process.wait_for("transfer")
        status = Path(event["path"]).stat()
        return Delivery(
            published_s=published_s,
            started_s=event["at_s"] - event["seconds"],
            written_s=event["at_s"] - event["installing_seconds"],
            placed_s=status.st_ctime,
            size_bytes=event["size_bytes"],
        )


class Certificates:
    """A CA in a folder, for a fleet of profile strict."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._authority = Authority.make(folder, "bench", datetime.now(UTC))

    def files(self, name: str) -> TlsFiles:
        """A new certificate for a process."""
        issued = self._authority.issue(name, (), datetime.now(UTC))
        certificate, key = self._folder / f"{name}.pem", self._folder / f"{name}.key"
        write_public(certificate, issued.certificate)
        write_private(key, issued.key)
        return TlsFiles(self._folder / CERTIFICATE_FILE, certificate, key)

    def environment(self, name: str) -> dict[str, str]:
        """The settings with which a process called `name` joins the fleet."""
        files = self.files(name)
        return {
            "STREW_PROFILE": "strict",
            "STREW_TLS_CA": str(files.ca),
            "STREW_TLS_CERT": str(files.certificate),
            "STREW_TLS_KEY": str(files.key),
        }

    def client(self) -> HandMadeTls:
        """The TLS context for a client in this process."""
        return HandMadeTls(HandMade(self.files("client"), None).keyring).for_named


class Fleet:
    """The tracker and origin, and the nodes that joined it."""

    def __init__(
        self,
        processes: Processes,
        folder: Path,
        *,
        strict: bool = False,
        plain: bool = False,
        python: str = sys.executable,
    ) -> None:
        self._plain = {"STREW_PLAIN_PAYLOAD": "yes"} if plain else {}
        self._python = python
        self._processes = processes
        self._folder = folder
        self._certificates = Certificates(folder / "tls") if strict else None
        self._publishing: dict[str, str] = {}
        self.serve = self._strew(
            "serve", "--listen", "127.0.0.1:0", "--data", str(folder / "serve"), name="serve"
        )
        event = self.serve.wait_for("listening")
        self.address = Address(event["host"], event["port"])
        if strict:
            made = self._strew(
                *("token", "new", "--role", "publish", "--at", str(self.address)),
                *("--data", str(folder / "serve")),
                name="token",
            )
            token = made.wait_for("result")["token"]
            self._publishing = {"STREW_TOKEN": token, "STREW_TRUST": event["publisher"]}
        self.push_peak_bytes = 0
        self._nodes_made = 0

    def _strew(self, *arguments: str, name: str) -> Process:
        environment = {"STREW_FLEET_KEY": KEY.text} | self._publishing | self._plain
        if self._certificates is not None:
            environment |= self._certificates.environment(name)
        return self._processes.start(
            self._python, "-m", "strew", *arguments, "--json", **environment
        )

    def push(self, path: Path | str, name: str, *more: str, tag: int = 1) -> ArtifactId:
        """Run `strew push`. Afterwards the origin has the artifact; with `--wait`, all nodes that
        follow the name have it too."""
        words = ("push", str(path), f"{name}:{tag}", "--at", str(self.address), *more)
        push = self._strew(*words, name="push")
        push.ended(PUSH_WITHIN_S)
        self.push_peak_bytes = push.peak_bytes
        artifact = ArtifactId(push.wait_for("result")["artifact"])
        self._processes.stop(push)
        return artifact

    def node(self, name: str) -> Node:
        """Start a node with an empty store. It follows `name`, which must be new: otherwise it
        would download the latest version at once."""
        self._nodes_made += 1
        folder = self._folder / f"node-{self._nodes_made}"
        process = self._strew(
            *("node", "--listen", "127.0.0.1:0", "--join", str(self.address)),
            *("--follow", f"{name}:*", "--into", str(folder / "into")),
            *("--data", str(folder / "data")),
            name=name,
        )
        return Node(process, folder / "into", process.wait_for("listening")["port"])

    def stop(self, nodes: list[Node]) -> None:
        """End nodes and delete their files."""
        for node in nodes:
            self._processes.stop(node.process)
            for path in sorted(node.into.parent.rglob("*"), reverse=True):
                path.rmdir() if path.is_dir() else path.unlink()

    def publish(self, artifact: ArtifactId, reference: str) -> float:
        """Publish an artifact under a name that nodes follow, as `strew push ID NAME` does.

        Returns the time just before the request.
        """

        async def ask() -> tuple[float, Publication]:
            async with aiohttp.ClientSession() as session:
                certificates = self._certificates
                tls = certificates.client() if certificates is not None else None
                client = NodeClient(
                    session, self.address, KEY, self._publishing.get("STREW_TOKEN", ""), tls=tls
                )
                await client.artifact(artifact)  # opens the connection
                published_s = time.time()
                return published_s, await client.publish(parse_name(reference), artifact)

        return asyncio.run(ask())[0]

    def spread(self, artifact: ArtifactId, reference: str, nodes: list[Node]) -> Round:
        """Publish to idle nodes and wait until all have it."""
        time.sleep(SETTLE_S)
        serve_cpu_s = self.serve.cpu_s()
        nodes_cpu_s = sum(node.process.cpu_s() for node in nodes)
        published_s = self.publish(artifact, reference)
        deliveries = tuple(node.delivered(published_s) for node in nodes)
        return Round(
            deliveries=deliveries,
            serve_cpu_s=self.serve.cpu_s() - serve_cpu_s,
            nodes_cpu_s=sum(node.process.cpu_s() for node in nodes) - nodes_cpu_s,
            nodes_peak_bytes=max(node.process.rss_peak_bytes() for node in nodes),
            serve_peak_bytes=self.serve.rss_peak_bytes(),
        )
