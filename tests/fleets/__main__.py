"""Seeds with all kinds of operations and faults, or a week of one fleet."""

import argparse
import sys
from functools import partial

from tests.fleets.command_line import main
from tests.fleets.plans import draw_plan
from tests.fleets.week import live_a_week, week_plan

MINIMUMS: dict[str, int] = {}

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
