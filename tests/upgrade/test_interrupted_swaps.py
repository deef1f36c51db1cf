"""A version that stays and a user's file outlive a kill at any step, also across an upgrade."""

import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

SCRIPT = Path(__file__).with_name("swaps.py")


@pytest.mark.guard("kill points")
@pytest.mark.parametrize("disk", ["same", "other"])
@pytest.mark.parametrize(
    ("killed", "completing"),
    [
        *(("today", "today"), ("second", "today")),
        pytest.param("third", "today", marks=pytest.mark.slow),
        pytest.param("last", "today", marks=pytest.mark.slow),
    ],
)
def test_an_update_that_was_killed_is_completed(
    tmp_path: Path, request: pytest.FixtureRequest, disk: str, killed: str, completing: str
) -> None:
    for verb, version in (("kill", killed), ("complete", completing)):
        command = [sys.executable, "-P", str(SCRIPT), verb, str(tmp_path), disk, version]
        wrapped = () if version == "today" else request.getfixturevalue(version)
        subprocess.run([*wrapped, *command], check=True, timeout=100)
    machines = list(tmp_path.glob("machine *"))
    assert len(machines) > 8
    assert not list(tmp_path.glob("machine */store/held/*/app/own"))
    if completing == "today":
        # A kill right after the copy into the store leaves one, which is deleted after a week.
        # That copy runs in a thread, so the number of such steps varies.
        for path in tmp_path.glob("machine */into/.strew-*"):
            assert (disk, path.suffix) == ("other", ".kept")
            (held,) = path.parents[1].glob("store/held/*/app/v")
            assert held.read_text() == "1"
