"""Answers of sources that are used again for a while."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Hashable
from typing import Any, Generic, NamedTuple, TypeVar

from strew.errors import UnavailableError
from strew.limits.bounded import evicted
from strew.mirrors.sources.reading.retries import is_outage
from strew.tasks import Tasks

RENEWED_WITHIN_S = 3.0
"""An outdated answer that outlasts outages is used if no new one has come by then."""

V = TypeVar("V")


class _Kept(NamedTuple, Generic[V]):
    value: V
    until_s: float
    weight: int


class Recent(Generic[V]):
    """Answers by key, up to a total weight; the oldest go first. Callers that want the same one
    wait for one request. The caller closes it."""

    def __init__(self, weight_max: int, weight: Callable[[V], int] = lambda _: 1) -> None:
        self._free = weight_max
        self._weight = weight
        self._kept: dict[Hashable, _Kept[V]] = {}
        self._tasks = Tasks()
        self._requests: dict[Hashable, asyncio.Task[V | Exception]] = {}

    async def get(
        self,
        key: Hashable,
        request: Callable[[], Coroutine[Any, Any, V]],
        fresh_s: float | Callable[[V], float],
        *,
        outlasts_outage: bool = False,
    ) -> V:
        """The answer, if it is younger than `fresh_s`; else the result of the request."""
        kept = self._kept.get(key)
        if kept is not None and _now() < kept.until_s:
            return kept.value
        task = self._requests.get(key)
        if task is None:
            task = self._requests[key] = self._tasks.start(self._renew(key, request, fresh_s))
        if kept is None or not outlasts_outage:
            return await _result_of(task)
        try:
            async with asyncio.timeout(RENEWED_WITHIN_S):
                return await _result_of(task)
        except (UnavailableError, TimeoutError) as error:
            if not is_outage(error):
                raise
        if self._kept.get(key) is kept:
            self._keep(key, kept.value, fresh_s)
        return kept.value

    async def close(self) -> None:
        """End the requests that are under way."""
        await self._tasks.aclose()

    async def _renew(
        self,
        key: Hashable,
        request: Callable[[], Coroutine[Any, Any, V]],
        fresh_s: float | Callable[[V], float],
    ) -> V | Exception:
        """Make the request and keep its answer. An error is returned, for the callers to raise."""
        try:
            value = await request()
        except Exception as error:
            if not is_outage(error):
                self.forget(key)
            return error
        finally:
            del self._requests[key]
        self._keep(key, value, fresh_s)
        return value

    def _keep(self, key: Hashable, value: V, fresh_s: float | Callable[[V], float]) -> None:
        fresh_s = fresh_s(value) if callable(fresh_s) else fresh_s
        self.forget(key)
        kept = self._kept[key] = _Kept(value, _now() + fresh_s, self._weight(value))
        self._free -= kept.weight
        for _, oldest in evicted(self._kept, lambda: self._free < 0):
            self._free += oldest.weight

    def expire(self, key: Hashable) -> None:
        """Use an answer again only during an outage."""
        if (kept := self._kept.get(key)) is not None:
            self._kept[key] = kept._replace(until_s=0.0)

    def forget(self, key: Hashable) -> None:
        """Do not use an answer again."""
        if (kept := self._kept.pop(key, None)) is not None:
            self._free += kept.weight


async def _result_of(task: asyncio.Task[V | Exception]) -> V:
    result = await asyncio.shield(task)
    if isinstance(result, Exception):
        raise result
    return result


def _now() -> float:
    return asyncio.get_running_loop().time()
