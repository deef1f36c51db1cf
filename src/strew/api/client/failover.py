"""A client of several trackers: asks the first that answers, and another one once that is dead.

A machine without power does not even refuse a connection. So an address gets `NEXT_AFTER_S` before
the next one is asked too, and the first answer counts, as RFC 8305 does it for one host.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Container, Coroutine, Sequence
from contextlib import suppress
from typing import Any, TypeVar

from strew.api.client.client import NodeClient
from strew.api.client.connection import NoAnswerError
from strew.content.reference import Address
from strew.errors import CutOffError, DatabaseAwayError, PeerError, StrewError, UnavailableError
from strew.tasks import Tasks

NEXT_AFTER_S = 1.0
"""How long a tracker has to answer before the next one is asked too. Lower: a tracker far away is
passed over; higher: commands wait longer for a dead one."""

SILENT_S = 2.0
"""After this long without an answer the client checks whether the tracker still answers
anything."""

_T = TypeVar("_T")


class MovedError(PeerError):
    """The tracker died, and another one is asked now: what was begun has to begin again there."""

    code = UnavailableError.code
    exit_code = UnavailableError.exit_code


class TrackerChoice:
    """The trackers of one command, of which `present` is asked."""

    def __init__(self, clients: Sequence[NodeClient]) -> None:
        self._clients = clients
        self._choosing = asyncio.Lock()
        self.present = clients[0]

    async def choose(self, without: Container[NodeClient] = ()) -> None:
        """Switch to the first tracker that answers; the present one has a head start. Raises
        UnavailableError if none does."""
        ordered = dict.fromkeys((self.present, *self._clients))
        self.present = await _first_to_answer([each for each in ordered if each not in without])

    async def leave(self, silent: NodeClient, without: Container[NodeClient] = ()) -> bool:
        """Choose a tracker again, because `silent` gave no answer. Returns whether another one is
        asked now."""
        async with self._choosing:
            if self.present is silent:
                with suppress(StrewError):
                    await self.choose(without)
            return self.present is not silent


class FailoverClient(NodeClient):
    """Repeats a request at the next tracker if one dies. With `bound_to` it belongs to one of them,
    and raises MovedError once another one is asked. Streams end with their tracker. Not for
    requests that must not be sent twice."""

    def __init__(self, trackers: TrackerChoice, bound_to: NodeClient | None = None) -> None:
        self.trackers = trackers
        self._bound_to = bound_to

    @property
    def address(self) -> Address:
        return (self._bound_to or self.trackers.present).address

    async def _exchange(
        self, method: str, path: str, headers: dict[str, str] | None = None, **more: Any
    ) -> bytes:
        return await self._at_present(
            lambda tracker: tracker._exchange(method, path, headers, **more)
        )

    async def _at_present(self, ask: Callable[[NodeClient], Coroutine[Any, Any, _T]]) -> _T:
        """The answer of the present tracker, or of the next one if that dies."""
        refusing: list[NodeClient] = []  # these may say that they are ready
        while True:
            tracker = self.trackers.present
            if self._bound_to not in (None, tracker):
                raise MovedError(f"tracker {self.address} does not answer any more")
            try:
                return await self._while_answering(tracker, ask(tracker))
            except (NoAnswerError, DatabaseAwayError, CutOffError) as error:
                if isinstance(error, CutOffError):
                    refusing.append(tracker)
                if not await self.trackers.leave(tracker, refusing):
                    raise

    async def _while_answering(self, tracker: NodeClient, exchange: Coroutine[Any, Any, _T]) -> _T:
        """Wait for a tracker's answer. Raises NoAnswerError if only another tracker answers
        meanwhile."""
        async with Tasks() as tasks:
            request = tasks.submit(exchange)
            while not (await asyncio.wait({request}, timeout=SILENT_S))[0]:
                if await self.trackers.leave(tracker):
                    raise NoAnswerError(f"tracker {tracker.address} does not answer any more")
            return request.result()

    def _answer(self, *exchange: Any) -> Any:
        return self.trackers.present._answer(*exchange)


def no_issuer(node: Address, error: StrewError) -> NoAnswerError:
    """The error for a node that has named issuers, none of which answers."""
    return NoAnswerError(
        f"{node} is no issuer, and no issuer of its fleet answers: {error.message}",
        hint="start the tracker or the first node; until then no machine joins, and nothing is "
        "signed or changed",
    )


def bound(client: NodeClient) -> NodeClient:
    """A client that stays with the present tracker, for work that has to begin again if its tracker
    dies: see MovedError."""
    if isinstance(client, FailoverClient):
        return FailoverClient(client.trackers, client.trackers.present)
    return client


async def _first_to_answer(clients: Sequence[NodeClient]) -> NodeClient:
    """The client of the first tracker that is ready, or else of one that says that others should be
    asked. If there is none, raises the first error that is no outage, or else NoAnswerError."""
    waiting, greetings = list(clients), dict[asyncio.Task[None], NodeClient]()
    errors: list[BaseException] = []
    unready: NodeClient | None = None
    async with Tasks() as tasks:
        while waiting or greetings:
            if waiting:
                client = waiting.pop(0)
                greetings[tasks.submit(client.greet())] = client
            ended, _ = await asyncio.wait(
                greetings,
                timeout=NEXT_AFTER_S if waiting else None,
                return_when=asyncio.FIRST_COMPLETED,
            )
            for task in ended:
                client, error = greetings.pop(task), task.exception()
                if error is None:
                    return client
                if not isinstance(error, NoAnswerError) and isinstance(error, UnavailableError):
                    unready = unready or client
                errors.append(error)
    if unready is not None:
        return unready
    for error in errors:
        if not isinstance(error, UnavailableError):
            raise error
    named = ", ".join(str(client.address) for client in clients)
    raise NoAnswerError(
        f"none of the trackers {named} can be reached",
        hint="check that 'strew serve' or 'strew node' is running there",
    )
