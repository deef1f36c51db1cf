"""Refusals of sources, and how long to wait before the next request."""

from __future__ import annotations

import asyncio
import random
import weakref
from collections.abc import Awaitable, Callable, Mapping
from typing import NamedTuple, TypeVar

from aiohttp import hdrs

from strew import clocks
from strew.api.formats.mirror_values import SourceReply
from strew.errors import DeniedError, NotFoundError, StrewError, UnavailableError
from strew.limits.backoff import Backoff
from strew.mirrors.sources.reading.description import unix_s
from strew.regexes import regex

BACKOFF = Backoff(first_s=0.5, max_s=8.0)

BUSY = frozenset((408, 425, 429, *range(500, 600))) - {501, 505}
"""Statuses after which the same request may succeed. Proxies and content delivery networks have
their own for a dead origin, such as 521. 501 and 505 say what a server cannot do at all."""

GONE = frozenset((404, 410))

HIDDEN = frozenset((401, 403, 404))
"""How sources answer a caller that may not see something."""

RATE_LIMIT = "RateLimit"

_USED_UP = regex(r";\s*r=0\s*;\s*t=([0-9]{1,9})")
"""A quota without remaining requests, and the seconds until it is reset: `"api";r=0;t=55`."""


T = TypeVar("T")


NOTICED_S = 3.0
"""Failures count as an outage once they have lasted this long."""


class Outages:
    """Lets the requests of one reading go on after their last try, for `waits_s` after the first
    failure of each or for as long as `extend` says, and tells why they wait."""

    def __init__(self, waits_s: float) -> None:
        self._waits_s = waits_s
        self._until_s = 0.0
        self.ended = 0
        """How many series of requests have gone on after an outage."""
        self._failing: weakref.WeakKeyDictionary[Retries, tuple[float, str]] = (
            weakref.WeakKeyDictionary()
        )
        """Since when each series of requests has failed, and its last error."""

    @property
    def reason(self) -> str:
        """The error of the request that has failed for longest; empty if there is no outage."""
        since_s, reason = min(self._failing.values(), default=(0.0, ""))
        return reason if clocks.monotonic_s() - since_s >= NOTICED_S else ""

    def extend(self, for_s: float) -> None:
        """Give up no request within this time from now."""
        self._until_s = max(self._until_s, clocks.monotonic_s() + for_s)

    def on_failure(self, series: Retries, error: UnavailableError) -> bool:
        """Note a failed request. Returns whether its source is still waited for."""
        now = clocks.monotonic_s()
        since_s = self._failing[series][0] if series in self._failing else now
        self._failing[series] = since_s, error.message
        is_in_time = now < max(since_s + self._waits_s, self._until_s)
        return is_in_time and not isinstance(error, CertificateRefused)

    def on_progress(self, series: Retries) -> None:
        """Note that a series of requests no longer fails."""
        if (failed := self._failing.pop(series, None)) is not None:
            self.ended += clocks.monotonic_s() - failed[0] >= NOTICED_S


class Patience(NamedTuple):
    """How many requests in a row may fail, and for how long the source may say to come back. With
    `outages`, that decides what happens afterwards."""

    tries: int
    limited_s: float
    outages: Outages | None = None


ONCE = Patience(1, 0.0)

BRIEF = Patience(5, 8.0)
"""The retries while a program waits for headers: huggingface_hub gives up after 10 s."""

LONG = Patience(6, 900.0)
"""The retries that outlast a rate limit: hubs count requests for 5 minutes."""


class CertificateRefused(UnavailableError):
    """One side has not accepted the other's certificate, which waiting does not mend."""


