"""The one event loop in which the Python API works, whichever thread calls it.

It has a thread of its own from the first call on. So it neither needs nor delays a loop of the
program, and installs no signal handler. A forked process starts a new one."""

import asyncio
import os
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager
from typing import Any, TypeVar

from strew.store.system.threads import ThreadPool

THREADS_MAX = 64
"""Threads for the work on disks of all calls. Lower: calls that hash or copy hold up the others."""

_T = TypeVar("_T")


class _Loop(asyncio.SelectorEventLoop):
    """An event loop whose threads also work while the interpreter exits."""

    def __init__(self) -> None:
        super().__init__()
        self._threads = ThreadPool(THREADS_MAX, "strew-worker")

    def run_in_executor(  # type: ignore[override]  # the arguments are not matched to `func`
        self, executor: Any, func: Callable[..., _T], *args: Any
    ) -> asyncio.Future[_T]:
        return super().run_in_executor(executor or self._threads, func, *args)


_loops: dict[int, Future[_Loop]] = {}
"""The loops by process id. Those of parents are kept: closing one would change its epoll, which
the parent still uses."""


def process_loop() -> asyncio.AbstractEventLoop:
    """The running loop of this process. Raises OSError or RuntimeError if it cannot be started."""
    loop = _loops.get(os.getpid())
    if loop is None:
        new: Future[_Loop] = Future()
        loop = _loops.setdefault(os.getpid(), new)
        if loop is new:
            try:
                _start_thread(lambda: _run(new))
            except RuntimeError as error:
                _fail(new, error)
    with waiting_for_loop():
        return loop.result()


def _run(started: Future[_Loop]) -> None:
    try:
        loop = _Loop()
    except OSError as error:
        _fail(started, error)
    else:
        started.set_result(loop)
        loop.run_forever()


def _fail(started: Future[_Loop], error: Exception) -> None:
    """Tell those who wait for the loop, and let the next call try again."""
    del _loops[os.getpid()]
    started.set_exception(error)


def _start_thread(run: Callable[[], None]) -> None:
    """Start a thread of the operating system. Under gevent, `threading` makes greenlets, and a loop
    in one of these would count as the running loop of all the others."""
    if _is_gevent():
        sys.modules["gevent.monkey"].get_original("_thread", "start_new_thread")(run, ())
    else:
        threading.Thread(target=run, name="strew", daemon=True).start()


@contextmanager
def waiting_for_loop() -> Iterator[None]:
    """The context in which a caller blocks until the loop wakes it. gevent raises LoopExit if all
    greenlets of a thread wait, unless a watcher tells it that another thread can wake them."""
    if not _is_gevent():
        yield
        return
    with sys.modules["gevent"].get_hub().loop.async_() as watcher:
        watcher.start(lambda: None)
        try:
            yield
        finally:
            watcher.stop()


def _is_gevent() -> bool:
    monkey = sys.modules.get("gevent.monkey")
    return monkey is not None and bool(monkey.is_module_patched("threading"))
