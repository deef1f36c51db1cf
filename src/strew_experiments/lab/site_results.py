"""The result of a run for each site, and the bounds that follow from the sites' links.

As in all bounds of the lab, delay and loss are not counted.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from statistics import median

import msgspec

from strew_experiments.lab.bystanders import Observations
from strew_experiments.lab.config import LabConfig, site_goodput
from strew_experiments.lab.contender import FinishedTransfer
from strew_experiments.lab.network import Crossed
from strew_experiments.lab.sites import Sites, zone_name
from strew_experiments.sim import bounds
from strew_experiments.sim.result import percentile


class SiteResult(msgspec.Struct, frozen=True, kw_only=True):
    """One top-level site. It has no times if it has no node, and no bound if no link limits it.
    If all its machines are late, its times count from the start of the first one. `entered_ratio`
    and `left_ratio` are the payload on its link over the size of the file."""

    zone: str
    nodes: int
    rate_bytes_per_s: int
    seconds_last: float | None
    bound_seconds: float | None
    ratio_to_bound: float | None
    entered_ratio: float
    left_ratio: float


class BetweenSites(msgspec.Struct, frozen=True, kw_only=True):
    """The path between the first two sites while the clock ran. `competing_share` is the rate of
    the competing download over the goodput of that path. A figure is None without samples."""

    rtt_seconds: float
    loss: float
    nat: bool
    ping_seconds_median: float | None
    ping_seconds_p95: float | None
    competing_share: float | None


def site_bounds_s(config: LabConfig, transfer: FinishedTransfer) -> dict[int, float]:
    """For each site but the first, the least time in which its link can bring in the file.

    The file must leave the first site and enter this one. Sites behind NAT cannot reach each other,
    so the first site's link carries a copy for each. A site need not wait for slower or later ones.
    """
    sites = config.sites
    if sites is None:
        return {}
    size_bytes, first = config.size_bytes, site_goodput(sites.rate_of(0))
    begins_s = _begins_s(config, transfer)
    found = {}
    for site, begin_s in begins_s.items():
        rate = sites.rate_of(site)
        rivals = [n for n in begins_s if sites.rate_of(n) >= rate and begins_s[n] <= begin_s]
        # when the first site can begin to send each copy that this site may have to wait for
        copies_s = sorted(begins_s[n] for n in rivals) if sites.nat else [0.0]
        sent_s = 0.0
        for copy_s in copies_s:
            sent_s = bounds.joining_s(max(sent_s, copy_s), size_bytes, first)
        found[site] = max(sent_s, bounds.joining_s(begin_s, size_bytes, site_goodput(rate)))
    return found


def site_results(
    config: LabConfig,
    transfer: FinishedTransfer,
    crossed: Sequence[Crossed],
    machine_bounds_s: Mapping[int, float],
) -> tuple[SiteResult, ...]:
    """The result of each site. `machine_bounds_s` are the bounds of the machines' own links."""
    assert config.sites is not None
    finishers, link_bounds_s = _finishers(config, transfer), site_bounds_s(config, transfer)
    begins_s, results = _begins_s(config, transfer), []
    for site, traffic in enumerate(crossed):
        numbers, begin_s = finishers.get(site, []), begins_s.get(site, 0.0)
        last_s = max((transfer.done_s[number] - begin_s for number in numbers), default=None)
        bound_s = max([link_bounds_s.get(site, 0), *(machine_bounds_s.get(n, 0) for n in numbers)])
        bound_s -= begin_s
        results.append(
            SiteResult(
                zone=zone_name((site,)),
                nodes=len(numbers),
                rate_bytes_per_s=config.sites.rate_of(site),
                seconds_last=last_s,
                bound_seconds=bound_s or None,
                ratio_to_bound=last_s / bound_s if last_s is not None and bound_s else None,
                entered_ratio=traffic.entered_bytes / config.size_bytes,
                left_ratio=traffic.left_bytes / config.size_bytes,
            )
        )
    return tuple(results)


def between_sites(sites: Sites, transfer: FinishedTransfer, seen: Observations) -> BetweenSites:
    """What the bystanders saw until the last machine was done."""
    period = transfer.started_s, transfer.started_s + max(transfer.done_s.values())
    pings_s, competing = seen.round_trips_s(*period), seen.download_bytes_per_s(*period)
    path = site_goodput(min(sites.rate_of(0), sites.rate_of(1)))
    return BetweenSites(
        rtt_seconds=sites.rtt_s,
        loss=sites.loss,
        nat=sites.nat,
        ping_seconds_median=median(pings_s) if pings_s else None,
        ping_seconds_p95=percentile(pings_s, 95) if pings_s else None,
        competing_share=None if competing is None else competing / path,
    )


def _begins_s(config: LabConfig, transfer: FinishedTransfer) -> dict[int, float]:
    """When the first machine of each site but the first was ready; 0 unless all were late."""
    return {
        site: min(transfer.joined_s.get(number, 0.0) for number in numbers)
        for site, numbers in _finishers(config, transfer).items()
        if site
    }


def _finishers(config: LabConfig, transfer: FinishedTransfer) -> dict[int, list[int]]:
    """The numbers of the machines that got the file, by site."""
    found: dict[int, list[int]] = {}
    for number in transfer.done_s:
        found.setdefault(config.site_of(number), []).append(number)
    return found
