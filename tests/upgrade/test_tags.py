"""Histories and hooks get their tags when a fleet is upgraded, and released versions take turns."""

from pathlib import Path

import pytest

from tests.end_to_end.releases.test_tags import activated, ends, node, push, runs
from tests.support.machines import Fleet
from tests.support.processes import until

pytestmark = pytest.mark.slow


def change_tracker(fleet: Fleet, wrapped: tuple[str, ...] = ()) -> None:
    assert fleet.serve.stop() == 0
    fleet.serve = fleet.start("serve", "--listen", fleet.at, wrapped=wrapped)
    fleet.serve.event("listening")
    fleet.knows(*fleet.machines)


@pytest.mark.guard("released data")
@pytest.mark.timeout(300)
def test_a_released_history_gets_its_tags_and_keeps_them(tmp_path: Path, last) -> None:
    with Fleet(tmp_path) as fleet:
        change_tracker(fleet, last)
        machine = node(fleet, "one", wrapped=last)
        push(fleet, "1=a 2=b 2=c")
        change_tracker(fleet)
        assert activated(fleet) == ["1", "2", "2"]
        ends(fleet, "rollback app:2")
        push(fleet, "3=a")
        expected = ["1=a", "2=b", "2=c", "1=a"]

        assert machine.running.stop() == 0
        machine = node(fleet, "one")
        until(lambda: b'version="3"' in machine.api.bytes("/metrics"), "the upgraded node")
        push(fleet, "4=a")
        assert runs(fleet, "one") == [*expected, "4=a"]

        change_tracker(fleet, last)
        push(fleet, "5=d")
        change_tracker(fleet)
        fleet.start("rollback", "app:5", wrapped=last).event("result", within_s=60)
        assert activated(fleet) == ["1", "2", "2", "1", "3", "4", "5", "4"]
        assert runs(fleet, "one") == [*expected, "4=a", "5=d", "4=a"]
