"""A fleet of real processes on loopback, which has a fleet key."""

import asyncio
import ssl
import sys
import time
from dataclasses import dataclass
from functools import cache
from pathlib import Path

import aiohttp

from bench.harness.figures import GB, GIB
from bench.harness.processes import Process, Processes
from strew.api.client.client import NodeClient
from strew.api.client.negotiating import Negotiator
from strew.content.digest import ArtifactId
from strew.content.reference import Address, parse_name
from strew.protocol.publication import Publication
from strew.security.certificates.authority import Authority
from strew.security.certificates.identity import NODE_HOST, Certified, Enrolment
from strew.security.certificates.keyring import Keyring
from strew.security.fleet_key import FleetKey
from strew_experiments.demo.fleet import keyring_of

KEY = FleetKey(bytes(range(32)))
SETTLE_S = 0.5
"""Pause after the last node has joined, so that its start is not measured."""

PUSH_WITHIN_S = 600.0


@cache
def tls_of(node: str = "", key: FleetKey = KEY) -> ssl.SSLContext:
    """The TLS context of the machine with this id, or that of a command that publishes."""
    if not node:
        return keyring_of(key).client
    machine = Certified(node, enrolment=Enrolment(int(time.time() * 1000), node))
    return Keyring(Authority.of_key(key).in_memory(machine, [NODE_HOST])).client


def client_of(session: aiohttp.ClientSession, address: Address) -> NodeClient:
    """A client that has the fleet key."""
    return NodeClient(session, address, tls=Negotiator(keyring_of(KEY)))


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


class Fleet:
    """The tracker and origin, and the nodes that joined it."""

    def __init__(
        self,
        processes: Processes,
        folder: Path,
        *,
        plain: bool = False,
        python: str = sys.executable,
    ) -> None:
        self._plain = {"STREW_PLAIN_PAYLOAD": "yes"} if plain else {}
        self._python = python
        self._processes = processes
        self._folder = folder
        self.serve = self.strew("serve", "--listen", "127.0.0.1:0", "--data", str(folder / "serve"))
        event = self.serve.wait_for("listening")
        self.address = Address(event["host"], event["port"])
        self.push_peak_bytes = 0
        self._nodes_made = 0

    def strew(self, *arguments: str) -> Process:
        environment = {"STREW_FLEET_KEY": KEY.text} | self._plain
        return self._processes.start(
            self._python, "-m", "strew", *arguments, "--json", **environment
        )

    def push(self, path: Path | str, name: str, *more: str, tag: int = 1) -> ArtifactId:
        """Run `strew push`. Afterwards the origin has the artifact; with `--wait`, all nodes that
        follow the name have it too."""
        words = ("push", str(path), f"{name}:{tag}", "--at", str(self.address), *more)
        push = self.strew(*words)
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
        process = self.strew(
            *("node", "--listen", "127.0.0.1:0", "--join", str(self.address)),
            *("--follow", f"{name}:*", "--into", str(folder / "into")),
            *("--data", str(folder / "data")),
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
                client = client_of(session, self.address)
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
