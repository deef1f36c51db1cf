"""The lower bound for the duration of a transfer, and when a duration is compared with it. Used by
boards, reports and recordings. All bytes are counted as they travel, after packing."""

from collections.abc import Iterable, Mapping, Sequence
from statistics import median_high
from typing import Final, Literal, NamedTuple

BOUND_MIN_S: Final = 2.0
"""Shortest bound that a duration is compared with. The announcement, connections and the final
flush take some tenths of a second however little is sent. Lower: an update of one small file takes
"100 times the bound"; higher: no ratio for transfers of a few seconds."""

LATE_S: Final = 10.0
"""A machine that begins this long after the publication was away, or joined later. How long the
others took does not depend on it. Lower: machines that hear of a name late are left out; higher: a
machine that was started again decides the ratio."""

KEEPS_UP_RATIO = 0.65
"""If payload has entered a site at this share of its machines' rate, their own links may have set
that pace, and the link of the site is not taken for the limit."""

LinkFrom = Literal["rate", "measured", ""]
"""Source of a link's rate: its configuration, or the best rate of any machine."""


class BoundedDownload(NamedTuple):
    """A machine's download. `wanted_bytes`: payload through its link; `rate_down`: configured
    limit, 0 without; `fastest`: its best rate in either direction; `began_s`: since the
    publication."""

    wanted_bytes: float
    done_s: float | None
    rate_down: float
    fastest: float
    began_s: float = 0.0
    site: str = ""

    @property
    def is_compared(self) -> bool:
        """Whether the machine's time says how well the transfer went: it had something to download,
        and was there from the beginning."""
        return self.wanted_bytes > 0 and self.began_s <= LATE_S


class Inflow(NamedTuple):
    """A machine's part in what entered its site. `wanted_bytes` is as in Fetch; `fastest`: its best
    second over far links; `until_s`: when it was done, or now."""

    site: str
    is_origin: bool
    is_done: bool
    wanted_bytes: float
    entered_bytes: float
    fastest: float
    began_s: float
    until_s: float


class SiteLink(NamedTuple):
    """The link of a site to all others, and the payload that has to cross it."""

    needed_bytes: float
    bytes_per_s: float
    link_from: LinkFrom

    def limit(self, wanted_bytes: float, link_bytes_per_s: float) -> float:
        """The rate at which a machine of the site can get its payload, given that of its own
        link."""
        crossing_bytes = min(wanted_bytes, self.needed_bytes)
        if crossing_bytes <= 0.0:
            return link_bytes_per_s
        rate = self.bytes_per_s * wanted_bytes / crossing_bytes
        ratio = KEEPS_UP_RATIO if self.link_from == "measured" else 1.0
        return rate if rate < ratio * link_bytes_per_s else link_bytes_per_s


def needed_of(wanted_bytes: Iterable[float]) -> float:
    """What a site needs from others: as much as its median machine, of those that need anything.
    The least would be that of a machine that was restarted, the most that of a new one."""
    return median_high([size for size in wanted_bytes if size > 0] or [0.0])


def site_links_of(inflows: Iterable[Inflow], rates: Mapping[str, float]) -> dict[str, SiteLink]:
    """The links of the sites that data entered. Their rates are the configured `rates`, or else
    measured: the best rate of one machine, or the average of all together if that is higher."""
    sites: dict[str, list[Inflow]] = {}
    for inflow in inflows:
        if inflow.site and inflow.began_s <= LATE_S:
            sites.setdefault(inflow.site, []).append(inflow)
    links = {site: _site_link(machines, rates.get(site, 0.0)) for site, machines in sites.items()}
    return {site: link for site, link in links.items() if link.bytes_per_s > 0.0}


def _site_link(machines: Sequence[Inflow], configured: float) -> SiteLink:
    origins = [machine for machine in machines if machine.is_origin]
    machines = origins or machines  # where there is an origin, only its upload has to enter
    entered_bytes = sum(machine.entered_bytes for machine in machines)
    needed_bytes = entered_bytes if origins else needed_of(m.wanted_bytes for m in machines)
    if all(machine.is_done for machine in machines):
        needed_bytes = min(needed_bytes, entered_bytes)  # one of them may have had the rest
    if configured:
        return SiteLink(needed_bytes, configured, "rate")
    best = max(machine.fastest for machine in machines)
    seconds = max(m.until_s for m in machines) - min(m.began_s for m in machines)
    if seconds > 0.0 and not origins:
        best = max(best, entered_bytes / seconds)
    return SiteLink(needed_bytes, best, "measured")


def equal_links_s(line_s: float, machines: int, chunks: int) -> float:
    """T* = F/B (1 + floor(log2 N)/M), where F/B = `line_s` is the time that one machine alone
    needs. Fewer than one machine or chunk count as one.

    Mundinger, Weber, Weiss: Optimal scheduling of peer-to-peer file dissemination, Journal of
    Scheduling 11, 2008 (arXiv cs/0606110)."""
    return line_s * (1 + (max(1, machines).bit_length() - 1) / max(1, chunks))


def links_of(fetches: Sequence[BoundedDownload]) -> tuple[list[float], LinkFrom]:
    """The rate of each machine's link: the configured ones if all machines have one, otherwise the
    best rate of any machine, or a machine's own limit if that is lower. Zeros
    while nothing is known.

    Does not include origins, which may have got the file from a publisher on the same machine.
    """
    if fetches and all(fetch.rate_down for fetch in fetches):
        return [fetch.rate_down for fetch in fetches], "rate"
    whole = max(
        (fetch.wanted_bytes / fetch.done_s for fetch in fetches if fetch.done_s), default=0.0
    )
    best = max((fetch.fastest for fetch in fetches), default=0.0)
    best = max(best, whole)
    return [min(best, fetch.rate_down or best) for fetch in fetches], "measured" if best else ""


def least_s(
    line_s: float, machines: int, chunks: int, once_bytes: float, origin_rates: Sequence[float]
) -> float:
    """T*, or the time that the origins need to upload `once_bytes`, if their rates are configured
    and that is longer. `once_bytes` is the most that one machine needs."""
    once_s = once_bytes / sum(origin_rates) if origin_rates and all(origin_rates) else 0.0
    return max(equal_links_s(line_s, machines, chunks), once_s)


def ratio_of(seconds: float | None, least_s: float | None) -> float | None:
    """A duration as a multiple of the least one; None if that is so short that the ratio would
    measure fixed costs."""
    if seconds is None or least_s is None or least_s < BOUND_MIN_S:
        return None
    return round(seconds / least_s, 3)
