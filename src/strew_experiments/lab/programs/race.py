"""Starts the other programs of a lab at the same moment, and waits until each is done.

A program is started early and blocks on its gate: a FIFO that it reads as its configuration (curl)
or its list of downloads (aria2c). When all are blocked, the clock starts and the gates open.
"""

from __future__ import annotations

import asyncio
import errno
import importlib.util
import os
import shutil
from collections.abc import Callable, Coroutine
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from strew.errors import PartialError
from strew.tasks import together
from strew_experiments.demo.child import WORDS_MAX_CHARS
from strew_experiments.lab.contender import FinishedTransfer
from strew_experiments.lab.network import Bench, Host, in_turns

LOOK_EVERY_S = 0.02

_LISTENING = "0A"
"""TCP_LISTEN in /proc/net/tcp (Linux, Documentation/networking/proc_net_tcp.rst)."""


class Gate:
    """A FIFO that holds back one process. `awaited` must have returned before `open` is called."""

    def __init__(self, path: Path) -> None:
        os.mkfifo(path)
        self.path = path
        self._descriptor = -1

    async def awaited(self, process: asyncio.subprocess.Process, name: str) -> None:
        """Wait until the process reads from the gate. PartialError if it ends before."""
        while self._descriptor < 0:
            if process.returncode is not None:
                raise PartialError(f"{name} ended at its start: exit code {process.returncode}")
            try:
                self._descriptor = os.open(self.path, os.O_WRONLY | os.O_NONBLOCK)
            except OSError as error:
                if error.errno != errno.ENXIO:  # no reader yet
                    raise
                await asyncio.sleep(LOOK_EVERY_S)

    def open(self, line: str = "") -> None:
        """Let the process continue, with a line to read."""
        assert self._descriptor >= 0, "no process waits here"
        try:
            os.write(self._descriptor, f"{line}\n".encode())
        except BrokenPipeError:
            pass  # it has ended, which `done` reports
        finally:
            os.close(self._descriptor)


@dataclass(slots=True)
class Client:
    """One machine's program. It reads `line` from its gate, if it has one, and prints `complete`
    when its copy of the file, `output`, is complete."""

    name: str
    process: asyncio.subprocess.Process
    output: Path
    gate: Gate | None = None
    line: str = ""
    complete: str = ""

    def go(self) -> None:
        """Let it begin to download."""
        if self.gate is not None:
            self.gate.open(self.line)

    async def done(self) -> float:
        """When the copy was complete (time of the event loop). PartialError if it never will be."""
        await line_with(self.process, self.complete, self.name)
        return asyncio.get_running_loop().time()


async def race(
    bench: Bench,
    chunks: int,
    ready: Callable[[Host], Coroutine[Any, Any, Client]],
    on_start: Callable[[], None] = lambda: None,
) -> FinishedTransfer:
    """Start a client on each machine with `ready`, then the clock, then all downloads at once. Late
    machines are started later. `chunks` is the number of pieces of the file. PartialError.
    """
    loop = asyncio.get_running_loop()
    early = [host for host in bench.machines if not host.late_s]
    ready_clients = await in_turns(ready, early)
    clients = {host.number: client for host, client in zip(early, ready_clients, strict=True)}
    await bench.warm()
    bench.mark()
    transfer = FinishedTransfer(started_s=loop.time(), chunks=chunks)
    on_start()
    for client in clients.values():
        client.go()

    async def complete(host: Host) -> None:
        if host.late_s:
            await asyncio.sleep(transfer.started_s + host.late_s - loop.time())
            clients[host.number] = await ready(host)
            transfer.joined_s[host.number] = loop.time() - transfer.started_s
            clients[host.number].go()
        client = clients[host.number]
        transfer.done_s[host.number] = await client.done() - transfer.started_s
        transfer.outputs[host.number] = client.output

    await together(complete(host) for host in bench.machines)
    return transfer


async def line_with(process: asyncio.subprocess.Process, word: str, name: str) -> str:
    """The next line of a process's standard output that contains the word.

    PartialError, with its last line, if the output ends without one.
    """
    assert process.stdout is not None
    last_line = ""
    async for raw in process.stdout:
        line = raw.decode("utf-8", "replace").strip()
        if word in line:
            return line
        last_line = line or last_line
    code = await process.wait()
    raise PartialError(f"{name} ended: {last_line[-WORDS_MAX_CHARS:] or f'exit code {code}'}")


async def succeeded(process: asyncio.subprocess.Process, name: str) -> float:
    """When a process ended (time of the event loop). PartialError, with the end of its standard
    error, if it failed."""
    _, errors = await process.communicate()
    if process.returncode:
        words = errors.decode("utf-8", "replace").strip()[-WORDS_MAX_CHARS:]
        raise PartialError(f"{name} failed: {words}")
    return asyncio.get_running_loop().time()


def missing_program(program: str, package: str) -> str | None:
    """The error if a program is not installed; None if it is."""
    if shutil.which(program) is not None:
        return None
    return f"'{program}' is not installed: 'make lab' installs it, or apt-get install {package}"


def missing_module(module: str) -> str | None:
    """The error if a Python package is not installed; None if it is."""
    if importlib.util.find_spec(module) is not None:
        return None
    return f"'{module}' is not installed: 'make lab' installs it, or pip install {module}"


async def listening(process: asyncio.subprocess.Process, port: int, name: str) -> None:
    """Wait until a port is open in the network namespace of a process.

    PartialError if it ends before.
    """
    table = Path(f"/proc/{process.pid}/net/tcp")
    while process.returncode is None:
        if port in _listened(table):
            return
        await asyncio.sleep(LOOK_EVERY_S)
    raise PartialError(f"{name} ended before it listened: exit code {process.returncode}")


def _listened(table: Path) -> set[int]:
    """The open ports in a /proc/PID/net/tcp."""
    try:
        rows = [line.split() for line in table.read_text().splitlines()[1:]]
    except OSError:
        return set()  # the process has just ended
    return {int(row[1].rpartition(":")[2], 16) for row in rows if row[3] == _LISTENING}
