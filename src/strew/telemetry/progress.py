"""Calculates the figures of a transfer from its machines' reports."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from statistics import median
from typing import Final, NamedTuple

import msgspec

from strew.content.digest import ArtifactId
from strew.content.name_patterns import matches
from strew.protocol.prefetches import layers_id
from strew.protocol.publication import ReferenceText
from strew.telemetry.bound import (
    BoundedDownload,
    Inflow,
    LinkFrom,
    SiteLink,
    least_s,
    links_of,
    ratio_of,
    site_links_of,
)
from strew.telemetry.rows import CountedState, Row, rounded
from strew.telemetry.steps import Steps
from strew.telemetry.stragglers import FleetMedians
from strew.telemetry.traffic import received_share, wanted_link_bytes
from strew.telemetry.view import Cause, RarestChunk, Totals

STUCK: Final[frozenset[Cause]] = frozenset(
    ("ended", "cut-off", "stalled", "paused", "no-holder", "few-neighbours", "failed")
)
"""Causes that need an action by someone, so that no ETA can be given."""


class Facts(msgspec.Struct, frozen=True, kw_only=True):
    """The artifact of a board, and its publication."""

    artifact: ArtifactId
    references: tuple[ReferenceText, ...]
    name: str
    size_bytes: int
    chunk_count: int
    published_unix_s: float
    newer: tuple[ReferenceText, ...] = ()
    """Newer names with the same file name: nodes that follow one of them download that instead,
    unless they keep versions side by side."""
    versions: tuple[int, ...] = ()
    """The version of the record of each of `references`."""
    upload_s: float = 0.0
    """How much later than `published_unix_s` the name came."""
    is_image: bool = False
    """Whether the artifact stands for a container image (strew.protocol.prefetches)."""

    @property
    def reported_as(self) -> ArtifactId:
        """The id under which machines report their part."""
        return layers_id(self.artifact) if self.is_image else self.artifact

    @property
    def named_unix_s(self) -> float:
        """From when all machines are expected to take part: some take no notice."""
        return self.published_unix_s + self.upload_s


def progress_of(
    facts: Facts,
    rows: Sequence[Row],
    site_rates: Mapping[str, float],
    rarest: RarestChunk | None,
    now: float,
    away: int = 0,
) -> Steps[Totals]:
    """The current figures. `site_rates` are configured ones; `away` is as in Progress."""
    counted = counted_of(facts, rows, now)
    yield
    states = dict.fromkeys(("seeding", "failed", "paused", "fetching", "waiting"), 0)
    chunks = received = saved = from_origin = duplicate = missing = 0
    rate = 0.0
    for row, standing in counted:
        states[standing] += 1
        missing += standing == "failed" and not row.is_live
        chunks += row.have_chunks
        received += row.traffic.received_bytes
        saved += row.traffic.received_saved_bytes
        from_origin += row.traffic.received_origin_bytes
        duplicate += row.traffic.duplicate_bytes
        rate += row.received_bytes_per_s
    yield
    # an origin that was restarted counts from zero; what the machines received from it stays
    origin_sent = max(sum(row.traffic.sent_bytes for row in rows if row.is_origin), from_origin)
    origin_rate = sum(row.sent_bytes_per_s for row in rows if row.is_origin)
    chunk_bytes = facts.size_bytes / facts.chunk_count if facts.chunk_count else 0.0
    least = least_of(facts, rows, counted, site_rates)
    bound = least.bound_s if least is not None else None
    yield
    over = is_over(counted)
    elapsed_s = now - facts.published_unix_s
    eta_s = None if over else _eta_s([row for row, _ in counted], chunk_bytes, rate)
    yield
    ends_s = None if eta_s is None or least is None or least.waits_for_late else elapsed_s + eta_s
    last_s = None if least is None or states["failed"] else least.last_s
    return Totals(
        total=len(counted),
        done=states["seeding"],
        failed=states["failed"],
        missing=missing,
        away=away,
        paused=states["paused"],
        fetching=states["fetching"],
        waiting=states["waiting"],
        done_bytes=round(chunk_bytes * chunks),
        total_bytes=facts.size_bytes * len(counted),
        eta_s=None if eta_s is None else round(eta_s, 1),
        rate_bytes_per_s=rounded(rate),
        origin_rate_bytes_per_s=rounded(origin_rate),
        origin_sent_ratio=_ratio(origin_sent, facts.size_bytes),
        peer_share=_ratio(received - from_origin, received),
        duplicate_ratio=_ratio(duplicate, received),
        line_seconds=_short(least.line_s if least is not None else None),
        bound_seconds=_short(bound),
        link_bytes_per_s=rounded(least.link_bytes_per_s) if least is not None else None,
        link_from=least.link_from if least is not None else "",
        link_site=least.site if least is not None else "",
        ratio_now=ratio_of(ends_s, bound),
        ratio_end=ratio_of(last_s if over else None, bound),
        rarest=rarest,
        over=over,
        received_bytes=received,
        received_saved_bytes=saved,
    )


def counted_of(facts: Facts, rows: Iterable[Row], now: float) -> list[tuple[Row, CountedState]]:
    """The machines that count in a transfer, with their state."""
    superseded = superseded_in(facts)
    return [
        (row, standing)
        for row in rows
        if (standing := row.counted_state(now, superseded)) is not None
    ]


def superseded_in(facts: Facts) -> Callable[[Row], bool]:
    """A function that returns whether a machine that left is not expected to download this version
    any more."""
    known: dict[tuple[str, ...], bool] = {(): not facts.references}

    def is_superseded(row: Row) -> bool:
        patterns = row.replaced_by
        if patterns not in known:
            known[patterns] = not facts.references or any(
                matches(pattern, reference) for pattern in patterns for reference in facts.newer
            )
        return known[patterns]

    return is_superseded


class Least(NamedTuple):
    """F/B and T* for the last machine, in seconds, the rate of its link, and when it was done.
    `waits_for_late`: a machine that began late is still downloading. `site`: the one whose
    link that is, if it is slower than the machine's own."""

    line_s: float
    bound_s: float
    link_bytes_per_s: float
    link_from: LinkFrom
    last_s: float | None
    waits_for_late: bool
    site: str = ""


