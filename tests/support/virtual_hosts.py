"""The machines of the harness for the virtual clock. A test adds them one by one, or gets a whole
fleet of them from tests.support.virtual_fleet.

Each has its own address, disk and clock. Its processes start from strew's entry point.
"""

import os
import time
from functools import partial
from typing import Any, Self

from strew.security.fleet_key import FleetKey
from tests.support.processes import Done
from tests.virtual.machines import Site
from tests.virtual.processes import Pipe, Process
from tests.virtual.world import World

FIRST = "10.1.0.1:7300"
KEY = FleetKey(bytes(range(32)))
CONTENT = b"the content of a confidential file "


class Host:
    """A machine with a home folder, and at most one service.

    By default it gets the next address in the site of the first machine, and its commands talk to
    that machine. A variable that is empty is not set.
    """

    def __init__(
        self, world: World, name: str, address: str = "", site: Site | None = None, **env: str
    ) -> None:
        first = world.network.machines.get("10.1.0.1")
        address = address or f"10.1.0.{len(world.network.machines)}"
        site = site or (first.site if first else Site("eu"))
        self.world, self.name, self.machine = world, name, world.add_machine(name, address, site)
        self.home = self.cwd = self.machine.folder
        self.data, self.into = self.home / "data", self.home / "in"
        self.env = {"HOME": str(self.home), "TMPDIR": str(self.home), "STREW_AT": FIRST} | env
        self.service: Process | None = None
        self.lines: list[str] = []
        """All that its processes have printed."""

    def spawn(self, *words: str, **env: str) -> Process:
        """Start a process, and do not wait for it."""
        given = {name: value for name, value in (self.env | env).items() if value}
        process = self.world.start_strew(self.machine, words, given, self.cwd)
        for pipe in (process.stdout, process.stderr):
            pipe.on_line = partial(self._note, pipe)
        return process

    def _note(self, pipe: Pipe, line: str) -> None:
        pipe.lines.append(line)
        self.lines.append(line)

    def said(self, text: str) -> bool:
        return any(text in line for line in self.lines)

    # --- commands --------------------------------------------------------------------------------

    def run_plain(self, *words: str, **env: str) -> Done:
        """Run a command to its end."""
        process = self.spawn(*words, **env)
        return Done(process.wait(120), process.stdout.read(), process.stderr.read())

    def run(self, *words: str, **env: str) -> Done:
        """The same with --json."""
        return self.run_plain(*words, "--json", **env)

    def printed(self, *words: str, code: int = 0, **env: str) -> str:
        """What a command shows to a person. It must exit with this code."""
        done = self.run_plain(*words, **env)
        assert done.code == code, done.out + done.err
        return done.out + done.err

    def result(self, *words: str, **env: str) -> dict[str, Any]:
        done = self.run(*words, **env)
        assert done.code == 0, done.out + done.err
        return done.final

    def token(self, role: str, *flags: str) -> str:
        return str(self.result("token", "new", "--role", role, *flags)["token"])

    # --- its service -----------------------------------------------------------------------------

    def start(self, *words: str) -> Self:
        """Run a service, and wait until it listens. Without words, it is the same as before."""
        self._words = words or self._words
        listen = f"--listen={self.machine.host}:7300"
        self.service = self.spawn(*self._words, listen, f"--data={self.data}", "--json")
        while "listening" not in (line := self.service.stdout.readline()):  # a warning may be first
            assert line, self.service.stderr.read()
        return self

    def with_only_an_id(self) -> None:
        """Make a data folder that has been used, and has no authority."""
        self.data.mkdir(mode=0o700)
        (self.data / "node.id").write_text(os.urandom(16).hex())

    def join(self, *flags: str) -> Self:
        return self.start("node", f"--join={FIRST}", "--follow=secret-app:*", "--into=in", *flags)

    def take_first_address(self) -> Self:
        self.machine.host = "10.1.0.1"
        self.world.network.machines["10.1.0.1"] = self.machine
        return self

    def stop(self) -> None:
        self.service.terminate()
        assert self.service.wait(60) == 0

    def push(self, tag: int, *flags: str, size: int = 300_000, **env: str) -> Done:
        (self.home / "secret-file").write_bytes(CONTENT * 99 + os.urandom(size) + b"%d" % tag)
        if not any(flag.startswith("--expect") for flag in flags):
            flags = ("--expect=0", *flags)
        return self.run("push", "secret-file", f"secret-app:{tag}", *flags, **env)

    def has(self, tag: int) -> bool:
        path = self.into / "secret-file"
        return path.exists() and path.read_bytes().endswith(b"%d" % tag)


def with_key(world: World, name: str, **env: str) -> Host:
    return Host(world, name, STREW_FLEET_KEY=KEY.text, **env)


def started(world: World, *first: str) -> tuple[Host, Host, Host]:
    """The first machine, and two nodes that have only the fleet key."""
    hosts = with_key(world, "first").start(*first), with_key(world, "a"), with_key(world, "b")
    for host in hosts[1:]:
        host.join()
    time.sleep(5)
    return hosts
