"""A version that stays and a user's file outlive a kill at any step, also across an upgrade.

`interrupted-swaps.tar.xz` has what `swaps.py kill` has left with three releases.
"""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.upgrade.archives import restore

pytestmark = pytest.mark.slow

SCRIPT = Path(__file__).with_name("swaps.py")


def swaps(verb: str, folder: Path, disk: str, wrapped: tuple[str, ...] = ()) -> None:
    command = [*wrapped, sys.executable, "-P", str(SCRIPT), verb, str(folder), disk]
    subprocess.run(command, check=True, timeout=100)


@pytest.fixture(scope="module")
def archive(tmp_path_factory: pytest.TempPathFactory) -> Path:
    restore("interrupted-swaps", folder := tmp_path_factory.mktemp("swaps"))
    return folder


@pytest.mark.guard("kill points")
@pytest.mark.parametrize("disk", ["same", "other"])
@pytest.mark.parametrize("killed", ["today", "last", "4c2d005e", "255167a6", "49a1eb0"])
def test_an_update_that_was_killed_is_completed(
    archive: Path, last: tuple[str, ...], disk: str, killed: str
) -> None:
    folder = archive / killed / disk
    if killed in ("today", "last"):
        swaps("kill", folder, disk, last if killed == "last" else ())
    swaps("complete", folder, disk)
    assert len(list(folder.glob("machine *"))) > 8
    assert not list(folder.glob("machine */store/held/*/app/own"))
    # A kill right after the copy into the store leaves one, which is deleted after a week.
    # That copy runs in a thread, so the number of such steps varies.
    for path in folder.glob("machine */into/.strew-*"):
        assert (disk, path.suffix) == ("other", ".kept")
        (held,) = path.parents[1].glob("store/held/*/app/v")
        assert held.read_text() == "1"
