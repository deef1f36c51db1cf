"""The command line of a family of seeds."""

import argparse
import os
import sys
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ProcessPoolExecutor
from functools import partial

from tests.fleets.running import Outcome, Run, Story, describe, run_scenario, shortest
from tests.fleets.scenarios import Scenario

_ABOUT = "Runs seeds of whole fleets on a virtual clock. Exit code 1: one breaks a promise."

_MALLOC = (
    "hugetlb=1",
    "mmap_threshold=0x2000000",
    "trim_threshold=0x40000000",
    "top_pad=0x1000000",
)

VARIABLES = {
    "PYTHONHASHSEED": "0",
    "GLIBC_TUNABLES": ":".join(f"glibc.malloc.{setting}" for setting in _MALLOC),
}
"""Those of an interpreter that runs seeds. The order of sets depends on the first. With the second,
malloc takes huge pages and keeps what is freed, which saves page faults."""


def restart_with_variables() -> None:
    if os.environ.get("PYTHONHASHSEED") != "0":
        os.execve(sys.executable, sys.orig_argv, os.environ | VARIABLES)


def _seeds(text: str) -> list[int]:
    ranges = [[int(number) for number in part.split("-")] for part in text.split(",")]
    return [seed for ends in ranges for seed in range(ends[0], ends[-1] + 1)]


def _parse(module: str, parents: Sequence[argparse.ArgumentParser]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(f"python -m {module}", description=_ABOUT, parents=parents)
    parser.add_argument("--seeds", type=_seeds, required=True, help="such as 7, or 1-200,512")
    parser.add_argument("--steps", help="take only these steps of the seed, such as 0,3,4")
    parser.add_argument("--whole", action="store_true", help="do not look for a shorter history")
    parser.add_argument("--log", action="store_true", help="print what all processes print")
    parser.add_argument("--digests", action="store_true", help="print a digest of each run")
    parser.add_argument(
        "--minimums",
        action="store_true",
        help="fail if a promise was judged less often than the fixed seeds must judge it",
    )
    parser.add_argument("--jobs", type=int, default=1, help="seeds that run at the same time")
    return parser.parse_args()


def _try_seed(
    given: argparse.Namespace,
    draw: Callable[[int], Scenario],
    story: Story | None,
    run_class: type[Run],
    module: str,
    seed: int,
) -> Outcome:
    scenario = draw(seed)
    if given.steps is not None:
        scenario = scenario.only([int(number) for number in given.steps.split(",") if number])
    whole = outcome = run_scenario(scenario, story, run_class)
    lines = outcome.log if given.log else []
    if outcome.promise:
        if given.steps is None and not given.whole:
            scenario, outcome = shortest(scenario, outcome, story, run_class)
        lines.append(describe(scenario, outcome, module))
    if given.digests:
        lines.append(f"seed {seed}: digest {outcome.digest:08x} after {outcome.virtual_s:.6f} s")
    whole.log = lines
    return whole


def hardly_judged(judgements: Counter[str], minimums: Mapping[str, int]) -> list[str]:
    return [promise for promise, least in minimums.items() if judgements[promise] < least]


def _table(judgements: Counter[str], minimums: Mapping[str, int]) -> str:
    rows = [
        f"{judgements[promise]:9} {minimums.get(promise, ''):>8}  {promise}"
        for promise in sorted({*judgements, *minimums})
    ]
    return "\n".join([f"{'count':>9} {'minimum':>8}  judgement", *rows])


def main(
    draw: Callable[[int], Scenario],
    *,
    module: str,
    minimums: Mapping[str, int],
    run_class: type[Run] = Run,
    story: Story | None = None,
    parents: Sequence[argparse.ArgumentParser] = (),
) -> int:
    """Run the seeds that the arguments name, and return the exit code.

    `module` is what follows `python -m` in the command that repeats a failure. `minimums` says how
    often the fixed seeds must judge each promise (`JudgedFleet.judged`). `draw`, `run_class` and
    `story` are sent to other processes, so they must be defined in a module.
    """
    restart_with_variables()
    given = _parse(module, parents)
    failed, virtual_s, processor_s, judgements = 0, 0.0, 0.0, Counter[str]()
    try_seed = partial(_try_seed, given, draw, story, run_class, module)
    with ProcessPoolExecutor(given.jobs) as pool:
        for outcome in pool.map(try_seed, given.seeds):
            print(*(f"{line}\n" for line in outcome.log), sep="", end="", flush=True)
            failed += bool(outcome.promise)
            virtual_s += outcome.virtual_s
            processor_s += outcome.processor_s
            judgements += outcome.judgements
    minimums = minimums if given.minimums else {}
    print(_table(judgements, minimums))
    for promise in (rare := hardly_judged(judgements, minimums)):
        print(f"hardly judged: '{promise}', {judgements[promise]} of {minimums[promise]} times")
    print(
        f"{failed} of {len(given.seeds)} seeds break a promise;",
        f"{virtual_s:.0f} virtual seconds took {processor_s:.0f} s of processor time",
    )
    return int(bool(failed or rare))
