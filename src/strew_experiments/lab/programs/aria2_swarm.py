"""aria2: a swarm of aria2c processes that keep seeding, and a tracker on the origin."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import ClassVar

from strew.tasks import in_thread
from strew_experiments.lab.contender import FinishedTransfer
from strew_experiments.lab.network import Bench, Host
from strew_experiments.lab.programs.race import Client, Gate, line_with, missing_program, race
from strew_experiments.lab.programs.torrent import ANNOUNCE_PATH, describe

PORT = 6881

TRACKER = "strew_experiments.lab.programs.torrent"
TRACKER_PORT = 6969

PIECE_BYTES = 128 << 10
"""Higher: a peer waits longer until it can forward a piece; lower: messages fill the cores."""

PEERS_MAX = 128
"""More than the number of machines in any lab, so that all can connect to each other."""

ECHO = "/bin/echo"
"""aria2c starts it when a copy is complete, with the copy's path among its arguments."""

FIXED = (
    "--no-conf",
    "--no-netrc",
    "--enable-color=false",
    "--summary-interval=0",
    "--console-log-level=notice",
    "--download-result=hide",
    "--show-console-readout=false",
    "--file-allocation=none",
    "--seed-ratio=0.0",
    f"--on-bt-download-complete={ECHO}",
    # peers come from the tracker alone, and nothing is encrypted
    "--enable-dht=false",
    "--enable-dht6=false",
    "--bt-enable-lpd=false",
    "--enable-peer-exchange=false",
    "--bt-require-crypto=false",
    "--bt-min-crypto-level=plain",
    f"--listen-port={PORT}",
)

TUNED = (f"--bt-max-peers={PEERS_MAX}",)
"""The fastest of all options tried."""


@dataclass(frozen=True, slots=True)
class Aria2:
    """The contender aria2."""

    name: ClassVar[str] = "aria2"
    restarts: ClassVar[bool] = False
    piece_bytes: int = PIECE_BYTES
    options: Sequence[str] = TUNED

    def missing(self) -> str | None:
        """The error if aria2c is not installed."""
        return missing_program("aria2c", "aria2")

    async def run(self, bench: Bench, source: Path, size_bytes: int) -> FinishedTransfer:
        """The clock starts when the tracker knows the origin, and all clients wait for the name of
        the torrent."""
        announce = f"http://{bench.origin.address}:{TRACKER_PORT}{ANNOUNCE_PATH}"
        torrent = await in_thread(describe, source, self.piece_bytes, announce)
        metainfo = bench.folder / "input.torrent"
        metainfo.write_bytes(torrent.raw)
        await self._seed(bench, source, metainfo)

        async def ready(host: Host) -> Client:
            into = host.folder / "into"
            into.mkdir()
            gate = Gate(host.folder / "gate")
            process = await self._start(bench, host, into, f"--input-file={gate.path}")
            output = into / source.name
            name = f"aria2c on host {host.number}"
            await gate.awaited(process, name)
            return Client(name, process, output, gate, line=str(metainfo), complete=str(output))

        return await race(bench, torrent.pieces, ready)

    async def _seed(self, bench: Bench, source: Path, metainfo: Path) -> None:
        """Start the tracker, and then the origin's client."""
        words = [sys.executable, "-m", TRACKER, bench.origin.address, str(TRACKER_PORT)]
        tracker = await bench.spawn(
            bench.origin, words, stdout=asyncio.subprocess.PIPE, stderr=asyncio.subprocess.STDOUT
        )
        await line_with(tracker, '"listening"', "tracker")
        await self._start(
            bench, bench.origin, source.parent, "--bt-seed-unverified=true", str(metainfo)
        )
        await line_with(tracker, '"announced"', "tracker")

    async def _start(
        self, bench: Bench, host: Host, folder: Path, *words: str
    ) -> asyncio.subprocess.Process:
        return await bench.spawn(
            host,
            ["aria2c", *FIXED, *self.options, f"--dir={folder}", *words],
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.STDOUT,
        )
