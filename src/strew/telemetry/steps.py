"""Calculations over all machines of a large fleet, in steps: between two of them a process can
answer others (strew.api.server.loop_turns)."""

from collections.abc import Generator
from typing import Final, TypeVar

T = TypeVar("T")

Steps = Generator[None, None, T]
"""Yields after each step, and returns the result."""

ROWS: Final = 200
"""Machines of one step: 2 ms at most."""


def at_once(work: Steps[T]) -> T:
    """Run all steps without a pause, and return the result."""
    while True:
        try:
            next(work)
        except StopIteration as ended:
            result: T = ended.value
            return result
