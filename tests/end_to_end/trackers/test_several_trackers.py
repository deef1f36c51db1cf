"""Several trackers, on one database or by gossip alone, as processes that die."""

import asyncio
import time
from contextlib import closing
from pathlib import Path

import aiohttp
import pytest

from strew.api.client.client import NodeClient
from strew.api.client.negotiating import Negotiator
from strew.content.digest import ArtifactId
from strew.content.reference import Address, Name
from strew.errors import UnavailableError
from strew.security.certificates.authority import pin_of_authority
from strew.security.certificates.holders import Holder
from strew.security.certificates.holding import HeldCertificate
from strew.security.key_files import new_signing_key
from strew.tracker.postgres.database import Database
from strew.tracker.postgres.shared_files import SharedHolders
from tests.end_to_end.trackers.pairs import KINDS, WITHIN_S, start
from tests.support.machines import Fleet, Machine
from tests.support.postgres import PASSWORD, server
from tests.support.processes import until
from tests.support.promises import Measured
from tests.support.trees import make_file, same_bytes

pytestmark = [pytest.mark.slow, pytest.mark.virtual]

MOVES_WITHIN_S = 10.0
"""The promise: a node whose tracker died has another one so soon."""


@pytest.mark.guard("lost data")
@pytest.mark.parametrize("kind", KINDS)
def test_a_file_outlives_the_tracker_it_was_pushed_to(
    kind: str, request: pytest.FixtureRequest, tmp_path: Path
) -> None:
    with Fleet(tmp_path, empty=True) as fleet:
        one, two = start(fleet, kind, request)
        file = make_file(tmp_path / "1/app", 300_000)
        artifact = fleet.publish(file, "app:1", one)
        until(lambda: two.api.transfer(artifact).get("stage") == "done", "a copy", WITHIN_S)
        one.kill()
        # the name was signed by the other tracker; this one has added its signature
        trusted = two.running.event("listening")["publisher"]
        late = fleet.member("late", "--trust", trusted, by=[two.at], follow="app:*")
        late.has(file, artifact, within_s=WITHIN_S)
        assert two.names("app:1") == artifact
        copy = tmp_path / "copy"
        got = fleet.call("get", "app:1", "--at", two.at, "-o", str(copy))
        assert got.code == 0 and same_bytes(file, copy)


@pytest.mark.system
@pytest.mark.real
def test_no_name_is_lost_or_given_twice_when_a_tracker_dies(
    database_url: str, tmp_path: Path, measured: Measured
) -> None:
    with Fleet(tmp_path, empty=True) as fleet:
        fleet.env["STREW_STATE"] = database_url
        one, two = fleet.tracker("one"), fleet.tracker("two")
        nodes = [
            fleet.member(f"node{number}", by=[one.at, two.at], follow="app:*") for number in (1, 2)
        ]
        file = make_file(tmp_path / "1/app", 100_000)
        artifact = fleet.publish(file, "other:1", one)
        until(lambda: two.api.transfer(artifact).get("stage") == "done", "a copy", WITHIN_S)
        references = [Name("app", f"v{number}") for number in range(20)]
        killed_s = asyncio.run(publish_all(fleet, artifact, references, one, two))
        ports = {node.port for node in nodes}
        until(
            lambda: (
                ports
                <= {listed["port"] for listed in two.api.json("nodes") if listed["lease_s"] > 0}
            ),
            "all nodes to announce to the other tracker",
            WITHIN_S,
        )
        moved_s = time.monotonic() - killed_s
        measured("nodes at the next tracker", f"{MOVES_WITHIN_S:.0f} s", f"{moved_s:.1f} s")
        names = [record["reference"] for record in two.api.json("names")]
        assert sorted(names) == sorted(["other:1", *map(str, references)])
        for node in nodes:
            node.has(file, artifact, within_s=WITHIN_S)


