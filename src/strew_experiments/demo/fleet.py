"""A temporary fleet on loopback: `strew serve`, or a first `strew node`, and more `strew node`."""

from __future__ import annotations

import asyncio
import re
import secrets
import time
from collections.abc import AsyncIterator, Coroutine, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, TypeVar

import aiohttp

from strew.api.client.client import NodeClient
from strew.api.client.negotiating import Negotiator
from strew.client.fleet.waiting import retrying
from strew.content.digest import ArtifactId
from strew.content.manifest import Manifest
from strew.content.reference import Address
from strew.errors import UnavailableError
from strew.security.certificates.authority import Authority
from strew.security.certificates.identity import USER_DIGITS, Certified
from strew.security.certificates.keyring import Keyring
from strew.security.fleet_key import SECRET_BYTES, FleetKey
from strew.settings.quantity import exact_rate
from strew.store.disk import DiskStore
from strew.tasks import Step, Tasks, stoppable, together
from strew_experiments.demo.child import Child, start_child

Value = TypeVar("Value")

ANY_PORT = "127.0.0.1:0"

FOLLOWED = "demo:*"

START_WITHIN_S = 30.0
START_EACH_S = 2.0
"""Timeout of the start. A process takes half a second of one core, and more on slow machines."""

LOOK_EVERY_S = 0.02
"""For each machine that is waited for: the answers grow with the fleet, and take its processors."""

_STREAMS = re.compile(r"^strew_tracker_event_streams ([0-9.]+)$", re.MULTILINE)


@dataclass(frozen=True, slots=True)
class DemoMember:
    """One node of the fleet, or its origin."""

    name: str
    child: Child
    client: NodeClient
    address: Address


