"""Event loops for lanes: the main loop, or one per thread.

Receiving, hashing, writing, encrypting and sending release the GIL. With threads, payload is
handled on several cores, while all decisions stay on the main loop. Each loop has its share of the
receive buffers. Calls from one loop to another are queued, with one wake-up for all calls of an
iteration.

Threads cost processor time, so only the further lanes of fast links get them
(strew.net.links.lane_policy). Such a lane takes a whole run in one slice, because the time under
the GIL is much the same for each slice, whatever its length.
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
from strew.net.encryption.scratch import scratch
from strew.net.payload.receiving import BUFFERS_MAX, BufferPool, SliceBuffer
from strew.net.sockets.limits import RateBuckets
from strew.protocol.codec import CHUNK_BYTES_MAX
from strew.protocol.streams import TREES
from strew.store.system.cores import available_cores, read_ticks
from strew.tasks import Tasks, in_thread, together

LOOPS_MAX = 8
"""The most payload threads by default. More loops spend their time waiting for the GIL."""

BUFFERS_EACH = 2
"""Buffers for each lane that receives on a thread: one is filled while the other is sent on."""

STOP_WITHIN_S = 10.0

LOAD_OVER_S = 0.1
"""Interval over which the load is measured. Lower: a node on a crowded machine has a core to itself
for that long by chance; higher: more of a download passes on one core."""

BUSY_RATIO = 0.75
"""Share of a core from which the main loop is the limit. Where many processes share few cores, none
gets as much, and threads would only add to the load."""

IDLE_CORES = 0.35
"""The cores that must be idle meanwhile. Otherwise the threads would find none."""


class Threads(Struct, frozen=True):
    """How many threads a node may use for payload."""

    count: int = 0
    on_demand: bool = False
    """Whether only fast links use them."""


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
    """Measures whether the thread that calls it is busy."""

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
        self._is_high = False

    def is_high(self) -> bool:
        """Whether the last two intervals between calls were busy, while a core had time."""
        now = self._clock()
        seconds = now - self._since_s
        if seconds >= LOAD_OVER_S:
            cpu_s = self._cpu_clock()
            is_busy = cpu_s - self._cpu_s >= BUSY_RATIO * seconds
            self._since_s, self._cpu_s = now, cpu_s
            before_s, self._idle_s = self._idle_s, self._idle_clock() if is_busy else None
            idle_s = 0.0 if before_s is None or self._idle_s is None else self._idle_s - before_s
            self._is_high = idle_s >= IDLE_CORES * seconds
        return self._is_high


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

    def put_quietly(self, call: Callable[..., object], *args: Any) -> None:
        """Queue a call that is made together with the next one that wakes the loop."""
        self._waiting.append((call, args))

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
    """The event loop of a lane."""

    loop: asyncio.AbstractEventLoop
    pool: BufferPool

    @property
    def is_main(self) -> bool: ...

    def count(self, change: int, *, receives: bool) -> None:
        """Add `change` to the number of its further lanes. Called on the main loop."""

    def run(self, call: Callable[..., object], *args: Any) -> None:
        """Call a function on this loop, from any loop."""

    def run_on_main(self, call: Callable[..., object], *args: Any) -> None:
        """Call a function on the main loop. Called on this loop."""

    def run_on_main_later(self, call: Callable[..., object], *args: Any) -> None:
        """Like `run_on_main`, for a call that may wait for the next one."""


class Lent:
    """The verified bytes of a run, in a receive buffer of a loop. The buffer goes back when its
    last holder has released it, from whichever loop."""

    __slots__ = ("_buffer", "_holders", "_lock", "_loop", "view")

    def __init__(self, buffer: SliceBuffer, length_bytes: int, loop: DataLoop) -> None:
        self.view = buffer.view[:length_bytes]
        self._buffer, self._loop = buffer, loop
        self._holders, self._lock = 1, threading.Lock()

    def hold(self) -> None:
        with self._lock:
            self._holders += 1

    def release(self) -> None:
        with self._lock:
            self._holders -= 1
            if self._holders:
                return
        self._loop.run(self._buffer.release)


class MainLoop:
    """The main loop. Its calls are made directly, and those of threads are queued."""

    is_main = True

    def __init__(self, pool: BufferPool) -> None:
        self.loop = asyncio.get_running_loop()
        self.pool = pool
        self.calls = Calls(self.loop)
        self._thread = threading.get_ident()

    def count(self, change: int, *, receives: bool) -> None:
        pass

    def run(self, call: Callable[..., object], *args: Any) -> None:
        if threading.get_ident() == self._thread:
            call(*args)
        else:
            self.calls.put(call, *args)

    def run_on_main(self, call: Callable[..., object], *args: Any) -> None:
        call(*args)

    run_on_main_later = run_on_main


class ThreadLoop:
    """An event loop in its own thread."""

    is_main = False

    def __init__(self, main: Calls) -> None:
        self.pool = BufferPool(slice_bytes_max=CHUNK_BYTES_MAX)
        self.connections = 0
        self.receiving = 0
        """The number of its lanes that receive."""
        self.tasks = Tasks()
        """The tasks on this loop. Only its own thread may start one."""
        self.run_on_main, self.run_on_main_later = main.put, main.put_quietly
        self.loop = asyncio.new_event_loop()
        self.run = Calls(self.loop).put
        self._worker = threading.Thread(target=self._serve, name="strew-payload", daemon=True)
        try:
            self._worker.start()
        except RuntimeError:
            self.loop.close()
            raise

    def count(self, change: int, *, receives: bool) -> None:
        self.connections += change
        self.receiving += change * receives
        self.pool.limit = BUFFERS_EACH * max(1, self.receiving)
        if change < 0:
            self.run(self.pool.free_unused)
        if not self.connections:
            self.run(lambda: scratch.renew(CHUNK_BYTES_MAX))

    def _serve(self) -> None:
        asyncio.set_event_loop(self.loop)
        scratch.renew(CHUNK_BYTES_MAX)
        try:
            self.loop.run_forever()
            self.loop.run_until_complete(self._finish())
        finally:
            self.loop.close()

    async def stop(self) -> None:
        """Stop the loop after all calls made before, and wait for its thread."""
        self.run(self.loop.stop)
        await in_thread(self._worker.join, STOP_WITHIN_S)

    async def _finish(self) -> None:
        """Cancel all tasks, and let closed transports call connection_lost."""
        await self.tasks.aclose()
        await asyncio.sleep(0)


class PayloadLoops:
    """Assigns lanes to event loops. Threads start when they are needed, but not while
    `buckets` have a limit, because one loop keeps it most evenly."""

    def __init__(self, threads: Threads, buckets: RateBuckets) -> None:
        self._buckets = buckets
        self._count = threads.count
        self._load = Load()
        self._is_fixed = not threads.on_demand
        self.main = MainLoop(BufferPool(rate_bytes_per_s=buckets.down.rate_bytes_per_s))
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
        self.main.calls.run_waiting()

    @property
    def has_threads(self) -> bool:
        """Whether a new lane may get a thread."""
        return self._count > 0 and not self._buckets.has_limit

    def is_busy(self) -> bool:
        """Whether threads would relieve the main loop. Once it has some, they take all fast links,
        so that a run passes through the node in one piece."""
        return self.has_threads and (
            self._is_fixed or self.lanes_on_threads > 0 or self._load.is_high()
        )

    @property
    def lanes_on_threads(self) -> int:
        return sum(loop.connections for loop in self._threads)

    @property
    def lanes_min(self) -> int:
        """The lanes that each sending link gets whatever its rate, so that two streams use a fixed
        number of threads."""
        return -(-self._count // TREES) if self._is_fixed and self.has_threads else 0

    def choose(self, *, receives: bool) -> ThreadLoop:
        """The thread for a lane, which must be given back with `ThreadLoop.count`. Receiving
        costs three times as much as sending, so each kind is shared out by itself. OSError or
        RuntimeError if a thread cannot be started."""

        def load(loop: ThreadLoop) -> tuple[int, int]:
            same = loop.receiving if receives else loop.connections - loop.receiving
            return same, loop.connections

        least = min(self._threads, key=load, default=None)
        if least is None or (least.connections and len(self._threads) < self._count):
            least = ThreadLoop(self.main.calls)
            self._threads.append(least)
            self._set_share(least)
        least.count(1, receives=receives)
        self.main.pool.free_unused()
        return least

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
        """Stop the threads. Their lanes must be closed already."""
        threads, self._threads, self._count = self._threads, [], 0
        await together(loop.stop() for loop in threads)
