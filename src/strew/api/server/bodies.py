"""The bodies of requests: each has a limit and its time, and all of them together have one of
memory, so that a few publishers of large manifests take turns."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from aiohttp import hdrs, web
from aiohttp.http_exceptions import PayloadEncodingError

from strew.api.formats.problem import HttpRefusal
from strew.errors import ProtocolError, UnavailableError, UsageError

BODY_WITHIN_S = 30.0
"""A request's body must be here in this time. Lower: a slow publisher of a large manifest fails;
higher: drips keep connections open longer."""

BODIES_BYTES_MAX = 64 << 20
"""Memory for large request bodies at one time: four manifests of the largest size. Lower:
publishers wait for each other; higher: clients that may publish can use up twice as much memory."""

SMALL_BYTES = 64 << 10
"""Bodies up to this size do not wait for memory, so announces are never queued behind manifests."""


class MemoryBudget:
    """Bytes that may be taken, first come first served. Belongs to one event loop."""

    def __init__(self, bytes_max: int) -> None:
        self._free_bytes = bytes_max
        self._waiting: deque[tuple[int, asyncio.Future[None]]] = deque()

    async def take(self, size_bytes: int) -> None:
        """Wait until there is memory, and take it."""
        if not self._waiting and size_bytes <= self._free_bytes:
            self._free_bytes -= size_bytes
            return
        waiter = asyncio.get_running_loop().create_future()
        self._waiting.append((size_bytes, waiter))
        try:
            await waiter
        except asyncio.CancelledError:
            if waiter.done() and not waiter.cancelled():
                self.give_back(size_bytes)
            else:
                self._waiting.remove((size_bytes, waiter))
                self._let_in()
            raise

    def give_back(self, size_bytes: int) -> None:
        """Free what was taken."""
        self._free_bytes += size_bytes
        self._let_in()

    def _let_in(self) -> None:
        while self._waiting and self._waiting[0][0] <= self._free_bytes:
            size_bytes, waiter = self._waiting.popleft()
            self._free_bytes -= size_bytes
            waiter.set_result(None)


class _Taken:
    """The memory that one request's body has, and what is to be checked when it is here."""

    def __init__(self, budget: MemoryBudget, check: Callable[[], None]) -> None:
        self._budget = budget
        self.check = check
        self._size_bytes = 0

    async def take(self, size_bytes: int) -> None:
        """Take memory for a body. Raises HttpRefusal if there is none in time."""
        try:
            async with asyncio.timeout(BODY_WITHIN_S):
                await self._budget.take(size_bytes)
        except TimeoutError:
            raise HttpRefusal(
                503,
                UnavailableError.code,
                "too much is being sent here at once",
                "wait as Retry-After says",
                {hdrs.RETRY_AFTER: "10"},
            ) from None
        self._size_bytes += size_bytes

    def give_back(self) -> None:
        """Free the memory after the request is answered."""
        self._budget.give_back(self._size_bytes)


_TAKEN = web.RequestKey("taken", _Taken)


@contextmanager
def with_budget(
    request: web.Request, budget: MemoryBudget, check: Callable[[], None]
) -> Iterator[None]:
    """Let a request's body take memory, and free that when the block ends. `check` is called when
    the body is here: much may have changed since its head came."""
    request[_TAKEN] = taken = _Taken(budget, check)
    try:
        yield
    finally:
        taken.give_back()


async def body_of(request: web.Request, limit_bytes: int) -> bytes:
    """The request's body, as it was sent. Refused with 415 if it is compressed, with 413 as soon as
    it exceeds `limit_bytes`, and with 408 if it is not here within BODY_WITHIN_S."""
    if request.headers.get(hdrs.CONTENT_ENCODING, "identity").lower() != "identity":
        raise HttpRefusal(
            415,
            UsageError.code,
            "compressed bodies are not supported",
            "send it without Content-Encoding",
            {hdrs.ACCEPT_ENCODING: "identity"},
        )
    size_bytes = limit_bytes if request.content_length is None else request.content_length
    if size_bytes > limit_bytes:
        raise _too_large(limit_bytes)
    if size_bytes > SMALL_BYTES and not request.content.is_eof():
        await request[_TAKEN].take(size_bytes)
    body = await _read(request, limit_bytes)
    request[_TAKEN].check()
    return body


async def _read(request: web.Request, limit_bytes: int) -> bytes:
    pieces: list[bytes] = []
    size_bytes = 0
    try:
        if request.content.is_eof():  # it came with its head: there is nothing to wait for
            body = await request.content.read()
            if len(body) > limit_bytes:
                raise _too_large(limit_bytes)
            return body
        async with asyncio.timeout(BODY_WITHIN_S):
            async for piece in request.content.iter_any():
                size_bytes += len(piece)
                if size_bytes > limit_bytes:
                    raise _too_large(limit_bytes)
                pieces.append(piece)
    except TimeoutError:
        raise HttpRefusal(
            408, ProtocolError.code, f"the body took longer than {BODY_WITHIN_S:.0f} s"
        ) from None
    except (web.RequestPayloadError, PayloadEncodingError):
        raise HttpRefusal(400, ProtocolError.code, "the body does not match its headers") from None
    return b"".join(pieces)


def _too_large(limit_bytes: int) -> HttpRefusal:
    return HttpRefusal(413, ProtocolError.code, f"body too large: at most {limit_bytes} bytes")