def keyring_of(key: FleetKey) -> Keyring:
    """The keyring of a command that has the fleet key."""
    command = Certified(secrets.token_hex(USER_DIGITS // 2), publishes=True)
    return Keyring(Authority.of_key(key).in_memory(command))


class DemoFleet:
    """Made by `open_fleet`. `staged` are the artifacts that the origin has at the start. It sets a
    fleet key, as an operator may, so that its nodes need no tokens."""

    def __init__(self, folder: Path, session: aiohttp.ClientSession) -> None:
        self._folder = folder
        self._session = session
        self._key = FleetKey(secrets.token_bytes(SECRET_BYTES))
        self._tls = Negotiator(keyring_of(self._key))
        self._children: list[Child] = []
        self.staged: list[Manifest] = []
        self.dashboard = ""
        """The dashboard's address, with a read token."""
        self.origin: DemoMember
        self.nodes: list[DemoMember] = []

    @property
    def pids(self) -> list[int]:
        """The processes of the origin and of all nodes."""
        return [member.child.pid for member in (self.origin, *self.nodes)]

    @property
    def joining(self) -> dict[str, str]:
        """Environment variables with which strew's commands reach this fleet, and nodes join it."""
        at = str(self.origin.address)
        return {"STREW_FLEET_KEY": self._key.text, "STREW_AT": at, "STREW_JOIN": at}

    async def until_one_ends(self) -> None:
        """Wait until the origin or a node ends, and raise PartialError."""
        raise await first_of(*(member.child.ended() for member in (self.origin, *self.nodes)))

    async def push(self, path: Path, reference: str) -> Child:
        """Start `strew push`; it ends with the fleet."""
        return await self._start(
            "push", ["push", str(path), reference, "--at", str(self.origin.address)]
        )

    async def start(
        self,
        nodes: int,
        rate_bytes_per_s: int | None,
        staged: Sequence[Path],
        *,
        trackerless: bool,
    ) -> None:
        """Start origin and nodes, and wait until they know each other."""
        self.staged = await stoppable(lambda step: stage(self._folder / "origin", staged, step))
        limit = exact_rate(rate_bytes_per_s)
        first = ["node" if trackerless else "serve", "--listen", ANY_PORT, "--rate-up", limit]
        self.origin = await self._ready(await self._start_member("origin", first))
        for manifest in self.staged:
            await self.origin.client.put_manifest(manifest.id, manifest.raw)
        node = ["node", "--join", str(self.origin.address), "--listen", ANY_PORT]
        node += ["--follow", FOLLOWED, "--rate", limit]
        children = [
            await self._start_member(f"node {number}", node) for number in range(1, nodes + 1)
        ]
        where = ["--at", str(self.origin.address), "--data", str(self._place("origin"))]
        making = await self._start("token", ["token", "new", "--role", "read", *where])
        token = (await making.event("result")).fields["token"]
        self.dashboard = f"http://{self.origin.address}/#token={token}"
        self.nodes = [await self._ready(child) for child in children]
        if trackerless:
            members = (self.origin, *self.nodes)
            await together(until_node_knows(m.client, len(members)) for m in members)
        else:
            await until_tracker_knows(self._session, self.origin.client, self._tls, nodes + 1)
            # a node downloads only from members that it knows
            await together(until_node_knows(m.client, nodes + 1) for m in self.nodes)

    async def _start_member(self, name: str, arguments: Sequence[str]) -> Child:
        place = self._place(name)
        into = place / "into"
        into.mkdir(parents=True)
        places = ["--data", str(place)]
        if arguments[0] == "node":
            places += ["--into", str(into)]
        return await self._start(name, [*arguments, *places, "--log-level", "error"])

    async def _start(self, name: str, arguments: Sequence[str]) -> Child:
        child = await start_child(name, [*arguments, "--quiet"], self._key, self._folder)
        self._children.append(child)
        return child

    async def _ready(self, child: Child) -> DemoMember:
        """Wait until a member's port is open."""
        fields = (await child.event("listening")).fields
        address = Address(fields["host"], fields["port"])
        client = NodeClient(self._session, address, tls=self._tls)
        return DemoMember(child.name, child, client, address)

    def _place(self, name: str) -> Path:
        return self._folder / name.replace(" ", "-")

    async def stop(self) -> None:
        """End all processes."""
        await together(child.stop() for child in self._children)


@asynccontextmanager
async def open_fleet(
    folder: Path,
    nodes: int,
    rate_bytes_per_s: int | None,
    staged: Sequence[Path] = (),
    *,
    trackerless: bool = False,
) -> AsyncIterator[DemoFleet]:
    """Start an origin that has the files `staged`, and nodes that have nothing.

    The origin is also the tracker; with `trackerless` it is a node like the others. The rate limits
    nodes in both directions, and the origin only in sending, because it only receives what is
    pushed to it. All processes end with the context. PartialError, UnavailableError.
    """
    async with aiohttp.ClientSession() as session:
        fleet = DemoFleet(folder, session)
        try:
            async with asyncio.timeout(START_WITHIN_S + START_EACH_S * nodes) as scope:
                await fleet.start(nodes, rate_bytes_per_s, staged, trackerless=trackerless)
        except TimeoutError:
            await fleet.stop()
            if not scope.expired():
                raise
            raise UnavailableError(
                f"{nodes} nodes did not start in time", hint="give fewer --nodes"
            ) from None
        except BaseException:
            await fleet.stop()
            raise
        try:
            yield fleet
        finally:
            await fleet.stop()


def stage(folder: Path, paths: Sequence[Path], step: Step) -> list[Manifest]:
    """Add files to the store of an origin before it starts. The files stay where they are."""
    if not paths:
        return []
    store = DiskStore(folder)
    try:
        return [store.ingest(path, on_progress=lambda *_: step()) for path in paths]
    finally:
        store.close()


# --- waiting for a fleet -------------------------------------------------------------------------


async def first_of(*jobs: Coroutine[Any, Any, Value]) -> Value:
    """Run all jobs until one ends, and cancel the others. Returns or raises what that one did."""
    async with Tasks() as group:
        tasks = [group.submit(job) for job in jobs]
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        return next(task for task in tasks if task.done()).result()


async def published_s(origin: NodeClient, artifact: ArtifactId) -> float:
    """When the origin published an artifact, in the time of the event loop. The clock of a run
    starts there, because nodes learn of the name before this process does. The answer shares the
    origin's link with payload, so on a slow one it may take more than one try."""
    unix_s = (await retrying(lambda: origin.swarm(artifact))).published_s
    assert unix_s is not None
    return asyncio.get_running_loop().time() - (time.time() - unix_s)


async def until_tracker_knows(
    session: aiohttp.ClientSession, tracker: NodeClient, tls: Negotiator, members: int
) -> None:
    """Wait until the tracker knows this many members, and each has opened its event stream."""
    while await _streams(session, tracker, tls) < members or len(await tracker.nodes()) < members:
        await asyncio.sleep(LOOK_EVERY_S * members)


async def until_node_knows(node: NodeClient, members: int) -> None:
    """Wait until a node knows this many members, itself included."""
    while len(await node.nodes()) < members:
        await asyncio.sleep(LOOK_EVERY_S * members)


async def until_node_has_links(node: NodeClient, links: int) -> None:
    """Wait until a node has this many links. In a small fleet nodes keep links to each other."""
    while (await node.node()).links < links:
        await asyncio.sleep(LOOK_EVERY_S * links)


async def _streams(session: aiohttp.ClientSession, tracker: NodeClient, tls: Negotiator) -> float:
    """The number of open event streams at the tracker."""
    async with session.get(f"https://{tracker.address}/metrics", ssl=tls.keyring.client) as answer:
        answer.raise_for_status()
        found = _STREAMS.search(await answer.text())
    return float(found[1]) if found else 0.0
