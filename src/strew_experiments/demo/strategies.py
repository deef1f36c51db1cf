"""The strategies of a demo; strew_experiments.sim.baselines simulates the same ones.

In all but `swarm` this process tells each node which part to download from which other node. Parts
are artifacts of their own, which the origin has before the clock starts.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Literal, get_args

from strew.content.digest import ArtifactId
from strew.tasks import together
from strew_experiments.demo.fleet import DemoFleet, DemoMember, published_s
from strew_experiments.sim.baselines import servers as baselines

Strategy = Literal["single", "replicated", "sharded", "scatter", "swarm"]

STRATEGIES: tuple[Strategy, ...] = get_args(Strategy)

REFERENCE = "demo:input"


@dataclass(frozen=True, slots=True)
class Part:
    """An artifact that each node must get: the whole file or a part of it."""

    artifact: ArtifactId
    size_bytes: int
    chunks: int


@dataclass(slots=True)
class DemoTransfer:
    """One transfer. The strategy must call `begin` when its clock starts.

    `parts` are in the order of the file. `done_s` is the time at which each node got its last part,
    `paths` has the path of each part on each node.
    """

    fleet: DemoFleet
    source: Path
    servers: int
    on_begin: Callable[[], None]
    parts: list[Part] = field(default_factory=list)
    started_s: float = 0.0
    done_s: dict[str, float] = field(default_factory=dict)
    paths: dict[tuple[str, ArtifactId], Path] = field(default_factory=dict)

    def __post_init__(self) -> None:
        self.parts = [Part(m.id, m.size_bytes, m.chunk_count) for m in self.fleet.staged]

    @property
    def artifacts(self) -> list[ArtifactId]:
        return [part.artifact for part in self.parts]

    def copies(self) -> list[list[Path]]:
        """The paths of each node's parts, when all have arrived."""
        nodes = self.fleet.nodes
        return [[self.paths[node.name, part.artifact] for part in self.parts] for node in nodes]

    def begin(self, at_s: float | None = None) -> None:
        """Start the clock now, or at an earlier time of the event loop."""
        self.started_s = asyncio.get_running_loop().time() if at_s is None else at_s
        self.on_begin()

    async def fetch(self, node: DemoMember, part: Part, source: DemoMember) -> None:
        """Let a node download a part from one other member, and wait until it has the part."""
        await node.client.fetch(part.artifact, (source.address,), only_sources=True)
        await self.arrival(node, part.artifact)

    async def arrival(self, node: DemoMember, artifact: ArtifactId) -> None:
        """Wait until a node has an artifact."""
        event = await node.child.event("transfer", artifact)
        self.paths[node.name, artifact] = Path(event.fields["path"])
        self.done_s[node.name] = event.at_s - self.started_s


def servers_of(strategy: Strategy, nodes: int, servers: int) -> int:
    """How many nodes get the file or a part first, and then serve others."""
    if strategy == "scatter":
        return nodes
    return baselines.servers_of(nodes, servers) if strategy in ("replicated", "sharded") else 0


def parts_of(strategy: Strategy, nodes: int, servers: int) -> int:
    """Into how many parts the origin's file is cut; 0 if it gets the file by `strew push`."""
    if strategy == "swarm":
        return 0
    return servers_of(strategy, nodes, servers) if strategy in ("sharded", "scatter") else 1


async def distribute(strategy: Strategy, transfer: DemoTransfer) -> None:
    """Distribute the file with this strategy. PartialError, UnavailableError."""
    await _RUN[strategy](transfer)


async def _single(transfer: DemoTransfer) -> None:
    transfer.begin()
    fleet = transfer.fleet
    await together(transfer.fetch(node, transfer.parts[0], fleet.origin) for node in fleet.nodes)


async def _replicated(transfer: DemoTransfer) -> None:
    transfer.begin()
    origin, nodes, part = transfer.fleet.origin, transfer.fleet.nodes, transfer.parts[0]
    servers, others = nodes[: transfer.servers], nodes[transfer.servers :]
    await together(transfer.fetch(server, part, origin) for server in servers)
    sources = [origin, *servers]
    await together(
        transfer.fetch(node, part, sources[number % len(sources)])
        for number, node in enumerate(others)
    )


async def _in_parts(transfer: DemoTransfer) -> None:
    """Each server gets its part; when all have theirs, every node downloads the parts it lacks."""
    transfer.begin()
    origin, nodes = transfer.fleet.origin, transfer.fleet.nodes
    held = list(zip(nodes[: transfer.servers], transfer.parts, strict=True))
    await together(transfer.fetch(server, part, origin) for server, part in held)
    await together(
        transfer.fetch(node, part, server)
        for node in nodes
        for server, part in held
        if node is not server
    )


async def _swarm(transfer: DemoTransfer) -> None:
    fleet = transfer.fleet
    push = await fleet.push(transfer.source, REFERENCE)
    fields = (await push.event("published")).fields
    part = Part(ArtifactId(fields["artifact"]), fields["size_bytes"], fields["chunks"])
    transfer.parts = [part]
    transfer.begin(await published_s(fleet.origin.client, part.artifact))
    await together(transfer.arrival(node, part.artifact) for node in fleet.nodes)


_RUN: dict[Strategy, Callable[[DemoTransfer], Awaitable[None]]] = {
    "single": _single,
    "replicated": _replicated,
    "sharded": _in_parts,
    "scatter": _in_parts,
    "swarm": _swarm,
}
