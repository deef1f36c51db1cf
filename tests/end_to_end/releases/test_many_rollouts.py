"""Thirty real nodes and two trackers go through twenty releases in waves, while machines are
frozen, killed and replaced. Each exit code must agree with the disks and with the hooks' logs.

The seed chooses the order of the releases, the victims, and the trackers that nodes and commands
use. Set ROLLOUTS_SEED for another one, and run pytest with -s to see each command."""

import os
import random
import signal
import ssl
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from tests.support.machines import Api, Fleet, Machine
from tests.support.processes import Running, until
from tests.support.promises import Measured

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1800)]

NODES, CANARIES, RELEASES = 30, 4, 20
WITHIN_S = 240.0
BUSY_S = 10.0
"""A machine that is frozen for this long must be waited for."""

NOTICED_S = 30
"""A pause in which the trackers must notice that a process is dead."""

HOOK = """
note() { echo "$STREW_TAG $(cat "$STREW_PATH/build") $1" >> "$machine.log"; }
machine=$1
note running
if [ -e "$machine.$STREW_TAG.trap" ]; then . "$machine.$STREW_TAG.trap"; fi
note done
"""
FAIL = "note failed; exit 1"
UNDO = "--rollback-on-failure"


class Version(NamedTuple):
    tag: str
    build: str

    def __str__(self) -> str:
        return f"app:{self.tag}"


class Node(Machine):
    """A machine that follows app:*, and whose hook keeps a log."""

    def __init__(self, fleet: "Production", *, is_ephemeral: bool, is_canary: bool) -> None:
        self.is_ephemeral, self.is_canary, self.is_frozen = is_ephemeral, is_canary, False
        name = f"node{len(fleet.machines)}"
        self.log = fleet.folder / f"{name}.log"
        self.log.touch()
        words = ["node", f"--join={fleet.any_order()}", f"--join-token={fleet.joins[is_ephemeral]}"]
        words += ["--follow=app:*", f"--into={name}", "--layout=releases"]
        words += [f"--run=sh {fleet.folder}/hook {fleet.folder / name}"]
        super().__init__(fleet, name, words + ["--label=wave=canary"] * is_canary)
        fleet.machines[name] = self

    def __repr__(self) -> str:
        return f"{self.name} at {self.at} with {self.build()} after {self.hooks()[-2:]}"

    def hooks(self) -> list[tuple[str, ...]]:
        """The tag, the build and the state in each line of the hook's log."""
        return [tuple(line.split()) for line in self.log.read_text().splitlines()]

    def build(self) -> str:
        """The build that is active on its disk."""
        with suppress(FileNotFoundError):
            return (self.into / "app/current/build").read_text()
        return ""

    def hook_state(self) -> str:
        """How far the hook of the active build has come."""
        return next((state for _, build, state in self.hooks()[-1:] if build == self.build()), "")

    def is_silent(self) -> bool:
        return self.is_frozen or not self.is_up()

    def runs(self, version: Version) -> bool:
        return not self.is_silent() and (self.build(), self.hook_state()) == (version.build, "done")

    def trap(self, version: Version, line: str) -> None:
        """Make the hook of a tag run a line of shell."""
        self.log.with_suffix(f".{version.tag}.trap").write_text(line)

    def set_frozen(self, is_frozen: bool) -> None:
        self.is_frozen = is_frozen
        self.signal(signal.SIGSTOP if is_frozen else signal.SIGCONT)


class Reader(Api):
    """The API of a tracker, with a read token."""

    def __init__(self, tracker: Machine, token: str) -> None:
        tls = ssl.create_default_context(cafile=tracker.data / "tls/ca.pem")
        tls.check_hostname = False
        super().__init__(tracker.port, tls, token)

    def rows(self) -> dict[str, dict[str, Any]]:
        """The rows by address, without their age."""
        rows = self.json("releases?rows=1")["rows"]
        assert len({row["address"] for row in rows}) == len(rows), rows
        return {row["address"]: row | {"heard_s": 0} for row in rows}


