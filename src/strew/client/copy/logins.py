"""Logs in at the hosts of a copy, a few at a time."""

import asyncio
import random
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Final

from strew.client.copy.shells import BusyError, Session, Shell, session_with
from strew.limits.backoff import Backoff

LOGINS_MAX: Final = 8
"""Logins under way at once. All may pass one jump host, whose sshd drops connections from 10 on
(MaxStartups)."""

LOGIN_COUNTS_S: Final = 3.0
"""A login that takes longer no longer holds up the next one: its host is probably dead."""

LOGIN_TRIES: Final = 8
LOGIN_PAUSES: Final = Backoff(0.5, 8.0)
"""How often, and after which pauses, a login is tried if sshd drops the connection."""


class Logins:
    """The logins of one copy."""

    def __init__(self, shell: Shell) -> None:
        self._shell = shell
        self._loop = asyncio.get_running_loop()
        self._turns = asyncio.Semaphore(LOGINS_MAX)
        self._rng = random.Random()

    async def log_in(self, host: str, stack: AsyncExitStack) -> Session:
        """Start strew on a host; `stack` ends it. Raises StrewError if that fails."""
        failures = 0
        while True:
            try:
                async with self._turn_to_log_in():
                    return await stack.enter_async_context(session_with(self._shell, host))
            except BusyError:
                failures += 1
                if failures == LOGIN_TRIES:
                    raise
            await asyncio.sleep(LOGIN_PAUSES.pause_s(failures, self._rng))

    @asynccontextmanager
    async def _turn_to_log_in(self) -> AsyncIterator[None]:
        await self._turns.acquire()
        is_held = True

        def release() -> None:
            nonlocal is_held
            if is_held:
                is_held = False
                self._turns.release()

        timer = self._loop.call_later(LOGIN_COUNTS_S, release)
        try:
            yield
        finally:
            timer.cancel()
            release()
