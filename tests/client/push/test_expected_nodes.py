"""Which nodes are waited for after a push, and when one is given up."""

from typing import Any

import msgspec
import pytest

from strew.api.formats.values import SwarmNode, SwarmReport
from strew.client.fleet.addresses import address_of
from strew.client.fleet.waiting import (
    JOIN_S,
    PAUSED_S,
    RECONNECT_S,
    RESTART_S,
    RETRY_S,
    STALLED_S,
    START_S,
)
from strew.client.push.expected_nodes import ExpectedNodes
from strew.client.release.wave_progress import WAIT_FOR_ALL, WaveProgress
from strew.protocol.releases import HOOK_RUNS
from strew.tracker.view.summaries import summary_of
from tests.api.formats.makers import named
from tests.api.formats.makers import node as machine
from tests.telemetry.boards import ARTIFACT, peer

NOW_S = 100.0


def node(number: int, state: str = "fetching", **fields: Any) -> SwarmNode:
    values: dict[str, Any] = {
        "id": peer(number),
        "host": f"10.0.0.{number}",
        "port": 7301,
        "zone": "",
        "state": state,
        "follows": True,
        "origin": False,
        "have_chunks": 0,
        "received_bytes": 0,
        "received_origin_bytes": 0,
        "duplicate_bytes": 0,
        "sent_bytes": 0,
        "received_bytes_per_s": 0.0,
        "sent_bytes_per_s": 0.0,
        "heard_s": 0.0,
    }
    return SwarmNode(**values | fields)


def report(*nodes: SwarmNode, returning_s: float = 0.0) -> SwarmReport:
    return SwarmReport(
        summary=summary_of(ARTIFACT, 1000, 10, nodes),
        references=("app:1",),
        published_s=1.0,
        nodes=nodes,
        returning_s=returning_s,
    )


def test_followers_are_waited_for_and_nodes_that_join_later_are_not() -> None:
    nodes = ExpectedNodes(NOW_S, NOW_S)
    nodes.update(report(node(1), node(2, "waiting")), NOW_S)
    assert (nodes.total, nodes.is_over(NOW_S)) == (2, False)
    nodes.update(report(node(1, "seeding"), node(2, "seeding"), node(3)), NOW_S + 1.0)
    assert (nodes.done, nodes.total, nodes.is_over(NOW_S + 1.0)) == (2, 2, True)


def test_a_node_is_not_done_while_its_hook_runs() -> None:
    nodes = ExpectedNodes(NOW_S, NOW_S)
    nodes.update(report(node(1, "seeding", done_s=0.5), node(2)), NOW_S + 1.0)
    nodes.update(report(node(1, reason=HOOK_RUNS), node(2, "seeding")), NOW_S + 2.0)
    assert (nodes.done, nodes.is_over(NOW_S + 2.0)) == (1, False)


@pytest.mark.parametrize(("cause", "is_over"), [("", False), ("cut-off", True), ("stalled", True)])
def test_a_running_hook_is_no_stall_while_its_node_is_heard(cause: str, is_over: bool) -> None:
    nodes = ExpectedNodes(NOW_S, NOW_S)
    nodes.update(report(node(1, reason=HOOK_RUNS)), NOW_S)
    nodes.update(report(node(1, reason=HOOK_RUNS, cause=cause)), NOW_S + 2 * STALLED_S)
    assert nodes.is_over(NOW_S + 2 * STALLED_S) is is_over


def test_nodes_that_reconnect_to_a_restarted_tracker_count() -> None:
    nodes = ExpectedNodes(NOW_S, NOW_S)
    nodes.update(report(returning_s=20.0), NOW_S)
    assert not nodes.is_over(NOW_S)
    nodes.update(report(node(1, "seeding"), returning_s=10.0), NOW_S + 10.0)
    assert not nodes.is_over(NOW_S + 10.0)
    nodes.update(report(node(1, "seeding"), node(2)), NOW_S + 12.0)
    assert (nodes.done, nodes.total, nodes.is_over(NOW_S + 12.0)) == (1, 2, False)


