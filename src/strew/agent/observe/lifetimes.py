"""Finds what ends in this process, and how full its quotas are (strew.api.formats.lifetimes).

`Lifetimes.report` is the one source of `strew status`, `strew doctor` and the metrics. It lists
only what the caller of the current request may read.
"""

from __future__ import annotations

import asyncio
import heapq
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from typing import TYPE_CHECKING, Final

from prometheus_client.core import GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from strew import clocks
from strew.agent.fleet.known_names import KnownNames
from strew.agent.observe.own_certificate import OwnCertificate
from strew.agent.observe.release_metrics import NAMES_MAX
from strew.api.formats.lifetimes import SHORT_S, Expiry, LifetimesReport, Quota
from strew.api.server.gate import limit_of_caller, shown_by
from strew.api.server.loop_turns import LongWorkQueue
from strew.discovery.announce.naming import REFERENCES_MAX
from strew.discovery.announce.patterns import name_of
from strew.discovery.announce.registry import NODES_MAX
from strew.discovery.gossip import names as gossip_names
from strew.protocol.publication import Publication
from strew.protocol.releases import is_active_name, is_pointer
from strew.security.access.tokens import (
    ENDED_KEPT_S,
    FLEET_KEY_TOKEN,
    TOKENS_MAX,
    Record,
    quota_used,
)
from strew.security.trust.signing import RENEWED_BELOW, UNSIGNED, Signatory
from strew.security.vault import Vault
from strew.settings.settings import Settings
from strew.telemetry.steps import ROWS, Steps
from strew.tracker.state.state import ARTIFACTS_MAX

if TYPE_CHECKING:
    from strew.tracker.service import Tracker

SIGNATURE_OVERDUE_RATIO: Final = 0.8 * RENEWED_BELOW
"""A signature of this issuer is overdue when this share of its lifetime is left."""

SEARCH_SHARE: Final = 0.02
"""Largest share of the time for the search of all names. Lower: with very many names, a new push
clears its warning later."""


# --- tokens --------------------------------------------------------------------------------------


def ending_tokens(records: Iterable[Record], now_s: float) -> list[Record]:
    """Find the tokens whose end would surprise somebody, also for a week after it. A token is left
    out if it was made to be short, is revoked, or has a successor: a later one with the same name
    and role that is valid and has been used."""
    lasting = [
        record
        for record in records
        if not (record.revoked_s or 0 < record.expires_s <= record.made_s + SHORT_S)
        if now_s - record.ended_s(now_s) <= ENDED_KEPT_S
        if record.id != FLEET_KEY_TOKEN  # it is meant to end
    ]
    found = []
    succeeded: set[tuple[str, str]] = set()
    for record in sorted(lasting, key=lambda record: record.made_s, reverse=True):
        if record.expires_s and (record.name, record.role) not in succeeded:
            found.append(record)
        if record.name and record.state(now_s) == "live" and (record.was_shown or record.joined):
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
        # not by its version, which any machine with a clock that is far ahead may have raised
        is_lasting = record.expires_s > record.published_s + SHORT_S
        # a container image has no file name, and is fetched for a week only
        if is_needed and is_lasting and record.name and not is_tended(record):
            found.append(record)
    return heapq.nsmallest(NAMES_MAX, found, key=lambda record: record.expires_s)


# --- the report ----------------------------------------------------------------------------------