class Production(Fleet):
    """A fleet without a key, in which every second machine is ephemeral. It judges each command."""

    def set_up(self, seed: int) -> None:
        self.rng = random.Random(seed)
        self.released: list[Version] = []
        """The versions that have reached all machines, and were not rolled back."""
        self.artifacts: dict[str, str] = {}
        """The artifact of each build."""
        self.codes: list[int] = []
        """The exit code of each rollout."""
        (self.folder / "hook").write_text(HOOK)
        del self.env["STREW_FLEET_KEY"]
        self.trackers = [first := self.tracker("first")]
        token = self.token("join", "--tracker")
        self.trackers.append(self.tracker("second", f"--join={first.at}", f"--join-token={token}"))
        self.joins = [self.token("join", "--uses=99", *more) for more in ((), ("--ephemeral",))]
        self.publisher = self.token("publish")
        self.readers = [Reader(tracker, self.token("read")) for tracker in self.trackers]
        self.nodes = [
            Node(self, is_ephemeral=number % 2 == 1, is_canary=number < CANARIES)
            for number in range(NODES)
        ]
        until(lambda: all(len(r.json("nodes")) == NODES + 2 for r in self.readers), "all to join")

    def admin(self, *words: str) -> dict[str, Any]:
        return self.result(*words, f"--data={self.trackers[0].data}", f"--at={self.trackers[0].at}")

    def token(self, role: str, *flags: str) -> str:
        return str(self.admin("token", "new", f"--role={role}", *flags)["token"])

    def any_order(self) -> str:
        return ",".join(tracker.at for tracker in self.rng.sample(self.trackers, 2))

    def victim(self, **traits: bool) -> Node:
        return self.rng.choice([n for n in self.nodes if traits.items() <= vars(n).items()])

    def replace(self, node: Node) -> None:
        """Start a new machine in place of one that has ended."""
        self.nodes.remove(node)
        self.nodes.append(Node(self, is_ephemeral=node.is_ephemeral, is_canary=node.is_canary))
        if not node.is_ephemeral:
            assert self.job("forget", node.at)[0] == 0

    def job(
        self, *words: str, meanwhile: Callable[[Running], None] = lambda _: None
    ) -> tuple[int, dict[str, Any]]:
        """Run a command at either tracker. Return its exit code and its result, if it has one."""
        at, began_s = self.any_order(), time.monotonic()
        running = self.start(*words, f"--at={at}", f"--token={self.publisher}")
        meanwhile(running)
        running.process.wait(WITHIN_S)
        code = running.stop()
        said = [event["message"] for event in running.events if "message" in event]
        print(*words, f"at {at}: {code} after {time.monotonic() - began_s:.1f} s", said)
        return code, next((event for event in running.events if event["type"] == "result"), {})

    def stage(self, *, tag: str = "", build: str = "") -> Version:
        """Push a version, by default with a new tag and new files. No machine may activate it."""
        number = len(self.codes) + 1
        version = Version(tag or str(number), build or f"build{number}")
        folder = self.folder / "input"
        folder.mkdir(exist_ok=True)
        (folder / "build").write_text(version.build)
        (folder / "program").write_bytes(random.Random(version.build).randbytes(100_000))
        before = [(node.build(), node.hooks()) for node in self.nodes]
        code, result = self.job("push", str(folder), str(version), "--stage", "--wait")
        assert (code, result.get("nodes_done")) == (0, NODES), result
        for node in self.nodes:
            assert version.build in map(Path.read_text, node.into.glob("app/releases/*/build"))
        assert [(node.build(), node.hooks()) for node in self.nodes] == before
        assert self.artifacts.setdefault(version.build, result["artifact"]) == result["artifact"]
        return version

    def activate(self, version: Version, *flags: str, **options: Any) -> int:
        """Roll a version out, judge the exit code, and return it."""
        marks = {node: len(node.hooks()) for node in self.nodes}
        waves = f"--waves=canary,{self.rng.choice((30, 50, 70))}%,100%"
        code, result = self.job("activate", str(version), waves, *flags, **options)
        logs = {node: node.hooks()[marks[node] :] for node in self.nodes if node in marks}
        self.codes.append(code)
        if code == 0:
            assert not [node for node in logs if not node.runs(version)], result
            assert {line[:2] for log in logs.values() for line in log} <= {version}
            assert len(logs) <= result["waves"][-1]["active"] <= NODES, result
            self.released.append(version)
            return code
        assert code == 8 and result, "the rollout was refused without a cause"
        wave = result["waves"][-1]
        causes = {n.at for n, log in logs.items() if n.is_silent() or (*version, "failed") in log}
        assert set() < {machine["address"] for machine in wave["failed"]} <= causes, result
        if any(node.is_canary and node.at in causes for node in logs):
            reached = [node for node, log in logs.items() if log and not node.is_canary]
            assert not reached, "the rollout has gone on after a canary had failed"
        if UNDO in flags:
            assert not [n for n in logs if not (n.is_silent() or n.runs(self.released[-1]))], result
        return code

    def roll_back(self, version: Version) -> None:
        """Leave all builds of a tag, and its files."""
        kept = (other for other in self.released if other.tag != version.tag)
        self.released = [other for other in kept if other.build != version.build]
        code, result = self.job("rollback", str(version))
        assert (code, result.get("reference")) == (0, str(self.released[-1])), result
        assert not [node for node in self.nodes if not node.runs(self.released[-1])], result

    def wrong_rows(self) -> list[object]:
        """The rows in which the trackers differ from each other, or from the running machines."""
        one, two = (reader.rows() for reader in self.readers)
        told = {at: (row["active"], row["hook"]) for at, row in one.items() if not row["is_away"]}
        true = {
            node.at: (self.artifacts.get(node.build()), node.hook_state())
            for node in self.nodes
            if not node.is_silent()
        }
        return [
            (at, one.get(at), two.get(at), true.get(at))
            for at in one | two | true
            if one.get(at) != two.get(at) or told.get(at) != true.get(at)
        ]

    def unfinished(self) -> list[object]:
        """The machines and the rows that do not have the last released version."""
        version = self.released[-1]
        done = {"active_tag": version.tag, "state": "done", "is_away": False}
        rows = [row for row in self.readers[0].rows().values() if row | done != row]
        return [*rows, *(node for node in self.nodes if not node.runs(version)), *self.wrong_rows()]


