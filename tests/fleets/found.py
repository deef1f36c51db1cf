"""Histories in which seeds have found a fault, or that they seldom reach. They are written out,
because the scenario of a seed changes whenever a kind of step is added."""

import random
import sys
from typing import Any

from tests.fleets.contents import Content
from tests.fleets.general import General
from tests.fleets.running import run_scenario
from tests.fleets.scenarios import Scenario, Step
from tests.support.virtual_fleet import Shape

_rng = random.Random(0)
FILE = Content("file", {"": _rng.randbytes(700_000)})
EMPTY = Content("empty", {"": b""})
SMALL = Content("small file", {"": _rng.randbytes(300)})
FOLDER = Content("folder", {path: _rng.randbytes(10_000) for path in ("a.bin", "b.bin", "c/d.bin")})
BAD = Content("bad file", {"": _rng.randbytes(300)}, is_bad=True)


def push(tag: int, content: Content, after_s: float = 0.0, overlaps: bool = False, **more: Any):
    given = {"version": f"app:{tag}", "content": content, "waits": True, "by_python": True}
    return Step("push", given | more, after_s, overlaps)


def remove(tag: int, after_s: float = 0.0) -> Step:
    return Step("remove", {"version": f"app:{tag}", "by_python": True}, after_s)


def scenarios(shape: Shape, *steps: Step, seeds: int = 1) -> list[Scenario]:
    """The seeds choose the times of hooks and of the network."""
    return [Scenario(seed, shape, dict(enumerate(steps))) for seed in range(seeds)]


def _racing(shape: Shape, first: list[Step], last: Step, *after_s: float) -> list[Scenario]:
    later = [Step(last.kind, last.arguments, one_s) for one_s in after_s]
    return [scenario for step in later for scenario in scenarios(shape, *first, step)]


_RESTART = Step("restart", {"machine": "node1", "for_s": 1.0}, overlaps=True)
_FAILING = {"machine": "node1", "for_s": 8.0, "failing": 0.2, "call_s": 0.001}
_REPAIRED_EDIT = {"machine": "node1", "name": "app", "how": "edit", "repairs": True}
_MIRRORED = {"machines": ["node1"], "changes": False}
_KEEP_ONE = {name: {"keep": 1} for name in ("node1", "node2")}

