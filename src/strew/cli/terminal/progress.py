"""Live progress on stderr: one line per transfer on a terminal, a line every 30 s anywhere else.

    app:2.1  42.0 %  1.05 GiB of 2.50 GiB  118 MiB/s  ETA 12.6 s  14 neighbours  origin 3 %

Callers report as often as they like; `ProgressLines` decides when to draw.
"""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, TextIO

from strew import clocks
from strew.cli.terminal.screen import TERMINAL_INTERVAL_S, Screen
from strew.client.output.listener import TransferState
from strew.client.output.terminal import LOAN
from strew.client.output.text import counted
from strew.settings.quantity import format_duration, format_rate, format_size

EVENT_INTERVAL_S = 1.0
"""Interval of events with --json."""

ROWS_MAX = 40
"""Transfers shown at once."""

RATE_WINDOW_S = 5.0
"""Rates are averages over about this time, so that the ETA is steady."""


@dataclass(slots=True)
class _Row:
    transfer: TransferState
    rate_bytes_per_s: float | None = None
    marked_bytes: int = 0
    marked_s: float = 0.0
    measured_s: float = 0.0
    """The time that the rate is an average of, up to RATE_WINDOW_S."""

    def measure(self, transfer: TransferState, now_s: float) -> None:
        """Update the rate: the mean since the start, and later an exponential moving average. The
        last bytes count at once, and the time after them does not count."""
        before, self.transfer = self.transfer, transfer
        passed_s = now_s - self.marked_s
        is_last = _is_whole(transfer) and self.rate_bytes_per_s is not None
        if passed_s <= 0.0 or (passed_s < TERMINAL_INTERVAL_S and not is_last):
            return
        if not (_is_whole(before) and self.marked_bytes == transfer.done_bytes):
            latest = max(0, transfer.done_bytes - self.marked_bytes) / passed_s
            self.measured_s = min(self.measured_s + passed_s, RATE_WINDOW_S)
            weight = min(1.0, passed_s / self.measured_s)
            old = self.rate_bytes_per_s or 0.0
            self.rate_bytes_per_s = old + weight * (latest - old)
        self.marked_bytes, self.marked_s = transfer.done_bytes, now_s

    @property
    def eta_s(self) -> float | None:
        left_bytes = self.transfer.total_bytes - self.transfer.done_bytes
        if left_bytes <= 0:
            return 0.0
        return left_bytes / self.rate_bytes_per_s if self.rate_bytes_per_s else None


@dataclass(slots=True, kw_only=True)
class ProgressLines:
    """Rows by key. Call `update` on every change and `close` at the end, also after a failure.

    Without `stream` and `on_event` nothing is shown.
    """

    stream: TextIO | None = None
    on_event: Callable[[dict[str, Any]], None] | None = None
    clock: Callable[[], float] = clocks.monotonic_s
    _rows: dict[str, _Row] = field(default_factory=dict)
    _screen: Screen = field(init=False)
    _event_s: float = field(init=False)

    def __post_init__(self) -> None:
        self._screen = Screen(self.stream, self.clock)
        self._event_s = self.clock()

    def update(self, key: str, transfer: TransferState) -> None:
        """Set the state of the transfer `key`, and draw if it is time."""
        now_s = self.clock()
        if not self._rows and not self._screen.live:
            self._screen.wait_from_now()
        row = self._rows.get(key)
        if row is None:
            self._rows[key] = _Row(transfer, None, transfer.done_bytes, now_s)
        else:
            row.measure(transfer, now_s)
        if self.on_event and now_s - self._event_s >= EVENT_INTERVAL_S and not LOAN.is_lent:
            self._send_events()
        if self._screen.is_due():
            self._draw()

    def close(self) -> None:
        """Draw the last state, and leave it on the terminal. Can be called twice."""
        if self._rows:
            with suppress(BrokenPipeError):  # the command ends at its next output, or by Ctrl-C
                self._send_events()
            self._draw()
        self._rows.clear()
        self._screen.leave()

    def _send_events(self) -> None:
        self._event_s = self.clock()
        if self.on_event:
            for key, row in self._rows.items():
                self.on_event(_event(key, row))

    def _draw(self) -> None:
        most = min(ROWS_MAX, self._screen.size.lines) if self._screen.live else ROWS_MAX
        lines = [_line(key, row) for key, row in list(self._rows.items())[:most]]
        if len(self._rows) > most:
            lines[-1] = f"… and {len(self._rows) - most + 1} more"
        self._screen.draw([((line, ""),) for line in lines])


def _is_whole(transfer: TransferState) -> bool:
    return 0 < transfer.total_bytes <= transfer.done_bytes


def _line(key: str, row: _Row) -> str:
    transfer = row.transfer
    total_bytes = transfer.total_bytes
    parts = [key, format_size(transfer.done_bytes)]
    if total_bytes:  # otherwise it is empty, or its size is not known yet
        ratio = transfer.done_bytes / total_bytes
        parts[1:] = [f"{100 * ratio:.1f} %", f"{parts[1]} of {format_size(total_bytes)}"]
    if row.rate_bytes_per_s is not None:
        parts.append(format_rate(row.rate_bytes_per_s))
    if row.eta_s:
        parts.append(f"ETA {format_duration(row.eta_s)}")
    if transfer.neighbours is not None:
        parts.append(counted(transfer.neighbours, "neighbour"))
    if transfer.origin_ratio is not None:
        parts.append(f"origin {100 * transfer.origin_ratio:.0f} %")
    if transfer.note:
        parts.append(transfer.note)
    return "  ".join(parts)


def _event(key: str, row: _Row) -> dict[str, Any]:
    transfer = row.transfer
    return {
        "name": key,
        "done_bytes": transfer.done_bytes,
        "total_bytes": transfer.total_bytes,
        "rate_bytes_per_s": row.rate_bytes_per_s,
        "eta_s": row.eta_s,
        "neighbours": transfer.neighbours,
        "origin_ratio": transfer.origin_ratio,
        "note": transfer.note,
    }
