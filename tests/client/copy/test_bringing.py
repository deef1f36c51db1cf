"""The order in which hosts take the bundle from each other. test_bundle.py has real shells."""

from __future__ import annotations

import asyncio
import os

import pytest

from strew.client.copy.bundle import bringing
from strew.client.copy.bundle.parts import Part
from strew.tasks import Tasks, together

HOST = {
    "type": "host",
    "system": f"{os.uname().sysname} {os.uname().machine}",
    "libc": "glibc 99.0",
    "python": "python3",
    "lacks": "",
}


class Shell:
    """Answers the functions of the script. One that `hangs` never ends its fetch, and one with a
    `clock` takes a second for each piece."""

    has_ended = False

    def __init__(self, *, hangs=False, clock=None):
        self.clock = clock
        self.hangs, self.calls, self.events = hangs, [], asyncio.Queue()
        self.fetches = asyncio.Event()

    def send(self, line):
        self.calls.append(call := line.split()[0].decode())
        if call == "fetch":
            self.fetches.set()
        answers = {
            "look": [HOST],
            "settle": [{"type": "settled"}],
            "skip": [{"type": "waiting"}, {"type": "skipped"}],
            "take": [{"type": "waiting"}, {"type": "unpacked"}],
            "fetch": [] if self.hangs else [{"type": "unpacked"}],
            "start": [{"type": "serving", "addresses": ["10.0.0.1"], "ports": [1]}],
        }
        for event in answers.get(call, ()):
            self.events.put_nowait(event)

    async def write(self, data):
        if self.clock is not None:
            self.clock.append(1.0)
        await asyncio.sleep(0)

    async def event(self):
        return await self.events.get()


@pytest.fixture(autouse=True)
def parts(monkeypatch):
    async def make_parts(names):
        await asyncio.sleep(0)
        return [Part(name, b"archive", "0" * 64, 7) for name in names]

    monkeypatch.setattr(bringing, "make_parts", make_parts)


@pytest.mark.parametrize(("slow", "takers"), [("a", "b"), ("", "a"), ("abcde", "d")])
async def test_a_slow_login_lets_another_host_be_the_first(monkeypatch, slow, takers):
    loop, clock = asyncio.get_running_loop(), [asyncio.get_running_loop().time()]
    shells = {name: Shell(clock=clock if name in slow else None) for name in "abcde"}
    bundle = bringing.Bringing(None, 0)
    with monkeypatch.context() as patch:
        patch.setattr(loop, "time", lambda: sum(clock))
        await together(bundle.start(name, shell) for name, shell in shells.items())
    assert "".join(name for name, shell in shells.items() if "take" in shell.calls) == takers


async def test_hosts_serve_although_all_are_slower_than_the_first(monkeypatch):
    """They are, if the first address of each holder does not answer."""
    loop, clock = asyncio.get_running_loop(), [asyncio.get_running_loop().time()]
    holders = set()

    async def fetch(session, part, holder):
        holders.add(holder.session)
        clock.append(3.0)
        return True

    bundle = bringing.Bringing(None, 0)
    with monkeypatch.context() as patch:
        patch.setattr(loop, "time", lambda: sum(clock))
        patch.setattr(bringing, "_fetch", fetch)
        for name in "abcdefgh":
            await bundle.start(name, Shell())
    assert len(holders) > 2


async def test_a_host_that_is_slow_to_take_the_bundle_holds_up_no_other(monkeypatch):
    monkeypatch.setattr(bringing, "SLOW_S", 0.0)
    bundle, slow, next_one = bringing.Bringing(None, 0), Shell(hangs=True), Shell()
    await bundle.start("first", Shell())
    async with Tasks() as tasks, asyncio.timeout(30):
        tasks.start(bundle.start("slow", slow))
        await slow.fetches.wait()
        await bundle.start("next", next_one)
    assert "fetch" in next_one.calls and "take" not in next_one.calls
