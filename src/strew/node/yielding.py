"""The rate of background transfers, which yield to other traffic when the round trip rises.

As in LEDBAT at the receiver (RFC 6817, RFC 9840), the receiver takes the round trip above its
minimum for the time in a queue, and steers that towards a small target. Ordinary TCP builds a
longer queue, so it gets the link.

BBR does not, and no sender can where the router's buffer is short. So whenever the link is full,
the receiver also leaves a little of it free for a while. If other traffic takes that, it leaves
more (`Headroom`).

The result is a rate for the senders, and not a receive window. A sender with BBR would take a small
window for the rate of the path, and need many seconds to speed up for a foreground chunk. A window
also cannot be less than two segments for each connection.

All steps are relative to the rate and to the round trip. So the same rule fits any link, and
several controllers behind one bottleneck act together like one.
"""

from __future__ import annotations

import math
from collections import deque

TARGET_RATIO, TARGET_MIN_S, TARGET_MAX_S = 0.11, 0.003, 0.04
"""The target is this share of the round trip, within these bounds. It must stay well below one
round trip, which is the longest queue that BBR builds. Lower: jitter is taken for a queue."""

RATE_START = 128 << 10
RATE_MIN = 16 << 10
"""Bytes/s of all links behind one bottleneck: at first, and however long the queue is."""

STEP_MIN_S, STEPS = 0.01, 4
"""The rate is adjusted this many times in a round trip, but not more often than this."""

SAMPLES = 3
"""The delay is the least of this many samples, as single probes wait for a busy process."""

DAMPING, GAIN = 0.5, 0.12
"""Proportional and integral gain, for an error in round trips. A change shows a round trip later,
so twice these values would oscillate."""

BOOST_MAX, BOOST_STEP = 0.4, 0.005
"""Extra growth in a round trip, to find a rate that is far away. A transfer starts with the most.
It rises by BOOST_STEP in each round trip without a queue, and falls to about a third in each with
a long one. So the delays of a busy process do not end it."""

CUT_MAX = 0.7
"""The largest error that counts: the rate falls to about a half at once."""

AHEAD_RATIO, AHEAD_QUEUED_RATIO = 1.4, 1.0
"""How far the rate may be above what arrives: without a queue, and with one above the target.
Higher: a faster start, which builds a longer queue."""

DRAINING_RATIO = 0.1
"""A queue that shrinks by this many seconds in a second needs no further cut."""

PEAK_ROUNDS = 2
"""What arrives is the most in this many round trips: less arrives while a queue is drained, or a
lost packet is sent again."""

WATCH_ROUNDS, SETTLE_ROUNDS = 8, 4
"""The queue is watched for the round trips in which BBR tries a higher rate once. After a cut it
first gets time to drain."""

QUEUED_RATIO, FULL_RATIO = 0.9, 0.3
"""The link is full if the queue was above the first share of the target for the second share of
that time. Lower: jitter and busy processes are taken for other traffic."""

HEADROOMS = ((0.05, 16), (0.12, 20), (0.3, 32), (0.5, 56))
"""The share of the rate that is left free, and for how many round trips: at first, and each time
that other traffic has taken it. CUBIC needs about the longest time to recover from a loss."""

TAKEN_RATIO = 0.7
"""The headroom counts as taken if the link is full again while this share of it is still left
free."""

RETURN_RATIO, RETURN_ROUNDS = 1.03, 12
"""After a cut has ended, the rate rises only to this multiple of what it was, for this many round
trips."""

REBASE_S = 120.0
"""After this long at the minimum rate, the shortest round trip of that time is the new minimum: the
route may have changed. Lower: a long download beside this one is taken for such a change."""

WHOLE_PATH_RATIO = 0.9
"""The sender's kernel has measured the whole path if it tells at least this share of the base."""


class BaseDelay:
    """The round trip of one link without queues."""

    def __init__(self, rtt_s: float) -> None:
        """`rtt_s` is the shortest round trip so far; 0 if none is known."""
        self._base_s = rtt_s or math.inf
        self._least_s = math.inf
        self._starved_s: float | None = None

    def queued_s(
        self, rtt_s: float, now: float, *, is_starved: bool, packets_rtt_s: float = 0.0
    ) -> float:
        """How long a probe with this round trip has waited in queues. `is_starved`: the link has
        the minimum rate, so that any queue is not its own.

        The sender's packets have lately taken `packets_rtt_s` at most, so the probe has spent the
        rest waiting for a process. A time well below the base is only that to a tunnel or proxy.
        """
        if packets_rtt_s > WHOLE_PATH_RATIO * self._base_s:
            rtt_s = min(rtt_s, max(packets_rtt_s, self._base_s))
        self._base_s = min(self._base_s, rtt_s)
        self._least_s = min(self._least_s, rtt_s)
        if not is_starved or self._starved_s is None:
            self._starved_s, self._least_s = now, rtt_s
        elif now - self._starved_s >= REBASE_S:
            self._base_s, self._starved_s = self._least_s, None
        return rtt_s - self._base_s


