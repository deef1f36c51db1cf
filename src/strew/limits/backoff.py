"""Pauses between attempts: exponential backoff with jitter."""

from random import Random
from typing import NamedTuple

_DOUBLINGS_MAX = 32
"""The most doublings of a pause. This is beyond every maximum in use; without a limit a long outage
would overflow a float."""


class Backoff(NamedTuple):
    """Pauses that begin at `first_s` and double up to `max_s`."""

    first_s: float
    max_s: float

    def pause_s(self, failures: int, rng: Random | None = None) -> float:
        """The pause after this many failures in a row, counted from 1. With `rng` it is shortened
        by up to a half, so that machines that failed together do not all retry together."""
        pause_s = min(self.max_s, self.first_s * 2.0 ** min(failures - 1, _DOUBLINGS_MAX))
        return pause_s * rng.uniform(0.5, 1.0) if rng is not None else pause_s