async def publish_all(
    fleet: Fleet, artifact: ArtifactId, names: list[Name], one: Machine, two: Machine
) -> float:
    """Give names to a stored artifact, all at once, at one tracker that is killed meanwhile; who
    gets no answer asks the other one. Returns when it was killed."""
    tls = Negotiator(fleet.keyring())
    async with aiohttp.ClientSession() as session:
        first, second = (
            NodeClient(session, Address(tracker.host, tracker.port), tls=tls)
            for tracker in (one, two)
        )
        answered, killed_s = 0, 0.0

        async def publish(name: Name) -> None:
            nonlocal answered, killed_s
            try:
                await first.publish(name, artifact)
                answered += 1
                if answered == len(names) // 4:
                    killed_s = time.monotonic()
                    one.kill()
            except UnavailableError:
                await second.publish(name, artifact)

        await asyncio.gather(*map(publish, names))
        assert answered < len(names)
        return killed_s


@pytest.mark.guard("false success")
def test_push_waits_for_the_nodes_of_trackers_without_a_database(
    request: pytest.FixtureRequest, tmp_path: Path
) -> None:
    with Fleet(tmp_path, empty=True) as fleet:
        one, two = start(fleet, "gossip", request)
        far = fleet.member("far", by=[one.at], follow="app:*")
        near = fleet.member("near", by=[two.at], follow="app:*")
        ports = {far.port, near.port}
        until(lambda: ports <= two.nodes(), "the other tracker to know both", WITHIN_S)
        file = make_file(tmp_path / "1/app", 300_000)
        pushed = fleet.call("push", str(file), "app:1", "--wait", "--at", two.at)
        assert (pushed.code, pushed.final["nodes_done"]) == (0, 2), pushed.err
        assert far.shows(file) and near.shows(file)


@pytest.mark.system
@pytest.mark.real
def test_a_tracker_moves_to_a_database_and_others_need_no_key(
    database_url: str, tmp_path: Path
) -> None:
    with Fleet(tmp_path, empty=True) as fleet:
        del fleet.env["STREW_FLEET_KEY"]
        one = fleet.tracker("one")
        file = make_file(tmp_path / "1/app", 100_000)
        artifact = fleet.publish(file, "app:1", one)
        assert one.running.stop() == 0
        fleet.env["STREW_STATE"] = database_url
        one.start()
        assert "strew state copy" in one.running.event("warning")["message"]
        assert one.running.stop() == 0
        del fleet.env["STREW_STATE"]
        copied = fleet.call("state", "copy", str(one.data), database_url)
        assert (copied.code, copied.final["names"]) == (0, 1), copied.err
        fleet.env["STREW_STATE"] = database_url
        one.start()
        two = fleet.tracker("two")
        for name in ("authority.key", "publisher.key"):
            assert (two.data / name).read_bytes() == (one.data / name).read_bytes()
        until(lambda: two.api.transfer(artifact).get("stage") == "done", "a copy", WITHIN_S)
        assert one.names("app:1") == two.names("app:1") == artifact
        for process in (one, two):
            output = process.running.errors + str(process.running.events)
            assert PASSWORD not in output
        shown = fleet.call("config", "show")
        assert shown.code == 0 and PASSWORD not in shown.out


@pytest.mark.system
@pytest.mark.real
def test_a_push_waits_for_the_database_and_says_so(tmp_path: Path) -> None:
    with server() as database, Fleet(tmp_path, empty=True) as fleet:
        fleet.env["STREW_STATE"] = database.url()
        serve = fleet.tracker("one")
        node = fleet.member("node", by=[serve.at], follow="app:*")
        file = make_file(tmp_path / "1/app", 100_000)
        artifact = fleet.publish(file, "app:1", serve)
        node.has(file, artifact, within_s=WITHIN_S)
        database.stop()
        assert serve.names("app:1") == artifact
        newer = make_file(tmp_path / "2/app", 100_000, seed=2)
        push = fleet.start("push", str(newer), "app:2", "--at", serve.at)
        assert "waiting to publish" in push.event("warning", within_s=WITHIN_S)["message"]
        database.start()
        published = push.event("published", within_s=WITHIN_S)
        node.has(newer, published["artifact"], within_s=WITHIN_S)


