"""A tracker's memory, descriptors and threads over hours of releases, while its nodes restart.

    python -m bench.tracker.level [--minutes 120] [--share 0.2] [--json]

One tracker and three nodes with hooks run on loopback, and keep three versions. The tracker stays
up. Each round pushes, stages, rolls out and rolls back, reads what monitoring reads, and restarts
or kills a node. The exit code is 1 if the last quarter of the run needs more than the second. The
first quarter does not count, as code is still being loaded and pools are filling.
"""

import argparse
import http.client
import itertools
import json
import os
import random
import signal
import ssl
import statistics
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from functools import partial
from pathlib import Path

from bench.harness.figures import MIB
from bench.harness.fleet import KEY
from bench.harness.processes import Ended, Process, Processes
from strew.security.certificates.own import files_in

NODES = 3
KEEP = "3"
HOOK = "sh -c 'test ! -e \"$STREW_PATH/bad\"'"
FILE_BYTES = 200_000
DEADLINE = "--deadline=2m"

SLACK = {"rss_mib": 3.0, "descriptors": 4.0, "threads": 2.0}
"""By how much the median of the last quarter may exceed that of the second."""

READ = (
    *("/metrics", "/readyz", "/api/v1/releases", "/api/v1/nodes?deployments=1"),
    *("/api/v1/artifacts", "/api/v1/transfers", "/api/v1/histories/app"),
)

Sample = dict[str, float]


def sample_of(pid: int) -> Sample:
    """What a process uses now. Besides the keys of SLACK, it has the descriptors of each kind."""
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    status = {name: value.split() for name, _, value in (line.partition(":") for line in lines)}
    sockets = {
        f"socket:[{line.split()[9]}]": protocol
        for protocol in ("tcp", "udp")
        for line in Path(f"/proc/{pid}/net/{protocol}").read_text().splitlines()[1:]
    }
    kinds: Counter[str] = Counter()
    for descriptor in Path(f"/proc/{pid}/fd").iterdir():
        with suppress(FileNotFoundError):  # it was closed meanwhile
            target = str(descriptor.readlink())
            kinds[sockets.get(target) or _kind_of(target)] += 1
    return {
        "rss_mib": int(status["VmRSS"][0]) * 1024 / MIB,
        "descriptors": kinds.total(),
        "threads": int(status["Threads"][0]),
        **dict(sorted(kinds.items())),
    }


def _kind_of(target: str) -> str:
    if not target.startswith("/"):
        return target.partition(":")[0]
    if target.endswith(" (deleted)"):
        return "deleted"
    return "database" if ".sqlite" in target else "file"


class Releasing:
    """The fleet, and what its users do. `counts` has the commands, by exit, and the restarts."""

    def __init__(self, processes: Processes, folder: Path) -> None:
        self._processes, self._folder = processes, folder
        self._random, self._versions = random.Random(1), itertools.count(1)
        self.counts: Counter[str] = Counter()
        self.tracker = self._strew(
            "serve", "--listen=127.0.0.1:0", f"--data={folder}/tracker", f"--keep={KEEP}"
        )
        listening = self.tracker.wait_for("listening")
        self._at, self._trust = f"127.0.0.1:{listening['port']}", listening["publisher"]
        making = self._strew(
            "token", "new", "--role=read", f"--at={self._at}", f"--data={folder}/tracker"
        )
        self._token = making.wait_for("result")["token"]
        processes.stop(making)
        self._tls = ssl.create_default_context(cafile=files_in(folder / "tracker").ca)
        self._ports = [0] * NODES
        self._nodes = [self._start_node(number) for number in range(NODES)]

    def _strew(self, *words: str) -> Process:
        return self._processes.python("-m", "strew", *words, "--json", STREW_FLEET_KEY=KEY.text)

    def _start_node(self, number: int) -> Process:
        home = self._folder / f"node{number}"
        node = self._strew(
            *("node", f"--listen=127.0.0.1:{self._ports[number]}", f"--join={self._at}"),
            *(f"--trust={self._trust}", f"--data={home}/data", f"--into={home}/srv"),
            *("--follow=app:*", "--layout=releases", f"--keep={KEEP}", f"--run={HOOK}"),
            f"--label=wave={'rest' if number else 'canary'}",
        )
        self._ports[number] = node.wait_for("listening")["port"]
        return node

    def cpu_s(self) -> float:
        """The processor time of all processes so far, with those that have ended."""
        return sum(os.times()[:4]) + sum(each.cpu_s() for each in (self.tracker, *self._nodes))

    def steps(self) -> Iterator[Callable[[], None]]:
        """Rounds without end."""
        for number in itertools.count():
            yield partial(self._push, next(self._versions))
            is_bad = number % 3 == 2
            yield partial(self._push, version := next(self._versions), "--stage", is_bad=is_bad)
            waves = ("--waves=canary,100%", "--rollback-on-failure", DEADLINE)
            yield partial(self._command, "activate", f"app:{version}", *waves, fails=is_bad)
            if not is_bad:
                yield partial(self._command, "rollback", "app", DEADLINE)
            yield partial(self._command, "status", *[f"app:{version}"] * (number % 2))
            yield partial(self._restart, number % NODES, kills=number % 2 == 1)

    def _push(self, version: int, *flags: str, is_bad: bool = False) -> None:
        build = self._folder / "build"
        build.mkdir(exist_ok=True)
        (build / "program").write_bytes(self._random.randbytes(FILE_BYTES))
        (build / "version").write_text(f"{version}\n")
        (build / "bad").touch()
        if not is_bad:
            (build / "bad").unlink()
        self._command("push", str(build), f"app:{version}", "--wait", DEADLINE, *flags)

    def _command(self, *words: str, fails: bool = False) -> None:
        command, problem = self._strew(*words, f"--at={self._at}"), ""
        try:
            command.ended()
        except Ended as error:
            problem = str(error)
        self._processes.stop(command)
        self.counts[words[0]] += 1
        if bool(problem) != fails:
            self.counts["unexpected"] += 1
            print(f"{' '.join(words)}: {problem or 'it should have failed'}", file=sys.stderr)

    def _restart(self, number: int, *, kills: bool) -> None:
        if kills:
            os.kill(self._nodes[number].pid, signal.SIGKILL)
        self._processes.stop(self._nodes[number])
        self._nodes[number] = self._start_node(number)
        self.counts["kill" if kills else "restart"] += 1

    def read(self) -> None:
        """Ask what Prometheus and the dashboard ask."""
        with closing(
            http.client.HTTPSConnection(self._at, timeout=60, context=self._tls)
        ) as connection:
            for path in READ:
                token = {"Authorization": f"Bearer {self._token}"}
                connection.request("GET", path, headers=token)
                (answer := connection.getresponse()).read()
                self.counts["read" if answer.status == 200 else "unexpected"] += 1


