"""Starts writing downloaded data to disk early, so that the fsync at the end is quick.

By default the kernel keeps data in memory for up to 30 s. A file that arrives in ten seconds would
be written only after its last chunk, and every machine would then wait for its disk. Starting the
write does not wait for it to finish, but can block if the disk is busy, so it happens in a separate
thread. Files in memory (tmpfs) are skipped: waking the thread for nothing takes 2 % more processor
time."""

import contextlib
import os
import queue
import threading

from strew.store.system.posix import is_in_memory, start_writing

STEP_BYTES = 8 << 20
"""Data written to a file between two starts: large enough for sequential writes, small compared
with a download that would otherwise wait noticeably at its end."""

QUEUE_MAX = 64
"""Maximum number of pending starts; more are skipped, as the fsync follows anyway."""


class Writeback:
    """Starts writing a file to disk every `STEP_BYTES`."""

    def __init__(self) -> None:
        self._queue: queue.SimpleQueue[int | None] = queue.SimpleQueue()
        self._thread: threading.Thread | None = None

    def start(self, fd: int) -> None:
        """Start writing a file to disk; returns at once. The caller keeps the descriptor."""
        if is_in_memory(fd):
            return
        if self._thread is None:
            self._thread = threading.Thread(target=self._run, name="strew-writeback", daemon=True)
            self._thread.start()
        if self._queue.qsize() < QUEUE_MAX:
            self._queue.put(os.dup(fd))

    def _run(self) -> None:
        while (fd := self._queue.get()) is not None:
            try:
                with contextlib.suppress(OSError):  # the fsync reports errors
                    start_writing(fd)
            finally:
                os.close(fd)

    def close(self) -> None:
        """Stop the thread after the pending starts."""
        if self._thread is not None:
            self._queue.put(None)
            self._thread.join(timeout=10.0)
            self._thread = None
