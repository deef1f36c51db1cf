"""Long work on an event loop: a few milliseconds at a time, so that others are answered meanwhile.

With 100,000 nodes the state of a transfer takes a second to collect.
"""

from __future__ import annotations

import asyncio
import gc
import sys
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Final, TypeVar

import msgspec
from aiohttp import hdrs, web

from strew import clocks
from strew.api.server.gate import limit_of_caller
from strew.telemetry.steps import ROWS, Steps

T = TypeVar("T")

TURN_S: Final = 0.01
"""How long a piece of long work runs before others have their turn. Lower: such work takes longer;
higher: others wait longer."""

SENT_AT_ONCE: Final = 1 << 20
"""Answers up to this size are sent without parts."""

PART_WITHIN_S: Final = 30.0
"""A client that does not take a part of an answer in this time is cut off: it uses memory."""

FULL_COLLECTION_AFTER: Final = 5000
"""Python searches all objects for cyclic garbage after this many searches among younger ones, by
default after 10. With 2,000 members that takes 0.1 s, with 100,000 nodes 1 s, and nobody is
answered meanwhile. Lower: more such pauses; higher: such garbage takes memory for longer."""

FULL_COLLECTION_GROWTH: Final = 2
"""Python searches earlier if it has this many times as many blocks of memory as after the last
search. Each connection that has ended leaves 2 kB of garbage, and each closed swarm 20 kB or more.
Lower: more searches while a fleet grows; higher: more garbage."""

SMALL_BLOCKS: Final = 600_000
"""A process with fewer blocks of memory searches as often as Python does by default. Two thirds of
them are code, which is not searched, so a search is short. Garbage also holds memory that no block
counts, about 40 kB for each TLS connection, so waiting for growth would double the process."""

_encoder = msgspec.json.Encoder(enc_hook=str)


class LoopTurns:
    """Lets everything else on the loop have its turn in the middle of long work."""

    def __init__(self) -> None:
        self._until_s = clocks.monotonic_s() + TURN_S

    async def step(self) -> None:
        """Yield to the event loop if this turn is over. Call it after each small part of the
        work."""
        if clocks.monotonic_s() >= self._until_s:
            await asyncio.sleep(0)
            self._until_s = clocks.monotonic_s() + TURN_S


class LongWorkQueue:
    """Does one piece of work after the other, each in turns with everything else on the loop."""

    def __init__(self) -> None:
        self._free = asyncio.Lock()

    async def take(self, work: Steps[T]) -> T:
        """The result of `work`."""
        async with self._free:
            await asyncio.sleep(0)  # what the caller did before is a turn of its own
            pace = LoopTurns()
            while True:
                try:
                    next(work)
                except StopIteration as ended:
                    result: T = ended.value
                    return result
                await pace.step()


@contextmanager
def rare_full_collections() -> Iterator[None]:
    """Have Python search all objects for garbage rarely while the context lasts, unless its memory
    is small or has grown."""
    thresholds, blocks_after_search = gc.get_threshold(), sys.getallocatedblocks()

    def on_collection(phase: str, info: dict[str, int]) -> None:
        nonlocal blocks_after_search
        if phase == "stop" and info["generation"] > 0:
            blocks = sys.getallocatedblocks()
            if info["generation"] == 2:
                blocks_after_search = blocks
            has_grown = blocks > FULL_COLLECTION_GROWTH * blocks_after_search
            after = thresholds[2] if blocks_after_search < SMALL_BLOCKS else FULL_COLLECTION_AFTER
            gc.set_threshold(*thresholds[:2], 0 if has_grown else after)

    gc.set_threshold(*thresholds[:2], FULL_COLLECTION_AFTER)
    (callbacks := gc.callbacks).append(on_collection)
    try:
        yield
    finally:
        callbacks.remove(on_collection)
        gc.set_threshold(*thresholds)


def encoding(values: Iterable[Any]) -> Steps[list[bytes]]:
    """A list as JSON, in parts."""
    parts, batch = [b"["], list[Any]()
    for value in values:
        batch.append(value)
        if len(batch) == ROWS:
            parts += (_encoder.encode(batch)[1:-1], b",")
            batch.clear()
            yield
    if batch:
        parts.append(_encoder.encode(batch)[1:-1])
    elif len(parts) > 1:
        parts.pop()
    return [*parts, b"]"]


def encoding_with(value: msgspec.Struct, field: str) -> Steps[list[bytes]]:
    """An object as JSON, in parts, of which `field` is a long list."""
    fields = msgspec.structs.asdict(value)
    parts = yield from encoding(fields.pop(field))
    return [_encoder.encode(fields)[:-1], b',"%b":' % field.encode(), *parts, b"}"]


async def send_json(request: web.Request, parts: Sequence[bytes]) -> web.StreamResponse:
    """Answer with these parts, as fast as the client takes them. One that may only read of some
    names gets all at once: the gate cuts the rest out of it."""
    if sum(map(len, parts)) <= SENT_AT_ONCE or limit_of_caller() is not None:
        return web.Response(body=b"".join(parts), content_type="application/json")
    headers = {hdrs.CACHE_CONTROL: "no-store", "X-Content-Type-Options": "nosniff"}
    response = web.StreamResponse(headers=headers)
    response.content_type = "application/json"
    response.content_length = sum(map(len, parts))
    await response.prepare(request)
    if request.method != hdrs.METH_HEAD:
        try:
            for part in parts:
                async with asyncio.timeout(PART_WITHIN_S):
                    await response.write(part)
        except TimeoutError:
            if request.transport is not None:
                request.transport.abort()
    return response