@pytest.mark.parametrize(
    ("after_s", "fields"),
    [
        (RETRY_S, {"state": "failed", "reason": "name refused"}),
        (PAUSED_S, {"state": "paused", "reason": "no space"}),
        (RESTART_S, {"cause": "ended", "heard_s": 1000.0}),
        (START_S, {"state": "waiting"}),
        (START_S, {"cause": "no-holder"}),
        (STALLED_S, {}),
    ],
)
def test_a_stuck_node_is_given_up_in_time(after_s: float, fields: dict[str, Any]) -> None:
    nodes = ExpectedNodes(NOW_S, None)
    stuck = node(1, **fields)
    for passed_s in (0.0, after_s - 0.1):
        nodes.update(report(stuck), NOW_S + passed_s)
        assert not nodes.is_over(NOW_S + passed_s)
    nodes.update(report(stuck), NOW_S + after_s)
    assert nodes.is_over(NOW_S + after_s)
    (missing,) = nodes.missing
    assert address_of(missing.node) == "10.0.0.1:7301" and missing.why


def test_a_node_that_fails_now_is_given_up_at_once() -> None:
    nodes = ExpectedNodes(NOW_S, NOW_S)
    nodes.update(report(node(1)), NOW_S)
    nodes.update(report(node(1, "failed")), NOW_S + 1.0)
    assert nodes.is_over(NOW_S + 1.0)


def test_a_slow_node_is_waited_for() -> None:
    nodes = ExpectedNodes(NOW_S, NOW_S)
    for chunks in range(10):
        now = NOW_S + chunks * (STALLED_S - 1.0)
        nodes.update(report(node(1, have_chunks=chunks)), now)
        assert not nodes.is_over(now)
    trickle = node(1, have_chunks=9, received_bytes_per_s=10.0, cause="few-neighbours")
    nodes.update(report(trickle), now + STALLED_S)
    assert not nodes.is_over(now + STALLED_S)


def test_reports_from_before_the_publication_do_not_count() -> None:
    nodes = ExpectedNodes(NOW_S, NOW_S)
    nodes.update(
        report(node(1, "seeding", heard_s=5.0), node(2, "failed", heard_s=5.0)), NOW_S + 1.0
    )
    assert (nodes.done, nodes.is_over(NOW_S + 1.0)) == (0, False)


def test_a_node_that_is_no_longer_listed_may_come_back_for_a_while() -> None:
    nodes = ExpectedNodes(NOW_S, NOW_S)
    nodes.update(report(node(1), node(2)), NOW_S)
    nodes.update(report(node(1, "seeding")), NOW_S + RECONNECT_S)
    assert not nodes.is_over(NOW_S + RECONNECT_S)
    nodes.judge(NOW_S + RECONNECT_S + 1.0)
    assert nodes.is_over(NOW_S + RECONNECT_S + 1.0)
    assert "not seen" in nodes.missing[0].why


def test_a_machine_that_lost_its_folder_is_still_one_machine() -> None:
    nodes = ExpectedNodes(NOW_S, NOW_S)
    nodes.update(report(node(1)), NOW_S)
    nodes.update(report(node(2, "seeding", host="10.0.0.1")), NOW_S + 1.0)
    assert (nodes.done, nodes.total) == (1, 1)


def test_the_node_that_is_pushed_to_counts_if_it_follows_the_name() -> None:
    nodes = ExpectedNodes(NOW_S, NOW_S)
    disk_full = node(1, "paused", origin=True, reason="no space")
    nodes.update(report(disk_full, node(2, "seeding", origin=True, follows=False)), NOW_S)
    assert (nodes.total, nodes.is_over(NOW_S)) == (1, False)
    nodes.update(report(disk_full), NOW_S + PAUSED_S)
    assert [machine.why for machine in nodes.missing] == ["no space"]


