"""Turns measurements into blocks of Markdown, and puts these between the markers of the pages."""

import re
import textwrap
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path
from statistics import median
from typing import NamedTuple

from bench.cases import in_fleet
from bench.harness.figures import MIB, number
from bench.manual.measurements import CONTENDERS, GROWTH, MEASUREMENTS, ZONES, Results
from bench.manual.plot import growth_svg
from bench.manual.record import Conditions
from bench.manual.running import FiguresError, Samples
from bench.networks import updating

MANUAL, README, PLOT = "docs/performance.md", "README.md", "docs/pictures/growth.svg"

FULL = "†"
"""Marks a time if the cores were full in one of its rounds."""

_COMMANDS = {
    "push": "`strew push` from outside the fleet",
    "model": "`strew push hf://org/model`",
    "url": "`curl` on all machines, through mirrors",
    "image": "pull of an image on all machines",
    "sites": "`strew push` to 3 sites, 20 Mbit/s and 60 ms apart",
}
"""The rows of the section `transfers`, by measurement."""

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
        form = ".2f" if median(seconds) < 2 else ".1f"
        text = f"{median(seconds):{form}} s"
        if len(seconds) > 1:
            text += f" ({min(seconds):{form}} to {max(seconds):{form}})"
        return text + self.mark

    @property
    def mark(self) -> str:
        return f" {FULL}" if any(self.samples[f"{self.contender} cores_full"].values) else ""

    @property
    def case(self) -> str:
        """The size of the file and of the fleet, and the rate of the machines' links."""
        text = f"{self.median('size_bytes') / MIB:.0f} MiB to {self.median('nodes'):.0f} machines"
        if f"{self.contender} rate_bytes_per_s" not in self.samples:
            return text
        return f"{text} at {8e-6 * self.median('rate_bytes_per_s'):.4g} Mbit/s"


def _fleets(*measured: Samples) -> str:
    rows = [
        (
            run.case if run.contender == "strew" else "",
            run.contender,
            run.time,
            ("**{:.2f}**" if run.contender == "strew" else "{:.2f}").format(
                run.median("ratio_to_line")
            ),
            number(run.median("cpu_s_per_gib")),
            f"{run.median('origin_link_ratio'):.2f} F",
            f"{peak / MIB:.0f} MiB" if (peak := run.median("rss_peak_bytes")) else "-",
        )
        for run in (_Transfer(samples, name) for samples in measured for name in CONTENDERS)
    ]
    times = ("last machine (range)", "over one download")
    return _table(("case", "program", *times, "CPU s/GiB", "origin's link", "memory"), rows)


def _largest_fleet(largest: Samples, simulated: Samples) -> str:
    runs = [_Transfer(largest, name) for name in CONTENDERS]
    own, rival, chain = (f"{run.median('ratio_to_line'):.2f}{run.mark}" for run in runs)
    virtual = _Transfer(simulated, "swarm").median("ratio_to_line")
    return _paragraph(
        f"The largest real fleet that was tried has {runs[0].median('nodes'):.0f} machines. "
        f"strew takes **{own}** times as long as one download, where its simulator predicts "
        f"{virtual:.2f}. libtorrent takes {rival}, and a chain of `nc | tee`, which neither "
        f"encrypts nor verifies, takes {chain}."
    )


def _transfers(*measured: Samples) -> str:
    rows = []
    for command, run in zip(_COMMANDS.values(), map(_Transfer, measured), strict=True):
        rows.append((command, run.case, run.time, f"**{run.median('ratio_to_line'):.2f}**"))
    return _table(("command", "case", "last machine (range)", "over one download"), rows)


def _rivals(copy: Samples, small_copy: Samples) -> str:
    rows = []
    for samples, links in ((copy, "ssh"), (small_copy, "links without a limit")):
        own, other = _Transfer(samples, "cp"), _Transfer(samples, "rsync")
        rows.append((f"`strew cp` over {links}", own.case, own.time, f"rsync {other.time}"))
    return _table(("comparison", "case", "strew", "other program"), rows)


