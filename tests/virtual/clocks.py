"""The seam for clocks: those of `time` tell the time of the scheduler, as each machine sees it."""

import queue
import resource
import socketserver
import threading
import time

import aiohttp.connector

from tests.virtual.scheduler import Scheduler
from tests.virtual.threads import Replacements

_NO_USAGE = resource.struct_rusage((0,) * 16)


def replacements(scheduler: Scheduler) -> Replacements:
    def monotonic() -> float:
        return scheduler.now + scheduler.current.process.machine.booted_s

    def unix() -> float:
        return scheduler.now + scheduler.current.process.machine.epoch_s

    gmtime, localtime = time.gmtime, time.localtime
    return {
        (time, "monotonic"): monotonic,
        (time, "perf_counter"): monotonic,
        (time, "time"): unix,
        (time, "time_ns"): lambda: int(unix() * 1e9),
        (time, "gmtime"): lambda unix_s=None: gmtime(unix() if unix_s is None else unix_s),
        (time, "localtime"): lambda unix_s=None: localtime(unix() if unix_s is None else unix_s),
        (time, "sleep"): scheduler.sleep,
        # computing takes no time
        (time, "thread_time"): lambda: 0.0,
        (time, "process_time"): lambda: 0.0,
        (resource, "getrusage"): lambda _: _NO_USAGE,
        # libraries that take the function when they are imported
        (threading, "_time"): monotonic,
        (queue, "time"): monotonic,
        (socketserver, "time"): monotonic,
        (aiohttp.connector, "monotonic"): monotonic,
    }
