"""The clocks of this machine. No other module reads one, except by the event loop's `time`.

Each function looks its source up when it is called, so a caller may keep it as a default argument,
and a whole process can still run on a virtual clock."""

import datetime
import time


def monotonic_s() -> float:
    """Seconds since some moment, for durations and timeouts. It never goes back."""
    return time.monotonic()


def unix_s() -> float:
    """The system clock, which may be wrong and may jump."""
    return time.time()


def unix_ns() -> int:
    """The system clock, to compare with the times of files."""
    return time.time_ns()


def utc_now() -> datetime.datetime:
    """The system clock as a date."""
    return datetime.datetime.fromtimestamp(time.time(), datetime.timezone.utc)


def local_now() -> time.struct_time:
    """The system clock in this machine's time zone."""
    return time.localtime(time.time())


def thread_s() -> float:
    """The processor time that this thread has used."""
    return time.thread_time()
