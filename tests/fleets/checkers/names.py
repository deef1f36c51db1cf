"""What a version may point to: what a command has published or removed stays so, also over a kill
of the tracker, and `keep` removes only old versions (docs/run.md)."""

import math

from tests.fleets.contents import Content
from tests.fleets.fleet import JudgedFleet
from tests.fleets.scenarios import MOUNTED, READ, ROLLED_BACK
from tests.support.virtual_fleet import Command

CHANGING = ("push", "remove", "activate", "rollback")

SPREADS_S = 3.0
"""The time in which all trackers, or all nodes without one, learn of a version."""


def has_written(command: Command) -> bool:
    """Whether a command has said that it has published or removed its version."""
    return command.code == 0 or any(e["type"] == "published" for e in command.events)


def is_ordered(fleet: JudgedFleet, earlier: Command, later: Command) -> bool:
    """Whether the whole fleet takes one command as the later one. Origins that cannot reach each
    other order versions by their clocks."""
    records, origins = fleet.records, fleet.shape.origins
    if len(origins) == 1 and has_written(earlier):
        return earlier.ended_s <= later.began_s
    is_known = earlier.ended_s + SPREADS_S <= later.began_s
    return is_known and records.is_calm(earlier.began_s, later.ended_s)


def existing(fleet: JudgedFleet) -> dict[str, Content]:
    """The versions that a user expects to be there, the latest last. No checker judges by this."""
    versions: dict[str, Content] = {}
    for write in fleet.records.of("push", "remove"):
        if write.kind == "remove" or has_written(write):
            versions.pop(write.version, None)
        is_usual = write.name not in (ROLLED_BACK, MOUNTED, READ)
        if write.kind == "push" and has_written(write) and is_usual:
            versions[write.version] = write.arguments["content"]
    settings = [fleet.hosts[origin].settings for origin in fleet.shape.origins]
    kept = min(own.get("keep", 1 if "keep-for" in own else len(versions)) for own in settings)
    return dict(list(versions.items())[-kept:])


def possible(
    fleet: JudgedFleet, version: str, first_s: float, last_s: float
) -> set[Content | None]:
    """All that a version may have been in that time. None: it was not published."""
    records, shape = fleet.records, fleet.shape
    writes = records.of("push", "remove", name=version.partition(":")[0])
    writes = [write for write in writes if write.began_s <= last_s]
    own = [write for write in writes if write.version == version]
    if len(shape.origins) > 1:
        is_calm = records.is_calm(first_s - SPREADS_S, last_s)
        first_s = first_s - SPREADS_S if is_calm else -math.inf
    known = [write for write in own if has_written(write) and write.ended_s <= first_s]
    left = [w for w in own if not any(is_ordered(fleet, w, k) for k in known if k is not w)]
    found = {write.arguments.get("content") for write in left}
    keeps_few = any({"keep", "keep-for"} & {*fleet.hosts[name].settings} for name in shape.origins)
    is_outdated = keeps_few and any(
        other.version != version and not is_ordered(fleet, other, write)
        for write in left
        for other in writes
    )
    is_lost = not shape.trackers and records.has_happened(("lose_data",), shape.origins)
    return found | {None} if not known or is_outdated or is_lost else found
