"""`strew ls`: what a person and a pipe are shown."""

import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.cli.terminals import OnTerminal
from tests.support.machines import Fleet
from tests.support.processes import PATIENCE_S, until
from tests.support.trees import make_file

pytestmark = pytest.mark.slow


@pytest.fixture
def fleet(tmp_path: Path) -> Iterator[Fleet]:
    with Fleet(tmp_path, empty=True) as fleet:
        yield fleet


def test_names_and_an_upload_under_way(fleet: Fleet, tmp_path: Path) -> None:
    serve = fleet.tracker("serve")
    fleet.env["STREW_AT"] = serve.at
    artifact = fleet.publish(make_file(tmp_path / "app", 300_000), "team/app:1.0", serve)
    file = make_file(tmp_path / "more", 8_000_000, 8)
    pushing = fleet.start("push", str(file), "more:1", "--rate", "300K")

    def under_way() -> list[dict[str, Any]]:
        return list(fleet.call("ls").final["unnamed"])

    (row,) = until(under_way, "the upload to be listed")
    assert row["name"] == "more" and abs(time.time() - row["added_unix_s"]) < PATIENCE_S
    (named,) = fleet.call("ls").final["names"]
    assert named["reference"] == "team/app:1.0" and named["held"]

    terminal = OnTerminal("ls", env=fleet.env, cwd=fleet.folder)
    terminal.process.wait(PATIENCE_S)
    terminal.stop()
    lines = [line for line in terminal.screen if line.strip()]
    assert len(lines) == 4 and max(map(len, lines)) <= 80, lines
    assert lines[1].endswith(f"{artifact[:19]}…")
    assert lines[3].startswith("rows with - are not published")
    pushing.stop()


@pytest.mark.virtual
def test_a_withdrawn_name_is_listed_no_more(fleet: Fleet, tmp_path: Path) -> None:
    """Also while it is being deleted; an earlier version is, and can be named again."""
    serve = fleet.tracker("serve")
    fleet.env["STREW_AT"] = serve.at
    earlier = fleet.publish(make_file(tmp_path / "app", 300_000), "app:1", serve)
    fleet.publish(make_file(tmp_path / "app", 300_000, 8), "app:1", serve)
    assert [row["artifact"] for row in fleet.call("ls").final["unnamed"]] == [earlier]
    fleet.call("rm", "app:1")
    assert fleet.call("ls").final["names"] == []
    assert [row["artifact"] for row in fleet.call("ls").final["unnamed"]] == [earlier]
