"""A contender: a program that distributes one file from the origin to all machines."""

from __future__ import annotations

from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple, Protocol

from strew.telemetry.recording import Recording
from strew_experiments.lab.network import Bench


class FirstByte(NamedTuple):
    """When a machine's program got its first byte, and how much the source had sent by then."""

    after_s: float
    source_sent_bytes: int


@dataclass(slots=True, kw_only=True)
class FinishedTransfer:
    """One finished transfer. Keys of dictionaries are the machines' numbers.

    `started_s` is when the clock started, which depends on the way (time of the event loop). The
    other times count from there: `done_s` is when a machine has the file under its final name, and
    `joined_s` when a machine that was started late was ready. `outputs` are the copies, as files or
    as folders of parts; they are verified after the clock has stopped. `origin_sent_bytes` is
    payload, `duplicate_bytes` payload that was received twice; None if unknown. `chunks` is 0 if
    it is unknown.
    """

    started_s: float
    done_s: dict[int, float] = field(default_factory=dict)
    outputs: dict[int, Path] = field(default_factory=dict)
    joined_s: dict[int, float] = field(default_factory=dict)
    chunks: int
    origin_sent_bytes: int | None = None
    duplicate_bytes: int | None = None
    source_sent_bytes: int | None = None
    """Payload from the source, or from a publisher that is not on the origin's machine."""
    source_api_requests: int | None = None
    first_bytes: dict[int, FirstByte] = field(default_factory=dict)
    killed_reader: int | None = None
    """This machine has no time and no copy."""
    is_from_command: bool = False
    """Whether the clock has started with a command, whatever the way."""
    recording: Recording | None = None
    """Where the time went, with `config.recorded` and a contender that records it."""

    def count_from(self, started_s: float) -> None:
        """Correct the start of the clock, and the times of the machines that count from it."""
        for times in (self.done_s, self.joined_s):
            for number in times:
                times[number] += self.started_s - started_s
        self.started_s = started_s


class Contender(Protocol):
    """One way to distribute a file. It keeps no state between runs."""

    @property
    def name(self) -> str:
        """One word, as `--contender` takes it."""
        ...

    @property
    def restarts(self) -> bool:
        """Whether it supports `config.kill`."""
        ...

    def missing(self) -> str | None:
        """What is not installed on this machine, and how to install it; None if it can run."""
        ...

    async def run(self, bench: Bench, source: Path, size_bytes: int) -> FinishedTransfer:
        """Distribute `source` from host 0 to all others, as `bench.config` says.

        Start processes with `bench.spawn` and leave them running: the bench ends them. Do all that
        is possible before the clock starts (start-up, hashing, joining, and last `bench.warm()`),
        and call `bench.mark()` when the clock starts. Start a host with a `late_s` that long after
        the clock, the others before. PartialError if a process ends too soon, UnavailableError if
        there is no progress.
        """
        ...
