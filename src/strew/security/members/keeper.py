"""The keeper of a process's identity.

Every second it compares three things: the certificate that the process should have, the one in its
files, and the one that it presents. It then loads, saves, renews or enrols. So it does not matter
which event has made them differ: a clock that was set, a full disk, a lost file, or a month asleep.

The certificate has one of three sources. That of a command or a ticket stays as it is.

    made by hand   strew.security.members.hand_made
    enrolled       strew.security.members.enrolment
    self-issued    strew.security.issuers.custody, in a tracker that has the authority
"""

from __future__ import annotations

import asyncio
import math
import random
from collections.abc import Callable
from typing import TYPE_CHECKING, NamedTuple, Never, Protocol

from msgspec.structs import replace

from strew import clocks
from strew.errors import DeniedError, NotFoundError, StrewError, UnavailableError
from strew.limits.backoff import Backoff
from strew.logs import Logger
from strew.security.certificates.identity import is_due, is_lasting, is_valid
from strew.tasks import in_thread, next_beat_when

if TYPE_CHECKING:
    from cryptography import x509

    from strew.security.certificates.pem import TlsBytes
    from strew.security.members.protection import Protection

LOOK_EVERY_S = 1.0
"""How often the identity is checked, which takes three `stat` calls. Higher: a replaced certificate
is used later."""

RETRY = Backoff(2.0, 300.0)
"""Pauses after failed requests for a certificate."""

RETRY_MAX_RATIO = 1 / 32
"""No pause is longer than this share of the certificate's lifetime, which may be seconds."""

SPREAD_PER_NODE_S = 0.01
"""A node waits up to this long for each node of the fleet before it asks for a certificate. Lower:
a tracker that has just started does little else."""

REMIND_EVERY_S = 3600.0
"""How often a lasting problem is logged."""

OVERLAP_S = 10.0
"""A process accepts the certificates of a replaced authority for this long after it has changed to
the successor, and longer in a large fleet. Lower: machines that are slow to renew are refused for a
moment; higher: a thief of the old authority stays in for longer, and `strew lock` takes longer."""

_log = Logger(__name__)


class Standing(NamedTuple):
    """The state of a process's identity, for reports."""

    ends_s: float | None = None
    """The unix time at which its certificate ends; None if no date ends it."""
    problem: str = ""
    """What keeps the process from having or saving the right certificate; empty if nothing does."""
    hint: str = ""
    is_usable: bool = True
    """Whether the process can take part in its fleet now."""


class CertificateSource(Protocol):
    """Where a process gets its certificate. Its methods raise StrewError."""

    @property
    def certificate(self) -> x509.Certificate | None:
        """The newest certificate that the source has."""

    @property
    def pem(self) -> TlsBytes | None:
        """The newest certificate with its key and authority, if all three are there."""

    def is_saved(self) -> bool:
        """Whether the files are as the memory is."""

    def reconcile(self) -> None:
        """Make the files and the memory alike. Blocks."""

    def has_news(self) -> bool:
        """Whether something has happened that is worth a request at once."""

    def wants(self) -> bool:
        """Whether to ask for a certificate, after the pause that follows a failure."""

    async def ask(self) -> None:
        """Get a certificate, or have the present one confirmed."""


