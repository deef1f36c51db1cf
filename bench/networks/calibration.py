"""Compares the simulator with the laboratory: `python -m bench.networks.calibration`, as root.

Runs the same cases over shaped links and in the simulator. The simulator gets the links' goodput
and the number of chunks, and no measured value. Nothing else should run on the machine.
"""

import argparse
import asyncio
import sys
from dataclasses import dataclass
from statistics import median

from strew.cli.terminal.tables import table
from strew_experiments.lab.config import LabConfig, Late, Slow, goodput
from strew_experiments.lab.contenders import CONTENDERS
from strew_experiments.lab.result import LabResult
from strew_experiments.lab.run import TOOLS, lab_source, measured, require
from strew_experiments.sim import fleet as sim

MIB = 1 << 20
MBIT = 125_000

LATENCY_S = 0.00005
"""One way between two namespaces through the bridge (measured with ping on idle links)."""

TOLERANCE = 0.05
"""Largest error of a prediction."""


@dataclass(frozen=True, slots=True)
class Case:
    """`mark` is the target for last / (F/B), of the machines of one `kind` if there are several."""

    name: str
    config: LabConfig
    mark: float
    kind: str = ""


CASES = (
    Case("8 x 100 Mbit/s, 128 MiB", LabConfig(nodes=8, rate_bytes_per_s=100 * MBIT), 1.04),
    Case("16 x 50 Mbit/s, 128 MiB", LabConfig(nodes=16, rate_bytes_per_s=50 * MBIT), 1.05),
    Case(
        "32 x 25 Mbit/s, 128 MiB, 24 neighbours",
        LabConfig(nodes=32, rate_bytes_per_s=25 * MBIT, neighbours=24),
        1.08,
    ),
    Case(
        "16 x 50 Mbit/s, 512 MiB",
        LabConfig(nodes=16, rate_bytes_per_s=50 * MBIT, size_bytes=512 * MIB),
        1.03,
    ),
    Case(
        "8 x 100 Mbit/s, 2 of them 25 Mbit/s",
        LabConfig(nodes=8, rate_bytes_per_s=100 * MBIT, slow=Slow(0.25, 25 * MBIT)),
        1.12,
        "fast",
    ),
    Case(
        "8 x 100 Mbit/s, 4 of them 4 s late",
        LabConfig(nodes=8, rate_bytes_per_s=100 * MBIT, late=Late(0.5, 4.0)),
        1.08,
        "late",
    ),
    *(
        Case(
            f"{nodes} x {mbit} Mbit/s, 24 MiB",
            LabConfig(nodes=nodes, rate_bytes_per_s=mbit * MBIT, size_bytes=24 * MIB),
            mark,
        )
        for nodes, mbit, mark in ((32, 4, 1.15), (64, 4, 1.15), (128, 2, 1.3))
    ),
)


def predicted(config: LabConfig, chunks: int, seed: int) -> list[float]:
    """Seconds of each machine, by number, from the publication or from its own later start."""
    assert config.rate_bytes_per_s is not None
    machines = []
    for number in range(1, config.nodes + 1):
        ratio = (config.rate_of(number) or 0) / config.rate_bytes_per_s
        starts_s = config.late_s_of(number)
        machines.append(sim.Machine(up_ratio=ratio, down_ratio=ratio, starts_s=starts_s))
    neighbours = config.neighbours or sim.SimConfig.neighbours
    simulated = sim.SimConfig(
        nodes=config.nodes,
        size_bytes=config.size_bytes,
        chunks=chunks,
        rate_bytes_per_s=goodput(config.rate_bytes_per_s),
        latency_s=LATENCY_S,
        seed=seed,
        neighbours=neighbours,
    )
    fleet = sim.SimFleet(simulated, machines)
    fleet.spread()
    done_s = [peer.done_s for peer in fleet.peers]
    return [
        at_s - machine.starts_s
        for at_s, machine in zip(done_s, machines, strict=True)
        if at_s is not None
    ]


def judged(case: Case) -> range:
    """The machines of the case's kind."""
    config = case.config
    if case.kind == "fast":
        return range(1, config.slow_numbers.start)
    if case.kind == "late":
        return config.late_numbers
    return range(1, config.nodes + 1)


def measured_s(case: Case, result: LabResult) -> float:
    """The lab's time of the last machine of the case's kind."""
    if case.kind:
        return next(kind.seconds_last for kind in result.classes if kind.kind == case.kind)
    return result.seconds_last


async def compare(case: Case, rounds: int) -> tuple[str, ...]:
    """One row of the table."""
    async with lab_source(case.config) as source:
        results = [
            await measured(CONTENDERS["strew"], number, case.config, source)
            for number in range(1, rounds + 1)
        ]
    lab_s = [measured_s(case, result) for result in results]
    predictions = [predicted(case.config, results[0].chunks, seed) for seed in range(1, rounds + 1)]
    sim_s = [max(seconds[number - 1] for number in judged(case)) for seconds in predictions]
    line_s = case.config.size_bytes / goodput(case.config.rate_bytes_per_s or 1)
    slow = next((kind for kind in results[0].classes if kind.kind == "slow"), None)
    ratios = [seconds / line_s for seconds in lab_s]
    return (
        case.name + (f": {case.kind}" if case.kind else ""),
        f"{median(ratios):.3f}",
        f"{min(ratios):.3f} to {max(ratios):.3f}",
        f"{case.mark:.2f}",
        f"{median(sim_s) / line_s:.3f}",
        f"{median(sim_s) / median(lab_s):.3f}",
        f"{max(result.origin_sent_ratio for result in results):.3f}",
        "-" if slow is None else f"{max(_slow_ratio(result) for result in results):.3f}",
        f"{median(result.cpu_s_per_gib for result in results):.1f}",
    )


def _slow_ratio(result: LabResult) -> float:
    slow = next(kind for kind in result.classes if kind.kind == "slow")
    return slow.ratio_to_line or 0.0


HEAD = (
    "case",
    "lab, last / (F/B)",
    "low to high",
    "mark",
    "sim",
    "sim / lab",
    "origin sent",
    "slow ones",
    "CPU s/GiB",
)


def main() -> int:
    parser = argparse.ArgumentParser(description="compare the simulator with the laboratory")
    parser.add_argument("--rounds", type=int, default=3)
    numbers = range(1, len(CASES) + 1)
    parser.add_argument(
        "--cases", type=int, nargs="+", choices=numbers, default=numbers, help="which (all)"
    )
    options = parser.parse_args()
    require(TOOLS)
    chosen = [CASES[number - 1] for number in options.cases]
    rows: list[tuple[str, ...]] = [HEAD]
    for case in chosen:
        rows.append(asyncio.run(compare(case, options.rounds)))
        print("  ".join(rows[-1]), file=sys.stderr, flush=True)
    for line in table(rows, right=frozenset(range(1, len(HEAD)))):
        print(line)
    off = max(abs(float(row[5]) - 1.0) for row in rows[1:])
    print(f"largest error of the simulator: {100 * off:.1f} %")
    return 0 if off <= TOLERANCE else 1


if __name__ == "__main__":
    sys.exit(main())
