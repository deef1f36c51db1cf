"""Logs in at the hosts of a copy, a few at a time, and starts a fitting strew on each."""

import asyncio
import math
import random
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from itertools import count
from typing import Any, Final

from strew.client.copy.bundle.bringing import Bringing, UnfitError
from strew.client.copy.login import code
from strew.client.copy.questions import Questions
from strew.client.copy.roster import Host
from strew.client.copy.shells import (
    LOOK_EVERY_S,
    SAY_BARE,
    BusyError,
    Session,
    Shell,
    how_to_install,
    session_with,
)
from strew.client.fleet import waiting
from strew.client.output.listener import Listener, TransferListener
from strew.client.output.text import first_few
from strew.errors import ConfigurationError, StrewError
from strew.limits.backoff import Backoff
from strew.protocol_number import PROTOCOL, build_in
from strew.settings.timetable import Rate
from strew.tasks import Tasks

LOGINS_MAX: Final = 8
"""Logins under way at once. All may pass one jump host, whose sshd drops connections from 10 on
(MaxStartups)."""

LOGIN_COUNTS_S: Final = 3.0
"""A login that takes longer no longer holds up the next one: its host is probably dead."""

LOGIN_TRIES: Final = 8
LOGIN_PAUSES: Final = Backoff(0.5, 8.0)
"""How often, and after which pauses, a login is tried if sshd drops the connection."""

ASKING_TRIES: Final = 2
"""How often a login is tried if the user has to answer each time. sshd drops a login that waits for
too long."""


def _is_about_settings(event: dict[str, Any]) -> bool:
    return event.get("type") == "error" and str(event.get("message")).startswith("STREW_")


class Logins:
    """The logins of one copy. `rate` limits how fast this machine sends strew itself, and
    `port` is that of --listen."""

    def __init__(self, shell: Shell, rate: Rate, port: int) -> None:
        self._shell = shell
        self._slots = asyncio.Semaphore(LOGINS_MAX)
        self._rng = random.Random()
        self._questions = Questions()
        self._bringing = Bringing(rate, port)
        self._bare_hosts = count()
        self._broken: dict[str, list[str]] = {}
        """The hosts whose own strew does not start, by the reason."""

    async def log_in(self, host: Host, stack: AsyncExitStack) -> Session:
        """Start strew on a host: its own if that fits or --remote-strew names it, else this one's.
        `stack` ends it. Raises StrewError if that fails."""
        if self._shell.strew:
            return await self._session(host, self._shell.script(), stack)
        async with AsyncExitStack() as first:
            session = await self._session(host, self._shell.script(), first)
            try:
                event = await session.event()
            except StrewError as error:
                event = {"type": "error", "message": error.message}
            is_bare = event.get("type") == "bare"
            fits = build_in(event.get("protocol")).protocol == PROTOCOL
            # a wrong setting on the host would stop the bundle too
            if is_bare or fits or _is_about_settings(event):
                stack.push_async_exit(first.pop_all())
                if is_bare:
                    await self._start_bare(host, session)
                else:
                    session.unread(event)
                return session
        # Its strew has replaced the shell, which saves the other hosts a start of Python.
        fault = "" if event.get("type") == "ready" else str(event.get("message") or "no message")
        return await self._pass_over(host, stack, fault)

    async def _pass_over(self, host: Host, stack: AsyncExitStack, fault: str) -> Session:
        """Bring strew to a host whose own does not start for a `fault`, or has another protocol."""
        session = await self._session(host, SAY_BARE, stack)
        if (event := await session.event()).get("type") != "bare":
            session.unread(event)  # a forced command, which starts strew by itself
        else:
            await self._start_bare(host, session)
            if fault:
                self._broken.setdefault(fault, []).append(host.name)
        return session

    async def _start_bare(self, host: Host, session: Session) -> None:
        host.lacks_bundle = await code.start(session, next(self._bare_hosts))
        if not host.lacks_bundle:
            await self.bring(host, session)

    async def bring(self, host: Host, session: Session) -> None:
        """Start the bundle by a shell that waits for commands. Raises ConfigurationError if the
        host cannot run it, and another StrewError if the connection fails."""
        try:
            await self._bringing.start(host.name, session)
        except UnfitError as error:
            raise ConfigurationError(
                f"it has no working strew, and none can be brought along: {error.message}",
                hint=", or ".join(filter(None, (error.hint, how_to_install()))),
            ) from None

    def show(self, progress: TransferListener) -> None:
        """Show how far strew is on its way to hosts, if any needs it."""
        self._bringing.show(progress)

    def report(self, out: Listener) -> None:
        """Say which hosts have not run a strew of their own."""
        self._bringing.report(out)
        for fault, hosts in self._broken.items():
            out.warn(
                f"strew on {first_few(hosts, 5)} does not start, so it was passed over: {fault}"
            )

    async def _session(self, host: Host, script: bytes, stack: AsyncExitStack) -> Session:
        """Log in and run a script, again and again while sshd drops the connection."""

        async def attempt() -> Session:
            async with self._login_slot():
                login = session_with(self._shell, host.name, script, self._questions, host.warn)
                return await stack.enter_async_context(login)

        def limit_tries(error: StrewError, failures: int) -> None:
            assert isinstance(error, BusyError)
            if failures >= (ASKING_TRIES if error.has_asked else LOGIN_TRIES):
                raise error

        rule = waiting.Retry(
            (BusyError,), math.inf, pauses=LOGIN_PAUSES, rng=self._rng, on_error=limit_tries
        )
        return await waiting.retrying(attempt, rule)

    @asynccontextmanager
    async def _login_slot(self) -> AsyncIterator[None]:
        await self._slots.acquire()
        is_held, end_s = True, self._questions.clock() + LOGIN_COUNTS_S

        def release() -> None:
            nonlocal is_held
            if is_held:
                is_held = False
                self._slots.release()

        async def release_when_late() -> None:
            while (left_s := end_s - self._questions.clock()) > 0:
                await asyncio.sleep(max(left_s, LOOK_EVERY_S))
            release()

        try:
            async with Tasks() as tasks:
                tasks.start(release_when_late())
                yield
        finally:
            release()