FOUND: dict[str, list[Scenario]] = {
    "a removed folder goes in one step": scenarios(Shape(), push(1, FOLDER), remove(1)),
    "a removed folder stays whole on a failing disk": scenarios(
        Shape(nodes=1),
        push(1, FOLDER),
        Step("bad_disk", _FAILING, overlaps=True),
        remove(1, 0.01),
        seeds=12,
    ),
    "keep leaves a version until the next replaces it": scenarios(
        Shape(has_hooks=True, disk_call_s=0.005, settings=_KEEP_ONE),
        *(push(1, BAD, waits=False), push(2, SMALL, 4.0)),
        seeds=2,
    ),
    "an overtaken push does not succeed": _racing(
        Shape(layout="releases", link_bytes_per_s=5e5),
        [push(1, FILE, overlaps=True)],
        push(2, SMALL),
        *(1.6, 2.0, 2.4),
    ),
    "an overtaken push learns that a node does not keep its version": _racing(
        Shape(trackers=0, layout="releases", settings=_KEEP_ONE),
        [push(1, SMALL, overlaps=True, at=["node1"])],
        push(2, EMPTY, at=["node2"]),
        *(0.0, 0.002, 0.005, 0.01),
    ),
    "a push that machines skip before its first report does not succeed": scenarios(
        Shape(trackers=0, nodes=3, far_nodes=2, has_nat=True),
        push(1, SMALL),
        *(push(2, EMPTY, overlaps=True), push(3, FILE)),
    ),
    "a machine is not done before its hook has ended": scenarios(
        Shape(has_hooks=True, disk_call_s=0.005),
        *(push(1, FOLDER, overlaps=True), push(2, SMALL, 0.5)),
        seeds=8,
    ),
    "a push of the same files survives the removal of their only name": _racing(
        Shape(), [push(1, FILE), push(2, FILE, overlaps=True)], remove(1), 0.0, 0.002, 0.005, 0.008
    ),
    "a second tracker completes a copy that its death has interrupted": scenarios(
        Shape(trackers=2, settings={"tracker2": {"rate-down": "200KB"}}),
        push(1, FILE, waits=False, at=["tracker1"]),
        Step("kill", {"machine": "tracker2", "for_s": 1.0, "disk_calls": 0}, 2.5),
    ),
    "a push of an id survives the removal of its only name": _racing(
        Shape(),
        [push(1, FILE), push(2, FILE, overlaps=True, source="id")],
        remove(1),
        *(0.002, 0.004, 0.006),
    ),
    "a push that is withdrawn before its origin has installed it does not succeed": scenarios(
        Shape(trackers=0, layout="releases"),
        Step("full_disk", {"machine": "node1", "for_s": 9.0, "free_bytes": 1_000_000}, 0.0, True),
        *(push(1, FILE, overlaps=True, stages=True), remove(1, 2.0)),
    ),
    "a failed push of an id does not keep its removed files for long": scenarios(
        Shape(trackers=0, nodes=1, disk_call_s=0.005),
        push(1, FOLDER),
        push(2, FOLDER, 4.0, overlaps=True, source="id"),
        Step("full_disk", {"machine": "node1", "for_s": 8.0, "free_bytes": 0}, 0.01, True),
        remove(1),
        seeds=3,
    ),
    "a repair does not undo the next version": _racing(
        Shape(trackers=0, nodes=2, far_nodes=1),
        [push(1, SMALL), Step("touch", _REPAIRED_EDIT, 1.0, overlaps=True)],
        push(2, FILE, waits=False),
        *(0.0, 0.02, 0.05),
    ),
    "a moved tag leaves the active release of a node that has lost its data": [
        scenario
        for active, staged in ((FOLDER, SMALL), (SMALL, FOLDER), (SMALL, EMPTY))
        for scenario in scenarios(
            Shape(layout="releases", nodes=1),
            push(1, active),
            Step("lose_data", {"machine": "node1"}, overlaps=True),
            push(1, staged, waits=False, stages=True),
        )
    ],
    "a second rm of a version leaves the other names of its files": scenarios(
        Shape(trackers=0),
        *(push(1, SMALL), push(2, SMALL), remove(1)),
        Step("remove", {"version": "app:1"}, 4.0),
    ),
    "a mirror sends no range of a chunk that has rotted": scenarios(
        Shape(nodes=1, has_mirrors=True),
        Step("mirror", _MIRRORED | {"is_range": False}),
        Step("rot", {"machine": "node1"}, 1.0),
        Step("mirror", _MIRRORED | {"is_range": True}),
        seeds=4,
    ),
    "a push does not activate its version after that was removed": _racing(
        Shape(layout="releases", link_bytes_per_s=5e5),
        [push(1, SMALL), push(2, FILE, overlaps=True, waits=False)],
        remove(2),
        *(1.75, 1.8, 1.85),
    ),
    "an origin that restarts during a push is not done before it has installed it": [
        scenario
        for calls in (29, 30, 31)
        for scenario in scenarios(
            Shape(trackers=0, nodes=1, has_hooks=True, disk_call_s=0.005),
            Step("kill", {"machine": "node1", "for_s": 2.0, "disk_calls": calls}, 1.0, True),
            push(1, SMALL, 0.1),
        )
    ],
    "a push of an id fails if no machine has its removed files": scenarios(
        Shape(), push(1, FOLDER), push(2, SMALL), remove(1), push(3, FOLDER, 1.0, source="id")
    ),
    "a removal that only a killed tracker knew reaches the other": scenarios(
        Shape(trackers=2, nodes=1),
        push(1, SMALL),
        Step("kill", {"machine": "tracker1", "for_s": 4.0, "disk_calls": 0}, 1.0, True),
        Step("remove", {"version": "app:1", "at": ["tracker2"]}, 0.1),
        Step("kill", {"machine": "tracker2", "for_s": 12.0, "disk_calls": 0}, 0.0, True),
        Step("lose_data", {"machine": "node1"}),
    ),
    "a push outlasts an outage that begins with its publication": [
        scenario
        for kind in ("pause", "kill")
        for scenario in scenarios(
            Shape(nodes=1),
            Step("outage", {"kind": kind, "machine": "tracker1", "for_s": 15.0}, overlaps=True),
            push(1, SMALL, by_python=False),
        )
    ],
    "a download ends if every copy has rotted": scenarios(
        Shape(nodes=1),
        push(1, SMALL),
        *(Step("rot", {"machine": machine}, 1.0) for machine in ("node1", "tracker1")),
        Step("get", {"version": "app:1", "machine": "laptop", "way": "key", "rate": None}),
    ),
    "a signed push goes on at an origin that has not heard of it": scenarios(
        Shape(trackers=0),
        Step("partition", {"machines": ["node2"], "one_way": False, "for_s": 4.0}, 1.0, True),
        Step("outage", {"kind": "kill", "machine": "node1", "for_s": 15.0}, 0.0, True),
        push(1, SMALL, by_python=False, at=["node1", "node2"]),
    ),
    "two stop signals at once": scenarios(Shape(disk_call_s=0.005), _RESTART, _RESTART),
}

if __name__ == "__main__":
    for name in sys.argv[1:] or FOUND:
        for scenario in FOUND[name]:
            if (outcome := run_scenario(scenario, run_class=General)).promise:
                sys.exit("\n".join([*outcome.log, str(scenario), f"{name}: {outcome.violation}"]))
