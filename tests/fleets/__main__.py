"""Seeds with all kinds of operations and faults, or a week of one fleet."""

import argparse
import sys
from functools import partial

from tests.fleets.command_line import main
from tests.fleets.plans import draw_plan
from tests.fleets.week import live_a_week, week_plan

MINIMUMS = {
    "a command outlasts an outage": 3,
    "a download by include has the right files": 2,
    "a download by ticket has the right files": 10,
    "a download by token has the right files": 5,
    "a failure follows from a fault": 15,
    "a file of a user stays": 3,
    "a further version arrives": 140,
    "a hook has succeeded as a command has reported": 20,
    "a line shows no crash": 4000,
    "a machine has what a command has reported": 150,
    "a mirror gives a recent version": 5,
    "a revoked token stays revoked": 3,
    "a version appears or goes in one step": 700,
    "activate succeeded": 5,
    "an evicted machine is refused": 3,
    "files in use stay": 10,
    "get succeeded": 40,
    "machines converge": 80,
    "no loop spins": 3000,
    "push succeeded": 250,
    "rate-down holds": 500,
    "rate-up holds": 200,
    "rollback target judged": 8,
    "site-rate holds": 100,
    "staging activates nothing": 30,
    "wait_for gives the right files": 8,
}
"""For the seeds of `make test-seeds`."""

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
        sys.exit(main(week_plan, module=module, minimums={}, story=story, parents=[weeks]))
    sys.exit(main(draw_plan, module="tests.fleets", minimums=MINIMUMS, parents=[weeks]))
