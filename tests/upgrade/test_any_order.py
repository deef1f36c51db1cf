"""A fleet of the last release is upgraded in any order. Meanwhile each mismatch is refused with
both versions, and in the end nothing is lost."""

import re
import shlex
import sys
import urllib.error
import urllib.request
from collections.abc import Iterator, Sequence
from pathlib import Path

import aiohttp
import pytest

from strew import __version__
from strew.errors import CutOffError, PartialError
from tests.support.machines import Fleet, Machine
from tests.support.processes import Done, run, until
from tests.upgrade.released import LAST

pytestmark = pytest.mark.slow

GUARD = pytest.mark.guard("lost data")

MISMATCH = re.compile(
    rf"strew {re.escape(LAST)}[^(]* \(protocol \d+\) and strew {re.escape(__version__)} "
    rf"\(protocol \d+\) do not work together.*upgrade the older one to {re.escape(__version__)}",
    re.DOTALL,
)

DEADLINE = ("--deadline", "60s")
"""A command that ran into it would have another exit code."""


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
        words = ("token", "new", "--role", "join", "--data", str(tracker.data), *flags)
        return str(self.run(tracker, *words, is_old=bool(tracker.wrapped)).final["token"])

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


@pytest.fixture
def upgrade(tmp_path: Path, last: Sequence[str]) -> Iterator[Upgrade]:
    with Fleet(tmp_path, empty=True) as fleet:
        yield Upgrade(fleet, last)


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
    secrets = (node.data / "node.id", node.data / "fleet.key", *node.data.glob("tls/*"))
    return {path: path.read_bytes() for path in (*node.into.rglob("*"), *secrets) if path.is_file()}


def readiness(machine: Machine) -> str:
    try:
        with urllib.request.urlopen(f"http://{machine.at}/readyz", timeout=20) as answer:
            return str(answer.read().decode())
    except urllib.error.HTTPError as refusal:
        with refusal:
            return refusal.read().decode()


def logs_mismatch(machine: Machine) -> None:
    until(lambda: MISMATCH.search(machine.running.errors), f"the log of {machine.name} to say why")


def require_failure_for(machine: Machine, done: Done) -> None:
    assert done.code == PartialError.exit_code, done.out
    assert MISMATCH.search(done.out) and f"{machine.at}) is refused" in done.out, done.out


@pytest.mark.parametrize("is_locked", [pytest.param(False, marks=GUARD), True])
def test_the_tracker_first(upgrade: Upgrade, is_locked: bool) -> None:
    tracker = upgrade.tracker("tracker")
    early, late = upgrade.node("early", tracker), upgrade.node("late", tracker)
    upgrade.begin(tracker, (early, late), is_locked=is_locked)
    before = belongings(late)
    upgraded(tracker)
    upgraded(early)

    for words in (("status",), ("ls",), ("push", "site", "app:9"), ("rollback", "app")):
        done = upgrade.run(tracker, *words, is_old=True)
        assert done.code and MISMATCH.search(done.final["message"]), done.out
    require_failure_for(late, upgrade.push(tracker, "2"))
    require_failure_for(late, upgrade.run(tracker, "rollback", "app", *DEADLINE))
    require_failure_for(late, upgrade.run(tracker, "activate", "app:2", "--force", *DEADLINE))
    assert upgrade.push(tracker, "3", "--expect", "1").code == 0
    assert upgrade.run(tracker, "rm", "app:1").code == 0
    ((address, reason),) = upgrade.refusals(tracker).items()
    assert address == late.at and MISMATCH.search(reason)
    assert MISMATCH.search(upgrade.fleet.call_plain("status", "--at", tracker.at).out)

    late.restart()  # a machine may boot with its old package
    logs_mismatch(late)
    assert readiness(late) == readiness(tracker) == "ready\n"  # so Kubernetes keeps its pace
    assert len(re.findall("do not work together", tracker.running.errors)) == 1
    assert (active(early), active(late)) == ("3", "1") and belongings(late) == before
    upgraded(late)
    upgrade.require_caught_up(tracker, (early, late), "3")


@pytest.mark.parametrize("is_locked", [False, pytest.param(True, marks=GUARD)])
def test_the_nodes_first(upgrade: Upgrade, is_locked: bool) -> None:
    tracker = upgrade.tracker("tracker")
    early, late = upgrade.node("early", tracker), upgrade.node("late", tracker)
    upgrade.begin(tracker, (early, late), is_locked=is_locked)
    before = belongings(early)
    upgraded(early)

    until(lambda: MISMATCH.search(readiness(early)), "the node to say why it is not ready")
    for words in (("status",), ("push", "site", "app:9"), ("rm", "app:1")):
        done = upgrade.run(tracker, *words)
        assert done.code and MISMATCH.search(done.out), done.out
    assert upgrade.push(tracker, "2").code == 0
    listed = upgrade.run(tracker, "status", is_old=True).final
    assert [machine["address"] for machine in listed["away_nodes"]] == [early.at]
    assert len(re.findall("do not work together", early.running.errors)) == 1
    assert (active(early), active(late)) == ("1", "2") and belongings(early) == before

    upgraded(tracker)
    upgraded(late)
    upgrade.require_caught_up(tracker, (early, late), "2")


