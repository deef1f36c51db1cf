"""Histories in which seeds of this family have found a fault, written out as in
tests/fleets/found.py."""

import sys
from functools import partial
from typing import Any

from tests.fleets.releasing.running import Releasing
from tests.fleets.releasing.scenarios import FOLLOWS_CURRENT, draw_scenario
from tests.fleets.running import run_scenario
from tests.fleets.scenarios import Scenario, Step
from tests.support.virtual_fleet import Shape


def step(kind: str, **given: Any) -> Step:
    is_command = kind in ("push", "activate", "rollback", "repeat")
    return Step(kind, {"name": "app", "how": {}} | given if is_command else given)


def scenarios(
    *steps: Step, trackers: int = 1, disk_calls_s=(0.0002,), **own: Any
) -> list[Scenario]:
    """One for each speed of the disks. `own` are settings of all nodes but those that join."""
    settings = {f"node{number}": {"run": ["hook"], **own} for number in (1, 2, 3)}
    settings["node5"] = {"run": ["hook"], **FOLLOWS_CURRENT}
    settings["instance1"] = {"run": ["hook"]}
    settings["instance2"] = {"run": ["hook"], "label": ["wave=canary"]}
    shape = partial(Shape, trackers, 3, layout="releases", settings=settings)
    return [
        Scenario(seed, shape(disk_call_s=call_s), dict(enumerate(steps)))
        for seed, call_s in enumerate(disk_calls_s)
    ]


PUSH = step("push")
CANARY_DIES = {"loss": {"victims": ["instance2"], "way": "kill", "in_pause": True}}
SECOND = {"at": "tracker2"}

FOUND: dict[str, list[Scenario]] = {
    "a hook that runs again is told the version before": scenarios(
        PUSH, step("push", how={"fails_once": "node1"}), step("repeat")
    ),
    "a rollback waits for machines that answer late": scenarios(
        *(PUSH, PUSH, step("back_up"), PUSH, step("restore_backup", nodes_take_s=15)),
        step("rollback", how=SECOND),
        trackers=2,
    ),
    "a restored tracker learns from nodes that have just started": scenarios(
        *(PUSH, PUSH, step("back_up"), PUSH, PUSH),
        step("restore_backup", nodes_take_s=5, nodes_stop="after"),
        step("rollback", leaves="last"),
        disk_calls_s=(0.0002, 0.02),
    ),
    "a tracker asks machines that have moved to another": scenarios(
        *(PUSH, step("restart", machine="tracker1", for_s=6), step("rest", for_s=53)),
        *(step("push", how=SECOND), step("rest", for_s=7), step("rollback", how=SECOND)),
        trackers=2,
    ),
    "an activation waits for an announce that the rate limit holds back": scenarios(
        *(PUSH, step("push", how=SECOND | {"fails_once": "node1"}), step("repeat")),
        step("push", stages=True, how=SECOND),
        step("activate", how={"at": "tracker1"}, pick=0.0),
        trackers=2,
    ),
    "a fleet without a tracker says why a machine lacks a version": scenarios(
        *(PUSH, step("fill_disk", machine="node3"), step("push", waits=False)), trackers=0
    ),
    "a version that keep has deleted is not said to be there, and is fetched again": scenarios(
        step("push", how=SECOND | {"fails_once": "node1"}),
        *(PUSH, PUSH, PUSH, step("look", at="tracker2"), step("activate", how=SECOND, pick=0.99)),
        trackers=2,
        keep=1,
    ),
    "the active version keeps its tag when that is removed": scenarios(
        PUSH, PUSH, step("remove", name="app", pick=0.0), step("look")
    ),
    "a version that kills its only machine has failed, and so has the rollback": scenarios(
        *(step("join", machine="instance2", is_ephemeral=True), PUSH, step("push", stages=True)),
        step("activate", how=CANARY_DIES, pick=0.0, waves=["canary", "100%"], pause_s=10),
        *(step("look"), step("rollback", is_prepared=False)),
        follow=["web:*"],
    ),
    "a lost ephemeral machine fails a retry, but no other name or activation": scenarios(
        *(PUSH, step("push", name="web"), step("join", machine="instance1", is_ephemeral=True)),
        step("rest", for_s=10),  # the rate limit holds back the report of its first hooks
        step("push", how={"loss": {"victims": ["instance1"], "way": "kill"}}, fails_if_away=True),
        *(step("repeat"), step("activate", pick=0.0, fails_if_away=True)),
        step("activate", name="web", pick=0.0, fails_if_away=True),
        *(PUSH, step("rollback", fails_if_away=True)),
    ),
    "a machine that follows only the pointer gives its hook the tag": scenarios(
        PUSH, PUSH, step("join", machine="node5"), step("rollback"), PUSH, PUSH, PUSH
    ),
    "an activation does not take its build from a tracker that is cut off": scenarios(
        *(PUSH, step("lose_tracker", machine="tracker2", is_cut_off=True, since_s=1)),
        step("push", stages=True, reuses="tag", how={"at": "tracker1"}),
        step("activate", how={"at": "tracker2,tracker1"}, pick=0.0),
        trackers=2,
    ),
    "a rollback waits for a machine that returns just before its end": scenarios(
        *(PUSH, PUSH, step("hasty_reboot", slow=["node3"], take_s=7.1)),
        step("rollback", fails_if_away=True),
        disk_calls_s=(0.0002, 0.0002, 0.0002),
    ),
    "a rollback keeps the files of a last way back that has no tag": scenarios(
        *(PUSH, step("push", stages=True, reuses="tag"), step("push", is_bad=True)),
        step("rollback", leaves="last"),
    ),
    "the history keeps a rollback that was cut, if the version is activated again": [
        # The deadline must end between two requests, which takes the links of this seed.
        draw_scenario(97062).only([12, 15, 16, 17, 19, 24, 25])
    ],
    "a rollback waits for a busy machine that gossip gives up during the listing": [
        # The order of gossip's probes decides, and no short history has the right one.
        draw_scenario(93075)
    ],
}

if __name__ == "__main__":
    for name in sys.argv[1:] or FOUND:
        for scenario in FOUND[name]:
            if (outcome := run_scenario(scenario, run_class=Releasing)).promise:
                sys.exit("\n".join([*outcome.log, str(scenario), f"{name}: {outcome.violation}"]))
