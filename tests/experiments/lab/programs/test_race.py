"""Gates, the common start of clients, and waiting for programs."""

import asyncio
import socket
import sys
import time
from asyncio.subprocess import DEVNULL, PIPE, STDOUT
from dataclasses import dataclass, field
from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from strew.errors import PartialError
from strew_experiments.lab.config import LabConfig, Late
from strew_experiments.lab.network import Bench, Host
from strew_experiments.lab.programs.race import (
    Gate,
    line_with,
    listening,
    missing_module,
    missing_program,
    race,
)


@dataclass
class Machine:
    """Done as soon as it goes, or failed."""

    output: Path
    story: list[str]
    is_failing: bool = False
    _started: asyncio.Event = field(default_factory=asyncio.Event)

    def go(self) -> None:
        self.story.append(f"go {self.output.name}")
        self._started.set()

    async def done(self) -> float:
        await self._started.wait()
        if self.is_failing:
            raise PartialError(f"{self.output.name} fell")
        return asyncio.get_running_loop().time()


def bench_of(config: LabConfig, story: list[str], below: Path) -> Bench:
    """A bench that is not set up: only its clock is used."""
    bench = Bench(config, below)
    bench.warm = AsyncMock(side_effect=lambda: story.append("warm"))  # type: ignore[method-assign]
    bench.mark = lambda: story.append("mark")  # type: ignore[method-assign]
    return bench


async def test_all_are_ready_before_the_first_goes(tmp_path: Path) -> None:
    story: list[str] = []

    async def ready(host: Host) -> Machine:
        story.append(f"ready {host.number}")
        return Machine(tmp_path / str(host.number), story)

    bench = bench_of(LabConfig(nodes=2), story, tmp_path)
    began_s = time.monotonic()
    transfer = await race(bench, 7, ready, lambda: story.append("start"))
    assert story == ["ready 1", "ready 2", "warm", "mark", "start", "go 1", "go 2"]
    assert transfer.chunks == 7
    assert transfer.outputs == {1: tmp_path / "1", 2: tmp_path / "2"}
    assert sorted(transfer.done_s) == [1, 2]
    assert all(0 <= seconds <= time.monotonic() - began_s for seconds in transfer.done_s.values())
    assert not transfer.joined_s


async def test_a_late_machine_is_made_ready_when_its_time_has_come(tmp_path: Path) -> None:
    story: list[str] = []

    async def ready(host: Host) -> Machine:
        story.append(f"ready {host.number}")
        return Machine(tmp_path / str(host.number), story)

    bench = bench_of(LabConfig(nodes=2, late=Late(0.5, 0.05)), story, tmp_path)
    transfer = await race(bench, 1, ready)
    assert story == ["ready 1", "warm", "mark", "go 1", "ready 2", "go 2"]
    assert 0.04 < transfer.joined_s[2] <= transfer.done_s[2]


async def test_the_first_failure_ends_the_race(tmp_path: Path) -> None:
    story: list[str] = []

    async def ready(host: Host) -> Machine:
        return Machine(tmp_path / str(host.number), story, is_failing=host.number == 1)

    bench = bench_of(LabConfig(nodes=2, late=Late(0.5, 60.0)), story, tmp_path)
    with pytest.raises(PartialError, match="1 fell"):
        await race(bench, 1, ready)
    assert len(asyncio.all_tasks()) <= 2


async def test_the_line_with_the_word_is_found() -> None:
    process = await asyncio.create_subprocess_exec(
        "sh", "-c", "echo one; echo two done", stdout=PIPE
    )
    assert await line_with(process, "done", "it") == "two done"
    await process.wait()


async def test_a_process_that_ends_early_gives_its_reason() -> None:
    process = await asyncio.create_subprocess_exec(
        "sh", "-c", "echo one; echo no disk >&2; exit 3", stdout=PIPE, stderr=STDOUT
    )
    with pytest.raises(PartialError, match="it ended: no disk"):
        await line_with(process, "done", "it")
    process = await asyncio.create_subprocess_exec("false", stdout=PIPE)
    with pytest.raises(PartialError, match="it ended: exit code 1"):
        await line_with(process, "done", "it")


async def test_an_open_gate_starts_the_process(tmp_path: Path) -> None:
    gate = Gate(tmp_path / "gate")
    process = await asyncio.create_subprocess_exec("cat", str(gate.path), stdout=PIPE)
    await gate.awaited(process, "cat")
    assert process.returncode is None
    gate.open("a line")
    output, _ = await process.communicate()
    assert output == b"a line\n"


async def test_a_process_that_never_reaches_its_gate_is_named(tmp_path: Path) -> None:
    gate = Gate(tmp_path / "gate")
    process = await asyncio.create_subprocess_exec("false")
    with pytest.raises(PartialError, match="nobody ended at its start: exit code 1"):
        await gate.awaited(process, "nobody")


async def test_it_opens_for_one_that_has_gone(tmp_path: Path) -> None:
    gate = Gate(tmp_path / "gate")
    process = await asyncio.create_subprocess_exec("cat", str(gate.path))
    await gate.awaited(process, "cat")
    process.kill()
    await process.wait()
    gate.open()


LISTEN = "import socket, sys; s = socket.create_server(('127.0.0.1', {})); sys.stdin.read()"


def test_what_is_installed_is_not_missing() -> None:
    assert missing_program("sh", "dash") is None
    assert missing_module("msgspec") is None


def test_what_is_missing_is_named_with_its_package() -> None:
    lacks = missing_program("strew-no-such-program", "no-such-package")
    assert lacks is not None
    assert "'strew-no-such-program' is not installed" in lacks
    assert "apt-get install no-such-package" in lacks
    assert "pip install strew_no_such_module" in (missing_module("strew_no_such_module") or "")


async def test_a_port_is_waited_for() -> None:
    with socket.create_server(("127.0.0.1", 0)) as other:
        port = other.getsockname()[1]
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-c", LISTEN.format(port), stdin=asyncio.subprocess.PIPE
    )
    await listening(process, port, "server")
    with socket.create_connection(("127.0.0.1", port)):
        pass
    await process.communicate(b"")


async def test_a_process_that_ends_before_it_listens_is_named() -> None:
    process = await asyncio.create_subprocess_exec("false", stdout=DEVNULL)
    with pytest.raises(PartialError, match="server ended before it listened: exit code 1"):
        await listening(process, 1, "server")
