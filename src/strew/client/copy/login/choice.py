"""Decides whether the bytes of a copy go through the logins, or by nodes.

Logins need no start, but carry a copy for each host. So a copy begins with them, measures their
rate, and changes to nodes once these would be done sooner. Nodes are also the only way that
finds moved content, and makes patches."""

from collections import deque
from collections.abc import Hashable
from typing import Final

START_S, START_S_PER_ENTRY = 3.0, 100e-6
"""The time that nodes take beyond that of their bytes."""

BUNDLE_BYTES: Final = 12 << 20

NODE_SHARE: Final = 0.5
"""The time of nodes for one copy, as a share of that of a login. They pack better on slow links,
and need less processor time on fast ones."""

FASTEST_BYTES_PER_S: Final = 200e6
"""The rate of all logins together until it is measured."""

SAMPLE_S, SAMPLES = 0.25, 4
"""The rate is the best of the last samples, as logins that begin take the processor for a moment.
The first sample does not count: the windows still grow, and a shaper lets a burst pass."""

TRUSTED_AFTER_S: Final = 3.0
"""A rate that was measured for a part of this time must promise that many times the gain. Many
logins at once can fill the processor for a second or two, and nodes would make that worse."""

COMPARED_BYTES_MAX: Final = 128 << 20
"""A host that would compare more needs a node, which hashes on all cores, and without the
sender."""


class Choice:
    """The choice for `hosts` hosts. `rate` is the limit of the sender. With `prefers_nodes`, no
    bytes go through a login."""

    def __init__(self, hosts: int, rate: float | None, *, prefers_nodes: bool) -> None:
        self.entries = 0
        self.needs_bundle = False
        self.best_bytes_per_s = 0.0
        """The highest rate that was measured."""
        self._hosts = hosts
        self._limit = min(rate or FASTEST_BYTES_PER_S, FASTEST_BYTES_PER_S)
        self._needs: dict[Hashable, int] = {}
        self._needed_bytes = self._largest_bytes = self._taken_bytes = 0
        self._small_bytes: float | None = 0 if prefers_nodes else None
        """Once nodes are chosen: the most bytes for which a host still needs none."""
        self._samples: deque[float] = deque(maxlen=SAMPLES)
        self._flying_bytes = self._sample_bytes = 0
        self._sample_s = self._last_s = self._measured_s = 0.0

    def on_need(self, host: Hashable, size_bytes: int) -> None:
        """Note how many bytes a host takes in all."""
        self._needed_bytes += size_bytes - self._needs.get(host, 0)
        self._needs[host], self._largest_bytes = size_bytes, max(self._largest_bytes, size_bytes)

    def on_ended(self, host: Hashable) -> None:
        self._needs.setdefault(host, 0)

    def on_sent(self, size_bytes: int, now_s: float) -> None:
        if not self._flying_bytes:
            self._last_s = now_s
        self._flying_bytes += size_bytes

    def on_lost(self, size_bytes: int) -> None:
        self._flying_bytes -= size_bytes

    def on_taken(self, size_bytes: int, now_s: float) -> None:
        self._flying_bytes -= size_bytes
        self._taken_bytes += size_bytes
        self._sample_bytes += size_bytes
        self._sample_s, self._last_s = self._sample_s + now_s - self._last_s, now_s
        if self._sample_s >= SAMPLE_S:
            rate = self._sample_bytes / self._sample_s
            self.best_bytes_per_s = max(self.best_bytes_per_s, rate)
            if self._measured_s:
                self._samples.append(rate)
            self._measured_s += self._sample_s
            self._sample_bytes, self._sample_s = 0, 0.0

    def needs_node(self, left_bytes: int) -> bool:
        """Whether a host that lacks this many bytes is to use a node. `on_need` comes first. Hosts
        that have not said what they need count with the mean of the others."""
        if self._small_bytes is None:
            all_bytes = self._needed_bytes * self._hosts / len(self._needs) - self._taken_bytes
            node_bytes = NODE_SHARE * self._largest_bytes + BUNDLE_BYTES * self.needs_bundle
            gain_s = (all_bytes - node_bytes) / max(self._samples, default=self._limit)
            if self._samples:
                gain_s *= min(1.0, self._measured_s / TRUSTED_AFTER_S)
            if gain_s <= START_S + START_S_PER_ENTRY * self.entries:
                return False
            self._small_bytes = NODE_SHARE * self._largest_bytes / self._hosts
        return left_bytes > self._small_bytes
