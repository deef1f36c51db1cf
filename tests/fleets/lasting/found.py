"""Histories in which seeds of this family have found a fault, written out as in
tests/fleets/found.py."""

import sys
from typing import Any

from tests.fleets.lasting.plans import YEAR_S, Founding
from tests.fleets.lasting.running import Lasting
from tests.fleets.plans import Plan, Step
from tests.fleets.running import run_plan


def step(kind: str, **given: Any) -> Step:
    return Step(kind, given)


def plans(*steps: Step, trackers: int = 1, **how: Any) -> list[Plan]:
    """A locked fleet with one node."""
    return [Plan(0, Founding(trackers, 1, **how), dict(enumerate((step("lock"), *steps))))]


FIRST = "tracker1"

FOUND: dict[str, list[Plan]] = {
    "rm works on a full disk": plans(step("full_disk", machine=FIRST, days=0, restarts=False)),
    "a token that is made while the clock is ahead deletes no other": plans(
        step("join", wrong=[FIRST], by_s=3 * YEAR_S, revokes=False)
    ),
    "a push goes on after a stopping tracker has refused or ended its upload": plans(
        *(step("restart_in_push", after_s=0.1 + 0.03 * late, for_s=0.5) for late in range(10)),
        disk_call_s=0.02,
    ),
}

if __name__ == "__main__":
    for name in sys.argv[1:] or FOUND:
        for plan in FOUND[name]:
            if (outcome := run_plan(plan, run_class=Lasting)).promise:
                sys.exit("\n".join([*outcome.log, str(plan), f"{name}: {outcome.violation}"]))
