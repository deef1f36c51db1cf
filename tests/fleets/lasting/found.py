"""Histories in which seeds of this family have found a fault, written out as in
tests/fleets/found.py."""

import sys
from typing import Any

from tests.fleets.lasting.running import Lasting
from tests.fleets.lasting.scenarios import YEAR_S, Founding
from tests.fleets.running import run_scenario
from tests.fleets.scenarios import Scenario, Step


def step(kind: str, **given: Any) -> Step:
    return Step(kind, given)


def scenarios(*steps: Step, trackers: int = 1, **how: Any) -> list[Scenario]:
    """A fleet with one node."""
    return [Scenario(0, Founding(trackers, 1, **how), dict(enumerate(steps)))]


FIRST = "tracker1"

FOUND: dict[str, list[Scenario]] = {
    "rm works on a full disk": scenarios(step("full_disk", machine=FIRST, days=0, restarts=False)),
    "a token that is made while the clock is ahead deletes no other": scenarios(
        step("join", wrong=[FIRST], by_s=3 * YEAR_S, revokes=False)
    ),
    "a push goes on after a stopping tracker has refused or ended its upload": scenarios(
        *(step("restart_in_push", after_s=0.1 + 0.03 * late, for_s=0.5) for late in range(10)),
        disk_call_s=0.02,
    ),
    "a revocation reaches the nodes just after the tracker of a fleet with a key has restarted": [
        Scenario(
            800034,
            Founding(1, 2, joins_by_key=("node1", "node2"), wrong_by_s=7200),
            {
                0: step("back_up", machine=FIRST),
                1: step("revoke", at=FIRST),
                2: step("restore", machine=FIRST),
            },
        )
    ],
}

if __name__ == "__main__":
    for name in sys.argv[1:] or FOUND:
        for scenario in FOUND[name]:
            if (outcome := run_scenario(scenario, run_class=Lasting)).promise:
                sys.exit("\n".join([*outcome.log, str(scenario), f"{name}: {outcome.violation}"]))
