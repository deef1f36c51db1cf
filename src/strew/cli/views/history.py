"""The history of a NAME, for `strew show --history`."""

import time
from collections.abc import Sequence
from typing import Any

import msgspec

from strew.api.formats.releases import wave_called
from strew.cli.terminal.tables import table
from strew.client.output.text import one_line, short_id
from strew.protocol.history import Activation, History
from strew.protocol.history_changes import NameChange, author_text
from strew.protocol.releases import CURRENT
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
    way, further = history.next_rollback(), history.next_rollback(further=True)
    if history.is_rolling_back:
        way = further = None
    remarks = {
        "active": entry is history.active or entry is history.activations[-1],
        "some waves only": entry.partial,
        "rolled back": entry.rolled_back,
        "aborted": entry.rolled_back and entry.aborted,
        "the next rollback continues this one": entry is history.left and history.is_rolling_back,
        "removed": entry.removed,
        "rollback stays here": entry is way and entry is history.last,
        "rollback leads here": entry is way and entry is not history.last,
        "rollback --further leads here": entry is further and entry is not way,
    }
    return [remark for remark, applies in remarks.items() if applies]


def change_lines(name: str, changes: Sequence[NameChange]) -> list[str]:
    """A table of who did what, the last change first."""
    rows = [
        (
            _utc(change.at_s),
            _action(change),
            f"{name}:{change.version}" if change.version else short_id(change.artifact),
            one_line(author_text(change.by)),
        )
        for change in reversed(changes)
    ]
    return table([("TIME (UTC)", "CHANGE", "VERSION", "BY"), *rows])


def change_text(change: NameChange) -> str:
    """When and by whom a change was made."""
    return f"{_utc(change.at_s)} UTC by {one_line(author_text(change.by))}"


def _utc(at_s: int) -> str:
    return time.strftime("%Y-%m-%d %H:%M:%S", time.gmtime(at_s))


def _action(change: NameChange) -> str:
    if change.action == "activated" and change.tag != CURRENT:
        return f"activated on {wave_called(change.tag)}"
    return change.action


def change_facts(name: str, change: NameChange) -> dict[str, Any]:
    """A change for --json."""
    return {
        "action": change.action,
        "unix_s": change.at_s,
        "reference": f"{name}:{change.version}" if change.version else "",
        "artifact": change.artifact,
        "wave": wave_called(change.tag) if change.action == "activated" else "",
        **msgspec.structs.asdict(change.by),
    }


def history_facts(name: str, history: History) -> dict[str, Any]:
    """The fields for --json."""
    way = history.next_rollback()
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
