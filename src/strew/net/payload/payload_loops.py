"""Event loops for data connections: the main loop, or one per thread.

Receiving, hashing, writing, encrypting and sending release the GIL. With threads, payload is
handled on several cores, while all decisions stay on the main loop. Each loop has its share of the
receive buffers. Calls from one loop to another are queued, with one wake-up for all calls of an
iteration.

Threads cost processor time, so by default they start only when the main loop is the limit (`Load`).
Every connection begins on the main loop, moves to a thread when it next has a chunk, and stays.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import threading
from collections import deque
from collections.abc import Callable
from typing import Any, Protocol

from msgspec import Struct

from strew import clocks
from strew.net.payload.receiving import BUFFERS_MAX, BufferPool
from strew.net.sockets.limits import RateBuckets
from strew.store.system.cores import available_cores, read_ticks
from strew.tasks import Tasks, in_thread, together

LOOPS_MAX = 8
"""The most payload threads by default. More loops spend their time waiting for the GIL."""

BUFFERS_EACH = 2
"""Buffers for each connection on a thread: one is filled while the other is written. Lower: the
connection waits for the disk; higher: a node with 8 neighbours needs more than 80 MiB."""

STOP_WITHIN_S = 10.0

LOAD_OVER_S = 0.1
"""Interval over which the load is measured. Lower: a node on a crowded machine has a core to itself
for that long by chance; higher: more of a download passes on one core."""

BUSY_RATIO = 0.75
"""Share of a core from which the main loop is the limit. Where many processes share few cores, none
gets as much, and threads would only add to the load."""

IDLE_CORES = 0.35
"""The cores that must be idle meanwhile. Otherwise the threads would find none."""

BUSY_BYTES_PER_S = 128 << 20
"""The least rate of payload, received and sent, at which threads start. A main loop that is busy
below this rate is busy with other things."""


class Threads(Struct, frozen=True):
    """How many threads a node may use for payload."""

    count: int = 0
    on_demand: bool = False
    """Whether they start only when the main loop is the limit."""


def threads_for(wanted: int | None) -> Threads:
    """The threads that a node may use for payload. By default (`wanted` is None) one for each core
    on demand, if there are several."""
    if wanted is not None:
        return Threads(wanted)
    cores = available_cores()
    return Threads(min(cores, LOOPS_MAX), on_demand=True) if cores > 1 else Threads()


def _idle_s() -> float:
    """The idle time of all cores of this process. Where that is unknown, one counts as idle."""
    with contextlib.suppress(OSError, ValueError):
        if (ticks := read_ticks()).total:
            return (ticks.total - ticks.busy) / os.sysconf("SC_CLK_TCK")
    return clocks.monotonic_s()


class Load:
    """Measures whether payload keeps the thread that calls it busy."""

    def __init__(
        self,
        clock: Callable[[], float] = clocks.monotonic_s,
        cpu_clock: Callable[[], float] = clocks.thread_s,
        idle_clock: Callable[[], float] = _idle_s,
    ) -> None:
        self._idle_clock = idle_clock
        self._idle_s: float | None = None
        """The idle clock at the end of the last interval, if that one was busy."""
        self._clock = clock
        self._cpu_clock = cpu_clock
        self._since_s = clock()
        self._cpu_s = cpu_clock()
        self._bytes = 0

    def is_high(self, chunk_bytes: int) -> bool:
        """Count a chunk. True if it ends a second busy interval, in which a core had time."""
        self._bytes += chunk_bytes
        now = self._clock()
        seconds = now - self._since_s
        if seconds < LOAD_OVER_S:
            return False
        cpu_s = self._cpu_clock()
        is_busy = cpu_s - self._cpu_s >= BUSY_RATIO * seconds
        is_fast = self._bytes >= BUSY_BYTES_PER_S * seconds
        self._since_s, self._cpu_s, self._bytes = now, cpu_s, 0
        before_s, self._idle_s = self._idle_s, self._idle_clock() if is_busy and is_fast else None
        if before_s is None or self._idle_s is None:
            return False
        return self._idle_s - before_s >= IDLE_CORES * seconds


class Calls:
    """Runs calls from other threads on an event loop, in order. Thread-safe."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._waiting: deque[tuple[Callable[..., object], tuple[Any, ...]]] = deque()
        self._woken = False
        self._callers: set[asyncio.AbstractEventLoop] = set()
        """Loops that will wake this one in their next iteration."""

    def put(self, call: Callable[..., object], *args: Any) -> None:
        """Queue a call, from any event loop. Calls after this one has closed are dropped.

        Waking it at once would hand it the GIL while the caller has more to do and to queue.
        """
        self._waiting.append((call, args))
        caller = asyncio.get_running_loop()
        if caller not in self._callers:
            self._callers.add(caller)
            caller.call_soon(self._wake, caller)

    def _wake(self, caller: asyncio.AbstractEventLoop) -> None:
        self._callers.discard(caller)
        if self._waiting and not self._woken:
            self._woken = True
            with contextlib.suppress(RuntimeError):  # the loop is closed
                self._loop.call_soon_threadsafe(self._run_all)

    def _run_all(self) -> None:
        self._woken = False
        self.run_waiting()

    def run_waiting(self) -> None:
        """Make the calls that are queued now. Called on the loop that they are for. Calls that come
        meanwhile wake it again: to make them too would keep it from its sockets and timers for as
        long as other threads are busy."""
        try:
            for _ in range(len(self._waiting)):
                if self._waiting:  # an earlier call may have made the rest
                    call, args = self._waiting.popleft()
                    call(*args)
        except BaseException:
            self._loop.call_soon(self._run_all)
            raise


