"""Finds what ends in this process, and how full its quotas are (strew.api.formats.lifetimes).

`Lifetimes.report` is the one source of `strew status`, `strew doctor` and the metrics. It lists
only what the caller of the current request may read.
"""

from __future__ import annotations

import asyncio
import heapq
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from functools import lru_cache
from typing import TYPE_CHECKING, Final

from prometheus_client.core import GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from strew import clocks
from strew.agent.fleet.known_names import KnownNames
from strew.agent.observe.release_metrics import NAMES_MAX
from strew.api.formats.lifetimes import (
    HAND_MADE,
    RENEWS_ITSELF,
    SHORT_S,
    SOON_S,
    Expiry,
    LifetimesReport,
    Quota,
    Trouble,
)
from strew.api.server.gate import limit_of_caller, shown_by
from strew.api.server.turns import Turns
from strew.discovery.announce.naming import REFERENCES_MAX
from strew.discovery.announce.patterns import name_of
from strew.discovery.announce.registry import NODES_MAX
from strew.discovery.gossip import names as gossip_names
from strew.protocol.publication import Publication
from strew.protocol.releases import is_active_name, is_pointer
from strew.security.access.tokens import ENDED_KEPT_S, TOKENS_MAX, Record, quota_used
from strew.security.certificates.identity import RENEW_AT_RATIO
from strew.security.trust.signing import RENEWED_BELOW, Signatory
from strew.security.vault import Vault
from strew.settings.settings import Settings
from strew.telemetry.steps import ROWS, Steps
from strew.tracker.state.state import ARTIFACTS_MAX

if TYPE_CHECKING:
    from strew.agent.trust.keeper import IdentityKeeper
    from strew.security.certificates.pem import TlsBytes
    from strew.tracker.service import Tracker

OVERDUE_RATIO: Final = 7 / 24
"""A certificate is renewed when a third of its lifetime is left, and is overdue at this share. For
a week, that is seven hours later."""

SIGNATURE_OVERDUE_RATIO: Final = 0.8 * RENEWED_BELOW
"""Like OVERDUE_RATIO, for a signature of this tracker."""

SEARCH_SHARE: Final = 0.02
"""Largest share of the time for the search of all names. Lower: with very many names, a new push
clears its warning later."""


# --- tokens --------------------------------------------------------------------------------------


def ending_tokens(records: Iterable[Record], now_s: float) -> list[Record]:
    """Find the tokens whose end would surprise somebody, also for a week after it. A token is left
    out if it was made to be short, is revoked, or has a successor: a later one with the same name
    and role that is valid."""
    lasting = [
        record
        for record in records
        if not (record.revoked_s or 0 < record.expires_s <= record.made_s + SHORT_S)
        if now_s - record.ended_s(now_s) <= ENDED_KEPT_S
    ]
    found = []
    succeeded: set[tuple[str, str]] = set()
    for record in sorted(lasting, key=lambda record: record.made_s, reverse=True):
        if record.expires_s and (record.name, record.role) not in succeeded:
            found.append(record)
        if record.name and record.state(now_s) == "live":
            succeeded.add((record.name, record.role))
    return found


def _token_name(record: Record) -> str:
    """The name or id of a token, as far as the caller may know it; else empty. A caller with a
    scope gets no names. It gets the ids if it may read all versions, as Prometheus does, and else
    only its own."""
    limit = limit_of_caller()
    if limit is None:
        return record.name or record.id
    return record.id if limit.has("*:*") or record.id == shown_by() else ""


# --- signatures ----------------------------------------------------------------------------------


def ending_signatures(
    names: Sequence[Publication],
    patterns: Collection[str],
    is_tended: Callable[[Publication], bool],
) -> Steps[list[Publication]]:
    """Find the names that a new machine needs and that nobody renews, the earliest end first.

    A machine needs the newest version of a NAME, what is activated, and a tag that is among the
    followed `patterns`. Older versions may expire. `names` come lowest version first."""
    found = []
    seen: set[tuple[str, str]] = set()
    for number, record in enumerate(reversed(names)):
        if number % ROWS == 0:
            yield
        reference = record.reference
        is_needed = is_active_name(reference) or reference in patterns
        if not is_pointer(reference) and (place := (name_of(reference), record.name)) not in seen:
            seen.add(place)
            is_needed = True
        is_lasting = record.expires_s > record.version / 1000 + SHORT_S
        # a container image has no file name, and is fetched for a week only
        if is_needed and is_lasting and record.name and not is_tended(record):
            found.append(record)
    return heapq.nsmallest(NAMES_MAX, found, key=lambda record: record.expires_s)


