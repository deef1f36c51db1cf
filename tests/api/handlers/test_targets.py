"""Where Prometheus is sent: each process once, at an address that the caller reaches."""

from __future__ import annotations

import json
import re
import urllib.request
from pathlib import Path

import pytest
from aiohttp import hdrs

from strew.api.handlers.targets import Caller, targeting
from strew.discovery.announce.protocol import Peer
from strew.discovery.announce.records import NodeRecord
from strew.discovery.gossip.protocol import Member, MemberState
from strew.telemetry.steps import at_once
from strew_experiments.lab import namespaces
from tests.discovery.announce.makers import announce, peer_id, record
from tests.experiments.lab.root import needs_root
from tests.faults.hosts import Machines, bench_of
from tests.support.keyrings import keyring_of
from tests.support.processes import until
from tests.support.trees import make_file
from tests.tracker.served import served

OWN, OTHER = peer_id(1), peer_id(2)
OUTSIDE = Caller("10.0.0.1:7300", locally=False)
HERE = Caller("10.0.0.1:7300", locally=True)

BESIDE = "10.213.200.1"
"""One more address of the first machine of a bench."""


def member(host: str, state: MemberState = MemberState.ALIVE, *, zone: str = "") -> Member:
    return Member(OTHER, host, 7301, zone, state=state)


def seen_at(host: str, *follows: str) -> NodeRecord:
    return record(2, peer=Peer(OTHER, host, 7301, ""), follows=follows)


def listed(
    caller: Caller, *members: Member, announced: tuple[NodeRecord, ...] = (), own: str = "10.0.0.1"
) -> list[str]:
    """What is listed beside the process that is asked."""
    groups = at_once(targeting([Member(OWN, own, 7300), *members], announced, OWN, caller))
    addresses = [address for group in groups for address in group.targets]
    addresses.remove(caller.address)
    return addresses


@pytest.mark.parametrize(
    ("state", "found"),
    [
        (MemberState.ALIVE, ["10.0.0.2:7301"]),
        (MemberState.SUSPECT, ["10.0.0.2:7301"]),
        (MemberState.DEAD, ["10.0.0.2:7301"]),
        (MemberState.LEFT, []),
    ],
)
def test_who_died_stays_a_target_and_who_was_stopped_does_not(
    state: MemberState, found: list[str]
) -> None:
    assert listed(OUTSIDE, member("10.0.0.2", state)) == found


@pytest.mark.parametrize(
    ("claimed", "seen", "caller", "found"),
    [
        ("10.0.0.2", "10.0.0.2", OUTSIDE, ["10.0.0.2:7301"]),
        ("172.17.0.2", "10.0.0.2", OUTSIDE, ["10.0.0.2:7301"]),  # behind a NAT
        ("10.0.0.1", "127.0.0.1", OUTSIDE, ["10.0.0.1:7301"]),  # on the tracker's machine
        ("127.0.0.1", "127.0.0.1", OUTSIDE, []),  # the same, on loopback only
        ("127.0.0.1", "127.0.0.1", HERE, ["127.0.0.1:7301"]),
        ("127.0.0.1", "10.0.0.2", OUTSIDE, []),  # on another machine's loopback
        ("127.0.0.1", "10.0.0.2", HERE, []),
    ],
)
def test_a_node_is_listed_where_the_caller_reaches_it(
    claimed: str, seen: str, caller: Caller, found: list[str]
) -> None:
    announced = (seen_at(seen, "app:*"),)
    assert listed(caller, member(claimed), announced=announced) == found


def test_commands_are_no_targets() -> None:
    assert listed(OUTSIDE, announced=(seen_at("10.0.0.2"),)) == []
    assert listed(OUTSIDE, announced=(seen_at("10.0.0.2", "app:*"),)) == ["10.0.0.2:7301"]


def test_loopback_addresses_are_those_of_a_fleet_on_one_machine() -> None:
    assert listed(HERE, member("127.0.0.1", MemberState.DEAD)) == []
    dead = listed(HERE, member("127.0.0.1", MemberState.DEAD), own="127.0.0.1")
    assert dead == ["127.0.0.1:7301"]


