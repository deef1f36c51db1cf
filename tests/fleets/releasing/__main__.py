"""Seeds with long histories of releases, which a model of the manual judges.

Every six seeds share all traits of scenarios.py. The fixed seeds meet each trait often, but few
combinations of two, so run some hundred further seeds after a change of the rules.
"""

import argparse
import sys

from tests.fleets.command_line import main
from tests.fleets.releasing.running import Collecting, Releasing
from tests.fleets.releasing.scenarios import draw_scenario
from tests.support.arguments import derive_arguments_once

MINIMUMS = {
    "target of rollback": 200,
    "target of activate": 80,
    "history": 300,
    "kept versions": 300,
    "order of waves": 5,
    "variables of a hook": 800,
    "pushes of a rebuilt tag": 10,
    "pushes of equal files": 8,
    "refusal of an aborted version": 5,
    "refusal of a tracker that is cut off": 3,
    "ephemeral machines lost in a rollout": 5,
    "commands with a frozen machine": 12,
    "view-trackers": 150,
    "view-missing": 4,
    "view-away": 100,
    "view-flat": 20,
    "view-paused": 1,
    "view-replaced": 10,
    "view-rows": 300,
}

if __name__ == "__main__":
    own = argparse.ArgumentParser(add_help=False, allow_abbrev=False)
    own.add_argument("--collect", action="store_true", help="report a violation of each kind")
    given = own.parse_known_args()[0]
    flags = [f"--{flag}" for flag, is_given in vars(given).items() if is_given]
    derive_arguments_once("activate", "show", "forget")
    code = main(
        draw_scenario,
        module=" ".join(["tests.fleets.releasing", *flags]),
        minimums=MINIMUMS,
        run_class=Collecting if given.collect else Releasing,
        parents=[own],
    )
    sys.exit(code)
