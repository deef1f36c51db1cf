"""The cost of encryption: one origin to one node, and the same with the setting plain-payload.

Both are measured in turns, so that other load affects both.
"""

import filecmp
import sys
from collections.abc import Iterator
from statistics import median

from bench.harness.figures import Figure
from bench.harness.fleet import Fleet, Round
from bench.harness.processes import Processes
from bench.harness.scratch import Bench, write_noise

CASE = "secured"
MARK_RATIO = 0.8


def run(bench: Bench) -> Iterator[Figure]:
    builds = {"": sys.executable} | {f" with {python}": str(python) for python in bench.against}
    rounds: dict[tuple[str, bool], list[Round]] = {
        (build, encrypted): [] for encrypted in (False, True) for build in builds
    }
    needs_bytes = (2 + len(rounds)) * bench.size_bytes
    with bench.scratch(needs_bytes) as folder, Processes(folder) as processes:
        source = folder / "source"
        write_noise(source, bench.size_bytes)
        fleets, artifacts = {}, {}
        for number, way in enumerate(rounds):
            build, encrypted = way
            place = folder / f"fleet-{number}"
            place.mkdir()
            fleets[way] = Fleet(processes, place, plain=not encrypted, python=builds[build])
            artifacts[way] = fleets[way].push(source, "source")
        for number in range(bench.rounds):
            bench.say(f"{CASE}: round {number + 1} of {bench.rounds}")
            for way, fleet in fleets.items():
                name = f"round-{number}"
                node = fleet.node(name)
                rounds[way].append(fleet.spread(artifacts[way], f"{name}:1", [node]))
                assert filecmp.cmp(source, node.into / source.name, shallow=False)
                fleet.stop([node])
    for (build, encrypted), found_rounds in rounds.items():
        form = ("encrypted" if encrypted else "plain") + build
        plain = rounds[build, False]
        plain_gb_per_s = median(round_.deliveries[0].gb_per_s for round_ in plain)
        yield Figure(
            case=CASE,
            what=f"one to one, {form}, to written",
            unit="GB/s",
            samples=tuple(round_.deliveries[0].gb_per_s for round_ in found_rounds),
            mark=MARK_RATIO * plain_gb_per_s if encrypted else None,
            at_least=True,
            floor=plain_gb_per_s if encrypted else None,
        )
        yield Figure(
            case=CASE,
            what=f"one to one, {form}, with fsync, both ends",
            unit="CPU s/GiB",
            samples=tuple(round_.cpu_s_per_gib for round_ in found_rounds),
            floor=median(round_.cpu_s_per_gib for round_ in plain) if encrypted else None,
        )
