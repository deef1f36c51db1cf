"""Where a push publishes its name, and how its steps outlast an outage of the tracker."""

import math
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import TypeVar

import msgspec

from strew.api.client.client import NodeClient
from strew.api.client.connection import NoAnswerError, StoppingError
from strew.api.client.failover import MovedError, bound
from strew.api.formats.values import CheckReport, CheckRequest
from strew.client.fleet import waiting
from strew.client.fleet.patience import no_answer
from strew.client.fleet.waiting import ONCE, Retry, retrying
from strew.client.output.listener import Listener
from strew.content.reference import Name
from strew.errors import DeniedError, StrewError
from strew.limits.backoff import Backoff
from strew.security.trust.signing import Signatory

RESTARTS_MAX = 2
"""Outages that one step of a push outlasts. Higher: a path that loses large requests is reported
later."""

STOPPING_PAUSE_S = 0.5
"""The pause before a tracker is asked again that has said that it is stopping."""

_AT_ONCE = Backoff(0.0, 0.0)

_T = TypeVar("_T")


class PushDestination(msgspec.Struct, frozen=True):
    """The name that a push publishes, and the tracker at which it does so."""

    tracker: NodeClient
    """A client that moves on to the next tracker if one dies."""
    name: Name
    signatory: Signatory | None
    """The keys that sign on this machine; None if the tracker signs."""
    out: Listener
    outage: Retry = ONCE
    """The rule for a tracker that gives no answer; only a push with a deadline has one."""

    async def at_one_tracker(self, work: Callable[[NodeClient], Awaitable[_T]]) -> _T:
        """Run `work` at the present tracker, under the rule `outage`. Raises MovedError if another
        tracker takes over."""
        return await retrying(lambda: work(bound(self.tracker)), self.outage)

    def failovers(self) -> Retry:
        """The rule by which a step begins again whenever another tracker takes over."""

        def warn(moved: StrewError, _: int) -> None:
            self.out.warn(f"{moved.message}: continuing at {self.tracker.address}")

        return Retry((MovedError,), math.inf, pauses=_AT_ONCE, on_error=warn)

    def restarts(self, has_waited: Callable[[], bool] = lambda: False) -> tuple[Retry, Retry]:
        """The rules by which a step begins again after the tracker has restarted. The step fails if
        the tracker stays away for TRACKER_S, or goes too often, or if it `has_waited` already."""
        answered = partial(retrying, self._require_answer, no_answer(self.out, waiting.TRACKER_S))

        def rule(kind: type[StrewError], retries: float, pauses: Backoff) -> Retry:
            def limit(error: StrewError, failures: int) -> None:
                if has_waited() or failures > retries:
                    raise error

            # The attempts are counted, and not their time, because an upload may take hours.
            return Retry((kind,), math.inf, pauses=pauses, on_error=limit, recover=answered)

        stopping = Backoff(STOPPING_PAUSE_S, STOPPING_PAUSE_S)
        return (
            rule(StoppingError, waiting.TRACKER_S / STOPPING_PAUSE_S, stopping),
            rule(NoAnswerError, RESTARTS_MAX, _AT_ONCE),
        )

    async def _require_answer(self) -> None:
        with suppress(DeniedError):  # that is an answer, and the push may sign with another key
            await check_name(self.tracker, self.name, None)


async def check_name(
    client: NodeClient, name: Name, signatory: Signatory | None, digests: Sequence[bytes] = ()
) -> CheckReport:
    """Ask whether a name may be published, before any file is read; see CheckRequest. Raises
    DeniedError or UnavailableError."""
    keys = tuple(key.id for key in signatory.keys) if signatory is not None else ()
    return await client.check(name, CheckRequest(keys, tuple(digests)))
