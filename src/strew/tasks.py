"""Tasks and threads that have an owner.

A task belongs to a group: `together` or an `asyncio.TaskGroup` where the tasks succeed or fail
together, and `Tasks` where one may fail and the others go on. The group ends only after its tasks
have ended.

A task that is cancelled waits for its thread (`in_thread`, `stoppable`), so its caller can then
close or delete the files that the thread used. `in_detached_thread` is the exception.
"""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import threading
from collections.abc import (
    AsyncGenerator,
    AsyncIterator,
    Awaitable,
    Callable,
    Coroutine,
    Iterable,
    Mapping,
)
from contextlib import asynccontextmanager
from functools import partial
from typing import Any, Final, ParamSpec, Self, TypeVar
from weakref import WeakValueDictionary

from strew.errors import UnavailableError
from strew.limits.backoff import Backoff
from strew.logs import Logger

_T = TypeVar("_T")
_P = ParamSpec("_P")

RESTART: Final = Backoff(1.0, 60.0)
"""Pauses after a failure, doubled each time. Lower: more lines in the log while the cause lasts;
higher: the task is missing for longer when it is over."""

HOPELESS_AFTER: Final = 12
"""Failures in a row after which a vital task cannot go on, some seven minutes. Lower: a process
ends for a cause that passes; higher: it does no work for longer."""

BEAT_EARLY_S: Final = 1e-6
"""More than the resolution of the clock, and than the errors of rounding."""

Work = Callable[[], Awaitable[None]]
"""Runs until it is cancelled, or has nothing left to do. It must be possible to call it again."""

Step = Callable[[], None]
"""To be called regularly by work in a thread; it raises once the work is cancelled."""

_log = Logger(__name__)


class Tasks:
    """A group of independent tasks. `aclose`, or the end of `async with`, cancels them.

    Unlike `asyncio.TaskGroup`, it logs a task that fails and lets the others go on, and it can be
    an attribute of an object that outlives the task which created it.
    """

    def __init__(self) -> None:
        self._tasks: set[asyncio.Task[Any]] = set()

    def __len__(self) -> int:
        return len(self._tasks)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *exception: object) -> None:
        await self.aclose()

    def start(self, work: Coroutine[Any, Any, _T], *, name: str | None = None) -> asyncio.Task[_T]:
        """Run a coroutine as a task of this group. If it fails, its error is logged."""
        task = self.submit(work, name=name)
        task.add_done_callback(_log_failure)
        return task

    def submit(self, work: Coroutine[Any, Any, _T], *, name: str | None = None) -> asyncio.Task[_T]:
        """Like `start`, for a task whose result the caller may ask for. Its error is raised to the
        caller then, and is never logged."""
        name = name or getattr(work, "__qualname__", None)
        task = asyncio.get_running_loop().create_task(work, name=name)
        self._tasks.add(task)
        task.add_done_callback(self._on_done)
        return task

    def _on_done(self, task: asyncio.Task[Any]) -> None:
        self._tasks.discard(task)
        _error_of(task)

    async def aclose(self) -> None:
        """Cancel all tasks, also those that they start meanwhile, and wait for their end. If the
        caller is cancelled meanwhile, it learns of that afterwards."""
        cancellation: asyncio.CancelledError | None = None
        while self._tasks:
            ending = set(self._tasks)
            for task in ending:
                task.cancel()
            while not self._tasks.isdisjoint(ending):
                try:
                    await asyncio.wait(ending)
                except asyncio.CancelledError as error:
                    cancellation = error
        if cancellation is not None:
            raise cancellation


def _error_of(future: asyncio.Future[Any]) -> BaseException | None:
    """The error of a future that has ended. It counts as retrieved, so asyncio does not log it."""
    return None if future.cancelled() else future.exception()


def _log_failure(task: asyncio.Task[Any]) -> None:
    if (error := _error_of(task)) is not None:
        _log.error("task failed", task=task.get_name(), exc_info=error)


async def together(works: Iterable[Coroutine[Any, Any, _T]]) -> list[_T]:
    """Run coroutines at the same time, and return their results in order.

    The first error cancels the others. It is raised once they have ended, and keeps its type, where
    `asyncio.TaskGroup` would wrap it in an ExceptionGroup.
    """
    async with Tasks() as group:
        tasks = [group.submit(work) for work in works]
        if tasks:
            await asyncio.wait(tasks, return_when=asyncio.FIRST_EXCEPTION)
        for task in tasks:
            if task.done() and (error := _error_of(task)) is not None:
                raise error
        return [task.result() for task in tasks]


class ReadAhead:
    """Reads pieces in one of `tasks`, until more than `ahead_bytes` wait for their consumer."""

    def __init__(self, tasks: Tasks, source: AsyncGenerator[bytes, None], ahead_bytes: int) -> None:
        self.taken_bytes = 0
        self._read_bytes = 0
        self._ahead_bytes = ahead_bytes
        self._pieces: list[bytes] = []
        self._has_ended = False
        self._error: Exception | None = None
        self._arrived, self._taken = asyncio.Event(), asyncio.Event()
        tasks.start(self._read(source))

    @property
    def is_full(self) -> bool:
        """Whether the source waits for the consumer."""
        return self._read_bytes - self.taken_bytes > self._ahead_bytes

    async def _read(self, source: AsyncGenerator[bytes, None]) -> None:
        try:
            async with contextlib.aclosing(source):
                async for piece in source:
                    self._pieces.append(piece)
                    self._read_bytes += len(piece)
                    self._arrived.set()
                    if self.is_full:
                        self._taken.clear()
                        await self._taken.wait()
        except Exception as error:
            self._error = error
        except asyncio.CancelledError:
            self._error = UnavailableError("the reading was stopped", hint="try again")
            raise
        finally:
            self._has_ended = True
            self._arrived.set()

    async def take(self) -> list[bytes]:
        """All pieces that wait, once there is one. After the last it returns none, or raises what
        the source has raised."""
        if not self._pieces and not self._has_ended:
            self._arrived.clear()
            await self._arrived.wait()
        if not self._pieces and self._error is not None:
            raise self._error
        pieces, self._pieces, self.taken_bytes = self._pieces, [], self._read_bytes
        self._taken.set()
        return pieces


