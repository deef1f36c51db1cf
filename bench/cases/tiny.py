"""Latency: a 1-byte artifact, from its publication until all idle nodes have it."""

import time
from collections.abc import Iterator

from bench.harness.figures import Figure
from bench.harness.fleet import Fleet
from bench.harness.processes import Processes
from bench.harness.scratch import Bench

CASE = "tiny"
NODES = 4
SAMPLES = 7
PAUSE_S = 1.0
"""Between two samples, so that nodes are idle and within the rate limit of announces."""


def run(bench: Bench) -> Iterator[Figure]:
    first_ms, last_ms = [], []
    with bench.scratch(0) as folder, Processes(folder) as processes:
        fleet = Fleet(processes, folder)
        nodes = [fleet.node("tiny") for _ in range(NODES)]
        for number in range(SAMPLES):
            bench.say(f"{CASE}: {number + 1} of {SAMPLES}")
            path = folder / f"tiny-{number}"
            path.write_bytes(bytes([number]))
            artifact = fleet.push(path, "source")
            time.sleep(PAUSE_S)
            published_s = fleet.publish(artifact, f"tiny:{number}")
            took_ms = [
                1000 * (node.delivered(published_s).placed_s - published_s) for node in nodes
            ]
            first_ms.append(min(took_ms))
            last_ms.append(max(took_ms))
    yield Figure(
        case=CASE,
        what=f"published to in place on the first of {NODES}",
        unit="ms",
        samples=tuple(first_ms),
    )
    yield Figure(
        case=CASE,
        what=f"published to in place on all {NODES}",
        unit="ms",
        samples=tuple(last_ms),
        mark=100,
        note="counted from before the tracker is asked to publish; file times tick every 4 ms",
    )
