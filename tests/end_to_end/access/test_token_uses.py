"""A join token lets in as many machines as it has uses, at any number of trackers."""

import asyncio
import signal
import time
from collections.abc import Sequence
from pathlib import Path

import pytest

from strew.api.client.enrolling import enrol, without_certificate
from strew.content.reference import parse_address
from strew.errors import StrewError
from strew.security.certificates.authority import new_key, request_of
from tests.end_to_end.access.enrolling import (
    DAY_S,
    TRACKER,
    Computer,
    computers,
    skip,
    start_fleet,
    states,
)
from tests.end_to_end.access.two_trackers import SECOND, join
from tests.support.machines import Fleet, Machine
from tests.support.processes import until

pytestmark = [pytest.mark.slow, pytest.mark.virtual]

__all__ = ["computers"]

THIRD = "10.1.0.3:7300"


def let_in(token: str, trackers: Sequence[str]) -> int:
    """Ask at all these addresses at once, each time as a new machine. Returns how many got in."""

    async def ask(tracker: str) -> bool:
        try:
            async with without_certificate(parse_address(tracker)) as client:
                await enrol(client, token, request_of(new_key()), "0" * 32, "")
        except StrewError as error:
            assert "is used up" in error.message or "failed join attempts" in error.message
            return False
        return True

    async def ask_all() -> int:
        return sum(await asyncio.gather(*map(ask, trackers)))

    return asyncio.run(ask_all())


@pytest.fixture
def trackers(computers: list[Computer]) -> list[Computer]:
    first, second, *_ = computers
    start_fleet(first)
    join(second, first)
    return [first, second]


@pytest.mark.guard("security hole")
def test_of_machines_that_start_together_exactly_the_uses_get_in(
    computers: list[Computer], trackers: list[Computer]
) -> None:
    first, second, third, *_ = computers
    join(third, first)
    second.machine.delay_s = 0.05
    for uses in (1, 20):
        token = second.token("join", "--name=web", f"--uses={uses}")
        assert let_in(token, [TRACKER, SECOND, THIRD] * uses) == uses
        assert all(states(each)["web"] == ("used", uses) for each in (first, second, third))
    token = first.token("join", "--uses=3")
    first.stop()
    assert let_in(token, [SECOND, THIRD] * 3) == 3


def test_a_frozen_tracker_keeps_nobody_out_and_counts_nobody_twice(
    trackers: list[Computer],
) -> None:
    first, second = trackers
    token = first.token("join", "--name=web", "--uses=14")
    first.service.send_signal(signal.SIGSTOP)
    assert let_in(token, [SECOND] * 12) == 12
    first.service.send_signal(signal.SIGCONT)
    time.sleep(5)
    assert states(first)["web"] == states(second)["web"] == ("live", 12)
    assert let_in(token, [TRACKER, SECOND] * 2) == 2


def test_a_tracker_that_starts_learns_the_uses_before_it_grants_one(
    trackers: list[Computer],
) -> None:
    first, second = trackers
    token = first.token("join", "--uses=4")
    assert let_in(token, [TRACKER]) == 1
    first.service.kill()
    assert let_in(token, [SECOND] * 2) == 2
    second.machine.delay_s = 0.15
    first.serve()
    assert let_in(token, [TRACKER, SECOND] * 3) == 1


def test_no_use_comes_back(computers: list[Computer], trackers: list[Computer]) -> None:
    """Not by an eviction, a lapse, a new authority, or trackers that ran one at a time."""
    first, second, one, witness, _ = computers
    witness.node(STREW_JOIN_TOKEN=first.token("join"))  # a tracker that starts alone asks it
    token = first.token("join", "--name=web", "--uses=7", "--ephemeral", "--for=90d")
    one.node(STREW_JOIN_TOKEN=token)
    first.admin("evict", one.machine.host)
    one.stop()
    assert let_in(token, [SECOND]) == 1
    skip(31 * DAY_S, computers)
    time.sleep(70)
    assert token[:16] not in (first.data / "enrolled.jsonl").read_text()
    first.admin("lock", "--new-authority")
    second.stop()
    assert let_in(token, [TRACKER] * 2) == 2
    first.stop()
    second.serve(f"--join={TRACKER}")
    assert let_in(token, [SECOND] * 2) == 2
    first.serve()
    time.sleep(5)
    assert states(first)["web"] == states(second)["web"] == ("live", 6)
    assert let_in(token, [TRACKER, SECOND] * 2) == 1


def new_token(members: Fleet, tracker: Machine, *flags: str) -> str:
    where = ("--at", tracker.at, "--data", str(tracker.data))
    return str(members.call("token", "new", "--role=join", *flags, *where).final["token"])


def wait_for_uses(members: Fleet, token: str, uses: int) -> None:
    def counted(tracker: Machine) -> list[int]:
        listed = members.call("token", "ls", "--at", tracker.at, "--data", str(tracker.data))
        return [it["joined"] for it in listed.final["tokens"] if token.startswith(it["id"])]

    until(lambda: all(counted(it) == [uses] for it in members.machines.values()), f"{uses} uses")


@pytest.mark.real
@pytest.mark.system
def test_trackers_on_one_database_grant_each_use_once(tmp_path: Path, database_url: str) -> None:
    with Fleet(tmp_path, empty=True) as members:
        one, other = (members.tracker(name, "--state", database_url) for name in ("a", "b"))
        token = new_token(members, one, "--uses=7")
        wait_for_uses(members, token, 0)
        assert let_in(token, [one.at, other.at] * 7) == 7
        wait_for_uses(members, token, 7)
