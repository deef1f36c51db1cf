"""The size of the receive window of a stream; without I/O.

Every machine of a tree fills its link in both directions, so acknowledgements wait behind payload.
Long queues then leave links idle, and a tree has no spare capacity to catch up. So all streams get
the same small share of the queues, which is just enough for half of the node's rate. What a longer
path holds comes on top: with less a distant stream starves, and with more it starves the others.

A queue that other traffic has built would starve such a window. A stream that moves its window
slowly therefore tries a wider one now and then, and keeps it if it becomes much faster. A slow link
looks the same, and there such a trial delays the neighbours. So the sender must report a backlog.
"""

from __future__ import annotations

import math

from strew.net.sockets.limits import MEASURE_S
from strew.protocol.streams import TREES

LOOK_MIN_S, LOOK_MAX_S = 0.005, 0.1
"""The time between two looks, which doubles from the first to the second."""

SLOW_LOOK_BYTES, SLOW_LOOK_S = 512 << 10, 2.0
"""On a slow link it goes on doubling to the time of this many bytes, up to this limit."""

LAN_RTT_S, PATH_RATIO, JITTER_S = 0.0003, 1.1, 0.002
"""A round trip beyond the first time leads through routers. The path is then taken to hold what
flows in this multiple of it, and in the second time."""

SHARE_BYTES = 18 << 10
"""The least share of the queues on such a path: that of a stream with two jumbo frames."""

RISING_RATIO = 1.2
"""While the rate of a stream rises by this factor, its window lets it double."""

RTT_MAX_S = 0.015
"""A longer round trip within a site was probably measured behind payload."""

IDLE_S = 10.0
"""After this long without a look, the next stream starts anew."""

FIRST_RUN_S = 0.05
"""The first window lets the first run come in this time, as the next look is only after it."""

TRIAL_S, TRIAL_WINDOWS = 0.1, 6
"""A rate is measured over this time, and over this many windows."""

QUEUED_RATIO, QUEUE_MAX_S = 4.0, 0.06
"""A trial follows if a window takes this many times as long as it should. If it takes longer than
the queues of a LAN, the link is slow."""

WIDER, FASTER_RATIO = 4, 2.5
"""A trial widens the window this many times, and succeeds at this multiple of the rate. At most
twice the rate can be taken from other streams, which would then all widen theirs."""

BEST_MEMORY = 0.95
"""The weight of an earlier rate that was higher. A stream that only recovers is no success."""

PAUSE_MAX, FACTOR_MAX = 64, 256
"""The most measurements between two trials, and the most that trials widen a window."""


class StreamWindow:
    """Chooses the window of one connection."""

    def __init__(self) -> None:
        self.run_bytes = 0
        """The length of the run that begins at this look."""
        self.rtt_max_s = RTT_MAX_S
        """The longest round trip that is believed."""
        self.is_in_network = False
        """Whether both ends are in one network. A round trip of milliseconds was then probably
        measured behind payload, and includes the share of the queues."""
        self.is_only = False
        """Whether the node receives hardly anything else, as when one parent sends both streams."""
        self.has_backlog = False
        """Whether the sender has reported a backlog since the pause before the next trial."""
        self._start(0, -math.inf)

    def _start(self, arrived_bytes: int, now: float) -> None:
        self.due_s = now
        """When the next look is due."""
        self._began_s = now
        self._best = 0.0
        """The highest recent rate, in bytes/s."""
        self._risen = (now, 0.0)
        """When the rate has last risen, and to what."""
        self._every_s = LOOK_MIN_S / 2
        self._looked = self._measured = (now, arrived_bytes)
        self._factor, self._pause, self._left = 1, 4, 4
        self._before: float | None = None
        """During a trial: the rate before it, in bytes/s."""

    def look(
        self,
        node_bytes_per_s: float,
        rtt_s: float,
        slack_s: float,
        minimum: int,
        arrived_bytes: int,
        now: float,
    ) -> int:
        """The window in bytes, when the connection has received `arrived_bytes` in all."""
        rtt_s = min(rtt_s, self.rtt_max_s)
        if now > self.due_s + IDLE_S:
            self._start(arrived_bytes, now)
            minimum = max(minimum, int(self.run_bytes * rtt_s / FIRST_RUN_S))
        own_bytes_per_s = (arrived_bytes - self._looked[1]) / max(now - self._looked[0], LOOK_MIN_S)
        slow_s = min(SLOW_LOOK_S, SLOW_LOOK_BYTES / max(1.0, node_bytes_per_s))
        self._every_s = min(2 * self._every_s, max(LOOK_MAX_S, slow_s))
        self._looked, self.due_s = (now, arrived_bytes), now + self._every_s
        flight_s = 2 * rtt_s + slack_s
        if now < self._began_s + 2 * MEASURE_S:  # the node's rate is not measured yet
            node_bytes_per_s = max(node_bytes_per_s, own_bytes_per_s)
        window = max(node_bytes_per_s / TREES * flight_s, own_bytes_per_s * 2 * rtt_s, minimum)
        if node_bytes_per_s > RISING_RATIO * self._risen[1]:
            self._risen = now, node_bytes_per_s
        if rtt_s > LAN_RTT_S:
            share = node_bytes_per_s / (1 if self.is_only else TREES)
            path = share * (PATH_RATIO * rtt_s + JITTER_S)
            even = max(share * slack_s, SHARE_BYTES) + path
            if self.is_in_network and rtt_s <= RTT_MAX_S:
                even = max(path, share * slack_s, minimum)
            is_rising = now < self._risen[0] + 2 * (MEASURE_S + rtt_s)
            window = max(window, even) if is_rising else even
        seconds, moved_bytes = now - self._measured[0], arrived_bytes - self._measured[1]
        if seconds >= TRIAL_S and moved_bytes >= TRIAL_WINDOWS * window * self._factor:
            self._measured, rate = self._looked, moved_bytes / seconds
            window_s = window * self._factor / rate
            self._judge(rate, is_queued=QUEUED_RATIO * flight_s < window_s < QUEUE_MAX_S)
        return int(window * self._factor)

    def _judge(self, bytes_per_s: float, *, is_queued: bool) -> None:
        before, self._before = self._before, None
        self._best = max(bytes_per_s, BEST_MEMORY * self._best)
        if before is not None and bytes_per_s < FASTER_RATIO * before:
            self._factor //= WIDER
            self._left = self._pause = min(4 * self._pause, PAUSE_MAX)
        elif self._left:
            self._left -= 1
            self.has_backlog = False
        elif is_queued and self.has_backlog and self._factor < FACTOR_MAX:
            self._before = self._best
            self._factor *= WIDER
