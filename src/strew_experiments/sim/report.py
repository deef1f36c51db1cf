"""The tables of simulated runs, and their chart."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import TypeVar

from strew_experiments.sim.plot import completion_svg, duration
from strew_experiments.sim.result import (
    ClassResult,
    ProcessorResult,
    SimResult,
    SiteResult,
    ZoneResult,
)
from strew_experiments.sim.run import SWARM, Outcome

Row = tuple[str, ...]
T = TypeVar("T")
Columns = Mapping[str, Callable[[T], str]]
"""The heading of each column, and its text for a record."""


def table(columns: Columns[T], records: Iterable[T]) -> list[Row]:
    """A table with its header."""
    return [
        tuple(columns),
        *(tuple(text(record) for text in columns.values()) for record in records),
    ]


def known(value: float | None, form: str) -> str:
    """A number in this format; a dash if there is none."""
    return "-" if value is None else form.format(value)


def percent(share: float | None) -> str:
    return "-" if share is None else f"{100 * share:.2f} %"


_COLUMNS: Columns[SimResult] = {
    "scenario": lambda result: result.scenario,
    "strategy": lambda result: result.strategy,
    "line": lambda result: duration(result.line_seconds),
    "bound": lambda result: duration(result.bound_seconds),
    "first": lambda result: duration(result.seconds_first),
    "median": lambda result: duration(result.seconds_median),
    "p99": lambda result: duration(result.seconds_p99),
    "p999": lambda result: duration(result.seconds_p999),
    "last": lambda result: duration(result.seconds_last),
    "last/line": lambda result: f"{result.ratio_to_line:.3f}",
    "last/bound": lambda result: f"{result.ratio_to_bound:.3f}",
    "origin sent": lambda result: f"{result.origin_sent_ratio:.3f} F",
    "duplicates": lambda result: percent(result.duplicate_ratio),
    "control": lambda result: percent(result.control_ratio),
    "crossed": lambda result: known(result.crossed_ratio, "{:.2f} F"),
    "done": lambda result: f"{result.verified} of {result.wanted}",
    "wall": lambda result: duration(result.wall_seconds),
}
NUMBERS = frozenset(range(2, len(_COLUMNS)))
"""Columns that are aligned right."""

CLASS_COLUMNS: Columns[tuple[str, ClassResult]] = {
    "run": lambda row: row[0],
    "machines": lambda row: row[1].kind,
    "number": lambda row: str(row[1].nodes),
    "line": lambda row: "-" if row[1].line_seconds is None else duration(row[1].line_seconds),
    "bound": lambda row: "-" if row[1].bound_seconds is None else duration(row[1].bound_seconds),
    "median": lambda row: duration(row[1].seconds_median),
    "last": lambda row: duration(row[1].seconds_last),
    "last/line": lambda row: known(row[1].ratio_to_line, "{:.3f}"),
    "last/bound": lambda row: known(row[1].ratio_to_bound, "{:.3f}"),
}
"""Columns of a table by kind of machine."""
CLASS_NUMBERS = frozenset(range(2, len(CLASS_COLUMNS)))

_SITE_COLUMNS: Columns[tuple[str, SiteResult]] = {
    "run": lambda row: row[0],
    "site": lambda row: row[1].zone,
    "machines": lambda row: str(row[1].nodes),
    "bound": lambda row: duration(row[1].bound_seconds),
    "last": lambda row: duration(row[1].seconds_last),
    "last/bound": lambda row: f"{row[1].ratio_to_bound:.3f}",
}
SITE_NUMBERS = frozenset(range(2, len(_SITE_COLUMNS)))

_LEVEL_COLUMNS: Columns[tuple[str, ZoneResult]] = {
    "run": lambda row: row[0],
    "most entered": lambda row: row[1].zone,
    "level": lambda row: str(row[1].level),
    "copies": lambda row: f"{row[1].entered_ratio:.2f}",
}
LEVEL_NUMBERS = frozenset(range(2, len(_LEVEL_COLUMNS)))

_PROCESSOR_COLUMNS: Columns[tuple[str, ProcessorResult]] = {
    "run": lambda row: row[0],
    "CPU/chunk": lambda row: f"{1000 * row[1].chunk_seconds:g} ms",
    "CPU/GiB": lambda row: f"{row[1].gib_seconds:g} s",
    "payload cores": lambda row: str(row[1].cores),
    "busiest main thread": lambda row: duration(row[1].main_seconds_max),
    "busiest cores, each": lambda row: duration(row[1].payload_seconds_max / row[1].cores),
}
PROCESSOR_NUMBERS = frozenset(range(1, len(_PROCESSOR_COLUMNS)))


def rows(results: Sequence[SimResult]) -> list[Row]:
    """The table with its header. Times are virtual, except `wall`."""
    return table(_COLUMNS, results)


def class_rows(results: Sequence[SimResult]) -> list[Row]:
    """The table by kind of machine, with its header; empty if all machines are equal."""
    found = [
        (result.scenario, class_result) for result in results for class_result in result.classes
    ]
    return table(CLASS_COLUMNS, found) if found else []


def site_rows(results: Sequence[SimResult]) -> list[Row]:
    """The table by site, with its header; empty without sites."""
    found = [(result.scenario, site) for result in results for site in result.sites]
    return table(_SITE_COLUMNS, found) if found else []


def level_rows(results: Sequence[SimResult]) -> list[Row]:
    """The zone of each level that most copies entered, with a header; empty without sites."""
    found = []
    for result in results:
        for level in sorted({zone.level for zone in result.zones}):
            zones = [zone for zone in result.zones if zone.level == level]
            found.append((result.scenario, max(zones, key=lambda zone: zone.entered_ratio)))
    return table(_LEVEL_COLUMNS, found) if found else []


def processor_rows(results: Sequence[SimResult]) -> list[Row]:
    """The table of what processors were charged, with its header; empty if they cost nothing."""
    found = [(result.scenario, result.processor) for result in results if result.processor]
    return table(_PROCESSOR_COLUMNS, found) if found else []


def bound_rows(outcomes: Sequence[Outcome]) -> list[Row]:
    """The bound that each run is compared with, with a header."""
    ways: dict[tuple[str, str], list[str]] = {}
    for outcome in outcomes:
        key = (outcome.result.scenario, outcome.formula)
        ways.setdefault(key, []).append(outcome.result.strategy)
    head: Row = ("scenario", "cannot be faster than", "strategy")
    return [head, *((place, formula, ", ".join(ways[place, formula])) for place, formula in ways)]


def digest_rows(results: Sequence[SimResult]) -> list[Row]:
    """The digests of the traces: equal if two runs took the same course."""
    return [("trace digest", r.scenario, r.strategy, r.trace_digest) for r in results]


def picture(outcomes: Sequence[Outcome], title: str) -> str:
    """Completion curves of one scenario or of one strategy, and F/B, as SVG."""
    first = outcomes[0].result
    one_scenario = all(outcome.result.scenario == first.scenario for outcome in outcomes)
    curves: Mapping[str, Sequence[float]] = {
        outcome.result.strategy if one_scenario else outcome.result.scenario: outcome.times_s
        for outcome in outcomes
    }
    best = SWARM if one_scenario else first.scenario
    return completion_svg(
        curves, {"F/B": first.line_seconds}, title=title, best=best, machines=first.nodes
    )
