"""Slow links and busy processes make no further work."""

import json

import pytest

from tests.fleets.forks import python

pytestmark = pytest.mark.slow

PROGRAM = """
import json
from tests.fleets.crowds import Crowd, measure
print(json.dumps(vars(measure(Crowd(nodes=12, mbit=1, size_bytes=4_000_000, stall_s=0.1)))))
"""


def test_a_busy_fleet_on_slow_links_follows_its_first_plan() -> None:
    ran = python("-c", PROGRAM)
    assert ran.returncode == 0, ran.stderr
    figures = json.loads(ran.stdout)
    assert (figures["plans"], figures["bans"]) == (1, 0)
    assert figures["last"] < 1.35 and figures["duplicates"] < 0.02
    assert figures["dials"] < 1 and sum(figures["messages"].values()) < 2
