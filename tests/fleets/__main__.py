"""Runs seeds of whole fleets on a virtual clock. The exit code is 1 if one breaks a promise."""

import argparse
import os
import sys
from concurrent.futures import ProcessPoolExecutor
from functools import partial


def _seeds(text: str) -> list[int]:
    ranges = [[int(number) for number in part.split("-")] for part in text.split(",")]
    return [seed for ends in ranges for seed in range(ends[0], ends[-1] + 1)]


def _try_seed(given: argparse.Namespace, seed: int):
    from tests.fleets.plans import draw_plan
    from tests.fleets.running import Run, describe, run_plan, shortest
    from tests.fleets.week import live_a_week, week_plan

    plan, story = draw_plan(seed), Run.follow_plan
    if given.week:
        plan = week_plan(seed)
        story = partial(live_a_week, is_suspended_at_night=given.week == "suspended")
    if given.steps is not None:
        plan = plan.only([int(number) for number in given.steps.split(",") if number])
    outcome = run_plan(plan, story)
    lines = outcome.log if given.log else []
    if outcome.promise:
        if given.steps is None and not given.whole and not given.week:
            plan, outcome = shortest(plan, outcome)
        lines.append(describe(plan, outcome, given.week))
    if given.digests:
        lines.append(f"seed {seed}: digest {outcome.digest:08x} after {outcome.virtual_s:.6f} s")
    outcome.log = lines
    return outcome


def main() -> int:
    parser = argparse.ArgumentParser("python -m tests.fleets", description=__doc__)
    parser.add_argument("--seeds", type=_seeds, required=True, help="such as 7, or 1-200,512")
    parser.add_argument("--steps", help="take only these steps of the seed, such as 0,3,4")
    parser.add_argument("--whole", action="store_true", help="do not look for a shorter history")
    parser.add_argument("--log", action="store_true", help="print what all processes print")
    parser.add_argument("--digests", action="store_true", help="print a digest of each run")
    parser.add_argument(
        "--week",
        choices=("awake", "suspended"),
        help="run a week in place of the seed's history; says how the fleet spends the nights",
    )
    parser.add_argument("--jobs", type=int, default=1, help="seeds that run at the same time")
    given = parser.parse_args()
    failed, virtual_s, processor_s = 0, 0.0, 0.0
    with ProcessPoolExecutor(given.jobs) as pool:
        for outcome in pool.map(partial(_try_seed, given), given.seeds):
            print(*(f"{line}\n" for line in outcome.log), sep="", end="", flush=True)
            failed += bool(outcome.promise)
            virtual_s += outcome.virtual_s
            processor_s += outcome.processor_s
    print(
        f"{failed} of {len(given.seeds)} seeds break a promise;",
        f"{virtual_s:.0f} virtual seconds took {processor_s:.0f} s of processor time",
    )
    return int(failed > 0)


if __name__ == "__main__":
    if os.environ.get("PYTHONHASHSEED") != "0":  # the order of sets depends on it
        os.execve(sys.executable, sys.orig_argv, os.environ | {"PYTHONHASHSEED": "0"})
    sys.exit(main())
