"""The life of a bucket's credentials. The vendors' libraries get them, and one rule holds for all:

- They are renewed after half of their time, and kept while they are valid if that fails.
- After the store has refused them, new ones are fetched once.
- An outage of their server is an outage of the source.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from typing import NamedTuple

from yarl import URL

from strew import clocks
from strew.errors import ConfigurationError, DeniedError, StrewError, UnavailableError
from strew.logs import Logger
from strew.mirrors.sources.http.web import bearer
from strew.tasks import in_detached_thread

WITHIN_S = 60.0
"""The time that a library has to get credentials."""

RETRY_S = 30.0
"""The longest pause after a failed renewal of credentials that are still valid."""

Sign = Callable[[str, URL, dict[str, str]], URL]
"""Adds credentials to the headers of a request with this method, and gives the URL for it."""

_log = Logger(__name__)


class RequestSigner(NamedTuple):
    """Credentials that are valid for `valid_s` from now."""

    sign: Sign
    valid_s: float = math.inf


LogIn = Callable[[], RequestSigner]
"""Gets new credentials, and blocks meanwhile. Raises UnavailableError if another try may help, and
else another StrewError."""

ANONYMOUS = RequestSigner(lambda _method, url, _headers: url)


def fixed(signer: RequestSigner) -> LogIn:
    """A `LogIn` for credentials that are known already."""
    return lambda: signer


def with_token(token: str, expires_unix_s: float = math.inf) -> RequestSigner:
    """Sends an access token of OAuth."""

    def sign(_method: str, url: URL, headers: dict[str, str]) -> URL:
        headers.update(bearer(token.strip()))
        return url

    return RequestSigner(sign, expires_unix_s - clocks.unix_s())


class Credentials:
    """The credentials of one reading. `hint` says where they come from. Its methods raise as
    `LogIn` does."""

    def __init__(self, log_in: LogIn, hint: str) -> None:
        self._log_in = log_in
        self._hint = hint
        self._signer = ANONYMOUS
        self._renew_s = self._valid_until_s = -math.inf
        self._renewing = asyncio.Lock()
        self._failure: StrewError | None = None
        """The error of the last login. The requests that have waited for it share it."""

    async def current(self) -> RequestSigner:
        """The credentials for the next request."""
        if self._renewing.locked() and clocks.monotonic_s() < self._valid_until_s:
            return self._signer
        earlier_failure = self._failure
        async with self._renewing:
            if self._failure is not None and self._failure is not earlier_failure:
                raise self._failure
            if clocks.monotonic_s() >= self._renew_s:
                await self._renew()
            return self._signer

    async def replace(self, refused: RequestSigner) -> bool:
        """Get credentials in place of refused ones; False if there are no others."""
        if refused is self._signer:
            self._renew_s = self._valid_until_s = -math.inf
        return await self.current() is not refused

    async def _renew(self) -> None:
        try:
            self._signer, self._failure = await self._fetch(), None
        except StrewError as error:
            if (left_s := self._valid_until_s - clocks.monotonic_s()) <= 0:
                self._failure = error
                raise
            self._renew_s = clocks.monotonic_s() + min(RETRY_S, left_s / 2)
            _log.warning("cannot renew credentials that are still valid", reason=error.message)
        else:
            # by a wrong clock they may have expired, so the store decides
            valid_s, now_s = self._signer.valid_s, clocks.monotonic_s()
            self._renew_s = now_s + (valid_s / 2 if valid_s > 0 else RETRY_S)
            self._valid_until_s = now_s + valid_s

    async def _fetch(self) -> RequestSigner:
        try:
            async with asyncio.timeout(WITHIN_S):
                return await in_detached_thread(self._log_in)
        except TimeoutError:
            # the first login may wait for a person
            kind = ConfigurationError if self._signer is ANONYMOUS else UnavailableError
            message = f"that machine has got no credentials within {WITHIN_S:.0f} s"
            raise kind(message, hint=self._hint) from None
        except (DeniedError, UnavailableError) as error:
            message = f"that machine has got no credentials: {error.message}"
            raise type(error)(message, hint=self._hint) from None
