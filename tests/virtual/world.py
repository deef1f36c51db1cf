"""A world of machines and processes on a virtual clock, in one thread of this process.

While its context lasts, the standard library's clocks, randomness, threads, sockets and disk calls
are replaced, each by one module of this folder. strew, asyncio and aiohttp run unchanged on them.
The caller is a process of the machine `here`, and time passes whenever it waits.

A test or a module with the mark `virtual` runs in a world, and the mark `real` makes an exception.
Where /dev/shm allows it, the `tmp_path` of such a test is in memory and is deleted afterwards,
unless pytest is given `--basetemp FOLDER`.
"""

import contextlib
import gc
import importlib
import itertools
import logging
import os
import pkgutil
import posix
import random
import resource
import signal
import sys
import warnings
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import cache
from pathlib import Path
from typing import Any

import aiohttp.web_app
import pytest
from prometheus_client import ProcessCollector

import strew
from strew.cli.main import main
from strew.net.sockets import hosts, switches
from strew.store.system.cores import available_cores
from tests.virtual import certificates, chance, clocks, loops, sockets, threads
from tests.virtual.disks import Disks
from tests.virtual.machines import Machine, Site
from tests.virtual.network import Network
from tests.virtual.processes import Process, Program
from tests.virtual.scheduler import Scheduler
from tests.virtual.threads import Replacements

FIRST_PID = 1 << 23
"""Above all real ones."""

_OPTIONAL = (
    "strew.__main__",
    "strew.library.arrow",
    "strew.library.filesystem",
    "strew.cli.top",
    "strew.csi.messages",
    "strew.csi.server",
    "strew.mirrors.runtimes.cri",
    "strew.mirrors.runtimes.protobuf",
)

current: "World | None" = None


class World:
    """Made by `virtual_world`."""

    def __init__(self, seed: int, folder: Path, epoch_s: float) -> None:
        self.seed, self.folder, self.epoch_s = seed, folder, epoch_s
        self.pids = itertools.count(FIRST_PID)
        self.programs: dict[str, Program] = {}
        """What a hook can run as a virtual process, by name."""
        self.processes: dict[int, Process] = {}
        """The living ones, by id."""
        self.on_end: list[Callable[[Process], None]] = []
        """Told of each process that ends."""
        self.checks_dates = False
        """Whether TLS refuses a certificate that is not valid by the clock of its machine."""
        self._dead: list[Process] = []
        """Those that have threads left. Freeing these would run their clean-up."""
        self._generators: Counter[str] = Counter()
        self.here = Machine("here", "10.0.0.250", Site("here"), folder, epoch_s)
        self.caller = Process(self, self.here, "caller", None, os.getcwd())
        self.scheduler = Scheduler(self.caller)
        self.caller.threads.append(self.scheduler.first)
        self.network = Network(self.scheduler, self.generator("network"))
        self.network.machines[self.here.host] = self.here
        self.descriptors = sockets.Descriptors()
        self.disks = Disks(self.scheduler, self.generator("disks"), self.processes)

    @property
    def now(self) -> float:
        return self.scheduler.now

    def generator(self, purpose: str) -> random.Random:
        """A new generator, which does not depend on those for other purposes."""
        self._generators[purpose] += 1
        return random.Random(f"{self.seed} {purpose} {self._generators[purpose]}")

    def add_machine(self, name: str, host: str, site: Site) -> Machine:
        machine = Machine(name, host, site, self.folder / name, self.epoch_s)
        machine.folder.mkdir()
        self.network.machines[host] = machine
        return machine

    def start(
        self,
        machine: Machine,
        name: str,
        program: Program,
        arguments: Sequence[str],
        env: Mapping[str, str],
        cwd: str | Path,
    ) -> Process:
        process = Process(self, machine, name, env, str(cwd))
        self.processes[process.pid] = process
        process.run(program, arguments)
        return process

    def start_strew(
        self, machine: Machine, words: Sequence[str], env: Mapping[str, str], cwd: str | Path
    ) -> Process:
        return self.start(machine, " ".join(["strew", *words[:1]]), main, words, env, cwd)

    def bury(self, process: Process) -> None:
        """Do what the kernel does when a process has ended."""
        for listener in self.on_end:
            listener(process)
        del self.processes[process.pid]
        self._dead = [dead for dead in self._dead if dead.threads] + [process]
        for fd in self.descriptors.of(process):
            self.descriptors.close(fd)
        self.disks.release(process)

    def switch_off(self, machine: Machine) -> None:
        """Its processes die, and their peers are not told. What was written stays on its disk."""
        machine.is_on = False
        for process in [p for p in self.processes.values() if p.machine is machine]:
            process.kill()
        self.network.changed()

    def switch_on(self, machine: Machine) -> None:
        machine.is_on, machine.booted_s = True, 20.0 - self.now
        self.network.changed()

    def change_folder(self, folder: str) -> None:
        with contextlib.suppress(FileNotFoundError):
            posix.chdir(folder)

    def _replacements(self) -> Replacements:
        """The calls by which a process asks about itself, or signals another."""
        scheduler, kill = self.scheduler, os.kill

        def own() -> Process:
            return scheduler.current.process

        def send(pid: int, number: int) -> None:
            if pid in self.processes:
                self.processes[pid].send_signal(number)
            elif pid >= FIRST_PID:
                raise ProcessLookupError
            else:
                kill(pid, number)

        def handle(number: int, handler: Any) -> Any:
            before, own().handlers[number] = signal.getsignal(number), handler
            return before

        def chdir(folder: Any) -> None:
            posix.chdir(folder)
            own().cwd = posix.getcwd()

        def refuse(*_: Any) -> None:
            raise NotImplementedError("a virtual process cannot fork, or replace its program")

        return {
            (ProcessCollector, "collect"): lambda _: [],  # it reads the real process in /proc
            (gc, "isenabled"): lambda: True,  # else a command would freeze all, and enable it
            (gc, "callbacks"): [],  # those of killed processes would slow down all later tests
            (gc, "set_threshold"): lambda *_: None,
            (hosts, "interfaces"): lambda: [hosts.Interface("eth0", own().machine.host)],
            (switches, "_table"): lambda _: [],
            (os, "getpid"): lambda: own().pid,
            (os, "chdir"): chdir,
            (os, "kill"): send,
            (os, "killpg"): send,
            (os, "fork"): refuse,
            (os, "execv"): refuse,
            (os, "sched_getaffinity"): lambda _: {0, 1},
            (signal, "signal"): handle,
            (signal, "getsignal"): lambda number: own().handlers.get(number, signal.SIG_DFL),
            (signal, "raise_signal"): lambda number: own().send_signal(number),
            (resource, "getrlimit"): lambda _: (1 << 30, 1 << 30),
        }

    def end(self) -> None:
        """Kill all processes, and free what they held without letting them change a file."""
        for process in list(self.processes.values()):
            process.kill()
        others = [thread for process in (*self._dead, self.caller) for thread in process.threads]
        others.remove(self.scheduler.first)
        self.caller.is_alive = False
        with _silence():
            self.scheduler.unwind(others)
            self._dead.clear()
            del others
            self.scheduler.forget()
            _forget_handlers()
            while gc.collect():  # the clean-up of a coroutine makes new garbage
                pass
        self.caller.is_alive = True
        for fd, owner in list(self.disks.owners.items()):
            if owner is not self.caller:
                self.disks.owners.pop(fd)
                posix.close(fd)