class Lifetimes(Collector):
    """Reports what ends in a member. `has_tracker` says whether a tracker in another process has
    answered it, which then reports the signatures of the fleet. An issuer renews those of its
    `signatory`. `refresh` must be called before `report`."""

    def __init__(
        self,
        settings: Settings,
        certificate: OwnCertificate,
        names: KnownNames,
        vault: Vault,
        has_tracker: Callable[[], bool],
        signatory: Signatory = UNSIGNED,
    ) -> None:
        self._signatory = signatory
        self._settings = settings
        self._certificate = certificate
        self._names = names
        self._vault = vault
        self._has_tracker = has_tracker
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
            if self._has_tracker():
                self._signatures = []
            elif began_s >= self._search_due_s:
                self._signatures = await LongWorkQueue().take(self._search())
                self._search_due_s = began_s + (clocks.monotonic_s() - began_s) / SEARCH_SHARE

    async def fresh_report(self) -> LifetimesReport:
        """`refresh`, and then `report`."""
        await self.refresh()
        return self.report()

    def report(self) -> LifetimesReport:
        """What ends and what is limited, as far as the caller may know it."""
        now_s, limit = clocks.unix_s(), limit_of_caller()
        records = self._vault.records()
        tokens = [(name, t) for t in ending_tokens(records, now_s) if (name := _token_name(t))]
        tokens.sort(key=lambda entry: entry[1].expires_s)
        unused = [(name, token) for name, token in tokens if not token.used_s]
        index = self._names.index()
        ends = [
            *self._certificate.ends(),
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
        young = {("token", n, t.expires_s) for n, t in unused if t.made_s + t.expires_s > 2 * now_s}
        return LifetimesReport(
            tuple(Expiry(*end[:2], round(end[2] - now_s, 3), end in young) for end in ends),
            (
                *self._quotas(records, now_s),
                *heapq.nlargest(NAMES_MAX, uses, key=lambda quota: quota.ratio),
            ),
            self._certificate.trouble(),
        )

    def collect(self) -> Iterator[Metric]:
        """The report as metrics. Of equal labels, the worse value counts."""
        report, labels = self.report(), ["what", "name"]
        about = "Time until a certificate, authority, token or signature expires"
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

    def _search(self) -> Steps[list[Publication]]:
        """Find the signatures that end and that this process does not renew."""
        return self._untended(set(self._settings.follow))

    def _untended(self, patterns: Collection[str]) -> Steps[list[Publication]]:
        own = {key.id for key in self._signatory.keys}
        overdue_s = clocks.unix_s() + SIGNATURE_OVERDUE_RATIO * self._signatory.life_s

        def is_tended(record: Publication) -> bool:
            is_own = bool(record.signatures) and record.signatures[0].key in own
            return is_own and record.expires_s > overdue_s

        return ending_signatures(self._names.present(), patterns, is_tended)

    def _quotas(self, records: list[Record], now_s: float) -> Iterator[Quota]:
        """The quotas of this process and their use. Entries that have ended are not counted,
        because they give way to new ones."""
        if records:
            yield Quota("tokens", quota_used(records, now_s), TOKENS_MAX)


class TrackerLifetimes(Lifetimes):
    """Adds the quotas of a tracker, and the signatures that any of its nodes needs."""

    def __init__(
        self,
        settings: Settings,
        certificate: OwnCertificate,
        names: KnownNames,
        signatory: Signatory,
        tracker: Tracker,
    ) -> None:
        vault = tracker.gate.guard.vault
        assert vault is not None
        super().__init__(settings, certificate, names, vault, lambda: False, signatory)
        self._state = tracker.state

    def _search(self) -> Steps[list[Publication]]:
        patterns = set(self._settings.follow)
        for number, node in enumerate(self._state.nodes()):
            if number % ROWS == 0:
                yield
            patterns.update(node.follows)
        return (yield from self._untended(patterns))

    def _quotas(self, records: list[Record], now_s: float) -> Iterator[Quota]:
        yield from super()._quotas(records, now_s)
        state = self._state
        yield Quota("nodes", state.node_count(), NODES_MAX)
        yield Quota("artifacts", state.names.artifact_count, ARTIFACTS_MAX)
        yield Quota("versions", state.names.present_count, REFERENCES_MAX)
        since = int(1000 * now_s) - gossip_names.TOKEN_RECORD_MS
        needed = self._names.index().access_count(revoked_since=since)
        yield Quota("revocations", needed, gossip_names.NAMES_MAX)