def _updating(samples: Samples) -> str:
    columns = ("strew CPU", "rsync CPU", "strew wall", "rsync wall")
    rows = [
        (
            text.format(files=median(samples[f"{case}: files"].values)),
            f"**{median(samples[f'{case}: ratio'].values):.2f}**",
            *(_quantity(samples, f"{case}: {name}") for name in columns),
        )
        for case, text in updating.CASES.items()
    ]
    return _table(("case", "CPU over rsync's", *columns), rows)


def _large_push(samples: Samples) -> str:
    size, rate, memory, ratio = (
        median(samples[name].values) for name in ("size", "rate", "memory", "over the slowest")
    )
    times = ("link", "disk", "processor", "push")
    row = (
        f"{size / 2**30:.3g} GiB to 1 machine at {rate * 8e-9:.3g} Gbit/s",
        *(_quantity(samples, name) for name in times),
        f"**{ratio:.2f}**",
        _quantity(samples, "limited push"),
    )
    limited = f"push with {memory / 2**30:.3g} GiB of memory"
    return _table(("case", *times, "over the slowest", limited), [row])


def _sites(samples: Samples) -> str:
    run = _Transfer(samples)
    return _paragraph(
        f"The push to three sites took {run.median('ratio_to_line'):.2f} times as long as one "
        f"download over a site's link. {run.median('entered_ratio'):.2f} copies of the file "
        "entered the site that received most."
    )


def _zones(*measured: Samples) -> str:
    """Takes the samples of the laboratory and of the simulator for each of ZONES, in turn."""
    rows = [
        (
            run.case,
            name.removeprefix("zones-").replace("ms", " ms"),
            run.time,
            f"**{run.median('ratio_to_line'):.2f}**",
            f"{_Transfer(simulated, 'swarm').median('ratio_to_line'):.2f}",
            f"{run.median('entered_ratio'):.2f}",
        )
        for name, run, simulated in zip(
            ZONES, map(_Transfer, measured[::2]), measured[1::2], strict=True
        )
    ]
    times = ("last machine (range)", "over one download")
    return _table(("case", "round trip", *times, "simulated", "copies into a zone"), rows)


def _large_copy(samples: Samples) -> str:
    run = _Transfer(samples, "cp")
    return _paragraph(
        f"`strew cp` of {run.case} takes {run.time}, which is "
        f"**{run.median('ratio_to_line'):.2f}** times one download. The sender's link carries "
        f"{run.median('origin_link_ratio'):.2f} F."
    )


def _packing(samples: Samples) -> str:
    rows = []
    for version, what in enumerate(("first version", "1 MB changed"), 1):
        for program, shown in (("this", "strew to 4 machines"), ("rsync", "rsync to 1 machine")):
            names = (f"{program}, version {version}: {name}" for name in _PACKING_COLUMNS)
            rows.append((what, shown, *(_quantity(samples, name) for name in names)))
    return _table(("version", "program", *_PACKING_COLUMNS), rows)


def _medians(samples: Samples) -> str:
    return _table(("cost", "median"), ((name, _quantity(samples, name)) for name in samples))


def _in_fleet(samples: Samples) -> str:
    return _paragraph(
        f"The node received {_quantity(samples, in_fleet.RECEIVED)} on cores that it shared with "
        "its two parents and two children. For the runs of chunks that it received or sent, "
        "its main thread took "
        f"{_quantity(samples, in_fleet.MAIN_THREAD)}, and its other threads took "
        f"{_quantity(samples, in_fleet.OTHER_THREADS)}."
    )


def _simulation(costs: Samples, samples: Samples) -> str:
    run = _Transfer(samples, "swarm")
    return _paragraph(
        f"In a simulation, sending {run.median('size_bytes') / 1e9:.3g} GB to "
        f"{run.median('nodes'):,.0f} machines at {8e-9 * run.median('rate_bytes_per_s'):g} Gbit/s "
        f"takes **{run.median('seconds_last'):.1f} s** from "
        f"the publication, which is {run.median('ratio_to_line'):.2f} times one download. One "
        f"server needs {run.median('nodes') * run.median('line_seconds') / 3600:.1f} hours. Each "
        "simulated machine has four cores for payload, and is charged the processor time of a real "
        f"node that encrypts: {_quantity(costs, in_fleet.MAIN_THREAD)} and "
        f"{_quantity(costs, in_fleet.OTHER_THREADS)}."
    )


