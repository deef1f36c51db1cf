"""How busy this machine's cores are during a run. On full cores a lab measures them, and not its
links. Everything counts: the kernel, other programs, and the time that a hypervisor takes away."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import pairwise
from typing import NamedTuple

from strew.store.system.cores import Ticks

FULL_BUSY_RATIO, FULL_TIME_RATIO = 0.9, 0.2
"""The cores of a run were full if they were this busy for this share of its time. An average would
hide a phase in which all machines compute."""


class Load(NamedTuple):
    """The average share of the cores that was in use, and whether they were full."""

    busy_ratio: float = 0.0
    is_full: bool = False


def load_of(samples: Sequence[Ticks]) -> Load:
    """Return the load from the first sample to the last."""
    periods = [Ticks(b.busy - a.busy, b.total - a.total) for a, b in pairwise(samples)]
    total = max(1, sum(period.total for period in periods))
    full = sum(period.total for period in periods if period.busy >= FULL_BUSY_RATIO * period.total)
    return Load(sum(period.busy for period in periods) / total, full >= FULL_TIME_RATIO * total)