def until_none(faults: Callable[[], list[object]]) -> None:
    try:
        until(lambda: not faults(), "the fleet to rest", every_s=0.3)
    except AssertionError as error:
        raise AssertionError(f"{error}: {faults()}") from None


# --- what happens to the fleet ---------------------------------------------------------------


def good_version(fleet: Production) -> None:
    assert fleet.activate(fleet.stage(), UNDO, "--fail-if-away") == 0


def bad_version_is_rebuilt(fleet: Production) -> None:
    version = fleet.stage()
    for node in fleet.nodes:
        node.trap(version, f'if grep -qx {version.build} "$STREW_PATH/build"; then {FAIL}; fi')
    assert fleet.activate(version, UNDO) == 8
    assert fleet.activate(fleet.stage(tag=version.tag), UNDO) == 0


def person_undoes_a_failure(fleet: Production) -> None:
    version = fleet.stage()
    fleet.victim(is_canary=True).trap(version, FAIL)
    assert fleet.activate(version) == 8
    until_none(fleet.wrong_rows)
    fleet.roll_back(version)


def person_aborts_a_rollout(fleet: Production) -> None:
    version = fleet.stage()

    def abort(job: Running) -> None:
        job.event("pause")
        job.process.send_signal(signal.SIGSTOP)  # the pause must outlast the rollback
        fleet.roll_back(version)
        job.process.send_signal(signal.SIGCONT)

    words = "activate", str(version), "--waves=canary,100%", "--pause=5s"
    fleet.codes.append(fleet.job(*words, meanwhile=abort)[0])
    assert (fleet.codes[-1], fleet.job(*words)[0]) == (8, 9)
    for node in fleet.nodes:
        assert node.hooks().count((*version, "running")) == node.is_canary, node


def one_hook_fails_late(fleet: Production) -> None:
    version = fleet.stage()
    fleet.victim(is_canary=False).trap(version, f"sleep 2; {FAIL}")
    assert fleet.activate(version, UNDO) == 8


def job_runs_twice(fleet: Production) -> None:
    version = fleet.stage()
    assert fleet.activate(version) == 0
    assert fleet.activate(fleet.stage(tag=version.tag)) == 0
    fleet.roll_back(version)


