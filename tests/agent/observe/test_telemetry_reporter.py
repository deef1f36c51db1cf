"""What nodes tell a tracker of their transfers, from real agents with real sockets and stores."""

from __future__ import annotations

import asyncio
import random
import secrets
import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from itertools import chain, repeat
from pathlib import Path
from typing import Any
from unittest.mock import DEFAULT, Mock

import msgspec
import pytest
from msgspec import structs

from strew.agent.observe.telemetry_reporter import TelemetryReporter
from strew.agent.process import Process
from strew.agent.roles.guest import open_guest
from strew.api.client.client import NodeClient
from strew.api.client.negotiating import Negotiator
from strew.content.bitfield import Bitfield
from strew.content.manifest import Manifest
from strew.content.reference import Address, Name
from strew.errors import StrewError, UnavailableError
from strew.lifecycle.holds import HoldKind
from strew.limits.backoff import Backoff
from strew.protocol.messages import PeerId
from strew.protocol.publication import Publication
from strew.settings.settings import Settings
from strew.store.chunks.placement import Placement
from strew.store.disk import DiskStore
from strew.telemetry.causes import CAUSES, LossCause
from strew.telemetry.protocol import Downlink, Telemetry, TelemetryWanted, Uplink
from strew.telemetry.recorder import MachineAddress, Recorder
from strew.telemetry.report import Report, report_of
from tests.agent.roles import running_node, running_tracker
from tests.support.keyrings import keyring_of
from tests.support.node_settings import KEY, settings_in

pytestmark = pytest.mark.virtual

SIZE_BYTES = 3_000_000
RATE = 2_000_000
WITHIN_S = 20.0


@dataclass
class Small:
    """`serve` and its nodes in one process, and all telemetry that it received."""

    origin: Process
    store: DiskStore
    nodes: list[Process]
    received: list[Telemetry]

    async def publish(self, path: Path, text: str = "app:1") -> Manifest:
        """Give the nodes a file to fetch; returns at once."""
        manifest = self.store.ingest(path)
        self.store.pin(manifest.id)
        self.origin.artifacts.serve(manifest, origin=True)
        client = self.origin.trackers.client(self.origin.trackers.names[0])
        await client.put_manifest(manifest.id, manifest.raw)
        word, _, tag = text.partition(":")
        async with asyncio.timeout(90.0):
            while True:
                try:
                    await client.publish(Name(word, tag), manifest.id)
                    return manifest
                except UnavailableError:
                    await asyncio.sleep(0.02)

    def sent_by(self, agent: Process) -> list[Telemetry]:
        return [telemetry for telemetry in self.received if telemetry.node == agent.identity.node]


def limited(folder: Path, rate: int | None) -> Settings:
    return msgspec.structs.replace(
        settings_in(folder),
        follow=("app:*",),
        rate_up_bytes_per_s=rate,
        rate_down_bytes_per_s=rate,
    )


@asynccontextmanager
async def small_fleet(
    folder: Path, monkeypatch: pytest.MonkeyPatch, *, nodes: int = 2, rate: int | None = RATE
) -> AsyncIterator[Small]:
    received: list[Telemetry] = []
    heard = NodeClient.telemetry

    async def listening(client: NodeClient, telemetry: Telemetry) -> TelemetryWanted:
        wanted = await heard(client, telemetry)
        received.append(telemetry)
        return wanted

    monkeypatch.setattr(NodeClient, "telemetry", listening)
    async with AsyncExitStack() as stack:
        data = folder / "serve"
        store = DiskStore(data)
        stack.callback(store.close)
        settings = limited(data, rate)
        origin = await stack.enter_async_context(running_tracker(settings, store, KEY))
        followers = []
        for number in range(nodes):
            home = folder / f"node{number}"
            its_store = DiskStore(home)
            stack.callback(its_store.close)
            (home / "into").mkdir()
            own = structs.replace(
                limited(home, rate), join=(Address(*origin.address),), into=home / "into"
            )
            followers.append(await stack.enter_async_context(running_node(own, its_store, KEY)))
        yield Small(origin, store, followers, received)


def file_in(folder: Path, size_bytes: int = SIZE_BYTES) -> Path:
    path = folder / secrets.token_hex(4)
    path.write_bytes(random.Random(size_bytes).randbytes(size_bytes))
    return path


async def until_reported(fleet: Small, agent: Process) -> Telemetry:
    """The message with the timeline of a node's fetch."""
    async with asyncio.timeout(90.0):
        while True:
            for telemetry in fleet.sent_by(agent):
                if any(swarm.timeline is not None for swarm in telemetry.swarms):
                    return telemetry
            await asyncio.sleep(0.02)


def client_of(fleet: Small) -> NodeClient:
    trackers = fleet.nodes[0].trackers
    return trackers.client(trackers.names[0])


async def report_at(fleet: Small, manifest: Manifest) -> Report:
    """The tracker's report, once it is whole."""
    async with asyncio.timeout(90.0):
        while (report := await client_of(fleet).report(manifest.id)).partial:
            await asyncio.sleep(0.05)
    return report


