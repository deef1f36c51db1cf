"""Hides secrets in the list of processes, where all users of a machine see command lines (ps)."""

from collections.abc import Iterable
from contextlib import suppress

_ARG_START = 48
_ARG_END = 49
"""Fields of /proc/PID/stat, counted from 1 (proc_pid_stat(5))."""


def hide_arguments(secrets: Iterable[str]) -> None:
    """Overwrite these arguments in the memory that the kernel shows as this process's command line.
    Python has copies of its own. Nothing happens where that is not possible."""
    hidden = [secret.encode("utf-8", "surrogateescape") for secret in secrets if secret]
    if not hidden:
        return
    import ctypes  # most commands get no secret as an argument

    with suppress(OSError, ValueError, IndexError):
        # the fields after the second, which is a name in brackets and may have spaces
        with open("/proc/self/stat", "rb") as status:
            fields = status.read().rpartition(b")")[2].split()
        start, end = int(fields[_ARG_START - 3]), int(fields[_ARG_END - 3])
        shown = ctypes.string_at(start, end - start) if start else b""
        for secret in hidden:
            place = shown.find(secret)
            while place >= 0:
                ctypes.memset(start + place, ord("*"), len(secret))
                place = shown.find(secret, place + len(secret))
