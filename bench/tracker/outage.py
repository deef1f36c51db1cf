"""A transfer during which the database of the trackers is away, beside the same one without that.

    python -m bench.tracker.outage [--kind frozen] [--away 120] [--seconds 180] [--json]

Each kind of outage has a fleet of its own: two trackers on one PostgreSQL, and nodes with limited
rates. All kinds run at the same time, so that they have the same machine. Meanwhile trackers are
asked, and names are pushed. Needs PostgreSQL's programs.
"""

import argparse
import json
import signal
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack, nullcontext, suppress
from functools import partial
from pathlib import Path
from typing import Any

from tests.support.machines import Fleet, Machine
from tests.support.postgres import OUTAGES, Server, server
from tests.support.processes import Running, until
from tests.support.trees import make_file

RATE = 500_000
"""Bytes a second of each node."""

NODES = 3

BEGINS = 0.15
"""The part of the transfer that is over when the outage begins."""

ASK_EVERY_S = 5.0
RESTART_EVERY_S = 10.0

PUSHES = 4
"""That wait for the database. Without an outage the same work is done."""

DEADLINE_S = 10.0

KINDS = ("none", *OUTAGES, "restarted")

QUESTIONS = (("ls",), ("status", "app:1"), ("status",), ("show", "app:1"), ("get", "small:1"))


class Run:
    """One fleet, and what is found out about it."""

    def __init__(self, kind: str, folder: Path, database: Server, fleet: Fleet) -> None:
        self.kind = kind
        self.folder = folder
        self.database = database
        self.fleet = fleet
        fleet.env["STREW_STATE"] = database.url()
        self.trackers = [fleet.tracker("one"), fleet.tracker("two")]
        del fleet.env["STREW_STATE"]
        addresses = [tracker.at for tracker in self.trackers]
        self.nodes = [
            fleet.member(
                *(f"node{number}", "--rate", str(RATE)),
                by=addresses if number % 2 else addresses[::-1],
                follow="*:*",
            )
            for number in range(NODES)
        ]
        self.slowest_s = dict.fromkeys((words[0] for words in QUESTIONS), 0.0)
        self.unanswered: list[str] = []
        small = make_file(folder / "small", 10_000)
        self.pushed = {"small:1": fleet.publish(small, "small:1", self.trackers[0])}

    def ask(self, away_s: float) -> None:
        """Ask all trackers for so long."""
        until_s = time.monotonic() + away_s
        restart_s = time.monotonic()
        while time.monotonic() < until_s:
            if self.kind == "restarted" and time.monotonic() > restart_s:
                restart_s += RESTART_EVERY_S
                self.database.stop()
                self.database.start()
            for tracker in self.trackers:
                for words in QUESTIONS:
                    self._ask(tracker, words)
            time.sleep(ASK_EVERY_S)

    def _ask(self, tracker: Machine, words: tuple[str, ...]) -> None:
        began_s = time.monotonic()
        into = ("-o", str(self.folder / "got")) if words[0] == "get" else ()
        done = self.fleet.call(*words, *into, "--at", tracker.at)
        took_s = time.monotonic() - began_s
        self.slowest_s[words[0]] = max(took_s, self.slowest_s[words[0]])
        if done.code:
            self.unanswered.append(f"{' '.join(words)}: {done.err.strip()}")

    def push(self, number: int) -> Running:
        """Begin to push a small file."""
        file = make_file(self.folder / f"late{number}", 20_000, seed=number)
        address = self.trackers[number % 2].at
        return self.fleet.start("push", str(file), f"late{number}:1", "--at", address)

    def push_in_time(self) -> dict[str, Any]:
        """Push with a deadline that is too short."""
        file = make_file(self.folder / "limited", 20_000)
        began_s = time.monotonic()
        at_first = ("--at", self.trackers[0].at)
        done = self.fleet.call(
            "push", str(file), "limited:1", *at_first, "--deadline", f"{DEADLINE_S}s"
        )
        return {"deadline_code": done.code, "deadline_s": time.monotonic() - began_s}

    def result(self, seconds: float, away_s: float) -> dict[str, Any]:
        """Publish, let the database go and come back, and compare all names."""
        big = make_file(self.folder / "app", int(RATE * seconds))
        print("ready", flush=True)
        sys.stdin.readline()  # all fleets begin at the same time
        self.pushed["app:1"] = artifact = self.fleet.publish(big, "app:1", self.trackers[0])
        for node in self.nodes:
            node.reaches(artifact, BEGINS, within_s=seconds)
        logged = [len(tracker.running.errors) for tracker in self.trackers]
        with OUTAGES.get(self.kind, nullcontext)(self.database):
            waiting = [self.push(number) for number in range(PUSHES)]
            found = self.push_in_time()
            self.ask(away_s - DEADLINE_S)
            said = [event for push in waiting for event in push.events]
        back_s = time.monotonic()
        for number, push in enumerate(waiting):
            published = push.event("published", within_s=60.0)
            self.pushed[f"late{number}:1"] = published["artifact"]
        found["published_after_s"] = time.monotonic() - back_s
        found["codes"] = [push.process.wait(60.0) for push in waiting]
        found["messages"] = sorted({event["message"] for event in said if "message" in event})
        took_s = [node.done(artifact, within_s=seconds)["seconds"] for node in self.nodes]
        self._compare()
        lines = [
            tracker.running.errors[since:].splitlines()
            for tracker, since in zip(self.trackers, logged, strict=True)
        ]
        return {
            "kind": self.kind,
            "transfer_s": max(took_s),
            "slowest_answer_s": self.slowest_s,
            "unanswered": self.unanswered,
            "log": [line for log in lines for line in log if "[info" not in line],
            **found,
        }

    def _compare(self) -> None:
        """Each name is known once at each tracker, and in place on each node."""
        for tracker in self.trackers:
            until(partial(self._has_names, tracker), f"{tracker.name} to know all names", 30.0)
        for node in self.nodes:
            for reference, artifact in self.pushed.items():
                node.has(self.folder / reference.partition(":")[0], artifact, within_s=30.0)

    def _has_names(self, tracker: Machine) -> bool:
        names = [(record["reference"], record["artifact"]) for record in tracker.api.json("names")]
        found = [pair for pair in names if pair[0] != "limited:1"]  # may be there, or not
        return sorted(found) == sorted(self.pushed.items())


