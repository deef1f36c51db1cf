"""strew itself: an origin, `strew node` on each machine, and the command of a way (ways.py).

The tracker is the origin (`strew serve`), or a process of its own on the origin's machine, or there
is none. A tracker of its own can be killed during the transfer.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import secrets
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Literal

import aiohttp

from strew.api.client.client import NodeClient
from strew.api.client.negotiating import Negotiator
from strew.client.fleet.waiting import retrying
from strew.content.digest import ArtifactId
from strew.content.image import as_path
from strew.content.reference import Address
from strew.errors import PartialError, StrewError
from strew.node.dialling import MESH_MEMBERS_MAX, NEIGHBOURS_DEFAULT
from strew.security.fleet_key import SECRET_BYTES, FleetKey
from strew.settings.settings import NODE_PORT, TRACKER_PORT
from strew.store.system.cores import available_cores
from strew.tasks import Tasks, together
from strew.telemetry.recording import Recording
from strew_experiments.demo.child import Child, start_child
from strew_experiments.demo.fleet import (
    keyring_of,
    published_s,
    until_node_has_links,
    until_node_knows,
    until_tracker_knows,
)
from strew_experiments.demo.measure import counter_sum
from strew_experiments.lab.builds import RUNNING
from strew_experiments.lab.config import payload_bytes
from strew_experiments.lab.contender import FinishedTransfer, FirstByte
from strew_experiments.lab.network import Bench, Host, in_turns
from strew_experiments.lab.programs.race import succeeded
from strew_experiments.lab.source_server import SourceServer, serving
from strew_experiments.lab.ways import IMAGE, PUBLISHED, STORE

FOLLOWED = "lab:*"

TRACKER_DIES_RATIO = 0.3
"""When the tracker is killed, in F/B."""

RECORDED_WITHIN_S = 20.0
"""Timeout for the tracker's recording to be complete. The tracker waits 10 s for machines that do
not report."""

RECORDED_LOOK_S = 0.2

FIRST_BYTE_LOOK_S = 0.01

FIRST_CHUNKS_BYTES = 256 << 10
"""An origin that has sent so much sends chunks, and not only messages."""

SETTLED_RATIO, SETTLED_OVER_S, SETTLED_WITHIN_S = 0.5, 3.0, 60.0
"""A fleet too large for a mesh has settled when it uses at most this share of the cores over this
time. The clock does not wait longer than the last."""

SITES_LINKED_WITHIN_S = 10.0
"""How long the clock waits for all links that are possible between sites. A build may choose to
keep fewer of them."""


@dataclass(frozen=True, slots=True)
class Strew:
    """strew as a contender. `tracker` says where its tracker runs."""

    name: str = "strew"
    tracker: Literal["origin", "beside", "nowhere"] = "origin"
    tracker_dies: bool = False
    restarts: bool = True
    build: str = RUNNING

    def with_build(self, build: str) -> Strew:
        """The same contender, with the processes of a build. Its name says which."""
        name = f"{self.name}@{build}" if build != RUNNING else self.name
        return replace(self, name=name, build=build)

    def missing(self) -> str | None:
        """strew is always installed."""
        return None

    async def run(self, bench: Bench, source: Path, size_bytes: int) -> FinishedTransfer:
        """The clock starts with the way's command, or with the publication."""
        connector = aiohttp.TCPConnector(socket_factory=bench.socket)
        session = aiohttp.ClientSession(connector=connector)
        await bench.until_closed.enter_async_context(session)
        server = None
        if bench.outside is not None and bench.config.way.has_source:
            server = await bench.until_closed.enter_async_context(serving(bench.outside, source))
        elif bench.outside is not None:
            port = TRACKER_PORT if self.tracker == "origin" else NODE_PORT
            bench.confine(bench.outside, bench.origin, port)
        return await _Fleet(self, bench, session, source, server).transfer(size_bytes)


