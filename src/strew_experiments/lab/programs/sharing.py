"""Python programs with a ticket: `strew.share` on the origin, `strew.sharing` on each machine."""

from __future__ import annotations

import asyncio
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import ClassVar

from strew.client.tickets.ticket import PREFIX
from strew_experiments.lab.contender import FinishedTransfer
from strew_experiments.lab.network import Bench, Host
from strew_experiments.lab.programs.race import Client, Gate, line_with, race

_DONE = "complete"

_SHARE = """\
import signal, sys, strew
with strew.share(sys.argv[1]) as ticket:
    print(ticket, flush=True)
    signal.pause()
"""

_CALL = f"""\
import signal, sys
from strew import sharing
with sharing(open(sys.argv[1]).read(), sys.argv[2]):
    print({_DONE!r}, flush=True)
    signal.pause()
"""


@dataclass(frozen=True, slots=True)
class Sharing:
    """The contender sharing. The clock starts when the callers get the ticket."""

    name: ClassVar[str] = "sharing"
    restarts: ClassVar[bool] = False

    def missing(self) -> str | None:
        """strew is always installed."""
        return None

    async def run(self, bench: Bench, source: Path, size_bytes: int) -> FinishedTransfer:
        sharer = await _python(bench, bench.origin, _SHARE, source)
        ticket = await line_with(sharer, PREFIX, "strew.share on the origin")

        async def ready(host: Host) -> Client:
            gate, output = Gate(host.folder / "gate"), host.folder / source.name
            process = await _python(bench, host, _CALL, gate.path, output)
            name = f"strew.sharing on host {host.number}"
            await gate.awaited(process, name)
            return Client(name, process, output, gate, line=ticket, complete=_DONE)

        return await race(bench, 0, ready)


async def _python(
    bench: Bench, host: Host, program: str, *paths: Path
) -> asyncio.subprocess.Process:
    """Start a program whose home and temporary files are in the host's folder."""
    folders = [f"{name}={host.folder}" for name in ("HOME", "TMPDIR")]
    return await bench.spawn(
        host,
        ["env", *folders, sys.executable, "-c", program, *map(str, paths)],
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.STDOUT,
    )