def _forget_handlers() -> None:
    """aiohttp caches them. They would keep dead processes, to be freed during a later test."""
    for value in vars(aiohttp.web_app).values():
        getattr(value, "cache_clear", lambda: None)()


@contextlib.contextmanager
def _silence() -> Iterator[None]:
    """Tasks and sockets of killed processes complain when they are freed."""
    hook, sys.unraisablehook = sys.unraisablehook, lambda _: None
    logging.disable()
    try:
        with warnings.catch_warnings(action="ignore"):
            yield
    finally:
        sys.unraisablehook = hook
        logging.disable(logging.NOTSET)


@cache
def import_strew() -> None:
    """A module that is imported in a world could keep parts of it."""
    for module in pkgutil.walk_packages(strew.__path__, "strew."):
        if not module.name.startswith(_OPTIONAL):
            with contextlib.suppress(ModuleNotFoundError):  # it needs an extra
                importlib.import_module(module.name)


@contextlib.contextmanager
def _alarms_reach_first_thread(scheduler: Scheduler) -> Iterator[None]:
    """pytest-timeout raises in whatever runs at that moment, and a task would keep the error."""
    before = signal.getsignal(signal.SIGALRM)

    def handle(*arguments: Any) -> None:
        try:
            before(*arguments)
        except BaseException as error:
            scheduler.interrupt_first(error)
            raise

    if callable(before):
        signal.signal(signal.SIGALRM, handle)
    try:
        yield
    finally:
        signal.signal(signal.SIGALRM, before)


@contextlib.contextmanager
def virtual_world(seed: int, folder: Path, epoch_s: float) -> Iterator[World]:
    """A world whose machines have their files below `folder`, and whose clocks begin at `epoch_s`.
    At the end all its processes are killed."""
    global current
    import_strew()
    was_collecting, hooks = gc.isenabled(), sys.get_asyncgen_hooks()
    gc.disable()
    gc.collect()
    gc.freeze()  # the collections in the world and at its end look only at its own objects
    world = current = World(seed, folder, epoch_s)
    scheduler = world.scheduler
    with _alarms_reach_first_thread(scheduler), pytest.MonkeyPatch.context() as patch:
        for replacements in (
            lambda: clocks.replacements(scheduler),
            lambda: certificates.replacements(lambda: world.checks_dates),
            lambda: chance.replacements(scheduler),
            lambda: threads.replacements(scheduler),
            world.disks.replacements,
            lambda: sockets.replacements(world.network, world.descriptors),
            lambda: loops.replacements(world),
            world._replacements,
        ):
            for (owner, name), value in replacements().items():
                patch.setattr(owner, name, value, raising=False)
        available_cores.cache_clear()
        try:
            with chance.seeded_generators():
                yield world
        finally:
            world.end()
            current = None
            patch.undo()
            available_cores.cache_clear()
            sys.set_asyncgen_hooks(*hooks)
            if was_collecting:
                gc.enable()
