"""Connections where descriptors run out: they wait, or are refused, and one line is logged."""

from __future__ import annotations

import asyncio
import gc
import os
import resource
import socket
import subprocess
import sys
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager

import pytest
import structlog
from structlog.testing import capture_logs

from strew.logs import write_with
from strew.net.ports import accepting
from strew.net.ports.accepting import Acceptor
from strew.net.sockets.listening import stream_sockets
from strew.tasks import Tasks
from tests.net.ends import LOW, Station, loop_turns, until

pytestmark = pytest.mark.slow

VISITORS = 40

Case = Callable[[pytest.MonkeyPatch], Coroutine[None, None, None]]
CASES: dict[str, Case] = {}


def in_own_process(case: Case) -> Callable[[], None]:
    """Run a test in a new interpreter. These tests count descriptors exactly, and the garbage and
    threads that other tests leave may open or close one at any time."""
    CASES[case.__name__] = case

    def test() -> None:
        words = [sys.executable, "-m", "tests.net.ports.test_accepting", case.__name__]
        env = os.environ | {"PYTHONPATH": os.pathsep.join(sys.path)}
        done = subprocess.run(words, env=env, capture_output=True, text=True)
        assert done.returncode == 0, done.stdout + done.stderr

    return test


def run_case(name: str) -> None:
    """Run a test with eight spare descriptors, of which four are for files."""
    gc.disable()
    write_with(structlog.get_logger)
    monkeypatch = pytest.MonkeyPatch()
    monkeypatch.setattr(accepting, "SPARE_RATIO", 1)
    monkeypatch.setattr(accepting, "SPARE_MAX", 8)
    asyncio.run(CASES[name](monkeypatch))


@contextmanager
def descriptors_left(count: int) -> Iterator[None]:
    """As if the limit were so near."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    highest = max(map(int, os.listdir("/proc/self/fd")))
    gaps = [os.open(os.devnull, os.O_RDONLY)]  # which closed connections have left
    while gaps[-1] <= highest:
        gaps.append(os.open(os.devnull, os.O_RDONLY))
    free = gaps.pop()
    os.close(free)
    resource.setrlimit(resource.RLIMIT_NOFILE, (free + count, hard))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
        for gap in gaps:
            os.close(gap)


class Visits:
    """The connections that were accepted. With `silent` all of them count as idle."""

    def __init__(self, *, silent: bool = False) -> None:
        self.inside: list[Visit] = []
        self.silent = silent

    def protocol(self) -> asyncio.Protocol:
        return Visit(self.inside)

    @property
    def last_address(self) -> object:
        """The address of the connection that was accepted last."""
        return self.inside[-1].transport.get_extra_info("peername") if self.inside else None

    def close_idlest(self) -> bool:
        if not self.silent or not self.inside:
            return False
        transport = self.inside.pop(0).transport
        assert isinstance(transport, asyncio.Transport)
        transport.abort()
        return True


class Visit(asyncio.Protocol):
    """One accepted connection."""

    transport: asyncio.BaseTransport

    def __init__(self, inside: list[Visit]) -> None:
        self.inside = inside

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = transport
        self.inside.append(self)


async def visited(
    visits: Visits, count: int, knows: bool = True
) -> tuple[Acceptor, list[socket.socket]]:
    sockets = await stream_sockets("127.0.0.1", 0, 512)
    acceptor = Acceptor(sockets, visits.protocol, lambda host: knows, visits.close_idlest, Tasks())
    address = sockets[0].getsockname()
    return acceptor, [socket.create_connection(address) for _ in range(count)]


@in_own_process
async def test_without_descriptors_connections_wait_and_one_line_says_so(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(accepting, "RETRY_S", 0.0)
    log = structlog.testing.CapturingLogger()
    monkeypatch.setattr(accepting, "_log", log)
    visits = Visits()
    acceptor, visitors = await visited(visits, VISITORS)
    with descriptors_left(7):
        await until(lambda: len(visits.inside) == 3)
        await loop_turns()  # many attempts
        assert len(visits.inside) == 3
        files = [os.open(os.devnull, os.O_RDONLY) for _ in range(4)]
        await loop_turns()  # none is left, and that is not logged again
    for file in files:
        os.close(file)
    await until(lambda: len(visits.inside) == VISITORS)
    [line] = log.calls
    assert line.method_name == "warning" and "raise the limit of open files" in line.args[0]
    acceptor.close()
    for visitor in visitors:
        visitor.close()


@in_own_process
async def test_the_last_descriptors_are_not_for_strangers(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(accepting, "is_loopback", lambda host: False)
    for knows, inside in ((False, 2), (True, 5)):
        visits = Visits()
        acceptor, visitors = await visited(visits, 5, knows)
        with descriptors_left(10):
            await until(lambda: len(visits.inside) == inside)  # noqa: B023
            await loop_turns()
        assert len(visits.inside) == inside
        acceptor.close()
        for visitor in visitors:
            visitor.close()
        await loop_turns()  # the accepted ends close, before the next round counts


@in_own_process
async def test_idle_connections_are_replaced_by_new_ones(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(accepting, "is_loopback", lambda host: False)
    visits = Visits(silent=True)
    acceptor, visitors = await visited(visits, 2, knows=False)
    address = acceptor.sockets[0].getsockname()
    with capture_logs() as lines:
        with descriptors_left(10):
            await until(lambda: len(visits.inside) == 2)
        for _ in range(10):
            with descriptors_left(9):
                visitors.append(socket.create_connection(address))
                own_address = visitors[-1].getsockname()
                await until(lambda: visits.last_address == own_address)  # noqa: B023
            assert len(visits.inside) == 2
    assert lines == []
    acceptor.close()
    for visitor in visitors:
        visitor.close()


@in_own_process
async def test_many_idle_connections_leave_descriptors_for_files(_: pytest.MonkeyPatch) -> None:
    """All connect to a real port at once."""
    visits = Visits()
    station = await Station(LOW).listen(visits.protocol)
    with capture_logs() as lines:
        visitors = [
            socket.create_connection(("127.0.0.1", station.port.port)) for _ in range(VISITORS)
        ]
        visitors[-1].send(b"G")  # the first byte of a request, to see when it is accepted
        with descriptors_left(20):
            await until(lambda: visits.inside)
            files = [os.open(os.devnull, os.O_RDONLY) for _ in range(6)]
        for file in files:
            os.close(file)
    assert lines == []
    for visitor in visitors:
        visitor.close()
    await station.port.close()


if __name__ == "__main__":
    run_case(sys.argv[1])
