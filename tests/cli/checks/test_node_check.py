"""What doctor makes of a node's own account."""

from typing import Any

import pytest

from strew.api.formats.values import NodeSnapshot
from strew.cli.checks.node import check_node, judge
from strew.content.reference import Address
from strew.protocol.prefetches import DELETED
from strew.settings.config import load

HERE = Address("127.0.0.1", 7301)
HAS_ALL = {"complete": True, "state": "seeding", "sent_bytes": 5 << 20, "received_bytes": 0}
TAKES = {"complete": True, "state": "seeding", "sent_bytes": 0, "received_bytes": 64 << 20}
FETCHES = {"complete": False, "state": "fetching", "sent_bytes": 0, "received_bytes": 1 << 20}


def report(
    *swarms: dict[str, Any],
    links: int = 1,
    stale: bool = False,
    members: int = 0,
    suspects: int = 0,
) -> NodeSnapshot:
    return NodeSnapshot(
        id="0" * 32,
        links=links,
        announcer={
            "trackers": ["127.0.0.1:7300"],
            "stale": stale,
            "silent_s": 90.0 if stale else 1.0,
            "last_failure": "refused" if stale else "",
        },
        gossip={"living": members, "suspects": suspects},
        swarms={str(number): swarm for number, swarm in enumerate(swarms)},
    )


@pytest.mark.parametrize(
    ("node", "level", "word"),
    [
        (report(), "ok", "0 artifacts"),
        (report(HAS_ALL, links=0), "ok", "sent 5.00 MiB"),
        (report(HAS_ALL, FETCHES, links=3), "ok", "2 artifacts, 3 peers"),
        (report(FETCHES, links=0), "failed", "not connected to any node"),
        (report(HAS_ALL, stale=True), "failed", "1 artifacts"),
        (report(HAS_ALL, stale=True, members=2), "ok", "2 other members"),
        (report(members=20, suspects=2), "ok", "20 other members"),
        (report(members=20, suspects=3), "warning", "over UDP from 3 members"),
        (report(TAKES), "ok", "received 64.0 MiB"),
        (report(TAKES, members=2), "warning", "uploads nothing"),
        (report(TAKES | {"sent_bytes": 1 << 20}, members=2), "ok", "sent 1.00 MiB"),
        (report(FETCHES | {"state": "paused", "reason": "no space"}), "failed", "stopped"),
    ],
)
def test_a_node_is_judged(node: NodeSnapshot, level: str, word: str) -> None:
    finding = judge(HERE, node)
    assert (finding.check, finding.level) == ("sharing", level)
    assert word in finding.detail
    assert bool(finding.remedy) == (level != "ok")


def test_an_image_that_has_left_the_cache_is_no_failure() -> None:
    node = NodeSnapshot(id="0" * 32, inactive={"a": {"state": "failed", "reason": DELETED}})
    assert judge(HERE, node).level == "ok"


def test_a_fetch_that_could_not_begin_is_a_failure() -> None:
    node = NodeSnapshot(id="0" * 32, inactive={"a": {"state": "paused", "reason": "disk full"}})
    finding = judge(HERE, node)
    assert (finding.level, finding.remedy) == ("failed", "disk full")


def test_a_silent_tracker_is_named_as_the_reason() -> None:
    assert "1:30 (refused)" in judge(HERE, report(stale=True)).remedy


def test_where_nobody_answers_one_finding_says_so() -> None:
    flags = {"at": "127.0.0.1:1", "listen": "127.0.0.1:2", "fleet-key": "ab" * 32}
    (finding,) = check_node(load(flags, environ={}).settings)
    assert finding.level == "warning"
    assert "127.0.0.1:1 nor 127.0.0.1:2" in finding.detail and finding.remedy
