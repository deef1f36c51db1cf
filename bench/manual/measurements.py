"""The commands whose figures the manual shows, in the order in which they run."""

import shlex
import sysconfig
from collections.abc import Mapping
from statistics import median
from typing import NamedTuple

from bench.cases import in_fleet
from bench.manual.running import ROOT, FiguresError, Samples

ROUNDS = 3

CONTENDERS = ("strew", "libtorrent", "chain")

Results = Mapping[str, Samples]
"""By the name of the measurement."""


class Measurement(NamedTuple):
    """A module with its arguments. The word ENVIRONMENT stands for the installed packages, and
    COSTS for the simulator's flags with the processor time of the measurement `in-fleet`."""

    command: str
    trial: str
    """Flags of the command, with the values that they have in a trial."""

    def text(self, results: Results) -> str:
        """Return the command with its COSTS. Raises FiguresError if these are not measured."""
        if "COSTS" not in self.command:
            return self.command
        if "in-fleet" not in results:
            raise FiguresError("the measurement in-fleet must succeed first")
        chunk_ms = median(results["in-fleet"][in_fleet.MAIN_THREAD].values)
        gib_s = median(results["in-fleet"][in_fleet.OTHER_THREADS].values)
        return self.command.replace("COSTS", f"--cpu-chunk {chunk_ms:.3f}ms --cpu-gib {gib_s:.2f}s")

    def words(self, results: Results, *, is_trial: bool) -> list[str]:
        """Return the arguments of `python -m`."""
        content = str(ROOT / "docs") if is_trial else sysconfig.get_path("purelib")
        words = shlex.split(self.text(results).replace("ENVIRONMENT", shlex.quote(content)))
        smaller = self.trial.split() if is_trial else []
        for flag, value in zip(smaller[::2], smaller[1::2], strict=True):
            words[words.index(flag) + 1] = value
        return words


def _lab(
    flags: str, *, nodes: int = 8, size: str = "128M", rounds: int = ROUNDS, trial_nodes: int = 2
) -> Measurement:
    return Measurement(
        f"strew lab --nodes {nodes} --size {size} {flags} --repeat {rounds}",
        f"--nodes {trial_nodes} --size 1M --repeat 1",
    )


def _fleet(nodes: int, size: str, rate: str, rounds: int = ROUNDS) -> Measurement:
    flags = f"--rate {rate} --contender {','.join(CONTENDERS)}"
    command, trial = _lab(flags, nodes=nodes, size=size, rounds=rounds)
    return Measurement(command, f"{trial} --rate 50Mbit")


def _simulation(flags: str) -> Measurement:
    return Measurement(f"strew sim {flags}", "--nodes 4 --size 8M")


GROWTH = {f"growth-{nodes}": _fleet(nodes, "12M", "1Mbit", rounds=1) for nodes in (8, 56, 112, 200)}
"""The fleets of the plot. Their links are slow, so that two cores can run 200 machines."""

ZONES = {
    f"zones-{rtt}": f"--rate 20Mbit --sites 3 --site-rate 200Mbit --site-rtt {rtt}"
    for rtt in ("1ms", "30ms")
}
"""The flags for three zones whose links are faster than their machines, by the round trip between
them. The laboratory and the simulator get the same flags."""

_LARGE = "--size 5GB --rate 5Gbit COSTS --cpu-cores 4"

MEASUREMENTS = {
    # a round of this case has three samples
    "startup": Measurement("bench startup --rounds 1", ""),
    "in-fleet": Measurement(f"bench in_fleet --size 1G --rounds {ROUNDS}", "--size 64M --rounds 1"),
    "ceiling": Measurement(f"bench ceiling --size 1G --rounds {ROUNDS}", "--size 64M --rounds 1"),
    "packing": Measurement(
        "bench.networks.packing ENVIRONMENT --change --rsync --nodes 4 --rate 50Mbit "
        f"--rounds {ROUNDS}",
        "--nodes 1 --rounds 1",
    ),
    "small-copy": _lab("--unshaped --contender cp,rsync", size="8M"),
    "copy": _lab("--rate 50Mbit --contender cp,rsync", size="32M"),
    "large-copy": _lab("--rate 20Mbit --contender cp", nodes=16, size="96M"),
    "updating": Measurement(
        "bench.networks.updating --files 50000 --rounds 9", "--files 200 --rounds 1"
    ),
    "large-push": Measurement(
        f"bench.networks.large_push --size 5G --rate 5Gbit --memory 1G --rounds {ROUNDS}",
        "--size 16M --rounds 1",
    ),
    "push": _lab("--rate 50Mbit --way push-outside"),
    "model": _lab("--rate 50Mbit --way push-hf"),
    "url": _lab("--rate 50Mbit --way mirror-url"),
    "image": _lab("--rate 50Mbit --way mirror-oci"),
    "sites": _lab(
        "--sites 3 --site-rate 20Mbit --site-rtt 60ms --way push-node",
        nodes=9,
        size="48M",
        trial_nodes=3,
    ),
    **{name: _lab(flags, nodes=9, size="32M", trial_nodes=3) for name, flags in ZONES.items()},
    "fleet-8": _fleet(8, "64M", "134Mbit"),
    "fleet-2": _fleet(2, "100M", "1Gbit"),
    "fleet-20": _fleet(20, "7M", "1.5Mbit"),
    "fleet-56": _fleet(56, "20M", "4Mbit"),
    **GROWTH,
    # These come last, because their clock is virtual and so other work does not disturb them.
    "simulated-200": _simulation("--nodes 200 --size 12M --rate 1Mbit"),
    **{
        f"simulated-{name}": _simulation(f"--nodes 9 --size 32M {flags}")
        for name, flags in ZONES.items()
    },
    "simulated-1000": _simulation(f"--nodes 1000 {_LARGE}"),
    "simulated-1000-zones": _simulation(
        f"--nodes 1000 {_LARGE} --sites 3 --site-rate 50Gbit --site-rtt 1ms"
    ),
    "simulated-10000": _simulation(f"--nodes 10000 {_LARGE}"),
}
