"""Output of a service: nothing that happens to it stops the work."""

import contextlib
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from strew.cli.terminal import streams
from strew.cli.terminal.streams import BackgroundWriter
from tests.support.processes import call, environment, until
from tests.support.trees import make_file

LINE = b"x" * 99 + b"\n"


def fill(pipe: int) -> int:
    """Write until nothing more fits; returns how many bytes did."""
    written = 0
    os.set_blocking(pipe, False)
    with contextlib.suppress(BlockingIOError):
        while True:
            written += os.write(pipe, b"x" * 4096)
    os.set_blocking(pipe, True)
    return written


@pytest.fixture
def pipe(monkeypatch: pytest.MonkeyPatch) -> Iterator[tuple[int, int]]:
    monkeypatch.setattr(streams, "WAITING_BYTES_MAX", 10 * len(LINE))
    monkeypatch.setattr(streams, "RETRY_S", 0.01)
    ends = os.pipe()
    yield ends
    for fd in ends:
        os.close(fd)


@pytest.mark.parametrize("blocking", [True, False])
def test_lines_that_nobody_reads_are_dropped_and_counted(
    pipe: tuple[int, int], blocking: bool
) -> None:
    reading, writing = pipe
    filled = fill(writing)
    os.set_blocking(writing, blocking)
    losses: list[tuple[str, int]] = []

    def on_lost(stream: str, lines: int, reason: str) -> None:
        losses.append((stream, lines))
        writer.write(b"dropped\n")

    writer = BackgroundWriter(writing, "stderr", on_lost)
    for _ in range(25):
        writer.write(LINE)
    received = b""
    while not received.endswith(b"dropped\n"):
        received += os.read(reading, 4096)
    assert received[filled:] == 10 * LINE + b"dropped\n"
    assert losses == [("stderr", 15)]


def test_one_line_may_be_longer_than_all_that_may_wait(pipe: tuple[int, int]) -> None:
    reading, writing = pipe
    writer = BackgroundWriter(writing, "stderr", lambda *_: None)
    for line in (b"x" * 2000 + b"\n", LINE):
        writer.write(line)
        writer.finish()
        assert os.read(reading, 4096) == line


def test_after_an_error_the_same_line_is_written_again(
    pipe: tuple[int, int], tmp_path: Path
) -> None:
    """A full disk has room again."""
    path = tmp_path / "log"
    full, log = os.open("/dev/full", os.O_WRONLY), os.open(path, os.O_WRONLY | os.O_CREAT)
    writer = BackgroundWriter(full, "stderr", lambda *_: None)
    writer.write(LINE)
    writer.finish()  # does not wait for what fails
    os.dup2(log, full)
    until(lambda: path.read_bytes() == LINE, "the line")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("role", "output"), [("serve", "full"), ("serve", "unread"), ("node", "closed")]
)
def test_a_service_works_whatever_happens_to_its_output(
    role: str, output: str, tmp_path: Path
) -> None:
    reading, unread = os.pipe()
    fill(unread)
    if output == "closed":
        os.close(reading)
    given = os.open("/dev/full", os.O_WRONLY) if output == "full" else unread
    env = environment(tmp_path, STREW_FLEET_KEY="5" * 64)
    words = [role, "--listen", "127.0.0.1:0", "--data", "data", "--json", "--log-level", "debug"]
    process = subprocess.Popen(
        [sys.executable, "-m", "strew", *words], env=env, cwd=tmp_path, stdout=given, stderr=given
    )
    try:
        addresses = tmp_path / "data/addresses"
        until(lambda: addresses.exists() and addresses.read_text(), "the service to listen")
        env["STREW_AT"] = addresses.read_text().split()[0]
        file = str(make_file(tmp_path / "app.bin", 100_000))
        done = call("push", file, "app:1", env=env, cwd=tmp_path)
        assert done.code == 0, done.err
        process.send_signal(signal.SIGTERM)
        assert process.wait(30) == 0
    finally:
        process.kill()
        process.wait()
        os.close(given)