@pytest.mark.slow
async def test_a_fetch_is_told_of_while_it_runs_and_when_it_is_over(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with small_fleet(tmp_path, monkeypatch) as fleet:
        manifest = await fleet.publish(file_in(tmp_path))
        for node in fleet.nodes:
            last = await until_reported(fleet, node)
            [swarm] = last.swarms
            assert swarm.artifact == manifest.id and not swarm.origin and not swarm.failed
            assert Bitfield.from_wire(swarm.have, swarm.chunk_count).complete
            received = swarm.received_origin_bytes + swarm.received_near_bytes
            assert received + swarm.received_far_bytes == SIZE_BYTES
            assert set(swarm.sources) <= set("12")
            timeline = swarm.timeline
            assert timeline is not None
            assert sum(timeline.received_bytes) == SIZE_BYTES
            seconds = sum(map(sum, timeline.down_ticks)) / 10_000
            assert seconds == pytest.approx(timeline.elapsed_s, rel=0.03)
            assert sum(timeline.down_ticks[Downlink.RECEIVING]) > seconds / 2 * 10_000
            assert last.rate_down_bytes_per_s == RATE
            assert RATE / 2 < swarm.fastest_received_bytes_per_s < RATE * 1.3
            assert any("fetch begins" in event.text for event in fleet.sent_by(node)[0].events)
            running = [telemetry.swarms[0] for telemetry in fleet.sent_by(node)[:-1]]
            assert any(0 < swarm.received_bytes_per_s < RATE * 1.5 for swarm in running)


@pytest.mark.slow
async def test_an_origin_tells_what_its_uplink_does_and_falls_silent_after_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with small_fleet(tmp_path, monkeypatch) as fleet:
        await fleet.publish(file_in(tmp_path))
        for node in fleet.nodes:
            await until_reported(fleet, node)
        async with asyncio.timeout(90.0):  # the last message is heard after it was due
            while (
                fleet.origin.sampler.under_way
                or fleet.origin._reporter._due
                or not fleet.sent_by(fleet.origin)
                or fleet.sent_by(fleet.origin)[-1].swarms[0].sent_bytes < SIZE_BYTES
            ):
                await asyncio.sleep(0.05)
        mine = [telemetry.swarms[0] for telemetry in fleet.sent_by(fleet.origin)]
        assert all(swarm.origin and swarm.timeline is None for swarm in mine)
        busy = max(
            swarm.up[Uplink.SENDING] + swarm.up[Uplink.LIMITED] for swarm in mine if swarm.up
        )
        assert busy > 0.5
        links = [link for telemetry in fleet.sent_by(fleet.origin) for link in telemetry.links]
        assert {link.peer for link in links} == {node.identity.node for node in fleet.nodes}


@pytest.mark.slow
async def test_the_report_of_a_small_fleet_adds_up(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The nodes open their files late. Otherwise they would lose less time than the first burst of
    their rate limits gains."""
    begin = DiskStore.begin
    monkeypatch.setattr(DiskStore, "begin", lambda *a, **k: time.sleep(0.5) or begin(*a, **k))
    async with small_fleet(tmp_path, monkeypatch) as fleet:
        manifest = await fleet.publish(file_in(tmp_path))
        for node in fleet.nodes:
            await until_reported(fleet, node)
        report = await report_at(fleet, manifest)
        recording = await client_of(fleet).recording(manifest.id)
        assert report == report_of(recording)
        assert (report.nodes, report.measured, report.link_from) == (2, 2, "rate")
        assert report.line_seconds == pytest.approx(SIZE_BYTES / RATE)
        assert report.lost_seconds is not None and report.lost_seconds > 0
        total = sum(loss.seconds for loss in report.causes)
        assert total == pytest.approx(report.lost_seconds, rel=0.03)
        assert report.origin.sent_ratio >= 1.0 and report.uplinks.busy > 0.2
        for machine in recording.followers:
            assert machine.done_s is not None
            lost_s = machine.done_s - machine.fetched_bytes / machine.link_bytes_per_s
            assert sum(machine.lost_s) == pytest.approx(lost_s, rel=0.03)


@pytest.mark.slow
async def test_what_was_not_heard_is_told_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with small_fleet(tmp_path, monkeypatch, nodes=1, rate=None) as fleet:
        heard = NodeClient.telemetry
        refused: list[Telemetry] = []

        async def deaf(client: NodeClient, telemetry: Telemetry) -> TelemetryWanted:
            if len(refused) < 2:
                refused.append(telemetry)
                raise UnavailableError("the tracker is away")
            return await heard(client, telemetry)

        monkeypatch.setattr(NodeClient, "telemetry", deaf)
        monkeypatch.setattr("strew.agent.observe.telemetry_reporter.RETRY", Backoff(0.05, 60.0))
        await fleet.publish(file_in(tmp_path))
        last = await until_reported(fleet, fleet.nodes[0])
        assert len(refused) == 2
        assert last.swarms[0].timeline is not None


@pytest.mark.guard("security hole")
async def test_a_tracker_hears_only_whom_it_knows(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with small_fleet(tmp_path, monkeypatch, nodes=0) as fleet:
        client = fleet.origin.trackers.client(fleet.origin.trackers.names[0])
        telemetry = Telemetry(node=PeerId("b" * 32), at_s=0.0)
        with pytest.raises(StrewError, match="not valid for peer"):
            await client.telemetry(telemetry)
        tls = Negotiator(keyring_of(telemetry.node))
        stranger = NodeClient(fleet.origin.clients.session, client.address, tls=tls)
        with pytest.raises(StrewError, match="has not announced"):
            await stranger.telemetry(telemetry)


@pytest.mark.slow
async def test_a_slow_disk_is_blamed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    write = Placement.write

    def slowly(*words: Any, **more: Any) -> None:
        time.sleep(0.1)
        write(*words, **more)

    monkeypatch.setattr(Placement, "write", slowly)
    async with small_fleet(tmp_path, monkeypatch, nodes=1, rate=10 * RATE) as fleet:
        manifest = await fleet.publish(file_in(tmp_path))
        await until_reported(fleet, fleet.nodes[0])
        report = await report_at(fleet, manifest)
        # how long fsync takes is up to the machine that this runs on, and what else takes its time
        lost = [loss for loss in report.causes if loss.cause != LossCause.FINISHING]
        assert lost[0].cause == LossCause.DISK and lost[0].seconds > 2.0


@pytest.mark.slow
async def test_a_sender_that_is_slow_is_blamed(tmp_path: Path) -> None:
    """One that is no origin, over a link that would carry five times as much."""
    theirs, ours = DiskStore(tmp_path / "theirs"), DiskStore(tmp_path / "ours")
    manifest = theirs.ingest(file_in(tmp_path))
    theirs.unpin(manifest.id)
    slow = msgspec.structs.replace(settings_in(tmp_path / "theirs"), rate_up_bytes_per_s=RATE)
    fast = msgspec.structs.replace(settings_in(tmp_path / "ours"), rate_down_bytes_per_s=5 * RATE)
    async with (
        open_guest(slow, theirs, keyring_of()) as sender,
        open_guest(fast, ours, keyring_of()) as node,
    ):
        transfer = node.artifacts.want(
            manifest.id, HoldKind.REQUEST, manifest=manifest.raw, sources=(sender.address,)
        )
        async with asyncio.timeout(90.0):
            await transfer.finished
        recorder = Recorder(
            Publication(
                reference="file:1",
                artifact=manifest.id,
                version=1,
                size_bytes=SIZE_BYTES,
                chunk_count=manifest.chunk_count,
                published_s=time.time(),
                name="file",
            )
        )
        telemetry = node.sampler.telemetry(0).telemetry
        recorder.add(
            MachineAddress(node.identity.node),
            telemetry,
            telemetry.swarms[0],
            time.time() + WITHIN_S,
        )
    theirs.close()
    ours.close()
    recording = recorder.snapshot().recording()
    [machine] = recording.followers
    lost = dict(zip(CAUSES, machine.lost_s, strict=True))
    lost[LossCause.START] = 0.0  # what this test made of it
    assert max(lost, key=lambda cause: lost[cause]) == LossCause.SLOW_SENDERS
    assert lost[LossCause.SLOW_SENDERS] > sum(lost.values()) / 2


@pytest.mark.slow
async def test_it_ends_also_where_something_changes_in_the_same_moment(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Else the process that ends it waits for ever: `strew get` has just fetched all."""
    async with small_fleet(tmp_path, monkeypatch, nodes=1, rate=SIZE_BYTES // 10) as fleet:
        [node] = fleet.nodes
        await fleet.publish(file_in(tmp_path))
        async with asyncio.timeout(90.0):
            while not fleet.sent_by(node):
                await asyncio.sleep(0.02)
        task = asyncio.create_task(TelemetryReporter(node.sampler, node.trackers).keep())
        for _ in range(3):
            await asyncio.sleep(0)  # it waits for its time, or for a change
        assert node.sampler.on_change is not None
        node.sampler.on_change()
        task.cancel()
        await asyncio.wait({task}, timeout=WITHIN_S)
        assert task.cancelled()


@pytest.mark.slow
async def test_sampling_goes_on_after_an_exception(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with small_fleet(tmp_path, monkeypatch, nodes=1, rate=SIZE_BYTES // 10) as fleet:
        [node] = fleet.nodes
        links = node.sampler.links
        totals = Mock(wraps=links.totals, side_effect=chain([ValueError()], repeat(DEFAULT)))
        monkeypatch.setattr(links, "totals", totals)
        node.sampler.wake()
        await fleet.publish(file_in(tmp_path))
        async with asyncio.timeout(20.0):
            while not node.sampler.under_way:
                await asyncio.sleep(0.02)
