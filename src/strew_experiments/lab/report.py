"""The tables of a lab, and its chart."""

from __future__ import annotations

import shlex
from collections.abc import Iterable, Sequence
from statistics import median

from strew.settings.quantity import format_duration, format_rate_both, format_size
from strew_experiments.lab.config import LabConfig
from strew_experiments.lab.result import LabResult
from strew_experiments.lab.site_results import BetweenSites, SiteResult
from strew_experiments.lab.sites import Sites
from strew_experiments.sim.plot import completion_svg
from strew_experiments.sim.report import (
    CLASS_COLUMNS,
    CLASS_NUMBERS,
    Columns,
    Row,
    known,
    percent,
    table,
)

Runs = Sequence[LabResult]
"""The runs of one contender."""


_SITE_LEGEND = (
    "site   entered and left are the payload on its link; its bound leaves out delay and loss",
    "ping   from site1 to site0 while the clock ran; a competing download goes the other way",
)


def by_contender(results: Sequence[LabResult]) -> dict[str, list[LabResult]]:
    """Each contender's runs, in the order of the first ones."""
    found: dict[str, list[LabResult]] = {}
    for result in results:
        found.setdefault(result.strategy, []).append(result)
    return found


def _time(seconds: Iterable[float]) -> str:
    return format_duration(median(seconds))


def _ratio(ratios: Iterable[float | None]) -> str:
    """The median, and the range of several values."""
    found = [ratio for ratio in ratios if ratio is not None]
    middle = known(median(found) if found else None, "{:.3f}")
    return middle if len(found) < 2 else f"{middle} ({min(found):.3f} to {max(found):.3f})"


def _median(values: Iterable[float | None], form: str) -> str:
    found = [value for value in values if value is not None]
    return known(median(found) if found else None, form)


def _milliseconds(seconds: Iterable[float | None]) -> str:
    return _median((1000 * value for value in seconds if value is not None), "{:.0f} ms")


def _megabits(rate_bytes_per_s: int) -> str:
    return f"{rate_bytes_per_s * 8 / 1e6:.5g} Mbit/s"


def _duplicates(runs: Runs) -> str:
    found = [run.duplicate_ratio for run in runs if run.duplicate_ratio is not None]
    return percent(median(found) if found else None)


def _cores(runs: Runs) -> str:
    busy = f"{100 * median(run.cores_busy_ratio for run in runs):.0f} %"
    return f"{busy} full" if any(run.cores_full for run in runs) else busy


_COLUMNS: Columns[Runs] = {
    "contender": lambda runs: runs[0].strategy,
    "first": lambda runs: _time(run.seconds_first for run in runs),
    "median": lambda runs: _time(run.seconds_median for run in runs),
    "last": lambda runs: _time(run.seconds_last for run in runs),
    "last/line": lambda runs: _ratio(run.ratio_to_line for run in runs),
    "last/bound": lambda runs: _ratio(run.ratio_to_bound for run in runs),
    "origin sent": lambda runs: f"{median(run.origin_sent_ratio for run in runs):.3f} F",
    "card": lambda runs: f"{median(run.origin_link_ratio for run in runs):.3f} F",
    "card in": lambda runs: _median((run.origin_link_received_ratio for run in runs), "{:.3f} F"),
    "duplicates": _duplicates,
    "CPU s/GiB": lambda runs: f"{median(run.cpu_s_per_gib for run in runs):.2f}",
    "cores": _cores,
    "memory": lambda runs: format_size(max(run.rss_peak_bytes for run in runs)),
    "verified": lambda runs: f"{min(run.verified for run in runs)} of {runs[0].nodes}",
}
_WAY_COLUMNS: Columns[Runs] = {
    "contender": _COLUMNS["contender"],
    "median/line": lambda runs: _ratio(run.median_ratio_to_line for run in runs),
    "source sent": lambda runs: _median((run.source_sent_ratio for run in runs), "{:.3f} F"),
    "API requests": lambda runs: _median((run.source_api_requests for run in runs), "{:g}"),
    "first byte": lambda runs: _median((run.seconds_first_byte for run in runs), "{:.2f} s"),
    "sent by then": lambda runs: _median((run.first_byte_sent_ratio for run in runs), "{:.3f} F"),
}
_SITE_COLUMNS: Columns[tuple[str, Sequence[SiteResult]]] = {
    "contender": lambda row: row[0],
    "site": lambda row: row[1][0].zone,
    "nodes": lambda row: str(row[1][0].nodes),
    "link": lambda row: _megabits(row[1][0].rate_bytes_per_s),
    "bound": lambda row: _median((site.bound_seconds for site in row[1]), "{:.2f} s"),
    "last": lambda row: _median((site.seconds_last for site in row[1]), "{:.2f} s"),
    "last/bound": lambda row: _ratio(site.ratio_to_bound for site in row[1]),
    "entered": lambda row: _median((site.entered_ratio for site in row[1]), "{:.3f} F"),
    "left": lambda row: _median((site.left_ratio for site in row[1]), "{:.3f} F"),
}
_BETWEEN_COLUMNS: Columns[tuple[str, Sequence[BetweenSites]]] = {
    "contender": lambda row: row[0],
    "ping median": lambda row: _milliseconds(run.ping_seconds_median for run in row[1]),
    "ping p95": lambda row: _milliseconds(run.ping_seconds_p95 for run in row[1]),
    "competing keeps": lambda row: _median((run.competing_share for run in row[1]), "{:.0%}"),
}
SITE_NUMBERS = frozenset(range(2, len(_SITE_COLUMNS)))
NUMBERS = frozenset(range(1, len(_COLUMNS)))
"""Columns that are aligned right."""
KINDS_NUMBERS = CLASS_NUMBERS


