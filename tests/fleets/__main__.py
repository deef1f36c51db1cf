"""Seeds with all kinds of operations and faults, or a week of one fleet.

    python -m tests.fleets --seeds 1-50 --jobs 2
    python -m tests.fleets --seeds 34 --steps=0,6,7 --log
    python -m tests.fleets --seeds 0 --week suspended

A seed replays exactly with the same source and the same Python. The checkers judge by the manual,
and see what a user could: disks, sockets, and what commands print. Only the check that no verified
chunk is received again looks into a process. A fault excuses a failed command only by a row of
checkers/causes.py. Each checker counts what it has compared with `fleet.judged(promise)`, and the
fixed seeds of `make test-all` fail below MINIMUMS.

    to add                       change
    an operation or a fault      a function in operations.py or faults.py, and one of the same name
                                 in scenarios.py that draws its arguments
    a step of only some seeds    a function in pods.py or interruptions.py, and its arguments in
                                 traits.py
    a promise                    a module in checkers/, which excuses only the manual's limits
    a way or rule of downloads   the table in download_methods.py
    a fault that a seed found    its history in the found.py of its family
"""

import argparse
import sys
from functools import partial

from tests.fleets.command_line import main
from tests.fleets.general import General
from tests.fleets.traits import draw_scenario_with_traits
from tests.fleets.week import live_a_week, week_scenario

MINIMUMS = {
    "a chunk arrives during the reading": 180,
    "a chunk is borrowed": 130,
    "a chunk is received once": 4000,
    "a command outlasts an outage": 24,
    "a download by include has the right files": 10,
    "a download by ticket has the right files": 34,
    "a download by token has the right files": 10,
    "a failure follows from a fault": 33,
    "a file of a user stays": 6,
    "a further version arrives": 100,
    "a hook has succeeded as a command has reported": 240,
    "a kept version stays on a full disk": 1,
    "a line shows no crash": 12000,
    "a machine has what a command has reported": 510,
    "a mirror gives a recent version": 36,
    "a mount after a change has the right files": 12,
    "a node beyond its keep-free has only what is held": 180,
    "a node beyond its store-limit has only what is held": 36,
    "a pod gets the files of its version": 54,
    "a pod keeps the files of its version": 2600,
    "a pod starts on a disk that is nearly full": 13,
    "a revoked token stays revoked": 2,
    "a slow link gets versions": 4,
    "a source is read once across an outage": 4,
    "a version appears or goes in one step": 1900,
    "activate succeeded": 25,
    "an evicted machine is refused": 7,
    "equal files of mounted versions take their room once": 4,
    "files in use stay": 27,
    "get succeeded": 94,
    "keep spares what pods use": 10,
    "machines converge": 78,
    "no loop spins": 11000,
    "push succeeded": 360,
    "rate-down holds": 2800,
    "rate-up holds": 2800,
    "rollback target judged": 12,
    "site-rate holds": 540,
    "staging activates nothing": 200,
    "status counts a pod": 29,
    "status counts no pod that is gone": 18,
    "the kubelet abandons a call": 30,
    "wait_for gives the right files": 21,
}
"""About two thirds of what the fixed seeds of `make test-all` judge."""

if __name__ == "__main__":
    weeks = argparse.ArgumentParser(add_help=False, allow_abbrev=False)
    weeks.add_argument(
        "--week",
        choices=("awake", "suspended"),
        help="run a week in place of the seed's history; says how the fleet spends the nights",
    )
    if week := weeks.parse_known_args()[0].week:
        story = partial(live_a_week, is_suspended_at_night=week == "suspended")
        module = f"tests.fleets --week {week}"
        sys.exit(main(week_scenario, module=module, minimums={}, story=story, parents=[weeks]))
    draw, module = draw_scenario_with_traits, "tests.fleets"
    sys.exit(main(draw, module=module, minimums=MINIMUMS, run_class=General, parents=[weeks]))
