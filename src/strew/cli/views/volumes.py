"""The table of the versions that pods have mounted, or wait for."""

from collections.abc import Sequence
from typing import Final

from strew.api.formats.volumes import FleetPods
from strew.cli.terminal.tables import table
from strew.client.fleet.volumes import machines_text
from strew.client.output.text import short_id

SHOWN_MAX: Final = 50
"""Versions that get a row."""


def volume_lines(pods: Sequence[FleetPods]) -> list[str]:
    """The table below an empty line; nothing without pods. Each row names first the machines on
    which most pods wait."""
    if not pods:
        return []
    rows = [
        (
            total.reference or "-",
            short_id(total.artifact) if total.artifact else "-",
            str(total.mounted),
            str(total.waiting),
            machines_text([node for node, _ in sorted(machines, key=lambda m: -m[1].waiting)]),
        )
        for total, machines in pods[:SHOWN_MAX]
    ]
    lines = table(
        [("VOLUME", "ARTIFACT", "MOUNTED", "WAITING", "MACHINES"), *rows],
        right=("MOUNTED", "WAITING"),
        cuts=("MACHINES", "VOLUME"),
    )
    if len(pods) > SHOWN_MAX:
        lines.append(f"pods use {len(pods) - SHOWN_MAX} more; --json lists them")
    return ["", *lines]
