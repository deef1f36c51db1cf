"""Waits for the report of a transfer."""

from __future__ import annotations

from typing import Any

from tests.support.machines import Api
from tests.support.processes import until


def report_at(api: Api, artifact: str) -> dict[str, Any]:
    """A report, once there is one that is no longer under way."""

    def look() -> dict[str, Any] | None:
        try:
            found: dict[str, Any] = api.json(f"swarms/{artifact}/report")
        except OSError:
            return None
        return found if found["partial"] != "it is still under way" else None

    found = until(look, "a report of the transfer")
    assert isinstance(found, dict)
    return found
