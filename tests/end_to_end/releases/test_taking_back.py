"""`strew rm`: a name that is taken back is gone everywhere, until it is given again."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.machines import Fleet, Machine
from tests.support.processes import until
from tests.support.trees import make_file

pytestmark = [pytest.mark.slow, pytest.mark.virtual]

SIZE_BYTES = 300_000

WITHIN_S = 90.0


@pytest.fixture
def fleet(tmp_path: Path) -> Iterator[Fleet]:
    with Fleet(tmp_path, empty=True) as fleet:
        yield fleet


def gone(fleet: Fleet, reference: str) -> None:
    """Wait until no process knows the name any more."""

    def forgotten() -> bool:
        return not any(process.names(reference) for process in fleet.machines.values())

    until(forgotten, f"all to forget {reference}", WITHIN_S)


def agreed(fleet: Fleet, reference: str, artifact: str) -> None:
    """Wait until all processes say that it names this."""

    def all_say() -> bool:
        return all(process.names(reference) == artifact for process in fleet.machines.values())

    until(all_say, f"all to know {reference}", WITHIN_S)


def live_anew(fleet: Fleet, *processes: Machine) -> None:
    """End these and start them again, the first one first."""
    for process in processes:
        process.running.stop()
    for process in processes:
        process.start()
    fleet.all_know()


@pytest.mark.parametrize("receiver", ["serve", "one"])
def test_a_name_is_withdrawn_for_members_that_are_away_too(
    fleet: Fleet, tmp_path: Path, receiver: str
) -> None:
    """Also where the tracker gave it and a node is told; and over a restart of all."""
    serve = fleet.tracker("serve")
    one, two = (fleet.member(name, by=[serve.at], follow="app:*") for name in ("one", "two"))
    fleet.all_know()
    old = fleet.publish(make_file(tmp_path / "old", SIZE_BYTES), "app:1", serve)
    kept = fleet.publish(make_file(tmp_path / "kept", SIZE_BYTES, 8), "app:2", serve)
    agreed(fleet, "app:1", old)
    agreed(fleet, "app:2", kept)
    two.has(tmp_path / "kept", kept, within_s=WITHIN_S)
    two.running.stop()
    del fleet.machines["two"]
    done = fleet.call("rm", "app:1", "--at", fleet.machines[receiver].at)
    assert done.code == 0 and done.final["names"] == [{"reference": "app:1", "artifact": old}]
    gone(fleet, "app:1")
    for words in (["rm", "app:1"], ["get", "app:1", "-o", "got"]):
        assert fleet.call(*words, "--at", serve.at).code == 3
    assert [row["reference"] for row in fleet.call("ls", "--at", serve.at).final["names"]] == [
        "app:2"
    ]
    two.start()
    fleet.machines["two"] = two
    fleet.all_know()
    gone(fleet, "app:1")
    live_anew(fleet, serve, one, two)
    gone(fleet, "app:1")
    assert serve.names("app:2") == kept, "that is another name"
    again = fleet.publish(make_file(tmp_path / "again", SIZE_BYTES, 9), "app:1", serve)
    agreed(fleet, "app:1", again)
    one.has(tmp_path / "again", again, within_s=WITHIN_S)


@pytest.mark.guard("No replay")
def test_a_tracker_that_was_away_does_not_bring_a_name_back(fleet: Fleet, tmp_path: Path) -> None:
    """Its own state still has the name, and a new node asks it first of all."""
    serve = fleet.tracker("serve")
    one = fleet.member("one", by=[serve.at], follow="app:*")
    fleet.all_know()
    agreed(fleet, "app:1", fleet.publish(make_file(tmp_path / "old", SIZE_BYTES), "app:1", serve))
    serve.running.stop()
    assert fleet.call("rm", "app:1", "--at", one.at).code == 0
    serve.start()
    fleet.all_know()
    gone(fleet, "app:1")
    fleet.member("two", by=[serve.at], follow="app:*")
    fleet.all_know()
    gone(fleet, "app:1")


@pytest.mark.story
def test_a_name_is_withdrawn_without_a_tracker(fleet: Fleet, tmp_path: Path) -> None:
    one = fleet.member("one", follow="*")
    two, three = (fleet.member(name, by=[one.at], follow="*") for name in ("two", "three"))
    fleet.all_know()
    old = fleet.publish(make_file(tmp_path / "old", SIZE_BYTES), "app:1", one)
    agreed(fleet, "app:1", old)
    three.running.stop()  # it remembers the name
    del fleet.machines["three"]
    assert fleet.call("rm", "app:1", "--at", two.at).code == 0
    gone(fleet, "app:1")
    three.start()
    fleet.machines["three"] = three
    fleet.all_know()
    gone(fleet, "app:1")
    agreed(fleet, "app:1", fleet.publish(make_file(tmp_path / "old", 9_000), "app:1", three))


@pytest.mark.real
def test_names_are_withdrawn_by_the_key_that_signed_them(fleet: Fleet, tmp_path: Path) -> None:
    """Nodes that trust only a key that lies elsewhere heed nobody else."""
    key = fleet.call("key", "new", "release.key").final["key"]
    serve = fleet.tracker("serve", "--trust", key)
    fleet.member("one", "--trust", key, by=[serve.at], follow="app:*")
    fleet.all_know()
    sign = ("--sign-with", "release.key", "--at", serve.at)
    for tag in ("1", "2"):
        file = make_file(tmp_path / tag, SIZE_BYTES, int(tag))
        done = fleet.call("push", str(file), f"app:{tag}", *sign)
        agreed(fleet, f"app:{tag}", done.final["artifact"])
    warned = fleet.call("rm", "app:2", "--at", serve.at)
    assert warned.code == 0
    (warning,) = [event for event in warned.events if event["type"] == "warning"]
    assert "--sign-with and that key" in warning["message"]
    done = fleet.call("rm", "app:1", "app:3", *sign)  # one of them is not known
    assert done.code == 3 and [event["type"] for event in done.events] == ["taken-back", "error"]
    gone(fleet, "app:1")
    assert fleet.machines["one"].names("app:2")
    assert fleet.call("rm", "app:2", *sign).code == 0  # as the warning says
    gone(fleet, "app:2")
