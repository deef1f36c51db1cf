"""The time limit of a command, and what the command reports when the time is over."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import NamedTuple

from strew.errors import DeadlineExceededError


class Reached(NamedTuple):
    """How far a command has come, such as `1 of 5 nodes have it`, and where to look for the cause
    if it comes no further."""

    state: str = "not finished"
    remedy: str = ""


@dataclass(slots=True)
class Deadline:
    """What a command reports when its time is over. A command sets `reached` when it begins to
    wait; it is called when the time is over. It sets `hint` once running it again would not resume
    it."""

    reached: Callable[[], Reached] = Reached
    within_s: float | None = None
    hint: str = ""


@asynccontextmanager
async def deadline(
    within_s: float | None,
    hint: str = "run the same command again, or use a longer --deadline",
) -> AsyncIterator[Deadline]:
    """Raise DeadlineExceededError when the time is over; None is no limit."""
    limit = Deadline(within_s=within_s)
    try:
        async with asyncio.timeout(within_s) as scope:
            yield limit
    except TimeoutError:
        if not scope.expired():
            raise
        (state, remedy), hint = limit.reached(), limit.hint or hint
        raise DeadlineExceededError(
            f"{state} after {within_s:g} s", hint=f"{hint}; {remedy}" if remedy else hint
        ) from None
