"""The seam for threads: those of `threading` become threads of the scheduler.

Conditions, events, semaphores, queues and executors are Python's own, as they are built of locks.
"""

import _thread
import itertools
import queue
import sys
import threading
import traceback
import weakref
from concurrent.futures import thread as executors
from typing import Any

from greenlet import getcurrent

from tests.virtual.scheduler import Condition, Scheduler

Replacements = dict[tuple[object, str], object]
"""The new value for each attribute of a module or a class."""


def replacements(scheduler: Scheduler) -> Replacements:
    system_thread, numbers = _thread.get_ident(), itertools.count(1)
    initialize = threading.Thread.__init__

    class Lock:
        """It also works in the threads of the test runner, and after the world has ended."""

        _released: Condition | None = None
        """Nobody ever waits for most locks."""

        def __init__(self) -> None:
            self._lock = _thread.allocate_lock()

        def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
            if self._lock.acquire(False):
                return True
            if not blocking:
                return False
            is_virtual = not scheduler.is_over or scheduler.current is not scheduler.first
            if not is_virtual or _thread.get_ident() != system_thread:
                return self._lock.acquire(True, timeout)
            timeout_s = None if timeout < 0 else timeout
            self._released = self._released or Condition(scheduler)
            return self._released.wait(lambda: self._lock.acquire(False), timeout_s)

        def release(self, *_: object) -> None:
            self._lock.release()
            if self._released is not None:
                self._released.notify()

        def locked(self) -> bool:
            return self._lock.locked()

        def _at_fork_reinit(self) -> None:
            self._lock._at_fork_reinit()

        __enter__, __exit__ = acquire, release

    class RLock(Lock):
        _owner, _count = None, 0

        def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
            own = getcurrent()
            if self._owner is not own and not Lock.acquire(self, blocking, timeout):
                return False
            self._owner, self._count = own, self._count + 1
            return True

        def release(self, *_: object) -> None:
            self._count -= 1
            if not self._count:
                self._owner = None
                Lock.release(self)

        def _is_owned(self) -> bool:
            return self._owner is getcurrent()

        def _release_save(self) -> int:
            count, self._count = self._count, 1
            self.release()
            return count

        def _acquire_restore(self, count: int) -> None:
            self.acquire()
            self._count = count

        __enter__, __exit__ = acquire, release

    def create(thread: Any, *arguments: Any, **keywords: Any) -> None:
        thread.number, thread.is_running, thread.ended = next(numbers), False, Condition(scheduler)
        initialize(thread, *arguments, **keywords)

    def start(thread: Any) -> None:
        def run() -> None:
            try:
                thread.run()
            except Exception:
                if process is scheduler.first.process:
                    raise
                traceback.print_exc(file=sys.stderr)
            finally:
                thread.is_running = False
                thread.ended.notify()

        process, thread.is_running = scheduler.current.process, True
        process.start_thread(run)

    def join(thread: Any, timeout: float | None = None) -> None:
        thread.ended.wait(lambda: not thread.is_running, timeout)

    def hash_of(thread: Any) -> int:
        return getattr(thread, "number", None) or object.__hash__(thread)

    return {
        (threading, "Lock"): Lock,
        (threading, "_allocate_lock"): Lock,
        (threading, "RLock"): RLock,
        (threading.Thread, "__init__"): create,
        (threading.Thread, "__hash__"): hash_of,
        (threading.Thread, "start"): start,
        (threading.Thread, "join"): join,
        (threading.Thread, "is_alive"): lambda thread: thread.is_running,
        (queue, "SimpleQueue"): queue._PySimpleQueue,
        # This process and its forks join all threads in this table when they end.
        (executors, "_threads_queues"): weakref.WeakKeyDictionary(),
    }
