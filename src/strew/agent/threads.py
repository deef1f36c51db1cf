"""Cancellable work in a thread: reading, hashing and writing files."""

import asyncio
import threading
from collections.abc import Awaitable, Callable
from typing import TypeVar

_T = TypeVar("_T")

Step = Callable[[], None]
"""To be called regularly by the work; raises once the work is cancelled."""


class _Stopped(Exception):
    """Raised in the thread to end it."""


def unstopped() -> None:
    """The step of work that is never cancelled."""


async def uninterrupted(cleanup: Awaitable[_T]) -> _T:
    """Run `cleanup` to its end, also if the caller is cancelled meanwhile."""
    running = asyncio.ensure_future(cleanup)
    try:
        return await asyncio.shield(running)
    finally:
        await asyncio.wait({running})


async def stoppable(work: Callable[[Step], _T]) -> _T:
    """Run `work` in a thread.

    If cancelled, this waits until the work has ended at its next step: then the caller can safely
    close or delete its files.
    """
    stopped = threading.Event()

    def step() -> None:
        if stopped.is_set():
            raise _Stopped

    running = asyncio.ensure_future(asyncio.to_thread(work, step))
    try:
        return await asyncio.shield(running)
    finally:
        stopped.set()
        # the result is ignored once the caller is cancelled
        await asyncio.gather(running, return_exceptions=True)
