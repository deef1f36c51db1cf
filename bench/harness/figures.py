"""The figures that cases measure, as a table and as JSON."""

import platform
import statistics
import time
from collections.abc import Iterable, Sequence
from dataclasses import asdict, dataclass
from importlib import metadata
from pathlib import Path
from typing import Any

GIB = 1 << 30
MIB = 1 << 20
GB = 1e9
"""Rates are in GB/s (10^9), CPU time is per GiB, memory in MiB."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Figure:
    """One measured value, with a sample for each round; the median counts.

    `mark` is the target, an upper limit unless `at_least` is set. `floor` is the median for bare
    Python, measured in the same run between the samples.
    """

    case: str
    what: str
    unit: str
    samples: tuple[float, ...]
    mark: float | None = None
    at_least: bool = False
    floor: float | None = None
    note: str = ""

    @property
    def median(self) -> float:
        return statistics.median(self.samples)

    @property
    def verdict(self) -> str:
        """By how much the target is passed or missed."""
        if not self.mark:
            return ""
        better = self.median / self.mark if self.at_least else self.mark / self.median
        word = "passed" if better >= 1 else "missed"
        return f"{word} by {100 * abs(self.median - self.mark) / self.mark:.0f} %"

    def facts(self) -> dict[str, Any]:
        """The figure as a JSON object."""
        return {"type": "figure", **asdict(self), "median": self.median, "verdict": self.verdict}

    def cells(self) -> tuple[str, ...]:
        """The figure as a row of the table."""
        spread = ""
        if len(self.samples) > 1:
            spread = f"{number(min(self.samples))} to {number(max(self.samples))}"
        bound = "" if self.mark is None else f"{'≥' if self.at_least else '≤'} {number(self.mark)}"
        ratio = f"{self.median / self.floor:.2f} x {number(self.floor)}" if self.floor else ""
        median = number(self.median)
        return (self.case, self.what, median, self.unit, spread, bound, self.verdict, ratio)


HEADINGS = ("CASE", "WHAT", "MEDIAN", "UNIT", "LOW TO HIGH", "MARK", "", "OF THE FLOOR")


def number(value: float) -> str:
    """A number with three significant digits."""
    if value == 0 or abs(value) >= 100:
        return f"{value:.0f}"
    return f"{value:.1f}" if abs(value) >= 10 else f"{value:.3g}"


def table(figures: Sequence[Figure]) -> Iterable[str]:
    """The lines of the table, and notes below it."""
    rows = [HEADINGS, *(figure.cells() for figure in figures)]
    widths = [max(len(row[column]) for row in rows) for column in range(len(HEADINGS))]
    for row in rows:
        cells = (
            cell.rjust(width) if column == 2 else cell.ljust(width)
            for column, (cell, width) in enumerate(zip(row, widths, strict=True))
        )
        yield "  ".join(cells).rstrip()
    for note in dict.fromkeys(f"{f.case}: {f.note}" for f in figures if f.note):
        yield f"- {note}"


def surroundings() -> dict[str, str]:
    """Date, machine and versions."""
    versions = [f"Python {platform.python_version()}"]
    for package in ("strew", "blake3", "pyfastcdc", "aiohttp", "msgspec"):
        try:
            versions.append(f"{package} {metadata.version(package)}")
        except metadata.PackageNotFoundError:
            continue  # run from a checkout without being installed
    return {
        "date": time.strftime("%Y-%m-%d %H:%M:%S %z"),
        "machine": f"{_processor()}, {_memory_bytes() / GIB:.0f} GiB, {platform.machine()}",
        "system": f"{platform.system()} {platform.release()}",
        "versions": ", ".join(versions),
    }


def _processor() -> str:
    lines = Path("/proc/cpuinfo").read_text().splitlines()
    models = [line.partition(":")[2].strip() for line in lines if line.startswith("model name")]
    return f"{len(models)} x {models[0]}" if models else platform.processor()


def _memory_bytes() -> int:
    return _meminfo("MemTotal")


def _meminfo(key: str) -> int:
    for line in Path("/proc/meminfo").read_text().splitlines():
        if line.startswith(f"{key}:"):
            return int(line.split()[1]) << 10
    return 0
