"""With two trackers and no database, `activate` and `status` cause no more requests in a fleet of
2,000 played nodes than in one of 20."""

import resource
import time
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple
from unittest import mock

import aiohttp
import pytest
from yarl import URL

from strew_experiments.demo.measure import cpu_s
from tests.end_to_end.access.enrolling import shared_key
from tests.end_to_end.trackers.played_nodes import PlayedNodes
from tests.support.machines import Fleet, Machine
from tests.support.processes import PATIENCE_S, until
from tests.support.promises import Measured
from tests.support.trees import make_file

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1800)]

FEW, MANY = 20, 2000

POLLS_PER_S, SHARES_PER_S = 1, 40
"""A command that waits repeats its request, and trackers tell each other what has changed, each up
to 20 times a second. These requests grow with the time that a command takes."""

GOSSIP = {"/api/v1/gossip", "/healthz"}
"""The requests of an exchange, which a tracker begins by its timer."""


class Cost(NamedTuple):
    """The requests while a command ran, and the processor time of both trackers."""

    of_command: Counter[str]
    to_machines: Counter[str]
    between_trackers: int
    seconds: float
    cpu_s: float

    def __str__(self) -> str:
        return (
            f"{self.of_command.total()} by the command, {self.to_machines.total()} to machines, "
            f"{self.between_trackers} between trackers; "
            f"{self.cpu_s:.2f} CPU s in {self.seconds:.1f} s"
        )


@pytest.fixture(autouse=True)
def many_descriptors() -> Iterator[None]:
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if hard < 6 * MANY:
        pytest.skip(f"the played nodes need {6 * MANY} file descriptors")
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    yield
    resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


def cost_of(fleet: Fleet, played: PlayedNodes, *words: str) -> tuple[dict[str, Any], Cost]:
    """Run a command that must succeed. Return its result and its cost."""
    trackers = fleet.machines.values()
    pids = [tracker.running.process.pid for tracker in trackers]

    def not_from_nodes() -> int:
        answered = sum(tracker.api.metric("strew_tracker_requests_total") for tracker in trackers)
        return int(answered) - played.sent.total()

    began_s, answered = time.monotonic(), played.between_requests(not_from_nodes)
    received, used_s = played.received.copy(), cpu_s(pids)
    send = aiohttp.ClientSession._request
    with mock.patch.object(
        aiohttp.ClientSession, "_request", autospec=True, side_effect=send
    ) as spy:
        done = fleet.call(*words)
    received, used_s = played.received - received, cpu_s(pids) - used_s
    logs = "\n".join(tracker.running.errors[-3000:] for tracker in trackers)
    assert done.code == 0, f"{done.err}{str(done.final)[:1000]}\n{received}\n{logs}"
    own = Counter(f"{call.args[1]} {URL(call.args[2]).path}" for call in spy.call_args_list)
    # each tracker has also answered one request for its metrics
    others = played.between_requests(not_from_nodes) - answered - own.total() - len(trackers)
    return done.final, Cost(own, received, others, time.monotonic() - began_s, used_s)


def costs_with(nodes: int, folder: Path) -> dict[str, Cost]:
    """Release a version at each tracker, and ask for the status there."""
    folder.mkdir()
    costs: dict[str, Cost] = {}
    with Fleet(folder, empty=True) as fleet:
        one = fleet.tracker("one")
        made = fleet.result(
            "token", "new", "--role=join", "--tracker", f"--data={one.data}", f"--at={one.at}"
        )
        two = fleet.tracker("two", f"--join={one.at}", f"--join-token={made['token']}")
        for tag in (1, 2):
            file = make_file(folder / "input/app", 1000, tag)
            pushed = fleet.result("push", str(file), f"app:{tag}", "--stage", f"--at={one.at}")
            two.done(pushed["artifact"], within_s=PATIENCE_S)
        played = PlayedNodes(fleet.key, shared_key(one), [one.port, two.port])

        def run(tracker: Machine, *words: str) -> dict[str, Any]:
            result, cost = cost_of(fleet, played, *words, f"--at={tracker.at}")
            costs[f"{' '.join(words[:2])} at {tracker.name}"] = cost
            print(f"{nodes} nodes:", *words, cost)
            return result

        with played.playing(nodes):
            until(lambda: all(t.node()["gossip"]["living"] > nodes for t in (one, two)), "gossip")
            for tag, tracker in enumerate((one, two), 1):
                version = f"app:{tag}"
                activated = run(tracker, "activate", version, "--waves=10%,100%")
                assert activated["waves"][-1]["active"] == nodes
                assert {node.deployment.releases[0].tag for node in played.nodes} == {str(tag)}
                assert run(tracker, "status")["releases"][0]["waves"][-1]["done"] == nodes
                assert run(tracker, "status", version)["following_done"] == nodes
    return costs


def test_the_requests_do_not_depend_on_the_number_of_nodes(
    tmp_path: Path, measured: Measured
) -> None:
    few, many = (costs_with(nodes, tmp_path / str(nodes)) for nodes in (FEW, MANY))
    for command in few:
        measured(f"requests of {command}, {FEW} nodes", "no machine asked", str(few[command]))
        measured(f"requests of {command}, {MANY} nodes", "no more", str(many[command]))
    for command, cost in many.items():
        small, seconds = few[command], cost.seconds + 1
        assert (small.to_machines + cost.to_machines).keys() <= GOSSIP, command
        assert cost.to_machines.total() <= len(GOSSIP) * (seconds + 1), command
        polls = POLLS_PER_S * seconds if command.startswith("activate") else 0
        assert cost.of_command.total() <= small.of_command.total() + polls, command
        assert cost.between_trackers <= small.between_trackers + SHARES_PER_S * seconds, command
