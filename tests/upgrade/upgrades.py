"""Fleets that begin with the last release, and are upgraded machine by machine."""

import re
import ssl
import urllib.error
import urllib.request
from collections.abc import Sequence
from pathlib import Path

from strew import __version__
from strew.security.fleet_key import FleetKey
from tests.support.machines import Api, Fleet, Machine
from tests.support.processes import Done, run, until
from tests.upgrade.released import LAST

MISMATCH = re.compile(
    rf"strew {re.escape(LAST)}[^(]* \(protocol \d+\) and strew {re.escape(__version__)} "
    rf"\(protocol \d+\) do not work together.*upgrade the older one to {re.escape(__version__)}",
    re.DOTALL,
)

DEADLINE = ("--deadline", "60s")
"""A command that ran into it would have another exit code."""


class MixedFleet(Fleet):
    """An empty fleet in which a machine that is `wrapped` runs the last release. Without the key in
    its variables, its first process makes one."""

    def __init__(self, folder: Path) -> None:
        super().__init__(folder, empty=True)

    def _end(self) -> None:
        for running in self.started:  # pytest shows this if the test has failed
            print(running.process.pid, running.errors, sep="\n")
        super()._end()

    def api_of(self, machine: Machine) -> Api:
        if not machine.wrapped or self.tls is not None:
            return super().api_of(machine)
        if "STREW_FLEET_KEY" not in self.env and not self.machines:
            self.key = FleetKey.parse((machine.data / "fleet.key").read_text())
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        return Api(machine.port, context, "n." + self.key.proof(b"token", b"n").hex())


class Upgrade:
    """Machines that begin with the `last` release. Each node has its versions side by side."""

    def __init__(self, fleet: Fleet, last: Sequence[str]) -> None:
        self.fleet, self.last = fleet, last

    def tracker(self, name: str, *flags: str, **options: object) -> Machine:
        return self.fleet.tracker(name, *flags, wrapped=self.last, **options)

    def node(self, name: str, *by: Machine) -> Machine:
        """Start a node. As with the role and the chart, its join token stays in its settings."""
        joins, flags = [machine.at for machine in by], ["--layout", "releases"]
        if by and by[0].words[0] == "serve":
            flags += ["--join-token", self.join_token(by[0])]
        return self.fleet.member(name, *flags, by=joins, follow="app:*", wrapped=self.last)

    def join_token(self, tracker: Machine, *flags: str) -> str:
        return self.token(tracker, "join", *flags)

    def token(self, at: Machine, role: str, *flags: str) -> str:
        words = ("token", "new", "--role", role, "--data", str(at.data), *flags)
        return str(self.run(at, *words, is_old=bool(at.wrapped)).final["token"])

    def run(self, at: Machine, *words: str, is_old: bool = False) -> Done:
        words, wrapped = (*words, "--at", at.at, "--json"), self.last if is_old else ()
        return run(*words, env=self.fleet.env, cwd=self.fleet.folder, wrapped=wrapped)

    def push(self, at: Machine, tag: str, *flags: str) -> Done:
        """Push a file that has its tag as content, with the strew of that machine."""
        (self.fleet.folder / "site").mkdir(exist_ok=True)
        (self.fleet.folder / "site/tag").write_text(tag)
        words = ("push", "site", f"app:{tag}", "--wait", *DEADLINE, *flags)
        return self.run(at, *words, is_old=bool(at.wrapped))

    def begin(self, at: Machine, nodes: Sequence[Machine], *, is_locked: bool = False) -> None:
        """Have all nodes run app:1, with app:0 before it."""
        for tag in "01":
            done = self.push(at, tag, "--expect", str(len(nodes)))
            assert done.code == 0, done.out
        if is_locked:
            words = ("lock", "--data", str(at.data))
            until(lambda: self.run(at, *words, is_old=True).code == 0, "the lock", every_s=0.5)

    def refusals(self, at: Machine) -> dict[str, str]:
        """What `strew status` says of the machines that are away, by address."""
        return {it["address"]: it["refusal"] for it in self.run(at, "status").final["away_nodes"]}

    def require_caught_up(self, at: Machine, nodes: Sequence[Machine], tag: str) -> None:
        """Check that the nodes run a version, can go back, and that nothing is refused."""
        for node in nodes:
            until(lambda node=node: active(node) == tag, f"{node.name} to run app:{tag}")
            until(lambda node=node: readiness(node) == "ready\n", f"{node.name} to be ready")
            assert "Traceback" not in node.running.errors
        until(lambda: not self.refusals(at), "the refusals to end", every_s=0.5)
        done = self.run(at, "activate", "app:0", "--force", *DEADLINE)
        assert done.code == 0, done.out
        assert [active(node) for node in nodes] == ["0"] * len(nodes)


def upgraded(machine: Machine) -> None:
    """Restart a machine with this strew. It must have run until now."""
    assert machine.is_up(), machine.running.errors
    machine.wrapped = ()
    machine.restart()


def active(node: Machine) -> str:
    try:
        return (node.into / "app/current/tag").read_text()
    except FileNotFoundError:
        return ""


def belongings(node: Machine) -> dict[Path, bytes]:
    """The installed files of a node, its id and its credentials."""
    secrets = (node.data / "node.id", *node.data.glob("tls/*"))
    return {path: path.read_bytes() for path in (*node.into.rglob("*"), *secrets) if path.is_file()}


def readiness(machine: Machine) -> str:
    try:
        with urllib.request.urlopen(f"http://{machine.at}/readyz", timeout=20) as answer:
            return str(answer.read().decode())
    except urllib.error.HTTPError as refusal:
        with refusal:
            return refusal.read().decode()
