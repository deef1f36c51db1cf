"""Neither a repeated rollback nor a removal makes a rejected version active again."""

import time
from collections.abc import Iterator
from pathlib import Path

import pytest

import strew
from tests.end_to_end.releases.test_tags import ends, node, push, runs
from tests.support.machines import Fleet

pytestmark = [pytest.mark.slow, pytest.mark.virtual, pytest.mark.guard("false success")]

each_layout = pytest.mark.parametrize("layout", ["releases", "flat"])
each_way = pytest.mark.parametrize("way", ["tracker", "no tracker"])


@pytest.fixture
def fleet(tmp_path: Path) -> Iterator[Fleet]:
    with Fleet(tmp_path) as fleet:
        yield fleet


def start(fleet: Fleet, layout: str, way: str = "tracker", **options: str) -> None:
    machine = node(fleet, "one", layout, **options)
    if way == "no tracker":
        time.sleep(10)
        fleet.serve.stop()
        fleet.env["STREW_AT"] = f"127.0.0.1:{machine.port}"


def settled_runs(fleet: Fleet) -> list[str]:
    time.sleep(20)
    return runs(fleet, "one")


@each_layout
@each_way
@pytest.mark.parametrize(("last", "code"), [("c", 0), ("bad", 8)])
def test_a_repeated_rollback_changes_nothing(
    fleet: Fleet, layout: str, way: str, last: str, code: int
) -> None:
    start(fleet, layout, way)
    push(fleet, "1=a 2=b")
    push(fleet, f"3={last}", code=code)
    for _ in range(3):
        led_to = fleet.result("show", "app", "--history")["rollback_artifact"]
        back = fleet.result("rollback", "app")
        assert (back["left"], back["reference"], back["artifact"]) == ("app:3", "app:2", led_to)
    ends(fleet, "rm app:2")
    assert settled_runs(fleet) == ["1=a", "2=b", f"3={last}", "2=b"]


@each_layout
@pytest.mark.parametrize("version", ["app", "app:3"])
def test_a_rollback_leaves_the_files_that_an_earlier_tag_has_too(
    fleet: Fleet, layout: str, version: str
) -> None:
    start(fleet, layout)
    push(fleet, "1=a 2=b 3=b")
    ends(fleet, f"rollback {version}")
    assert "has other files" in ends(fleet, "rollback app --further", 3).err
    assert settled_runs(fleet) == ["1=a", "2=b", "3=b", "1=a"]


@each_layout
@each_way
def test_a_removal_skips_a_version_that_has_failed(fleet: Fleet, layout: str, way: str) -> None:
    """With the layout `releases`, a removed version stays active."""
    start(fleet, layout, way)
    push(fleet, "1=a")
    push(fleet, "2=bad", code=8)
    push(fleet, "3=c")
    ends(fleet, "rm app:3")
    assert settled_runs(fleet) == ["1=a", "2=bad", "3=c", *["1=a"] * (layout == "flat")]


def test_a_removal_from_python_skips_a_version_that_has_failed(fleet: Fleet) -> None:
    start(fleet, "flat")
    push(fleet, "1=a")
    push(fleet, "2=bad", code=8)
    push(fleet, "3=c")
    strew.remove("app:3", at=fleet.at, fleet_key=fleet.key.text)
    assert settled_runs(fleet) == ["1=a", "2=bad", "3=c", "1=a"]


@pytest.mark.parametrize("follow", ["app:*", "app:1.*"])
def test_a_removal_is_refused_if_no_pointer_can_prevent_the_return(
    fleet: Fleet, follow: str
) -> None:
    start(fleet, "flat", follow=follow)
    push(fleet, "1.0=a" * (follow != "app:*"))
    push(fleet, "1.1=bad", code=8)
    push(fleet, "1.2=c")
    before, names = settled_runs(fleet), fleet.api.json("names")
    assert "strew rm app:1.1 app:1.2" in ends(fleet, "rm app:1.2", 9).err
    assert fleet.api.json("names") == names
    ends(fleet, "rm app:1.2 app:1.1")
    assert settled_runs(fleet) == [*before, *["1.0=a"] * (follow != "app:*")]


def test_the_pointer_that_hides_a_rolled_back_version_is_not_removed(fleet: Fleet) -> None:
    start(fleet, "flat")
    push(fleet, "1=a 2=b")
    ends(fleet, "rollback app")
    assert "would return to app:2" in ends(fleet, "rm app:current", 9).err
    ends(fleet, "rm app:current app:2")
    assert settled_runs(fleet) == ["1=a", "2=b", "1=a"]


def test_a_canary_does_not_return_to_a_version_that_has_failed(fleet: Fleet) -> None:
    node(fleet, "one", "releases", "--label", "wave=canary")
    push(fleet, "1=bad", code=8)
    push(fleet, "2=b", "--stage")
    ends(fleet, "activate app:2 --waves canary")
    ends(fleet, "rm app:current.canary", 9)
    assert settled_runs(fleet) == ["1=bad", "2=b"]
