"""That an artifact was pushed in the background reaches every machine, and outlasts a restart."""

from __future__ import annotations

import json
import random
from pathlib import Path

from strew.agent.artifacts.priorities import PRIORITIES_FILE
from tests.cli.processes import until
from tests.machines import Fleet, Machine


def known(machine: Machine) -> list[bool]:
    """Whether each artifact that the machine has heard of is in the background."""
    path = machine.data / PRIORITIES_FILE
    return [entry[1] for entry in json.loads(path.read_text())] if path.exists() else []


def test_a_late_site_learns_it_after_a_restart_and_another_push_ends_it(tmp_path: Path) -> None:
    content = random.Random(1).randbytes(300_000)
    (tmp_path / "app.bin").write_bytes(content)
    flags = ("--zone", "eu/rack1")
    with Fleet(tmp_path, *flags) as fleet:
        artifact = fleet.result("push", "app.bin", "app:1", "--background")["artifact"]
        assert fleet.serve.stop() == 0
        fleet.serve = fleet.start("serve", "--listen", fleet.at, *flags)
        late = fleet.node("late", "--zone", "us/rack1", "--site-rate", "10M")
        late.done(artifact, within_s=60.0)
        assert (late.into / "app.bin").read_bytes() == content
        until(lambda: known(late) == [True], "the priority")
        fleet.result("push", "app.bin", "app:1")
        until(lambda: known(late) == [False], "its end")
