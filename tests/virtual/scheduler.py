"""The virtual clock, and the threads that take turns on it.

A thread is a greenlet. It runs until it waits, and no time passes meanwhile. When no thread is
ready, the clock jumps to the next timer. So the order of all events follows from the program and
the seed alone.
"""

import asyncio
import gc
import heapq
import itertools
import math
import zlib
from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from greenlet import greenlet

if TYPE_CHECKING:
    from tests.virtual.processes import Process

COLLECT_EVERY = 50_000
"""Turns between two collections of garbage. Python would count allocations, which depend on what
was imported and cached before."""


class Killed(BaseException):
    """Unwinds a thread of a dead process when the world ends."""


class Deadlock(AssertionError):
    """All threads wait, and no timer is set."""


class Thread:
    """A thread of a virtual process."""

    def __init__(self, process: "Process", stack: greenlet) -> None:
        self.process = process
        self.stack = stack
        self.is_waiting = False
        self.loop: asyncio.AbstractEventLoop | None = None
        """The event loop that runs in it, while another thread has the turn."""
        self.interruptions: deque[Callable[[], object]] = deque()
        """Signal handlers, which it calls when it wakes up."""


class Condition:
    """Something that threads wait for."""

    __slots__ = ("_scheduler", "_threads")

    def __init__(self, scheduler: "Scheduler") -> None:
        self._scheduler = scheduler
        self._threads: list[Thread] = []

    def wait(self, is_met: Callable[[], Any], timeout_s: float | None = None) -> Any:
        """Return the result of `is_met` once it is true, or when the time is over."""
        scheduler = self._scheduler
        end_s = math.inf if timeout_s is None else scheduler.now + timeout_s
        while not (result := is_met()) and scheduler.now < end_s:
            thread = scheduler.current
            self._threads.append(thread)
            try:
                scheduler.wait(end_s)
            finally:
                self._threads.remove(thread)
        return result

    def notify(self) -> None:
        for thread in self._threads:
            self._scheduler.wake(thread)


class Scheduler:
    """The calling thread becomes the first thread of `process`."""

    def __init__(self, process: "Process") -> None:
        self.now = 0.0
        self.turns = 0
        self.digest = 0
        """A checksum of everything that has happened, and of its time."""
        self.current = self.first = Thread(process, greenlet.getcurrent())
        self.is_over = False
        self._timers: list[list[Any]] = []
        self._numbers = itertools.count()
        self._ready: deque[Thread] = deque()
        self._hub = greenlet(self._start_threads)
        self._hub.switch(None)

    def record(self, data: bytes) -> None:
        """Add an event to the digest."""
        self.digest = zlib.crc32(data, (self.digest ^ hash(self.now)) & 0xFFFF_FFFF)

    def at(self, when_s: float, call: Callable[..., object], *arguments: Any) -> list[Any]:
        """Set a timer. Its call belongs to no process, and must not wait."""
        timer = [when_s, next(self._numbers), call, arguments]
        heapq.heappush(self._timers, timer)
        return timer

    def after(self, delay_s: float, call: Callable[..., object], *arguments: Any) -> None:
        self.at(self.now + delay_s, call, *arguments)

    def start(self, process: "Process", run: Callable[[], None]) -> Thread:
        """Start a thread. If `run` raises, so does the first thread."""

        def guarded() -> None:
            try:
                run()
            except Killed:
                pass
            except BaseException as error:
                if process.is_alive:
                    self.interrupt_first(error)

        thread = Thread(process, greenlet(guarded, self._hub))
        self._ready.append(thread)
        return thread

    def wake(self, thread: Thread) -> None:
        if thread.is_waiting:
            thread.is_waiting = False
            self._ready.append(thread)

    def sleep(self, seconds: float) -> None:
        end_s, timers, thread = self.now + seconds, self._timers, self.current
        if (
            not (self._ready or thread.interruptions or self.is_over)
            and (timers and timers[0][0] > end_s >= self.now)
            and (self.turns + 1) % COLLECT_EVERY
            and thread.process.is_running
        ):  # nothing else happens meanwhile, so the next turn is this thread's
            self.now, self.turns = end_s, self.turns + 1
            return
        self.wait(end_s)
        while self.now < end_s:
            self.wait(end_s)

    def wait(self, end_s: float) -> None:
        """Let others run until this thread is woken, or until that time."""
        thread = self.current
        if self.is_over:
            raise Killed
        timer = [end_s, next(self._numbers), self.wake, (thread,)]
        if end_s < math.inf:
            heapq.heappush(self._timers, timer)
        thread.is_waiting = True
        following = self._next()
        if following is not thread:
            self.enter(following)
            if following.stack:
                following.stack.switch()
            else:  # a greenlet begins on top of the stack of whoever starts it
                self._hub.switch(following)
        timer[2] = timer[3] = None
        while thread.interruptions:
            thread.interruptions.popleft()()

    def enter(self, thread: Thread) -> None:
        """Give the interpreter the state of another thread."""
        before, self.current = self.current, thread
        before.loop = asyncio._get_running_loop()
        asyncio._set_running_loop(thread.loop)
        if thread.process is not before.process:
            thread.process.enter(before.process)

    def _next(self) -> Thread:
        ready, timers = self._ready, self._timers
        self.turns += 1
        if not self.turns % COLLECT_EVERY:
            gc.collect()
        while True:
            while ready:
                thread = ready.popleft()
                if thread.process.is_running:
                    return thread
                thread.is_waiting = True
                thread.process.stopped_threads.append(thread)
            if not timers:
                self.interrupt_first(Deadlock("all threads wait, and no timer is set"))
                continue
            when_s, _, call, arguments = heapq.heappop(timers)
            if call is not None:
                if when_s > self.now:
                    self.now = when_s
                call(*arguments)

    def interrupt_first(self, error: BaseException) -> None:
        """Have the first thread raise an error when it has its next turn."""

        def fail() -> None:
            raise error

        self.first.interruptions.append(fail)
        self.wake(self.first)

    def _start_threads(self, _: None) -> None:
        """Start new threads. Threads that have ended return here, without a thread to start."""
        following = self.first.stack.switch()
        while following is not self.first or not self.is_over:
            if following is None:
                following = self.first if self.is_over else self._next()
                self.enter(following)
            following = following.stack.switch()

    def unwind(self, threads: list[Thread]) -> None:
        """End the threads of dead processes, and the scheduler. Only the first thread calls it."""
        self.is_over = True
        for thread in threads:
            if thread.stack:
                self.enter(thread)
                thread.stack.throw(Killed)
        self._hub.switch(self.first)

    def forget(self) -> None:
        self._timers.clear()
        self._ready.clear()
