"""Two trackers that share their state through a database, or by gossip."""

import pytest

from tests.support.machines import Fleet, Machine

WITHIN_S = 90.0

KINDS = (pytest.param("database", marks=pytest.mark.real), "gossip")


def start(fleet: Fleet, kind: str, request: pytest.FixtureRequest) -> tuple[Machine, Machine]:
    """Two trackers that know each other."""
    if kind == "gossip":
        one = fleet.tracker("one")
        return one, fleet.tracker("two", "--join", one.at)
    fleet.env["STREW_STATE"] = request.getfixturevalue("database_url")
    return fleet.tracker("one"), fleet.tracker("two")
