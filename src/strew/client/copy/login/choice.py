"""Decides whether the bytes of a copy go through the logins, or by nodes. A host is told before it
gets its first byte, and that stands.

Logins need no start, but carry a copy for each host. Where the choice depends on the rate of the
link, one login measures it with padding, for only as long as the result is in doubt. Nodes are also
the only way that finds moved content, and makes patches."""

import math
from collections.abc import Hashable
from typing import Final

START_S, START_S_PER_ENTRY = 3.0, 100e-6
"""The time that nodes take beyond that of their bytes."""

BUNDLE_BYTES: Final = 12 << 20

NODE_SHARE: Final = 0.5
"""The time of nodes for one copy, as a share of that of a login. They pack better on slow links,
and need less processor time on fast ones."""

LOGIN_BYTES_MAX: Final = 200 << 20
"""A host that has strew and lacks more is done sooner with a node. On a fast link the processor
limits both a login and the start of a node, so this size hardly depends on the machine."""

SLOWEST_BYTES_PER_S, FASTEST_BYTES_PER_S = 100e3, 200e6
"""The rate of the logins is taken to be within these bounds."""

PROBE_BYTES_MIN, PROBE_BYTES_MAX = 16 << 10, 2 << 20
"""Each probe is twice as long as the one before, within these bounds."""

BURST_S: Final = PROBE_BYTES_MAX / FASTEST_BYTES_PER_S
"""A probe counts with at least this time. A shaped link lets a short burst pass at any rate."""

PROBES_S: Final = 1.0
"""After a share of this time, nodes must promise the inverse multiple of their start in addition,
and logins may cost that share more. A busy processor makes short probes seem slow."""

FILLED_RATIO: Final = 2.0
"""A probe has filled the link if it took this many times as long as the quickest one. Until then it
only shows the round trip."""

COMPARED_BYTES_MAX: Final = 128 << 20
"""A host that would compare more needs a node, which hashes on all cores, and without the
sender."""


class Choice:
    """The choice for `hosts` hosts. `rate` is the limit of the sender. With `prefers_nodes`, no
    bytes go through a login."""

    def __init__(self, hosts: int, rate: float | None, *, prefers_nodes: bool) -> None:
        self.entries = 0
        self.needs_bundle = False
        self.probe_bytes = PROBE_BYTES_MIN
        """The length of the next probe."""
        self._hosts = hosts
        self._limit = min(rate or FASTEST_BYTES_PER_S, FASTEST_BYTES_PER_S)
        self._needs: dict[Hashable, int] = {}
        self._needed_bytes = self._largest_bytes = 0
        self._small_bytes: float | None = 0 if prefers_nodes else None
        """Once nodes are chosen: the most bytes for which a host still needs none."""
        self._best_bytes_per_s = SLOWEST_BYTES_PER_S
        self._probed_s, self._quickest_s = 0.0, math.inf
        self._is_filled = False

    def on_need(self, host: Hashable, size_bytes: int) -> None:
        """Note how many bytes a host takes in all."""
        self._needed_bytes += size_bytes - self._needs.get(host, 0)
        self._needs[host], self._largest_bytes = size_bytes, max(self._largest_bytes, size_bytes)

    def on_ended(self, host: Hashable) -> None:
        self._needs.setdefault(host, 0)

    def on_probed(self, seconds: float) -> None:
        """Note how long a probe of `probe_bytes` has taken."""
        self._best_bytes_per_s = max(
            self._best_bytes_per_s, self.probe_bytes / max(seconds, BURST_S)
        )
        self._probed_s += seconds
        self._quickest_s = min(self._quickest_s, seconds)
        self._is_filled = seconds > FILLED_RATIO * self._quickest_s
        self.probe_bytes = min(2 * self.probe_bytes, PROBE_BYTES_MAX)

    def needs_node(self, size_bytes: int) -> bool | None:
        """Whether a host that lacks this many bytes is to use a node; None if that takes another
        probe. `on_need` comes first. Hosts that have not said what they need count with the mean of
        the others."""
        if self._small_bytes is None:
            all_bytes = self._needed_bytes * self._hosts / len(self._needs)
            node_bytes = NODE_SHARE * self._largest_bytes + BUNDLE_BYTES * self.needs_bundle
            start_s = START_S + START_S_PER_ENTRY * self.entries
            even_bytes_per_s = (all_bytes - node_bytes) / start_s
            is_large = self._largest_bytes > LOGIN_BYTES_MAX and not self.needs_bundle
            if even_bytes_per_s <= self._limit and not is_large:
                gain = even_bytes_per_s / self._best_bytes_per_s
                share = min(1.0, self._probed_s / PROBES_S)
                if gain <= 1 + share:
                    return False
                if share < 1 and not (self._is_filled and gain > 1 + 1 / share):
                    return None
            self._small_bytes = NODE_SHARE * self._largest_bytes / self._hosts
        return size_bytes > self._small_bytes
