"""Standard output and standard error of a service, which never block and never fail.

The log's disk may be full, and the reader of a pipe may be gone or asleep. A service goes on all
the same: a thread writes its lines, and tries again after an error. Up to `WAITING_BYTES_MAX` wait
for it. Lines beyond are dropped, and counted in the log once writing works again.
"""

from __future__ import annotations

import atexit
import io
import os
import select
import sys
import threading
import time
from collections import deque
from collections.abc import Callable
from typing import TextIO

WAITING_BYTES_MAX = 1 << 20
"""The most output that may wait: some 5,000 lines. Lower: more lines are missing after an outage;
higher: memory."""

RETRY_S = 1.0
"""Pause after an error."""

FINISH_WITHIN_S = 3.0
"""How long the end of the process waits for a reader that is behind."""

OnLost = Callable[[str, int, str], None]
"""Called with the name of the stream, the number of dropped lines, and the reason."""


class BackgroundWriter:
    """Writes to a descriptor in a thread. All methods may be called from any thread, and return at
    once except `finish`."""

    def __init__(self, fd: int, name: str, on_lost: OnLost) -> None:
        self._fd = fd
        self._name = name
        self._on_lost = on_lost
        self._waiting: deque[bytes] = deque()
        self._waiting_bytes = 0
        """The bytes that wait, including those that are being written."""
        self._lost = 0
        self._error = ""
        """Why the last attempt failed; empty if it did not, or has not ended."""
        self._changed = threading.Condition()
        threading.Thread(target=self._run, name="output", daemon=True).start()

    def write(self, data: bytes) -> None:
        with self._changed:
            # after a gap everything is dropped until the thread has caught up: there is only one
            is_full = self._lost or self._waiting_bytes + len(data) > WAITING_BYTES_MAX
            if self._waiting_bytes and is_full:
                self._lost += data.count(b"\n")
                return
            self._waiting.append(data)
            self._waiting_bytes += len(data)
            self._changed.notify_all()

    def finish(self) -> None:
        """Wait until all is written, unless writing fails or takes too long."""
        with self._changed:
            self._changed.wait_for(
                lambda: not self._waiting_bytes or self._error, timeout=FINISH_WITHIN_S
            )

    def _run(self) -> None:
        while True:
            with self._changed:
                self._changed.wait_for(lambda: self._waiting)
                data = b"".join(self._waiting)
                self._waiting.clear()
            reason = self._write(data)
            with self._changed:
                self._waiting_bytes -= len(data)
                lost = 0
                if not self._waiting_bytes:
                    lost, self._lost = self._lost, 0
                self._changed.notify_all()
            if lost:
                self._on_lost(self._name, lost, reason or "its reader is too slow")

    def _write(self, data: bytes) -> str:
        """Write all of the data, however long that takes. Returns the last error on the way."""
        reason, left = "", memoryview(data)
        while left:
            try:
                left = left[os.write(self._fd, left) :]
            except BlockingIOError:
                select.select((), (self._fd,), (), RETRY_S)
            except OSError as error:
                reason = error.strerror or str(error)
                self._failed(reason)
                time.sleep(RETRY_S)
            else:
                self._error = ""
        return reason

    def _failed(self, reason: str) -> None:
        with self._changed:
            self._error = reason
            self._changed.notify_all()


class ServiceStream(io.TextIOBase):
    """Takes the place of `sys.stdout` or `sys.stderr`."""

    def __init__(self, stream: TextIO, writer: BackgroundWriter) -> None:
        self._stream = stream
        self.writer = writer

    @property
    def encoding(self) -> str:  # type: ignore[override]
        return self._stream.encoding

    def write(self, text: str) -> int:
        # a file name may have characters that the encoding lacks
        self.writer.write(text.encode(self.encoding, "backslashreplace"))
        return len(text)

    def writable(self) -> bool:
        return True

    def isatty(self) -> bool:
        return self._stream.isatty()

    def fileno(self) -> int:
        return self._stream.fileno()


def write_in_background(on_lost: OnLost) -> None:
    """Replace both streams of this process. Lines keep their order where both are one file. Streams
    without a descriptor stay."""
    out, err = sys.stdout, sys.stderr
    try:
        is_one = os.path.sameopenfile(out.fileno(), err.fileno())
    except (OSError, ValueError):
        return
    errors = BackgroundWriter(err.fileno(), "output" if is_one else "stderr", on_lost)
    results = errors if is_one else BackgroundWriter(out.fileno(), "stdout", on_lost)
    sys.stdout, sys.stderr = ServiceStream(out, results), ServiceStream(err, errors)
    atexit.register(finish_writing)


def finish_writing() -> None:
    """Wait until the output is written. Call this before the process ends or runs another
    program."""
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, ServiceStream):
            stream.writer.finish()