# --- certificates --------------------------------------------------------------------------------


@lru_cache(maxsize=1)
def authority_ends_s(pem: TlsBytes) -> float | None:
    """Find the unix time at which the first of the CAs above a certificate ends; None if none does.
    There may be further CAs, as while one is replaced, which do not count."""
    from cryptography import x509  # slow to import

    from strew.security.certificates.authority import ALWAYS

    own, *others = x509.load_pem_x509_certificates(pem.chain + b"\n" + pem.ca)
    chain = [own]
    while issuers := [ca for ca in others if ca.subject == chain[-1].issuer and ca not in chain]:
        chain.append(max(issuers, key=lambda issuer: issuer.not_valid_after_utc))
        if chain[-1].subject == chain[-1].issuer:
            break
    end = min((ca.not_valid_after_utc for ca in chain[1:]), default=ALWAYS[1])
    return end.timestamp() if end < ALWAYS[1] else None


# --- the report ----------------------------------------------------------------------------------


class Lifetimes(Collector):
    """Reports what ends in a process. `has_tracker` says whether a tracker has answered it, which
    then reports the signatures of the fleet. `refresh` must be called before `report`."""

    def __init__(
        self,
        settings: Settings,
        keeper: Callable[[], IdentityKeeper],
        names: KnownNames,
        signatory: Signatory,
        tracker: Tracker | None,
        *,
        is_locked: Callable[[], bool],
        has_tracker: Callable[[], bool],
    ) -> None:
        self._settings = settings
        self._keeper = keeper
        self._names = names
        self._signatory = signatory
        self._tracker = tracker
        self._is_locked = is_locked
        self._has_tracker = has_tracker
        self.vault: Vault | None = None
        """The tokens of this process, once it has its HTTP API."""
        self._signatures: list[Publication] = []
        self._searching = asyncio.Lock()
        self._search_due_s = 0.0

    def apply(self, settings: Settings) -> None:
        """Take over new settings."""
        self._settings = settings

    async def refresh(self) -> None:
        """Search the names again, unless that has just been done and took long."""
        async with self._searching:
            began_s = clocks.monotonic_s()
            if self._tracker is None and self._has_tracker():
                self._signatures = []
            elif began_s >= self._search_due_s:
                self._signatures = await Turns().take(self._search())
                self._search_due_s = began_s + (clocks.monotonic_s() - began_s) / SEARCH_SHARE

    async def fresh_report(self) -> LifetimesReport:
        """`refresh`, and then `report`."""
        await self.refresh()
        return self.report()

    def report(self) -> LifetimesReport:
        """What ends and what is limited, as far as the caller may know it."""
        now_s, limit = clocks.unix_s(), limit_of_caller()
        records = self.vault.records() if self.vault is not None else []
        tokens = [(name, t) for t in ending_tokens(records, now_s) if (name := _token_name(t))]
        tokens.sort(key=lambda entry: entry[1].expires_s)
        unused = [(name, token) for name, token in tokens if not token.used_s]
        index = self._names.index()
        ends = [
            *self._certificates(),
            *(("token", name, token.expires_s) for name, token in unused[:NAMES_MAX]),
            *(
                ("signature", record.reference, record.expires_s)
                for record in self._signatures
                if index.get(record.reference) == record
                if limit is None or limit.has(record.reference)
            ),
        ]
        ends.sort(key=lambda end: end[2])
        uses = (Quota("uses", t.joined, t.uses, name) for name, t in tokens if t.uses > 1)
        return LifetimesReport(
            tuple(Expiry(what, name, round(end_s - now_s, 3)) for what, name, end_s in ends),
            (
                *self._quotas(records, now_s),
                *heapq.nlargest(NAMES_MAX, uses, key=lambda quota: quota.ratio),
            ),
            self.trouble(),
        )

    def collect(self) -> Iterator[Metric]:
        """The report as metrics. Of equal labels, the worse value counts."""
        report, labels = self.report(), ["what", "name"]
        about = "Time until a certificate, authority, token or signature ends"
        expiry = GaugeMetricFamily("strew_expiry_seconds", about, labels=labels)
        for key, left_s in {(e.what, e.name): e.left_s for e in reversed(report.expiries)}.items():
            expiry.add_metric(key, left_s)
        about = "Share of a quota that is in use"
        quota = GaugeMetricFamily("strew_quota_used_ratio", about, labels=labels)
        for key, ratio in {(q.what, q.name): q.ratio for q in reversed(report.quotas)}.items():
            quota.add_metric(key, ratio)
        about = "Whether this process cannot get, renew or save its certificate"
        trouble = GaugeMetricFamily("strew_certificate_trouble", about, report.trouble is not None)
        yield from (expiry, quota, trouble)

    # --- the own certificate ---------------------------------------------------------------------

    def trouble(self) -> Trouble | None:
        """What is wrong with the certificate of this process; None if nothing is."""
        ends_s, problem, hint, is_usable = self._keeper().standing()
        trouble = Trouble(problem, hint, not is_usable) if problem else None
        if not is_usable:
            return trouble
        if ends_s is None:  # a fleet without a tracker has no certificates
            return trouble if self._has_tracker() else None
        left_s, life_s = ends_s - clocks.unix_s(), self._life_s()
        if self.hand_made_until_s():  # it is no fault that no tracker renews it
            return None if SOON_S <= left_s <= (1 - RENEW_AT_RATIO) * life_s else trouble
        if left_s >= OVERDUE_RATIO * life_s:
            return trouble
        problem = "; ".join(filter(None, ("the certificate was not renewed", problem)))
        return Trouble(problem, hint or "check that a tracker issues it", self._is_locked())

    def hand_made_until_s(self) -> int:
        """The unix time at which the certificate ends, if a person may have to replace it; else 0.
        One that lasts a week at most is taken to be renewed by a tracker or a program."""
        settings = self._settings
        if (
            settings.tls_cert is None
            or settings.tls_issuer is not None
            or self._life_s() <= SHORT_S
        ):
            return 0
        return int(self._keeper().standing().ends_s or 0)

    def _life_s(self) -> float:
        source = self._keeper().source
        if source is None or (own := source.certificate) is None:
            return 0.0
        return (own.not_valid_after_utc - own.not_valid_before_utc).total_seconds()

    def _certificates(self) -> Iterator[tuple[str, str, float]]:
        keeper = self._keeper()
        if (ends_s := keeper.standing().ends_s) is not None:
            yield "certificate", HAND_MADE if self.hand_made_until_s() else RENEWS_ITSELF, ends_s
        pem = keeper.source.pem if keeper.source is not None else None
        if pem is not None and (ends_s := authority_ends_s(pem)) is not None:
            yield "authority", HAND_MADE, ends_s

    # --- names and quotas ------------------------------------------------------------------------

    def _search(self) -> Steps[list[Publication]]:
        tracker, patterns = self._tracker, set(self._settings.follow)
        for number, node in enumerate(tracker.state.nodes() if tracker is not None else ()):
            if number % ROWS == 0:
                yield
            patterns.update(node.follows)
        own = {key.id for key in self._signatory.keys} if tracker is not None else set()
        overdue_s = clocks.unix_s() + SIGNATURE_OVERDUE_RATIO * self._signatory.life_s

        def is_tended(record: Publication) -> bool:
            is_own = bool(record.signatures) and record.signatures[0].key in own
            return is_own and record.expires_s > overdue_s

        return (yield from ending_signatures(self._names.present(), patterns, is_tended))

    def _quotas(self, records: list[Record], now_s: float) -> Iterator[Quota]:
        """The quotas of this process and their use. Entries that have ended are not counted,
        because they give way to new ones."""
        if records:
            yield Quota("tokens", quota_used(records, now_s), TOKENS_MAX)
        if self._tracker is not None:
            state = self._tracker.state
            yield Quota("nodes", state.node_count(), NODES_MAX)
            yield Quota("artifacts", state.names.artifact_count, ARTIFACTS_MAX)
            yield Quota("versions", state.names.present_count, REFERENCES_MAX)
            since = int(1000 * now_s) - gossip_names.TOKEN_RECORD_MS
            needed = self._names.index().access_count(revoked_since=since)
            yield Quota("revocations", needed, gossip_names.NAMES_MAX)
