"""The audit log: publications, withdrawals, fetches, joins, certificates, evictions, tokens,
refusals.

`audit.log` in the data folder (mode 0600) has one JSON object per line, with `at` (UTC), `event`,
`source` and the facts of the event. It contains no secrets: tokens appear by their id, keys not at
all. If the disk accepts no more lines, the process logs an error and goes on.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Callable
from datetime import UTC, datetime
from pathlib import Path
from typing import Literal

import msgspec

from strew import clocks
from strew.logs import Logger
from strew.store.system.private import keep_private, make_private_folder

AUDIT_FILE = "audit.log"

AUDIT_BYTES_MAX = 8 << 20
"""Size at which the file becomes `audit.log.1`, replacing the previous one. Both hold some 60,000
lines. Lower: a shorter history; higher: disk space."""

REFUSALS_PER_MINUTE = 30
"""Refusals logged per minute; further ones are only counted, in the next line. Lower: less detail
about an attack; higher: an attacker can push other events out of the files. At 30 that takes
days."""

TEXT_CHARS_MAX = 300
"""Maximum length of a text from outside."""

Event = Literal[
    "publish",
    "notice",
    "withdraw",
    "history",
    "fetch",
    "join",
    "member",
    "certificate",
    "evicted",
    "state",
    "authority",
    "tracker",
    "token-made",
    "token-revoked",
    "refused",
]

_log = Logger(__name__)
_encoder = msgspec.json.Encoder()


class AuditLog:
    """The log in `folder`; `clock` gives unix seconds. Writing never raises."""

    def __init__(
        self,
        folder: Path,
        clock: Callable[[], float] = clocks.unix_s,
        bytes_max: int = AUDIT_BYTES_MAX,
    ) -> None:
        self._path = folder / AUDIT_FILE
        self._clock = clock
        self._bytes_max = bytes_max
        self._fd: int | None = None
        self._size_bytes = 0
        self._minute = 0
        self._refusals = 0
        self._unwritten = 0
        self._failing = False
        self._lost = 0
        """Lines that the disk did not take since the last one that it took."""
        self._is_cut = False
        """Whether the file may end in the middle of a line."""

    def write(self, event: Event, source: str, **facts: str | int | float) -> None:
        """Add a line. Empty facts are left out."""
        now = self._clock()
        timestamp = datetime.fromtimestamp(now, UTC).isoformat(timespec="milliseconds")
        line: dict[str, str | int | float] = {
            "at": timestamp.replace("+00:00", "Z"),
            "event": event,
            "source": source,
            **({"lost": self._lost} if self._lost else {}),
        }
        for name, value in facts.items():
            if value != "":
                line[name] = value[:TEXT_CHARS_MAX] if isinstance(value, str) else value
        self._append(_encoder.encode(line) + b"\n")

    def refused(self, source: str, **facts: str | int | float) -> None:
        """Log a refusal, unless there were too many in this minute."""
        minute = int(self._clock() // 60)
        if minute != self._minute:
            self._minute, self._refusals = minute, 0
        if self._refusals >= REFUSALS_PER_MINUTE:
            self._unwritten += 1
            return
        self._refusals += 1
        unwritten, self._unwritten = self._unwritten, 0
        self.write("refused", source, **facts, unwritten=unwritten or "")

    def close(self) -> None:
        """Close the file. Nothing may be written afterwards."""
        fd, self._fd = self._fd, None
        if fd is not None:
            with contextlib.suppress(OSError):  # close(2) reports what the disk did not take
                os.close(fd)

    def _append(self, line: bytes) -> None:
        try:
            if self._fd is not None and self._size_bytes + len(line) > self._bytes_max:
                self.close()
                self._path.replace(self._path.with_name(f"{AUDIT_FILE}.1"))
            if self._fd is None:
                self._open()
            assert self._fd is not None
            self._write_whole(b"\n" + line if self._is_cut else line)
            if self._lost:
                _log.warning("the audit log can be written again", lost=self._lost)
            self._failing, self._lost = False, 0
        except OSError as error:
            self._lost += 1
            if not self._failing:
                reason = error.strerror or str(error)
                _log.error("cannot write the audit log", file=str(self._path), reason=reason)
            self._failing = True

    def _write_whole(self, line: bytes) -> None:
        """Write a line; a full disk may take a part of it. Raises OSError."""
        assert self._fd is not None
        while line:
            written = os.write(self._fd, line)
            self._size_bytes += written
            line = line[written:]
            self._is_cut = line != b""

    def _open(self) -> None:
        make_private_folder(self._path.parent)
        flags = os.O_RDWR | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC | os.O_NOFOLLOW
        self._fd = os.open(self._path, flags, 0o600)
        keep_private(self._fd, self._path.parent)
        self._size_bytes = size_bytes = os.fstat(self._fd).st_size
        self._is_cut = size_bytes > 0 and os.pread(self._fd, 1, size_bytes - 1) != b"\n"
