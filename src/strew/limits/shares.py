"""Divides a rate max-min fairly (Bertsekas and Gallager, "Data Networks", section 6.5.2)."""

import math
from collections.abc import Mapping
from typing import TypeVar

K = TypeVar("K")

FULL_RATIO = 0.9
"""A user that takes this share of its allowance could probably use more."""

HEADROOM_RATIO = 1.25
"""Any other user gets this multiple of what it took, so that it can show when it needs more."""


def fair_shares(total: float, demands: Mapping[K, float]) -> dict[K, float]:
    """Divide `total` so that no user gets less than its demand while another gets more. What nobody
    demands is divided evenly, so the shares add up to `total`."""
    shares: dict[K, float] = {}
    left = total
    for key in sorted(demands, key=demands.__getitem__):
        shares[key] = min(demands[key], left / (len(demands) - len(shares)))
        left -= shares[key]
    return {key: share + left / len(shares) for key, share in shares.items()}


class Demand:
    """Estimates the rate that one user wants from how much of its allowance it takes."""

    def __init__(self, moved_bytes: int, now: float) -> None:
        self.bytes_per_s = math.inf
        """The estimated demand. It is infinite at first, and while the allowance limits the
        user."""
        self._moved_bytes = moved_bytes
        self._allowed_bytes = 0.0
        self._since_s = self._last_s = now

    def measure(self, moved_bytes: int, allowed_per_s: float, over_s: float, now: float) -> None:
        """Update the estimate. `moved_bytes` is a running total, `allowed_per_s` the allowance
        since the last call. The estimate changes once in `over_s`."""
        self._allowed_bytes += allowed_per_s * (now - self._last_s)
        self._last_s = now
        if now - self._since_s < over_s:
            return
        used_bytes = moved_bytes - self._moved_bytes
        if used_bytes >= FULL_RATIO * self._allowed_bytes:
            self.bytes_per_s = math.inf
        else:
            self.bytes_per_s = HEADROOM_RATIO * used_bytes / (now - self._since_s)
        self._moved_bytes, self._allowed_bytes, self._since_s = moved_bytes, 0.0, now
