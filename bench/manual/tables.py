"""Turns measurements into blocks of Markdown, and puts these between the markers of the pages."""

import re
import textwrap
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from statistics import median
from typing import NamedTuple

from bench.cases import in_fleet
from bench.harness.figures import MIB, number
from bench.manual.measurements import MEASUREMENTS, ROUNDS, Results
from bench.manual.record import Conditions
from bench.manual.running import FiguresError, Samples

MANUAL, README = "docs/performance.md", "README.md"

_PACKING_COLUMNS = ("content", "busiest link", "time")

_BLOCK = re.compile(r"(<!-- begin ([\w-]+): written by make figures -->\n)(.*?)<!-- end -->", re.S)


class _Transfer(NamedTuple):
    """The rounds of one contender in the laboratory or the simulator."""

    samples: Samples
    contender: str = "strew"

    def median(self, field: str) -> float:
        return median(self.samples[f"{self.contender} {field}"].values)

    @property
    def time(self) -> str:
        """The time of the last machine: the median, and the range of all rounds."""
        seconds = self.samples[f"{self.contender} seconds_last"].values
        return f"{median(seconds):.1f} s ({min(seconds):.1f} to {max(seconds):.1f})"

    @property
    def case(self) -> str:
        """The size of the file and of the fleet, and the rate of the machines' links."""
        text = f"{self.median('size_bytes') / MIB:.0f} MiB to {self.median('nodes'):.0f} machines"
        if f"{self.contender} rate_bytes_per_s" not in self.samples:
            return text
        return f"{text} at {8e-6 * self.median('rate_bytes_per_s'):.0f} Mbit/s"


def blocks_of(results: Results, conditions: Conditions) -> dict[str, str]:
    """Return the text of each block, by its name in the markers."""
    return {
        "conditions": _paragraph(
            f"The figures are medians of {ROUNDS} runs of commit {conditions.commit[:8]}, as pip "
            "installs it and with the default settings, which encrypt. All "
            f"processes shared one machine ({conditions.machine}, {conditions.system}, "
            f"{conditions.python})."
        ),
        "transfers": _transfers(results),
        "rivals": _rivals(results),
        "sites": _sites(_Transfer(results["sites"])),
        "packing": _packing(results["packing"]),
        "processor": _processor(results["published"]),
        "startup": _medians(results["startup"]),
        "in-fleet": _in_fleet(results["in-fleet"]),
        "simulation": _simulation(_Transfer(results["simulation"], "swarm")),
        "commands": "\n".join(f"    python -m {m.text(results)}" for m in MEASUREMENTS.values()),
    }


def _transfers(results: Results) -> str:
    commands = {
        "push": "`strew push` from outside the fleet",
        "model": "`strew push hf://org/model`",
        "url": "`curl` on all machines, through mirrors",
        "image": "pull of an image on all machines",
        "sites": "`strew push` to 3 sites, 20 Mbit/s and 60 ms apart",
        "larger-fleet": "`strew push` on the tracker's machine",
    }
    rows = []
    for name, command in commands.items():
        run = _Transfer(results[name])
        rows.append((command, run.case, run.time, f"**{run.median('ratio_to_line'):.2f}**"))
    return _table(("command", "case", "last machine (range)", "over one download"), rows)


def _rivals(results: Results) -> str:
    rows = []
    for name, what, contender, rival in (
        ("copy", "`strew cp` over ssh", "cp", "rsync"),
        ("small-copy", "`strew cp` over links without a limit", "cp", "rsync"),
        ("published", "a fleet, from the publication", "strew", "libtorrent"),
    ):
        own, other = _Transfer(results[name], contender), _Transfer(results[name], rival)
        rows.append((what, own.case, own.time, f"{rival} {other.time}"))
    return _table(("comparison", "case", "strew", "other program"), rows)


def _sites(run: _Transfer) -> str:
    return _paragraph(
        f"The push to three sites took {run.median('ratio_to_line'):.2f} times as long as one "
        f"download over a site's link. {run.median('entered_ratio'):.2f} copies of the file "
        "entered the site that received most."
    )


def _packing(samples: Samples) -> str:
    rows = []
    for version, what in enumerate(("first version", "1 MB changed"), 1):
        for program, shown in (("this", "strew to 4 machines"), ("rsync", "rsync to 1 machine")):
            names = (f"{program}, version {version}: {name}" for name in _PACKING_COLUMNS)
            rows.append((what, shown, *(_quantity(samples, name) for name in names)))
    return _table(("version", "program", *_PACKING_COLUMNS), rows)


def _processor(samples: Samples) -> str:
    runs = _Transfer(samples), _Transfer(samples, "libtorrent")
    rows = (
        ("CPU s/GiB", *(number(run.median("cpu_s_per_gib")) for run in runs)),
        ("copies that the origin sent", *(f"{r.median('origin_sent_ratio'):.2f}" for r in runs)),
        ("peak memory of a node", *(f"{r.median('rss_peak_bytes') / MIB:.0f} MiB" for r in runs)),
    )
    return _table((runs[0].case, *(run.contender for run in runs)), rows)


def _medians(samples: Samples) -> str:
    return _table(("cost", "median"), ((name, _quantity(samples, name)) for name in samples))


def _in_fleet(samples: Samples) -> str:
    return _paragraph(
        f"The node received {_quantity(samples, in_fleet.RECEIVED)} on cores that it shared with "
        "its neighbours. For what it received or sent, its main thread took "
        f"{_quantity(samples, in_fleet.MAIN_THREAD)}, and its other threads took "
        f"{_quantity(samples, in_fleet.OTHER_THREADS)}."
    )


def _simulation(run: _Transfer) -> str:
    return _paragraph(
        f"In a simulation, sending {run.case} takes **{run.median('seconds_last'):.1f} s** from "
        f"the publication, which is {run.median('ratio_to_line'):.2f} times one download. One "
        f"server needs {run.median('nodes') * run.median('line_seconds') / 60:.0f} minutes. Each "
        "simulated machine has four cores for payload, and is charged the processor time of a real "
        "node that encrypts."
    )


def _quantity(samples: Samples, name: str) -> str:
    return f"{number(median(samples[name].values))} {samples[name].unit}"


def _paragraph(text: str) -> str:
    return textwrap.fill(text, 120, break_on_hyphens=False)


def _table(headings: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    head, *body = (f"| {' | '.join(row)} |" for row in (headings, *rows))
    return "\n".join([head, "|---" * len(headings) + "|", *body])


def blocks_in(page: Path) -> dict[str, str]:
    """Read the blocks between the markers of a page."""
    return {name: text.strip("\n") for _, name, text in _BLOCK.findall(page.read_text())}


def write_pages(checkout: Path, blocks: Mapping[str, str]) -> None:
    """Write all blocks into the manual, and into the README those that it has markers for. Raises
    FiguresError, and writes nothing, if a marker is missing or unknown."""
    manual, readme = checkout / MANUAL, checkout / README
    if wrong := (blocks_in(manual).keys() ^ blocks) | (blocks_in(readme).keys() - blocks):
        raise FiguresError(f"missing or unknown markers: {', '.join(sorted(wrong))}")
    for page in (manual, readme):
        text = _BLOCK.sub(lambda m: f"{m[1]}\n{blocks[m[2]]}\n\n<!-- end -->", page.read_text())
        page.write_text(text)
