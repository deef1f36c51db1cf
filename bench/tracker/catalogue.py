"""Turns of the event loop with many names, machines and artifacts, at a tracker and at a node
without one (`python -m bench.tracker.turns`).

The process and its store, names and HTTP API are real; the machines are announces and entries of
gossip without a process, at loopback addresses where nothing listens.
"""

import asyncio
import random
import sys
import tempfile
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any, NamedTuple

import aiohttp

from bench.harness.fleet import KEY, client_of
from strew.agent.data_folder import open_guard, open_tracker, peer_id_in
from strew.agent.process import Process
from strew.agent.roles.node import open_node
from strew.agent.roles.tracker import TrackerProcess, open_tracker_process
from strew.content.digest import ArtifactId
from strew.content.manifest import Manifest
from strew.content.reference import Address, Name
from strew.discovery.announce.protocol import Announce, Holding
from strew.discovery.announce.records import ArtifactFacts, PutPublication
from strew.discovery.announce.registry import AnnounceReceived
from strew.discovery.gossip.exchange import ExchangeRequested
from strew.discovery.gossip.protocol import Entries, Held, Member, Rumour
from strew.node.pending import Remembered
from strew.protocol.messages import PeerId, swarm_key_of
from strew.protocol.publication import Publication
from strew.security.certificates.holders import CertificateHolders
from strew.security.issuers.custody import Custody
from strew.security.members.protection import Protection
from strew.security.members.trusting import open_trusting
from strew.settings.config import load
from strew.store.disk import DiskStore

HELD = 20
"""Artifacts that each machine has."""

FOLLOWS = ("app-7:*", "base:*")
"""What machines follow: some of the names."""

PAUSE_S = 2.0
"""After each step, for what follows it in the background."""

WATCHED_S = 5.0

READ = (
    "import sys, urllib.request as u; from bench.harness.fleet import tls_of; "
    "print(len(u.urlopen(sys.argv[1], timeout=600, context=tls_of()).read()))"
)


class Sizes(NamedTuple):
    names: int
    machines: int
    artifacts: int


class Catalogue:
    """Artifacts in a store, and their names and holders."""

    def __init__(self, folder: Path, sizes: Sizes) -> None:
        self.folder, self.sizes = folder, sizes
        store = DiskStore(folder)
        self.manifests: list[Manifest] = []
        for number in range(sizes.artifacts):
            file = folder / f"app-{number}"
            file.write_bytes(random.Random(number).randbytes(1000))
            manifest = store.ingest(file)
            store.pin(manifest.id)
            self.manifests.append(manifest)
        store.close()

    def names(self) -> list[Publication]:
        """Unsigned; each artifact has as many as any other."""
        return [
            Publication(
                reference=f"app-{number % len(self.manifests)}:{number // len(self.manifests)}",
                artifact=manifest.id,
                version=1 + number,
                size_bytes=manifest.size_bytes,
                chunk_count=manifest.chunk_count,
                published_s=1.0 + number,
                name=manifest.name,
            )
            for number in range(self.sizes.names)
            for manifest in [self.manifests[number % len(self.manifests)]]
        ]

    def held(self, machine: int) -> list[Manifest]:
        """What a machine has."""
        return [self.manifests[(7 * machine + n) % len(self.manifests)] for n in range(HELD)]


def _address(machine: int) -> tuple[PeerId, str, int]:
    peer = PeerId(f"{random.Random(machine).getrandbits(128):032x}")
    return peer, f"127.{1 + (machine >> 16)}.{machine >> 8 & 255}.{1 + machine % 250}", 9


def announce_of(catalogue: Catalogue, machine: int) -> Announce:
    peer, host, port = _address(machine)
    held = (
        Holding(artifact=manifest.id, have_chunks=1, chunk_count=1, state="seeding")
        for manifest in catalogue.held(machine)
    )
    return Announce(node=peer, port=port, host=host, follows=FOLLOWS, holdings=tuple(held))


def rumours_of(catalogue: Catalogue, machine: int) -> list[Rumour]:
    peer, host, port = _address(machine)
    member = Member(peer, host, port, "", FOLLOWS, 1)
    held = [
        Held(peer, swarm_key_of(manifest.id), 1, 1, b"", number + 1, "seeding")
        for number, manifest in enumerate(catalogue.held(machine))
    ]
    return [member, *held]


