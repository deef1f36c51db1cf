"""Commands at several trackers (`--at A,B`), of which one dies at a chosen request or is dead."""

import asyncio
import random
import signal
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from strew.api.client.connection import Connection
from tests.end_to_end.trackers.pairs import WITHIN_S, start
from tests.support.machines import Fleet, Machine
from tests.support.processes import until
from tests.support.trees import make_file, same_bytes

pytestmark = pytest.mark.virtual


class Moment(NamedTuple):
    """The tracker dies at the first request like this: before it hears of it, or with the answer on
    the way. It lives for `lives_s` after it has acted, in which others may hear of that."""

    method: str
    path: str
    is_answered: bool
    lives_s: float = 0.0


PUSHES = {
    "at the first request": Moment("POST", "/api/v1/names/", False),
    "during the upload": Moment("PUT", "/api/v1/uploads/", True),
    "between manifest and name": Moment("PUT", "/manifest", True),
    "before the answer to the name": Moment("PUT", "/api/v1/names/", True),
    "while the command waits": Moment("GET", "/api/v1/swarms/", True),
}

ACTIVATIONS = {
    "before the activation": Moment("PUT", "/api/v1/names/app/current", False),
    "before the answer to the activation": Moment("PUT", "/api/v1/names/app/current", True),
    "while the command waits": Moment("GET", "/api/v1/swarms/", True),
}

REMOVALS = {
    "at the look-up": Moment("GET", "/api/v1/names/app/1", True),
    "before the withdrawal": Moment("DELETE", "/api/v1/names/app/1", False),
    "before the other has heard of it": Moment("DELETE", "/api/v1/names/app/1", True),
    "after the other has heard of it": Moment("DELETE", "/api/v1/names/app/1", True, 1.5),
    "at the look for other names": Moment("GET", "/api/v1/artifacts/", False),
}


@contextmanager
def dies(moment: Moment, tracker: Machine) -> Iterator[None]:
    """Kill a tracker at that moment of a command in this process."""
    exchange: Callable[..., Any] = Connection._exchange

    async def exchange_or_die(
        self: Connection, method: str, path: str, *more: Any, **named: Any
    ) -> bytes:
        is_now = method == moment.method and moment.path in path and tracker.is_up()
        if is_now and not moment.is_answered:
            tracker.kill()
        answer: bytes = await exchange(self, method, path, *more, **named)
        if is_now and moment.is_answered:
            await asyncio.sleep(moment.lives_s)
            tracker.kill()
            return await exchange(self, method, path, *more, **named)
        return answer

    with pytest.MonkeyPatch.context() as patched:
        patched.setattr(Connection, "_exchange", exchange_or_die)
        yield
    assert not tracker.is_up()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "moments"),
    [
        pytest.param("database", list(PUSHES), marks=pytest.mark.real),
        ("gossip", ["before the answer to the name", "while the command waits"]),
    ],
)
def test_a_push_survives_its_tracker(
    kind: str, moments: list[str], request: pytest.FixtureRequest, tmp_path: Path
) -> None:
    with Fleet(tmp_path, empty=True) as fleet:
        one, two = start(fleet, kind, request)
        nodes = [
            fleet.member(name, by=by, follow="app:*")
            for name, by in (("near", [one.at, two.at]), ("far", [two.at, one.at]))
        ]
        ports = {node.port for node in nodes}
        random.Random(7).shuffle(moments)
        for number, moment in enumerate(moments):
            until(lambda: ports <= two.nodes(), "the tracker to know the nodes", WITHIN_S)
            file, name = (
                make_file(tmp_path / f"{number}/app", 300_000, seed=number),
                f"app:{number}",
            )
            with dies(PUSHES[moment], one):
                pushed = fleet.call("push", str(file), name, "--wait", "--at", f"{one.at},{two.at}")
            assert pushed.code == 0, (moment, pushed.out, pushed.err)
            assert (pushed.final["nodes_done"], pushed.final["nodes_failed"]) == (2, 0), moment
            assert all(node.shows(file) for node in nodes), moment
            one.start()
            until(partial(have_one_record, name, one, two), moment, WITHIN_S)
            assert not two.node()["gossip"]["conflicts"], moment


@pytest.mark.slow
@pytest.mark.parametrize("moment", ACTIVATIONS)
def test_a_push_waits_for_its_activation_at_the_next_tracker(
    moment: str, request: pytest.FixtureRequest, tmp_path: Path
) -> None:
    with Fleet(tmp_path, empty=True) as fleet:
        one, two = start(fleet, "gossip", request)
        node = fleet.member("node", "--layout", "releases", by=[one.at, two.at], follow="app:*")
        until(lambda: node.port in two.nodes(), "the other tracker to know the node", WITHIN_S)
        file = make_file(tmp_path / "1/app", 100_000)
        with dies(ACTIVATIONS[moment], one):
            pushed = fleet.call("push", str(file), "app:1", "--wait", "--at", f"{one.at},{two.at}")
        assert pushed.code == 0, pushed.out + pushed.err
        assert pushed.final["activation"]["active"] == 1
        assert same_bytes(file, node.into / "app/current/app")


