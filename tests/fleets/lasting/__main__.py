"""Seeds in which a locked fleet lives for ten years."""

import argparse
import sys
from functools import partial

from tests.arguments import derive_arguments_once
from tests.fleets.command_line import main
from tests.fleets.lasting.plans import draw_plan
from tests.fleets.lasting.running import Lasting

MINIMUMS: dict[str, int] = {}

if __name__ == "__main__":
    own = argparse.ArgumentParser(add_help=False, allow_abbrev=False)
    own.add_argument("--released", action="store_true", help="do only what released versions can")
    is_released = own.parse_known_args()[0].released
    derive_arguments_once("ls", "lock", "evict", "forget")
    code = main(
        partial(draw_plan, is_released=is_released),
        module="tests.fleets.lasting" + " --released" * is_released,
        minimums=MINIMUMS,
        run_class=Lasting,
        parents=[own],
    )
    sys.exit(code)
