"""The commands of a rollout, and what they leave on a machine."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.support.machines import Fleet, Machine
from tests.support.processes import call

GOOD = ("--run", "grep good $STREW_PATH")


def push(fleet: Fleet, tag: str, text: str, *flags: str) -> int:
    path = write(fleet.folder / "input", text)
    return wait_for(fleet, "push", str(path), f"app:{tag}", "--wait", *flags)[0]


def history(fleet: Fleet) -> list[tuple[str, str]]:
    code, result = wait_for(fleet, "show", "app", "--history")
    assert code == 0, result
    return [(entry["reference"], entry["result"]) for entry in result["activations"]]


def roll_back(fleet: Fleet, *flags: str) -> Any:
    code, result = wait_for(fleet, "rollback", "app", *flags)
    assert code == 0, result
    return result["reference"]


def changes(fleet: Fleet) -> list[tuple[str, str, str]]:
    """Action, version and author of each change, the oldest first."""
    return [
        (change["action"], change["reference"], change["token"] or change["source"] or "key")
        for change in reversed(fleet.result("show", "app", "--history")["changes"])
    ]


@pytest.fixture
def fleet(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Fleet]:
    """For a case with "no tracker" it has a key, so that its nodes can sign without an issuer."""
    with Fleet(tmp_path, with_key="no tracker" in request.node.name) as fleet:
        yield fleet


def write(folder: Path, text: str, name: str = "app.txt") -> Path:
    folder.mkdir(parents=True, exist_ok=True)
    path = folder / name
    path.write_text(text)
    return path


def lines(path: Path) -> list[str]:
    return path.read_text().splitlines() if path.exists() else []


def wait_for(fleet: Fleet, *words: str) -> tuple[int, dict[str, Any]]:
    """Run a command that waits for the fleet, in this process; its exit code and last event."""
    done = call(*words, "--json", env=fleet.env, cwd=fleet.folder)
    return done.code, json.loads(done.out.splitlines()[-1])


SIDE_BY_SIDE = ("--layout", "releases")


def active(machine: Machine) -> str:
    """What the link leads to; empty while there is none."""
    path = machine.into / "app/current/app.txt"
    return path.read_text() if path.exists() else ""


def stage(fleet: Fleet, tag: str) -> str:
    """Push a version to all machines without activating it; its artifact id."""
    path = write(fleet.folder / f"input/{tag}", tag)
    code, result = wait_for(fleet, "push", str(path), f"app:{tag}", "--stage", "--wait")
    assert code == 0, result
    return str(result["artifact"])


def activate(fleet: Fleet, *words: str) -> dict[str, Any]:
    code, result = wait_for(fleet, "activate", *words)
    assert code == 0, result
    return result
