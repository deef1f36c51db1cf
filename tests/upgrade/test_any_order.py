"""A fleet of the last release is upgraded in any order. Meanwhile each mismatch is refused with
both versions, and in the end nothing is lost."""

import re
import shlex
import sys
from collections.abc import Sequence

import aiohttp
import pytest

from strew.errors import CutOffError, PartialError
from tests.support.machines import Machine
from tests.support.processes import Done, run, until
from tests.upgrade.upgrades import (
    DEADLINE,
    MISMATCH,
    Upgrade,
    active,
    belongings,
    readiness,
    upgraded,
)

pytestmark = pytest.mark.slow

GUARD = pytest.mark.guard("lost data")


def logs_mismatch(machine: Machine) -> None:
    until(lambda: MISMATCH.search(machine.running.errors), f"the log of {machine.name} to say why")


def require_failure_for(machine: Machine, done: Done) -> None:
    assert done.code == PartialError.exit_code, done.out
    assert MISMATCH.search(done.out) and f"{machine.at}) is refused" in done.out, done.out


@pytest.mark.parametrize("key", [pytest.param("made", marks=GUARD), "set", "locked"])
def test_the_tracker_first(upgrade: Upgrade, key: str) -> None:
    is_locked = key == "locked"
    if key == "made":
        del upgrade.fleet.env["STREW_FLEET_KEY"]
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
    assert readiness(late) == "ready\n"  # so Kubernetes keeps its pace
    assert readiness(tracker) == "ready\n"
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


def test_a_command_with_only_the_fleet_key_is_refused(upgrade: Upgrade) -> None:
    fleet = upgrade.fleet
    tracker = fleet.tracker("tracker")
    (fleet.folder / "file").write_text("text")
    env = fleet.env | {"HOME": str(fleet.folder / "elsewhere")}

    def said(*words: str) -> str:
        words = (*words, "--at", tracker.at, "--json")
        done = run(*words, env=env, cwd=fleet.folder, wrapped=upgrade.last)
        assert done.code, done.out
        return str(done.final["message"])

    for words in (("status",), ("push", "file", "app:1"), ("get", "app:1", "-o", "copy")):
        assert MISMATCH.search(said(*words))
    assert upgrade.run(tracker, "ls").final["names"] == []
    assert upgrade.run(tracker, "lock", "--force", "--data", str(tracker.data)).code == 0
    assert "the fleet key is not enough" in said("status")


def one_of_two_first(upgrade: Upgrade, first: Machine, second: Machine) -> None:
    """The trackers are upgraded one after the other, and each has a node of its protocol."""
    early, late = upgrade.node("early", first, second), upgrade.node("late", second, first)
    upgrade.begin(first, (early, late))
    upgraded(first)
    token = upgrade.join_token(first)  # the role and the chart ask for one now
    if "--state" in first.flags:  # the chart replaces the other tracker only after this
        until(lambda: readiness(first) == "ready\n", "the tracker to be ready beside the other")
    else:
        done = upgrade.push(first, "9")
        assert done.final["code"] == CutOffError.code and MISMATCH.search(done.out), done.out
        done = upgrade.run(first, "token", "revoke", token[:16], "--data", str(first.data))
        assert done.code == 5 and f"tracker {second.at} still accepts it" in done.out, done.out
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
    # until then, the last release takes a denial for a wrong key at its first start, and exits
    until((late.data / "names.json").exists, "the node to save its names")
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
        look.go("/members", upgrade.token(tracker, "read"))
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
    headers = {"Authorization": f"Bearer {upgrade.token(tracker, 'read')}"}
    async with (
        aiohttp.ClientSession(f"https://{tracker.at}") as session,
        session.get("/api/v1/names", headers=headers, ssl=False) as answer,
    ):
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
    reason = MISMATCH if is_sharer_old else re.compile("from a newer version of strew")
    assert done.code and reason.search(" ".join(done.err.split())), done.err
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
