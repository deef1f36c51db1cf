"""The distance between sites, as a process: python delay_line.py DELAY_S LOSS DESCRIPTOR...

Each descriptor is the TAP device of one site's router, in the order of the sites. A frame that
leaves one router reaches that of its destination after the delay, unless it is lost. This replaces
tc-netem(8), which not every kernel has. Rates and queues are the kernel's (network.py).

It prints a line when it is ready, and ends when its standard input is closed. It imports nothing of
strew, so that it starts quickly.
"""

from __future__ import annotations

import os
import select
import sys
import time
from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import suppress
from random import Random

FRAME_BYTES_MAX = 2048

BATCH_FRAMES = 64
"""Most frames that are read from one site at a time, so that a busy site does not delay others."""

TICK_S = 0.0005
"""Shortest wait for a frame to become due. Lower: more wake-ups; higher: frames come in bursts."""

_TYPE = slice(12, 14)
_IPV4 = b"\x08\x00"
_SITE = 32
"""Position of the third byte of the destination's address, which is the number of its site."""


class DelayLine:
    """The frames under way. All have the same delay, so they stay in order."""

    def __init__(self, sites: int, delay_s: float, loss: float, random: Random) -> None:
        self._sites = sites
        self._delay_s = delay_s
        self._loss = loss
        self._random = random
        self._frames: deque[tuple[float, bytes]] = deque()

    def put(self, frame: bytes, now_s: float) -> None:
        """Accept a frame. It is dropped if it is not an IPv4 packet for a site."""
        is_routed = frame[_TYPE] == _IPV4 and len(frame) > _SITE and frame[_SITE] < self._sites
        if is_routed and self._random.random() >= self._loss:
            self._frames.append((now_s + self._delay_s, frame))

    def take(self, now_s: float) -> Iterator[tuple[int, bytes]]:
        """Remove the frames that are due, and yield each with the site that it is for."""
        while self._frames and self._frames[0][0] <= now_s:
            _, frame = self._frames.popleft()
            yield frame[_SITE], frame

    def wait_s(self, now_s: float) -> float | None:
        """The time until the next frame is due; None if there is none."""
        return max(TICK_S, self._frames[0][0] - now_s) if self._frames else None


def carry(line: DelayLine, taps: Sequence[int], lifeline: int) -> None:
    """Move frames between the devices until `lifeline` is readable."""
    watched = [*taps, lifeline]
    while True:
        # select(2), because the timeout of epoll is in whole milliseconds
        readable, _, _ = select.select(watched, [], [], line.wait_s(time.monotonic()))
        if lifeline in readable:
            return
        now_s = time.monotonic()
        for tap in readable:
            with suppress(BlockingIOError):
                for _ in range(BATCH_FRAMES):
                    line.put(os.read(tap, FRAME_BYTES_MAX), now_s)
        for site, frame in line.take(time.monotonic()):
            os.write(taps[site], frame)


def main(delay: str, loss: str, *descriptors: str) -> None:
    with suppress(PermissionError):
        os.nice(-10)  # otherwise busy nodes would add to the delay
    taps = [int(descriptor) for descriptor in descriptors]
    line = DelayLine(len(taps), float(delay), float(loss), Random())
    os.write(sys.stdout.fileno(), b"ready\n")
    carry(line, taps, sys.stdin.fileno())


if __name__ == "__main__":
    main(*sys.argv[1:])