def least_of(
    facts: Facts,
    rows: Sequence[Row],
    counted: Sequence[tuple[Row, CountedState]],
    site_rates: Mapping[str, float],
) -> Least | None:
    """The lower bound for the machine that finished last, or while none has, for the one with the
    most to download. While machines wait for the links of their sites, it is for the slowest of
    them. None if no link's rate is known, or no machine had to download something from the
    beginning. Calculated as in reports."""
    fetching = [row for row, _ in counted if row.state != "seeding" or row.done_unix_s is not None]
    # an origin may have got it from a publisher on the same machine
    takers = [row for row in fetching if not row.is_origin]
    share = received_share(row.traffic for row in takers)
    found = [_fetch_of(row, facts, share) for row in takers if row.telemetry is not None]
    fetches = [fetch for fetch in found if fetch.is_compared]
    links, link_from = links_of(fetches)
    if not any(links):
        return None
    sites = site_links_of((_inflow_of(row, facts, share) for row in rows if row.site), site_rates)
    last, own_link = _last_of(list(zip(fetches, links, strict=True)), sites)
    link = _limited(last, own_link, sites)
    site = last.site if link < own_link else ""
    link_from = sites[site].link_from if site else link_from
    line_s = last.wanted_bytes / link
    origin_rates = [row.rates[1] for row in rows if row.is_origin and row.telemetry is not None]
    once_bytes = max(fetch.wanted_bytes for fetch in fetches)
    bound_s = least_s(line_s, len(fetching), facts.chunk_count, once_bytes, origin_rates)
    waits = any(fetch.done_s is None and not fetch.is_compared for fetch in found)
    return Least(line_s, bound_s, link, link_from, last.done_s, waits, site)


def _last_of(
    fetches: Sequence[tuple[BoundedDownload, float]], sites: Mapping[str, SiteLink]
) -> tuple[BoundedDownload, float]:
    """Of downloads with the rates of their own links, the one for which the bound is calculated."""

    def line_s(pair: tuple[BoundedDownload, float]) -> float:
        return pair[0].wanted_bytes / _limited(*pair, sites)

    last = max(fetches, key=lambda pair: (pair[0].done_s or 0.0, pair[0].wanted_bytes))
    waiting = [pair for pair in fetches if pair[0].done_s is None and pair[0].site in sites]
    return max([last, *waiting], key=line_s)


def _limited(fetch: BoundedDownload, link: float, sites: Mapping[str, SiteLink]) -> float:
    return sites[fetch.site].limit(fetch.wanted_bytes, link) if fetch.site in sites else link


def _wanted_bytes(row: Row, facts: Facts, usual_share: float) -> float:
    """What has to pass the link of a machine; see `wanted_link_bytes`."""
    is_whole = row.have_chunks == row.chunk_count and row.traffic.received_bytes
    wanted_bytes = row.traffic.received_bytes if is_whole else facts.size_bytes - row.reused_bytes
    return wanted_link_bytes(row.traffic, wanted_bytes, usual_share)


