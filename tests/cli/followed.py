"""The smallest fleet in which a command has somebody to wait for."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.support.machines import Fleet


@contextmanager
def fleet_with_node(folder: Path) -> Iterator[Fleet]:
    """A tracker, and the node "one", which follows app:* and has joined."""
    with Fleet(folder) as fleet:
        fleet.node("one")
        fleet.knows("one")
        yield fleet
