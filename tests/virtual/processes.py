"""Virtual processes: their output, signals and deaths, and the state of the interpreter that each
has for itself."""

import concurrent.futures.thread
import io
import itertools
import os
import signal
import subprocess
import sys
import tempfile
import traceback
import weakref
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from operator import getitem, setitem
from typing import TYPE_CHECKING, Any

import strew.logs
from strew.agent import supervision
from strew.api.client import negotiating
from strew.api.server import parsing
from strew.client import access
from strew.client.read import reading
from strew.client.versions import finding
from strew.limits.bounded import BoundedMap
from strew.net.sockets import paths
from strew.security.commands import keyring
from strew.store.cache import spool
from tests.virtual.machines import Machine
from tests.virtual.scheduler import Condition, Scheduler, Thread

if TYPE_CHECKING:
    from tests.virtual.world import World

Program = Callable[[Sequence[str]], int | None]
"""Gets the arguments without the program's name, and returns the exit code."""

OWN_STATE: list[tuple[object, str, Callable[["Process"], object]]] = [
    (os.environ, "_data", lambda p: {os.fsencode(k): os.fsencode(v) for k, v in p.env.items()}),
    (sys, "stdin", lambda _: io.StringIO()),
    (sys, "stdout", lambda process: process.stdout),
    (sys, "stderr", lambda process: process.stderr),
    (tempfile, "tempdir", lambda process: process.env.get("TMPDIR") or tempfile.gettempdir()),
    (concurrent.futures.thread, "_threads_queues", lambda _: weakref.WeakKeyDictionary()),
    (strew.logs, "_factory", lambda _: None),
    (supervision, "_restarting", lambda _: False),
    (parsing, "_parsed", lambda _: weakref.WeakValueDictionary()),
    (negotiating, "_authorities", lambda _: BoundedMap(64)),
    (keyring, "_accepted", lambda _: BoundedMap(64)),
    (access, "_silent", lambda _: BoundedMap(64)),
    (finding, "_answered", lambda _: BoundedMap(64)),
    (finding, "_positions", lambda _: BoundedMap(64)),
    (reading, "_memory", lambda _: reading._Memory()),
    (paths, "_small_sockets", lambda _: weakref.WeakSet()),
    (spool, "_OWN_PREFIX", lambda process: f"spool-{process.pid:x}-"),
    (spool, "_numbers", lambda _: itertools.count()),
]
"""The variables of modules that each process has for itself, and their first values."""

_SPACES, _NAMES = zip(*((vars(owner), name) for owner, name, _ in OWN_STATE), strict=True)


class Pipe(io.TextIOBase):
    """Standard output or standard error. It takes any amount, and `lines` keeps it all."""

    encoding = "utf-8"

    def __init__(self, scheduler: Scheduler) -> None:
        self.lines: list[str] = []
        self.on_line: Callable[[str], None] | None = None
        self._unfinished = ""
        self._lines_read = 0
        self._has_ended = False
        self._changed = Condition(scheduler)

    def write(self, text: str) -> int:
        if not self._has_ended:
            *lines, self._unfinished = (self._unfinished + text).split("\n")
            for line in lines:
                (self.on_line or self.lines.append)(line + "\n")
            self._changed.notify()
        return len(text)

    def end(self) -> None:
        self.lines += [self._unfinished] * bool(self._unfinished)
        self._has_ended = True
        self._changed.notify()

    def readline(self, _size: int = -1) -> str:
        self._changed.wait(lambda: self._has_ended or self._lines_read < len(self.lines))
        if self._lines_read == len(self.lines):
            return ""
        self._lines_read += 1
        return self.lines[self._lines_read - 1]

    def read(self, _size: int | None = -1) -> str:
        return "".join(iter(self.readline, ""))

    def close(self) -> None:
        pass


class Process:
    """It has the methods of `subprocess.Popen`. Without `env`, it is the one that runs now."""

    def __init__(
        self, world: "World", machine: Machine, name: str, env: Mapping[str, str] | None, cwd: str
    ) -> None:
        self.world, self.machine, self.name, self.env, self.cwd = world, machine, name, env, cwd
        self.pid = os.getpid() if env is None else next(world.pids)
        self.entropy = world.generator(f"process {machine.name} {name}")
        self.returncode: int | None = None
        self.is_alive = self.is_running = True
        self.turns = 0
        """Iterations of its event loops."""
        self.disk_calls_left: int | None = None
        """It is killed instead of making the last of so many further calls that change a disk."""
        self.threads: list[Thread] = []
        self.stopped_threads: list[Thread] = []
        self.handlers: dict[int, Any] = {signal.SIGINT: signal.default_int_handler}
        self._state: list[object] = []
        if env is not None:
            self.stdout, self.stderr = Pipe(world.scheduler), Pipe(world.scheduler)
            self._ended = Condition(world.scheduler)
            self._state = [first(self) for *_, first in OWN_STATE]

    def enter(self, before: "Process") -> None:
        """Save the variables of the process that ran before, and set those of this one."""
        before._state = list(map(getitem, _SPACES, _NAMES))
        any(map(setitem, _SPACES, _NAMES, self._state))  # in half the time of a loop
        if self.cwd != before.cwd:
            self.world.change_folder(self.cwd)

    def run(self, program: Program, arguments: Sequence[str]) -> None:
        def main() -> None:
            try:
                code = program(arguments) or 0
            except SystemExit as leaving:
                code = int(leaving.code or 0)
            except KeyboardInterrupt:
                code = -signal.SIGINT
            except Exception:
                traceback.print_exc()
                code = 1
            self._end(code)

        self.start_thread(main)

    def start_thread(self, run: Callable[[], None]) -> None:
        def run_and_leave() -> None:
            try:
                run()
            finally:
                self.threads.remove(thread)

        thread = self.world.scheduler.start(self, run_and_leave)
        self.threads.append(thread)

    def count_disk_call(self) -> None:
        if self.disk_calls_left is not None:
            self.disk_calls_left -= 1
            if self.disk_calls_left <= 0:
                self.kill()

    def poll(self) -> int | None:
        return self.returncode

    def wait(self, timeout: float | None = None) -> int:
        if not self._ended.wait(lambda: not self.is_alive, timeout):
            raise subprocess.TimeoutExpired(self.name, timeout)
        return self.returncode

    def send_signal(self, number: int) -> None:
        if not self.is_alive or number == 0:
            return
        handler = self.handlers.get(number, signal.SIG_DFL)
        if number == signal.SIGSTOP:
            self.is_running = False
        elif number == signal.SIGCONT:
            self.is_running = True
            while self.stopped_threads:
                self.world.scheduler.wake(self.stopped_threads.pop(0))
        elif handler == signal.SIG_DFL:
            self._end(-number)
        elif handler != signal.SIG_IGN:
            self.threads[0].interruptions.append(partial(handler, number, None))
            self.world.scheduler.wake(self.threads[0])

    def terminate(self) -> None:
        self.send_signal(signal.SIGTERM)

    def kill(self) -> None:
        """None of its threads runs again, so it cleans nothing up."""
        self.send_signal(signal.SIGKILL)

    def _end(self, code: int) -> None:
        if self.is_alive:
            self.returncode, self.is_alive, self.is_running = code, False, False
            self.handlers.clear()  # they hold its event loop, which must be freed within the world
            self.world.bury(self)
            self.stdout.end()
            self.stderr.end()
            self._ended.notify()
