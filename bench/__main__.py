"""`python -m bench`: runs cases and prints a table of the figures."""

import argparse
import json
import shlex
import signal
import sys
import time
from collections.abc import Callable, Iterable
from contextlib import closing
from pathlib import Path

from bench.cases import (
    ceiling,
    floor,
    in_fleet,
    memory,
    one_pass,
    one_to_many,
    one_to_one,
    python,
    relay,
    scripts,
    secured,
    sources,
    startup,
    tiny,
    trees,
    update,
    versions,
)
from bench.harness.figures import Figure, surroundings, table
from bench.harness.processes import Ended
from bench.harness.scratch import Bench, NoRoomError
from strew.errors import UsageError
from strew.settings.quantity import parse_size


def _fallback(bench: Bench) -> Iterable[Figure]:
    """Run the case `fallback`. It alone needs the test tools, which `make figures` does without."""
    from bench.cases import fallback

    return fallback.run(bench)


CASES: dict[str, Callable[[Bench], Iterable[Figure]]] = {
    "startup": startup.run,
    "floor": floor.run,
    "one_to_one": one_to_one.run,
    "relay": relay.run,
    "in_fleet": in_fleet.run,
    "ceiling": ceiling.run,
    "secured": secured.run,
    "one_pass": one_pass.run,
    "sources": sources.run,
    "one_to_many": one_to_many.run,
    "tiny": tiny.run,
    "trees": trees.run,
    "update": update.run,
    "one_changed": versions.run_folder,
    "many_versions": versions.run_series,
    "memory": memory.run,
    "python": python.run,
    "fallback": _fallback,
    "ingest": scripts.ingest,
    "announce": scripts.announce,
    "attacks": scripts.attacks,
}


def main() -> int:
    options = parse()
    signal.signal(signal.SIGTERM, lambda number, frame: sys.exit(128 + number))
    facts = surroundings() | {"command": shlex.join(["python", "-m", "bench", *sys.argv[1:]])}
    if options.json:
        print(json.dumps({"type": "surroundings", **facts}), flush=True)
    else:
        for name, value in facts.items():
            print(f"{name:9} {value}")
    bench = Bench(
        folder=options.folder,
        size_bytes=options.size,
        rounds=options.rounds,
        large=options.large,
        against=tuple(path.absolute() for path in options.against),
    )
    figures: list[Figure] = []
    failed: dict[str, str] = {}
    started_s = time.monotonic()
    with closing(bench):
        for name in options.case or CASES:
            try:
                for figure in CASES[name](bench):
                    figures.append(figure)
                    if options.json:
                        print(json.dumps(figure.facts()), flush=True)
            except (Ended, NoRoomError) as error:
                failed[name] = str(error)
    seconds = time.monotonic() - started_s
    if options.json:
        print(json.dumps({"type": "result", "seconds": seconds, "failed": failed}))
    else:
        print(f"{'took':9} {seconds:.0f} s\n")
        for line in table(figures):
            print(line)
    for name, reason in failed.items():
        print(f"bench: {name}: {reason}", file=sys.stderr)
    return 1 if failed else 0


def parse() -> argparse.Namespace:
    """The command line."""
    parser = argparse.ArgumentParser(
        prog="python -m bench",
        description="Measure strew on this machine. Nothing else should run meanwhile.",
        epilog=f"cases: {', '.join(CASES)}",
    )
    parser.add_argument("case", nargs="*", help="which to run (default: all)")
    parser.add_argument("--json", action="store_true", help="print JSON lines")
    parser.add_argument("--large", action="store_true", help="memory: artifacts of 4 and 20 GiB")
    parser.add_argument("--size", type=_size, default="1GiB", help="of the file (default: 1GiB)")
    parser.add_argument("--rounds", type=int, default=3, help="samples of each (default: 3)")
    parser.add_argument(
        "--folder", type=Path, help="folder for files; on a tmpfs the disk does not count"
    )
    parser.add_argument(
        "--against",
        type=Path,
        action="append",
        default=[],
        metavar="PYTHON",
        help="one_changed, relay, secured, startup: also measure the strew of this interpreter",
    )
    options = parser.parse_args()
    for path in options.against:
        if not path.is_file():
            parser.error(f"--against: no interpreter at {path}")
    for name in options.case:
        if name not in CASES:
            parser.error(f"no case {name!r}: {', '.join(CASES)}")
    if options.rounds < 1:
        parser.error("--rounds must be at least 1")
    return options


def _size(text: str) -> int:
    try:
        return int(parse_size(text))
    except UsageError as error:
        raise argparse.ArgumentTypeError(str(error)) from None


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit(130)
