"""Runs the stages of `make test-all`, or their share of some packages.

Progress is kept in build/test-all until all stages have passed. So after an interruption or a
failure, the same command runs only what is left, unless `src` has changed.
"""

import argparse
import hashlib
import os
import random
import shutil
import sys
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path

from tests.tiers.stage import run_stage

Stage = tuple[str, list[str]]
"""A name and a command."""

ALONE = ("tests/cluster", "tests/experiments/lab")
"""These tests need the whole machine, so they run one at a time."""

OTHER_PYTHONS = {
    # The tests that use each library.
    ("oldest libraries", "build/minimum/bin/python"): (
        "tests/agent/observe/test_metrics.py",
        "tests/agent/observe/test_tracing.py",
        "tests/cli/test_main.py",
        "tests/cli/top/test_fullscreen.py",
        "tests/content",
        "tests/csi/test_messages.py",
        "tests/end_to_end/access/test_hand_made.py",
        "tests/mirrors/sources/test_checksums.py",
        "tests/mirrors/sources/test_cloud_logins.py",
        "tests/protocol",
        "tests/security",
        "tests/settings",
    ),
    # The tests of what runs in several threads at once.
    ("free-threaded Python", "build/pythons/free-threaded/bin/python"): (
        "tests/agent/links/test_arrivals.py",
        "tests/agent/links/test_on_threads.py",
        "tests/agent/links/test_storing.py",
        "tests/conformance/test_chunk_store.py",
        "tests/net/links/test_lanes.py",
        "tests/net/links/test_peer.py",
        "tests/net/payload/test_payload_loops.py",
    ),
}

FAMILIES = {
    # In 196 and 913 the disk of a node with `keep` fills. In 781 a repair cannot end.
    # In 512342 the origin restarts between two questions of an upload.
    # In 590434 a node loses its data folder under running pods.
    # In 894749 a push moves to another tracker after its version was removed.
    # In 692405 a push moves to a node that has its name, which is then removed.
    # In 692430 the origin of a staged push dies before it has staged the version itself.
    "tests.fleets": ("13-162,196,781,913,512342,590434,692405,692430,894749", 50),
    # In 81006 two pushes at once follow a version that was only staged.
    # In 82067 all machines are away after a push has succeeded.
    # In 94026 a version is removed twice with a key. In 94030 one is activated whose files are
    # gone. In 94036 a machine freezes before it has reported.
    # In 98006 a version is activated again, whose failure is the last report of a lost machine.
    # In 99028 a rollout is repeated that a rollback to an earlier build of its tag has aborted.
    # In 99082 a push is repeated, and another tracker is late with the new result of a hook.
    "tests.fleets.releasing": ("1-42,81006,82067,94026,94030,94036,98006,99028,99082", 12),
    # In 473106 a node without a tracker returns after a new authority.
    # In 473142 the first node stops between two requests of a push.
    # In 581302 a wrong clock raises the version of a name beyond the end of its signature.
    # In 581347 a disk fills just before a tracker saves a history.
    # In 692400 the file of a replaced authority loses its second half.
    # In 715547 the key ends after a tracker has died.
    # In 941726 a machine is evicted under a clock that is ahead.
    "tests.fleets.lasting": ("1-12,473106,473142,581302,581347,692400,715547,941726", 4),
}
"""For each family: the fixed seeds that must reach its minimums, and the number of fresh seeds."""


def _overlap(these: Iterable[str], those: Sequence[str]) -> list[str]:
    """Return the files and folders that lie in both lists."""
    return [
        max(one, other, key=len)
        for one in these
        for other in those
        if Path(one).is_relative_to(other) or Path(other).is_relative_to(one)
    ]


def stages(paths: Sequence[str], progress: Path, workers: int, fresh_seed: int) -> Iterator[Stage]:
    def pytest(name: str, python: str, *words: str) -> Stage:
        return name, [python, "-m", "pytest", "-q", f"--resume={progress / name}", *words]

    alone = _overlap(ALONE, paths)
    if together := [path for path in paths if path not in alone]:
        ignored = (f"--ignore={path}" for path in alone)
        yield pytest(
            "tests", sys.executable, f"-n{workers}", "--dist=worksteal", *ignored, *together
        )
    if alone:
        yield pytest("tests that run alone", sys.executable, *alone)
    for (name, python), tests in OTHER_PYTHONS.items():
        if chosen := _overlap(tests, paths):
            yield pytest(name, python, *chosen)
    if "tests/fleets" not in _overlap(["tests/fleets"], paths):
        return
    yield "a week", [sys.executable, "-m", "tests.fleets", "--seeds=0", "--week=suspended"]
    for family, (fixed, count) in FAMILIES.items():
        command = [sys.executable, "-m", family, f"--jobs={len(os.sched_getaffinity(0))}"]
        fresh = f"{fresh_seed}-{fresh_seed + count - 1}"
        yield f"fixed seeds of {family}", [*command, f"--seeds={fixed}", "--minimums"]
        yield f"seeds {fresh} of {family}", [*command, f"--seeds={fresh}"]


def progress_folder(paths: Sequence[str]) -> Path:
    """Return the folder for a run of these tests with today's source."""
    digest = hashlib.sha256(repr(sorted(paths)).encode())
    for path in [Path("constraints.txt"), *sorted(Path("src").rglob("*"))]:
        if path.is_file() and path.suffix != ".pyc":
            digest.update(bytes(path) + path.read_bytes())
    return Path("build/test-all", digest.hexdigest()[:12])


def run_remaining(planned: Iterable[Stage], progress: Path) -> list[str]:
    """Run the stages that have not passed yet, and return the names of those that fail."""
    failed = []
    for name, command in planned:
        if (done := progress / f"{name}.done").exists():
            print(f"== {name}: done earlier", flush=True)
        elif run_stage(name, command):
            done.touch()
        else:
            failed.append(name)
    if not failed:
        shutil.rmtree(progress)
    return failed


def _tests_of(package: str) -> str:
    path = Path("tests", package.removeprefix("tests/"))
    if not path.exists():
        raise argparse.ArgumentTypeError(f"{path} does not exist; name a folder such as store")
    return str(path)


def main() -> str | None:
    parser = argparse.ArgumentParser("python -m tests.tiers.everything", description=__doc__)
    parser.add_argument("--workers", type=int, default=3)
    parser.add_argument("paths", metavar="PACKAGE", nargs="*", type=_tests_of, default=["tests"])
    given = parser.parse_args()
    progress = progress_folder(given.paths)
    if (seed := progress / "seed").exists():
        print(f"resuming an earlier run; delete {progress} to start again", flush=True)
    else:
        progress.mkdir(parents=True, exist_ok=True)
        seed.write_text(str(random.randrange(10**4, 10**6)))
    planned = stages(given.paths, progress, given.workers, int(seed.read_text()))
    try:
        failed = run_remaining(planned, progress)
    except KeyboardInterrupt:
        return "interrupted; the same command resumes the run"
    return f"failed: {', '.join(failed)}; the same command runs what is left" if failed else None


if __name__ == "__main__":
    sys.exit(main())