class _Fleet:
    """The processes of one run."""

    def __init__(
        self,
        contender: Strew,
        bench: Bench,
        session: aiohttp.ClientSession,
        file: Path,
        source: SourceServer | None,
    ) -> None:
        tracker = contender.tracker
        self._build = contender.build
        self._way = bench.config.way
        self._file = file
        self._stored = ""
        self._source = source
        self._bench = bench
        self._session = session
        self._key = FleetKey(secrets.token_bytes(SECRET_BYTES))
        self._tls = Negotiator(keyring_of(self._key))
        self._children: dict[int, Child] = {}
        self._is_served = tracker == "origin"
        self._tracker = Address(bench.origin.address, TRACKER_PORT) if tracker == "beside" else None
        self._tracker_dies = contender.tracker_dies
        self._origin = self._address(bench.origin)
        self._killed: int | None = None
        self._restarted = asyncio.Event()

    async def transfer(self, size_bytes: int) -> FinishedTransfer:
        bench, way = self._bench, self._way
        tracker = await self._tracker_started()
        await self._start_early_hosts()
        if way.before and self._source is not None:
            early = [host for host in bench.machines if not host.late_s]
            await together(self._run(host, way.before) for host in early)
            self._source.count_anew()
        await bench.warm()
        bench.count_traffic()  # payload moves before this process learns of the publication
        if way != PUBLISHED:
            bench.mark()
        transfer = FinishedTransfer(started_s=_now(), chunks=0)
        push = await self._pushed() if way.is_push else None
        # the question loads the origin, so it waits for the end unless something is due before
        has_schedule = bench.config.late or bench.config.kill or self._tracker_dies
        if has_schedule:
            await self._ask_for_start(push, transfer)
        async with Tasks() as tasks:
            tasks.start(self._kill(transfer.started_s))
            tasks.start(self._kill_tracker(tracker, transfer.started_s, size_bytes))
            arrivals = [self._arrival(host, push, transfer) for host in bench.machines]
            await together([*arrivals, self._kill_reader(transfer)])
        bench.stop_clock()
        if not has_schedule:
            await self._ask_for_start(push, transfer)
        if push is not None:
            await self._count(push, transfer)
        if self._source is not None:
            transfer.source_sent_bytes = self._source.sent_bytes.total()
            transfer.source_api_requests = self._source.api_requests
        return transfer

    async def _start_early_hosts(self) -> None:
        """Start the origin and the nodes that are not late, and wait until they are one fleet."""
        await self._started(self._bench.origin)
        if self._way == PUBLISHED:
            await self._store_at_origin()
        early = [host for host in self._bench.machines if not host.late_s]
        await in_turns(self._started, early)
        hosts = [self._bench.origin, *early]
        clients = [self._client(host) for host in hosts]
        if self._is_served:
            await until_tracker_knows(self._session, clients[0], self._tls, len(clients))
        else:
            members = len(clients) + (self._tracker is not None)
            await together(until_node_knows(client, members) for client in clients)
        if len(clients) <= MESH_MEMBERS_MAX:
            await self._until_linked(hosts)
        else:
            await self._until_settled()

    async def _store_at_origin(self) -> None:
        host = self._bench.origin
        upload = await self._process(host, "upload", self._command(host, STORE)[1:])
        self._stored = (await upload.event("result")).fields["artifact"]

    async def _until_settled(self) -> None:
        """Wait until the nodes have told each other of their start. That many processes need the
        cores of one machine for a while."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(SETTLED_WITHIN_S):
                busy_s = math.inf
                while busy_s > SETTLED_RATIO * available_cores() * SETTLED_OVER_S:
                    before_s = self._bench.cpu_s()
                    await asyncio.sleep(SETTLED_OVER_S)
                    busy_s = self._bench.cpu_s() - before_s

    async def _until_linked(self, hosts: list[Host]) -> None:
        """Wait until each node has a link to all that it can reach or that can reach it."""
        config = self._bench.config

        def links(own: int) -> int:
            others = (host.number for host in hosts if host.number != own)
            possible = sum(config.can_connect(own, n) or config.can_connect(n, own) for n in others)
            return min(possible, config.neighbours or NEIGHBOURS_DEFAULT)

        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(None if config.sites is None else SITES_LINKED_WITHIN_S):
                await together(
                    until_node_has_links(self._client(host), links(host.number)) for host in hosts
                )

    async def _pushed(self) -> Child:
        """Start the push. If the clock starts with the publication, wait for that."""
        host = self._publisher
        words = [*self._command(host, self._way.command)[1:], *self._bench.config.push_flags]
        push = await self._process(host, "push", words)
        if self._way == PUBLISHED:
            async with Tasks() as tasks:
                publishing = tasks.submit(_artifact(push))
                await self._until_origin_sends(publishing)
                self._bench.mark()
                await publishing
        return push

    async def _ask_for_start(self, push: Child | None, transfer: FinishedTransfer) -> None:
        """If the clock starts with the publication, ask the origin when that was."""
        if push is not None and self._way == PUBLISHED:
            origin = self._client(self._bench.origin)
            transfer.count_from(await published_s(origin, await _artifact(push)))

    async def _until_origin_sends(self, publishing: asyncio.Future[ArtifactId]) -> None:
        """Wait until the first chunks leave the origin, at most until the push reports the name.
        On fast links it does that only when nearly all chunks have spread."""
        bench = self._bench
        while not publishing.done() and bench.sent_bytes(bench.origin) < FIRST_CHUNKS_BYTES:
            await asyncio.wait([publishing], timeout=FIRST_BYTE_LOOK_S)

    @property
    def _publisher(self) -> Host:
        bench = self._bench
        hosts = {"origin": bench.origin, "node": bench.machines[0], "outside": bench.outside}
        host = hosts[self._way.runs_on]
        assert host is not None
        return host

    def _command(self, host: Host, template: tuple[str, ...]) -> list[str]:
        """A command of the way for a host."""
        registry = "" if self._source is None else self._source.registry
        if self._way.mirror:
            registry = f"{self._address(host)}/{as_path(registry)}"
        fields = {
            "file": self._file,
            "stored": self._stored,
            "at": self._origin,
            "source": "" if self._source is None else self._source.url,
            "mirror": f"http://{self._address(host)}",
            "registry": registry,
            "into": _into(host),
            "data": host.folder / "command",
        }
        return [word.format_map(fields) for word in template]

    async def _recording(self, origin: NodeClient, artifact: ArtifactId) -> Recording | None:
        """The tracker's recording of the transfer, once it is complete; None after a timeout."""
        with contextlib.suppress(TimeoutError, StrewError):
            async with asyncio.timeout(RECORDED_WITHIN_S):
                while (found := await origin.recording(artifact)).partial:
                    await asyncio.sleep(RECORDED_LOOK_S)
                return found
        return None

    async def _arrival(self, host: Host, push: Child | None, transfer: FinishedTransfer) -> None:
        """Wait until a machine has the file; start it first if it is a late one."""
        if host.late_s:
            await asyncio.sleep(transfer.started_s + host.late_s - _now())
            transfer.joined_s[host.number] = await self._started(host) - transfer.started_s
        try:
            done_s = await (
                self._downloaded(host, transfer) if push is None else self._installed(host, push)
            )
        except PartialError:
            if host.number == transfer.killed_reader:
                return
            raise
        transfer.done_s[host.number] = done_s - transfer.started_s
        transfer.outputs[host.number] = _into(host) / self._way.output

    async def _installed(self, host: Host, push: Child) -> float:
        """When a machine's node had installed what was pushed."""
        artifact = await _artifact(push)
        try:
            event = await self._children[host.number].event("transfer", artifact)
        except PartialError:
            if self._killed != host.number:
                raise
            await self._restarted.wait()
            event = await self._children[host.number].event("transfer", artifact)
        return event.at_s

    async def _downloaded(self, host: Host, transfer: FinishedTransfer) -> float:
        """Run the way's command on a machine; returns when it was done."""
        command = self._way.command
        if command[0] == "strew" or self._way.output == IMAGE:
            return await self._run(host, command)
        async with Tasks() as tasks:
            ending = tasks.submit(self._run(host, command))
            while not ending.done() and not _has_bytes(_into(host)):
                await asyncio.wait([ending], timeout=FIRST_BYTE_LOOK_S)
            if self._source is not None and not host.late_s:
                sent_bytes = self._source.sent_bytes.total()
                first = FirstByte(_now() - transfer.started_s, sent_bytes)
                transfer.first_bytes[host.number] = first
            return await ending

    async def _run(self, host: Host, template: tuple[str, ...]) -> float:
        """Run a command of the way on a machine; returns when it was done."""
        program, *words = self._command(host, template)
        name = f"{program} on host {host.number}"
        if program == "strew":
            return (await (await self._process(host, name, words)).event("result")).at_s
        _into(host).mkdir(exist_ok=True)
        # as root, skopeo would have the machines share one cache in /var/lib/containers
        own = ["env", "_CONTAINERS_ROOTLESS_UID=1", f"XDG_DATA_HOME={host.folder}", "NO_PROXY=*"]
        command = [*own, program, *words]
        process = await self._bench.spawn(host, command, stderr=asyncio.subprocess.PIPE)
        return await succeeded(process, name)

    async def _kill_reader(self, transfer: FinishedTransfer) -> None:
        """With `config.kills_reader`, kill the node that has read most, at half of the file."""
        if not self._bench.config.kills_reader or self._source is None:
            return
        await self._source.half_sent.wait()
        sent_bytes = self._source.sent_bytes
        reader = max(self._bench.machines, key=lambda host: sent_bytes[host.address])
        if not sent_bytes[reader.address]:
            raise PartialError("--kill reader: the origin reads the source, and not a node")
        transfer.killed_reader = reader.number
        await self._children[reader.number].stop()

    async def _kill(self, started_s: float) -> None:
        """Kill and restart a node, as `config.kill` says."""
        kill = self._bench.config.kill
        if kill is None:
            return
        await asyncio.sleep(started_s + kill.after_s - _now())
        self._killed = kill.number
        if kill.number in self._children:
            await self._children[kill.number].stop()
        await self._started(self._bench.hosts[kill.number])
        self._restarted.set()

    async def _tracker_started(self) -> Child | None:
        """Start a tracker of its own on the origin's machine, if the configuration has one."""
        if self._tracker is None:
            return None
        host = self._bench.origin
        words = ["serve", "--listen", str(self._tracker), "--log-level", "error"]
        words += ["--data", str(host.folder / "tracker")]
        child = await self._process(host, "tracker", words)
        await child.event("listening")
        return child

    async def _kill_tracker(self, tracker: Child | None, started_s: float, size_bytes: int) -> None:
        config = self._bench.config
        rate = config.rate_bytes_per_s if config.sites is None else config.line_bytes_per_s
        if tracker is None or not self._tracker_dies or rate is None:
            return
        await asyncio.sleep(started_s + TRACKER_DIES_RATIO * size_bytes / rate - _now())
        await tracker.stop()

    async def _started(self, host: Host) -> float:
        """Start a host's node; returns when its port was open (time of the event loop)."""
        words = ["serve" if self._is_served and not host.number else "node"]
        joined = self._tracker or self._origin
        if host.number or self._tracker is not None:
            words += ["--join", str(joined)]
        words += ["--listen", str(self._address(host)), "--data", str(host.folder)]
        words += ["--log-level", "error"]
        if host.number:
            words += ["--follow", FOLLOWED, "--into", str(_into(host))]
        words += self._source_flags(host)
        if self._bench.config.neighbours is not None:
            words += ["--neighbours", str(self._bench.config.neighbours)]
        if host.number:
            words += self._bench.config.node_flags
        name = f"node {host.number}" if host.number else "origin"
        child = self._children[host.number] = await self._process(host, name, words)
        return (await child.event("listening")).at_s

    def _source_flags(self, host: Host) -> list[str]:
        """The flags that let a host's node read the source, and offer the way's mirror."""
        if self._source is None:
            return []
        upstream = self._source.url if self._way.mirror == "oci" else self._source.address
        words = ["--mirror-upstream", upstream, "--hf-upstream", self._source.url]
        if self._way.mirror and host.number:
            words += ["--mirror", self._way.mirror, "--mirror-allow", host.address]
        return words

    async def _process(self, host: Host, name: str, words: list[str]) -> Child:
        variables = {} if self._source is None else self._source.variables
        if zone := self._bench.config.zone_of(host.number):
            variables = {**variables, "STREW_ZONE": zone}
        child = await start_child(
            name,
            [*words, "--quiet"],
            self._key,
            self._bench.folder,
            wrapping=self._bench.wrapping(host),
            program=self._build,
            variables=variables,
        )
        self._bench.until_closed.push_async_callback(child.stop)
        return child

    async def _count(self, push: Child, transfer: FinishedTransfer) -> None:
        """Ask all nodes for their counters of what was pushed."""
        artifact = await _artifact(push)
        transfer.chunks = (await push.event("published")).fields["chunks"]
        hosts = self._bench.hosts
        origin, *nodes = await in_turns(lambda host: retrying(self._client(host).node), hosts)
        if self._source is None:  # what is read from a source also spreads under other ids
            transfer.origin_sent_bytes = counter_sum("sent_bytes", [artifact], [origin])
            transfer.duplicate_bytes = counter_sum("duplicate_bytes", [artifact], nodes)
        publisher = self._publisher
        if publisher != self._bench.origin:
            link_bytes = self._bench.sent_bytes(publisher)
            own_node = nodes[:1] if publisher in self._bench.machines else []
            transfer.source_sent_bytes = payload_bytes(
                link_bytes, publisher.rate_bytes_per_s
            ) - counter_sum("sent_bytes", [artifact], own_node)
        if self._bench.config.recorded and self._is_served:
            transfer.recording = await self._recording(self._client(hosts[0]), artifact)

    def _address(self, host: Host) -> Address:
        is_tracker = self._is_served and not host.number
        return Address(host.address, TRACKER_PORT if is_tracker else NODE_PORT)

    def _client(self, host: Host) -> NodeClient:
        return NodeClient(self._session, self._address(host), tls=self._tls)


async def _artifact(push: Child) -> ArtifactId:
    """Wait until a push has published its artifact. PartialError."""
    return ArtifactId((await push.event("published")).fields["artifact"])


def _has_bytes(folder: Path) -> bool:
    return any(path.is_file() and path.stat().st_size for path in folder.rglob("*"))


def _into(host: Host) -> Path:
    return host.folder / "into"


def _now() -> float:
    return asyncio.get_running_loop().time()
