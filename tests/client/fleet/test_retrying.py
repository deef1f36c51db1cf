"""The one loop that repeats requests, and the rules by which commands use it."""

import asyncio
import math
from collections.abc import Awaitable, Callable

import pytest

from strew.api.client.connection import NoAnswerError
from strew.client.fleet.waiting import TRACKER_S, Retry, retrying
from strew.client.naming import PUBLISH_WITHIN_S, publishing
from strew.errors import DatabaseAwayError, DeniedError, StrewError, UnavailableError

pytestmark = pytest.mark.virtual

AWAY = NoAnswerError("it is away")


def failing(*phases: tuple[float, StrewError]) -> Callable[[], Awaitable[str]]:
    """A request that raises each error until its time, and succeeds after the last."""
    now = asyncio.get_running_loop().time
    began_s = now()

    async def request() -> str:
        for until_s, error in phases:
            if now() - began_s < until_s:
                raise error
        return "done"

    return request


async def failure_after_s(request: Callable[[], Awaitable[str]], *rules: Retry) -> float:
    now = asyncio.get_running_loop().time
    began_s = now()
    with pytest.raises(StrewError):
        await retrying(request, *rules)
    return now() - began_s


async def test_a_tracker_is_waited_for_and_a_refusal_is_not() -> None:
    assert await retrying(failing((TRACKER_S - 1, AWAY))) == "done"
    assert TRACKER_S <= await failure_after_s(failing((math.inf, AWAY))) < TRACKER_S + 1
    assert await failure_after_s(failing((math.inf, DeniedError("no")))) < 0.01


async def test_a_rule_warns_once_and_makes_its_least_number_of_attempts() -> None:
    warnings: list[str] = []
    counts: list[int] = []
    rule = Retry(
        (NoAnswerError,),
        0.0,
        tries_min=4,
        warn=warnings.append,
        on_error=lambda _, count: counts.append(count),
    )
    await failure_after_s(failing((math.inf, AWAY)), rule)
    assert (warnings, counts) == (["it is away: trying again for 0 s"], [1, 2, 3, 4])


async def test_the_time_to_publish_begins_anew_when_the_database_is_back() -> None:
    request = failing((600.0, DatabaseAwayError("away")), (math.inf, UnavailableError("not yet")))
    assert await failure_after_s(request, *publishing(None)) == pytest.approx(
        600.0 + PUBLISH_WITHIN_S, abs=2.0
    )
