"""Commands and nodes that write to one path at the same time, and what killed ones left there."""

import os
import time
from pathlib import Path

import pytest

from strew.content.digest import ArtifactId
from tests.support.machines import Fleet, Machine
from tests.support.processes import Running, until
from tests.support.trees import make_file

pytestmark = [pytest.mark.slow, pytest.mark.virtual]

SIZE_BYTES = 6 << 20
RATE = "3M"
"""Slow enough for two commands to meet."""


@pytest.fixture
def fleet(tmp_path: Path) -> Fleet:
    return Fleet(tmp_path, empty=True)


def ends(running: Running) -> int:
    until(lambda: running.process.poll() is not None, "the command to end", 60.0)
    return int(running.process.returncode)


def publish(
    fleet: Fleet, tracker: Machine, tag: int, size_bytes: int = SIZE_BYTES
) -> tuple[Path, ArtifactId]:
    path = make_file(fleet.folder / str(tag) / "app", size_bytes, tag)
    return path, fleet.publish(path, f"app:{tag}", tracker)


def left_in(folder: Path) -> list[str]:
    return sorted(name for name in os.listdir(folder) if name.startswith(".strew-"))


def fetches(fleet: Fleet) -> list[Path]:
    return list(fleet.folder.glob("**/fetch/*"))


@pytest.mark.guard("lost data")
@pytest.mark.parametrize("other", ["the same", "another version"])
def test_two_commands_for_one_path_end_well(fleet: Fleet, other: str) -> None:
    with fleet:
        tracker = fleet.tracker("tracker", "--rate-up", RATE)
        first, _ = publish(fleet, tracker, 1)
        second, _ = publish(fleet, tracker, 2)
        words = ("--at", tracker.at, "--output", str(fleet.folder / "got"))
        one = fleet.start("get", "app:1", *words)
        until(lambda: left_in(fleet.folder), "the first download to begin")
        two = fleet.start("get", "app:1" if other == "the same" else "app:2", *words)
        assert [ends(one), ends(two)] == [0, 0], one.errors + two.errors
        wanted = first if other == "the same" else second
        assert (fleet.folder / "got").read_bytes() == wanted.read_bytes()
        assert left_in(fleet.folder) == [] == fetches(fleet)


def test_a_command_takes_over_from_one_that_was_killed(fleet: Fleet) -> None:
    with fleet:
        tracker = fleet.tracker("tracker", "--rate-up", RATE)
        first, _ = publish(fleet, tracker, 1)
        words = ("get", "app:1", "--at", tracker.at, "--output", str(fleet.folder / "got"))
        one = fleet.start(*words)
        until(lambda: left_in(fleet.folder), "the first download to begin")
        two = fleet.start(*words)
        time.sleep(1)
        assert one.process.poll() is None and two.process.poll() is None
        one.kill()
        assert ends(two) == 0, two.errors
        assert (fleet.folder / "got").read_bytes() == first.read_bytes()
        assert left_in(fleet.folder) == [] == fetches(fleet)


@pytest.mark.guard("lost data")
def test_a_command_for_a_file_that_a_node_installs(fleet: Fleet) -> None:
    with fleet:
        tracker = fleet.tracker("tracker", "--rate-up", RATE)
        node = fleet.member("node", by=[tracker.at], follow="app:*")
        first, artifact = publish(fleet, tracker, 1)
        until(lambda: node.into.exists() and left_in(node.into), "the node to begin")
        got = fleet.start("get", "app:1", "--at", tracker.at, "--output", str(node.into / "app"))
        assert ends(got) == 0, got.errors
        node.has(first, artifact, within_s=30.0)
        assert left_in(node.into) == [] == fetches(fleet)


@pytest.mark.real
def test_a_repair_beside_a_download_of_the_same_file(fleet: Fleet) -> None:
    with fleet:
        tracker = fleet.tracker("tracker")
        first, _ = publish(fleet, tracker, 1)
        target = fleet.folder / "got"
        target.write_bytes(first.read_bytes()[:-1000] + bytes(1000))
        at = ("--at", tracker.at)
        commands = [
            fleet.start("verify", str(target), "--as", "app:1", "--repair", *at),
            fleet.start("get", "app:1", *at, "--output", str(target)),
            fleet.start("verify", str(target), "--as", "app:1", "--repair", *at),
        ]
        assert [ends(each) for each in commands] == [0, 0, 0], [each.events for each in commands]
        assert target.read_bytes() == first.read_bytes()
        assert left_in(fleet.folder) == [] == fetches(fleet)


def test_two_pushes_of_one_file(fleet: Fleet) -> None:
    with fleet:
        tracker = fleet.tracker("tracker", "--rate-down", RATE)
        path = make_file(fleet.folder / "app", SIZE_BYTES)
        words = ("push", str(path), "app:1", "--at", tracker.at)
        commands = [fleet.start(*words) for _ in range(2)]
        assert [ends(each) for each in commands] == [0, 0], [each.events for each in commands]
        got = fleet.call("get", "app:1", "--at", tracker.at, "--output", str(fleet.folder / "got"))
        assert got.code == 0 and (fleet.folder / "got").read_bytes() == path.read_bytes()


@pytest.mark.real
def test_what_a_killed_command_and_a_node_without_its_data_folder_left(fleet: Fleet) -> None:
    """A new version of the file makes it useless. The first two downloads would take minutes, so
    they cannot end before they are killed."""
    with fleet:
        tracker = fleet.tracker("tracker", "--rate-up", "50K")
        node = fleet.member("node", by=[tracker.at], follow="app:*")
        publish(fleet, tracker, 1)
        until(lambda: node.into.exists() and len(left_in(node.into)) == 2, "the node to begin")
        node.kill()
        node.forget()
        publish(fleet, tracker, 2)
        of_the_node = set(left_in(node.into))  # the command deletes them as soon as it has begun
        got = fleet.start("get", "app:2", "--at", tracker.at, "--output", str(node.into / "app"))
        until(lambda: len(set(left_in(node.into)) - of_the_node) == 2, "the command to begin")
        got.kill()
        third, artifact = publish(fleet, tracker, 3, size_bytes=20_000)
        node.start()
        node.has(third, artifact, within_s=60.0)
        until(lambda: left_in(node.into) == [], "a tidy folder")