@asynccontextmanager
async def opened(folder: Path, *, is_tracker: bool) -> AsyncIterator[Process]:
    """The process, started on what the folder has."""
    flags = {"listen": "127.0.0.1:0", "data": str(folder), "fleet-key": KEY.text}
    settings = load(flags, environ={}, role="serve" if is_tracker else "node").settings
    async with AsyncExitStack() as stack:
        store = DiskStore(folder)
        stack.callback(store.close)
        custody = Custody(settings, peer_id_in(folder), CertificateHolders(folder))
        trusting = stack.enter_context(open_trusting(settings, folder, publishes=True))
        protection = Protection.of_member(settings, trusting, custody.holding)
        guard = await stack.enter_async_context(open_guard(settings))
        if not is_tracker:
            node = open_node(settings, store, protection, guard, seeds=(), custody=custody)
            yield await stack.enter_async_context(node)
            return
        opening = open_tracker(folder, protection.keyring, guard, trusting)
        tracker = await stack.enter_async_context(opening)
        process = open_tracker_process(settings, store, protection, tracker, custody)
        yield await stack.enter_async_context(process)


async def fill(process: Process, catalogue: Catalogue) -> None:
    """Bring names and machines. At a tracker the machines announce, and are members too."""
    signatory = process.trusting.signatory
    tracker = process.tracker if isinstance(process, TrackerProcess) else None
    names = [signatory.sign(name, name.published_s) for name in catalogue.names()]
    machines = range(catalogue.sizes.machines)
    if tracker is not None:
        for manifest in catalogue.manifests:
            tracker.state.put_manifest(ArtifactFacts.from_manifest(manifest, 1.0), manifest.raw)
        await asyncio.to_thread(tracker.state.apply, [PutPublication(name) for name in names])
        for machine in machines:
            announce = announce_of(catalogue, machine)
            tracker._decide(AnnounceReceived(announce, announce.host or "", "", is_gone=True))
            if machine % 20 == 0:
                await asyncio.sleep(0)
    for number, name in enumerate(names if tracker is None else ()):
        process.driver.tell(Remembered(name, ()))
        if number % 50 == 0:
            await asyncio.sleep(0)
    for first in range(0, len(machines), 50):
        some = machines[first : first + 50]
        rumours = [rumour for machine in some for rumour in rumours_of(catalogue, machine)]
        sender = rumours_of(catalogue, first)[0]
        assert isinstance(sender, Member)
        process.driver.tell(ExchangeRequested(first, Entries(sender, tuple(rumours))))
        await asyncio.sleep(0.01)


async def read(
    process: Process, path: str, limit_bytes: int = 1 << 30
) -> asyncio.subprocess.Process:
    """Another process reads this."""
    url = f"https://127.0.0.1:{process.address[1]}/api/v1/{path}"
    command = (sys.executable, "-c", READ, url)
    return await asyncio.create_subprocess_exec(*command, stdout=asyncio.subprocess.DEVNULL)


async def measure(
    sizes: Sizes, note: Callable[[str], Awaitable[None]], *, is_tracker: bool
) -> None:
    """Take the steps, and call `note` with the name of each after it."""
    with tempfile.TemporaryDirectory() as text:
        folder = Path(text)
        catalogue = await asyncio.to_thread(Catalogue, folder, sizes)
        async with opened(folder, is_tracker=is_tracker) as process:
            await fill(process, catalogue)
            await asyncio.sleep(PAUSE_S)
            await note("(filled)")
            artifact = catalogue.manifests[7].id
            await steps(process, artifact, note)
        async with opened(folder, is_tracker=is_tracker) as process:
            await note("start")


async def steps(
    process: Process, artifact: ArtifactId, note: Callable[[str], Awaitable[None]]
) -> None:
    """What users do with a process that runs."""
    requests: dict[str, tuple[str, ...]] = {
        "ls": ("names", "artifacts"),
        "status NAME": ("names/app-7/1", f"swarms/{artifact}"),
        "GET /nodes": ("nodes",),
        "GET /transfers": ("transfers",),
    }
    for step, paths in requests.items():
        for path in paths:
            assert not await (await read(process, path)).wait(), path
        await note(step)
    watching = await read(process, f"events?artifact={artifact}")
    await asyncio.sleep(WATCHED_S)
    await note("watching a transfer")
    async with aiohttp.ClientSession() as session:
        client = client_of(session, Address("127.0.0.1", process.address[1]))
        published: Any = await client.publish(Name("app-7", "new"), artifact)
        assert published.artifact == artifact
    await note("publication")
    if watching.returncode is None:
        watching.terminate()
    await watching.wait()
