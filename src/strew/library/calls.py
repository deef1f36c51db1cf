"""Runs the work of the Python API for programs with and without an event loop.

All calls are tasks of one event loop (strew.library.loop). The caller waits for its task, and gets
the progress in its own thread or loop.
"""

import asyncio
import contextlib
import inspect
import math
import os
import sys
import threading
from collections import deque
from collections.abc import AsyncIterator, Callable, Coroutine
from concurrent.futures import Future
from dataclasses import dataclass
from functools import wraps
from typing import Any, Generic, ParamSpec, TypeVar

from strew import clocks
from strew.client.deadlines import Deadline, deadline
from strew.client.output.listener import TransferState, Watch
from strew.client.output.text import one_line
from strew.errors import StrewError, UsageError
from strew.library.loop import process_loop, waiting_for_loop
from strew.library.results import Progress
from strew.logs import Logger

PROGRESS_EVERY_S = 0.05
"""Shortest interval of progress within a stage; its end is always reported."""

_T = TypeVar("_T")
_P = ParamSpec("_P")

OnProgress = Callable[[Progress], object]

_log = Logger("strew")

_running: set[object] = set()
"""The calls that have not ended. In a forked process those of the parent stay for ever, so that
their cleanup does not run there."""


class Call(Generic[_T]):
    """A coroutine as a task of the process's loop, for other threads. `ended` is set once the task
    has ended, also after a cancellation."""

    def __init__(self, work: Coroutine[Any, Any, _T]) -> None:
        self.loop = process_loop()
        self.ended: Future[None] = Future()
        self.ended.set_running_or_notify_cancel()
        self._work = work
        self._task: asyncio.Task[_T] | None = None
        self._is_cancelled = False
        self._pid = os.getpid()

    def start(self) -> None:
        self.loop.call_soon_threadsafe(self._begin)

    def _begin(self) -> None:
        if self._task is None:
            _running.add(self)
            self._task = self.loop.create_task(self._work)
            self._task.add_done_callback(self._end)

    def _end(self, task: asyncio.Task[_T]) -> None:
        if not task.cancelled():
            task.exception()  # the caller may have left, and asyncio would log the error
        _running.discard(self)
        self.ended.set_result(None)

    def cancel(self) -> None:
        """Cancel the task, but only once: a second cancellation would interrupt the cleanup."""
        if not self._is_cancelled and not self.ended.done() and self._pid == os.getpid():
            self._is_cancelled = True
            self.loop.call_soon_threadsafe(self._cancel)

    def _cancel(self) -> None:
        self._begin()  # Ctrl-C may have come before `start`
        assert self._task is not None
        self._task.cancel()

    @waiting_for_loop()
    def stop(self) -> None:
        """Cancel the task, and wait for its end, unless the loop cannot run while this thread
        waits."""
        self.cancel()
        is_loop = asyncio._get_running_loop() is self.loop
        if self._pid == os.getpid() and not is_loop and not sys.is_finalizing():
            self.ended.result()

    async def stopped(self) -> None:
        """Cancel the task, and await its end in an event loop."""
        self.cancel()
        await asyncio.wrap_future(self.ended)

    def result(self) -> _T:
        """What the coroutine returned or raised, once it has ended."""
        assert self._task is not None
        return self._task.result()


class Reporter:
    """The Listener of a call. It logs messages, keeps the result, and passes progress on."""

    def __init__(self, on_progress: OnProgress | None) -> None:
        self._on_progress = on_progress
        self._last: Progress | None = None
        self._last_s = 0.0
        self._facts: dict[str, Any] = {}
        self._failure: StrewError | None = None

    def facts(self) -> dict[str, Any]:
        """The result; raises the failure, if there was one."""
        if self._failure is not None:
            raise self._failure
        return self._facts

    def event(self, kind: str, **fields: Any) -> None:
        _log.debug(kind, **fields)

    def note(self, text: str) -> None:
        _log.info(one_line(text))

    line = note

    def warn(self, text: str) -> None:
        _log.warning(one_line(text))

    def result(self, **fields: Any) -> None:
        self._facts = fields

    def failure(self, error: StrewError) -> None:
        self._failure = error

    def progress(self) -> "Reporter":
        return self

    @contextlib.asynccontextmanager
    async def watch(
        self, client: object, artifact: str, name: str, expected: int
    ) -> AsyncIterator[Watch]:
        yield Watch(self)

    def update(self, key: str, transfer: TransferState) -> None:
        done, total, last = transfer.done_bytes, transfer.total_bytes, self._last
        progress = Progress(name=key, stage=transfer.stage, done_bytes=done, total_bytes=total)
        is_due = clocks.monotonic_s() - self._last_s >= PROGRESS_EVERY_S
        is_edge = last is None or last.stage != progress.stage or (0 < total == done)
        if self._on_progress is not None and (is_due or (is_edge and progress != last)):
            self._last, self._last_s = progress, clocks.monotonic_s()
            self._on_progress(progress)

    def close(self) -> None:
        pass


