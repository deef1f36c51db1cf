"""Answers of sources that are used again for a while."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Hashable
from functools import partial
from typing import Any, Generic, NamedTuple, TypeVar

from strew.errors import UnavailableError
from strew.mirrors.sources.retries import is_outage

RENEWED_WITHIN_S = 3.0
"""An outdated answer that outlasts outages is used if no new one has come by then."""

V = TypeVar("V")


class _Kept(NamedTuple, Generic[V]):
    value: V
    until_s: float
    weight: int


class Recent(Generic[V]):
    """Answers by key, up to a total weight; the oldest go first. Callers that want the same one
    wait for one request. To be closed."""

    def __init__(self, weight_max: int, weight: Callable[[V], int] = lambda _: 1) -> None:
        self._free = weight_max
        self._weight = weight
        self._kept: dict[Hashable, _Kept[V]] = {}
        self._requests: dict[Hashable, asyncio.Task[V]] = {}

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
            task = self._requests[key] = asyncio.create_task(request())
            task.add_done_callback(partial(self._ended, key, fresh_s))
        if kept is None or not outlasts_outage:
            return await asyncio.shield(task)
        try:
            async with asyncio.timeout(RENEWED_WITHIN_S):
                return await asyncio.shield(task)
        except (UnavailableError, TimeoutError) as error:
            if not is_outage(error):
                raise
        if self._kept.get(key) is kept:
            self._keep(key, kept.value, fresh_s)
        return kept.value

    async def close(self) -> None:
        """End the requests that are under way."""
        tasks = list(self._requests.values())
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    def _ended(
        self, key: Hashable, fresh_s: float | Callable[[V], float], task: asyncio.Task[V]
    ) -> None:
        del self._requests[key]
        if task.cancelled():
            return
        error = task.exception()
        if error is None:
            self._keep(key, task.result(), fresh_s)
        elif not is_outage(error):
            self.forget(key)

    def _keep(self, key: Hashable, value: V, fresh_s: float | Callable[[V], float]) -> None:
        fresh_s = fresh_s(value) if callable(fresh_s) else fresh_s
        self.forget(key)
        kept = self._kept[key] = _Kept(value, _now() + fresh_s, self._weight(value))
        self._free -= kept.weight
        while self._free < 0:
            self.forget(next(iter(self._kept)))

    def expire(self, key: Hashable) -> None:
        """Use an answer again only during an outage."""
        if (kept := self._kept.get(key)) is not None:
            self._kept[key] = kept._replace(until_s=0.0)

    def forget(self, key: Hashable) -> None:
        """Do not use an answer again."""
        if (kept := self._kept.pop(key, None)) is not None:
            self._free += kept.weight


def _now() -> float:
    return asyncio.get_running_loop().time()
