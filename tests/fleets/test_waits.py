"""The stories of `tests.fleets.waits`."""

import pytest

from tests.fleets.forks import check_module
from tests.fleets.waits import STORIES

pytestmark = pytest.mark.slow


@pytest.mark.guard("false success")
@pytest.mark.parametrize("story", STORIES)
def test_a_command_waits_for_the_right_machines(story: str) -> None:
    check_module("tests.fleets.waits", story)
