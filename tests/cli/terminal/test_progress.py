"""Progress lines with a clock in the hand: when they are drawn, and what they say."""

import io
import os
import re
from collections.abc import Callable
from typing import Any
from unittest.mock import Mock

import pytest

from strew.cli.terminal.progress import ProgressLines
from strew.cli.terminal.screen import LINE_INTERVAL_S
from strew.client.output.listener import TransferState, run_with_progress

MIB = 1 << 20


class Clock:
    """Seconds that pass when told to."""

    def __init__(self) -> None:
        self.now_s = 100.0

    def __call__(self) -> float:
        return self.now_s


class Terminal(io.StringIO):
    """A stream that says it is a terminal."""

    def isatty(self) -> bool:
        return True


@pytest.fixture
def clock() -> Clock:
    return Clock()


def test_a_log_file_gets_a_line_each_30_s(clock: Clock) -> None:
    stream = io.StringIO()
    progress = ProgressLines(stream=stream, clock=clock)
    for _ in range(int(LINE_INTERVAL_S) * 2 + 1):
        progress.update("app:1", TransferState(MIB, 4 * MIB, 3, 0.25))
        clock.now_s += 1
    lines = stream.getvalue().splitlines()
    assert len(lines) == 2
    assert lines[0] == ("app:1  25.0 %  1.00 MiB of 4.00 MiB  0 B/s  3 neighbours  origin 25 %")
    assert "\x1b" not in stream.getvalue()


def test_rate_and_eta_follow_what_is_done(clock: Clock) -> None:
    stream = io.StringIO()
    progress = ProgressLines(stream=stream, clock=clock)
    for second in range(21):
        progress.update("x", TransferState(second * MIB, 100 * MIB))
        clock.now_s += 1
    progress.close()
    assert "1.00 MiB/s" in stream.getvalue()
    assert "ETA 1:20" in stream.getvalue()


def test_a_short_transfer_that_waited_first_ends_with_its_mean_rate(clock: Clock) -> None:
    stream = io.StringIO()
    progress = ProgressLines(stream=stream, clock=clock)
    for passed_s, done_bytes in ((0.0, 0), (1.0, 0), (0.9, 0), (0.1, 8 * MIB), (3.0, 8 * MIB)):
        clock.now_s += passed_s
        progress.update("x", TransferState(done_bytes, 8 * MIB))
    progress.close()
    assert stream.getvalue().splitlines()[-1].endswith("4.00 MiB/s")


def test_a_transfer_that_was_whole_at_first_sight_has_no_rate(clock: Clock) -> None:
    stream = io.StringIO()
    progress = ProgressLines(stream=stream, clock=clock)
    for _ in range(2):
        progress.update("x", TransferState(MIB, MIB))
        clock.now_s += 1
    progress.close()
    assert stream.getvalue().splitlines()[-1] == "x  100.0 %  1.00 MiB of 1.00 MiB"


def test_resumed_bytes_are_not_a_rate(clock: Clock) -> None:
    stream = io.StringIO()
    progress = ProgressLines(stream=stream, clock=clock)
    progress.update("x", TransferState(90 * MIB, 100 * MIB))
    clock.now_s += 1
    progress.update("x", TransferState(91 * MIB, 100 * MIB))
    progress.close()
    assert "1.00 MiB/s" in stream.getvalue()


def test_a_terminal_is_redrawn_in_place_at_most_five_times_a_second(clock: Clock) -> None:
    stream = Terminal()
    progress = ProgressLines(stream=stream, clock=clock)
    for step in range(100):
        progress.update("a", TransferState(step, 100))
        progress.update("b", TransferState(step, 100, note="paused: no space"))
        clock.now_s += 0.01
    assert stream.getvalue().count("a  ") <= 6
    assert "\x1b[2F" in stream.getvalue()
    assert "paused: no space" in stream.getvalue()
    progress.close()
    assert stream.getvalue().endswith("\n\x1b[J")


def test_lines_never_wrap(clock: Clock, monkeypatch: pytest.MonkeyPatch) -> None:
    size = os.terminal_size((40, 24))
    monkeypatch.setattr("strew.cli.terminal.screen.terminal_size", lambda _: size)
    stream = Terminal()
    progress = ProgressLines(stream=stream, clock=clock)
    progress.update("a-very-long-name-of-an-artifact:1.2.3", TransferState(1, 100, 12, 0.5))
    progress.close()
    drawn = re.sub(r"\x1b\[[0-9]*[A-Z]|\r", "", stream.getvalue())
    assert drawn and all(len(line) < 40 for line in drawn.split("\n"))


def test_more_rows_than_the_terminal_has_lines_are_counted(
    clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    size = os.terminal_size((80, 5))
    monkeypatch.setattr("strew.cli.terminal.screen.terminal_size", lambda _: size)
    stream = Terminal()
    progress = ProgressLines(stream=stream, clock=clock)
    for row in range(10):
        progress.update(f"row{row}", TransferState(0, 100))
    clock.now_s += 1
    progress.update("row0", TransferState(0, 100))
    assert "and 7 more" in stream.getvalue()


def test_an_unknown_size_has_no_percentage(clock: Clock) -> None:
    stream = io.StringIO()
    progress = ProgressLines(stream=stream, clock=clock)
    progress.update("empty", TransferState(0, 0))
    progress.update("some", TransferState(2048, 0))
    progress.close()
    assert stream.getvalue() == "empty  0 B\nsome  2.00 KiB\n"


def test_events_come_once_a_second(clock: Clock) -> None:
    events: list[dict[str, Any]] = []
    progress = ProgressLines(on_event=events.append, clock=clock)
    for step in range(25):
        progress.update("a", TransferState(step, 100, 2, 0.0))
        clock.now_s += 0.1
    progress.close()
    assert len(events) == 3
    assert events[-1]["done_bytes"] == 24
    assert set(events[0]) == {
        "name", "done_bytes", "total_bytes", "rate_bytes_per_s", "eta_s", "neighbours",
        "origin_ratio", "note",
    }  # fmt: skip


def test_a_closed_stream_is_ignored(clock: Clock) -> None:
    ProgressLines(clock=clock).update("a", TransferState(1, 2))
    closed = io.StringIO()
    progress = ProgressLines(stream=closed, clock=clock)
    closed.close()
    progress.update("a", TransferState(1, 2))
    progress.close()


async def test_what_was_read_whole_ends_at_100_percent() -> None:
    def work(step: Callable[[int, int], None]) -> str:
        step(7, 10)
        return "done"

    events: list[dict[str, Any]] = []
    progress = ProgressLines(on_event=events.append)
    assert await run_with_progress(work, progress, "app", "reading") == "done"
    progress.close()
    assert (events[-1]["done_bytes"], events[-1]["total_bytes"]) == (10, 10)


def test_closing_does_not_hide_an_interrupt_that_also_ended_the_reader() -> None:
    """As of `strew push --wait --json | tee log`: it ends with 130, not as after a closed pipe."""
    progress = ProgressLines(on_event=Mock(side_effect=BrokenPipeError))
    progress.update("x", TransferState(1, 2))
    with pytest.raises(KeyboardInterrupt):
        try:
            raise KeyboardInterrupt
        finally:
            progress.close()