def test_a_zone_is_a_group() -> None:
    members = [Member(OWN, "10.0.0.1", 7300), member("::1:2", zone="b")]
    groups = at_once(targeting(members, (), OWN, HERE))
    assert [(group.targets, group.labels) for group in groups] == [
        (("10.0.0.1:7300",), {"zone": ""}),
        (("[::1:2]:7301",), {"zone": "b"}),
    ]


@pytest.mark.parametrize(
    ("host", "found"),
    [
        ("10.0.0.1:8300", "10.0.0.1:8300"),  # a port that is forwarded
        ("localhost:7300", "localhost:7300"),
        ("10.0.0.1", "10.0.0.1:{port}"),
        ("[fd00::1]:7300", "[fd00::1]:7300"),
    ],
)
async def test_the_process_that_is_asked_has_the_name_the_caller_gave_it(
    host: str, found: str
) -> None:
    async with served() as on:
        on.tracker.adopt(OWN)
        await on.client.announce(announce(1))
        headers = {hdrs.HOST: host}
        async with on.session.get(on.url("/api/v1/targets"), headers=headers) as answer:
            groups = await answer.json()
    assert groups == [{"targets": [found.format(port=on.address.port)], "labels": {"zone": ""}}]


@pytest.mark.system
@needs_root
@pytest.mark.slow
def test_every_process_of_a_fleet_of_machines_lists_what_others_reach(tmp_path: Path) -> None:
    """All listen on all interfaces, as documented; one has the default, its loopback address, and
    one another address of the tracker's machine."""
    (tmp_path / "fleet").mkdir()
    with bench_of(3, tmp_path / "bench") as bench, Machines(tmp_path / "fleet", bench) as fleet:
        first, second, _ = (host.address for host in bench.hosts)

        def start(number: int, *words: str, data: str = "") -> None:
            wrapped = bench.wrapping(bench.hosts[number])
            folder = ("--data", data or f"{words[0]}{number}.data")
            fleet.start(*words, *folder, wrapped=wrapped).event("listening")

        def answer(number: int, host: str, port: int, path: str = "/api/v1/targets") -> bytes:
            with namespaces.within(bench.hosts[number].namespace):
                url, tls = f"https://{host}:{port}{path}", keyring_of(of=fleet.key).client
                with urllib.request.urlopen(url, timeout=90.0, context=tls) as answer:
                    return bytes(answer.read())

        follow = ("--follow", "app:*", "--into")
        start(0, "serve", "--listen", "0.0.0.0:7300", "--zone", "a")
        start(0, "node", "--join", "127.0.0.1:7300", "--listen", "0.0.0.0:7301", *follow, "0")
        start(1, "node", "--join", f"{first}:7300", "--listen", "0.0.0.0:7301", *follow, "1")
        start(2, "node", "--join", f"{first}:7300", *follow, "2")
        namespaces.run_batch("ip", [f"addr add {BESIDE}/32 dev lo"], bench.origin.namespace)
        beside = ("--join", f"{first}:7300", "--listen", f"{BESIDE}:7302", "--zone", "a")
        start(0, "node", *beside, "--follow", "site:*", "--into", "site", data="beside.data")
        expected = [
            {"targets": [f"{first}:7301", f"{second}:7301"], "labels": {"zone": ""}},
            {"targets": [f"{first}:7300", f"{BESIDE}:7302"], "labels": {"zone": "a"}},
        ]
        for caller in ((2, first, 7300), (0, first, 7300), (2, second, 7301)):
            heard = f"all to be known to {caller[1:]}"
            until(lambda arguments=caller: json.loads(answer(*arguments)) == expected, heard)
        push = ("push", str(make_file(tmp_path / "app", 1_000_000)), "site:1", "--wait")
        on = bench.wrapping(bench.origin)
        fleet.start(*push, "--at", f"{first}:7300", wrapped=on).event("result")
        counted = re.compile(r'strew_tracker_requests_total{code="(\d+)",op="telemetry"} [2-9]')
        found = until(
            lambda: counted.search(answer(0, first, 7300, "/metrics").decode()), "telemetry of both"
        )
        assert found[1] == "200"
