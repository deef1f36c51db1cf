"""Programs follow what is active for their machine."""

import os
from pathlib import Path

import fsspec
import pytest

import strew
from strew.client.versions import finding
from strew.limits.bounded import BoundedMap
from tests.support.machines import Fleet

pytestmark = [pytest.mark.slow, pytest.mark.guard("false success")]


def publish(reference: str, *, stage: bool = False) -> None:
    Path("weights").write_text(reference)
    strew.push("weights", reference, stage=stage, wait=True, timeout=80)


def followed(name: str) -> str:
    """The version that a program gets which has just started, in whichever way it asks."""
    first, second = (strew.wait_for(f"{name}:{tag}", timeout=80) for tag in ("*", "current"))
    with first, second:
        assert first.reference == second.reference == first.read_text()
    got = strew.get(f"{name}:current", "got")
    with strew.open(f"{name}:current") as file:
        assert file.read().decode() == first.reference
    assert got.reference == got.path.read_text() == first.reference
    assert fsspec.filesystem("strew").cat(f"{name}:current").decode() == first.reference
    return first.reference


def test_only_a_canary_gets_the_version_of_its_wave_and_it_goes_back_with_a_rollback(
    fleet: Fleet, here: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def on_canary() -> str:
        with monkeypatch.context() as patch:
            patch.setenv("HOME", fleet.env["HOME"])
            patch.setattr(finding, "_positions", BoundedMap(8))
            return followed("llm")

    canary = fleet.node("canary", "--layout=releases", "--label=wave=canary", follow="llm:*")
    fleet.knows("canary")
    publish("llm:1")
    publish("llm:2", stage=True)
    assert (on_canary(), followed("llm")) == ("llm:1", "llm:1")

    strew.activate("llm:2", waves="canary", timeout=80)
    assert (on_canary(), followed("llm")) == ("llm:2", "llm:1")

    os.environ["HOME"] = fleet.env["HOME"]
    loaded = strew.wait_for("llm:*", timeout=80)
    canary.kill()
    assert strew.wait_for("llm:*", timeout=80).reference == "llm:2", "while its node restarts"
    canary.start()
    fleet.knows("canary")
    strew.activate("llm:2", timeout=80)
    with pytest.raises(strew.DeadlineExceededError, match="has no next version"):
        strew.wait_for("llm:*", after=loaded, timeout=0.3)

    fleet.result("rollback", "llm:2")
    assert strew.wait_for("llm:*", after=loaded, timeout=80).reference == "llm:1"
    os.environ["HOME"] = str(here.parent / "home")
    assert (on_canary(), followed("llm")) == ("llm:1", "llm:1")