def _zones_simulation(_costs: Samples, samples: Samples) -> str:
    run = _Transfer(samples, "swarm")
    return _paragraph(
        f"With {run.median('nodes'):,.0f} machines in three zones, the simulation takes "
        f"**{run.median('seconds_last'):.1f} s**, which is {run.median('ratio_to_line'):.2f} times "
        f"one download. {run.median('entered_ratio'):.2f} copies enter the zone that receives most."
    )


class Section(NamedTuple):
    """A block of the manual that can be measured alone. `text` gets the samples of each of the
    `measurements`."""

    text: Callable[..., str]
    measurements: tuple[str, ...]


SECTIONS = {
    "fleets": Section(_fleets, ("fleet-8", "fleet-2", "fleet-20", "fleet-56")),
    "growth": Section(_fleets, tuple(GROWTH)),
    "largest-fleet": Section(_largest_fleet, ("growth-200", "simulated-200")),
    "transfers": Section(_transfers, tuple(_COMMANDS)),
    "rivals": Section(_rivals, ("copy", "small-copy")),
    "updating": Section(_updating, ("updating",)),
    "large-push": Section(_large_push, ("large-push",)),
    "sites": Section(_sites, ("sites",)),
    "zones": Section(_zones, tuple(each for n in ZONES for each in (n, f"simulated-{n}"))),
    "large-copy": Section(_large_copy, ("large-copy",)),
    "packing": Section(_packing, ("packing",)),
    "startup": Section(_medians, ("startup",)),
    "ceiling": Section(_medians, ("ceiling",)),
    "in-fleet": Section(_in_fleet, ("in-fleet",)),
    "simulation": Section(_simulation, ("in-fleet", "simulated-1000")),
    "zones-simulation": Section(_zones_simulation, ("in-fleet", "simulated-1000-zones")),
    "large-simulation": Section(_simulation, ("in-fleet", "simulated-10000")),
}
"""By their names in the markers."""


def measurements_of(sections: Iterable[str]) -> list[str]:
    """Return the measurements that these sections need, in the order in which they run."""
    needed = {name for section in sections for name in SECTIONS[section].measurements}
    return [name for name in MEASUREMENTS if name in needed]


def blocks_of(results: Results, conditions: Conditions) -> dict[str, str]:
    """Return the text of each section that has all its measurements, and the list of commands."""
    source = (
        f"Measured at commit {conditions.commit[:8]}, on {conditions.machine}, "
        f"{conditions.system}, {conditions.python}."
    )
    legend = f"{FULL} The cores, which all machines share, were full in at least one run. "
    blocks = {}
    for name, section in SECTIONS.items():
        if all(each in results for each in section.measurements):
            text = section.text(*(results[each] for each in section.measurements))
            blocks[name] = f"{text}\n\n{_paragraph(legend + source if FULL in text else source)}"
    commands = (f"    python -m {each.command}" for each in MEASUREMENTS.values())
    return blocks | {"commands": "\n".join(commands)}


def plot_of(results: Results) -> str | None:
    """Return the picture of the section `growth`, or None if it lacks a measurement."""
    if not GROWTH.keys() <= results.keys():
        return None
    own = [_Transfer(results[name]) for name in GROWTH]
    lines = {
        "strew": [run.median("seconds_last") for run in own],
        "libtorrent": [_Transfer(run.samples, "libtorrent").median("seconds_last") for run in own],
        "one download": [run.median("line_seconds") for run in own],
    }
    title = own[-1].case.replace(" to ", " to at most ")
    return growth_svg([run.median("nodes") for run in own], lines, title)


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
    """Replace these blocks in the manual, and in the README if it has markers for them. Raises
    FiguresError, and writes nothing, if a marker is missing or unknown."""
    manual, readme = checkout / MANUAL, checkout / README
    known = {*SECTIONS, "commands"}
    if wrong := (blocks_in(manual).keys() ^ known) | (blocks_in(readme).keys() - known):
        raise FiguresError(f"missing or unknown markers: {', '.join(sorted(wrong))}")
    texts = {**blocks_in(manual), **blocks}
    for page in (manual, readme):
        text = _BLOCK.sub(lambda m: f"{m[1]}\n{texts[m[2]]}\n\n<!-- end -->", page.read_text())
        page.write_text(text)
