"""The history of a NAME, for `strew show --history`."""

from typing import Any

from strew.cli.terminal.tables import table
from strew.client.output.text import short_id
from strew.protocol.history import Activation, History
from strew.settings.quantity import format_duration


def history_lines(name: str, history: History, now_s: float) -> list[str]:
    """A table with the last activation first."""
    rows = [
        (
            f"{name}:{entry.tag}" if entry.tag else "-",
            short_id(entry.artifact),
            format_duration(max(0.0, now_s - entry.activated_s)),
            entry.result,
            ", ".join(_remarks(entry, history)),
        )
        for entry in reversed(history.activations)
    ]
    return table([("VERSION", "ARTIFACT", "AGE", "RESULT", "NOTE"), *rows], right=("AGE",))


def _remarks(entry: Activation, history: History) -> list[str]:
    way, further = history.way_back(), history.way_back(further=True)
    remarks = {
        "active": entry is history.active or entry is history.activations[-1],
        "some waves only": entry.partial,
        "rolled back": entry.rolled_back,
        "removed": entry.removed,
        "rollback leads here": entry is way,
        "rollback --further leads here": entry is further and entry is not way,
    }
    return [remark for remark, applies in remarks.items() if applies]


def history_facts(name: str, history: History) -> dict[str, Any]:
    """The fields for --json."""
    way = history.way_back()
    return {
        "name": name,
        "activations": [
            {
                "reference": f"{name}:{entry.tag}" if entry.tag else "",
                "artifact": entry.artifact,
                "activated_unix_s": entry.activated_s,
                "result": entry.result,
                "partial": entry.partial,
                "rolled_back": entry.rolled_back,
                "removed": entry.removed,
            }
            for entry in reversed(history.activations)
        ],
        "rollback_artifact": way.artifact if way is not None else "",
    }