def measure(kind: str, seconds: float, away_s: float) -> dict[str, Any]:
    """One fleet."""
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        database = stack.enter_context(server())
        fleet = stack.enter_context(Fleet(folder, empty=True))
        return Run(kind, folder, database, fleet).result(seconds, away_s)


def side_by_side(kinds: list[str], seconds: float, away_s: float) -> list[dict[str, Any]]:
    """All fleets at the same time, each measured by a process of its own."""
    length = ("--seconds", str(seconds), "--away", str(away_s))
    running: list[subprocess.Popen[str]] = []
    try:
        for kind in kinds:
            child = subprocess.Popen(
                [sys.executable, "-m", "bench.tracker.outage", "--alone", "--kind", kind, *length],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                text=True,
                start_new_session=True,  # so Linux gives each the same share of processor time
            )
            running.append(child)
            assert child.stdout is not None
            child.stdout.readline()  # its processes have started; now the next ones may
        for child in running:
            assert child.stdin is not None
            with suppress(BrokenPipeError):
                child.stdin.write("go\n")
                child.stdin.flush()
        outputs = [child.communicate()[0] for child in running]
    finally:
        for child in running:
            if child.poll() is None:  # Ctrl-C does not reach it
                child.send_signal(signal.SIGINT)
                child.wait()
    return [
        json.loads(out) if child.returncode == 0 else {"kind": kind, "failed": True}
        for kind, child, out in zip(kinds, running, outputs, strict=True)
    ]


def main() -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("--kind", action="append", choices=KINDS, help="default: all")
    parser.add_argument("--away", type=float, default=120.0, help="seconds without the database")
    parser.add_argument("--seconds", type=float, default=180.0, help="of the transfer")
    parser.add_argument("--json", action="store_true", help="as one object")
    parser.add_argument("--alone", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.alone:
        print(json.dumps(measure(options.kind[0], options.seconds, options.away)))
        return 0
    found = side_by_side(
        list(dict.fromkeys(["none", *(options.kind or KINDS)])), options.seconds, options.away
    )
    if options.json:
        print(json.dumps({"type": "result", "kinds": found}))
    else:
        calm_s = found[0].get("transfer_s", 0.0)
        for one in found:
            print(_summary_line(one, calm_s))
    return any(one.get("failed") for one in found)


def _summary_line(one: dict[str, Any], calm_s: float) -> str:
    """What was found about one kind, as text."""
    if one.get("failed"):
        return f"{one['kind']:10} failed"
    answers = ", ".join(
        f"{name} {most_s:.2f} s" for name, most_s in one["slowest_answer_s"].items()
    )
    lines = [
        f"{one['kind']:10} transfer {one['transfer_s']:.1f} s ({one['transfer_s'] - calm_s:+.1f})",
        f"slowest answers: {answers}; without an answer: {len(one['unanswered'])}",
        f"push with a deadline of {DEADLINE_S:.0f} s: code {one['deadline_code']}"
        f" after {one['deadline_s']:.1f} s",
        f"other pushes: codes {one['codes']}, {one['published_after_s']:.1f} s after the end",
        *one["messages"],
    ]
    lines += [f"log lines: {len(one['log'])}", *one["log"][:10], *one["unanswered"][:5]]
    return "\n           ".join(lines)


if __name__ == "__main__":
    sys.exit(main())
