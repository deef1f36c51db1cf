"""The last release, unpacked once a run."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.upgrade.released import released
from tests.upgrade.upgrades import MixedFleet, Upgrade


@pytest.fixture(scope="session")
def last(tmp_path_factory: pytest.TempPathFactory) -> tuple[str, ...]:
    """Words that have a command run the last release."""
    return released(tmp_path_factory.mktemp("released"))


@pytest.fixture
def upgrade(tmp_path: Path, last: tuple[str, ...]) -> Iterator[Upgrade]:
    """A fleet whose operator has set the key."""
    with MixedFleet(tmp_path) as fleet:
        yield Upgrade(fleet, last)
