"""The stories of `tests.fleets.waits`."""

import pytest

from tests.fleets.test_fleets import python
from tests.fleets.waits import STORIES


@pytest.mark.parametrize("story", STORIES)
def test_a_command_waits_for_the_right_machines(story: str) -> None:
    done = python("-m", "tests.fleets.waits", story)
    assert done.returncode == 0, done.stdout + done.stderr