@dataclass(frozen=True, slots=True)
class Operation(Generic[_T]):
    """Work that has not begun, with the caller's function for progress and its timeout."""

    work: Callable[[Reporter, Deadline], Coroutine[Any, Any, _T]]
    progress: OnProgress | None = None
    timeout_s: float | None = None

    def __post_init__(self) -> None:
        if self.timeout_s is not None and not 0 <= self.timeout_s <= math.inf:
            raise UsageError(f"timeout {self.timeout_s}: must be 0 or more seconds, or None")

    def call(self, on_progress: OnProgress) -> Call[_T]:
        """Make the `Call` of this operation. `on_progress` is called in other threads."""
        return Call(self._limited(Reporter(on_progress if self.progress is not None else None)))

    async def _limited(self, out: Reporter) -> _T:
        async with deadline(self.timeout_s, "use a longer timeout") as limit:
            return await self.work(out, limit)

    @waiting_for_loop()
    def run(self) -> _T:
        """Run the operation, and block until it ends. Any exception in this thread cancels it, and
        waits for that."""
        reports: deque[Progress | None] = deque()
        waiting = threading.Semaphore(0)  # under gevent, queues do not work between threads

        def put(report: Progress | None) -> None:
            reports.append(report)
            waiting.release()

        call = self.call(put)
        call.ended.add_done_callback(lambda _: put(None))
        try:
            call.start()
            while waiting.acquire() and (report := reports.popleft()) is not None:
                assert self.progress is not None
                self.progress(report)
        finally:
            call.stop()
        return call.result()

    async def run_async(self) -> _T:
        """Like `run`, in an event loop. What the function for progress returns is awaited."""
        loop, reports = asyncio.get_running_loop(), asyncio.Queue[Progress | None]()

        def put(report: Progress | None) -> None:
            with contextlib.suppress(RuntimeError):  # the program has closed its loop
                loop.call_soon_threadsafe(reports.put_nowait, report)

        call = self.call(put)
        call.ended.add_done_callback(lambda _: put(None))
        call.start()
        try:
            while (report := await reports.get()) is not None and self.progress is not None:
                if inspect.isawaitable(returned := self.progress(report)):
                    await returned
        finally:
            await call.stopped()
        return call.result()


def blocking(prepare: Callable[_P, Operation[_T]], name: str = "") -> Callable[_P, _T]:
    """The function of `strew` that runs an operation, by default under the same name."""

    @wraps(prepare)
    def function(*arguments: _P.args, **keywords: _P.kwargs) -> _T:
        return prepare(*arguments, **keywords).run()

    return _exported(function, "strew", name)


def awaitable(
    prepare: Callable[_P, Operation[_T]], name: str = ""
) -> Callable[_P, Coroutine[Any, Any, _T]]:
    """The coroutine function of `strew.aio` that runs an operation; see `blocking`."""

    @wraps(prepare)
    async def function(*arguments: _P.args, **keywords: _P.kwargs) -> _T:
        return await prepare(*arguments, **keywords).run_async()

    return _exported(function, "strew.aio", name)


def _exported(function: Callable[_P, _T], module: str, name: str) -> Callable[_P, _T]:
    """Give a function its public module, name and signature, for pickle and help()."""
    signature = inspect.signature(function)
    function.__module__ = module
    function.__name__ = function.__qualname__ = name or function.__name__
    returned = signature.return_annotation.__args__[0]
    vars(function)["__signature__"] = signature.replace(return_annotation=returned)
    return function
