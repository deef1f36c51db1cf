"""Where a push publishes its name, and how its steps outlast an outage of the tracker."""

import asyncio
import math
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path
from typing import Protocol, TypeVar

import msgspec

from strew.api.client.client import NodeClient
from strew.api.client.connection import NoAnswerError, StoppingError
from strew.api.client.failover import MovedError, bound
from strew.api.formats.values import CheckReport, CheckRequest
from strew.client.fleet import waiting
from strew.client.fleet.patience import until_answered
from strew.client.output.listener import Listener
from strew.content.paths import display_name
from strew.content.reference import Name
from strew.errors import DeniedError, StrewError
from strew.limits.backoff import Backoff
from strew.security.trust.signing import Signatory

RESTARTS_MAX = 2
"""Outages that one step of a push outlasts. Higher: a path that loses large requests is reported
later."""

STOPPING_PAUSE_S = 0.5
"""The pause before a tracker is asked again that has said that it is stopping."""

_T = TypeVar("_T")


class OutagePolicy(Protocol):
    """Runs a step of a push, and decides whether to repeat it while no tracker answers."""

    def __call__(self, work: Callable[[], Awaitable[_T]], /) -> Awaitable[_T]: ...


def try_once(work: Callable[[], Awaitable[_T]]) -> Awaitable[_T]:
    """Run a step without repeating it: the `OutagePolicy` of a push without a deadline."""
    return work()


class PushDestination(msgspec.Struct, frozen=True):
    """The name that a push publishes, and the tracker at which it does so."""

    tracker: NodeClient
    """A client that moves on to the next tracker if one dies."""
    name: Name
    signatory: Signatory | None
    """The keys that sign on this machine; None if the tracker signs."""
    out: Listener
    outage_policy: OutagePolicy = try_once

    async def at_one_tracker(self, work: Callable[[NodeClient], Awaitable[_T]]) -> _T:
        """Run `work` at the present tracker, under the outage policy. Raises MovedError if another
        tracker takes over."""
        return await self.outage_policy(lambda: work(bound(self.tracker)))

    async def outlast_failovers(self, work: Callable[[], Awaitable[_T]]) -> _T:
        """Run `work`, and begin it again whenever another tracker takes over."""

        def warn(moved: StrewError) -> None:
            self.out.warn(f"{moved.message}: continuing at {self.tracker.address}")

        return await waiting.retrying(
            work, (MovedError,), math.inf, pauses=Backoff(0.0, 0.0), on_error=warn
        )

    async def outlast_restarts(
        self, work: Callable[[], Awaitable[_T]], has_waited: Callable[[], bool] = lambda: False
    ) -> _T:
        """Run `work`, and begin it again after the tracker has restarted. Raises NoAnswerError if
        the tracker stays away for TRACKER_S, or goes too often, or if `work` `has_waited` for it
        already."""
        # Not `retrying`, whose time counts from the first attempt: an upload may take hours.
        restarts, paused_s = 0, 0.0
        while True:
            try:
                return await work()
            except NoAnswerError as error:
                if has_waited() or restarts == RESTARTS_MAX or paused_s >= waiting.TRACKER_S:
                    raise
                if isinstance(error, StoppingError):
                    await asyncio.sleep(STOPPING_PAUSE_S)
                    paused_s += STOPPING_PAUSE_S
                else:
                    restarts += 1
                await until_answered(self._require_answer, self.out, waiting.TRACKER_S)

    async def _require_answer(self) -> None:
        with suppress(DeniedError):  # that is an answer, and the push may sign with another key
            await check_name(self.tracker, self.name, None)


async def check(
    client: NodeClient, name: Name, path: Path, size_bytes: int, signatory: Signatory | None
) -> CheckReport:
    """Ask whether a file or folder may be pushed under that name, before any of it is read; see
    CheckRequest. Raises DeniedError or UnavailableError."""
    keys = tuple(key.id for key in signatory.keys) if signatory is not None else ()
    request = CheckRequest(size_bytes, display_name(path.name), keys)
    return await client.check(name, request)


async def check_name(client: NodeClient, name: Name, signatory: Signatory | None) -> CheckReport:
    """Ask whether a name may be published, whatever its files are. Raises what `check` raises."""
    return await check(client, name, Path(name.name), 0, signatory)