@pytest.mark.parametrize("shares_key", [True, False])
def test_nodes_that_would_refuse_the_second_tracker_are_reported(
    shares_key: bool, tmp_path: Path
) -> None:
    with Fleet(tmp_path, empty=True) as fleet:
        del fleet.env["STREW_FLEET_KEY"]
        one = fleet.tracker("one")
        new_signing_key(own := tmp_path / "own.key")
        signing = () if shares_key else ("--sign-with", str(own))
        two = fleet.tracker("two", "--join", one.at, *signing)
        first_key = one.running.event("listening")["publisher"]
        node = fleet.member("node", "--trust", first_key, by=[one.at, two.at], follow="app:*")

        def levels() -> list[str]:
            findings = fleet.call("doctor", "--data", str(node.data)).final["findings"]
            return [finding["level"] for finding in findings if finding["check"] == "trust"]

        assert levels() == ["ok", "ok" if shares_key else "failed"]
        warnings = [event["message"] for event in two.running.events if event["type"] == "warning"]
        assert any("signs with another key" in text for text in warnings) is not shares_key

        one.kill()
        until(
            lambda: any(n["port"] == node.port and n["machine"] for n in two.api.json("nodes")),
            "the node to announce to the second tracker",
            WITHIN_S,
        )
        file = make_file(tmp_path / "1/app", 1000)
        pushed = fleet.call("push", str(file), "app:1", "--at", f"{one.at},{two.at}")
        assert pushed.code == 0
        assert ("is not trusted on 1 machine" in pushed.out) is not shares_key
        if not shares_key:
            assert not node.shows(file)
            second_key = two.running.event("listening")["publisher"]
            assert fleet.call("key", "trust", second_key, "--data", str(node.data)).code == 0
            assert levels() == ["ok"]
        until(lambda: node.shows(file), "the node to install the version", WITHIN_S)


@pytest.mark.system
@pytest.mark.real
@pytest.mark.guard("A replaced authority is refused")
def test_an_evicted_tracker_does_not_start_on_its_database(
    database_url: str, tmp_path: Path
) -> None:
    with Fleet(tmp_path, empty=True) as fleet:
        fleet.env["STREW_STATE"] = database_url
        one, two = fleet.tracker("one"), fleet.tracker("two")
        peer, own = two.node()["id"], ("--at", one.at, "--data", str(one.data))
        assert two.running.stop() == 0
        before = (two.data / "authority.key").read_bytes()
        fleet.ask("lock", "--force", *own)
        fleet.ask("evict", "--off", peer, *own)
        done = fleet.call("serve", "--data", str(two.data), "--listen", two.at)
        assert done.code == 6 and "evicted" in done.final["message"]
        assert (two.data / "authority.key").read_bytes() == before


@pytest.mark.system
@pytest.mark.real
def test_trackers_on_one_database_have_one_authority(database_url: str, tmp_path: Path) -> None:
    with Fleet(tmp_path, empty=True) as fleet:
        fleet.env["STREW_STATE"] = database_url
        one, two = fleet.tracker("one"), fleet.tracker("two")
        node = fleet.member("node", by=[two.at], follow="app:*")
        until(lambda: HeldCertificate(node.data).certified, "the node to enrol", WITHIN_S)
        authorities = (HeldCertificate(each.data).authority for each in (one, two, node))
        assert len(set(map(pin_of_authority, authorities))) == 1  # the key makes several copies
        peer = node.node()["id"]
        (tmp_path / "copy").mkdir(mode=0o700)
        with closing(Database(database_url)) as database:
            holders = SharedHolders(tmp_path / "copy", database)
            until(lambda: holders.get(peer), "the node to show its certificate", WITHIN_S)
            node.kill()
            assert not holders.claim(Holder(peer, bytes(16), "", 0))
