"""libtorrent 2: a seed on the origin and a peer on each machine, over TCP."""

from __future__ import annotations

import asyncio
import math
import sys
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import ClassVar

import msgspec

from strew.tasks import in_thread
from strew_experiments.lab.config import LabConfig
from strew_experiments.lab.contender import FinishedTransfer
from strew_experiments.lab.network import Bench, Host
from strew_experiments.lab.programs import torrent_peer
from strew_experiments.lab.programs.race import Client, Gate, line_with, missing_module, race
from strew_experiments.lab.programs.torrent import describe
from strew_experiments.lab.programs.torrent_peer import Done, Task
from strew_experiments.lab.sites import Sites

PORT = 6881

PIECE_BYTES = 64 << 10
"""Higher: a peer waits longer until it can forward a piece; lower: messages and hashing fill the
cores."""

REQUESTED_BLOCKS = 64
"""Outstanding requests of 16 KiB that a machine may have in total. Higher: pieces wait in long
queues while peers request them elsewhere too, and the switch drops packets; lower: links are
idle."""

QUEUE_BLOCKS_MIN = 4
"""Minimum number of outstanding requests to one peer. Lower: links are idle while a process waits
for a core."""

UNSHAPED_PIECE_BYTES = 1 << 20
UNSHAPED_QUEUE_BLOCKS = 200
"""Without rate limits the cores are the bottleneck; larger pieces and longer queues cost less
CPU."""

BLOCK_BYTES = 16 << 10

SETTINGS: Mapping[str, bool | int] = {
    # rarest first from the first piece on, and blocks of a piece from several peers
    "initial_picker_threshold": 0,
    "whole_pieces_threshold": 0,
    # no choking, and all connections at once
    "unchoke_slots_limit": -1,
    "connections_limit": 500,
    "connection_speed": 500,
    "listen_queue_size": 200,
    "smooth_connects": False,
    "min_reconnect_time": 1,
}


@dataclass(frozen=True, slots=True)
class Tuning:
    """Settings of all peers."""

    piece_bytes: int
    queue_blocks: int
    settings: Mapping[str, bool | int] = field(default_factory=lambda: SETTINGS)

    def all_settings(self) -> dict[str, bool | int]:
        """A peer uses its own limit until the other one has sent what it allows, so both are
        set."""
        return {
            "max_out_request_queue": self.queue_blocks,
            "max_allowed_in_request_queue": self.queue_blocks,
            **self.settings,
        }


def tuned(config: LabConfig) -> Tuning:
    """The fastest settings of all that were tried."""
    if config.sites is not None:
        return _tuned_for_sites(config.sites)
    if config.rate_bytes_per_s is None:
        return Tuning(UNSHAPED_PIECE_BYTES, UNSHAPED_QUEUE_BLOCKS)
    return Tuning(PIECE_BYTES, max(QUEUE_BLOCKS_MIN, REQUESTED_BLOCKS // config.nodes))


def _tuned_for_sites(sites: Sites) -> Tuning:
    """Requests to one peer cover two round trips, so that one connection can fill a site's link.
    The machines behind a NAT share an address."""
    blocks = math.ceil(2 * max(sites.rates_bytes_per_s) * sites.rtt_s / BLOCK_BYTES)
    settings = {**SETTINGS, "allow_multiple_connections_per_ip": True}
    return Tuning(PIECE_BYTES, max(QUEUE_BLOCKS_MIN, blocks), settings)


@dataclass(frozen=True, slots=True)
class Libtorrent:
    """A `Contender` whose machines know each other's addresses from the start.
    Without a `tuning` the fastest known one is used."""

    name: ClassVar[str] = "libtorrent"
    restarts: ClassVar[bool] = False
    tuning: Tuning | None = None

    def missing(self) -> str | None:
        """The error if libtorrent is not installed."""
        return missing_module("libtorrent")

    async def run(self, bench: Bench, source: Path, size_bytes: int) -> FinishedTransfer:
        """The clock starts when all peers listen; then they connect."""
        tuning = self.tuning or tuned(bench.config)
        torrent = await in_thread(describe, source, tuning.piece_bytes)
        metainfo = bench.folder / "input.torrent"
        metainfo.write_bytes(torrent.raw)
        peers: list[_Peer] = []

        async def ready(host: Host) -> _Peer:
            copy = source if host is bench.origin else host.folder / "into" / source.name
            peer = await _started(bench, host, metainfo, copy, tuning)
            peers.append(peer)
            return peer

        origin = await ready(bench.origin)
        await origin.done()
        transfer = await race(bench, torrent.pieces, ready)
        transfer.duplicate_bytes = sum(peer.redundant_bytes for peer in peers)
        return transfer


@dataclass(slots=True)
class _Peer(Client):
    """One machine's libtorrent."""

    redundant_bytes: int = 0

    async def done(self) -> float:
        line = await line_with(self.process, '"done"', self.name)
        done = msgspec.json.decode(line, type=Done)
        self.redundant_bytes = done.redundant_bytes
        return done.done_s


async def _started(bench: Bench, host: Host, metainfo: Path, copy: Path, tuning: Tuning) -> _Peer:
    """Start a peer, which waits at its gate. It connects to those with lower numbers, so that each
    pair connects once."""
    copy.parent.mkdir(exist_ok=True)
    gate = Gate(host.folder / "gate") if host.number else None
    task = Task(
        torrent=str(metainfo),
        folder=str(copy.parent),
        host=host.address,
        port=PORT,
        gate=str(gate.path) if gate else "",
        seeds=not host.number,
        peers=[(other.address, PORT) for other in bench.hosts[: host.number]],
        settings=tuning.all_settings(),
    )
    process = await bench.spawn(
        host,
        [sys.executable, torrent_peer.__file__, msgspec.json.encode(task).decode()],
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.STDOUT,
    )
    name = f"libtorrent on host {host.number}"
    if gate is not None:
        await gate.awaited(process, name)
    return _Peer(name, process, copy, gate)
