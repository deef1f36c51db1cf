"""The order in which hosts take the bundle from each other. test_bundle.py has real shells."""

from __future__ import annotations

import asyncio
import os

from strew.client.copy.bundle import bringing
from strew.client.copy.bundle.parts import Part
from strew.tasks import Tasks

HOST = {
    "type": "host",
    "system": f"{os.uname().sysname} {os.uname().machine}",
    "libc": "glibc 99.0",
    "python": "python3",
    "lacks": "",
}


class Shell:
    """Answers the functions of the script. One that `hangs` never ends its fetch."""

    has_ended = False

    def __init__(self, *, hangs=False):
        self.hangs, self.calls, self.events = hangs, [], asyncio.Queue()
        self.fetches = asyncio.Event()

    def send(self, line):
        self.calls.append(call := line.split()[0].decode())
        if call == "fetch":
            self.fetches.set()
        answers = {
            "look": [HOST],
            "settle": [{"type": "settled"}],
            "take": [{"type": "waiting"}, {"type": "unpacked"}],
            "fetch": [] if self.hangs else [{"type": "unpacked"}],
            "start": [{"type": "serving", "addresses": ["10.0.0.1"], "ports": [1]}],
        }
        for event in answers.get(call, ()):
            self.events.put_nowait(event)

    async def write(self, data):
        pass

    async def event(self):
        return await self.events.get()


async def test_a_host_that_is_slow_to_take_the_bundle_holds_up_no_other(monkeypatch):
    async def make_parts(names):
        return [Part(name, b"archive", "0" * 64, 7) for name in names]

    monkeypatch.setattr(bringing, "make_parts", make_parts)
    monkeypatch.setattr(bringing, "SLOW_S", 0.0)
    bundle, slow, next_one = bringing.Bringing(None, 0), Shell(hangs=True), Shell()
    await bundle.start("first", Shell())
    async with Tasks() as tasks, asyncio.timeout(30):
        tasks.start(bundle.start("slow", slow))
        await slow.fetches.wait()
        await bundle.start("next", next_one)
    assert "fetch" in next_one.calls and "take" not in next_one.calls
