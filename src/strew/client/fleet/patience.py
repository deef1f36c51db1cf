"""How commands wait for a tracker that gives no answer."""

import math
from collections.abc import Awaitable, Callable
from typing import TypeVar

from strew.api.client.connection import NoAnswerError
from strew.client.connection import Patience
from strew.client.fleet.waiting import RESTART_S, retrying
from strew.client.output.listener import Listener
from strew.errors import StrewError

_T = TypeVar("_T")


async def until_answered(
    work: Callable[[], Awaitable[_T]], out: Listener, within_s: float = math.inf
) -> _T:
    """The result of `work`, which begins again whenever the tracker gives no answer. Raises
    NoAnswerError after `within_s`; without it, only the caller's deadline ends that."""
    has_warned = False

    def warn(error: StrewError) -> None:
        nonlocal has_warned
        if not has_warned:
            limit = "until the deadline" if math.isinf(within_s) else f"for {within_s:.0f} s"
            out.warn(f"{error.message}: trying again {limit}")
        has_warned = True

    return await retrying(work, (NoAnswerError,), within_s, on_error=warn)


def for_restart(out: Listener) -> Patience:
    """The patience of a command that begins while its tracker restarts. It warns at once, as the
    address may also be mistyped."""
    return lambda greet: until_answered(greet, out, RESTART_S)