def _inflow_of(row: Row, facts: Facts, usual_share: float) -> Inflow:
    """A machine's part in what entered its site. Machines that announce to another tracker have no
    telemetry here, but their bytes count."""
    telemetry, published_s = row.telemetry, facts.published_unix_s
    began_s = row.telemetry_s - telemetry.elapsed_s - published_s if telemetry else 0.0
    is_done = not row.is_under_way
    return Inflow(
        site=row.site,
        is_origin=row.is_origin,
        is_done=is_done,
        wanted_bytes=_wanted_bytes(row, facts, usual_share),
        entered_bytes=row.entered_bytes,
        fastest=telemetry.fastest_entered_bytes_per_s if telemetry else 0.0,
        began_s=0.0 if row.is_origin else max(0.0, began_s),
        until_s=(row.done_s(published_s) or 0.0) if is_done else row.reported_s - published_s,
    )


def _fetch_of(row: Row, facts: Facts, usual_share: float) -> BoundedDownload:
    telemetry = row.telemetry
    assert telemetry is not None
    return BoundedDownload(
        _wanted_bytes(row, facts, usual_share),
        row.done_s(facts.published_unix_s),
        row.rates[0],
        max(telemetry.fastest_received_bytes_per_s, telemetry.fastest_sent_bytes_per_s),
        row.telemetry_s - telemetry.elapsed_s - facts.published_unix_s,
        row.site,
    )


def is_over(counted: Iterable[tuple[Row, CountedState]]) -> bool:
    """Whether all machines that follow the name are done or have failed."""
    following = [standing for row, standing in counted if row.follows]
    return bool(following) and all(standing in ("seeding", "failed") for standing in following)


def medians_by_site(rows: Sequence[Row]) -> Steps[dict[str, FleetMedians]]:
    """What single machines are compared with: the others of their site, which share its link."""
    sites: dict[str, list[Row]] = {}
    for row in rows:
        sites.setdefault(row.site, []).append(row)
    medians = {}
    for site, machines in sites.items():
        medians[site] = _medians_of(machines)
        yield
    reporting = sum(found.machines for found in medians.values())
    leading = max((found.part for found in medians.values() if found.has_origin), default=1.0)
    return {
        site: msgspec.structs.replace(found, fleet_machines=reporting, leading_part=leading)
        for site, found in medians.items()
    }


def _medians_of(rows: Sequence[Row]) -> FleetMedians:
    live = [row for row in rows if row.is_live and row.telemetry is not None]
    reporting = [(row, row.telemetry) for row in live if row.telemetry and not row.is_origin]
    if not reporting:
        return FleetMedians()
    sent = [row.telemetry.fastest_sent_bytes_per_s for row in live if row.telemetry]
    sent = [rate for rate in sent if rate]
    return FleetMedians(
        machines=len(reporting),
        part=median(row.part for row, _ in reporting),
        received_bytes_per_s=median(report.fastest_received_bytes_per_s for _, report in reporting),
        sent_bytes_per_s=median(sent) if sent else 0.0,
        senders=len(sent),
        neighbours=median(report.neighbours for _, report in reporting),
        is_site=bool(rows[0].site),
        has_origin=any(row.is_origin for row in rows),
        entering_part=max((row.part for row in live if row.is_entering), default=None),
    )


def _eta_s(counted: list[Row], chunk_bytes: float, rate: float) -> float | None:
    """Time until the last machine that is not stuck is done; None if unknown, or if all are stuck.

    The later of two estimates: the missing data of all machines at the current total rate, and the
    slowest machine at its own rate, which is the mean of its current rate and its average."""
    missing = 0.0
    latest = 0.0
    going = [row for row in counted if _goes_on(row)]
    if not going:
        return None
    for row in going:
        lacks = chunk_bytes * (row.chunk_count - row.have_chunks)
        missing += lacks
        telemetry = row.telemetry
        if telemetry is not None and telemetry.elapsed_s > 1.0:
            mean = row.traffic.received_bytes / telemetry.elapsed_s
            own = (mean + row.received_bytes_per_s) / 2
            if own > 0:
                latest = max(latest, lacks / own)
    if rate > 0:
        return max(missing / rate, latest)
    return latest or None


def _goes_on(row: Row) -> bool:
    return row.is_under_way and row.state != "paused" and row.verdict.cause not in STUCK


def _ratio(part: float, whole: float) -> float:
    return round(max(0.0, part) / whole, 4) if whole else 0.0


def _short(seconds: float | None) -> float | None:
    return None if seconds is None else float(f"{seconds:.4g}")
