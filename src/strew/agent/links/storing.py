"""Verifies and writes chunks: on the event loop while the disk is fast, else in a thread.

Hashing and writing a slice into the page cache takes 0.1 ms for 128 KiB and 0.8 ms for 1 MiB;
a thread adds 0.1 to 0.2 ms and contention for the interpreter lock, some 25 % more processor time.
But on a slow disk pwrite blocks, which the event loop must not: after two slow writes all work goes
to the thread for a while.
"""

from __future__ import annotations

import asyncio
import queue
import resource
import threading
from collections import deque
from collections.abc import Callable
from typing import Any

SLOW_S = 0.01
"""Work counts as slow if it took longer, and the thread was blocked but not preempted: on a busy
machine a fast write may be preempted for as long, and a thread would only add to the load."""

SLOW_BESIDE_S = 0.1
"""`SLOW_S` on a payload loop, which also waits for the interpreter lock, and where nothing but
payload waits for the disk."""

SLOW_TWICE_S = 1.0
"""Two slow writes within this time mean a slow disk."""

THREADED_S = 5.0
"""How long all work goes to the thread after two slow writes."""

Work = Callable[[], Any]
Done = Callable[[Any, BaseException | None], None]


class StoreThread:
    """Runs work in order, and calls `done(result, error)` on the event loop, perhaps at once."""

    def __init__(self, loop: asyncio.AbstractEventLoop, slow_s: float = SLOW_S) -> None:
        self._loop = loop
        self._slow_after_s = slow_s
        self._work: queue.SimpleQueue[tuple[Work, Done] | None] = queue.SimpleQueue()
        self._results: deque[tuple[Done, Any, BaseException | None]] = deque()
        self._woken = False
        self._outstanding = 0
        self._threaded_until_s = 0.0
        self._slow_s = -SLOW_TWICE_S
        self._worker: threading.Thread | None = None

    def submit(self, work: Work, done: Done, *, apart: bool = False) -> None:
        """Run or queue work; call this on the event loop. With `apart`, the work always runs in the
        thread. The queue is bounded by the number of receive buffers."""
        now = self._loop.time()
        if apart or self._outstanding or now < self._threaded_until_s:
            if self._worker is None:
                self._worker = threading.Thread(target=self._run, name="strew-store", daemon=True)
                self._worker.start()
            self._outstanding += 1
            self._work.put((work, done))
            return
        waits, interruptions = _switches()
        result, error = _attempt(work)
        if self._loop.time() - now > self._slow_after_s:
            after = _switches()
            if after[0] > waits and after[1] == interruptions:
                if now - self._slow_s < SLOW_TWICE_S:
                    self._threaded_until_s = now + THREADED_S
                self._slow_s = now
        done(result, error)

    def _run(self) -> None:
        while (job := self._work.get()) is not None:
            work, done = job
            self._results.append((done, *_attempt(work)))
            if not self._woken:
                self._woken = True
                try:
                    self._loop.call_soon_threadsafe(self._deliver)
                except RuntimeError:
                    return  # the loop is closed

    def _deliver(self) -> None:
        self._woken = False
        try:
            while self._results:
                done, result, error = self._results.popleft()
                self._outstanding -= 1
                done(result, error)
        finally:
            if self._results:  # a `done` raised: deliver the others later
                self._loop.call_soon(self._deliver)

    def stop(self) -> None:
        """Finish what is queued, then end."""
        if self._worker is not None:
            self._work.put(None)
            self._worker.join(timeout=10.0)


def _switches() -> tuple[int, int]:
    """How often this thread was blocked, and how often it was preempted."""
    usage = resource.getrusage(resource.RUSAGE_THREAD)
    return usage.ru_nvcsw, usage.ru_nivcsw


def _attempt(work: Work) -> tuple[Any, BaseException | None]:
    """Call the work, and return its result and its exception, one of which is None."""
    try:
        return work(), None
    except Exception as error:
        return None, error