class IdentityKeeper:
    """Keeps the certificate of the `source` in the keyring of `protection`. `on_change` is called
    when it presents another one. `is_admitted` tells whether a tracker lets this process in, and
    `spread_s` over which time the nodes of the fleet renew."""

    def __init__(
        self,
        protection: Protection,
        source: CertificateSource | None,
        on_change: Callable[[], None] = lambda: None,
        is_admitted: Callable[[], bool] = lambda: False,
        spread_s: Callable[[], float] = lambda: 0.0,
    ) -> None:
        self._protection = protection
        self.source = source
        self._on_change = on_change
        self._is_admitted = is_admitted
        self._spread_s = spread_s
        self._presented: TlsBytes | None = None
        self._retired: tuple[bytes, float] | None = None
        """An authority that was replaced, and the monotonic time until which it counts."""
        self._of_request: StrewError | None = None
        self._of_files: StrewError | None = None
        self._failures, self._next_try_s = 0, -math.inf
        self._logged, self._remind_s = "", math.inf
        self._has_news = False
        """Whether the source had news since the last look. It may tell them only once."""
        self._rng = random.Random()
        self._looking = asyncio.Lock()
        self.other_problem: Callable[[], StrewError | None] = lambda: None
        """A further problem to report, which does not keep the process from working."""
        if source is not None and source.pem is not None:
            self._presented = source.pem
            if protection.keyring.files != source.pem:
                protection.keyring.use(source.pem)

    def standing(self) -> Standing:
        """The present state."""
        own = self.source.certificate if self.source is not None else None
        obstacle = self.obstacle()
        error = obstacle or self._problem()
        return Standing(
            None if own is None or is_lasting(own) else own.not_valid_after_utc.timestamp(),
            error.message if error is not None else "",
            error.hint if error is not None else "",
            obstacle is None,
        )

    def overlap_left_s(self) -> float:
        """The time until no connected machine accepts the authority that this issuer has replaced.
        Machines change within the spread and two looks, and end their overlap at a look."""
        if self._retired is None:
            return 0.0
        return self._retired[1] - clocks.monotonic_s() + self._spread_s() + 3 * LOOK_EVERY_S

    def eviction(self) -> DeniedError | None:
        """The error of a process that knows that its certificate was evicted."""
        own = self.source.certificate if self.source is not None else None
        if own is None or not self._protection.evictions.rejects(own):
            return None
        hint = "it needs a new join token"
        if self._protection.hand_made is not None:
            hint = "it needs a certificate that was issued at least 5 minutes after the eviction"
        return DeniedError("this machine was evicted from its fleet", hint=hint)

    def obstacle(self) -> StrewError | None:
        """Why the process cannot take part in its fleet now; None if it can."""
        if self.source is None:
            return None
        refusal, own = self._of_request, self.source.certificate
        if isinstance(refusal, DeniedError) and not self._is_admitted():
            return refusal
        if own is None or self._presented is None:
            hint = "start it with a join token: 'strew token new --role join'"
            return refusal or DeniedError("this machine has no certificate", hint=hint)
        if (eviction := self.eviction()) is not None:
            return eviction
        if is_valid(own, clocks.utc_now()):
            return None
        if refusal is None or clocks.utc_now() < own.not_valid_before_utc:
            return _wrong_clock(own)
        ended = f"the certificate of this machine expired at {own.not_valid_after_utc:%F %R} UTC"
        return UnavailableError(f"{ended}: {refusal.message}", hint=refusal.hint)

    def _problem(self) -> StrewError | None:
        """The problem to report about the identity, if there is one. A failed request matters only
        if it was refused, the certificate ends soon, or no tracker knows this machine."""
        if self.source is None:
            return None
        own, failure = self.source.certificate, self._of_request
        is_needed = own is None or (not is_lasting(own) and is_due(own, clocks.utc_now()))
        is_unknown = not self._is_admitted() and isinstance(failure, NotFoundError)
        if failure is not None and (is_needed or is_unknown or isinstance(failure, DeniedError)):
            return failure
        if own is not None and is_needed and self._failures:
            return _wrong_clock(own)  # by this clock, even a new certificate is due
        return self._of_files or self.other_problem()

    async def run(self) -> Never:
        """Look whenever something differs, until cancelled."""
        while True:
            await self.look()
            await next_beat_when(self._has_work, LOOK_EVERY_S)

    def _has_work(self) -> bool:
        """Whether `look` would change or report anything."""
        if (source := self.source) is None:
            return False
        if self._of_request or self._of_files or self._failures or self._retired or self._logged:
            return True
        self._has_news |= source.has_news()
        if self._has_news or source.wants() or source.pem != self._presented:
            return True
        return not source.is_saved() or bool(self.obstacle() or self.other_problem())

    def ask_soon(self) -> None:
        """Have the next look ask the source, whatever the pause after a failure says."""
        self._has_news = True

    async def look(self) -> None:
        """Compare once, and mend what differs."""
        async with self._looking:
            if (source := self.source) is None:
                return
            await self._reconcile(source, "new certificate loaded")
            is_wanted = source.wants() or self._of_request is not None
            has_news, self._has_news = self._has_news or source.has_news(), False
            if has_news or (is_wanted and clocks.monotonic_s() >= self._next_try_s):
                await self._ask(source)
                await self._reconcile(source, "certificate renewed")
            elif not is_wanted:
                self._failures, self._next_try_s = 0, -math.inf
            self._report()

    async def _ask(self, source: CertificateSource) -> None:
        try:
            await source.ask()
            self._of_request = None
        except StrewError as error:
            self._of_request = error
        own = source.certificate
        is_content = self._of_request is None and not source.wants()
        self._failures = 0 if is_content else self._failures + 1
        pause_s = RETRY.pause_s(self._failures, self._rng) if self._failures else 0.0
        if own is not None:
            life = own.not_valid_after_utc - own.not_valid_before_utc
            pause_s = min(pause_s, RETRY_MAX_RATIO * life.total_seconds())
        self._next_try_s = clocks.monotonic_s() + pause_s

    async def _reconcile(self, source: CertificateSource, event: str) -> None:
        """Bring files and memory together, and present what the memory has in any case. `event` is
        logged if that is another certificate."""
        try:
            if not source.is_saved():
                await in_thread(source.reconcile)
            self._of_files = None
        except StrewError as error:
            self._of_files = error
        if source.pem is not None and source.pem != self._presented:
            self._present(source.pem, event)
        if self._retired is not None and clocks.monotonic_s() >= self._retired[1]:
            self._end_overlap()

    def _present(self, pem: TlsBytes, event: str) -> None:
        keyring, before = self._protection.keyring, self._presented
        assert self.source is not None and self.source.certificate
        if before is not None and not keyring.is_hand_made and _differ(before.ca, pem.ca):
            _log.warning("the fleet has a new authority")
            self._retired = before.ca, clocks.monotonic_s() + OVERLAP_S + 2 * self._spread_s()
        keyring.use(replace(pem, ca=pem.ca + self._retired[0]) if self._retired else pem)
        self._presented = pem
        self._protection.follow_authority()
        own = self.source.certificate
        ends = {} if is_lasting(own) else {"until": f"{own.not_valid_after_utc:%F %T}"}
        _log.info("enrolled" if before is None else event, **ends)
        self._on_change()

    def _end_overlap(self) -> None:
        from cryptography import x509

        keyring, pem, self._retired = self._protection.keyring, self._presented, None
        assert pem is not None
        keyring.use(pem)
        self._protection.evictions.end_all_but(x509.load_pem_x509_certificate(pem.ca))

    def _report(self) -> None:
        """Log a problem when it is new, and from time to time while it lasts."""
        error = self.obstacle() or self._problem()
        kind = "" if error is None else error.hint or error.message  # a message may have the time
        if error is not None and (kind != self._logged or clocks.monotonic_s() >= self._remind_s):
            self._remind_s = clocks.monotonic_s() + REMIND_EVERY_S
            is_outage = error is self._of_request and isinstance(error, UnavailableError)
            is_early = is_outage and self._presented is None  # its tracker has not started yet
            log = _log.info if is_early else _log.warning
            log("certificate in trouble", reason=error.message, hint=error.hint)
        self._logged = kind


def _differ(one: bytes, other: bytes) -> bool:
    """Whether two certificates in PEM are of different authorities. Each holder of a fleet key
    makes its own copy of the same."""
    from cryptography import x509

    first, second = map(x509.load_pem_x509_certificate, (one, other))
    return first.public_key() != second.public_key()


def _wrong_clock(own: x509.Certificate) -> StrewError:
    return UnavailableError(
        f"the clock of this machine says {clocks.utc_now():%F %R} UTC, but its certificate is "
        f"valid from {own.not_valid_before_utc:%F %R} to {own.not_valid_after_utc:%F %R}",
        hint="set the clocks of this machine and the tracker, for example with NTP",
    )
