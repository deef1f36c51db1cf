"""One push to many nodes over slow links, with the whole product on the virtual clock.

    python -m tests.fleets.crowds --nodes 8 24 50 --mbit 0.5 2 --seconds 35

It prints a line for each combination. Unlike the seeds' checkers it looks into the processes, to
count what they decide.

The virtual network has no congestion control and no packet headers, and sends segments of 64 KiB.
So confirm a result with `strew lab`.
"""

import argparse
import itertools
import random
import resource
import threading
import time
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from strew.node import Node
from strew.protocol.messages import Action, Send
from tests.fleets.command_line import restart_with_variables
from tests.fleets.contents import Content
from tests.fleets.running import Run, run_scenario
from tests.fleets.scenarios import Scenario
from tests.support.virtual_fleet import Shape

SETTLES_S = 15.0
"""The time from the start of the last node to the push, in which the nodes link."""


@dataclass(frozen=True)
class Crowd:
    nodes: int
    mbit: float
    size_bytes: int
    stall_s: float = 0.0
    """The mean time for which busy nodes wait for a processor (`Faults.busy`)."""
    seed: int = 1

    @property
    def bytes_per_s(self) -> float:
        return self.mbit * 1e6 / 8


@dataclass(frozen=True)
class Figures:
    last: float
    """The time of the last machine over F/B."""
    chunks: int
    duplicates: float
    """The share of the received bytes that came twice."""
    origin_copies: float
    """All that the origin sent on TCP, over the size of the file."""
    plans: int
    bans: int
    dials: float
    """For each node."""
    messages: dict[str, float]
    """By kind, for each node and chunk."""

    def __str__(self) -> str:
        kinds = Counter(self.messages).most_common(6)
        return (
            f"{self.chunks} chunks, last {self.last:.2f}, duplicates {self.duplicates:.1%}, "
            f"origin {self.origin_copies:.2f}, {self.plans} plans, {self.bans} bans, "
            f"{self.dials:.1f} dials, {sum(self.messages.values()):.2f} messages "
            f"({', '.join(f'{kind} {count:.2f}' for kind, count in kinds)})"
        )


class CrowdRun(Run):
    FOLDER = "strew-crowd"


def _push(crowd: Crowd, run: Run) -> None:
    fleet = run.fleet
    origin, nodes = fleet.hosts["tracker1"].machine, set()
    actions, messages, sent_bytes = Counter(), Counter(), Counter()

    def counting(method: Callable[..., list[Action]]) -> Callable[..., list[Action]]:
        def counted(node: Node, *arguments: object) -> list[Action]:
            nodes.add(node)
            for action in (decided := method(node, *arguments)):
                actions[type(action).__name__] += 1
                if type(action) is Send:
                    messages[type(action.message).__name__] += 1
            return decided

        return counted

    time.sleep(SETTLES_S)
    Node.handle, Node.decide = counting(Node.handle), counting(Node.decide)
    fleet.on_sent.append(lambda sender, _, length: sent_bytes.update({sender.machine: length}))
    content = Content("random bytes", {"": random.Random(crowd.seed).randbytes(crowd.size_bytes)})
    content.write(source := origin.folder / "app")
    run.installed.expect("app", content)
    if crowd.stall_s:
        busy = partial(run.faults.busy, fleet.shape.node_names, crowd.stall_s, for_s=1e6)
        threading.Thread(target=busy).start()
    push = fleet.command("push", {}, ["push", str(source), "app:1", "--wait"], machine="tracker1")
    if push.code or push.last["nodes_done"] != crowd.nodes:
        fleet.violated("arrival", f"the push ended with {push.last}")
        return
    swarms = [part.swarm.snapshot() for node in nodes for part in node.participations.values()]
    chunks = swarms[0]["chunk_count"]
    run.findings = Figures(
        last=push.last["seconds_last"] * crowd.bytes_per_s / crowd.size_bytes,
        chunks=chunks,
        duplicates=sum(each["duplicate_bytes"] for each in swarms) / crowd.nodes / crowd.size_bytes,
        origin_copies=sent_bytes[origin] / crowd.size_bytes,
        plans=max(each["plan_version"] for each in swarms),
        bans=actions["Banned"],
        dials=actions["Dial"] / crowd.nodes,
        messages={kind: count / crowd.nodes / chunks for kind, count in messages.items()},
    )


def measure(crowd: Crowd) -> Figures:
    """Start the fleet, and push a file of random bytes on the tracker's machine."""
    descriptors_max = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (descriptors_max, descriptors_max))
    scenario = Scenario(
        crowd.seed, Shape(nodes=crowd.nodes, link_bytes_per_s=crowd.bytes_per_s), {}
    )
    outcome = run_scenario(scenario, partial(_push, crowd), CrowdRun)
    assert outcome.findings, outcome.violation
    return outcome.findings


def main() -> None:
    restart_with_variables()
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--nodes", type=int, nargs="+", default=[24])
    parser.add_argument("--mbit", type=float, nargs="+", default=[2.0], help="rate of each link")
    parser.add_argument("--seconds", type=float, nargs="+", default=[33.5], help="F/B of the file")
    parser.add_argument("--stall", type=float, default=0.0, help="seconds without a processor")
    parser.add_argument("--seed", type=int, default=1)
    given = parser.parse_args()
    for nodes, mbit, seconds in itertools.product(given.nodes, given.mbit, given.seconds):
        crowd = Crowd(nodes, mbit, int(seconds * mbit * 1e6 / 8), given.stall, given.seed)
        print(f"{nodes} nodes, {mbit:g} Mbit/s, {seconds:g} s: {measure(crowd)}", flush=True)


if __name__ == "__main__":
    main()
