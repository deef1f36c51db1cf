"""Virtual machines, and the sites in which they stand."""

import itertools
import math
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any


@dataclass(eq=False)
class Link:
    """One direction of a cable. What is sent on it waits for what was sent before."""

    bytes_per_s: float = math.inf
    free_s: float = 0.0

    def passed_s(self, now: float, length_bytes: int) -> float:
        self.free_s = max(self.free_s, now) + length_bytes / self.bytes_per_s
        return self.free_s


@dataclass(eq=False)
class Site:
    """Machines that are close to each other. With `nat`, others see them at that address."""

    name: str
    delay_s: float = 0.0
    """From here to the middle of the network."""
    nat: str = ""
    up: Link = field(default_factory=Link)
    down: Link = field(default_factory=Link)


@dataclass
class Disk:
    """What a machine's disk does wrong at the moment."""

    size_bytes: int | None = None
    """None: there is always room."""
    call_s: float = 0.0002
    """The mean time of a call that changes something."""
    failing: float = 0.0
    """The share of calls that fail with EIO."""


@dataclass(eq=False)
class Machine:
    """Its files are those below `folder`."""

    name: str
    host: str
    site: Site
    folder: Path
    epoch_s: float
    """Its system clock at the beginning of the world. Changing this makes the clock jump."""
    booted_s: float = 1000.0
    """The same for its monotonic clock."""
    is_on: bool = True
    delay_s: float = 0.0001
    loss: float = 0.0
    """The share of packets that are lost on its link."""
    up: Link = field(default_factory=lambda: Link(125e6))
    down: Link = field(default_factory=lambda: Link(125e6))
    disk: Disk = field(default_factory=Disk)
    bound: dict[tuple[int, Any], Any] = field(default_factory=dict)
    """The sockets that have an address here, by their type and that address."""
    ports: Iterator[int] = field(default_factory=lambda: itertools.cycle(range(32768, 61000)))

    def skip(self, seconds: float) -> None:
        """Both of its clocks jump ahead, which costs less than to wait for an hour."""
        self.epoch_s += seconds
        self.booted_s += seconds