def rows(results: Sequence[LabResult]) -> list[Row]:
    """The table with its header: medians of all runs, and the range of the ratios."""
    return table(_COLUMNS, by_contender(results).values())


def way_rows(results: Sequence[LabResult]) -> list[Row]:
    """The table of what happened at the source, with its header. Empty if the clock started with
    the publication."""
    if results[0].clock == "publication":
        return []
    return table(_WAY_COLUMNS, by_contender(results).values())


def kind_rows(results: Sequence[LabResult]) -> list[Row]:
    """The median run of each contender, with a row for each kind of machine, and a header. Empty if
    all machines are equal."""
    middles = map(_middle, by_contender(results).values())
    found = [(run.strategy, kind) for run in middles for kind in run.classes]
    return table(CLASS_COLUMNS, found) if found else []


def site_rows(results: Sequence[LabResult]) -> list[Row]:
    """A row for each contender and site, with a header. Empty without sites."""
    found = [
        (name, rounds)
        for name, runs in by_contender(results).items()
        for rounds in zip(*(run.sites or () for run in runs), strict=True)
    ]
    return table(_SITE_COLUMNS, found) if found else []


def between_rows(results: Sequence[LabResult]) -> list[Row]:
    """The table of what other traffic between sites noticed, with a header. Empty without sites."""
    if not results[0].between_sites:
        return []
    found = [
        (name, [run.between_sites for run in runs if run.between_sites])
        for name, runs in by_contender(results).items()
    ]
    return table(_BETWEEN_COLUMNS, found)


def _site_words(sites: Sites) -> list[str]:
    rates = " then ".join(map(_megabits, sites.rates_bytes_per_s))
    racks = f" ({sites.zones} zones)" if len(sites.shape) > 1 else ""
    optional = {
        f"{100 * sites.loss:g} % loss": sites.loss > 0,
        f"congestion control {sites.congestion_control}": bool(sites.congestion_control),
        "all but the first behind NAT": sites.nat,
        "zones not set": not sites.zoned,
        "a competing download": sites.competing,
    }
    return [
        f"{sites.count} sites{racks} with links of {rates}",
        f"a round trip of {1000 * sites.rtt_s:g} ms",
        *(words for words, applies in optional.items() if applies),
    ]


def words_of(config: LabConfig) -> str:
    """The configuration in one line."""
    rate = config.rate_bytes_per_s
    each = "unshaped links" if rate is None else f"{format_rate_both(rate)} each way"
    words = [f"{config.nodes} nodes and an origin, {format_size(config.size_bytes)}, {each}"]
    if config.slow is not None:
        slow = format_rate_both(config.slow.rate_bytes_per_s)
        words.append(f"{len(config.slow_numbers)} of them {slow}")
    if config.late is not None:
        how = "after the one before" if config.late.in_turn else "late"
        words.append(f"{len(config.late_numbers)} of them {config.late.after_s:g} s {how}")
    if config.kill is not None:
        words.append(f"node {config.kill.number} killed after {config.kill.after_s:g} s")
    if config.kills_reader:
        words.append("the reading node killed at half")
    if config.neighbours is not None:
        words.append(f"at most {config.neighbours} neighbours each")
    if config.sites is not None:
        words += _site_words(config.sites)
    for command, flags in (("node", config.node_flags), ("push", config.push_flags)):
        if flags:
            words.append(f"strew {command} {shlex.join(flags)}")
    return f"{', '.join(words)}; the clock starts with {config.way.start}"


def against(result: LabResult) -> list[str]:
    """Explains the columns, with the times to compare with."""
    line_s, bound_s = result.line_seconds, result.bound_seconds
    if line_s is None or bound_s is None or result.goodput_bytes_per_s is None:
        return ["links have no limit: no bound to compare with"]
    chunks = f", with M = {result.chunks} chunks" if result.chunks else ""
    return [
        f"line   F/B, one machine alone: {format_duration(line_s)}, with B = "
        f"{format_rate_both(round(result.goodput_bytes_per_s))} of goodput",
        f"bound  the least time of any schedule{chunks}: {format_duration(bound_s)}",
        f"last   from the {result.clock} until the last machine has the file under its final name",
        "card   all traffic that the origin sent, framing and control included; card in: received",
        "cores  how busy this machine was; full: its processors limited a run, and not the links",
        *(
            ["source the publisher, or a server whose link lets one client read the file in F/B"]
            if result.source_sent_ratio is not None
            else []
        ),
        *(_SITE_LEGEND if result.sites else ()),
    ]


def picture(results: Sequence[LabResult], config: LabConfig) -> str:
    """Completion curves as SVG: each contender's median run."""
    curves = {
        name: sorted(_middle(runs).seconds_each) for name, runs in by_contender(results).items()
    }
    line_s = results[0].line_seconds
    bounds = {} if line_s is None else {"F/B": line_s}
    return completion_svg(
        curves, bounds, title=words_of(config), best="strew", machines=results[0].nodes
    )


def _middle(runs: Sequence[LabResult]) -> LabResult:
    return sorted(runs, key=lambda run: run.seconds_last)[(len(runs) - 1) // 2]