class DataLoop(Protocol):
    """The event loop of a data connection."""

    pool: BufferPool

    @property
    def is_main(self) -> bool: ...

    @property
    def has_spare_core(self) -> bool:
        """Whether each data connection can have two cores, and one is left for the main loop and
        the kernel. With fewer, a second thread for a connection only costs processor time."""

    def run(self, call: Callable[..., object], *args: Any) -> None:
        """Call a function on this loop. Called on the main loop."""

    def run_on_main(self, call: Callable[..., object], *args: Any) -> None:
        """Call a function on the main loop. Called on this loop."""


class MainLoop:
    """The main loop. Calls are made directly."""

    is_main = True
    has_spare_core = False

    def __init__(self, pool: BufferPool) -> None:
        self.pool = pool

    def run(self, call: Callable[..., object], *args: Any) -> None:
        call(*args)

    def run_on_main(self, call: Callable[..., object], *args: Any) -> None:
        call(*args)


class ThreadLoop:
    """An event loop in its own thread."""

    is_main = False

    def __init__(self, buffers_max: int, main: Calls, loops: PayloadLoops) -> None:
        self.pool = BufferPool(buffers_max)
        self._buffers_max = buffers_max
        self.connections = 0
        self.receiving = 0
        """The number of its connections that came to receive a chunk."""
        self.tasks = Tasks()
        """The tasks on this loop. Only its own thread may start one."""
        self._loops = loops
        self.run_on_main = main.put
        self._loop = asyncio.new_event_loop()
        self.run = Calls(self._loop).put
        self._worker = threading.Thread(target=self._serve, name="strew-payload", daemon=True)
        try:
            self._worker.start()
        except RuntimeError:
            self._loop.close()
            raise

    @property
    def has_spare_core(self) -> bool:
        return self._loops.has_spare_core

    def count(self, change: int, *, receives: bool) -> None:
        """Add `change` to the number of connections. Called on the main loop."""
        self.connections += change
        self.receiving += change * receives
        self.pool.limit = min(BUFFERS_EACH * max(1, self.connections), self._buffers_max)

    def _serve(self) -> None:
        asyncio.set_event_loop(self._loop)
        try:
            self._loop.run_forever()
            self._loop.run_until_complete(self._finish())
        finally:
            self._loop.close()

    async def stop(self) -> None:
        """Stop the loop after all calls made before, and wait for its thread."""
        self.run(self._loop.stop)
        await in_thread(self._worker.join, STOP_WITHIN_S)

    async def _finish(self) -> None:
        """Cancel all tasks, and let closed transports call connection_lost."""
        await self.tasks.aclose()
        await asyncio.sleep(0)


class PayloadLoops:
    """Assigns data connections to event loops. Threads start when they are needed, but not while
    `buckets` have a limit, because one loop keeps it most evenly."""

    def __init__(self, threads: Threads, buckets: RateBuckets) -> None:
        self._buckets = buckets
        self._count = threads.count
        self._load = Load() if threads.on_demand else None
        self.main = MainLoop(BufferPool(rate_bytes_per_s=buckets.down.rate_bytes_per_s))
        self._calls = Calls(asyncio.get_running_loop())
        self._threads: list[ThreadLoop] = []

    def download_limit_changed(self) -> None:
        """Let each loop expect no more of its connections than the limit allows."""
        self._set_share(self.main)
        for loop in self._threads:
            self._set_share(loop)

    def _set_share(self, loop: DataLoop) -> None:
        rate = self._buckets.down.rate_bytes_per_s
        loop.run(loop.pool.progress.set_share, None if rate is None else rate / BUFFERS_MAX)

    def catch_up(self) -> None:
        """Let the main loop hear now of all that has happened on the threads."""
        self._calls.run_waiting()

    def wants_thread(self, chunk_bytes: int) -> bool:
        """Whether a connection on the main loop is to move, before it receives or sends a chunk.
        While one is on a thread all others follow, as the threads have all buffers."""
        if not self._count:
            return False
        if any(loop.connections for loop in self._threads):
            return True
        if self._buckets.has_limit:
            return False
        return self._load is None or self._load.is_high(chunk_bytes)

    def choose(self, *, receives: bool) -> ThreadLoop:
        """The thread for a connection, which must be given back with `ThreadLoop.count`. Receiving
        costs three times as much as sending, so each kind is shared out by itself. OSError or
        RuntimeError if a thread cannot be started."""

        def load(loop: ThreadLoop) -> tuple[int, int]:
            same = loop.receiving if receives else loop.connections - loop.receiving
            return same, loop.connections

        least = min(self._threads, key=load, default=None)
        if least is None or (least.connections and len(self._threads) < self._count):
            buffers_max = max(BUFFERS_EACH, BUFFERS_MAX // self._count)
            least = ThreadLoop(buffers_max, self._calls, self)
            self._threads.append(least)
            self._set_share(least)
        least.count(1, receives=receives)
        self.main.pool.free_unused()
        return least

    @property
    def has_spare_core(self) -> bool:
        return 2 * sum(loop.connections for loop in self._threads) < self._count

    @property
    def _pools(self) -> list[BufferPool]:
        return [self.main.pool, *(loop.pool for loop in self._threads)]

    @property
    def in_use(self) -> int:
        """Number of slices being received or written, on all loops."""
        return sum(pool.in_use for pool in self._pools)

    @property
    def wanted(self) -> bool:
        """Whether a connection waits for a buffer."""
        return any(pool.wanted for pool in self._pools)

    async def close(self) -> None:
        """Stop the threads. Their connections must be closed already."""
        threads, self._threads, self._count = self._threads, [], 0
        await together(loop.stop() for loop in threads)
