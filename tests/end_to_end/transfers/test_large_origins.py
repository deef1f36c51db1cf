"""An origin takes shortcuts for old versions, which must change no result."""

from pathlib import Path

import pytest

from strew.agent.artifacts.retention import retention
from strew.node import discovery
from tests.support.machines import Fleet
from tests.support.processes import until
from tests.support.trees import make_file

pytestmark = [pytest.mark.slow, pytest.mark.virtual]


def test_a_resting_version_is_served_and_deleted(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(discovery, "SEEKING_MAX", 1)
    monkeypatch.setattr(retention, "RECENT_VERSIONS", 1)
    with Fleet(tmp_path, empty=True) as fleet:
        serve = fleet.tracker("serve")
        for name in ("old", "second", "third"):
            path = make_file(fleet.folder / f"input/{name}.bin", 100_000, seed=len(name))
            assert fleet.call("push", str(path), f"{name}:1", "--at", serve.at).code == 0
        fleet.member("late", by=[serve.at], follow="old:*")
        until(lambda: list(fleet.folder.glob("late*/**/old.bin")), "the old version to arrive")
        assert list(fleet.folder.glob("serve*/**/second.bin"))
        assert fleet.call("rm", "second:1", "--at", serve.at).code == 0
        until(lambda: not list(fleet.folder.glob("serve*/**/second.bin")), "its deletion")