@pytest.mark.slow
@pytest.mark.parametrize("moment", REMOVALS)
def test_a_removal_survives_its_tracker(
    moment: str, request: pytest.FixtureRequest, tmp_path: Path
) -> None:
    with Fleet(tmp_path, empty=True) as fleet:
        one, two = start(fleet, "gossip", request)
        artifact = fleet.publish(make_file(tmp_path / "1/app", 1000), "app:1", one)
        until(lambda: two.api.transfer(artifact).get("stage") == "done", "a copy", WITHIN_S)
        with dies(REMOVALS[moment], one):
            removed = fleet.call("rm", "app:1", "--at", f"{one.at},{two.at}")
        assert removed.code == 0, removed.out + removed.err
        assert removed.final["names"] == [{"reference": "app:1", "artifact": artifact}]
        one.start()
        until(lambda: not (one.names("app:1") or two.names("app:1")), "the name to go", WITHIN_S)


def have_one_record(reference: str, *trackers: Machine) -> bool:
    """Whether all know the same version of a name, and only that."""
    versions = [
        [
            record["version"]
            for record in tracker.api.json("names")
            if record["reference"] == reference
        ]
        for tracker in trackers
    ]
    return len(versions[0]) == 1 and all(known == versions[0] for known in versions)


def has_heard(tracker: Machine, node: Machine, complete: int) -> bool:
    """Whether a tracker knows by an announce that a node has so many artifacts. Trackers write
    announces to their database with a delay, and one that is killed loses the last of them."""
    return any(
        known["port"] == node.port and known.get("machine") and known["complete"] >= complete
        for known in tracker.api.json("nodes")
    )


@pytest.mark.slow
@pytest.mark.real
def test_other_commands_go_on_at_the_next_tracker(database_url: str, tmp_path: Path) -> None:
    with Fleet(tmp_path, empty=True) as fleet:
        fleet.env["STREW_STATE"] = database_url
        one, two = fleet.tracker("one"), fleet.tracker("two")
        node = fleet.member("node", "--layout", "releases", by=[one.at, two.at], follow="app:*")
        until(lambda: node.port in two.nodes(), "the tracker to know the node", WITHIN_S)
        fleet.env["STREW_AT"] = f"{one.at},{two.at}"
        files = [make_file(tmp_path / f"{number}/app", 100_000, seed=number) for number in range(3)]
        for number, file in enumerate(files):
            assert fleet.call("push", str(file), f"app:{number}", "--wait").code == 0

        with dies(Moment("PUT", "/api/v1/names/app/previous", True), one):
            back = fleet.call("rollback", "app")
        assert (back.code, back.final["active"], back.final["reference"]) == (0, 1, "app:1")
        assert same_bytes(files[1], node.into / "app/current/app")
        one.start()
        until(partial(has_heard, one, node, len(files)), "the tracker to catch up", WITHIN_S)
        with dies(Moment("PUT", "/api/v1/names/app/current", True), one):
            forward = fleet.call("activate", "app:2")
            assert forward.code == 0 and forward.final["complete"], forward.out + forward.err
        assert same_bytes(files[2], node.into / "app/current/app")
        one.start()
        with dies(Moment("DELETE", "/api/v1/names/app/0", True), one):
            assert fleet.call("rm", "app:0").code == 0

        one.start()
        one.signal(signal.SIGSTOP)  # it accepts connections, and says nothing
        known = {record["reference"] for record in fleet.call("ls").final["names"]}
        assert "app:1" in known and "app:0" not in known
        assert fleet.call("status", "app:1").final["reference"] == "app:1"
        link = f"strew://{one.at},{two.at}/app:1"
        got = fleet.call("get", link, "-o", str(tmp_path / "copy"))
        assert got.code == 0 and same_bytes(files[1], tmp_path / "copy")
        one.signal(signal.SIGCONT)


@pytest.mark.slow
def test_a_version_is_activated_on_nodes_of_a_tracker_that_died(tmp_path: Path) -> None:
    with Fleet(tmp_path, empty=True) as fleet:
        one = fleet.tracker("one")
        two = fleet.tracker("two", "--join", one.at)
        node = fleet.member("node", "--layout", "releases", by=[one.at], follow="app:*")
        until(lambda: node.port in two.nodes(), "the other tracker to know the node", WITHIN_S)
        one.kill()
        at_both = ("--at", f"{one.at},{two.at}")
        for number in (1, 2):
            file = make_file(tmp_path / f"{number}/app", 100_000, seed=number)
            pushed = fleet.call("push", str(file), f"app:{number}", "--wait", *at_both)
            assert pushed.final["activation"]["active"] == 1, pushed.err
        back = fleet.call("rollback", "app", *at_both)
        assert (back.code, back.final["active"], back.final["reference"]) == (0, 1, "app:1")


def test_all_trackers_are_named_if_none_answers(tmp_path: Path) -> None:
    with Fleet(tmp_path, empty=True) as fleet:
        failed = fleet.call("ls", "--at", "127.0.0.1:1", "--at", "127.0.0.1:2")
        assert (failed.code, failed.final["code"]) == (5, "unavailable")
        assert "127.0.0.1:1, 127.0.0.1:2" in failed.final["message"]


@pytest.mark.slow
def test_the_certificate_of_one_tracker_is_enough_for_all(tmp_path: Path) -> None:
    with Fleet(tmp_path, empty=True) as fleet:
        one, two = fleet.tracker("one"), fleet.tracker("two")
        one.kill()
        del fleet.env["STREW_FLEET_KEY"]
        at_both = ("--at", f"{one.at},{two.at}")
        file = make_file(tmp_path / "app", 1000)
        pushed = fleet.call("push", str(file), "app:1", *at_both)
        assert pushed.code == 0, pushed.err
        verified = fleet.call("verify", str(file), "--as", "app:1", *at_both)
        assert verified.code == 0, verified.err