def test_nodes_that_install_a_later_version_are_not_missing() -> None:
    nodes = ExpectedNodes(NOW_S, NOW_S)
    nodes.update(report(node(1, "seeding"), node(2)), NOW_S)
    later = msgspec.structs.replace(report(node(1, "seeding")), newer=("app:2",))
    nodes.update(later, NOW_S + 1.0)
    assert (nodes.done, nodes.total, nodes.replaced) == (1, 1, 1)
    assert nodes.is_over(NOW_S + 1.0)


def test_the_expected_number_of_nodes_is_waited_for() -> None:
    nodes = ExpectedNodes(NOW_S, NOW_S, 2)
    nodes.update(report(node(1, "seeding")), NOW_S)
    assert (nodes.total, nodes.is_over(NOW_S)) == (2, False)
    assert nodes.is_over(NOW_S + JOIN_S)
    nodes.update(report(node(1, "seeding"), node(2, "seeding"), node(3)), NOW_S + 1.0)
    assert (nodes.done, nodes.is_over(NOW_S + 1.0)) == (2, True)


def test_the_old_id_of_a_machine_does_not_replace_its_new_one() -> None:
    """A report may list both."""
    nodes = ExpectedNodes(NOW_S, NOW_S)
    nodes.update(report(node(1)), NOW_S)
    old = node(1, "failed", cause="ended")
    for after_s in range(1, 40):
        new = node(2, host=old.host, have_chunks=after_s)
        nodes.update(report(old, new), NOW_S + after_s)
        assert list(nodes.machines) == [new.id]
        assert not nodes.is_over(NOW_S + after_s)


@pytest.mark.parametrize("expected", [None, 2])
def test_an_old_id_is_not_waited_for_once_the_tracker_has_dropped_it(expected: int | None) -> None:
    nodes = ExpectedNodes(NOW_S, NOW_S, expected)
    old, new = node(1, "waiting"), node(2, "seeding", host=node(1).host)
    nodes.update(report(old, new, node(3)), NOW_S)
    nodes.update(report(new, node(3, "seeding")), NOW_S + 1.0)
    assert (nodes.done, nodes.total, nodes.is_over(NOW_S + 1.0)) == (2, 2, True)


def test_a_follower_that_was_away_is_waited_for_when_it_returns() -> None:
    """Unlike a machine that is new in the fleet."""
    nodes = ExpectedNodes(NOW_S, None)
    nodes.away = {peer(2)}
    nodes.update(report(node(1)), NOW_S)
    nodes.update(report(node(1, "seeding"), node(2), node(3)), NOW_S + 1.0)
    assert (nodes.done, nodes.total, nodes.is_over(NOW_S + 1.0)) == (1, 2, False)


@pytest.mark.parametrize("layout", ["releases", "flat"])
@pytest.mark.parametrize("result", ["done", "failed"])
def test_the_failure_of_an_earlier_push_does_not_count(layout: str, result: str) -> None:
    """Another tracker may take some seconds to pass on that the hook has run again."""
    pushed, pointer = named("2", "2", 10), named("current", "2", 11)
    activation = WaveProgress(pointer, (), NOW_S, WAIT_FOR_ALL, pushed=pushed)
    nodes = ExpectedNodes(NOW_S, NOW_S, activation=activation)
    failed = report(node(1, "failed", reason="its hook exited with code 1", have_chunks=10))
    earlier = machine(peer(1), "2", "failed", layout=layout)
    for now in (NOW_S, NOW_S + RETRY_S + 1.0):
        nodes.update(failed, now)
        nodes.update_rows([earlier], [], now)
        assert not nodes.is_over(now)

    release = msgspec.structs.replace(earlier.deployment.releases[0], version=11, state=result)
    deployment = msgspec.structs.replace(earlier.deployment, releases=(release,))
    nodes.update_rows([msgspec.structs.replace(earlier, deployment=deployment)], [], now)
    assert (nodes.is_over(now), nodes.done) == (True, int(result == "done"))