def medians(samples: list[Sample]) -> Sample:
    """The median of each figure. A kind of descriptor that a sample lacks counts as 0."""
    names = dict.fromkeys(name for sample in samples for name in sample)
    return {name: statistics.median(sample.get(name, 0) for sample in samples) for name in names}


def grown(quarters: list[Sample]) -> list[str]:
    """The figures that are not level."""
    return [name for name, slack in SLACK.items() if quarters[3][name] > quarters[1][name] + slack]


def measure(
    fleet: Releasing, seconds: float, share: float, tell: Callable[[str, Sample], None]
) -> list[Sample]:
    """Take steps for this long, with this share of a core. Returns the medians of the quarters."""
    began_s, cpu_before_s = time.monotonic(), fleet.cpu_s()
    quarters: list[list[Sample]] = [[], [], [], []]
    told = 0
    for step in fleet.steps():
        step()
        fleet.read()
        due_s = began_s + min(seconds, (fleet.cpu_s() - cpu_before_s) / share)
        time.sleep(max(0.5, due_s - time.monotonic()))
        passed = (time.monotonic() - began_s) / seconds
        quarters[min(3, int(4 * passed))].append(sample := sample_of(fleet.tracker.pid))
        if int(40 * passed) > told:
            told = int(40 * passed)
            tell(f"minute {passed * seconds / 60:.1f}", sample | dict(fleet.counts))
        if passed >= 1:
            break
    if not all(quarters):
        raise Ended("a quarter of the run has no sample: raise --minutes or --share")
    return [medians(samples) for samples in quarters]


def main() -> int:
    parser = argparse.ArgumentParser("python -m bench.tracker.level", description=__doc__)
    parser.add_argument("--minutes", type=float, default=120, help="of the run (default: 120)")
    parser.add_argument("--share", type=float, default=0.2, help="of a core (default: 0.2)")
    parser.add_argument("--json", action="store_true", help="print JSON lines")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda number, frame: sys.exit(128 + number))

    def tell(what: str, figures: Sample) -> None:
        text = ", ".join(f"{name} {round(value, 1):g}" for name, value in figures.items())
        as_json = json.dumps({"type": "sample", "what": what, **figures})
        print(as_json if options.json else f"{what}: {text}", flush=True)

    with (
        tempfile.TemporaryDirectory(prefix="strew-bench-") as folder,
        Processes(Path(folder)) as processes,
    ):
        fleet = Releasing(processes, Path(folder))
        quarters = measure(fleet, 60 * options.minutes, options.share, tell)
    for number, quarter in enumerate(quarters, 1):
        tell(f"quarter {number}", quarter)
    growing = grown(quarters)
    if options.json:
        print(json.dumps({"type": "result", "grown": growing, **fleet.counts}))
    else:
        print(f"not level: {', '.join(growing)}" if growing else "level")
    return int(bool(growing or fleet.counts["unexpected"]))


if __name__ == "__main__":
    sys.exit(main())