def one_of_two_first(upgrade: Upgrade, first: Machine, second: Machine) -> None:
    """The trackers are upgraded one after the other, and each has a node of its protocol."""
    early, late = upgrade.node("early", first, second), upgrade.node("late", second, first)
    upgrade.begin(first, (early, late))
    upgraded(first)
    assert upgrade.join_token(first)  # the role and the chart ask for one now
    if "--state" in first.flags:  # the chart replaces the other tracker only after this
        until(lambda: readiness(first) == "ready\n", "the tracker to be ready beside the other")
    else:
        done = upgrade.push(first, "9")
        assert done.final["code"] == CutOffError.code and MISMATCH.search(done.out), done.out
    upgraded(early)

    until(lambda: early.port in first.nodes(), "the node to find its tracker")
    require_failure_for(late, upgrade.push(first, "2"))
    assert MISMATCH.search(upgrade.refusals(first)[second.at])
    assert late.port not in first.nodes() and readiness(early) == "ready\n"
    assert (active(early), active(late)) == ("2", "1")

    upgraded(second)
    upgraded(late)
    upgrade.require_caught_up(second, (early, late), "2")


@GUARD
def test_one_of_two_trackers_first(upgrade: Upgrade) -> None:
    first = upgrade.tracker("first")
    token = upgrade.join_token(first, "--tracker")
    second = upgrade.tracker("second", "--join", first.at, "--join-token", token)
    one_of_two_first(upgrade, first, second)


@pytest.mark.system
def test_one_of_two_trackers_on_a_database_first(upgrade: Upgrade, database_url: str) -> None:
    first, second = (upgrade.tracker(name, "--state", database_url) for name in ("first", "second"))
    one_of_two_first(upgrade, first, second)


@GUARD
def test_without_a_tracker(upgrade: Upgrade) -> None:
    """The first machine to be upgraded is in nobody's --join, so no refused one calls it."""
    seed = upgrade.node("seed")
    early, late = upgrade.node("early", seed), upgrade.node("late", seed)
    upgrade.fleet.all_know()
    upgrade.begin(early, (seed, early, late))
    before = belongings(late)
    upgraded(early)
    until(lambda: MISMATCH.search(readiness(early)), "the node to say why it is not ready")
    assert upgrade.refusals(early).keys() == {seed.at, late.at}
    assert all(map(MISMATCH.search, upgrade.refusals(early).values()))

    upgraded(seed)
    upgrade.fleet.all_know("seed", "early")
    require_failure_for(late, upgrade.push(early, "2"))
    late.restart()
    logs_mismatch(late)
    assert (active(seed), active(late)) == ("2", "1") and belongings(late) == before
    upgraded(late)
    upgrade.require_caught_up(seed, (seed, early, late), "2")


@pytest.mark.system
def test_the_dashboard_says_why_a_machine_is_refused(upgrade: Upgrade) -> None:
    pytest.importorskip("playwright")
    from tests.dashboard.browser import browser, looking

    tracker = upgrade.tracker("tracker")
    node = upgrade.node("node", tracker)
    upgrade.begin(tracker, (node,))
    peer = node.node()["id"]
    upgraded(tracker)
    upgrade.push(tracker, "2")
    with browser() as shown, looking(shown, f"http://{tracker.at}/") as look:
        look.go("/members", upgrade.fleet.key.viewer_token())
        assert MISMATCH.search(look.has("do not work together").inner_text())
        assert "everywhere" not in look.page.get_by_label("numbers").inner_text()
        look.has("refused")
        look.go(f"/machine/{peer}")
        look.has("Last contact")
        assert MISMATCH.search(look.has("do not work together").inner_text())
        look.complaints[:] = [it for it in look.complaints if "404" not in it]  # for its reports


async def test_a_program_with_aiohttp_and_tls_is_not_taken_for_the_last_release(
    upgrade: Upgrade,
) -> None:
    tracker = upgrade.fleet.tracker("tracker")
    words = ("token", "new", "--role", "read", "--data", str(tracker.data))
    tokens = upgrade.run(tracker, *words).final["token"], upgrade.fleet.key.viewer_token()
    async with aiohttp.ClientSession(f"https://{tracker.at}") as session:
        for token in tokens:
            headers = {"Authorization": f"Bearer {token}"}
            async with session.get("/api/v1/names", headers=headers, ssl=False) as answer:
                assert await answer.json() == []


@pytest.mark.parametrize("flags", [(), ("--no-tls",)], ids=["encrypted", "plain"])
@pytest.mark.parametrize("is_sharer_old", [False, True])
def test_a_ticket_is_refused(upgrade: Upgrade, is_sharer_old: bool, flags: Sequence[str]) -> None:
    fleet, old = upgrade.fleet, upgrade.last
    shares, gets = (old, ()) if is_sharer_old else ((), old)
    (fleet.folder / "file").write_text("text")
    sharer = fleet.start("share", "file", "--listen", "127.0.0.1", *flags, wrapped=shares)
    ticket = sharer.event("shared")["ticket"]
    done = run("get", ticket, "-o", "copy", env=fleet.env, cwd=fleet.folder, wrapped=gets)
    assert done.code and MISMATCH.search(" ".join(done.err.split())), done.err
    assert not (fleet.folder / "copy").exists()


@pytest.mark.parametrize("is_sender_old", [False, True])
def test_a_strew_that_cp_was_told_to_use_is_refused(upgrade: Upgrade, is_sender_old: bool) -> None:
    fleet, old = upgrade.fleet, upgrade.last
    sends, takes = (old, ()) if is_sender_old else ((), old)
    (fleet.folder / "file").write_text("text")
    there = shlex.join(["env", f"PYTHONPATH={fleet.env['PYTHONPATH']}", *takes])
    words = ("cp", "file", "host:copy", "--listen", "127.0.0.1", "--rsh", "sh -c 'exec sh' --")
    words += ("--remote-strew", f"{there} {sys.executable} -m strew")
    done = run(*words, env=fleet.env, cwd=fleet.folder, wrapped=sends)
    assert done.code and MISMATCH.search(" ".join(done.err.split())), done.err
    assert not (fleet.folder / "copy").exists()