class Headroom:
    """Leaves a part of a full link free. It counts time in steps of the controller.

    It never goes below RATE_START, in case the queue is only jitter.
    """

    def __init__(self) -> None:
        self.ceiling = math.inf
        """The highest rate for now, in bytes/s."""
        self._level = 0
        """The index in HEADROOMS of the last cut."""
        self._full_rate = 0.0
        """The rate before that cut."""
        self._steps = math.inf
        """The steps since the last cut."""
        self._full_rates: deque[float] = deque(maxlen=WATCH_ROUNDS * STEPS)
        """The rate at each of the last steps, or 0 if there was no queue."""

    def step(self, bytes_per_s: float, *, is_queued: bool) -> None:
        """Count one step at this rate, and lower the ceiling if the link has been full."""
        self._steps += 1
        over_rounds = self._steps / STEPS - HEADROOMS[self._level][1]
        if over_rounds > 0:  # back to the former rate first: a search would overshoot it
            self.ceiling = (
                RETURN_RATIO * self._full_rate if over_rounds < RETURN_ROUNDS else math.inf
            )
        if self._steps > SETTLE_ROUNDS * STEPS:
            self._full_rates.append(bytes_per_s if is_queued and bytes_per_s > RATE_START else 0.0)
        if len(self._full_rates) == WATCH_ROUNDS * STEPS and self._full_rates[0]:
            rates = [rate for rate in self._full_rates if rate]
            if len(rates) >= FULL_RATIO * len(self._full_rates):
                self._cut(sum(rates) / len(rates))

    def _cut(self, full_rate: float) -> None:
        is_taken = full_rate < self._full_rate * (1 - TAKEN_RATIO * HEADROOMS[self._level][0])
        self._level = min(self._level + 1, len(HEADROOMS) - 1) if is_taken else 0
        self.ceiling, self._full_rate = full_rate * (1 - HEADROOMS[self._level][0]), full_rate
        self.ceiling = max(self.ceiling, RATE_START)
        self._steps = 0
        self._full_rates.clear()


class Yielding:
    """The controller of all links behind one bottleneck, whose round trip is about `rtt_s`."""

    def __init__(self, rtt_s: float, now: float) -> None:
        self.target_s = min(max(TARGET_RATIO * rtt_s, TARGET_MIN_S), TARGET_MAX_S)
        self.round_s = max(rtt_s + self.target_s, STEPS * STEP_MIN_S)
        """The time after which a change of the rate shows."""
        self.step_s = self.round_s / STEPS
        self.bytes_per_s = float(RATE_START)
        self._steady = float(RATE_START)
        """The rate at which the queue would stay as it is."""
        self._boost = BOOST_MAX
        self._stepped_s = now
        self._samples: deque[float] = deque(maxlen=SAMPLES)
        self._queued_s = 0.0
        self._headroom = Headroom()
        self._arrivals: deque[float] = deque(maxlen=PEAK_ROUNDS * STEPS)

    @property
    def is_starved(self) -> bool:
        """Whether the rate is at about its minimum."""
        return self.bytes_per_s < 2 * RATE_MIN

    def add_sample(self, queued_s: float) -> None:
        """Record how long a probe on one of the links has waited in queues."""
        self._samples.append(queued_s)

    def step(self, arriving_per_s: float, now: float) -> None:
        """Adjust the rate to the delay, and to the rate that arrived in the last `round_s`."""
        queued_s, before_s = min(self._samples, default=0.0), self._queued_s
        rounds = min(now - self._stepped_s, 2 * self.step_s) / self.round_s
        self._stepped_s, self._queued_s = now, queued_s
        self._arrivals.append(arriving_per_s)
        error = max((self.target_s - queued_s) / self.round_s, -CUT_MAX / DAMPING)
        if error < 0.0:
            self._boost *= math.exp(-rounds * min(1.0, queued_s / self.target_s / 3))
        elif queued_s < self.target_s / 2:
            self._boost = min(self._boost + BOOST_STEP * rounds, BOOST_MAX)
        if error < 0.0:
            is_draining = queued_s < before_s - DRAINING_RATIO * self.step_s
            steady = self._steady * math.exp(0.0 if is_draining else GAIN * error * rounds)
            steady = min(steady, AHEAD_QUEUED_RATIO * max(self._arrivals))
        else:
            growth = GAIN * error + self._boost
            ceiling = max(self._steady, AHEAD_RATIO * max(self._arrivals))
            steady = min(self._steady * math.exp(growth * rounds), ceiling)
        headroom = self._headroom
        headroom.step(self.bytes_per_s, is_queued=queued_s > QUEUED_RATIO * self.target_s)
        if steady >= headroom.ceiling:
            steady, self._boost = headroom.ceiling, 0.0
        self._steady = max(steady, RATE_MIN)
        rate = min(self._steady * math.exp(DAMPING * error), headroom.ceiling)
        self.bytes_per_s = max(rate, RATE_MIN)
