"""The figures of a transfer for each site or zone, from the rows of a board. The dashboard has the
same in views/places.js."""

from __future__ import annotations

from collections.abc import Callable, Iterable

import msgspec

from strew.telemetry.bound import needed_of
from strew.telemetry.stragglers import SITE_LINK
from strew.telemetry.traffic import received_share, wanted_link_bytes
from strew.telemetry.view import MachineRow


class AreaFigures(msgspec.Struct, frozen=True, kw_only=True):
    """A site or a zone. `total` and `done` count its machines without origins, `part` is the share
    of their chunks that they have. `done_s_last` is None until all are done.

    `entered_bytes` came from other sites, duplicates included; `copies` is that over what the site
    needed, None if unknown. `exited_bytes` went to other sites. `waits_for_link`: its machines
    keep up with what enters."""

    name: str
    has_origin: bool
    total: int
    done: int
    part: float
    received_bytes_per_s: float
    done_s_last: float | None
    entered_bytes: int
    exited_bytes: int
    copies: float | None
    waits_for_link: bool


def areas_of(
    machines: Iterable[MachineRow],
    name_of: Callable[[MachineRow], str],
    size_bytes: int,
    chunk_count: int,
) -> list[AreaFigures]:
    """The areas in which a machine is running, by name."""
    groups: dict[str, list[MachineRow]] = {}
    for row in machines:
        groups.setdefault(name_of(row), []).append(row)
    return [
        _area(name, groups[name], size_bytes, chunk_count)
        for name in sorted(groups)
        if any(row.state != "gone" for row in groups[name])
    ]


def _area(name: str, rows: list[MachineRow], size_bytes: int, chunk_count: int) -> AreaFigures:
    counted = [row for row in rows if not row.is_origin and row.state != "gone"]
    done = [row for row in counted if row.state == "seeding"]
    times_s = [row.done_s for row in done if row.done_s is not None]
    whole = len(counted) * chunk_count
    entered_bytes = sum(row.entered_bytes for row in rows)
    share = received_share(counted)
    needed_bytes = needed_of(
        wanted_link_bytes(
            row,
            row.received_bytes if row.state == "seeding" else size_bytes - row.reused_bytes,
            share,
        )
        for row in counted
    )
    # gossip carries no byte counts: without a tracker, a process knows only its own
    have_counts = [
        bool(row.received_bytes or row.reused_bytes) for row in counted if row.have_chunks
    ]
    is_known = needed_bytes > 0 and 2 * sum(have_counts) > len(have_counts)
    return AreaFigures(
        name=name,
        has_origin=any(row.is_origin for row in rows),
        total=len(counted),
        done=len(done),
        part=sum(row.have_chunks for row in counted) / whole if whole else 1.0,
        received_bytes_per_s=sum(row.received_bytes_per_s for row in counted),
        done_s_last=max(times_s) if times_s and len(done) == len(counted) else None,
        entered_bytes=entered_bytes,
        exited_bytes=sum(row.exited_bytes for row in rows),
        copies=round(entered_bytes / needed_bytes, 3) if is_known and name else None,
        waits_for_link=any(row.why == SITE_LINK and row.state == "fetching" for row in counted),
    )
