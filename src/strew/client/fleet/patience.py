"""How commands wait for a tracker that gives no answer."""

import math

from strew.api.client.connection import NoAnswerError
from strew.client.connection import Patience
from strew.client.fleet.waiting import RESTART_S, Retry, retrying
from strew.client.output.listener import Listener


def no_answer(out: Listener, within_s: float = math.inf) -> Retry:
    """The rule for a tracker that gives no answer. It warns at once, as the address may also be
    mistyped. Without `within_s`, only the caller's deadline ends the attempts."""
    return Retry((NoAnswerError,), within_s, warn=out.warn)


def for_restart(out: Listener) -> Patience:
    """The patience of a command that begins while its tracker restarts."""
    return lambda greet: retrying(greet, no_answer(out, RESTART_S))
