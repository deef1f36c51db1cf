"""`strew forget` takes a retired machine out of a fleet of processes."""

import re
from pathlib import Path

import pytest

from strew.agent.fleet.saved_names import NAMES_FILE
from tests.support.machines import Fleet, Machine
from tests.support.processes import until
from tests.support.strict import Strict
from tests.support.trees import make_file

pytestmark = [pytest.mark.slow, pytest.mark.virtual]


def away_ports(process: Machine) -> list[int]:
    return [node["port"] for node in process.api.json("nodes?away=1")]


def targets(process: Machine) -> set[str]:
    return {address for group in process.api.json("targets") for address in group["targets"]}


def test_a_retired_machine_is_forgotten_until_it_returns(tmp_path: Path) -> None:
    with Fleet(tmp_path, empty=True) as fleet:
        serve = fleet.tracker("serve")
        at = ("--at", serve.at)
        retired = fleet.member("retired", by=[serve.at], follow="app:*")
        until(lambda: retired.port in serve.nodes(), "the node to join")
        assert fleet.call("forget", retired.at, *at).code == 2, "it is still connected"
        retired.running.stop()
        until(lambda: away_ports(serve) == [retired.port], "the node to be away")
        assert fleet.call("forget", retired.at, "nobody", *at).code == 3
        assert serve.api.metric("strew_tracker_nodes_away") == 1
        done = fleet.call("forget", retired.at, *at)
        assert [machine["address"] for machine in done.final["forgotten"]] == [retired.at]
        assert not away_ports(serve) and serve.api.metric("strew_tracker_nodes_away") == 0
        assert retired.port not in {node["port"] for node in serve.api.json("members")["members"]}
        assert not serve.api.json("names")
        saved = serve.data / NAMES_FILE
        until(saved.exists, "the names to be saved")
        until(lambda: re.search('"incarnation [1-9]', saved.read_text()), "the record to be saved")
        retired.start()
        until(lambda: retired.port in serve.nodes(), "the node to return")
        retired.running.stop()
        until(lambda: away_ports(serve) == [retired.port], "the node to be away again")


@pytest.mark.parametrize("has_tracker", [True, False])
def test_all_processes_forget_a_dead_machine_also_over_restarts(
    tmp_path: Path, has_tracker: bool
) -> None:
    """One of them is off while the machine is forgotten, and one is killed right afterwards."""
    with Fleet(tmp_path, empty=True) as fleet:
        first = fleet.tracker("first") if has_tracker else fleet.member("first")
        other, off = (fleet.member(name, by=[first.at]) for name in ("other", "off"))
        dead = fleet.member("dead", by=[first.at], follow="app:*")
        fleet.all_know()
        dead.kill()
        for process in (first, other, off):
            until(lambda at=process: away_ports(at) == [dead.port], "it to be away", 120.0)
        assert dead.at in targets(first)
        off.running.stop()
        assert fleet.call("forget", dead.at, "--at", first.at).code == 0
        until(lambda: not away_ports(other), "a node to hear of it")
        first.kill()
        for process in (first, off):
            process.start()
        fleet.all_know("first", "other", "off")
        for process in (first, other, off):
            until(lambda at=process: not away_ports(at), f"{process.name} to forget it")
            assert dead.at not in targets(process)
        path = str(make_file(tmp_path / "app.bin", 100))
        flags = ("--fail-if-away", "--expect=0", "--at", first.at)
        assert fleet.call("push", path, "app:1", *flags).code == 0


def test_a_machine_is_forgotten_with_hand_made_certificates(tmp_path: Path) -> None:
    with Strict(tmp_path) as fleet:
        retired = fleet.machine("retired")
        fleet.knows("retired")
        retired.running.stop()
        (away,) = until(lambda: fleet.api.json("nodes?away=1"), "the node to be away")
        assert fleet.result("forget", away["id"][:12])["forgotten"][0]["node"] == away["id"]
        assert fleet.api.json("nodes?away=1") == []
