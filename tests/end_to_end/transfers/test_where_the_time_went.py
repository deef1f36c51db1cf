"""Reports of fleets: made at a tracker, shown, simulated again; and without a tracker."""

from __future__ import annotations

import json
import signal
import time
from pathlib import Path
from typing import Any

import pytest

from tests.end_to_end.transfers.reports import report_at
from tests.support.machines import Api, Fleet
from tests.support.processes import until
from tests.support.trees import make_file

pytestmark = [pytest.mark.slow, pytest.mark.virtual]

SIZE_BYTES = 2_000_000
RATE = "1M"
RATE_BYTES_PER_S = 1 << 20
NAMES = ("one", "two", "three")

OFF_MAX = 0.03


def adds_up(report: dict[str, Any]) -> bool:
    total = sum(loss["seconds"] for loss in report["causes"])
    lost = report["lost_seconds"]
    return bool(total == pytest.approx(lost, rel=OFF_MAX)) and lost > 0


def test_a_transfer_is_recorded_shown_and_simulated_again(tmp_path: Path) -> None:
    file = make_file(tmp_path / "file", SIZE_BYTES)
    with Fleet(tmp_path, "--rate", RATE) as fleet:
        for name in NAMES:
            fleet.node(name, "--rate", RATE)
        fleet.knows(*NAMES)
        late = fleet.machines["three"].running.process
        late.send_signal(signal.SIGSTOP)  # or the burst of the rate limit leaves no time to lose
        manifest = fleet.push(file, "app:1")
        time.sleep(0.5)
        late.send_signal(signal.SIGCONT)
        for name in NAMES:
            fleet.machines[name].done(manifest.id, within_s=90.0)
        report = report_at(fleet.api, manifest.id)
        assert report["partial"] == "" and adds_up(report)
        assert (report["nodes"], report["measured"], report["link_from"]) == (3, 3, "rate")
        assert report["line_seconds"] == pytest.approx(SIZE_BYTES / RATE_BYTES_PER_S)
        assert 1.0 <= report["origin"]["sent_ratio"] < 3.0
        shown = fleet.result("show", "app:1", "--report", "--recording", "recorded.json")
        assert {**shown, "type": None} == {**report, "type": None}
        text = fleet.run("show", "app:1", "--report").out
        assert "through its link of 1.00 MiB/s" in text and "lost " in text

        for like in ("recorded.json", "app:1"):
            simulated = fleet.result("sim", "--like", like)
            assert simulated["scenario"] == "like" and simulated["nodes"] == 3
            assert simulated["recorded"]["seconds_last"] == report["seconds_last"]
            assert adds_up(simulated["report"])
            line = simulated["report"]["line_seconds"]
            assert line == pytest.approx(report["line_seconds"], rel=0.01)
        assert fleet.machines["one"].api.metric("strew_upload_busy_ratio") <= 1.0
        kept = list((tmp_path / "home/.local/share/strew/serve/recordings").glob("*.json"))
        assert len(kept) == 2 and json.loads(kept[0].read_bytes())


def test_a_machine_is_compared_with_its_own_limit_beside_one_without(tmp_path: Path) -> None:
    file = make_file(tmp_path / "file", SIZE_BYTES)
    with Fleet(tmp_path) as fleet:
        fleet.node("free")
        slow = fleet.node("slow", "--rate-down", "200K")
        fleet.knows("free", "slow")
        manifest = fleet.push(file, "app:1")
        slow.done(manifest.id, within_s=90.0)
        report = report_at(fleet.api, manifest.id)
        assert (report["link_bytes_per_s"], report["link_from"]) == (200 << 10, "rate")
        assert report["ratio_to_line"] < 1.2


def test_without_a_tracker_a_node_asks_the_members(tmp_path: Path) -> None:
    file = make_file(tmp_path / "file", SIZE_BYTES)
    with Fleet(tmp_path, empty=True) as fleet:
        first = fleet.member("first", "--rate", RATE)
        for name in NAMES[:2]:
            fleet.member(name, "--rate", RATE, by=[first.at], follow="app:*")
        fleet.all_know()
        artifact = fleet.publish(file, "app:1", first)
        for name in NAMES[:2]:
            fleet.machines[name].done(artifact, within_s=90.0)
        for process in (first, fleet.machines["two"]):
            report = until(lambda p=process: _of_two(p.api, artifact), "two machines in a report")
            assert adds_up(report) and "members were asked" in report["partial"]
        done = fleet.call("show", "app:1", "--report", "--at", first.at)
        assert done.final["measured"] == 2


def _of_two(api: Api, artifact: str) -> dict[str, Any] | None:
    try:
        found: dict[str, Any] = api.json(f"swarms/{artifact}/report")
    except OSError:
        return None
    return found if found["measured"] == 2 else None
