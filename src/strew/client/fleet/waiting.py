"""How commands wait: the timeouts, the loop that repeats a request, and the record of the machines
that a command waits for. Times are seconds of the event loop's clock.

This module imports nothing of the HTTP API, so that `strew cp` can log in early."""

import asyncio
import math
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass
from itertools import count
from random import Random
from typing import Final, Generic, TypeVar

from strew.client.output.text import one_line
from strew.errors import NotFoundError, StrewError, UnavailableError
from strew.limits.backoff import Backoff

_T = TypeVar("_T")

# --- how long to wait for ... --------------------------------------------------------------------

TRACKER_S: Final = 60.0
"""How long to wait for a tracker that does not answer."""

QUIET_S: Final = 5.0
"""How long to wait for machines that activate a version, before the command says which ones it
waits for."""

JOIN_S: Final = 30.0
"""How long to wait for machines of --expect that do not follow the name yet."""

RETRY_S: Final = 3.0
"""How long to wait until a failed machine begins again, which it does when the name is pushed
again. Lower: its old failure counts as the result of this push."""

REFETCH_S: Final = 15.0
"""How long to wait for machines to begin downloading a version that they had deleted."""

RESTART_S: Final = 20.0
"""How long to wait for a process that has stopped, or that the tracker no longer lists. Higher: a
release script waits longer for a dead machine; lower: a restart counts as a failure."""

PAUSED_S: Final = 20.0
"""How long to wait for a machine that cannot write, because its disk is full or missing."""

UPLOAD_S: Final = 30.0
"""How long to wait for an origin that receives nothing: it cannot connect to this machine, or its
disk stays full."""

RECONNECT_S: Final = 40.0
"""How long to wait for a machine that is missing in the reports of a transfer, as after a restart
of the tracker. Nodes try to reconnect every 30 s."""

START_S: Final = 60.0
"""How long to wait for a machine that does not begin to download or to activate, has no
connections, or lacks chunks that no node has."""

STALLED_S: Final = 300.0
"""How long to wait for any other machine that receives nothing. Lower: one that waits for a slow
origin has failed. A machine whose hook runs is not stalled as long as it is heard: the hook has its
own timeout."""

SILENT_S: Final = 60.0
"""How long to wait for a host of a copy that says nothing. strew there speaks every few seconds."""

EXIT_S: Final = 10.0
"""How long to wait for a host to clean up after a copy, before its remote shell is killed."""

DELETE_S: Final = 60.0
"""How much longer to wait for a host that says that it deletes the bundle. That has over a thousand
files, and the disk may still be busy with the copy."""

# --- asking --------------------------------------------------------------------------------------

_TRACKER_PAUSES: Final = Backoff(0.05, 0.5)


@dataclass(frozen=True, slots=True, eq=False)
class Retry:
    """A rule of `retrying`: after which errors a request is repeated, and for how long."""

    errors: tuple[type[StrewError], ...]
    within_s: float | None = None
    """None stands for TRACKER_S."""
    _: KW_ONLY
    tries_min: int = 1
    pauses: Backoff = _TRACKER_PAUSES
    rng: Random | None = None
    """Gives the pauses jitter."""
    warn: Callable[[str], None] | None = None
    """Is told of the first error, and for how long the request is repeated."""
    on_error: Callable[[StrewError, int], None] = lambda _error, _count: None
    """Gets each error and its number, counted from 1. It may raise to give up early."""
    recover: Callable[[], Awaitable[object]] | None = None
    """Runs after each pause. Its errors end the request."""
    on_answer: Callable[[], None] = lambda: None
    """Is called when the request has its result, or ends with NotFoundError."""


ONCE: Final = Retry(())
NO_ANSWER: Final = Retry((UnavailableError,))
FAILOVER: Final = Retry((UnavailableError, NotFoundError))
"""A tracker that takes over from another one may not know the artifact yet."""


