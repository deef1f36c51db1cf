"""Commands beside a node that was started by hand, with its fleet key in a variable."""

import socket
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from strew.client.machine.running_node import SOCKET_FILE, running_node
from tests.support.machines import Fleet, Machine
from tests.support.processes import Done, call, environment, until
from tests.support.trees import make_file

pytestmark = [pytest.mark.slow, pytest.mark.virtual]


@pytest.fixture
def fleet(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Fleet]:
    with Fleet(tmp_path_factory.mktemp("fleet"), empty=True) as fleet:
        tracker = fleet.tracker("tracker")
        trusted = tracker.running.event("listening")["publisher"]
        fleet.member("node", "--trust", trusted, by=[tracker.at], follow="app:*")
        yield fleet


@pytest.fixture
def node(fleet: Fleet) -> Machine:
    return fleet.machines["node"]


def typed(fleet: Fleet, *words: str) -> Done:
    """Run a command as in another terminal, which lacks the fleet key."""
    env = {name: value for name, value in fleet.env.items() if name != "STREW_FLEET_KEY"}
    return call(*words, "--json", env=env, cwd=fleet.folder)


def levels(done: Done) -> dict[str, str]:
    return {finding["check"]: finding["level"] for finding in done.final["findings"]}


def test_doctor_checks_the_running_node(fleet: Fleet) -> None:
    found = levels(typed(fleet, "doctor"))
    checks = ("credential", "tracker", "reached", "trust", "sharing", "target")
    assert [found[check] for check in checks] == ["ok"] * len(checks)


def test_doctor_says_what_it_cannot_check_without_a_credential(
    fleet: Fleet, tmp_path: Path
) -> None:
    at = fleet.machines["tracker"].at
    words = ("doctor", "--join", at, "--listen", "127.0.0.1:0", "--json")
    done = call(*words, env=environment(tmp_path), cwd=tmp_path)
    assert levels(done)["reached"] == levels(done)["credential"] == "warning"
    assert "not checked" in done.out


def test_verify_repairs_from_the_tracker_of_the_node(fleet: Fleet, node: Machine) -> None:
    file = make_file(fleet.folder / "1/app", 1000)
    node.has(file, fleet.publish(file, "app:1", fleet.machines["tracker"]), within_s=60)
    (node.into / "app").write_text("edited")
    done = typed(fleet, "verify", str(node.into / "app"), "--repair", "--data", str(node.data))
    assert done.code == 0 and done.final["repaired"]
    until(lambda: node.shows(file), "the repaired file")


@pytest.mark.guard("security hole")
def test_only_commands_that_read_take_the_fleet_of_the_node(fleet: Fleet) -> None:
    assert typed(fleet, "ls").code == 0
    assert typed(fleet, "rm", "app:1").code == 5, "nothing answers at the default address"
    assert typed(fleet, "ls", "--fleet-key", "ab" * 32).code == 5


@pytest.mark.guard("Secrets stay private")
@pytest.mark.real
def test_a_node_neither_tells_nor_stores_its_key(fleet: Fleet, node: Machine) -> None:
    told = running_node(node.data)
    assert told is not None and told.settings.follow and told.settings.fleet_key is None
    name, secret = (node.data / SOCKET_FILE).read_bytes().split()
    assert (node.data / SOCKET_FILE).stat().st_mode & 0o077 == 0
    with socket.socket(socket.AF_UNIX) as connection:
        connection.connect(b"\0" + name)
        connection.sendall(b"x" * len(secret))
        assert connection.recv(1) == b""
    for path in filter(Path.is_file, node.data.rglob("*")):
        with suppress(FileNotFoundError):  # the running node renames what it has saved
            assert fleet.key.text.encode() not in path.read_bytes(), path
