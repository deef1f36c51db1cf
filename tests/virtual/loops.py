"""What event loops need in a virtual process: its signals, its children, and sets whose order
does not depend on addresses in memory."""

import asyncio
import itertools
import signal
import subprocess
import sys
from collections.abc import Callable
from functools import cache
from typing import TYPE_CHECKING, Any

import aiohttp.client_proto
import msgspec

from tests.virtual.processes import Process
from tests.virtual.threads import Replacements

if TYPE_CHECKING:
    from tests.virtual.world import World

SHELL_S = 0.01
"""What a real shell takes on the virtual clock."""


class Child:
    """`asyncio.subprocess.Process` for a virtual process. What that has printed is in the file
    `output` once it has ended."""

    def __init__(self, process: Process, output: Any) -> None:
        self._process, self._output = process, output
        self.pid = process.pid

    async def wait(self) -> int:
        if self._process.returncode is None:
            await asyncio.sleep(SHELL_S)
        if self._process.returncode is None:
            await self._ending()
        if text := self._process.stdout.read() + self._process.stderr.read():
            self._output.write(text.encode())
            self._output.flush()
        return self._process.returncode

    async def _ending(self) -> None:
        """Wait in a thread, as asyncio's ThreadedChildWatcher does."""
        loop, ended = asyncio.get_running_loop(), asyncio.Event()

        def watch() -> None:
            self._process.wait()
            if not loop.is_closed():
                loop.call_soon_threadsafe(ended.set)

        self._process.world.scheduler.current.process.start_thread(watch)
        await ended.wait()


@cache
def hashed_by_address() -> list[type]:
    """The classes whose objects strew or aiohttp may keep in sets. With one hash for all of them,
    the order of a set follows from what was added to it."""
    kinds = [aiohttp.client_proto.ResponseHandler, asyncio.Event, asyncio.Queue, asyncio.Timeout]
    for name, module in list(sys.modules.items()):
        if name.startswith("strew."):
            own = [it for it in vars(module).values() if isinstance(it, type)]
            kinds += [it for it in own if it.__module__ == name and _compares_by_identity(it)]
    return kinds


def _compares_by_identity(kind: type) -> bool:
    if issubclass(kind, msgspec.Struct):
        return not kind.__struct_config__.eq
    return kind.__hash__ is object.__hash__


def replacements(world: "World") -> Replacements:
    scheduler, numbers = world.scheduler, itertools.count(1)

    def numbered(base: type) -> type:
        def new(cls: type, *arguments: Any, **named: Any) -> Any:
            made = base.__new__(cls)
            made.number = next(numbers)
            return made

        return type(base.__name__, (base,), {"__new__": new, "__hash__": lambda it: it.number})

    def add_handler(loop: Any, number: int, call: Callable[..., None], *arguments: Any) -> None:
        signal.signal(number, lambda *_: loop.call_soon_threadsafe(call, *arguments))

    def remove_handler(_: Any, number: int) -> None:
        is_interrupt = number == signal.SIGINT
        signal.signal(number, signal.default_int_handler if is_interrupt else signal.SIG_DFL)

    async def start_shell(*words: str, env: Any, stdout: Any, **how: Any) -> Child:
        """Run `sh -c COMMAND`. A command of `world.programs` is a virtual process. Any other is
        real, and the whole world waits for it."""
        parent, (name, *arguments) = scheduler.current.process, words[2].split()

        def really(_: Any) -> int:
            return subprocess.call(words, env=env, stdout=stdout, **how)

        program = world.programs.get(name, really)
        return Child(world.start(parent.machine, name, program, arguments, env, parent.cwd), stdout)

    def finalize(generator: Any) -> None:
        if (loop := asyncio._get_running_loop()) is not None:
            loop._asyncgen_finalizer_hook(generator)

    # These hooks belong to the real thread, so they must serve all loops.
    set_hooks = sys.set_asyncgen_hooks
    return {
        (asyncio.tasks, "Task"): numbered(asyncio.Task),
        (asyncio.futures, "Future"): numbered(asyncio.Future),
        **{(kind, "__hash__"): lambda _: 0 for kind in hashed_by_address()},
        (asyncio.SelectorEventLoop, "add_signal_handler"): add_handler,
        (asyncio.SelectorEventLoop, "remove_signal_handler"): remove_handler,
        (asyncio, "create_subprocess_exec"): start_shell,
        (sys, "set_asyncgen_hooks"): lambda *_, **__: set_hooks(None, finalize),
    }