async def retrying(request: Callable[[], Awaitable[_T]], *rules: Retry) -> _T:
    """The result of a request, which is repeated by the first rule that names its error. The
    default is NO_ANSWER. When the time of that rule is over, the error is raised. The time counts
    from the first attempt, and anew after an error of another rule."""
    rules, now = rules or (NO_ANSWER,), asyncio.get_running_loop().time
    failures, since_s = dict.fromkeys(rules, 0), dict.fromkeys(rules, now())
    while True:
        try:
            result = await request()
        except StrewError as error:
            rule = next((rule for rule in rules if isinstance(error, rule.errors)), None)
            if rule is None:
                if isinstance(error, NotFoundError):
                    _note_answer(rules)
                raise
            failures[rule] += 1
            rule.on_error(error, failures[rule])
            within_s = TRACKER_S if rule.within_s is None else rule.within_s
            if rule.warn is not None and failures[rule] == 1:
                limit = "until the deadline" if math.isinf(within_s) else f"for {within_s:.0f} s"
                rule.warn(f"{error.message}: trying again {limit}")
            if now() > since_s[rule] + within_s and failures[rule] >= rule.tries_min:
                raise
        else:
            _note_answer(rules)
            return result
        await asyncio.sleep(rule.pauses.pause_s(failures[rule], rule.rng))
        if rule.recover is not None:
            await rule.recover()
        since_s |= {other: now() for other in rules if other is not rule}


def _note_answer(rules: Iterable[Retry]) -> None:
    for rule in rules:
        rule.on_answer()


async def poll(
    request: Callable[[], Awaitable[_T]],
    pauses: Callable[[_T], Backoff],
    rule: Retry = NO_ANSWER,
    *,
    wake: asyncio.Event | None = None,
) -> AsyncIterator[_T]:
    """Yield the result of a request again and again; see `retrying`. `pauses` gets each result, as
    large reports are asked for less often. Setting `wake` ends a pause."""
    wake = wake or asyncio.Event()
    for number in count(1):
        wake.clear()
        report = await retrying(request, rule)
        yield report
        with suppress(TimeoutError):
            async with asyncio.timeout(pauses(report).pause_s(number)):
                await wake.wait()


# --- the machines that are waited for ------------------------------------------------------------


class StallTimer:
    """Measures for how long a download has not moved."""

    def __init__(self, now: float) -> None:
        self.moved_s = now
        self._amount: object = None
        self.most_chunks = 0
        """The highest count of chunks so far. A paused download reports none."""
        self._paused_s = math.inf
        """When the download first paused after it had reached that count."""

    def update(self, amount: object, now: float, *, is_busy: bool = False) -> None:
        """Note the progress of the download. It has moved if the `amount` that it has received has
        changed, or if it is busy."""
        if is_busy or amount != self._amount:
            self._amount, self.moved_s = amount, now

    def update_pause(self, have_chunks: int, now: float, *, is_paused: bool) -> None:
        """Note whether the download is paused, after `update`. Its retries look like progress, so a
        pause counts from the first one since the last new chunk."""
        if have_chunks > self.most_chunks:
            self.most_chunks, self._paused_s = have_chunks, math.inf
        if is_paused:
            self.moved_s = self._paused_s = min(self._paused_s, now)

    def idle_s(self, now: float) -> float:
        return now - self.moved_s


@dataclass(slots=True, kw_only=True, eq=False)
class Awaited:
    """How the wait for one machine stands. `why` says why the machine is not done, or is its
    message if it is. `remedy` is empty if none is known."""

    is_done: bool = False
    has_failed: bool = False
    why: str = ""
    remedy: str = ""

    @property
    def explanation(self) -> str:
        """The reason and the remedy, in one line."""
        return one_line(self.why) + (f" ({one_line(self.remedy)})" if self.remedy else "")


_K = TypeVar("_K")
_M = TypeVar("_M", bound=Awaited)


class KeyedRoster(Generic[_K, _M]):
    """The machines that a command waits for. Each is done, has failed, or is still awaited; a
    subclass decides which from their reports."""

    def __init__(self, machines: Iterable[tuple[_K, _M]] = ()) -> None:
        self.machines: dict[_K, _M] = dict(machines)

    @property
    def total(self) -> int:
        return len(self.machines)

    @property
    def done(self) -> int:
        return sum(machine.is_done for machine in self.machines.values())

    @property
    def missing(self) -> list[_M]:
        """The machines that are not done: those that have failed, and those that are awaited."""
        return [machine for machine in self.machines.values() if not machine.is_done]

    @property
    def failed(self) -> list[_M]:
        return [machine for machine in self.missing if machine.has_failed]

    @property
    def awaited(self) -> list[_M]:
        return [machine for machine in self.missing if not machine.has_failed]
