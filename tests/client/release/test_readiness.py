"""When a rollout may begin, against a scripted tracker."""

from functools import partial

import pytest

from tests.client.scripted import NEVER, NEW, OLD, Machine, Tracker

staging = partial(Machine, layout="releases")


@pytest.mark.parametrize(("quorum", "code"), [("2", 0), ("50%", 0), ("3", 8), ("51%", 8), ("5", 8)])
def test_no_rollout_begins_without_its_quorum(quorum: str, code: int) -> None:
    tracker = Tracker(staging(1), staging(2), staging(3, done_s=NEVER), staging(4, done_s=NEVER))
    before = dict(tracker.records)
    assert tracker.run("activate", "app:2", "--quorum", quorum, "--waves", "1,100%").code == code
    assert (tracker.records == before) is bool(code)


@pytest.mark.parametrize(("done_s", "code"), [(0.0, 0), (NEVER, 8)])
def test_machines_that_a_restarted_tracker_expects_back_count_for_the_quorum(
    done_s: float, code: int
) -> None:
    tracker = Tracker(staging(1), staging(2, done_s=done_s, returns_s=20.0))
    assert tracker.run("activate", "app:2").code == code
    assert tracker.now_s >= 20.0
    assert tracker.records["app:current"].artifact == (OLD if code else NEW)


@pytest.mark.parametrize("deadline", ["0.1s", "3s", "5s", "1m"])
def test_a_refusal_comes_before_any_deadline(deadline: str) -> None:
    done = Tracker(staging(1, done_s=NEVER)).run("activate", "app:2", "--deadline", deadline)
    assert done.code == 8 and "do not have app:2 yet" in done.err