def files_stay_equal(fleet: Production) -> None:
    version = fleet.stage(build=fleet.released[-1].build)
    assert fleet.activate(version) == 0
    until_none(fleet.unfinished)
    if any(other.build != version.build for other in fleet.released):
        fleet.roll_back(version)


def change_is_reverted(fleet: Production) -> None:
    good_version(fleet)
    assert fleet.activate(fleet.stage(build=fleet.released[-2].build)) == 0


def machines_are_busy(fleet: Production, *, is_bad: bool) -> None:
    version = fleet.stage()
    busy = [fleet.victim(is_ephemeral=bool(number % 2)) for number in range(4)]
    if is_bad:
        busy[0].trap(version, FAIL)
    for node in busy:
        node.set_frozen(True)

    def thaw(job: Running) -> None:
        time.sleep(BUSY_S)
        assert job.process.poll() is None, job.events
        for node in busy:
            node.set_frozen(False)

    assert fleet.activate(version, UNDO, meanwhile=thaw) == (8 if is_bad else 0)


def machine_stays_frozen(fleet: Production) -> None:
    version, node = fleet.stage(), fleet.victim()
    node.set_frozen(True)
    assert fleet.activate(version, UNDO) == 8
    node.set_frozen(False)


def version_kills_a_machine(fleet: Production, *, is_ephemeral: bool) -> None:
    version, node = fleet.stage(), fleet.victim(is_ephemeral=is_ephemeral)
    node.trap(version, f"kill -9 {node.running.process.pid}; exit")
    assert fleet.activate(version, UNDO) == 8
    until_none(fleet.wrong_rows)
    fleet.replace(node)


def canary_dies_in_the_pause(fleet: Production) -> None:
    node = fleet.victim(is_canary=True, is_ephemeral=True)

    def kill(job: Running) -> None:
        job.event("pause")
        node.kill()

    assert fleet.activate(fleet.stage(), UNDO, f"--pause={NOTICED_S}s", meanwhile=kill) == 8
    fleet.replace(node)


def machine_restarts_in_its_hook(fleet: Production) -> None:
    version, node = fleet.stage(), fleet.victim()
    node.trap(version, f"kill -9 {node.running.process.pid}; exit")

    def restart(_: Running) -> None:
        until(node.is_silent, "the hook to kill its node")
        node.trap(version, "")
        node.start()

    assert fleet.activate(version, UNDO, meanwhile=restart) == 0


def autoscaler_replaces_a_machine(fleet: Production) -> None:
    node = fleet.victim(is_canary=False, is_ephemeral=True)

    def replace(job: Running) -> None:
        job.event("pause")
        assert node.running.stop() == 0
        fleet.replace(node)

    assert fleet.activate(fleet.stage(), UNDO, "--pause=3s", meanwhile=replace) == 0


def idle_machine_is_lost(fleet: Production) -> None:
    node = fleet.victim(is_ephemeral=True)
    node.kill()
    fleet.replace(node)
    until_none(fleet.unfinished)
    good_version(fleet)


EPISODES: list[Callable[[Production], None]] = [
    person_undoes_a_failure,
    bad_version_is_rebuilt,
    person_aborts_a_rollout,
    one_hook_fails_late,
    job_runs_twice,
    files_stay_equal,
    change_is_reverted,
    partial(machines_are_busy, is_bad=False),
    partial(machines_are_busy, is_bad=True),
    machine_stays_frozen,
    partial(version_kills_a_machine, is_ephemeral=False),
    partial(version_kills_a_machine, is_ephemeral=True),
    canary_dies_in_the_pause,
    machine_restarts_in_its_hook,
    autoscaler_replaces_a_machine,
    idle_machine_is_lost,
]


@pytest.mark.parametrize("seed", [int(os.environ.get("ROLLOUTS_SEED", "1"))])
def test_each_exit_code_agrees_with_the_disks_and_the_hooks(
    tmp_path: Path, seed: int, measured: Measured
) -> None:
    with Production(tmp_path, empty=True) as fleet:
        fleet.set_up(seed)
        for episode in [good_version, *fleet.rng.sample(EPISODES, len(EPISODES))]:
            print(episode)
            episode(fleet)
            until_none(fleet.unfinished)
        assert len(fleet.codes) == RELEASES
        measured(f"rollouts to {NODES} nodes", "true exit codes", " ".join(map(str, fleet.codes)))
