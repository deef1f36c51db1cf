"""The uses of a join token at real trackers: beside a released one, and on one database."""

from pathlib import Path

import pytest

from tests.end_to_end.access.test_token_uses import let_in
from tests.support.members import Members, Process
from tests.support.processes import until

pytestmark = pytest.mark.slow


def new_token(members: Members, tracker: Process, *flags: str) -> str:
    where = ("--at", tracker.at, "--data", str(tracker.data))
    return str(members.call("token", "new", "--role=join", *flags, *where).final["token"])


def wait_for_uses(members: Members, token: str, uses: int) -> None:
    def counted(tracker: Process) -> list[int]:
        listed = members.call("token", "ls", "--at", tracker.at, "--data", str(tracker.data))
        return [it["joined"] for it in listed.final["tokens"] if token.startswith(it["id"])]

    until(lambda: all(counted(it) == [uses] for it in members.machines.values()), f"{uses} uses")


def test_a_released_tracker_learns_the_sum(tmp_path: Path, last: tuple[str, ...]) -> None:
    with Members(tmp_path) as members:
        old = members.tracker("old", wrapped=last)
        for_tracker = new_token(members, old, "--tracker")
        del members.env["STREW_FLEET_KEY"]
        new = members.tracker("new", "--join", old.at, "--join-token", for_tracker)
        token = new_token(members, new, "--uses=6")
        wait_for_uses(members, token, 0)
        assert let_in(token, [old.at, new.at] * 3) == 6
        wait_for_uses(members, token, 6)
        assert let_in(token, [old.at, new.at]) == 0


@pytest.mark.system
def test_trackers_on_one_database_grant_each_use_once(tmp_path: Path, database_url: str) -> None:
    with Members(tmp_path) as members:
        one, other = (members.tracker(name, "--state", database_url) for name in ("a", "b"))
        token = new_token(members, one, "--uses=7")
        wait_for_uses(members, token, 0)
        assert let_in(token, [one.at, other.at] * 7) == 7
        wait_for_uses(members, token, 7)