class SourceRefused(UnavailableError):
    """The source answered without the content. `headers` are to be passed on to clients."""

    def __init__(self, status: int, reason: str, headers: Mapping[str, str] | None = None) -> None:
        super().__init__(reason or f"the source answered {status}")
        self.status = status
        self.headers = dict(headers or {})
        self.reply: SourceReply | None = None
        """The answer itself, if programs may get it."""
        self.is_reply_secret = False
        """Whether that may quote a query, which other nodes must not get to know."""
        self.after_s = _after_s(status, self.headers)
        """The wait that the source asks for."""
        if self.after_s is not None:
            self.headers.setdefault(hdrs.RETRY_AFTER, str(round(self.after_s)))

    @property
    def is_limited(self) -> bool:
        """Whether the source works, but wants the request later."""
        return self.status == 429 or self.after_s is not None

    @property
    def is_outage(self) -> bool:
        """Whether the source is away or busy, as opposed to having said no."""
        return (self.reply or self).status in BUSY

    def for_command(self) -> StrewError:
        """The error with the exit code that fits the status."""
        if self.status in GONE:
            return NotFoundError(f"{self.message}: no such file", hint="check the address")
        if self.status in (401, 403):
            return DeniedError(
                f"{self.message}: this needs a permission",
                hint=self.hint
                or "use a signed URL; for a hub, set HF_TOKEN or HF_TOKEN_PATH for that process, "
                "with no HF_ENDPOINT of another hub",
            )
        return UnavailableError(self.message, hint="try again later" if self.is_outage else "")


def is_outage(error: BaseException) -> bool:
    """Whether the source is away or busy, as opposed to having said no."""
    if isinstance(error, SourceRefused):
        return error.is_outage
    return isinstance(error, UnavailableError | TimeoutError)


def is_limited(error: BaseException | None) -> bool:
    """Whether the source has asked for fewer requests."""
    return isinstance(error, SourceRefused) and error.is_limited


def is_objection(error: BaseException) -> bool:
    """Whether fewer requests at once may help. S3 and nginx say that with a bare 503."""
    return is_limited(error) or (isinstance(error, SourceRefused) and error.status in (503, 509))


def _after_s(status: int, headers: Mapping[str, str]) -> float | None:
    """The wait that a source asks for by Retry-After (RFC 9110, section 10.2.3), or by RateLimit,
    which the hub sends instead."""
    if status not in BUSY:
        return None
    after = headers.get(hdrs.RETRY_AFTER, "").strip()
    waits = [float(after)] if after.isascii() and after.isdecimal() and len(after) < 10 else []
    if (until_s := unix_s(after)) is not None:
        waits.append(until_s - clocks.unix_s())
    if status == 429:
        waits += map(float, _USED_UP.findall(headers.get(RATE_LIMIT, "")))
    return max(1.0, *waits) if waits else None


class Retries:
    """The failures of one series of requests since it last made progress."""

    def __init__(self, patience: Patience) -> None:
        self._patience = patience
        self._failures = 0
        self._limited_s = 0.0

    def reset(self) -> None:
        """Forget the failures, because the source has sent something new."""
        if self._failures and self._patience.outages is not None:
            self._patience.outages.on_progress(self)
        self._failures, self._limited_s = 0, 0.0

    async def wait(self, error: UnavailableError) -> None:
        """Wait until the next request is due. Raises the error if there is to be none."""
        if not (is_outage(error) or is_limited(error)):
            raise error
        self._failures += 1
        patience = self._patience
        is_awaited = patience.outages is not None and patience.outages.on_failure(self, error)
        pause_s = BACKOFF.pause_s(self._failures, random.Random())
        if isinstance(error, SourceRefused) and error.is_limited:
            pause_s = error.after_s or pause_s
            self._limited_s += pause_s
            is_awaited &= pause_s <= LONG.limited_s
            if self._limited_s > patience.limited_s and not is_awaited:
                raise error
        elif self._failures >= patience.tries and not is_awaited:
            raise error
        await asyncio.sleep(pause_s)


async def retried(request: Callable[[], Awaitable[T]], patience: Patience) -> T:
    """The result of the first request that succeeds."""
    retries = Retries(patience)
    while True:
        try:
            result = await request()
        except UnavailableError as error:
            await retries.wait(error)
        else:
            retries.reset()
            return result
