"""`python -m bench.manual`: takes the measurements that are not saved yet, and writes the pages."""

import argparse
import shlex
import sys
import time
from collections.abc import Callable, Iterable
from functools import partial
from pathlib import Path

import strew
from bench.manual.measurements import MEASUREMENTS, Results
from bench.manual.record import Conditions, Record, conditions_of
from bench.manual.running import ROOT, FiguresError, Samples, run_module
from bench.manual.tables import (
    MANUAL,
    PLOT,
    SECTIONS,
    blocks_of,
    measurements_of,
    plot_of,
    write_pages,
)


def measure(
    names: Iterable[str],
    results: Results,
    add_result: Callable[[str, Samples], None],
    *,
    is_trial: bool = False,
) -> None:
    """Take those of the named measurements that `results` lacks. If some fail, the others are still
    taken, and FiguresError is raised at the end."""
    failed = []
    for name in (name for name in names if name not in results):
        began_s = time.monotonic()
        try:
            words = MEASUREMENTS[name].words(results, is_trial=is_trial)
            print(f"{name}: {shlex.join(words)}", flush=True)
            samples = run_module(words)
        except FiguresError as error:
            print(f"{name}: {error}", file=sys.stderr)
            failed.append(name)
            continue
        add_result(name, samples)
        print(f"{name}: done after {time.monotonic() - began_s:.0f} s", flush=True)
    if failed:
        raise FiguresError(
            f"some sections were not written, because these failed: {', '.join(failed)}"
        )


def _trial(names: Iterable[str]) -> None:
    results: dict[str, Samples] = {}
    measure(names, results, results.__setitem__, is_trial=True)
    unknown = Conditions._make("(trial)" for _ in Conditions._fields)
    print(*blocks_of(results, unknown).values(), sep="\n\n")


def _measure_and_write(names: Iterable[str]) -> None:
    installed = Path(strew.__file__).parents[1]
    record = Record(ROOT / "build/figures", partial(conditions_of, ROOT, installed))
    print(f"{record.file} has {len(record.results)} of {len(MEASUREMENTS)} measurements")
    try:
        measure(names, record.results, record.add)
    finally:
        blocks = blocks_of(record.results, record.conditions)
        write_pages(ROOT, blocks)
        if plot := plot_of(record.results):
            (ROOT / PLOT).write_text(plot)
        print(f"wrote these sections of {MANUAL}: {', '.join(blocks)}")


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m bench.manual", description=__doc__)
    parser.add_argument(
        "--trial", action="store_true", help="run tiny measurements, and only print the tables"
    )
    known = ", ".join(SECTIONS)
    parser.add_argument("sections", nargs="*", metavar="SECTION", help=f"{known} (default: all)")
    arguments = parser.parse_args()
    if unknown := [name for name in arguments.sections if name not in SECTIONS]:
        parser.error(f"unknown section {unknown[0]!r}: choose from {known}")
    run = _trial if arguments.trial else _measure_and_write
    try:
        run(measurements_of(arguments.sections or SECTIONS))
    except FiguresError as error:
        print(f"figures: {error}", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        return 130
    return 0


if __name__ == "__main__":
    sys.exit(main())
