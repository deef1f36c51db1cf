"""Calls and constants of Linux that `os` has only if the headers had them when Python was built.

Some build Python for old systems. That of conda-forge lacks os.copy_file_range and os.memfd_create,
although kernel and C library of the machine have both.
"""

import ctypes
import errno
import os
from typing import Any, Final

from strew.store.system.posix import libc

O_PATH: Final = 0o10000000
SEEK_DATA: Final = 3
SEEK_HOLE: Final = 4

_MFD_CLOEXEC = 1
_COUNT_MAX = 1 << 30
"""The most bytes for one call, because results are C ints here."""

_NUMBERS = {
    ("memfd_create", "x86_64"): 319,
    ("memfd_create", "aarch64"): 279,
    ("copy_file_range", "x86_64"): 326,
    ("copy_file_range", "aarch64"): 285,
    ("renameat2", "x86_64"): 316,
    ("renameat2", "aarch64"): 276,
}
"""The numbers of system calls in 64-bit processes, for C libraries without a function for them."""


def system_call(name: str, *words: Any) -> int:
    """Make a system call of `_NUMBERS`, and return its result. Raises OSError if it fails, with
    ENOSYS if it is unknown here."""
    if hasattr(libc, name):
        result = getattr(libc, name)(*words)
    else:
        number = _NUMBERS.get((name, os.uname().machine))
        if number is None or ctypes.sizeof(ctypes.c_void_p) != 8:
            raise OSError(errno.ENOSYS, os.strerror(errno.ENOSYS))
        result = libc.syscall(ctypes.c_long(number), *words)
    if result < 0:
        code = ctypes.get_errno()
        raise OSError(code, os.strerror(code))
    return int(result)


def memfd_create(name: str) -> int:
    """Create an anonymous file in memory, and return its descriptor."""
    if hasattr(os, "memfd_create"):
        return os.memfd_create(name, _MFD_CLOEXEC)
    return system_call("memfd_create", name.encode(), ctypes.c_uint(_MFD_CLOEXEC))


def copy_file_range(
    source_fd: int, sink_fd: int, count: int, source_bytes: int, sink_bytes: int
) -> int:
    """As in `os`: copies up to `count` bytes from one offset to another."""
    if hasattr(os, "copy_file_range"):
        return os.copy_file_range(source_fd, sink_fd, count, source_bytes, sink_bytes)
    source = (source_fd, ctypes.byref(ctypes.c_int64(source_bytes)))
    sink = (sink_fd, ctypes.byref(ctypes.c_int64(sink_bytes)))
    length = ctypes.c_size_t(min(count, _COUNT_MAX))
    return system_call("copy_file_range", *source, *sink, length, ctypes.c_uint(0))