async def keep_running(name: str, work: Work, *, is_vital: bool = False) -> None:
    """Run `work` until it returns or this task is cancelled, and start it again if it fails. If
    vital work fails HOPELESS_AFTER times in a row, its last exception is raised."""
    loop = asyncio.get_running_loop()
    failures, last = 0, ""
    while True:
        began_s = loop.time()
        try:
            await work()
            return
        except Exception as error:
            if loop.time() - began_s > RESTART.max_s:  # it has worked for a while
                failures, last = 0, ""
            failures += 1
            pause_s = RESTART.pause_s(failures)
            is_news, last = repr(error) != last, repr(error)
            if is_vital and failures >= HOPELESS_AFTER:
                raise
            _log.error(
                "background task failed, starting it again",
                task=name,
                error=last,
                failures=failures,
                pause_s=pause_s,
                exc_info=is_news,
            )
        await asyncio.sleep(pause_s)


@asynccontextmanager
async def running(works: Mapping[str, Work]) -> AsyncIterator[None]:
    """Keep each of these named works running while the context lasts."""
    async with Tasks() as tasks:
        for name, work in works.items():
            tasks.start(keep_running(name, work), name=name)
        yield


async def next_beat(every_s: float) -> float:
    """Sleep until the loop's clock reaches a multiple of `every_s`, and return how late the loop
    was. All regular work of a process so shares one wake-up, which costs more than most of it."""
    loop = asyncio.get_running_loop()
    sleep_s = until_beat_s(every_s)
    due_s = loop.time() + sleep_s
    await asyncio.sleep(sleep_s)
    return max(0.0, loop.time() - due_s)


def until_beat_s(every_s: float) -> float:
    """How long `next_beat` would sleep. A timer may fire just before its beat, which is then
    over."""
    return every_s + BEAT_EARLY_S - (asyncio.get_running_loop().time() + BEAT_EARLY_S) % every_s


class _Conditions:
    """What the tasks of one event loop wait for, tested by one timer."""

    def __init__(self, every_s: float) -> None:
        self._every_s = every_s
        self.tests: list[Callable[[], None]] = []
        self.timer = self._arm()

    def _arm(self) -> asyncio.TimerHandle:
        return asyncio.get_running_loop().call_later(until_beat_s(self._every_s), self._test)

    def _test(self) -> None:
        self.timer = self._arm()
        for test in self.tests:
            test()


_conditions: WeakValueDictionary[tuple[int, float], _Conditions] = WeakValueDictionary()
"""By the id of their event loop, and their interval."""


async def next_beat_when(
    condition: Callable[[], object], every_s: float, woken: asyncio.Event | None = None
) -> None:
    """Sleep until `condition` holds at a beat, or until `woken` is set. Raises what the condition
    raises. The task does not run at the other beats, which would cost more than most conditions."""
    woken, errors = woken or asyncio.Event(), list[Exception]()

    def test() -> None:
        try:
            if not condition():
                return
        except Exception as error:
            errors.append(error)
        woken.set()

    key = id(asyncio.get_running_loop()), every_s
    shared = _conditions[key] = _conditions.get(key) or _Conditions(every_s)
    shared.tests.append(test)
    try:
        await woken.wait()
    finally:
        shared.tests.remove(test)
        if not shared.tests:
            shared.timer.cancel()
            _conditions.pop(key, None)
    if errors:
        raise errors[0]


async def uninterrupted(work: Awaitable[_T]) -> _T:
    """Run `work` to its end. If the caller is cancelled meanwhile, it learns of that afterwards."""
    future = asyncio.ensure_future(work)
    try:
        return await asyncio.shield(future)
    finally:
        await _outlast(future)


async def _outlast(future: asyncio.Future[Any]) -> None:
    """Wait for a future whose result nobody wants any more, however often the task is cancelled."""
    while not future.done():
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.wait({future})
    _error_of(future)


def in_detached_thread(
    work: Callable[_P, _T], /, *args: _P.args, **kwargs: _P.kwargs
) -> asyncio.Future[_T]:
    """Call `work` in a thread that goes on if the caller is cancelled.

    This is for calls that can hang, such as a name lookup or a query to a remote database, where
    waiting would defeat a timeout or delay Ctrl-C. The call must do no harm if it outlives its
    caller.
    """
    call = partial(contextvars.copy_context().run, partial(work, *args, **kwargs))
    return asyncio.get_running_loop().run_in_executor(None, call)


async def in_thread(work: Callable[_P, _T], /, *args: _P.args, **kwargs: _P.kwargs) -> _T:
    """Call `work` in a thread. If the caller is cancelled, it waits until the call has returned."""
    return await uninterrupted(in_detached_thread(work, *args, **kwargs))


class _Stopped(Exception):
    """Raised in a thread to end its work."""


def unstopped() -> None:
    """The step of work that is never cancelled."""


async def stoppable(work: Callable[[Step], _T]) -> _T:
    """Like `in_thread`, for long work: if the caller is cancelled, it ends at its next step."""
    stopped = threading.Event()

    def step() -> None:
        if stopped.is_set():
            raise _Stopped

    future = in_detached_thread(work, step)
    try:
        return await asyncio.shield(future)
    finally:
        stopped.set()
        await _outlast(future)
