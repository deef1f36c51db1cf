"""What a node that is no tracker shows of transfers, in a fleet without any."""

import json
import urllib.request
from pathlib import Path
from typing import Any

import pytest

from strew.telemetry.view import MachineRow
from tests.support.machines import Fleet, Machine
from tests.support.processes import until
from tests.support.trees import make_file

pytestmark = pytest.mark.virtual

SIZE_BYTES = 6_000_000
RATE = "2M"

CELLS = MachineRow.__struct_fields__.index("cells")


def board(process: Machine, artifact: str) -> dict[str, Any]:
    return dict(process.api.json(f"swarms/{artifact}/board"))


@pytest.mark.slow
@pytest.mark.story
def test_any_member_shows_the_transfer_it_takes_part_in(tmp_path: Path) -> None:
    with Fleet(tmp_path, empty=True) as fleet:
        first = fleet.member("first", "--rate-up", RATE, follow="app:*")
        second = fleet.member("second", "--rate", RATE, by=[first.at], follow="app:*")
        fleet.all_know()
        file = make_file(tmp_path / "published/file", SIZE_BYTES)
        artifact = fleet.publish(file, "app:1", first)

        kinds = f"events?kinds=board,swarm,publication&artifact={artifact}"
        url = f"https://{second.at}/api/v1/{kinds}"
        with urllib.request.urlopen(url, timeout=20, context=second.api.tls) as stream:

            def partly() -> dict[str, Any] | None:
                shown = board(second, artifact)
                own = [row for row in shown["machines"] if row[2] == second.port]
                return shown if own and 0 < own[0][7] < shown["chunk_count"] else None

            shown = until(partly, "the second to show that it has some")
            rows = {row[2]: row for row in shown["machines"]}
            assert rows[first.port][5] and set(rows[first.port][CELLS]) == {"O"}
            assert set(rows[second.port][CELLS]) - {"("} and shown["progress"]["total"] == 2
            second.has(file, artifact, within_s=30.0)

            kinds_sent: set[str] = set()
            for line in stream:
                if line.startswith(b"event: "):
                    kinds_sent.add(line[7:].decode().strip())
                if line.startswith(b"data: ") and json.loads(line[6:]).get("progress", {}).get(
                    "over"
                ):
                    break
            assert {"open", "board"} <= kinds_sent

        assert board(second, artifact)["progress"]["done"] == 2  # the origin follows it too
        (transfer,) = second.api.json("transfers")
        assert (transfer["artifact"], transfer["state"]) == (artifact, "done")
        page = second.api.json(f"nodes/{rows[second.port][0]}")
        assert page["swarms"][0]["received_bytes"] == SIZE_BYTES
        assert any("fetch begins" in event["text"] for event in page["events"])


def test_whoever_looks_for_a_tracker_is_told_that_a_node_is_none(tmp_path: Path) -> None:
    with Fleet(tmp_path, empty=True) as fleet:
        only = fleet.member("only")
        url = f"https://{only.at}/api/v1/events?kinds=publication"
        try:
            urllib.request.urlopen(url, timeout=20, context=only.api.tls)
        except urllib.error.HTTPError as error:
            assert error.code == 404 and b"no tracker" in error.read()
        else:
            raise AssertionError("it was taken for a tracker")
