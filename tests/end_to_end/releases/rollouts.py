"""The commands of a rollout, and what they leave on a machine."""

from typing import Any

from tests.end_to_end.releases.test_releases import wait_for, write
from tests.support.machines import Fleet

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
